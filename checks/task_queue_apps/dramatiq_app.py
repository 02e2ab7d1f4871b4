"""The dramatiq program of checks/task_queues.py. Run with a number, it sends so many tasks."""

import os
import sys
from pathlib import Path

import dramatiq
from dramatiq.brokers.redis import RedisBroker

# The tasks of a worker that was silent for ten seconds go to the others. The defaults take minutes.
dramatiq.set_broker(RedisBroker(url=os.environ["BROKER"], heartbeat_timeout=10_000, maintenance_chance=100_000))


@dramatiq.actor
def note(number):
    with Path(os.environ["RUNS"]).open("a") as runs:
        runs.write(f"{number}\n")


if __name__ == "__main__":
    for number in range(int(sys.argv[1])):
        note.send(number)
