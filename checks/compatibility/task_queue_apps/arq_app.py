"""The arq program of checks/compatibility/task_queues.py: a worker, or with a number the sender of so many tasks."""

import asyncio
import logging
import os
import sys
from functools import partial
from pathlib import Path

from arq import ArqRedis, Worker
from redis import RedisError

HAS_FAULTS = int(os.environ["ABANDONED_S"]) < 60


async def note(_context, number):
    with Path(os.environ["RUNS"]).open("a") as runs:
        runs.write(f"{number}\n")


async def patiently(action):
    while True:
        try:
            return await action()
        except RedisError:
            if not HAS_FAULTS:
                raise
            logging.exception("trying again")
            await asyncio.sleep(0.5)


async def main():
    """After an error of Redis a worker ends, and is started again. arq takes its job back ten seconds after its timeout."""
    pool = ArqRedis.from_url(os.environ["BROKER"])
    if not sys.argv[1:]:
        await patiently(lambda: Worker([note], redis_pool=pool, job_timeout=5, poll_delay=0.05).async_run())
    for number in range(int(sys.argv[1])):
        await patiently(partial(pool.enqueue_job, "note", number))


if __name__ == "__main__":
    asyncio.run(main())
