"""Work that has met a cold page of a collection waits here, while workers read into the cache of pages (B4)."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import ceil
from typing import TypeAlias

from ringwise.core.data.collections.page_faults import PageUnreadable

GROUP_JOBS = 32  # at most, for one worker

Job: TypeAlias = Callable[[], object]
Faults: TypeAlias = list[PageUnreadable | None]  # one for each job
Then: TypeAlias = Callable[[PageUnreadable | None], None]


class PageLoads:
    """Runs jobs that read pages from the disk in several workers, and calls their callbacks in the order in which they came."""

    def __init__(
        self, submit: Callable[[Callable[[], Faults], Callable[[Faults | BaseException], None]], None], workers: int
    ) -> None:
        self._submit = submit
        self._idle = self._workers = workers
        self.waiting: deque[Then] = deque()  # also for the jobs that are under way
        self._queue: list[Job] = []
        self._groups: deque[Faults] = deque()  # that have begun. Each is empty until its worker has ended

    def add(self, job: Job, then: Then) -> None:
        self.waiting.append(then)
        self._queue.append(job)
        if self._idle:
            self._begin_group()

    def _begin_group(self) -> None:
        jobs = self._queue[: min(GROUP_JOBS, ceil(len(self._queue) / self._workers))]
        assert jobs, "an empty group would never count as ended"
        del self._queue[: len(jobs)]
        self._idle -= 1
        self._groups.append([])
        self._submit(partial(_run, jobs), partial(self._done, self._groups[-1]))

    def _done(self, group: Faults, faults: Faults | BaseException) -> None:
        if isinstance(faults, BaseException):
            raise faults  # a mistake in the program
        group += faults
        if group is not self._groups[0]:
            return
        while self._groups and self._groups[0]:
            for fault in self._groups[0]:
                self.waiting.popleft()(fault)
            self._groups.popleft()
            self._idle += 1  # only now, so that few pages and results wait behind a slow job
        while self._queue and self._idle:
            self._begin_group()


def _run(jobs: list[Job]) -> Faults:
    faults: Faults = []
    for job in jobs:
        try:
            job()
        except PageUnreadable as fault:
            faults.append(fault)
        else:
            faults.append(None)
    return faults
