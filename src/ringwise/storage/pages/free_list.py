"""The pages that no stored head needs: any more, or yet. A flush deletes them when no state in memory can read them (S10).

    fe 'a' 000000     msgpack [[beginning of the storage keys, the words of a `PageSet`], …]

Each flush stores the list in its one atomic step, so a crash leaves no page behind.

Invariant: each page of a state in memory is either below the stored head of its key, or on this list.
"""

from __future__ import annotations

import weakref
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, replace

from msgspec import msgpack

from ringwise.core.data.collections.pages import NUMBER_BYTES
from ringwise.storage.engine import SUMMARY_KEYS, Engine, Pairs
from ringwise.storage.errors import ReadFailed
from ringwise.storage.pages.page_set import PageSet
from ringwise.storage.pages.reader import Fork, StoredSnapshot

KEY = SUMMARY_KEYS + b"a\0\0\0"
PAGE_BYTES = 4096  # about the size of a page on the disk
KEPT_MS_MAX = 3_600_000.0  # no request takes so long, and a state that was forgotten somewhere must not fill the disk

_decode = msgpack.Decoder(list[tuple[bytes, dict[int, int]]]).decode


@dataclass(eq=False, slots=True)
class FreedPages:
    """The pages of one collection that one flush has put on the free list, because they were replaced or have no head yet."""

    prefix: bytes
    numbers: PageSet
    # This weak reference stays alive as long as a state in memory can read the pages.
    pin: Callable[[], StoredSnapshot | Fork | None] = lambda: None
    freed_ms: float = 0.0

    def storage_keys(self) -> Iterator[bytes]:
        return map(self.prefix.__add__, self.numbers)


class FreeList:
    """The free list as the last flush has stored it, with what the scrub has added since."""

    def __init__(self, engine: Engine, replayed: Fork, now_ms: float) -> None:
        """Loads the list from the engine. No page on it is deleted while something refers to the token `replayed`.

        The reason is that the collections which the start has replayed from the log may need any of these pages.
        """
        try:
            rows = engine.summaries(KEY, KEY + b"\0", 1)
        except ReadFailed:  # a node with a damaged disk has to start. Such heads are then lost records (writer.py)
            rows = []
        pin = weakref.ref(replayed)
        self.freed = [FreedPages(name, PageSet(words), pin, now_ms) for _, row in rows for name, words in _decode(row)]

    def unused(self, now_ms: float) -> list[FreedPages]:
        """Returns the entries whose pages may be deleted: no state in memory can read them, or they are KEPT_MS_MAX old."""
        return [each for each in self.freed if each.pin() is None or now_ms >= each.freed_ms + KEPT_MS_MAX]

    def unused_bytes(self, now_ms: float) -> int:
        """Returns an estimate of the disk space of the pages that may be deleted now."""
        return sum(len(each.numbers) for each in self.unused(now_ms)) * PAGE_BYTES

    def staged_slots(self) -> set[int]:
        """Returns the slots whose pages on the free list may yet get a head: those of unfinished or replayed collections."""
        return {int.from_bytes(each.prefix[:2]) for each in self.freed if isinstance(each.pin(), Fork)}

    def rows_for(self, freed: Collection[FreedPages]) -> Pairs:
        """Returns the rows that a flush writes to make `freed` the stored free list.

        That is one row with the list. For an empty list it is the row's deletion, or nothing if the list was empty before.
        """
        if not freed:
            return [(KEY, b"")] if self.freed else []
        return [(KEY, msgpack.encode([(each.prefix, each.numbers.words) for each in freed]))]


class NextFreeList:
    """The free list as it will be after one flush. A `prefix` is what the storage keys of one collection's pages begin with."""

    def __init__(self, present: FreeList, now_ms: float) -> None:
        self._present = present
        self._now_ms = now_ms
        self._count = len(present.freed)  # the scrub may append more meanwhile
        self.deleted = present.unused(now_ms)
        self._kept: defaultdict[bytes, list[FreedPages]] = defaultdict(list)
        self._ends: defaultdict[bytes, int] = defaultdict(int)
        deleted = set(self.deleted)
        for each in present.freed:
            self._ends[each.prefix] = max(self._ends[each.prefix], each.numbers.end)
            if each not in deleted:
                self._kept[each.prefix].append(each)

    def end_of(self, prefix: bytes) -> int:
        """Returns a page number above all that the free list and this flush use for the collection with this prefix."""
        return self._ends[prefix]

    def reserve(self, storage_keys: Iterable[bytes]) -> None:
        """Notes that this flush writes the pages with these storage keys, so that their numbers are not given to other pages."""
        for key in storage_keys:
            prefix = key[:-NUMBER_BYTES]
            self._ends[prefix] = max(self._ends[prefix], int.from_bytes(key[-NUMBER_BYTES:]) + 1)

    def pages_of(self, prefix: bytes) -> PageSet:
        """Returns the pages with this prefix that are on the free list, and that this flush does not delete."""
        pages = PageSet()
        for each in self._kept[prefix]:
            pages.update(each.numbers)
        return pages

    def add(self, prefix: bytes, numbers: PageSet, pin: StoredSnapshot | Fork) -> None:
        if numbers:
            self._kept[prefix].append(FreedPages(prefix, numbers, weakref.ref(pin), self._now_ms))

    def renew(self, prefix: bytes) -> None:
        """Keeps the free pages with this prefix for another KEPT_MS_MAX, because their collection is still being built."""
        for each in self._kept[prefix]:
            each.freed_ms = self._now_ms

    def take(self, numbers: PageSet, snapshot: StoredSnapshot) -> None:
        """Takes these pages off the free list, because the newly stored version `snapshot` of their collection uses them.

        Older states in memory may still read these pages. So they get a reference to `snapshot`, and no page of it is deleted
        while they exist.
        """
        for each in self._kept.pop(snapshot.prefix):
            if (pin := each.pin()) is not None:
                pin.later += (snapshot,)
            if left := each.numbers - numbers:
                self._kept[snapshot.prefix].append(replace(each, numbers=left))

    def rows(self) -> Pairs:
        return self._present.rows_for(self._freed())

    def commit(self) -> None:
        self._present.freed = self._freed()

    def _freed(self) -> list[FreedPages]:
        return [each for some in self._kept.values() for each in some] + self._present.freed[self._count :]
