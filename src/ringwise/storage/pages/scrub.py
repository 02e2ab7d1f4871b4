"""Follows the scrub of records (summaries/scrub.py): reads the pages of a slot, and frees generations that no head names (S10).

Those remain if a head was replaced unread: it was damaged, or a flush could not wait for it after a crash.

Invariant: a generation is freed only if all rows of its slot and bucket were intact, and no state in memory had it before or
after they were read. Only such a state can give a head to pages that have none.

A *generation* is the pages that a collection has stored since it was built.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress

from ringwise.core.budget import Account, cost_ms
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.pages import NUMBER_BYTES
from ringwise.core.data.keys import POSITION_BITS, behind_pages, first_storage_key, pages_of
from ringwise.core.data.record import is_intact
from ringwise.storage.engine import Engine, Worker
from ringwise.storage.errors import ReadFailed
from ringwise.storage.key_ranges import rows_between
from ringwise.storage.pages.free_list import FreedPages, FreeList
from ringwise.storage.pages.page_set import PageSet
from ringwise.storage.pages.reader import snapshot_in
from ringwise.storage.summaries.scrub import PAGE_BYTES

ROWS_AT_ONCE = 64
ROW_BYTES = 1024  # what a row or a seek costs, beside its bytes
_BEHIND = b"\xff" * 16  # the rest of any storage key


class PageScrub:
    """The scrub of pages. Its generators run in a worker, and yield the number of bytes that they have read."""

    def __init__(
        self,
        engine: Engine,
        worker: Worker,
        free_list: FreeList,
        due: set[tuple[int, bytes]],
        account: Account,
    ) -> None:
        """`due` has the (slot, bucket prefix) pairs whose pages are to be read. The scrub of records adds to it."""
        self._engine = engine
        self._worker = worker
        self._free_list = free_list
        self._due = due
        self._account = account
        self._reads: Iterator[int] | None = None
        self._unnamed: list[FreedPages] = []
        self._is_working = False

    @property
    def is_running(self) -> bool:
        return bool(self._reads or self._due) and self._account.may_work

    def step(self) -> None:
        """Gives the next reads to a worker, if some are due, no job is running, and the budget for background work allows it."""
        if self._is_working or not (self._reads or self._due) or not self._account.may_work:
            return
        if self._reads is None:
            self._reads = self._read_slots(sorted(self._due))
            self._due.clear()
        self._is_working = True
        self._worker.submit(self._read_some, self._done)

    def _read_some(self) -> int:
        size = 0
        for read in self._reads or ():
            if (size := size + read + ROW_BYTES) >= PAGE_BYTES:
                return size
        self._reads = None
        return size

    def _done(self, size: int | BaseException) -> None:
        if isinstance(size, BaseException):
            raise size  # a bug: `_read_slots` raises nothing
        self._is_working = False
        self._account.spend(cost_ms(0, size))
        self._free_list.freed += self._unnamed
        self._unnamed = []

    def _read_slots(self, due: list[tuple[int, bytes]]) -> Iterator[int]:
        for slot, bucket in due:
            with suppress(ReadFailed):  # the engine notes a damaged block, and the slot is due again after its salvage
                yield from self._read_slot(slot, bucket)
            yield 0

    def _read_slot(self, slot: int, bucket: bytes) -> Iterator[int]:
        reader = self._engine.pages
        first = first_storage_key(bucket, slot << POSITION_BITS)
        start = slot.to_bytes(2) + bucket
        may_free = not reader.unfinished
        unnamed = yield from self._generations(pages_of(first), behind_pages(first))
        unnamed = unnamed and unnamed - reader.generations_in_use()
        for low, high in (start, pages_of(first)), (behind_pages(first), start + _BEHIND):
            for key, row in self._rows(low, high):
                yield len(row)
                record = reader.opened(key, reader.unfinished.get(key, row))
                may_free &= is_intact(record)
                if snapshot := snapshot_in(record):
                    unnamed.discard(snapshot.prefix)
                    with suppress(PageUnreadable):  # the store has been told
                        yield from (page.memory_bytes for page in snapshot.read_all())
        for prefix in sorted(unnamed - reader.generations_in_use()) if unnamed and may_free else ():
            numbers = PageSet()
            for key, row in self._rows(prefix, prefix + _BEHIND):
                numbers.add(key[-NUMBER_BYTES:])
                yield len(row)
            self._unnamed.append(FreedPages(prefix, numbers))

    def _generations(self, start: bytes, end: bytes) -> Generator[int, None, set[bytes]]:
        """Finds the generations with pages from the key `start` to `end`, and returns the prefix of each one's storage keys."""
        prefixes = set()
        while rows := self._engine.scan(start, end, 1):
            prefixes.add(prefix := rows[0][0][:-NUMBER_BYTES])
            start = prefix + _BEHIND
            yield len(rows[0][1])
        return prefixes

    def _rows(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return rows_between(self._engine.scan, start, end, ROWS_AT_ONCE)
