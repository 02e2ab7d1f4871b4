"""Huge pages for the memtable and the cache. They allow a tenth to a sixth more pipelined writes a second.

Each operation looks up its key among gigabytes of small objects, and every object that it reads is on another page. With pages of
4 KiB, the processor spends as much time on address translation as on the lookup. By default, most distributions give huge pages
only to memory for which a program has asked ("madvise"), and Python's allocator does not ask. So a thread does it later:
MADV_COLLAPSE (Linux 6.1) copies 2 MiB into one page. That takes half a millisecond, outside the interpreter lock.

The thread asks only for ranges that are nearly full, so the process hardly grows. Nothing forks here, so the usual cost of huge
pages for databases (copies after a fork) does not arise. On an older kernel, or if huge pages are off ("never"), nothing happens.
"""

from __future__ import annotations

import ctypes
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from ringwise.runtime import log
from ringwise.runtime.memory import PAGE_BYTES, resident_bytes

HUGE_BYTES = 2 * 1024 * 1024
RESIDENT_MIN = 0.9  # the share of its small pages that must be in memory; the others would use memory for nothing
GROWTH_BYTES = 16 * HUGE_BYTES  # of the process, before its memory is searched again
CHECK_PAUSE_S = 1.0
# A copy holds up the page faults of other threads, in a virtual machine for up to ten milliseconds. The requests that have waited
# get so many times as long to finish, so that no queue grows from one copy to the next.
PAUSE_FACTOR = 20
COPY_MIN_S = 0.0001  # a call for a page that is huge already takes a microsecond

_ENABLED = Path("/sys/kernel/mm/transparent_hugepage/enabled")
_MADV_COLLAPSE = 25


def available() -> bool:
    """Returns whether this machine gives transparent huge pages to programs that ask for them."""
    try:
        return "[never]" not in _ENABLED.read_text()
    except OSError:
        return False


def candidates(maps: str) -> Iterator[int]:
    """Yields the address of each aligned 2 MiB block in the process's private, writable memory that maps no file.

    `maps` is the text of /proc/self/maps.
    """
    start = end = 0
    for line in [*maps.splitlines(), ""]:
        fields = line.split()
        is_private_and_writable = len(fields) >= 5 and fields[1] == "rw-p"
        anonymous = is_private_and_writable and fields[4] == "0" and fields[5:] in ([], ["[heap]"])
        first, last = (int(text, 16) for text in fields[0].split("-")) if anonymous else (0, 0)
        if anonymous and first == end:  # neighbours, which the kernel has not merged
            end = last
            continue
        yield from range(-(-start // HUGE_BYTES) * HUGE_BYTES, end - HUGE_BYTES + 1, HUGE_BYTES)
        start, end = first, last


class HugePages:
    """Runs a thread, from `start` to `stop`, that turns nearly full 2 MiB ranges of this process's memory into huge pages."""

    def __init__(self, is_useless: Callable[[], bool] = lambda: False) -> None:
        """Prepares the thread, without starting it. The thread makes no huge pages while `is_useless` returns True.

        That is meant for large values: they gain nothing, and copying them all holds up the node's page faults.
        """
        self._is_useless = is_useless
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._resident_pages = (ctypes.c_ubyte * (HUGE_BYTES // PAGE_BYTES))()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="ringwise-hugepages", daemon=True)

    def start(self) -> None:
        if available():
            self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        if self._thread.is_alive():
            self._thread.join()

    def collapse(self) -> int:
        """Turns each nearly full 2 MiB range of the process's memory into a huge page, and pauses after each copy.

        Returns the number of huge pages that it has found or made.
        """
        count = 0
        for address in candidates(Path("/proc/self/maps").read_text()):
            if self._stopped.is_set() or self._is_useless():
                break
            if self._resident_share(address) >= RESIDENT_MIN:
                began_s = time.thread_time()
                # This fails if the mapping has changed meanwhile, or no huge page is free. The next search tries again.
                count += self._libc.madvise(ctypes.c_void_p(address), ctypes.c_size_t(HUGE_BYTES), _MADV_COLLAPSE) == 0
                if (took_s := time.thread_time() - began_s) > COPY_MIN_S:
                    self._stopped.wait(PAUSE_FACTOR * took_s)
        return count

    def _resident_share(self, address: int) -> float:
        """Returns the share, from 0 to 1, of the 2 MiB at `address` that is in physical memory. It is 0 if the range is not
        mapped.
        """
        if self._libc.mincore(ctypes.c_void_p(address), ctypes.c_size_t(HUGE_BYTES), self._resident_pages):
            return 0.0
        return bytes(self._resident_pages).count(1) / len(self._resident_pages)

    def _run(self) -> None:
        failures = log.LimitedWarning("huge_pages_postponed")
        searched_bytes = 0  # the size of the process at the last search
        while not self._stopped.wait(CHECK_PAUSE_S):
            try:
                resident = resident_bytes()
                searched_bytes = min(searched_bytes, resident)  # memory that is allocated again has small pages
                if resident >= searched_bytes + GROWTH_BYTES:
                    self.collapse()
                    searched_bytes = resident
            except OSError as error:  # Both read /proc, which needs a free descriptor.
                failures.log(reason=error)
