"""Counts and appends with python3-redis, by the node at HOST PORT, while slots move and nodes die: until the key `enough`
is there. Then all that was acknowledged is there, and nothing twice."""
import sys
import time

import redis

host, port = sys.argv[1], int(sys.argv[2])
KEYS = 40
PATIENCE = 60  # seconds, once all is well again

r = None
added = [0] * KEYS  # acknowledged
unsure = [0] * KEYS  # the answer was lost: done or not
pushed = [[] for _ in range(KEYS)]


def attempt(*words):
    """Its reply; None: the answer is lost, False: it was refused. A client that knows no cluster sends nothing twice."""
    global r
    try:
        r = r or redis.Redis(host, port, decode_responses=True, socket_timeout=3)
        return r.execute_command(*words)
    except redis.ResponseError as e:
        assert str(e).split()[0] in ("UNKNOWN", "CLUSTERDOWN", "TRYAGAIN", "MOVED"), e
        return None if str(e).startswith("UNKNOWN") else False
    except redis.RedisError:
        r = None
        time.sleep(0.01)
        return None


def surely(*words):
    end = time.monotonic() + PATIENCE
    while True:
        reply = attempt(*words)
        if reply is not None and reply is not False:
            return reply
        assert time.monotonic() < end, "no answer to %s" % (words,)


n = 0
while n % 20 != 0 or attempt("EXISTS", "enough") != 1:
    at = n % KEYS
    count = attempt("INCR", "py:%s:count:%d" % (port, at))
    added[at] += 1 if count else 0
    unsure[at] += 1 if count is None else 0
    if attempt("RPUSH", "py:%s:list:%d" % (port, at), n):
        pushed[at].append(str(n))
    n += 1

for at in range(KEYS):
    # MGET, because GET's reply for a key that was never incremented looks like a lost one.
    count = int(surely("MGET", "py:%s:count:%d" % (port, at))[0] or 0)
    assert added[at] <= count <= added[at] + unsure[at], (at, added[at], count, unsure[at])
    there = surely("LRANGE", "py:%s:list:%d" % (port, at), 0, -1)
    assert len(set(there)) == len(there), "twice: %s" % there
    assert [x for x in there if x in set(pushed[at])] == pushed[at], (at, there, pushed[at])
    surely("DEL", "py:%s:count:%d" % (port, at))
    surely("DEL", "py:%s:list:%d" % (port, at))
print("ok")
