"""The interface of a storage engine: an ordered, persistent map from storage key to record.

Only a flush of the memtable writes to it.

The engine has no log of its own (S2). A flush gives it sorted records, and the offset up to which they include everything
in the commit log. Records and offset become durable in one step, or not at all. `Engines` (RocksDB and LMDB) and
the simulator's `ModelEngine` implement this interface, and pass the same tests.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Protocol

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.storage.bulk.wanted_rows import WantedRows
from ringwise.storage.errors import ReadFailed
from ringwise.storage.integrity.damage import Damage
from ringwise.storage.pages.reader import PageReader
from ringwise.storage.walks.record_page import RecordPage

Pairs = list[tuple[bytes, bytes]]  # (storage key, record)

READ_BYTES = 16 * 1024 * 1024  # A call of an engine may stop reading when its records take so many bytes.
SUMMARY_KEYS = b"\xfe"  # the first byte of the keys of summaries/rows.py, which sort behind all storage keys


class Worker(Protocol):
    """Runs slow work beside the event loop. The loop then calls `done` with the result or the exception."""

    def submit[T](self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None: ...


class FlushWriter(Protocol):
    """Writes one flush of the memtable to a storage engine.

    The event loop calls `add` many times with a few rows each, and then a worker thread calls `finish`. Both methods raise
    FlushFailed.
    """

    def add(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        """Adds (storage key, record) pairs to the flush. The keys must ascend over all calls. The record b"" removes its key."""

    def replacement(self) -> FlushWriter | None:
        """Returns a different kind of writer if the disk is now so slow that this writer's `finish` would block the event
        loop. Otherwise returns None.

        A worker thread calls this method before `finish`. If it gets a new writer, the caller aborts this writer, and adds
        all records again to the new one. Raises FlushFailed.
        """

    def finish(self, log_offset: int, stamp: int) -> None:
        """Makes all added records durable atomically, together with `log_offset` and `stamp`.

        `log_offset` is the offset in the commit log below which the engine now has every write. `stamp` is the greatest
        timestamp that the store has seen. Reads may see the records before this method returns, and also after it has failed.
        """

    def abort(self) -> None:
        """Gives up the flush, and removes its files, unless the engine may need them after a failed `finish`."""


class Engine(Protocol):
    """An ordered, persistent map from storage key to record, to which only flushes of the memtable add rows.

    A *row key* is a client's key behind the prefix of its bucket. A *storage key* adds the hash slot and a hash of the
    client's key. A large collection is stored as a *head* row and further rows, its *pages*. The *summaries* are the Merkle
    trees, the key counts and the expiry index. A *worker* is a thread beside the event loop.
    """

    @property
    def log_offset(self) -> int:
        """Returns the offset in the commit log below which the engine has every write. It is 0 in a new engine."""

    @property
    def stamp(self) -> int:
        """Returns the greatest timestamp that the store had seen at the last flush. The node's clock must not fall behind it."""

    @property
    def table_bytes(self) -> int:
        """Returns the size of the engine's files."""

    @property
    def damage(self) -> Damage:
        """Returns the damage that reads, flushes and compactions have found in the engine's files."""

    def salvage(self) -> None:
        """Removes the damaged files, and keeps their readable rows. The key ranges that cannot be read are recorded as lost.

        All of that becomes durable atomically. The method is called in a worker, while no flush runs. Raises FlushFailed.
        """

    @property
    def pages(self) -> PageReader:
        """Returns the reader for the pages of large collections. Pages are stored as rows, but the method `rows` does not
        list them.
        """

    def unfinished(self) -> Iterable[tuple[bytes, bytes]]:
        """Returns the (storage key, record) pairs of a flush that a crash has left half applied.

        These rows are durable in a journal file, but reads may not find them. So a starting node has to flush them again.
        """

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        """Returns the records in the order of the keys, with b"" for an absent key.

        If the records are large, the list may cover only the first keys, and the caller has to ask again for the rest. The
        function `read_each` does that. This method is called in a worker. Raises ReadFailed.
        """

    def get_now(self, key: bytes) -> bytes | None:
        """Returns the record, or b"" for an absent key, if the read takes only microseconds.

        It is called on the event loop. None means that a worker has to read the key.
        """

    def may_be_large(self, slot: int) -> bool:
        """Returns whether a record of this slot may take megabytes."""

    def take_memory(self, spare_bytes: int) -> int:
        """Offers the engine `spare_bytes` of extra memory for its Bloom filters and indexes. Returns how many of these bytes
        the engine uses from now on.
        """

    def flush(self) -> FlushWriter:
        """Begins a flush, and returns its writer. Only one flush runs at a time. Raises FlushFailed."""

    def busy(self) -> bool:
        """Returns whether the engine is behind with its compactions, so that the next flush should wait (S5)."""

    @property
    def compaction_bytes(self) -> int:
        """Returns an estimate of the bytes that compactions still have to rewrite."""

    def count(self) -> int:
        """Returns an estimate of the number of records in the engine."""

    def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Returns up to `limit` (storage key, record) pairs with start <= key < end, in ascending order.

        It returns fewer pairs if the records are large. Raises ReadFailed.
        """

    def summaries(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Returns up to `limit` (key, value) pairs of the stored summaries with start <= key < end, in ascending order.

        The keys of summaries begin with SUMMARY_KEYS. A flush writes these pairs together with the records, but only this
        method returns them.
        """

    def rows(
        self,
        live: Collection[bytes],
        start: int,
        end: int,
        limit: int,
        wanted: bytes = b"",
        page: RecordPage | None = None,
    ) -> tuple[list[tuple[int, bytes]], int]:
        """Lists about `limit` rows whose scan positions are in start <= position < end. A row's *scan position* is a number
        that is made of its slot and its key's hash.

        Returns the (position, row key) pairs in ascending order, and the position below which the list is complete. Rows with
        equal positions are never divided between two calls.

        `live` has the prefixes of the buckets to list. `wanted` has a byte for each slot, which is 1 if the slot is to be
        listed; b"" means all slots. `page` is an optional collector that gets the records of the listed rows. With it, the
        list also ends when the records reach a size limit. The method is called in a worker. Raises ReadFailed.
        """

    def read_run(self, wanted: WantedRows, start: bytes) -> tuple[Pairs, bytes]:
        """Reads the next rows that `wanted` selects, from the storage key `start` on. Returns a short sorted list of (storage
        key, record) pairs, and the key at which to continue.

        The records are not decoded or checked, and an unreadable record may be b"". Pages of collections are left out. The
        method is called in a worker. Raises ReadFailed.
        """

    def drop(self, void: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b"") -> int:
        """Deletes the rows of some buckets from the slots first <= slot < end. Returns the number of key ranges in which rows
        may have been deleted.

        `void` selects the buckets: it has ascending pairs (low, high), and a row is deleted if low <= its bucket prefix <
        high. `slots` has a byte for each slot, which is 1 if rows are to be deleted there; b"" means all slots.

        Until the next call of `reclaim`, a crash may bring the rows back. Only after that call may the slots that `slots`
        selects get new rows. The method is called in a worker, while other rows are read and flushed.
        """

    def reclaim(self, first: int = 0, end: int = ALL_SLOTS) -> None:
        """Frees the disk space of deleted rows in the slots first <= slot < end. Afterwards, no crash brings these rows back.

        It is called in a worker. It may take minutes, and the engine cannot be closed meanwhile.
        """

    def empty(self) -> bool: ...

    def close(self) -> None: ...


def read_each(engine: Engine, keys: Sequence[bytes], at_once: int = 32) -> Iterator[bytes | None]:
    """Yields the record of each key in order: b"" for an absent key, and None for a key that cannot be read.

    A large collection that is stored in several rows is yielded as a decoded object. The function asks the engine for at most
    `at_once` keys at a time.
    """
    at = 0
    while group := keys[at : at + at_once]:
        try:
            records = engine.get_many(group)
        except ReadFailed:  # a damaged block fails the whole group
            at += len(group)
            yield from read_each(engine, group, 1) if len(group) > 1 else [None]
        else:
            at += len(records)
            yield from map(engine.pages.opened, group, records)
