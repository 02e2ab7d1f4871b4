"""RQ with its default settings, for checks/compatibility/task_queues.py. The worker is RQ's own program."""

import os

from default_tasks import main, note
from redis import Redis
from rq import Queue

if __name__ == "__main__":
    queue = Queue(connection=Redis.from_url(os.environ["BROKER"]))
    main(
        lambda number: queue.enqueue(note, number, job_id=f"task{number}"),
        lambda number: (job := queue.fetch_job(f"task{number}")) and job.is_finished,
    )
