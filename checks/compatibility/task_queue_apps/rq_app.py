"""The RQ program of checks/compatibility/task_queues.py: a worker, or with a number the sender of so many tasks."""

import logging
import os
import sys
import time
from pathlib import Path

from redis import Redis, RedisError
from rq import Queue, Retry, SimpleWorker

HAS_FAULTS = int(os.environ["ABANDONED_S"]) < 60


def note(number):
    with Path(os.environ["RUNS"]).open("a") as runs:
        runs.write(f"{number}\n")


def patiently(action):
    while True:
        try:
            return action(QUEUE)
        except RedisError:
            if not HAS_FAULTS:
                raise
            logging.exception("trying again")
            time.sleep(0.5)


def work(queue):
    """After an error of Redis a worker ends, and is started again. RQ takes its job back after a minute at the earliest."""
    worker = SimpleWorker([queue], connection=queue.connection, worker_ttl=20, maintenance_interval=3)
    worker.work(logging_level="WARNING")
    raise RedisError("the worker has ended")


QUEUE = Queue(connection=Redis.from_url(os.environ["BROKER"]))
if __name__ == "__main__":
    if not sys.argv[1:]:
        patiently(work)
    for number in range(int(sys.argv[1])):
        patiently(lambda queue, number=number: queue.enqueue("rq_app.note", number, retry=Retry(9), job_timeout=5))
