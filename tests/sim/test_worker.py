"""Slow work runs between the call that submits it and its result."""

import random
from collections.abc import Callable

from sim.scheduler import Scheduler
from sim.worker import THREADS, VirtualWorker


def make() -> tuple[Scheduler, VirtualWorker, list[str]]:
    scheduler = Scheduler()
    seen: list[str] = []
    worker = VirtualWorker(scheduler.after, random.Random(3), lambda: 10.0, lambda: seen.append("turn"))
    return scheduler, worker, seen


def test_work_does_not_see_data_that_come_before_its_result() -> None:
    scheduler, worker, seen = make()
    written = ["a"]
    worker.submit(lambda: len(written), lambda synced: seen.append(f"synced {synced}"))
    scheduler.after(10, written.append, "b")
    scheduler.run(10)
    assert not seen
    scheduler.run(100)
    assert seen == ["turn", "synced 1"]
    assert written == ["a", "b"]


def test_an_error_is_a_result() -> None:
    scheduler, worker, seen = make()
    worker.submit(lambda: 1 // 0, lambda result: seen.append(type(result).__name__))
    scheduler.run(100)
    assert seen == ["turn", "ZeroDivisionError"]


def test_work_waits_for_a_thread() -> None:
    scheduler, worker, seen = make()
    running: list[float] = []

    def work() -> float:
        running.append(scheduler.now_ms)
        return 0.0

    done: Callable[[float | BaseException], None] = lambda _: None  # noqa: E731
    for _ in range(THREADS + 1):
        worker.submit(work, done)
    scheduler.run(10)
    assert len(running) == THREADS
    scheduler.run(100)
    assert len(running) == THREADS + 1
    assert worker.idle
    assert len(seen) == THREADS + 1
