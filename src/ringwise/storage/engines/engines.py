"""The engines on a node's disk, as one `Engine`. The incarnation in a key says which one has the row (S6).

    engine/    RocksDB (lsm.py): buckets of `lsm`, the snapshots of `memory` buckets, hints, summaries, and the log offset
    btree/     LMDB (btree.py): buckets of `btree`. It is made by the first flush that has such rows

A flush has to reach both or none (S2). RocksDB's ingest decides:

    1. the rows for the B-tree go to a journal, which is synced       a crash: nothing has happened
    2. RocksDB ingests its rows, with the name of this journal        a crash: the start reads the journal into the memtable
    3. the B-tree takes its rows, and the journal is removed
"""

from __future__ import annotations

import os
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES, is_btree_row
from ringwise.storage.bulk.wanted_rows import WantedRows
from ringwise.storage.disk import sync_path
from ringwise.storage.engine import READ_BYTES, Pairs
from ringwise.storage.engines.btree import DATA_FILE, RESERVE_BYTES_MAX, RESERVE_BYTES_MIN, BtreeEngine
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.engines.lsm_writers import BatchWriter, LsmWriter
from ringwise.storage.errors import EngineDamaged, FlushFailed
from ringwise.storage.log.entries import header, read_entries
from ringwise.storage.pages.reader import PageReader
from ringwise.storage.walks.record_page import RecordPage
from ringwise.storage.walks.walk import Rows, cut

LSM_DIRECTORY = "engine"
BTREE_DIRECTORY = "btree"
_JOURNAL = "journal-"  # the offset of its flush follows
_BTREE_ROOM_PARTS = 4  # The B-tree keeps at least one of so many parts of the room, or its deletions could make none.

_BUCKET = slice(2, 2 + BUCKET_BYTES)  # of a storage key
_decode_run = msgspec.msgpack.Decoder(Pairs).decode


class Engines:
    """Presents the RocksDB and the LMDB (the *B-tree*) of a data directory, or of a snapshot, as one `Engine`."""

    def __init__(
        self,
        path: Path,
        cache_bytes: int = 128 * 1024 * 1024,
        open_files_max: int = 1024,
        read_only: bool = False,
        memtable_bytes: int = 256 * 1024 * 1024,
        room_bytes: int | None = None,
    ) -> None:
        """Raises StorageError. Compactions may use `room_bytes` of free disk space. The other limits apply only to RocksDB."""
        self.lsm = LsmEngine(path / LSM_DIRECTORY, cache_bytes, open_files_max, read_only, memtable_bytes, room_bytes)
        self._room_bytes = room_bytes
        self.damage = self.lsm.damage
        self.btree: BtreeEngine | None = None
        self.pages = PageReader(self)
        self._btree_path = path / BTREE_DIRECTORY
        self._has_journal: bool = self._journal(self.lsm.btree_offset).exists()  # the B-tree may lack its rows
        try:
            self._open_btree(read_only)
        except BaseException:
            self.close()
            raise

    @property
    def log_offset(self) -> int:
        return self.lsm.log_offset

    @property
    def stamp(self) -> int:
        return self.lsm.stamp

    @property
    def table_bytes(self) -> int:
        """Returns the size of the SSTables and the B-tree's file together."""
        return self.lsm.table_bytes + (self.btree.file_bytes if self.btree else 0)

    @property
    def reserve_bytes(self) -> int:
        """Returns the free disk space that the engines need to compact their files (S12). Call it in a worker."""
        of_lsm = self.lsm.reserve_bytes
        if self.btree is None:
            return of_lsm
        limit = RESERVE_BYTES_MAX
        if self._room_bytes is not None:
            limit = min(limit, max(self._room_bytes - of_lsm, self._room_bytes // _BTREE_ROOM_PARTS, RESERVE_BYTES_MIN))
        return of_lsm + self.btree.reserve_bytes(limit)

    @property
    def unused_bytes(self) -> int:
        """Returns how many bytes inside the B-tree's file are free for later writes."""
        return self.btree.unused_bytes if self.btree else 0

    def scratch_bytes(self) -> int:
        """Returns the size of the files that running flushes and compactions have written so far. Call it in a worker thread."""
        size = 0
        for directory in (LSM_DIRECTORY, BTREE_DIRECTORY):
            for parent, _, names in os.walk(self._btree_path.with_name(directory)):
                for name in names:
                    with suppress(FileNotFoundError):  # Its work has ended meanwhile.
                        size += Path(parent, name).stat().st_size
        return max(0, size - self.table_bytes)

    def linked_bytes(self) -> int:
        """Returns the size of the SSTables that are hard-linked into a snapshot, so that no compaction frees their space.

        Call it in a worker.
        """
        size = 0
        for table in self._btree_path.with_name(LSM_DIRECTORY).glob("*.sst"):
            with suppress(FileNotFoundError):  # It has been compacted meanwhile.
                status = table.stat()
                size += status.st_size if status.st_nlink > 1 else 0
        return size

    def unfinished(self) -> Iterator[tuple[bytes, bytes]]:
        journal = self._journal(self.lsm.btree_offset)
        if self.btree is not None and journal.exists():
            yield from decode_journal(journal.read_bytes(), str(journal))

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        keys = self.lsm.sizes.first_of(keys)
        if self.btree is None:
            records = self.lsm.get_many(keys)
        else:
            of_btree = iter(self.btree.get_many([key for key in keys if _is_for_btree(key)]))
            of_lsm = iter(self.lsm.get_many([key for key in keys if not _is_for_btree(key)]))
            records = [next(of_btree if _is_for_btree(key) else of_lsm) for key in keys]
        self.lsm.sizes.note(zip(keys, records, strict=True))
        return records

    def get_now(self, key: bytes) -> bytes | None:
        # hot path
        lsm = self.lsm
        if lsm.sizes.has_large and lsm.sizes.may_be_large(key):  # both engines read a record before they tell its size
            return None
        if self.btree is None:
            return lsm.get_now(key)
        return self.btree.get_now(key) if _is_for_btree(key) else lsm.get_now(key)

    def may_be_large(self, slot: int) -> bool:
        return self.lsm.may_be_large(slot)

    def take_memory(self, spare_bytes: int) -> int:
        return self.lsm.take_memory(spare_bytes)

    def flush(self) -> _Writer:
        return _Writer(self, self.lsm.flush())

    def busy(self) -> bool:
        return self.lsm.busy()

    @property
    def compaction_bytes(self) -> int:
        return self.lsm.compaction_bytes

    def count(self) -> int:
        return sum(engine.count() for engine in self._all)

    def scan(self, start: bytes, end: bytes, limit: int) -> Pairs:
        pairs: Pairs = []
        for engine in self._all:
            page = engine.scan(start, end, limit)
            if sum(len(record) for _, record in page) >= READ_BYTES:  # this engine may have more behind them
                end = page[-1][0] + b"\0"
            pairs += page
        return sorted(pair for pair in pairs if pair[0] < end)[:limit]

    def summaries(self, start: bytes, end: bytes, limit: int) -> Pairs:
        return self.lsm.summaries(start, end, limit)

    def rows(
        self,
        live: Collection[bytes],
        start: int,
        end: int,
        limit: int,
        wanted: bytes = b"",
        page: RecordPage | None = None,
    ) -> tuple[Rows, int]:
        of_btree = set(filter(is_btree_row, live))
        rows, upto = self.lsm.rows(set(live) - of_btree, start, end, limit, wanted, page)
        if self.btree is None or not of_btree:
            return rows, upto
        more, upto = self.btree.rows(of_btree, start, upto, limit, wanted, page)
        return cut(sorted(row for row in rows + more if row[0] < upto), upto, limit)

    def read_run(self, wanted: WantedRows, start: bytes) -> tuple[Pairs, bytes]:
        run, upto = self.lsm.read_run(wanted, start)
        if self.btree is None:
            return run, upto
        more, btree_upto = self.btree.read_run(wanted, start)
        run = sorted(run + more)
        upto = min(upto, btree_upto)
        return run[: bisect_left(run, (upto, b""))], upto

    def occupied(self, wanted: Sequence[tuple[bytes, bytes]], first: int, end: int) -> list[tuple[bytes, bytes]]:
        """Returns the ascending ranges of storage keys that have rows of the `wanted` buckets in slots first <= slot < end.

        `wanted` has ranges of bucket prefixes. Raises ReadFailed.
        """
        return sorted({each for engine in self._all for each in engine.occupied(wanted, first, end)})

    def drop(self, void: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b"") -> int:
        return sum(engine.drop(void, first, end, slots) for engine in self._all)

    def reclaim(self, first: int = 0, end: int = ALL_SLOTS) -> None:
        self.lsm.reclaim(first, end)
        if self.btree is not None and end >= ALL_SLOTS:
            self.btree.shrink()

    def salvage(self) -> None:
        self.lsm.salvage()

    def empty(self) -> bool:
        return all(engine.empty() for engine in self._all)

    def begin_snapshot(self, directory: Path, previous: Path | None = None) -> Callable[[], None]:
        """Pins the state of the last flush, and returns a slower function that completes its snapshot in `directory`.

        Call it through `Store.checkpoint`. Flushes may go on while the returned function runs. The snapshot can be opened like a
        data directory, and shares unchanged files with the engines and with `previous`. Both raise FlushFailed and OSError.
        """
        directory.mkdir(parents=True, exist_ok=True)
        self.lsm.snapshot(directory / LSM_DIRECTORY)
        copy_btree = None
        if self.btree is not None:
            copy_btree = self.btree.begin_snapshot(directory / BTREE_DIRECTORY, previous and previous / BTREE_DIRECTORY)

        def finish() -> None:
            if copy_btree is not None:
                copy_btree()
            sync_path(directory)

        return finish

    def close(self) -> None:
        for engine in self._all:
            engine.close()

    def finish_flush(self, tables: LsmWriter | BatchWriter, runs: deque[Pairs], log_offset: int, stamp: int) -> None:
        """Commits a flush: `tables` has the rows for RocksDB, and `runs` has those for the B-tree. Raises FlushFailed."""
        if not runs and not self._has_journal:
            tables.finish(log_offset, stamp)
            return
        try:
            btree = self.btree = self.btree or self._create_btree()
            self._write_journal(runs, log_offset)
            self._has_journal = True  # RocksDB may name it even if `finish` fails.
            tables.finish(log_offset, stamp, btree_offset=log_offset)
            # Run by run, because to free them all at once would hold the interpreter lock.
            btree.write((pair for _ in range(len(runs)) for pair in runs.popleft()), log_offset)
            for journal in self._btree_path.glob(_JOURNAL + "*"):
                journal.unlink()
            self._has_journal = False
        except (OSError, EngineDamaged) as error:
            raise FlushFailed(str(error)) from error

    @property
    def _all(self) -> list[LsmEngine | BtreeEngine]:
        return [self.lsm, self.btree] if self.btree else [self.lsm]

    def _journal(self, log_offset: int) -> Path:
        return self._btree_path / f"{_JOURNAL}{log_offset}"

    def _open_btree(self, read_only: bool) -> None:
        expected = self.lsm.btree_offset
        file = self._btree_path / DATA_FILE
        if not expected:
            return
        if not file.exists() or not file.stat().st_size:
            raise EngineDamaged(f"{file} is missing or empty, and had the buckets of the engine btree")
        self.btree = BtreeEngine(self._btree_path, read_only, self.damage)
        if self.btree.log_offset > expected or (self.btree.log_offset < expected and not self._has_journal):
            raise EngineDamaged(f"{file} is at log position {self.btree.log_offset}, but should be at {expected}")

    def _create_btree(self) -> BtreeEngine:
        self._btree_path.mkdir(exist_ok=True)
        (self._btree_path / DATA_FILE).unlink(missing_ok=True)  # of a first flush that a crash has cut short
        BtreeEngine(self._btree_path).close()
        for path in (self._btree_path / DATA_FILE, self._btree_path.parent):
            sync_path(path)
        return BtreeEngine(self._btree_path, damage=self.damage)

    def _write_journal(self, runs: Collection[Pairs], log_offset: int) -> None:
        temporary = self._btree_path / f"{_JOURNAL}new"
        try:
            with temporary.open("wb") as file:
                file.writelines(encode_journal(runs))
            sync_path(temporary)
        except OSError:
            with suppress(OSError):  # the log needs the space more
                temporary.unlink()
            raise
        temporary.rename(self._journal(log_offset))
        sync_path(self._btree_path)


class _Writer:
    """Divides the rows of one flush between RocksDB and the B-tree. The B-tree's rows wait in memory until `finish`."""

    def __init__(self, engines: Engines, tables: LsmWriter | BatchWriter) -> None:
        self._engines = engines
        self._tables = tables
        self._runs: deque[Pairs] = deque()

    def add(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        self._engines.lsm.sizes.note(records)
        if any(map(is_btree_row, {key[_BUCKET] for key, _ in records})):
            self._runs.append([pair for pair in records if _is_for_btree(pair[0])])
            records = [pair for pair in records if not _is_for_btree(pair[0])]
        self._tables.add(records)

    def replacement(self) -> _Writer | None:
        tables = self._tables.replacement()
        return None if tables is None else _Writer(self._engines, tables)

    def finish(self, log_offset: int, stamp: int) -> None:
        self._engines.finish_flush(self._tables, self._runs, log_offset, stamp)

    def abort(self) -> None:
        self._tables.abort()


def encode_journal(runs: Collection[Pairs]) -> Iterator[bytes]:
    """Yields the bytes of a journal: a numbered entry in the log's format for each list of rows, and an empty one as the end."""
    for number, run in enumerate([*runs, []]):
        payload = msgspec.msgpack.encode(run)
        yield header(payload, number, 0) + payload


def decode_journal(data: bytes, name: str) -> Iterator[tuple[bytes, bytes]]:
    """Yields the rows of a journal. Raises EngineDamaged if an entry is damaged or missing."""
    file_offset = 0
    with suppress(msgspec.DecodeError):
        for number, entry in enumerate(read_entries(data, name)):
            if (entry.offset, entry.file_offset) != (number, file_offset):
                break
            file_offset = entry.file_end
            run = _decode_run(entry.payload)
            if not run:
                return
            yield from run
    raise EngineDamaged(f"the journal {name} is damaged, and has rows that the B-tree lacks")


def _is_for_btree(key: bytes) -> bool:
    return is_btree_row(key[2:])
