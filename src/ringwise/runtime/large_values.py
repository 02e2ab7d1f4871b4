"""Values of many megabytes. Each copy of one holds the event loop, so the node makes these quick, and keeps them apart."""

from __future__ import annotations

import ctypes
import threading

from ringwise.runtime.memory import PAGE_BYTES

LARGE_BYTES = 4 * 1024 * 1024  # of a request, or in the log of one turn
REST_MS_MAX = 250.0
RESERVE_BYTES = 64 * 1024 * 1024
_KEPT_BYTES = 2 * RESERVE_BYTES  # free, at the end of the heap
_PIECE_BYTES = 4 * 1024 * 1024  # the heap cannot grow while one is touched
_HEAP_BLOCK_BYTES = 32 * 1024 * 1024, 80 * 1024 * 1024  # an old glibc refuses the second. RocksDB doubles its buffers
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # of glibc's mallopt
_MADV_POPULATE_WRITE = 23


class Pace:
    """Puts a pause between large writes. The pause is as long as the last write has kept the node congested, up to
    REST_MS_MAX. Meanwhile the owners flush the value, and small requests do not have to wait behind large copies.
    """

    def __init__(self) -> None:
        self._began_ms: float | None = None  # of a write that is under way
        self._rests_until_ms = 0.0

    def note_write(self, now_ms: float) -> None:
        if self._began_ms is None:
            self._began_ms = now_ms

    def holds_back(self, is_congested: bool, now_ms: float) -> bool:
        """Returns whether clients that send much must wait, because the node is congested or pauses after a large write. The
        pause begins with the first call that finds the congestion over.
        """
        if self._began_ms is not None and not is_congested:
            self._rests_until_ms = now_ms + min(now_ms - self._began_ms, REST_MS_MAX)
            self._began_ms = None
        return is_congested or now_ms < self._rests_until_ms

    @property
    def is_timing(self) -> bool:
        return self._began_ms is not None


class HeapReserve:
    """Keeps free heap memory mapped and ready for the copies of large values. Without glibc, it does nothing.

    glibc would ask the system for new pages each time, and touching these can take ten times as long as the copy. So from the
    first large value on, the heap keeps what is freed, and a thread touches its next free part, outside the interpreter lock.
    """

    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None)
        self._is_wanted = threading.Event()
        self._thread: threading.Thread | None = None

    def want(self) -> None:
        """Wakes the thread that prepares free heap memory. The first call tunes glibc's allocator, and starts that thread."""
        if self._thread is None and hasattr(self._libc, "mallopt"):
            for size in _HEAP_BLOCK_BYTES:
                self._libc.mallopt(_M_MMAP_THRESHOLD, size)
            self._libc.mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)
            self._thread = threading.Thread(target=self._run, name="ringwise-heap", daemon=True)
            self._thread.start()
        self._is_wanted.set()

    def _run(self) -> None:
        while self._is_wanted.wait():
            self._is_wanted.clear()
            self.fill()

    def fill(self) -> None:
        """Makes the kernel back about RESERVE_BYTES of free heap with real pages. It finds the range by allocating a block, which
        it frees at once. No byte that is in use changes.
        """
        libc = self._libc
        address = ctypes.c_void_p
        size = ctypes.c_size_t
        libc.malloc.restype = libc.sbrk.restype = address
        block = libc.malloc(size(RESERVE_BYTES)) or 0
        libc.free(address(block))
        start = block - block % PAGE_BYTES
        end = block + RESERVE_BYTES - _PIECE_BYTES
        for at in range(start, end, _PIECE_BYTES) if 0 < block < (libc.sbrk(size(0)) or 0) else ():
            if libc.madvise(address(at), size(_PIECE_BYTES), _MADV_POPULATE_WRITE):
                return  # the heap has shrunk, or Linux is older than 5.14
