"""The Celery program of checks/compatibility/task_queues.py.

Run with a number, it sends so many tasks, and reads the results of some.
"""

import os
import sys
from pathlib import Path

from celery import Celery

RESULT_OF_EACH = 20  # a result costs more than its task

app = Celery("celery_app", broker=os.environ["BROKER"], backend=os.environ["BROKER"])
app.conf.task_acks_late = True
app.conf.result_backend_always_retry = True
# A worker that connects again takes back the tasks that are unfinished for so long. The default is an hour.
app.conf.broker_transport_options = {"visibility_timeout": int(os.environ["ABANDONED_S"])}


@app.task(name="note")
def note(number):
    with Path(os.environ["RUNS"]).open("a") as runs:
        runs.write(f"{number}\n")
    return -number


if __name__ == "__main__":
    results = {}
    for number in range(int(sys.argv[1])):
        result = note.apply_async((number,), ignore_result=bool(number % RESULT_OF_EACH))
        if not result.ignored:
            results[number] = result
    wrong = [number for number, result in results.items() if result.get() != -number]
    sys.exit(f"wrong results: {wrong[:10]}" if wrong else 0)
