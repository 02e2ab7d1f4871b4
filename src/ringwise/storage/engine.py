"""The interface of a storage engine: an ordered, persistent map from storage key to record.

Only a flush of the memtable writes to it.

The engine has no log of its own (S2). A flush gives it sorted records, and the offset up to which they include everything
in the commit log. Records and offset become durable in one step, or not at all. `Engines` (RocksDB and LMDB) and
the simulator's `ModelEngine` implement this interface, and pass the same tests.

A *worker* is a thread beside the event loop. Methods that wait for the disk are called in one.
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
    """Runs slow work in another thread. The event loop then calls the work's callback with the result or the exception."""

    def submit[T](self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None: ...


class FlushWriter(Protocol):
    """Writes one flush. The event loop calls `add` with a few rows at a time, and then a worker calls `finish`.

    All methods but `abort` raise FlushFailed.
    """

    def add(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        """Adds (storage key, record) pairs to the flush. The keys must ascend over all calls. The record b"" removes its key."""

    def replacement(self) -> FlushWriter | None:
        """Returns another kind of writer if the disk is so slow that `finish` would block the event loop, and otherwise None.

        A worker calls it before `finish`. The caller then aborts this writer, and adds all records again to the new one.
        """

    def finish(self, log_offset: int, stamp: int) -> None:
        """Makes all added records durable atomically, together with the engine's new `log_offset` and `stamp`.

        Reads may see the records before this method returns, and also after it has failed.
        """

    def abort(self) -> None:
        """Gives up the flush, and removes its files, unless the engine may need them after a failed `finish`."""


class Engine(Protocol):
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
        """Replaces the damaged files by their readable rows, and records the other key ranges as lost, in one atomic step.

        A worker calls it while no flush runs. Raises FlushFailed.
        """

    @property
    def pages(self) -> PageReader:
        """Returns the reader for the pages of large collections."""

    def unfinished(self) -> Iterable[tuple[bytes, bytes]]:
        """Returns the rows of a flush that a crash has left half applied. Reads may miss them, so a start flushes them again."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        """Returns the records in the order of the keys, with b"" for an absent key. A worker calls it. Raises ReadFailed.

        If the records are large, the list may cover only the first keys. `read_each` then asks again for the rest.
        """

    def get_now(self, key: bytes) -> bytes | None:
        """Returns the record, or b"" for an absent key, if that takes only microseconds. None means that it needs a worker."""

    def may_be_large(self, slot: int) -> bool:
        """Returns whether a record of this slot may take megabytes."""

    def take_memory(self, spare_bytes: int) -> int:
        """Offers the engine more memory for its Bloom filters and indexes. Returns how much of it the engine now uses."""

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
        """Returns up to `limit` ascending rows with start <= key < end, and fewer if they are large. Raises ReadFailed."""

    def summaries(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Does the same as `scan` for the keys that begin with SUMMARY_KEYS, which no other method returns."""

    def rows(
        self,
        live: Collection[bytes],
        start: int,
        end: int,
        limit: int,
        wanted: bytes = b"",
        page: RecordPage | None = None,
    ) -> tuple[list[tuple[int, bytes]], int]:
        """Lists about `limit` rows with start <= position < end, without pages. A worker calls it. Raises ReadFailed.

        Returns the ascending (position, row key) pairs, and the position below which they are complete. Rows of one position are
        never divided between two calls. `Walk` (walks/walk.py) describes the other arguments.
        """

    def read_run(self, wanted: WantedRows, start: bytes) -> tuple[Pairs, bytes]:
        """Returns the next few `wanted` rows from the storage key `start` on, without pages, and the key at which to continue.

        The records are not checked, and an unreadable one may be b"". A worker calls it. Raises ReadFailed.
        """

    def drop(self, void: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b"") -> int:
        """Deletes the rows in the ascending `void` ranges of bucket prefixes from the slots first <= slot < end.

        Returns the number of key ranges that may have lost rows. A crash may bring the rows back until the next `reclaim`. If
        `slots` is not empty, only the slots with a 1 in it lose rows, and they may get new rows only after that `reclaim`. A
        worker calls this method, while other rows are read and flushed.
        """

    def reclaim(self, first: int = 0, end: int = ALL_SLOTS) -> None:
        """Frees the disk space of deleted rows in the slots first <= slot < end. Afterwards, no crash brings these rows back.

        A worker calls it. It may take minutes, and the engine cannot be closed meanwhile.
        """

    def empty(self) -> bool: ...

    def close(self) -> None: ...


def read_each(engine: Engine, keys: Sequence[bytes], at_once: int = 32) -> Iterator[bytes | None]:
    """Yields each key's record, decoded if it is a head: b"" for an absent key, and None for one that cannot be read."""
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
