"""Tells whether a mapped file is in the page cache, so that the event loop may read it without a worker (B4).

The system counts the page faults of each thread that needed the disk. Workers read until they have had none for many records.
Then the event loop reads, until it has one. So it waits for the disk at most once in WARM_READS reads, and never if the file is
much larger than the memory.
"""

from __future__ import annotations

import resource
from collections.abc import Iterator
from contextlib import contextmanager

WARM_READS = 1_000
SLOW_S = 0.0001  # a read from memory takes some microseconds
SLOW_READS_MAX = 3  # in a row: each waits for the interpreter lock, because a worker is busy

_THREAD = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)


class PageCacheWatch:
    """For one file."""

    def __init__(self) -> None:
        self.is_warm = False
        self._reads = 0  # of workers, since the last fault
        self._slow_reads = 0
        self._loop_faults = 0

    @contextmanager
    def in_worker(self, count: int) -> Iterator[None]:
        """Around so many reads."""
        before, is_warm = _faults(), False
        try:
            yield
            is_warm = _faults() == before
        finally:
            self._reads = self._reads + count if is_warm else 0
            self.is_warm = self._reads >= WARM_READS

    def read_on_loop(self, took_s: float) -> None:
        if took_s < SLOW_S:
            self._slow_reads = 0
            return
        self._slow_reads += 1
        before, self._loop_faults = self._loop_faults, _faults()
        if self._loop_faults != before or self._slow_reads >= SLOW_READS_MAX:
            self.is_warm, self._reads, self._slow_reads = False, 0, 0


def _faults() -> int:
    return resource.getrusage(_THREAD).ru_majflt
