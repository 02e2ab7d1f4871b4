"""The interface of a storage engine: an ordered, persistent map from storage key to record.

Only a flush of the memtable writes to it.

The engine has no log of its own (S2). A flush gives it sorted records, and the position up to which they include everything
in the commit log. Records and position become durable in one step, or not at all. `Engines` (RocksDB and LMDB) and
the simulator's `ModelEngine` implement this interface, and pass the same tests.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Protocol, TypeVar

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.storage.bulk.wanted_rows import WantedRows
from ringwise.storage.errors import ReadFailed
from ringwise.storage.integrity.damage import Damage
from ringwise.storage.pages.reader import PageReader
from ringwise.storage.walks.record_page import RecordPage

T = TypeVar("T")
Pairs = list[tuple[bytes, bytes]]  # (storage key, record)

READ_BYTES = 16 * 1024 * 1024  # A call of an engine may stop reading when its records take so many bytes.
SUMMARY_KEYS = b"\xfe"  # the first byte of the keys of summaries/rows.py, which sort behind all storage keys


class Worker(Protocol):
    """Runs slow work beside the event loop. The loop then calls `done` with the result or the exception."""

    def submit(self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None: ...


class FlushWriter(Protocol):
    """Writes one flush to an engine. `add` runs on the event loop, in slices, and `finish` in a worker. Both raise
    FlushFailed.
    """

    def add(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        """Adds (storage key, record) pairs to the flush. The keys must ascend over all calls. The record b"" removes its key."""

    def replacement(self) -> FlushWriter | None:
        """Returns another writer if `finish` would hold up the event loop, as the disk is now. Raises FlushFailed.

        A worker calls it before `finish`. The caller then aborts this writer, and adds all records to the other one.
        """

    def finish(self, position: int, stamp: int) -> None:
        """Makes all added records durable in one atomic step, together with the log position and the greatest timestamp so
        far.

        Reads may see the records before this method returns, and also after it has failed.
        """

    def abort(self) -> None:
        """Gives up the flush, and removes everything that it has written."""


class Engine(Protocol):
    """An ordered, persistent map from storage key to record, to which only flushes of the memtable add rows.

    A row key is a client's key behind the prefix of its bucket, and a storage key adds the slot and a hash. Large collections
    are stored as a *head* row and further rows, their *pages*. The *summaries* are the Merkle trees, the counts and the
    expiry index.
    """

    @property
    def position(self) -> int:
        """Returns the position in the commit log below which the engine has every write. It is 0 in a new engine."""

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
        """Removes the damaged files, and records the ranges of keys that cannot be read from them as lost, in one durable
        step.

        It is called in a worker, while no flush runs. Raises FlushFailed.
        """

    @property
    def pages(self) -> PageReader:
        """Returns the reader for the pages of large collections. Pages are stored as rows, but `rows` leaves them out."""

    def unfinished(self) -> Iterable[tuple[bytes, bytes]]:
        """Returns the (storage key, record) pairs of a flush that a crash has left half applied.

        These rows are durable, but reads may not find them. So a start has to flush them again.
        """

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        """Returns the records in the order of the keys, with b"" for an absent key.

        If the records are large, the list may cover only the first keys; `read_each` reads on. It is called in a worker.
        Raises ReadFailed.
        """

    def get_now(self, key: bytes) -> bytes | None:
        """Returns the record, or b"" for an absent key, if the read takes only microseconds.

        It is called on the event loop. None means that a worker has to read the key.
        """

    def may_be_large(self, slot: int) -> bool:
        """Returns whether a record of this slot may take megabytes."""

    def take_memory(self, spare_bytes: int) -> int:
        """Offers the engine spare memory for its filters and indexes. Returns how many of the bytes it uses from now on."""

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

        Their keys begin with SUMMARY_KEYS. A flush adds these rows as it adds records, but no other method returns them.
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
        """Lists about `limit` rows whose scan positions are in start <= position < end.

        Returns the (position, row key) pairs in ascending order, and the position below which the list is complete. Rows with
        equal positions are never divided between two calls.

        `live` has the prefixes of the buckets to list. `wanted` has a byte for each slot, which is 1 if the slot is to be
        listed; b"" means all slots. If `page` is given, it gets the records of the rows, and limits the list by their size.
        It is called in a worker. Raises ReadFailed.
        """

    def read_run(self, wanted: WantedRows, start: bytes) -> tuple[Pairs, bytes]:
        """Returns the next wanted (storage key, record) pairs from the key `start` on, and the key at which to continue.

        The records are returned as they are stored, and one that cannot be read may be b"". Pages of collections are left
        out. It is called in a worker. Raises ReadFailed.
        """

    def drop(self, void: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b"") -> int:
        """Deletes the rows of some buckets from the slots first <= slot < end. Returns how many ranges of keys may have had
        rows.

        `void` has ascending ranges (low, high), and a row is deleted if low <= its bucket prefix < high. A crash before the
        next `reclaim` may bring the rows back.

        `slots` has a byte for each slot, which is 1 if rows are to be deleted there; b"" means all slots. The chosen slots
        may get new rows after the next `reclaim`. It is called in a worker, while other rows are read and flushed.
        """

    def reclaim(self, first: int = 0, end: int = ALL_SLOTS) -> None:
        """Frees the disk space of deleted rows in the slots first <= slot < end. Afterwards, no crash brings these rows back.

        It is called in a worker. It may take minutes, and the engine cannot be closed meanwhile.
        """

    def empty(self) -> bool: ...

    def close(self) -> None: ...


def read_each(engine: Engine, keys: Sequence[bytes], at_once: int = 32) -> Iterator[bytes | None]:
    """Yields the record of each key in order: b"" for an absent key, and None for a key that cannot be read.

    The head of a paged collection is yielded as a decoded collection. The function reads at most `at_once` keys in one call,
    and the engine reads fewer if their records are large.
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
