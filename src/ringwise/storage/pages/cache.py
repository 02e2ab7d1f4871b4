"""The LRU cache of decoded pages. A stored page never changes, so no entry is ever out of date. Any thread may use it."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from threading import Lock

from ringwise.core.data.collections.pages import Page
from ringwise.storage.memtable.cache import DROPPED_AT_ONCE, SHRINK_BYTES_MAX

ENTRY_BYTES = 400  # what CPython spends on a page without entries, and on its key


class PageCache:
    def __init__(self) -> None:
        self.bytes = self.bytes_max = 0
        self._pages: OrderedDict[bytes, tuple[Page, int]] = OrderedDict()  # each with its bytes
        self._lock = Lock()

    def get(self, key: bytes) -> Page | None:
        # hot path
        if key not in self._pages:
            return None
        with self._lock:
            if (entry := self._pages.get(key)) is None:
                return None
            self._pages.move_to_end(key)
        return entry[0]

    def insert(self, key: bytes, page: Page) -> None:
        """Caches a page, and evicts others if needed. The new one stays whatever its size, since a command may read it often."""
        pages = self._pages
        with self._lock:
            if key not in pages:
                size = page.memory_bytes + ENTRY_BYTES
                pages[key] = page, size
                self.bytes += size
            self._evict()

    def resize(self, bytes_max: int) -> None:
        """Moves the limit toward `bytes_max`. One call evicts only about SHRINK_BYTES_MAX, because that holds the event loop."""
        self.bytes_max = max(bytes_max, self.bytes - SHRINK_BYTES_MAX)
        if self.bytes > self.bytes_max:
            with self._lock:
                self._evict()

    def insert_flushed(self, key: bytes, page: Page) -> None:
        """Caches a page that a flush has written, but only if there is room: writes must not push out what clients read."""
        if self.bytes + page.memory_bytes + ENTRY_BYTES <= self.bytes_max:
            self.insert(key, page)

    def remove(self, key: bytes) -> None:
        if key in self._pages:
            with self._lock:
                self.bytes -= self._pages.pop(key, (None, 0))[1]

    def drop(self, is_void: Callable[[bytes], bool]) -> Iterator[None]:
        """Removes the pages for whose keys `is_void` returns true. It yields now and then, so that the caller can pause."""
        with self._lock:
            keys = list(self._pages)
        for at in range(0, len(keys), DROPPED_AT_ONCE):
            for key in filter(is_void, keys[at : at + DROPPED_AT_ONCE]):
                self.remove(key)
            yield

    def _evict(self) -> None:
        while self.bytes > self.bytes_max and len(self._pages) > 1:
            self.bytes -= self._pages.popitem(last=False)[1][1]
