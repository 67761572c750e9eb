"""python3-redis in its Sentinel mode, with the member at HOST PORT as the sentinel, while the leader is killed."""
import re
import sys
import time
from pathlib import Path

import redis
from redis.sentinel import Sentinel

PATIENCE = 45  # seconds

sentinel = Sentinel([(sys.argv[1], int(sys.argv[2]))], min_other_sentinels=2, socket_timeout=PATIENCE)
master = sentinel.master_for("mymaster", decode_responses=True)
replica = sentinel.slave_for("mymaster", decode_responses=True)


def retry(run):
    end = time.monotonic() + PATIENCE
    while True:
        try:
            return run()
        except redis.RedisError:
            if time.monotonic() > end:
                raise
            time.sleep(0.005)


assert len(sentinel.discover_slaves("mymaster")) > 0
guide = (Path(__file__).parents[3] / "docs/guide/clients.md").read_text(encoding="utf-8")
example = re.search(r"Sentinel\(.*", guide)[0]
example, addresses = re.subn(r'"[\d.]+", \d+', '"%s", %s' % (sys.argv[1], sys.argv[2]), example)
assert addresses == 3
assert retry(lambda: eval(example).set("py:guide", 1))
count = 0
while count < 20 or retry(lambda: master.get("killed")) != "1":
    assert retry(lambda: master.set("py:sentinel:%d" % count, count))
    count += 1
    if count == 20:
        print("kill the server", flush=True)
    time.sleep(0.005)  # what it writes is read again
for i in range(count):
    assert retry(lambda: replica.get("py:sentinel:%d" % i)) == str(i)
print("ok")
