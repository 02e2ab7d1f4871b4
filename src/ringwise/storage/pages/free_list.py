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
    """Lists the stored pages that no stored head leads to. A *page* is a row with a part of a large collection, and a *head*
    is the collection's root row.

    A page is listed after a newer page has replaced it, or before its head is stored. A flush deletes a listed page once no
    version of the collection in memory can read it.
    """

    def __init__(self, engine: Engine, replayed: Fork, now_ms: float) -> None:
        """Loads the list from the engine.

        The collections that the node replays from the commit log at its start may need any of the loaded pages. Each such
        collection refers to the object `replayed`. So the pages are kept until Python frees `replayed`, or until KEPT_MS_MAX
        has passed.
        """
        try:
            rows = engine.summaries(KEY, KEY + b"\0", 1)
        except ReadFailed:  # a node with a damaged disk has to start. Such heads are then lost records (writer.py)
            rows = []
        pin = weakref.ref(replayed)
        self.freed = [FreedPages(name, PageSet(words), pin, now_ms) for _, row in rows for name, words in _decode(row)]

    def unused(self, now_ms: float) -> list[FreedPages]:
        """Returns the list's entries whose pages may be deleted. Either no version of their collection in memory can read
        these pages, or the pages have been listed for KEPT_MS_MAX.
        """
        return [each for each in self.freed if each.pin() is None or now_ms >= each.freed_ms + KEPT_MS_MAX]

    def unused_bytes(self, now_ms: float) -> int:
        """Returns an estimate of the disk space of the pages that may be deleted now."""
        return sum(len(each.numbers) for each in self.unused(now_ms)) * PAGE_BYTES

    def staged_slots(self) -> set[int]:
        """Returns the slots with listed pages that may yet get a stored head. Such pages belong to a collection that is still
        being built, or to one that was replayed from the commit log.
        """
        return {int.from_bytes(each.prefix[:2]) for each in self.freed if isinstance(each.pin(), Fork)}

    def rows_for(self, freed: Collection[FreedPages]) -> Pairs:
        """Returns the (key, value) pairs that a flush writes to replace the stored list by `freed`.

        The whole list is one pair. If `freed` is empty, the result deletes the stored list, or is empty if the present list
        is empty, too.
        """
        if not freed:
            return [(KEY, b"")] if self.freed else []
        return [(KEY, msgpack.encode([(each.prefix, each.numbers.words) for each in freed]))]


class NextFreeList:
    """The free list as it will be after one flush. `commit` makes it the present list.

    A large collection is stored as numbered rows, its *pages*, and a root row, its *head*. The *free list* has the stored
    pages to which no stored head leads. A flush deletes them once nobody can read them, or after a time limit. A `prefix` is
    the common beginning of the storage keys of one collection's pages.
    """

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
        """Returns a page number above those of all pages with this prefix that are on the free list, or that this flush
        writes.
        """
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
        """Restarts the time limit of the listed pages with this prefix, because their collection is still being built."""
        for each in self._kept[prefix]:
            each.freed_ms = self._now_ms

    def take(self, numbers: PageSet, snapshot: StoredSnapshot) -> None:
        """Takes the pages with these numbers off the free list, because `snapshot`, a newly stored version of their
        collection, uses them.

        Older versions in memory may still read these pages. Each such version gets a reference to `snapshot`, because the
        pages of a snapshot are not deleted while the snapshot is referenced.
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
