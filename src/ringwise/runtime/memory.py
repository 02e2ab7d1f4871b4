"""The memory of this process: how much it uses, its heap, and Python's garbage collector."""

from __future__ import annotations

import ctypes
import gc
import os
import resource
import sys
from pathlib import Path

from ringwise.server.connection.clients import Usage

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_MACHINE_BYTES = PAGE_BYTES * os.sysconf("SC_PHYS_PAGES")
_PEAK_UNIT = 1 if sys.platform == "darwin" else 1024  # of ru_maxrss
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8  # of glibc's mallopt
_HEAP_BLOCK_BYTES = 32 * 1024 * 1024, 80 * 1024 * 1024  # an old glibc refuses the second. RocksDB doubles its buffers
LARGE_TURN_BYTES = 4 * 1024 * 1024  # after a turn that has logged so much, the node calls `reuse_large_blocks`
_KEPT_BYTES = 128 * 1024 * 1024  # free, at the end of the heap


def resident_bytes() -> int:
    """The memory that the process uses now; raises OSError if the system is not Linux."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * PAGE_BYTES


def usage() -> Usage:
    """Memory and processor time, for INFO; takes some ten microseconds. If the present memory is unknown, it is the peak."""
    resources = resource.getrusage(resource.RUSAGE_SELF)
    peak = resources.ru_maxrss * _PEAK_UNIT
    try:
        resident = resident_bytes()
    except OSError:
        resident = peak
    return Usage(resident, max(peak, resident), _MACHINE_BYTES, resources.ru_utime, resources.ru_stime)


def share_one_heap() -> None:
    """Call it before threads start. glibc gives each one a heap of its own, which keeps what was freed in it. All workers put
    blocks into RocksDB's cache, so together they would hold several times its size."""
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_ARENA_MAX, 1)


def reuse_large_blocks() -> None:
    """From now on, the copies of a large value use the same memory each time. glibc would ask the system for new pages, and to
    touch these can take ten times as long as the copy."""
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        for size in _HEAP_BLOCK_BYTES:
            mallopt(_M_MMAP_THRESHOLD, size)
        mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)


def tune_garbage_collector() -> None:
    """Call it once, when the node is ready.

    The objects of that moment (modules, tables, the replayed log) live as long as the process, so the collector skips them. A
    full collection over millions of records would hold the event loop for a second. The hot path makes no cycles that need
    one, so young objects are rarely examined, and old ones hardly ever.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 50, 1_000)
