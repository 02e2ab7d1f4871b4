"""Work that has met a cold page of a collection waits here, while a worker reads into the cache of pages (B4)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.replica.store_interface import Store

GROUP_JOBS = 32  # one group at a time: the worker's other threads are for cold keys, the log and flushes

Job: TypeAlias = Callable[[], object]
Then: TypeAlias = Callable[[PageUnreadable | None], None]


class PageLoads:
    """Jobs end in the order in which they came."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.waiting: list[tuple[Job, Then]] = []  # with the group that is under way

    def add(self, job: Job, then: Then) -> None:
        self.waiting.append((job, then))
        if len(self.waiting) == 1:
            self._submit()

    def _submit(self) -> None:
        jobs = [job for job, _ in self.waiting[:GROUP_JOBS]]
        self._store.compute(partial(_run, jobs), self._done)

    def _done(self, faults: list[PageUnreadable | None] | BaseException) -> None:
        if isinstance(faults, BaseException):
            raise faults  # a mistake in the program
        for fault, (_, then) in zip(faults, self.waiting, strict=False):
            then(fault)
        del self.waiting[: len(faults)]
        if self.waiting:
            self._submit()


def _run(jobs: list[Job]) -> list[PageUnreadable | None]:
    faults: list[PageUnreadable | None] = []
    for job in jobs:
        try:
            job()
        except PageUnreadable as fault:
            faults.append(fault)
        else:
            faults.append(None)
    return faults
