"""Opens the heads of large collections in an engine, and reads their pages (S10).

    row of a page   xxh3_64_digest(storage key + page) | page (core/data/collections/pages.py)

Invariant: all states in memory that were read from one head, or stored as it, have the same `StoredSnapshot`. So the end of that
object tells when the pages that the next flush has replaced may be deleted (free_list.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from threading import Lock, get_ident
from typing import Protocol
from weakref import WeakValueDictionary

from xxhash import xxh3_64_digest

from ringwise.core.data.collections.head import Generation, collection_in, decode_head, is_head
from ringwise.core.data.collections.pages import (
    NUMBER_BYTES,
    Branch,
    Page,
    Reference,
    Snapshot,
    decode_page,
    encode_page,
)
from ringwise.core.data.keys import pages_of
from ringwise.core.data.record import CHECKSUM, CHECKSUM_BYTES, is_intact
from ringwise.core.errors import RecordDamaged
from ringwise.storage.errors import ReadFailed
from ringwise.storage.pages.cache import PageCache


class StoredRows(Protocol):
    """The part of an `Engine` that finds rows."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]: ...
    def get_now(self, key: bytes) -> bytes | None: ...


class StoredSnapshot(Snapshot):
    """The pages below one head."""

    __slots__ = ("generation", "key", "prefix", "reader", "roots")

    def __init__(self, reader: PageReader, key: bytes, generation: Generation, roots: Sequence[Page]) -> None:
        super().__init__()
        self.reader = reader
        self.key = key  # the storage key of the head
        self.generation = generation
        self.roots = roots
        self.prefix = pages_of(key) + generation.name  # of the storage keys of the pages

    def load(self, reference: Reference) -> Page:
        """HOT"""
        key, cache = self.prefix + reference[:NUMBER_BYTES], self.reader.cache
        page = cache.get(key)
        if page is None:
            cache.insert(key, page := self.reader.read(key))
        return page

    def read_all(self) -> Iterator[Page]:
        """Each page below the roots, past the cache. Raises RecordDamaged."""
        waiting = [root for root in self.roots if isinstance(root, Branch)]
        while waiting:
            for child in waiting.pop().children:
                assert isinstance(child, bytes)
                yield (page := self.reader.read(self.prefix + child[:NUMBER_BYTES]))
                if isinstance(page, Branch):
                    waiting.append(page)


class PageReader:
    """For one engine. Any thread may use it."""

    def __init__(self, engine: StoredRows) -> None:
        self.cache = PageCache()
        self.loop_thread = 0  # the only one that may use `Engine.get_now`
        self.unfinished: dict[bytes, bytes] = {}  # the rows of `Engine.unfinished`, until the next flush has ended
        self.reads = 0  # of pages
        self._engine = engine
        self._snapshots: WeakValueDictionary[Generation, StoredSnapshot] = WeakValueDictionary()
        self._lock = Lock()

    def opened(self, key: bytes, stored: bytes) -> bytes:
        """The collection, for the row of an intact head. Any other row is returned as it is. HOT"""
        if is_head(stored) and is_intact(stored):
            return decode_head(stored, partial(self.snapshot, key))
        return stored

    def snapshot(self, key: bytes, generation: Generation, roots: Sequence[Page]) -> StoredSnapshot:
        with self._lock:
            return self._snapshots.setdefault(generation, StoredSnapshot(self, key, generation, roots))

    def row(self, key: bytes) -> bytes:
        """b"" if there is none. Raises ReadFailed."""
        row = self.unfinished.get(key)
        if row is None and get_ident() == self.loop_thread:
            row = self._engine.get_now(key)
        return self._engine.get_many([key])[0] if row is None else row

    def read(self, key: bytes) -> Page:
        """Raises RecordDamaged. HOT"""
        self.reads += 1
        try:
            row = self.row(key)
        except ReadFailed as error:
            raise RecordDamaged(f"a page cannot be read ({error})") from error
        content = row[CHECKSUM_BYTES:]
        if xxh3_64_digest(key + content) != row[CHECKSUM]:
            raise RecordDamaged("a page does not match its checksum" if row else "a page is missing")
        return decode_page(content)


def row_of_page(key: bytes, page: Page) -> bytes:
    content = encode_page(page)
    return xxh3_64_digest(key + content) + content


def snapshot_in(record: bytes) -> StoredSnapshot | None:
    """None unless the record has stored pages."""
    state = collection_in(record)
    return state.rows.snapshot if state is not None and isinstance(state.rows.snapshot, StoredSnapshot) else None
