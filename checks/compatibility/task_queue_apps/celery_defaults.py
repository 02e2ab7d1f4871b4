"""Celery with its default settings, for checks/compatibility/task_queues.py."""

import os

from celery import Celery
from default_tasks import main, note

app = Celery("celery_defaults", broker=os.environ["BROKER"], backend=os.environ["BROKER"])
task = app.task(name="note")(note)

if __name__ == "__main__":
    main(
        lambda number: task.apply_async((number,), task_id=f"task{number}"),
        lambda number: app.AsyncResult(f"task{number}").successful(),
    )
