"""Debian's python3-rq against the server at HOST PORT: a worker that waits for two queues of different groups."""
import logging
import multiprocessing
import sys
import time

import redis
from rq import Queue, SimpleWorker

import rq_jobs

host, port = sys.argv[1], int(sys.argv[2])
logging.disable(logging.CRITICAL)


def queues(connection):
    return [Queue(name, connection=connection) for name in ("high", "default")]


def work():
    connection = redis.Redis(host, port, client_name="rq")
    SimpleWorker(queues(connection), connection=connection).work(max_jobs=4)


def till(predicate):
    end = time.monotonic() + 90
    while not predicate():
        assert time.monotonic() < end, "waited in vain"
        time.sleep(0.02)


r = redis.Redis(host, port)
high, default = queues(r)
jobs = [default.enqueue(rq_jobs.double, 0), high.enqueue(rq_jobs.double, 1)]
worker = multiprocessing.Process(target=work, daemon=True)
worker.start()
for queue in (default, high):
    till(lambda: all(job.get_status() == "finished" for job in jobs))
    till(lambda: any(client["cmd"] == "blpop" and "b" in client["flags"] and client["name"].startswith("rq")
                     for client in r.client_list()))
    jobs.append(queue.enqueue(rq_jobs.double, len(jobs)))
worker.join(90)
assert worker.exitcode == 0
assert [job.latest_result().return_value for job in jobs] == [0, 2, 4, 6]
for job in jobs:
    job.refresh()
assert jobs[1].started_at <= jobs[0].started_at, "the first queue did not go first"
print("ok")
