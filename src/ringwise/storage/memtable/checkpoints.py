"""Jobs that need all writes in the engine, and the engine at rest: a backup, for example.

waiting ─▶ the next flush begins ─▶ it has ended ─▶ running in a worker, while no flush begins ─▶ callback
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from ringwise.storage.engine import Worker

_Job = tuple[Callable[[], Any], Callable[[Any], None]]  # the work, and the callback for its result or error


class Checkpoints:
    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self.waiting: list[_Job] = []
        self._flushing: list[_Job] = []
        self.running = 0
        # These are called when the next flush begins. That flush has no later write.
        self.when_cut: list[Callable[[], object]] = []

    def add(self, work: Callable[[], Any], then: Callable[[Any], None]) -> None:
        self.waiting.append((work, then))

    def begin_flush(self) -> None:
        self._flushing = self.waiting
        self.waiting = []
        while self.when_cut:
            self.when_cut.pop()()

    def end_flush(self) -> None:
        jobs = self._flushing
        self._flushing = []
        for work, then in jobs:
            self.running += 1
            self._worker.submit(work, partial(self._done, then))

    def fail(self, error: BaseException) -> None:
        """Passes the error of a failed flush to the callbacks of all jobs that have not begun, and drops these jobs."""
        jobs = self._flushing + self.waiting
        self._flushing = []
        self.waiting = []
        self.when_cut.clear()
        for _, then in jobs:
            then(error)

    def _done(self, then: Callable[[Any], None], result: object) -> None:
        self.running -= 1
        then(result)
