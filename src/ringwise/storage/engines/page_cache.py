"""Tells whether the event loop may read the files of an engine itself, which costs a fraction of a worker (B4).

It may while they are in the page cache, or on a disk that answers in a fraction of a millisecond. The system counts the reads of
each thread that needed the disk. Workers read until WARM_READS records have come without a long wait. Then the event loop reads:

* Short waits for the disk may take a quarter of its time, and two milliseconds in a row. Workers read the rest.
* After a long wait it keeps away for 200 times as long, and the workers have to prove the disk again.
* A few reads in a row that each take as long as on a network volume count as one long wait. Such reads of workers prove
  less, though not nothing: they may have waited for the interpreter lock.
"""

from __future__ import annotations

import resource
from collections.abc import Iterator
from contextlib import contextmanager
from time import perf_counter

WARM_READS = 1_000
LONG_CALL_S = 0.015  # of a worker, which also waits for the interpreter lock
SLOW_S = 0.0001  # a read from memory takes some microseconds
LONG_S = 0.005
REMOTE_S = 0.0005  # a local SSD is faster, and a worker costs less
REMOTE_WEIGHT = 0.25
LONG_READS_MAX = 3  # in a row, also on a file system that counts no reads. Fewer may have waited for a processor
SHORT_PAUSES, LONG_PAUSES = 4, 200  # times the wait
AHEAD_S = 0.008  # of pauses that the event loop may owe
PAUSE_S_MAX = 60.0

_THREAD = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)


class PageCacheWatch:
    """Times the reads of one engine, and tells by `is_warm` whether they are fast enough for the event loop."""

    def __init__(self) -> None:
        self.is_warm = False
        self._reads = 0.0  # of workers, since the last long wait
        self._paid_s = 0.0  # when the pauses for the event loop's waits are over
        self._long_reads = 0  # of the event loop, in a row
        self._long_calls = 0  # of workers, in a row
        self._long_call_ended_s = 0.0
        self._loop_faults = 0

    @contextmanager
    def in_worker(self, count: int) -> Iterator[None]:
        """Times the `count` reads that a worker makes in the `with` block, and updates `is_warm`."""
        before = _faults()
        began_s = perf_counter()
        is_quick = False
        try:
            yield
            took_s = perf_counter() - began_s
            has_faults = _faults() != before
            is_quick = took_s <= LONG_CALL_S * (1 if has_faults else count)
            if is_quick:
                self._long_calls = 0
            elif began_s >= self._long_call_ended_s:  # one pause of the process delays all calls that are under way
                self._long_calls += 1
                self._long_call_ended_s = began_s + took_s
            is_quick = is_quick or (not has_faults and self._long_calls < LONG_READS_MAX)
            self._reads += count if took_s < REMOTE_S * count else count * REMOTE_WEIGHT
        finally:
            self._reads = self._reads if is_quick else 0
            self.is_warm = self._reads >= WARM_READS and (self.is_warm or began_s >= self._paid_s)

    def read_on_loop(self, took_s: float) -> None:
        """Notes how long a read on the event loop has taken, and clears `is_warm` if the loop waits too much for the disk."""
        if took_s < SLOW_S:
            self._long_reads = 0
            return
        before = self._loop_faults
        self._loop_faults = _faults()
        now_s = perf_counter()
        self._long_reads = self._long_reads + 1 if took_s >= REMOTE_S else 0
        if self._loop_faults == before and self._long_reads < LONG_READS_MAX:
            return
        if took_s >= LONG_S or self._long_reads >= LONG_READS_MAX:
            self.is_warm = False
            self._reads = 0
            self._long_reads = 0
            self._paid_s = now_s + min(PAUSE_S_MAX, LONG_PAUSES * took_s)
        else:
            self._paid_s = max(self._paid_s, now_s) + SHORT_PAUSES * took_s
            self.is_warm = self._paid_s <= now_s + AHEAD_S


def _faults() -> int:
    """Returns a counter that grows when this thread reads from a disk, through a mapped file or by a system call."""
    usage = resource.getrusage(_THREAD)
    return usage.ru_majflt + usage.ru_inblock
