"""The two ways in which the rows of a flush get into RocksDB. lsm.py explains why slow syncs need a way of their own.

flush:            sorted records ▶ SstFileWriter ▶ staging/*.sst ▶ one atomic ingest (files are linked, not copied)
with slow syncs:  sorted records ▶ WriteBatch ▶ one atomic write to RocksDB's memtable ▶ RocksDB flushes that
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from operator import itemgetter
from pathlib import Path
from time import perf_counter
from typing import Protocol

from rocksdict import Options, SstFileWriter, WriteBatch

from ringwise.core.cluster.ring import SLOTS
from ringwise.storage.disk import sync_path
from ringwise.storage.engine import SUMMARY_KEYS
from ringwise.storage.errors import FlushFailed

_FILE_BYTES = 64 * 1024 * 1024  # `finish` holds the interpreter lock about 4 ms for each of this size
_RANGE_BYTES_MIN = 1024 * 1024  # of records that are worth a file of their own, which needs no compaction
_SLOW_SYNC_S = 0.1  # An ingestion syncs at least five times.
_BATCH_ROWS_PER_S, _BATCH_BYTES_PER_S = 2_000_000, 1024 * 1024 * 1024  # RocksDB's memtable takes a batch about so fast.

Span = tuple[bytes, bytes]  # the first and the last key of a file


class Database(Protocol):
    """What a writer needs of `LsmEngine`."""

    btree_offset: int
    kept_files: list[Path]

    def meta_rows(self, log_offset: int, stamp: int, btree_offset: int) -> dict[bytes, bytes]: ...
    def read_for_ingest(self, file: Path, first_key: bytes) -> None: ...
    def ingest(self, files: Mapping[Path, Span], log_offset: int, stamp: int, btree_offset: int) -> None: ...
    def write(self, batch: WriteBatch, log_offset: int, stamp: int, btree_offset: int) -> None: ...


class LsmWriter:
    """Writes the rows of one flush to new SSTables, and has RocksDB ingest these files."""

    def __init__(self, engine: Database, stem: Path, options: Options) -> None:
        self._engine = engine
        self._stem = stem
        self._options = options
        self._writers: dict[Path, SstFileWriter] = {}
        self._spans: dict[Path, Span] = {}
        self._rows = self._bytes = 0
        self._slots: list[int] = []  # of the first and the last record of each run, until the summaries begin
        self._next_file()

    def add(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        with flushing():
            if self._ends_range(records) or self._writer.file_size() >= _FILE_BYTES:
                self._next_file()
            self._write(records)

    def replacement(self) -> BatchWriter | None:
        """Returns a BatchWriter to use instead of this writer if syncs are slow, and otherwise None.

        It times one sync. That is slow if it exceeds both _SLOW_SYNC_S and the estimated time to write all rows as a batch.
        """
        began_s = perf_counter()
        with flushing():
            sync_path(self._stem.parent)
        batch_s = self._rows / _BATCH_ROWS_PER_S + self._bytes / _BATCH_BYTES_PER_S
        return BatchWriter(self._engine) if perf_counter() - began_s > max(_SLOW_SYNC_S, batch_s) else None

    def finish(self, log_offset: int, stamp: int, btree_offset: int = 0) -> None:
        btree_offset = btree_offset or self._engine.btree_offset
        with flushing():
            self._write([*self._engine.meta_rows(log_offset, stamp, btree_offset).items()])
            for file, writer in self._writers.items():
                sync_path(file)
                writer.finish()
                self._engine.read_for_ingest(file, self._spans[file][0])
            self._engine.ingest(self._spans, log_offset, stamp, btree_offset)

    def abort(self) -> None:
        for file in self._writers.keys() - self._engine.kept_files:
            with suppress(OSError):  # the next start removes the file
                file.unlink()

    def _write(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        if not records:
            return
        self._rows += len(records)
        self._bytes += sum(map(len, map(itemgetter(1), records)))
        first, _ = self._spans.get(self._file, records[0])
        self._spans[self._file] = first, records[-1][0]
        writer = self._writer
        for key, record in records:
            if record:
                writer[key] = record
            else:
                del writer[key]

    def _ends_range(self, records: Sequence[tuple[bytes, bytes]]) -> bool:
        """Returns whether `records` should begin a new SSTable. Call it for all rows of the flush in order.

        That is so where the summaries begin, if much data from a narrow range of slots came before, as when slots move here
        (T4). Without the summaries, the data's file overlaps few others, so RocksDB puts it into a deep level at once.
        """
        if not records or records[0][0] < SUMMARY_KEYS:
            self._slots += [int.from_bytes(key[:2]) for key, _ in (*records[:1], *records[-1:])]
            return False
        slots = self._slots
        self._slots = []
        return bool(slots) and slots[-1] - slots[0] < SLOTS // 2 and self._writer.file_size() >= _RANGE_BYTES_MIN

    def _next_file(self) -> None:
        self._file = file = self._stem.with_name(f"{self._stem.name}-{len(self._writers)}.sst")
        self._writer = SstFileWriter(self._options)
        self._writer.open(str(file))
        self._writers[file] = self._writer


class BatchWriter:
    """Collects the rows of one flush in a write batch in memory. It replaces an `LsmWriter` while syncs are slow."""

    def __init__(self, engine: Database) -> None:
        self._engine = engine
        self._batch = WriteBatch(raw_mode=True)

    def add(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        for key, record in records:
            if record:
                self._batch.put(key, record)
            else:
                self._batch.delete(key)

    def replacement(self) -> None:
        return None

    def finish(self, log_offset: int, stamp: int, btree_offset: int = 0) -> None:
        btree_offset = btree_offset or self._engine.btree_offset
        with flushing():
            self.add([*self._engine.meta_rows(log_offset, stamp, btree_offset).items()])
            self._engine.write(self._batch, log_offset, stamp, btree_offset)

    def abort(self) -> None:
        self._batch = WriteBatch(raw_mode=True)


@contextmanager
def flushing() -> Iterator[None]:
    """Turns any error of the `with` block into FlushFailed."""
    try:
        yield
    except Exception as error:  # rocksdict raises bare Exception
        raise FlushFailed(str(error)) from error
