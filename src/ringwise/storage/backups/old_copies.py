"""Lets a node read the kept snapshots of all members as one backup, for an undo (S13, core/undo/restorer.py).

    this node's snapshot ──────────────────────────────────┐
    sections of the others that differ ─▶ a SQLite file ───┴─▶ reader.py merges the copies of each key

Of equal sections, the reader takes this node's own. So a node fetches nothing while the owners had the same rows. A fetched
section waits in a file, because it may have a collection that does not fit into memory.

A *section* is the rows of one bucket in one slot.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from threading import Lock
from typing import cast

from ringwise.core.cluster.document import Document, NodeId
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import HINTS, key_of
from ringwise.core.data.row_batch import RowBatch
from ringwise.core.undo.kept_rows import DonorFailed
from ringwise.core.undo.order import Order
from ringwise.core.undo.restorer import NotFetched
from ringwise.storage.backups.backup import Backup, Manifest, Snapshot
from ringwise.storage.backups.reader import EVERY_SLOT, BackupReader, Unsettled, sources_of
from ringwise.storage.engine import Engine, Pairs
from ringwise.storage.errors import ReadFailed, StorageError
from ringwise.storage.integrity.contents import ENTRY, bucket_of
from ringwise.storage.integrity.verification import PAGE_BYTES, PAGE_CACHE_BYTES, PAGE_ROWS_MAX
from ringwise.storage.key_ranges import behind
from ringwise.storage.pages.reader import PageReader

CACHE_KIB = 16 * 1024  # Fetched rows stay in memory up to this size.


class _Rows:
    """Has the part of an `Engine` that the reader of a backup uses. A subclass adds `scan` and `get_many`."""

    def __init__(self) -> None:
        self.pages = PageReader(cast("Engine", self))
        self.pages.cache.resize(PAGE_CACHE_BYTES)

    def get_now(self, _key: bytes) -> None:
        """Returns None, which tells the caller that the row cannot be read without waiting for the disk."""

    def close(self) -> None:
        """Does nothing, because these rows are still needed after the backup's reader has closed them."""


class OpenSnapshot(_Rows):
    """This node's verified snapshot of the buckets that were emptied together. Any thread may read it until `give_up`."""

    def __init__(self, engine: Engine, all_contents: bytes, prefixes: Collection[bytes]) -> None:
        """`all_contents` is the table of contents of the whole engine, and `prefixes` are those of the emptied buckets."""
        super().__init__()
        self.all_contents = all_contents
        wanted = {*prefixes, HINTS.prefix}
        entries = [each for each in ENTRY.iter_unpack(all_contents) if bucket_of(each[0]) in wanted]
        self.prefixes = {bucket_of(section) for section, _ in entries} - {HINTS.prefix}  # These incarnations have rows.
        self.contents = b"".join(ENTRY.pack(*each) for each in entries)  # The other members get this table.
        self._engine: Engine | None = engine
        self._lock = Lock()

    def scan(self, start: bytes, end: bytes, limit: int) -> Pairs:
        with self._lock:
            return self._open_engine().scan(start, end, limit)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        with self._lock:
            return self._open_engine().get_many(keys)

    def read(self, sections: Sequence[bytes], start: bytes, bytes_max: int) -> tuple[RowBatch, bytes]:
        """Returns about `bytes_max` of the rows in the ascending `sections`, from the storage key `start` on.

        It also returns the key at which to continue, or b"" at the end.
        """
        batch = RowBatch()
        room_bytes = bytes_max
        for section in sections:
            start = max(start, section)
            end = behind(section)
            while start < end and (rows := self.scan(start, end, PAGE_ROWS_MAX)):
                for key, record in rows:
                    if room_bytes <= 0 or (batch.keys and len(record) > bytes_max):
                        return batch, key
                    batch.keys.append(key)
                    batch.records.append(record)
                    room_bytes -= len(key) + len(record)
                start = rows[-1][0] + b"\0"
        return batch, b""

    def give_up(self) -> None:
        """Closes the engine, as soon as no other thread reads it."""
        with self._lock:
            if self._engine is not None:
                self._engine.close()
            self._engine = None

    def _open_engine(self) -> Engine:
        if self._engine is None:
            raise ReadFailed("the snapshot was closed, because it is erased or another undo has begun")
        return self._engine


class _FetchedRows(_Rows):
    """The rows of another member's snapshot, as far as this node has fetched them."""

    def __init__(self, database: sqlite3.Connection, donor: NodeId) -> None:
        super().__init__()
        self.complete: set[bytes] = set()  # These sections have all their rows.
        self._database = database
        self._donor = donor

    def scan(self, start: bytes, end: bytes, limit: int) -> Pairs:
        query = "SELECT key, record FROM rows WHERE donor = ? AND key >= ? AND key < ? ORDER BY key LIMIT ?"
        rows = []
        size_bytes = 0
        with closing(self._database.execute(query, (self._donor, start, end, limit))) as found:
            for row in found:
                rows.append(row)
                size_bytes += len(row[1])
                if size_bytes > PAGE_BYTES:
                    break
        return rows

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        query = "SELECT record FROM rows WHERE donor = ? AND key = ?"
        rows = (self._database.execute(query, (self._donor, key)).fetchone() for key in keys)
        return [row[0] if row else b"" for row in rows]


class _Reader(BackupReader):
    """Reads the members' snapshots as one backup, and raises NotFetched if it needs a section that is not fetched yet."""

    def __init__(self, backup: Backup, fetched: Mapping[NodeId, _FetchedRows]) -> None:
        super().__init__(backup)
        self._all_copies = backup
        self._fetched = fetched

    def lacking(self, slots: Sequence[int], buckets: Container[bytes]) -> dict[NodeId, list[bytes]]:
        """Returns the unfetched sections that `records` would read for these slots and buckets, by the member that has them."""
        sources = sources_of(self._all_copies, slots, buckets)
        lacking = {node: sorted(sources.get(node, {}).keys() - rows.complete) for node, rows in self._fetched.items()}
        return {node: sections for node, sections in lacking.items() if sections}

    def records(
        self,
        unsettled: Unsettled,
        slots: Sequence[int],
        buckets: Container[bytes] | None = None,
        avoided: Container[NodeId] = (),
    ) -> Iterator[tuple[int, bytes, bytes]]:
        assert buckets is not None, "an undo names its bucket"
        for donor, sections in self.lacking(slots, buckets).items():
            raise NotFetched(donor, sections)
        return super().records(unsettled, slots, buckets, avoided)


class _Copy(Snapshot):
    """Presents one member's saved rows as a backup's `Snapshot`.

    All copies get the last topology from before the bucket was emptied, so a member that was away counts as an earlier owner.
    """

    def __init__(self, node: NodeId, document: Document, contents: bytes, rows: _Rows) -> None:
        self.path = Path("its snapshot")
        self.manifest = Manifest("", node, b"", 0, 0, contents=contents)
        self.document = document
        self._rows = rows

    def open(self) -> Engine:
        return cast("Engine", self._rows)


class MergedCopies:
    """Merges the members' snapshots of an emptied bucket (`OldCopies` in core/undo/restorer.py).

    The methods raise StorageError and sqlite3.Error.
    """

    _database: sqlite3.Connection
    _reader: _Reader

    def __init__(self, order: Order, me: NodeId, own: OpenSnapshot | None) -> None:
        """`own` is this node's snapshot, or None if the node has none open."""
        self._order = order
        self._me = me
        self._own = own
        self._copies: dict[NodeId, _Copy] = {}  # This node's is the first.
        self._fetched: dict[NodeId, _FetchedRows] = {}
        self._unsettled: Unsettled | None = None
        self._is_open = False

    def open(self, contents: Mapping[NodeId, bytes]) -> None:
        document = Document.decode(self._order.document)
        # Without a name, SQLite makes a file in TMPDIR once its cache is full, and no crash leaves that file behind.
        self._database = sqlite3.connect("", check_same_thread=False)
        self._is_open = True
        self._database.executescript(
            f"PRAGMA journal_mode = OFF; PRAGMA cache_size = -{CACHE_KIB}; "
            "CREATE TABLE rows (donor BLOB, key BLOB, record BLOB, PRIMARY KEY (donor, key))"
        )
        if self._me in self._order.keepers:
            if self._own is None:
                raise DonorFailed(self._me, "it has restarted during the undo")
            self._copies[self._me] = _Copy(self._me, document, self._own.all_contents, self._own)
        for donor, table in contents.items():
            self._fetched[donor] = _FetchedRows(self._database, donor)
            self._copies[donor] = _Copy(donor, document, table, self._fetched[donor])
        self._reader = _Reader(Backup([*self._copies.values()]), self._fetched)

    def lacking(self, slots: Sequence[int]) -> dict[NodeId, list[bytes]]:
        """Returns the sections that still have to be fetched for these slots, by the member that has them.

        Until `records` is first called, they include all sections with hints.
        """
        lacking = self._reader.lacking(slots, {self._order.prefix})
        for donor in self._fetched if self._unsettled is None else ():
            hints = (each for each in self._copies[donor].sections(EVERY_SLOT) if bucket_of(each) == HINTS.prefix)
            lacking[donor] = sorted([*lacking.get(donor, ()), *hints])
        return lacking

    def add(self, donor: NodeId, batch: RowBatch) -> None:
        rows = ((donor, key, record) for key, record in zip(batch.keys, batch.records, strict=True))
        with self._database:
            self._database.executemany("INSERT OR REPLACE INTO rows VALUES (?, ?, ?)", rows)

    def complete(self, donor: NodeId, sections: Sequence[bytes]) -> None:
        self._fetched[donor].complete.update(sections)

    def records(self, slots: Sequence[int]) -> Iterator[tuple[bytes, bytes]]:
        try:
            if self._unsettled is None:
                self._unsettled = self._reader.unsettled()
            for _, row_key, record in self._reader.records(self._unsettled, slots, {self._order.prefix}):
                yield key_of(row_key), record
        except (StorageError, PageUnreadable) as error:
            for node, damage in self._reader.take_damage().items():
                raise DonorFailed(node, damage) from error
            raise

    def forget(self) -> None:
        with self._database:
            self._database.execute("DELETE FROM rows")
        for each in self._fetched.values():
            each.complete.clear()

    def close(self) -> None:
        if self._is_open:
            self._database.close()
