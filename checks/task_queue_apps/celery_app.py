"""The Celery program of checks/task_queues.py. Run with a number, it sends so many tasks, and reads their results."""

import os
import sys
from pathlib import Path

from celery import Celery

app = Celery("celery_app", broker=os.environ["BROKER"], backend=os.environ["BROKER"])
app.conf.task_acks_late = True


@app.task(name="note")
def note(number):
    with Path(os.environ["RUNS"]).open("a") as runs:
        runs.write(f"{number}\n")
    return -number


if __name__ == "__main__":
    results = [note.delay(number) for number in range(int(sys.argv[1]))]
    wrong = [number for number, result in enumerate(results) if result.get(timeout=120) != -number]
    sys.exit(f"wrong results: {wrong[:10]}" if wrong else 0)
