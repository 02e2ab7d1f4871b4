"""Measures for how long the event loop's thread has computed, or has waited for a processor.

That tells a busy machine from a process that stood still (R22). Only Linux reports the wait for a processor.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

_STATISTICS = Path("/proc/thread-self/schedstat")  # Its second number is the time in the run queue, in nanoseconds.


class BusyTime:
    """Has to be made and used on the thread of the event loop. It keeps a file open, so that it never lacks one."""

    def __init__(self) -> None:
        self._file = os.open(_STATISTICS, os.O_RDONLY) if _STATISTICS.exists() else None
        self._total_ms = self._read_ms()

    def take_ms(self) -> float:
        """Returns the busy time since the last call."""
        before_ms = self._total_ms
        self._total_ms = self._read_ms()
        return self._total_ms - before_ms

    def close(self) -> None:
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def _read_ms(self) -> float:
        queued_ns = 0 if self._file is None else int(os.pread(self._file, 128, 0).split()[1])
        return (time.thread_time_ns() + queued_ns) / 1e6
