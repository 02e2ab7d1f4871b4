"""The `lsm` engine: RocksDB, an LSM tree (O'Neil et al. 1996), which gets whole SSTables (lsm_writers.py).

RocksDB's own log is not used. The last key of a flush is a meta key, which sorts behind every storage key and has the commit
log's offset. A flush is one edit of RocksDB's manifest, so records and offset are durable together or not at all (S2).

rocksdict 0.3 releases the interpreter lock only in `get` with a list, `flush`, `compact_range` and `close`. Its other calls stop
the event loop for as long as they take, in whichever thread they run. This is how each is kept from waiting:

    `get` with one key           Only the event loop calls it, while that proves fast (page_cache.py). Otherwise the loop asks
                                 RocksDB for what its own cache can tell (B4).
    iterators                    What they read is brought into the page cache first (lsm_iterator.py).
    `write`, `delete_range`      They would sleep in a write stall. Stalls are off, and `busy` holds flushes back instead.
    `SstFileWriter.finish`       It syncs, so a sync without the lock saves most data first. Files have a limited size, and
                                 filters and indexes have partitions, which are built while records are written.
    `ingest_external_file`       It would wait for a flush of the memtable, so `flush` comes first. It also syncs each file, the
                                 directory, and twice the manifest. So a flush first times a sync, and may take the other way.
    checkpoints                  They are not used (lsm_snapshot.py).
    opening, and `set_options`   They sync. A node that serves calls them only after a failed write, or after damage.

After most failed writes or syncs, RocksDB *stops*: it repeats the error for each later write, and rocksdict has no `Resume`. So
the next flush, purge or salvage closes the database, and opens it again (S3). That writes a new manifest, and repeats no sync.
A purge also does so after a full disk, because RocksDB then waits for as much room as the input of a compaction takes, even if
all of that is void. A compaction that meets a damaged block ends all writing until the file is salvaged (integrity/salvage.py).
"""

from __future__ import annotations

import json
import os
import re
import shutil
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from struct import Struct
from tempfile import TemporaryDirectory
from time import perf_counter

import msgspec
from rocksdict import (
    AccessType,
    BlockBasedIndexType,
    BlockBasedOptions,
    Cache,
    DBCompressionType,
    IngestExternalFileOptions,
    Options,
    Rdict,
    WriteBatch,
)

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.errors import RecordDamaged
from ringwise.core.local.lost_range import LostRange
from ringwise.storage.bulk.wanted_rows import WantedRows
from ringwise.storage.disk import sync_path
from ringwise.storage.engine import READ_BYTES, SUMMARY_KEYS
from ringwise.storage.engines.compactions import ERRORS, Compactions, lower_oldest_table, unlogged
from ringwise.storage.engines.levels import COMPACTION_FILES, LevelSizes, level_sizes
from ringwise.storage.engines.lsm_iterator import LsmIterator, ReadAhead
from ringwise.storage.engines.lsm_snapshot import link_snapshot
from ringwise.storage.engines.lsm_writers import LsmWriter, Span, flushing
from ringwise.storage.engines.page_cache import PageCacheWatch
from ringwise.storage.engines.record_sizes import RecordSizes
from ringwise.storage.engines.shared_lock import SharedLock
from ringwise.storage.engines.sstable import read_whole
from ringwise.storage.engines.staged_tables import removed_tables, restore_tables
from ringwise.storage.errors import (
    BlockDamaged,
    EngineDamaged,
    FlushFailed,
    ForeignDirectory,
    ReadFailed,
    UnknownFormat,
)
from ringwise.storage.integrity.damage import Damage, damaged_tables, is_corruption
from ringwise.storage.integrity.manifest import check_manifest
from ringwise.storage.integrity.salvage import ALL_SUMMARIES, Salvage
from ringwise.storage.pages.reader import PageReader
from ringwise.storage.walks.record_page import RecordPage
from ringwise.storage.walks.walk import Rows, end_key, occupied_ranges, walk_engine

FORMAT = 2  # only while ranges are lost, whose rows an older version would take for absent
_WHOLE_FORMAT = 1
_META_KEY = b"\xffringwise"  # behind all storage keys, which begin with a slot below 0x8000
_LOST_KEY = _META_KEY + b"-lost"  # the lost ranges, in format 2
_SIZES_KEY = _META_KEY + b"-sizes"  # record_sizes.py, for all engines; older versions do not look at it
_meta = Struct(">HQQ")  # format, log offset, greatest stamp; then `btree_offset` as u64, if there is one
_STAGING = "staging"
_CONFIG = "rocksdict-config.json"
_ENGINE_FILES = re.compile(
    r"CURRENT|IDENTITY|LOCK|LOG.*|MANIFEST-.*|OPTIONS-.*|\d+\.(sst|log|dbtmp|blob)|staging|rocksdict-config\.json"
)

_COMPACTION_BYTES_PER_S = 64 * 1024 * 1024  # leaves most of a cheap SSD to reads and the commit log (S5)
# With RocksDB's 100 ms between two refills of that limit, a compaction keeps a processor for tens of milliseconds in a row.
_REFILL_US = 2_000
_BUSY_FILES = 64  # with more files that are not compacted, reads are slow: flushes wait, then writers (S5)
_NEVER_FILES = 1 << 30
# This is more than threads can flush at once. RocksDB stalls writes when so many wait for their flush.
_MEMTABLES_MAX = 16
_REOPEN_BYTES = 1024 * 1024  # of free space, for the manifest and the options that RocksDB writes when it opens
_SECOND_CACHE_BYTES, _SECOND_FILES_MAX = 8 * 1024 * 1024, 20  # for a second database, which is read once
_BLOOM_BITS = 10  # for each key: 1% of the reads of absent keys read a block in vain
_INDEX_SHARE = 100  # an index takes about a hundredth of its file


class LsmEngine:
    """A RocksDB in a directory of its own. Methods that `Engine` also has keep the contract given there."""

    # `get_now` uses these. An engine has more attributes than Python finds quickly without slots.
    __slots__ = ("__dict__", "_db", "_page_cache", "damage")

    def __init__(
        self,
        path: str | os.PathLike[str],
        cache_bytes: int = 128 * 1024 * 1024,
        open_files_max: int = 1024,
        read_only: bool = False,
        memtable_bytes: int = 256 * 1024 * 1024,
        room_bytes: int | None = None,
    ) -> None:
        """Opens or creates the database. Raises EngineDamaged, ForeignDirectory and UnknownFormat.

        At most `open_files_max` SSTables stay open. `memtable_bytes` and `room_bytes` set the sizes of the levels (levels.py).
        """
        self._path = Path(path)
        self._staging = self._path / _STAGING
        if not read_only:
            self._prepare_directory()
        for manifest in self._path.glob("MANIFEST-*"):
            check_manifest(manifest)
        self._cache = Cache(cache_bytes)
        self._cache_bytes_min = cache_bytes
        self._options = _options(self._cache)
        self._open_files_max = open_files_max
        self._sizes = level_sizes(memtable_bytes, room_bytes)
        self._reserve_bytes_max = level_sizes(memtable_bytes).room_bytes
        self._page_cache = PageCacheWatch()
        self.pages = PageReader(self)
        self._links = ExitStack()
        self._lock = SharedLock()  # exclusive while the database is opened again
        self._reclaim_lock = threading.Lock()  # The room does for one manual compaction beside RocksDB's own.
        self._numbers: dict[str, int] = {}
        self._is_open = self._must_reopen = self._is_paused = False
        self.kept_files: list[Path] = []  # These are staged files of a failed ingestion, which the manifest may list.
        self._largest_compaction_bytes = 0
        self._unlogged = unlogged()
        try:
            self._open(read_only)
        except Exception as error:  # rocksdict raises bare Exception
            self._links.close()
            raise EngineDamaged(f"the storage engine in {self._path} does not open: {error}") from error
        self._ingest_options = IngestExternalFileOptions()
        self._ingest_options.set_move_files(True)
        self._is_damaged = False  # A read or a compaction has failed.
        self.damage = Damage()
        self._dropped: list[tuple[bytes, bytes]] = []  # deleted ranges that may be only in RocksDB's memtable
        # These are such ranges of dropped slots. None may be lost before its flush, and none repeated after it (T4).
        self._dropped_slots: list[tuple[bytes, bytes]] = []
        # `btree_offset` is that of the last flush with rows for the B-tree (engines.py).
        self.log_offset, self.stamp, self.btree_offset = self._read_meta()
        self.sizes = RecordSizes()
        with suppress(ReadFailed):  # reads fill the table again
            self.sizes = RecordSizes(*self.get_many([_SIZES_KEY]))
        self._flushes = 0
        if not read_only:
            self._start_compactions()

    def unfinished(self) -> list[tuple[bytes, bytes]]:
        return []

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        # hot path: `_reading` is written out.
        try:
            with self._lock, self._page_cache.in_worker(len(keys)):
                records = [record or b"" for record in self._db.get(list(keys)) or []]
        except Exception as error:  # rocksdict raises bare Exception
            raise self._read_failure(error) from error
        self.damage.check_records(keys, records)
        return records

    def get_now(self, key: bytes) -> bytes | None:
        """Returns the record, b"" if the key is absent, or None if the read needs a worker or fails.

        It takes no lock against a reopening, because RocksDB's calls hold the interpreter lock: no thread can close the
        database during a call. A database that is already closed gives None.
        """
        # hot path
        try:
            if not self._page_cache.is_warm:
                if not self._db.key_may_exist(key):  # with `fetch`, rocksdict leaks memory for each absent key
                    return self.damage.absent
                may_exist, cached = self._db.key_may_exist(key, True)  # type: ignore[misc]  # a pair, with `fetch`
                return (cached or None) if may_exist else self.damage.absent
            began_s = perf_counter()
            record: bytes | None = self._db.get(key)
        except Exception:  # rocksdict raises bare Exception. `get_many` meets the error again, and reports it
            return None
        self._page_cache.read_on_loop(perf_counter() - began_s)
        return record or self.damage.absent

    def may_be_large(self, slot: int) -> bool:
        return self.sizes.has_large and self.sizes.may_be_large(slot.to_bytes(2))

    def take_memory(self, spare_bytes: int) -> int:
        # Blocks of records pass through the same cache, and push out filters that have more than about half of it.
        wanted = 2 * (self.count() * _BLOOM_BITS // 8 + self.table_bytes // _INDEX_SHARE)
        taken = max(0, min(spare_bytes, wanted - self._cache_bytes_min))
        self._cache.set_capacity(self._cache_bytes_min + taken)
        return taken

    def flush(self) -> LsmWriter:
        self._flushes += 1
        with flushing():
            return LsmWriter(self, self._staging / f"{self._flushes}", self._options)

    def busy(self) -> bool:
        if self._number("rocksdb.num-files-at-level0") < _BUSY_FILES:
            return False
        with self._lock.unless_exclusive() as is_held:
            return not (is_held and self._is_stopped())  # A stopped RocksDB compacts only after the next flush.

    @property
    def compaction_bytes(self) -> int:
        return self._number("rocksdb.estimate-pending-compaction-bytes")

    def count(self) -> int:
        return self._number("rocksdb.estimate-num-keys")

    @property
    def table_bytes(self) -> int:
        """Returns the size of all SSTables, including those that were compacted but are not deleted yet."""
        return self._number("rocksdb.total-sst-files-size")

    @property
    def reserve_bytes(self) -> int:
        """Returns the free disk space that RocksDB's largest compaction needs. Call it in a worker."""
        if self.margin_bytes:  # Files from before, or a backlog in level 0, may not fit the room.
            with self._lock.unless_exclusive() as is_held:
                if is_held and self._is_open:
                    self._largest_compaction_bytes = self._compactions.largest_bytes()
        needed_bytes = max(self._sizes.room_bytes, self._largest_compaction_bytes + self.margin_bytes)
        return min(self.table_bytes, self._reserve_bytes_max, needed_bytes)

    @property
    def margin_bytes(self) -> int:
        """Returns the disk space to reserve for the previous compaction's input, which may not be deleted yet (levels.py).

        It is a part of `reserve_bytes`, and is 0 unless a lack of room has made the levels smaller.
        """
        room_bytes = self._sizes.room_bytes
        return room_bytes // 2 if room_bytes < min(self._reserve_bytes_max, self.table_bytes) else 0

    @property
    def cache_bytes(self) -> int:
        """Returns the memory that RocksDB's block cache uses now, including indexes and filters."""
        return self._number("rocksdb.block-cache-usage")

    def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        pairs = self._pairs(start, min(end, SUMMARY_KEYS), limit)
        self.damage.check_range(start, pairs[-1][0] if pairs and len(pairs) >= limit else end)
        return pairs

    def summaries(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        return self._pairs(start, end, limit)

    def _pairs(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        pairs: list[tuple[bytes, bytes]] = []
        size = 0
        with self._iterate(end) as keys:
            keys.seek(start)
            while keys.valid():
                pairs.append((keys.key(), keys.value()))
                size += len(pairs[-1][1])
                if len(pairs) >= limit or size >= READ_BYTES:
                    break
                keys.next()
        return pairs

    def rows(
        self,
        live: Collection[bytes],
        start: int,
        end: int,
        limit: int,
        wanted: bytes = b"",
        page: RecordPage | None = None,
    ) -> tuple[Rows, int]:
        with self._iterate(end_key(end), reads_much=page is not None and page.reads_much) as keys:
            rows, upto = walk_engine(keys, live, start, end, limit, wanted, page)
        self.damage.check_walk(live, start, upto, wanted)
        return rows, upto

    def read_run(self, wanted: WantedRows, start: bytes) -> tuple[list[tuple[bytes, bytes]], bytes]:
        with self._iterate(wanted.end, reads_much=True) as keys:
            run, upto = wanted.read_run(keys, start)
        wanted.check(self.damage, start, upto)
        return run, upto

    def occupied(
        self, wanted: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b""
    ) -> list[tuple[bytes, bytes]]:
        with self._iterate(end.to_bytes(2, "big")) as keys:
            return occupied_ranges(keys, wanted, first, slots)

    def drop(self, void: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b"") -> int:
        if not first and (self._must_reopen or (self._number(ERRORS) and not self._is_damaged)):
            # Compactions pause until `reclaim`: one that began before the void rows are dropped would fill the disk again.
            self._reopen(pause=True)
        ranges = None
        if not slots or len(void) > 1:  # Otherwise each slot has rows in its one range.
            with suppress(ReadFailed):  # Rows that cannot be read can still be removed.
                ranges = self.occupied(void, first, end, slots)
        if ranges is None:
            meant = [slot.to_bytes(2, "big") for slot in range(first, end) if not slots or slots[slot]]
            ranges = [(slot + low, slot + high) for slot in meant for low, high in void]
        with self._lock, self._noting_failure():
            for low, high in ranges:
                self._db.delete_range(low, high, self._unlogged)
            (self._dropped_slots if slots else self._dropped).extend(ranges)
        return len(ranges) or self._is_paused  # the failed compaction may have left rows below flushed ranges

    def reclaim(self, first: int = 0, end: int = ALL_SLOTS) -> None:
        with self._reclaim_lock, self._lock, self._noting_failure():
            try:
                flushed = len(self._dropped)
                flushed_slots = len(self._dropped_slots)
                self._db.flush()
                del self._dropped_slots[:flushed_slots]
                # A compaction that meets damage would end all writing, so this space stays in use.
                if not self._is_damaged:
                    del self._dropped[:flushed]
                    if not self._compactions.compact(first.to_bytes(2), end.to_bytes(2)):
                        with suppress(FlushFailed), flushing(), self._noting_failure():
                            self._db.flush()  # it repeats the error of the compaction
                        raise FlushFailed(f"a compaction has failed; {self._path / 'LOG'} has the reason")
            finally:
                self._is_paused = False
                self._compact_if_room()

    def wait_for_compactions(self) -> None:
        """Blocks until RocksDB has compacted what it can, but at most for some seconds."""
        with self._lock:
            self._compactions.wait()

    def salvage(self) -> None:
        directory = self._staging / "salvage"
        options = _options(Cache(_SECOND_CACHE_BYTES), _SECOND_FILES_MAX)
        options.set_disable_auto_compactions(True)

        def meta(lost: list[LostRange]) -> dict[bytes, bytes]:
            return self.meta_rows(self.log_offset, self.stamp, self.btree_offset, lost)

        def install() -> None:
            self.damage.add_lost(salvage.lost)
            salvage.install()

        try:
            with flushing():
                self._resume()  # The copy is made from the manifest, which a failed write may have left ahead of RocksDB.
                with self._lock:
                    salvage = Salvage(self._db, self._path, directory, options)
                    salvage.prepare(self.damage.tables, meta)
                self._reopen(self._is_paused, install)
                with self._lock:
                    self._compact_if_room()
                self.damage.tables = frozenset()
                self._is_damaged = False
        finally:
            shutil.rmtree(directory, ignore_errors=True)  # else the next start removes it

    def give_up_lost(self) -> None:
        """Makes the rows of lost ranges count as absent, durably. The next start rebuilds the summaries. Raises FlushFailed."""
        self.damage.set_lost([ALL_SUMMARIES])
        self.flush().finish(self.log_offset, self.stamp)

    def empty(self) -> bool:
        try:
            return not self.scan(b"", _META_KEY, 1)
        except ReadFailed:  # damaged rows are rows (S4)
            return False

    def snapshot(self, directory: Path) -> None:
        """Creates `directory` as a copy of the database, with hard links to the present SSTables. Raises FlushFailed."""
        with self._lock, flushing():
            self._flush_memtable()
            link_snapshot(self._path, directory, _tables_in)

    def close(self) -> None:
        """Closes the database. Raises FlushFailed after closing if a failed compaction had stopped all writing."""
        with self._links, flushing():
            self._db.close()

    def read_for_ingest(self, file: Path, first_key: bytes) -> None:
        """Reads a new SSTable into the page cache, and also the blocks of other SSTables that `ingest` needs to choose its level.

        RocksDB drops a file that it has written from the page cache, but clients are likely to read these newest records.
        """
        read_whole(str(file))
        with self._lock:
            self._ahead.read(first_key, _META_KEY, 0)

    def ingest(self, files: Mapping[Path, Span], log_offset: int, stamp: int, btree_offset: int) -> None:
        """Adds the SSTables of a flush atomically. After a failure, the caller must not delete those that are in `kept_files`."""
        self._resume()
        with self._lock, self._noting_failure():
            for first, last in files.values():
                self._compactions.keep_in_level_0(first, last)
            self._flush_memtable()
            try:
                self._db.ingest_external_file([str(file) for file in files], self._ingest_options)
            except Exception:  # rocksdict raises bare Exception
                if self._may_list(files):
                    self.kept_files += files
                    self._must_reopen = True
                raise
            self.log_offset, self.stamp, self.btree_offset = log_offset, stamp, btree_offset
            self._compact_if_room()

    def write(self, batch: WriteBatch, log_offset: int, stamp: int, btree_offset: int) -> None:
        """Writes a flush atomically through RocksDB's memtable. It holds the interpreter lock only while it copies the rows."""
        self._resume()
        with self._lock, self._noting_failure():
            self._db.write(batch, self._unlogged)
            self._db.flush()
            self.log_offset, self.stamp, self.btree_offset = log_offset, stamp, btree_offset
            self._compact_if_room()

    def meta_rows(
        self, log_offset: int, stamp: int, btree_offset: int, newly_lost: Sequence[LostRange] = ()
    ) -> dict[bytes, bytes]:
        """Returns the ascending rows of metadata that each flush writes last.

        They hold the arguments, any key ranges lost to damage, and any table of record sizes. `btree_offset` is the log
        offset of the last flush that had rows for the engine `btree`.
        """
        lost = [*self.damage.lost, *newly_lost]
        meta = _meta.pack(FORMAT if lost else _WHOLE_FORMAT, log_offset, stamp) + btree_offset.to_bytes(8, "big")
        rows = {_META_KEY: meta}
        if lost:
            rows[_LOST_KEY] = msgspec.msgpack.encode(lost)
        if sizes := self.sizes.encode():
            rows[_SIZES_KEY] = sizes
        return rows

    def _number(self, name: str) -> int:
        """Returns an integer property of RocksDB. During a reopening, it returns the last known value instead of waiting."""
        with self._lock.unless_exclusive() as is_held:
            if is_held and self._is_open:
                self._numbers[name] = self._db.property_int_value(name) or 0
        return self._numbers.get(name, 0)

    def _open(self, read_only: bool) -> None:
        directory = self._links.enter_context(_links_to(self._path)) if read_only else str(self._path)
        options = _options(self._cache, self._open_files_max, self._sizes)
        options.set_disable_auto_compactions(True)
        access = AccessType.read_only() if read_only else AccessType.read_write()
        # Unless the column family is named, rocksdict takes its options from the last run's file, without cache and filters.
        self._db = Rdict(directory, options, {"default": options}, access)
        self._ahead = ReadAhead(self._db, self._page_cache)
        self._compactions = Compactions(self._db, self._ahead, self._path, self._sizes)
        self._is_open = True

    def _start_compactions(self) -> None:
        """Moves or splits the SSTables whose compaction would not fit on the disk, and then turns automatic compactions on if
        there is room. Raises EngineDamaged.
        """
        try:
            has_shrunk = self._shrink_level_0()
            with suppress(ReadFailed), self._reading():  # It notes the damage, which a salvage then removes.
                self._compactions.divide_wide_tables()
            self._compactions.start_if_room()
            # Until the rest of level 0 is compacted, the reserve would be so large that writes are refused.
            if has_shrunk:
                self._compactions.wait()
        except Exception as error:  # rocksdict raises bare Exception
            raise EngineDamaged(f"the storage engine in {self._path} does not open: {error}") from error

    def _shrink_level_0(self) -> bool:
        """Moves SSTables out of level 0 one by one, until its compaction fits on the disk. Returns whether any was moved."""
        has_shrunk = False
        while self._compactions.should_shrink_level_0():
            is_ready = self._compactions.empty_upper_levels()
            try:
                self.close()
            except FlushFailed:  # It closes all the same. A later compaction meets the damage again, and reports it.
                is_ready = False
            has_moved = is_ready and lower_oldest_table(self._path, self._staging)
            self._open(read_only=False)
            if not has_moved:
                break
            has_shrunk = True
        return has_shrunk

    def _flush_memtable(self) -> None:
        if self._db.property_int_value("rocksdb.num-entries-active-mem-table"):
            self._db.flush()

    def _compact_if_room(self) -> None:
        if not self._is_paused:
            self._compactions.start_if_room()

    def _is_stopped(self) -> bool:
        """Returns whether RocksDB refuses all writes for a reason that a reopening may end. Hold the lock."""
        try:
            self._db.write(WriteBatch(raw_mode=True), self._unlogged)
        except Exception as error:  # rocksdict raises bare Exception
            return not is_corruption(error)
        return False

    def _may_list(self, staged: Collection[Path]) -> bool:
        """Returns whether RocksDB's manifest may list the `staged` SSTables although their ingestion has failed."""
        try:
            if removed_tables(self._path, staged):
                return True
            sync_path(self._path)  # After a full disk, RocksDB may just have begun a new manifest.
        except OSError:
            return True
        return False

    def _resume(self) -> None:
        """Reopens the database if a write has found it stopped."""
        if self._must_reopen:
            self._reopen(self._is_paused)

    def _check_disk(self) -> None:
        """Writes a test file as large as what RocksDB writes when it opens, and raises OSError if that fails.

        A look at the free space would miss a quota.
        """
        probe = self._staging / f"probe-{threading.get_ident()}"
        try:
            probe.write_bytes(os.urandom(_REOPEN_BYTES))
            sync_path(probe)
        finally:
            probe.unlink(missing_ok=True)

    def _reopen(self, pause: bool, while_closed: Callable[[], None] = lambda: None) -> None:
        """Closes the database, calls `while_closed`, and opens it again. A flush that has failed may then turn out to be
        complete.

        Automatic compactions stay off until the next flush, or with `pause` until `reclaim`. The range deletions that closing
        loses are repeated. If the database does not open for writing, it is opened read-only, and the error is raised. Without
        closing anything, it raises OSError if the disk takes no writes, and TimeoutError if other threads keep the lock.
        """
        self._check_disk()
        with self._lock.exclusive():
            self._is_open = False
            self._must_reopen = True
            self._is_paused = pause
            with suppress(FlushFailed):  # it closes, and repeats the error that has stopped it
                self.close()
            try:
                restore_tables(self._path, self.kept_files)
                self.kept_files = []
                while_closed()
                self._remove_half_config()
                self._open(read_only=False)
                for low, high in self._dropped + self._dropped_slots:
                    self._db.delete_range(low, high, self._unlogged)
            except Exception:  # rocksdict raises bare Exception
                self._open(read_only=True)
                raise
            self._must_reopen = False
            with self._noting_failure():
                if meta := self._db.get(_META_KEY):
                    self.log_offset, self.stamp, self.btree_offset = self._decode_meta(meta)

    @contextmanager
    def _noting_failure(self) -> Iterator[None]:
        """Catches an error of the `with` block, notes whether SSTables are damaged or RocksDB has stopped, and re-raises it.

        Hold the lock. This also reveals a failed background compaction, whose error RocksDB repeats on each later write.
        """
        try:
            yield
        except Exception as error:  # rocksdict raises bare Exception
            if tables := damaged_tables(error):
                self._is_damaged = True
                self.damage.tables |= tables
            elif self._is_stopped():
                self._must_reopen = True
            raise

    @contextmanager
    def _reading(self) -> Iterator[None]:
        """Keeps other threads from reopening the database during the block, and turns any error of the block into ReadFailed."""
        try:
            with self._lock:
                yield
        except RecordDamaged as error:
            raise ReadFailed(f"a storage key is damaged: {error}") from error
        except Exception as error:  # rocksdict raises bare Exception
            raise self._read_failure(error) from error

    def _read_failure(self, error: Exception) -> ReadFailed:
        self._is_damaged = True
        self.damage.tables |= damaged_tables(error)
        kind = BlockDamaged if is_corruption(error) else ReadFailed
        return kind(f"reading from {self._path} failed: {error}")

    @contextmanager
    def _iterate(self, end: bytes, reads_much: bool = False) -> Iterator[LsmIterator]:
        """Provides an iterator over the keys below `end` for a `with` block, in which errors become ReadFailed."""
        with self._reading(), closing(LsmIterator(self._ahead, min(end, _META_KEY), reads_much)) as keys:
            yield keys

    def _prepare_directory(self) -> None:
        self._path.mkdir(parents=True, exist_ok=True)
        for entry in self._path.iterdir():
            if not _ENGINE_FILES.fullmatch(entry.name):
                raise ForeignDirectory(f"{self._path} holds {entry.name}, which is no file of a storage engine")
        restore_tables(self._path, _staged_in(self._path))
        shutil.rmtree(self._staging, ignore_errors=True)  # of other work that a crash cut short
        self._staging.mkdir()
        self._remove_half_config()

    def _remove_half_config(self) -> None:
        config = self._path / _CONFIG
        if config.exists():  # a crash can leave half of it, and rocksdict writes it again at each start
            try:
                json.loads(config.read_bytes())
            except ValueError:
                config.unlink()

    def _read_meta(self) -> tuple[int, int, int]:
        """Returns the last flush's `log_offset`, `stamp` and `btree_offset`, and loads the lost ranges into `damage`."""
        try:
            (meta,) = self.get_many([_META_KEY])
            if meta.startswith(FORMAT.to_bytes(2)):
                (lost,) = self.get_many([_LOST_KEY])
                self.damage.add_lost(msgspec.msgpack.decode(lost, type=list[LostRange]))
        except (ReadFailed, msgspec.DecodeError) as error:
            raise EngineDamaged(f"the log position cannot be read: {error}") from error
        if not meta:
            if not self.empty():
                raise ForeignDirectory(f"{self._path} holds a RocksDB of another program")
            return 0, 0, 0
        return self._decode_meta(meta)

    def _decode_meta(self, meta: bytes) -> tuple[int, int, int]:
        if len(meta) < _meta.size:
            raise EngineDamaged(f"the log position in {self._path} is cut short")
        written, log_offset, stamp = _meta.unpack_from(meta)
        if written > FORMAT:
            raise UnknownFormat(f"the storage engine in {self._path}", written, FORMAT)
        return log_offset, stamp, int.from_bytes(meta[_meta.size :], "big")


@contextmanager
def _links_to(path: Path) -> Iterator[str]:
    """Provides a temporary directory with symbolic links to a RocksDB's files, in which to open the database read-only.

    rocksdict would otherwise write its config file into the original. If a failed ingestion has removed an SSTable that the
    manifest lists, the link leads to the flush's own copy (staged_tables.py).
    """
    with TemporaryDirectory(prefix="ringwise-") as directory:
        for file in path.absolute().glob("*"):
            if file.name != _CONFIG:
                Path(directory, file.name).symlink_to(file)
        for name, file in removed_tables(path, _staged_in(path.absolute())).items():
            Path(directory, name).symlink_to(file)
        yield directory


def _staged_in(path: Path) -> list[Path]:
    return list((path / _STAGING).glob("*.sst"))


def _tables_in(path: Path) -> set[str]:
    """Returns the file names of the SSTables that RocksDB's manifest in the directory `path` lists."""
    options = _options(Cache(_SECOND_CACHE_BYTES), _SECOND_FILES_MAX)
    options.set_skip_stats_update_on_db_open(True)  # It would read from the files.
    with _links_to(path) as links, closing(Rdict(links, options, {"default": options}, AccessType.read_only())) as db:
        return {Path(file["name"]).name for file in db.live_files()}


def _options(cache: Cache, open_files_max: int = 0, sizes: LevelSizes | None = None) -> Options:
    table = BlockBasedOptions()
    table.set_bloom_filter(_BLOOM_BITS, False)
    table.set_block_cache(cache)
    table.set_format_version(5)
    table.set_index_type(BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_metadata_block_size(4 * 1024)  # a part that is not in the cache costs as much as a block of records
    table.set_cache_index_and_filter_blocks(True)  # so that the cache limits them, too
    table.set_pin_top_level_index_and_filter(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_block_based_table_factory(table)
    options.set_compression_type(DBCompressionType.lz4())  # Zstandard would double the time of a read
    options.set_writable_file_max_buffer_size(128 * 1024)  # short writes, because they run on the event loop
    if open_files_max:  # for the database, not for a writer of SSTables
        sizes = sizes or level_sizes(0)
        options.set_max_background_jobs(2)
        options.set_ratelimiter(_COMPACTION_BYTES_PER_S, _REFILL_US, 10)
        options.set_max_open_files(open_files_max)
        options.set_target_file_size_base(sizes.file_bytes)
        options.set_max_bytes_for_level_base(sizes.base_bytes)
        options.set_max_compaction_bytes(sizes.compaction_bytes)
        options.set_level_zero_file_num_compaction_trigger(COMPACTION_FILES)
        options.set_level_zero_slowdown_writes_trigger(_NEVER_FILES)
        options.set_level_zero_stop_writes_trigger(_NEVER_FILES)
        options.set_soft_pending_compaction_bytes_limit(0)
        options.set_hard_pending_compaction_bytes_limit(0)
        options.set_max_write_buffer_number(_MEMTABLES_MAX)
        options.set_keep_log_file_num(3)
        options.set_max_log_file_size(1024 * 1024)
        options.set_bytes_per_sync(1024 * 1024)
    return options
