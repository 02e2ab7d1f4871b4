"""Measures for how long the process has computed, or has waited for a processor.

That tells a busy machine from a process that stood still (R22). Only Linux reports the wait for a processor.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import NamedTuple

_STATISTICS = Path("/proc/thread-self/schedstat")  # Its second number is the time in the run queue, in nanoseconds.
RUN_MS_MIN = 5.0  # A shorter run says too little about the share of a processor that a thread gets.


class _Times(NamedTuple):
    process_ms: float
    loop_ms: float
    queued_ms: float  # The thread of the event loop has waited for a processor for so long.


class BusyTime:
    """A stopwatch for the busy time of the process. Create and use it on the event loop's thread. It keeps the kernel's file
    of statistics open, so it works even when no file descriptor is free.
    """

    def __init__(self) -> None:
        self._file = os.open(_STATISTICS, os.O_RDONLY) if _STATISTICS.exists() else None
        self._last = self._read()

    def take_ms(self) -> float:
        """Returns the milliseconds for which the process has computed, or waited for a processor, since the last call.

        The other threads count too, because the event loop sleeps while one of them has the interpreter lock. They are
        assumed to wait for a processor in the same proportion as the event loop.
        """
        before = self._last
        self._last = self._read()
        process_ms, loop_ms, queued_ms = (now - then for now, then in zip(self._last, before, strict=True))
        others_ms = process_ms - loop_ms
        return process_ms + queued_ms + others_ms * queued_ms / max(loop_ms, RUN_MS_MIN)

    def close(self) -> None:
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def _read(self) -> _Times:
        queued_ns = 0 if self._file is None else int(os.pread(self._file, 128, 0).split()[1])
        return _Times(time.process_time() * 1000, time.thread_time() * 1000, queued_ns / 1e6)
