"""The part of a flush (memtable/flush.py) that stores large collections as heads and pages, and deletes freed pages (S10)."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import suppress
from heapq import merge
from itertools import chain, groupby, repeat

from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.keys import is_page, may_have_pages, storage_key
from ringwise.core.data.record import memory_size_of
from ringwise.storage.engine import Pairs
from ringwise.storage.memtable.frozen import FrozenMemtable
from ringwise.storage.pages.free_list import FreeList, NextFreeList
from ringwise.storage.pages.page_set import PageSet
from ringwise.storage.pages.reader import LOST, PageReader, row_of_page, snapshot_in
from ringwise.storage.pages.writer import CollectionWriter, StagingWriter, as_one_row

RUN_PAGES = 8  # These take a fraction of a slice.
PREPARED_ON_LOOP = 512 * 1024  # So many bytes of changed pages take about a millisecond.
CACHED_AT_ONCE = 64  # pages: a fraction of a millisecond


class PageFlush:
    """Turns the large collections of one flush into rows. A flush that is tried again writes the same rows."""

    def __init__(
        self,
        frozen: FrozenMemtable,
        reader: PageReader,
        free_list: FreeList,
        may_page: bool,
        on_stored: Callable[[int, bytes], None],
    ) -> None:
        """`on_stored` is called with the slot and the row key of each collection whose pages are stored."""
        self._on_stored = on_stored
        self._tables = frozen.tables
        self._reader = reader
        self._free_list = NextFreeList(free_list, frozen.frozen_ms)
        self._log_offset = frozen.log_offset
        self._may_page = may_page
        self._unprepared = {**frozen.paged, **frozen.damaged}
        self._damaged = frozen.damaged
        self._writers: dict[bytes, tuple[int, bytes, CollectionWriter]] = {}  # by storage key; with slot and row key
        self._stagings = frozen.stagings
        self._staged: list[StagingWriter | PageUnreadable] = []  # the result of each staging, in their order
        self._lost_before = frozenset(reader.lost)  # storage keys of lost records, which the tables lack
        self.lost: list[tuple[int, bytes]] = []  # (slot, row key) of the records that have needed a damaged page
        # No head leads to ingested pages yet. The flush that stores their head takes them off the free list.
        for prefix, numbers, fork in frozen.ingested.pages:
            self._free_list.add(prefix, PageSet.of_range(numbers), fork)
            self._free_list.renew(prefix)

    @property
    def is_prepared(self) -> bool:
        return not self._unprepared and len(self._staged) == len(self._stagings)

    def _prepare(self, row_key: bytes, slot: int) -> None:
        key = storage_key(slot, row_key)
        record = LOST if key in self._lost_before else self._tables[slot].get(row_key)
        if record is None:  # its bucket was emptied
            return
        try:
            writer = self._writer(key, record)
        except PageUnreadable as fault:
            if not fault.is_lasting:
                raise
            writer = self._writer(key, LOST)
            self.lost.append((slot, row_key))
        self._writers[key] = slot, row_key, writer
        writer.free_pages(was_lost=writer.record is LOST or row_key in self._damaged)

    def prepare_small_changes(self) -> Iterator[None]:
        """Computes the heads and pages of the collections that have changed little, on the event loop, and yields after each.

        It leaves large changes, and those that need the disk, to `prepare`. Raises ReadFailed and PageUnreadable.
        """
        # A worker would compute without pauses, and the loop would have to win the interpreter lock back after each system call.
        for row_key, slot in () if self._reader.unfinished else self._unprepared.copy().items():
            if self._is_small_change(row_key, slot):
                with suppress(PageCold):  # B4: the worker reads that page.
                    without_waiting(self._prepare, row_key, slot)
                    del self._unprepared[row_key]
            yield

    def _is_small_change(self, row_key: bytes, slot: int) -> bool:
        key = storage_key(slot, row_key)
        record = self._tables[slot].get(row_key, b"")
        if (stored := snapshot_in(record)) is None or key in self._lost_before or not self._may_have_pages(key):
            return False
        return stored.key == key and stored.is_stored_head and memory_size_of(record) <= PREPARED_ON_LOOP

    def prepare(self) -> None:
        """Computes the remaining heads and pages, and the staged pages, in a worker. Raises ReadFailed and PageUnreadable."""
        self._free_list.reserve(filter(is_page, self._reader.unfinished))
        while self._unprepared:
            self._prepare(*next(reversed(self._unprepared.items())))
            self._unprepared.popitem()
        for key, trees, _ in self._stagings[len(self._staged) :]:
            unique = b"%d %d" % (self._log_offset, len(self._staged))
            try:
                self._staged.append(StagingWriter(self._reader, key, trees, unique, self._free_list))
            except PageUnreadable as fault:
                self._staged.append(fault)

    def _writer(self, key: bytes, record: bytes) -> CollectionWriter:
        return CollectionWriter(self._reader, key, record, self._log_offset, self._free_list, self._may_have_pages(key))

    def has_prepared(self, key: bytes) -> bool:
        return key in self._writers

    def row_of(self, key: bytes, record: bytes) -> bytes:
        """Returns the bytes that the engine stores for a decoded record: its prepared head, or else its whole encoding."""
        if key in self._writers:
            return self._writers[key][2].row
        return as_one_row(record, self._may_have_pages(key) and snapshot_in(record) is None)

    def merged_with(self, runs: Iterator[Pairs]) -> Iterator[Pairs]:
        """Merges the pages that this flush writes or deletes into the short ascending lists of rows in `runs`."""
        pages = self._page_rows()
        page = next(pages, None)
        for run in chain(runs, [None]):
            while page is not None and (run is None or (run and page[0] < run[-1][0])):
                if run and (at := bisect_left(run, page)):
                    yield run[:at]
                    run = run[at:]
                some: Pairs = []
                while page is not None and len(some) < RUN_PAGES and (run is None or page[0] < run[0][0]):
                    some.append(page)
                    page = next(pages, None)
                yield some
            if run is not None:
                yield run

    def _page_rows(self) -> Iterator[tuple[bytes, bytes]]:
        """Returns the ascending rows that write new pages, delete freed pages, and mark lost collections as damaged."""
        deleted = merge(*[each.storage_keys() for each in self._free_list.deleted])  # a page may be there twice
        staged = [each.pages for each in self._staged if isinstance(each, StagingWriter)]
        new = chain.from_iterable(sorted(staged + [writer.pages for _, _, writer in self._writers.values()]))
        return merge(
            ((key, row_of_page(key, page)) for key, page in new),
            sorted(row for row in self._reader.unfinished.items() if is_page(row[0])),
            ((key, b"") for key, _ in groupby(deleted)),
            zip(sorted(self._lost_before), repeat(LOST)),
        )

    def free_list_rows(self) -> Pairs:
        return self._free_list.rows()

    def commit(self) -> Iterator[None]:
        """Updates memory once the engine has the flush, and yields now and then.

        It puts the new free list into effect, caches the written pages, and runs the callbacks of `Store.stage`.
        """
        self._free_list.commit()
        self._reader.unfinished = {}
        cache = self._reader.cache
        while self._writers:
            _, (slot, row_key, writer) = self._writers.popitem()
            record = writer.commit()
            if row_key in self._tables[slot] and record is not LOST:
                self._tables[slot][row_key] = record
                self._on_stored(slot, row_key)
            yield from self._uncache(writer.freed_keys())
            while writer.pages:
                cache.insert_flushed(*writer.pages.pop())
                if not len(writer.pages) % CACHED_AT_ONCE:
                    yield
            yield
        # The numbers of pages that were only staged may be used again.
        yield from self._uncache(chain.from_iterable(each.storage_keys() for each in self._free_list.deleted))
        while self._staged:
            staged = self._staged.pop()
            self._stagings.pop().then(staged.trees if isinstance(staged, StagingWriter) else staged)
            yield

    def _uncache(self, keys: Iterator[bytes]) -> Iterator[None]:
        for count, key in enumerate(keys, 1):
            self._reader.cache.remove(key)
            if not count % CACHED_AT_ONCE:
                yield

    def _may_have_pages(self, key: bytes) -> bool:
        return self._may_page and may_have_pages(key[2:])
