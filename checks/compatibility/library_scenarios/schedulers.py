"""Libraries that decide when a task runs."""

from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from racing import together
from redis import ConnectionPool


def apscheduler(urls):
    """Its store of jobs."""
    from apscheduler.jobstores.redis import RedisJobStore
    from apscheduler.schedulers.background import BackgroundScheduler

    def start(url):
        store = RedisJobStore(connection_pool=ConnectionPool.from_url(url))
        scheduler = BackgroundScheduler(jobstores={"default": store}, timezone=UTC)
        scheduler.start(paused=True)
        return scheduler

    schedulers = [start(url) for url in urls]
    added = together(lambda each: each.add_job("time:time", "interval", hours=1).id, schedulers, 5)
    schedulers[1].pause_job(added[0])
    schedulers[2].remove_job(added[1])
    return {"jobs": together(lambda each: Counter(bool(job.next_run_time) for job in each.get_jobs()), schedulers[:3])}


def celery_once(urls):
    from celery_once import AlreadyQueued
    from celery_once.backends import Redis

    def is_queued(backend):
        with suppress(AlreadyQueued):
            backend.raise_or_lock("qo_report", timeout=600)
            return True
        return False

    backends, queued = [Redis({"url": url}) for url in urls], []
    for backend in backends:
        queued.append(sum(together(is_queued, backends, 3)))
        backend.clear_lock("qo_report")
    return {"queued": queued}


def celery_redbeat(urls):
    from celery import Celery
    from celery.schedules import schedule
    from redbeat import RedBeatScheduler, RedBeatSchedulerEntry

    apps = [Celery(broker="memory://", set_as_current=False) for _ in urls]
    for app, url in zip(apps, urls, strict=True):
        app.conf.update(redbeat_redis_url=url, redbeat_lock_key=None)
    past = datetime.now(UTC) - timedelta(days=1)

    def add(app):
        for number in range(5):
            name = f"task-{apps.index(app)}-{number}"
            RedBeatSchedulerEntry(name, "note", schedule(3_600), app=app, last_run_at=past).save()

    together(add, apps)
    first, second = RedBeatScheduler(apps[1]), RedBeatScheduler(apps[2])
    due = [name for name in first.schedule if name.startswith("task-")]
    first.tick()
    return {
        "due": len(due),
        "runs": sum(second.Entry.from_key(f"redbeat:{name}", apps[2]).total_run_count for name in due),
    }
