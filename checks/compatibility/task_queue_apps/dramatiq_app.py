"""The dramatiq program of checks/compatibility/task_queues.py. Run with a number, it sends so many tasks."""

import os
import sys
from pathlib import Path

import dramatiq
from dramatiq.brokers.redis import RedisBroker

# The tasks of a worker that was silent for so long go to the others. The defaults take minutes.
SILENT_S = int(os.environ["ABANDONED_S"])
SOON = {"heartbeat_timeout": 1000 * SILENT_S, "maintenance_chance": 50_000} if SILENT_S < 60 else {}
dramatiq.set_broker(RedisBroker(url=os.environ["BROKER"], **SOON))


@dramatiq.actor
def note(number):
    with Path(os.environ["RUNS"]).open("a") as runs:
        runs.write(f"{number}\n")


if __name__ == "__main__":
    for number in range(int(sys.argv[1])):
        note.send(number)
