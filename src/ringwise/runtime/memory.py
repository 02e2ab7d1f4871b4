"""The memory of this process: how much it uses, its heap, and Python's garbage collector."""

from __future__ import annotations

import asyncio
import ctypes
import gc
import os
import resource
import sys
from pathlib import Path

from ringwise.server.monitoring.usage import Usage
from ringwise.server.scripting.lua.interpreter import SHRINK_EVERY_S, shrink_pool

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_MACHINE_BYTES = PAGE_BYTES * os.sysconf("SC_PHYS_PAGES")
_PEAK_UNIT = 1 if sys.platform == "darwin" else 1024  # of ru_maxrss
_M_ARENA_MAX = -8  # of glibc's mallopt


def resident_bytes() -> int:
    """Returns the resident memory of this process in bytes. Raises OSError on other systems than Linux."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * PAGE_BYTES


def usage() -> Usage:
    """Returns memory and processor time for INFO. If the current memory cannot be read, the peak stands in for it."""
    resources = resource.getrusage(resource.RUSAGE_SELF)
    peak = resources.ru_maxrss * _PEAK_UNIT
    try:
        resident = resident_bytes()
    except OSError:
        resident = peak
    return Usage(resident, max(peak, resident), _MACHINE_BYTES, resources.ru_utime, resources.ru_stime)


def share_one_heap() -> None:
    """Makes all threads share one heap of glibc. Call it before any thread starts.

    By default, each thread has its own heap, which keeps what was freed in it. All workers put blocks into RocksDB's cache,
    so together they would hold several times its size.
    """
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_ARENA_MAX, 1)


def tune_garbage_collector() -> None:
    """Exempts all existing objects from the garbage collector, and makes collections rare. Call it when the node is ready.

    The objects of that moment live as long as the process. A full collection over millions of records would hold the event loop
    for a second, and the hot path makes no cycles that would need one.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 50, 1_000)


def keep_shrinking_pools() -> None:
    """Frees one of the spare Lua interpreters that a burst of scripts has left, at once and again every SHRINK_EVERY_S."""
    shrink_pool()
    asyncio.get_running_loop().call_later(SHRINK_EVERY_S, keep_shrinking_pools)
