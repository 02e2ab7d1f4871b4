"""The part of a flush (memtable/flush.py) that stores large collections as heads and pages, and deletes freed pages (S10)."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from heapq import merge
from itertools import chain, groupby, repeat

from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import is_page, may_have_pages, storage_key
from ringwise.storage.engine import Pairs
from ringwise.storage.pages.free_list import FreedPages, FreeList
from ringwise.storage.pages.reader import LOST, PageReader, row_of_page, snapshot_in
from ringwise.storage.pages.writer import CollectionWriter, as_one_row

RUN_PAGES = 32  # about half a millisecond
CACHED_AT_ONCE = 256  # pages: a fraction of a millisecond


class PageFlush:
    """A flush that is tried again writes the same rows."""

    def __init__(
        self,
        tables: list[dict[bytes, bytes]],
        paged: Mapping[bytes, int],
        damaged: Mapping[bytes, int],
        reader: PageReader,
        free_list: FreeList,
        position: int,
        now_ms: float,
        may_page: bool,
    ) -> None:
        """`paged`: the row keys whose records have pages or replace one that had, with their slots. `damaged`: the same
        for records that were lost with a page, also if they are replaced by now."""
        self._tables, self._reader, self._free_list = tables, reader, free_list
        self._position, self._now_ms, self._may_page = position, now_ms, may_page
        self._unprepared, self._damaged = list({**paged, **damaged}.items()), damaged
        self._writers: dict[bytes, tuple[int, bytes, CollectionWriter]] = {}  # by storage key; with slot and row key
        self._deleted = free_list.unused(now_ms)
        self._freed: list[FreedPages] = []  # by this flush
        self._lost_before = frozenset(reader.lost)  # the tables lack these
        self.lost: list[tuple[int, bytes]] = []  # (slot, row key) of the records that have needed a damaged page

    @property
    def is_prepared(self) -> bool:
        return not self._unprepared

    def prepare(self) -> None:
        """In a worker. Raises ReadFailed and PageUnreadable."""
        while self._unprepared:
            rkey, slot = self._unprepared[-1]
            key = storage_key(slot, rkey)
            record = LOST if key in self._lost_before else self._tables[slot].get(rkey)
            if record is not None:  # else its bucket was emptied
                try:
                    writer = self._writer(key, record)
                except PageUnreadable as fault:
                    if not fault.is_lasting:
                        raise
                    writer = self._writer(key, LOST)
                    self.lost.append((slot, rkey))
                self._writers[key] = slot, rkey, writer
                # A damaged page goes at once, because each check and backup fails while the disk has it.
                is_damaged = writer.record is LOST or (rkey in self._damaged and snapshot_in(record) is None)
                (self._deleted if is_damaged else self._freed).extend(filter(None, [writer.freed]))
            self._unprepared.pop()

    def _writer(self, key: bytes, record: bytes) -> CollectionWriter:
        return CollectionWriter(self._reader, key, record, self._position, self._now_ms, self._may_have_pages(key))

    def has_prepared(self, key: bytes) -> bool:
        return key in self._writers

    def row_of(self, key: bytes, record: bytes) -> bytes:
        """What the engine gets for a record that the store does not keep as bytes."""
        if key in self._writers:
            return self._writers[key][2].row
        return as_one_row(record, self._may_have_pages(key) and snapshot_in(record) is None)

    def merged_with(self, runs: Iterator[Pairs]) -> Iterator[Pairs]:
        """Ascending runs of records, with runs of pages in their places."""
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
        """Those that are written, those that are deleted, and the heads of lost records, ascending."""
        deleted = merge(*[each.storage_keys() for each in self._deleted])  # the scrub may have freed a page again
        new = chain.from_iterable(sorted(writer.pages for _, _, writer in self._writers.values()))
        return merge(
            ((key, row_of_page(key, page)) for key, page in new),
            sorted(row for row in self._reader.unfinished.items() if is_page(row[0])),
            ((key, b"") for key, _ in groupby(deleted)),
            zip(sorted(self._lost_before), repeat(LOST)),
        )

    def free_list_rows(self) -> Pairs:
        return self._free_list.rows_for(self._free_after())

    def _free_after(self) -> list[FreedPages]:
        deleted = set(self._deleted)
        return [each for each in self._free_list.freed if each not in deleted] + self._freed

    def commit(self) -> Iterator[None]:
        """The engine has all rows. Step by step, the written pages move from the frozen memtable to their cache."""
        self._free_list.freed, self._reader.unfinished, cache = self._free_after(), {}, self._reader.cache
        while self._writers:
            _, (slot, rkey, writer) = self._writers.popitem()
            record = writer.commit()
            if rkey in self._tables[slot] and record is not LOST:
                self._tables[slot][rkey] = record
            for count, key in enumerate(writer.freed.storage_keys() if writer.freed else (), 1):
                cache.remove(key)
                if not count % CACHED_AT_ONCE:
                    yield
            while writer.pages:
                cache.insert_flushed(*writer.pages.pop())
                if not len(writer.pages) % CACHED_AT_ONCE:
                    yield
            yield

    def _may_have_pages(self, key: bytes) -> bool:
        return self._may_page and may_have_pages(key[2:])
