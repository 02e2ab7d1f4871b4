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

READ_BYTES = 16 * 1024 * 1024  # with so many, a call of an engine need not read further records
SUMMARY_KEYS = b"\xfe"  # the first byte of the keys of summaries/rows.py, which sort behind all storage keys


class Worker(Protocol):
    """Runs slow work beside the event loop. The loop then calls `done` with the result or the exception."""

    def submit(self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None: ...


class FlushWriter(Protocol):
    """One flush. `add` runs on the event loop, in slices, and `finish` in a worker. Both raise FlushFailed."""

    def add(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        """(storage key, record) in ascending order over all calls. The record b"" removes the key."""

    def replacement(self) -> FlushWriter | None:
        """Returns another writer if `finish` would hold up the event loop, as the disk is now. Raises FlushFailed.

        A worker calls it before `finish`. The caller then aborts this writer, and adds all records to the other one.
        """

    def finish(self, position: int, stamp: int) -> None:
        """Makes all records durable in one step, with the log position and the greatest stamp so far.

        Reads may see them before it returns, and also after it has failed.
        """

    def abort(self) -> None:
        """Remove everything that was written."""


class Engine(Protocol):
    @property
    def position(self) -> int:
        """The engine has everything that the log has below this position. 0 at first."""

    @property
    def stamp(self) -> int:
        """The greatest stamp that the store had seen at the last flush. The clock must not fall behind it."""

    @property
    def table_bytes(self) -> int:
        """The size of its files."""

    @property
    def damage(self) -> Damage:
        """What reads, flushes and compactions have met."""

    def salvage(self) -> None:
        """Removes the damaged files, and adds what cannot be read of them to the lost ranges, in one durable step.

        Called in a worker, while no flush runs. Raises FlushFailed.
        """

    @property
    def pages(self) -> PageReader:
        """Opens its large collections. Their pages are rows like others, but `rows` leaves them out."""

    def unfinished(self) -> Iterable[tuple[bytes, bytes]]:
        """After a start: rows of the last flush that are durable, but that reads may lack. They have to be flushed again."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        """Records in the order of the keys, b"" where there is none; of large ones only the first (see `read_each`).

        Called in a worker. Raises ReadFailed.
        """

    def get_now(self, key: bytes) -> bytes | None:
        """The record, or b"", if that takes only microseconds. Else None. Called on the event loop."""

    def may_be_large(self, slot: int) -> bool:
        """Whether a record of this slot may take megabytes."""

    def take_memory(self, spare_bytes: int) -> int:
        """Returns how many of these bytes it uses from now on, to keep its filters and indexes in memory."""

    def flush(self) -> FlushWriter:
        """Begin a flush. There is one at a time. Raises FlushFailed."""

    def busy(self) -> bool:
        """Whether the engine is behind with its own work, so that the next flush should wait (S5)."""

    @property
    def compaction_bytes(self) -> int:
        """About how much it has to rewrite until it is up to date."""

    def count(self) -> int:
        """About how many records it has."""

    def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Up to `limit` (storage key, record) with start <= key < end, ascending; fewer of large ones. Raises ReadFailed."""

    def summaries(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """As `scan`, for the rows from SUMMARY_KEYS on. A flush adds them as it adds records, and nothing else shows them."""

    def rows(
        self,
        live: Collection[bytes],
        start: int,
        end: int,
        limit: int,
        wanted: bytes = b"",
        page: RecordPage | None = None,
    ) -> tuple[list[tuple[int, bytes]], int]:
        """The rows of these incarnations of buckets with start <= position < end, about `limit` of them. `wanted` has a byte for
        each slot, 1 or 0; empty: all are. `page` gets their records, and limits them by size.

        Returns (position, row key) in ascending order, and the position below which the list is complete. Rows of one position
        are on one page. Called in a worker. Raises ReadFailed.
        """

    def read_run(self, wanted: WantedRows, start: bytes) -> tuple[Pairs, bytes]:
        """Returns the next wanted records from a storage key on, as they are stored, and the key at which to go on.

        Pages are left out, and a record that cannot be read may be b"". Called in a worker. Raises ReadFailed.
        """

    def drop(self, void: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b"") -> int:
        """Remove void rows from the slots first <= slot < end, and return how many ranges may have had some.

        A row is void if low <= prefix < high for one of the (low, high), which ascend. A crash may bring the rows back.
        `slots` has a byte for each slot, 1 or 0; empty: all are meant. Such slots may get new rows after the next `reclaim`.
        Called in a worker, while other rows are read and flushed.
        """

    def reclaim(self, first: int = 0, end: int = ALL_SLOTS) -> None:
        """Give back the space of removed rows of slots first <= slot < end. After that, no crash brings them back.

        Called in a worker. It may take minutes, and the engine cannot be closed meanwhile.
        """

    def empty(self) -> bool: ...

    def close(self) -> None: ...


def read_each(engine: Engine, keys: Sequence[bytes], at_once: int = 32) -> Iterator[bytes | None]:
    """The records in the order of the keys; None for one that cannot be read. Heads are opened.

    `at_once` bounds the memory of small records, and the engine that of large ones.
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
