"""The `btree` engine: LMDB, a copy-on-write B+tree in one memory-mapped file (H. Chu, 2011).

A read follows one path from the root, and mostly needs one page from the disk. A write replaces a whole page. So the commit log
and the memtable collect writes, and a flush brings them here in the order of their keys (engines.py).

LMDB has no checksums, and its keys have at most 511 bytes. So an entry is

    key      the storage key; of a long one the beginning, and a digest of it all
    value    checksum of the key u32 | checksum of what follows u32 | length u32 | the end of a long key | compressed record

A damaged key must not look like an absent one (S4). So a key is absent only if the entries on both sides of its place are intact.
"""

from __future__ import annotations

import mmap
import os
import shutil
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from struct import Struct
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any

import lmdb
from lmdb.verify import VerifyError, verify
from xxhash import xxh3_128_digest, xxh32_intdigest

from ringwise.core.cluster.ring import ALL_SLOTS, SLOTS
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.errors import RecordDamaged
from ringwise.storage.bulk.wanted_rows import WantedRows
from ringwise.storage.disk import sync_path
from ringwise.storage.engine import READ_BYTES, Pairs
from ringwise.storage.engines.compression import Compressor, train
from ringwise.storage.engines.page_cache import PageCacheWatch
from ringwise.storage.errors import BlockDamaged, EngineDamaged, EngineStopped, FlushFailed, ReadFailed, UnknownFormat
from ringwise.storage.integrity.damage import Damage
from ringwise.storage.volume import free_bytes
from ringwise.storage.walks.record_page import RecordPage
from ringwise.storage.walks.walk import Rows, end_key, occupied_ranges, walk_engine

FORMAT = 1
DATA_FILE = "data.mdb"
TRANSACTION_ROWS = 2048  # each may change a page of 4 KiB, which stays in memory until the commit
TRANSACTION_BYTES = 4 * 1024 * 1024
# A transaction of so many rows also ends when it spans so many slots, or it could copy all pages of a small file.
SCATTERED_ROWS = 128
TRANSACTION_SLOTS = SLOTS // 8
TINY_FILE_BYTES = 512 * 1024  # To copy such a file costs less than further commits.
NOW_BYTES_MAX = 16 * 1024  # of an entry that the event loop reads
SHRINK_BYTES_MIN = 1024 * 1024  # of free pages
# Even deletions grow the file by up to three transactions, because LMDB reuses a page only two commits after it was freed.
RESERVE_BYTES_MIN = 4 * TRANSACTION_ROWS * 4096
RESERVE_BYTES_MAX = 1024 * 1024 * 1024
PEAK_SLACK = 1.125  # Pages split now and then, even while the tree has fewer entries than it once had.
MAP_BYTES = 1 << 40
MAP_BYTES_MIN = 16 * 1024 * 1024

_SMALLER = "smaller-"  # the directory in which the file is copied without its free pages
_ROWS_END = b"\xff"  # storage keys begin with a slot below 0x8000
_DICTIONARY_KEY = b"\xffdictionary"  # the prefix of a bucket follows
_META_KEY = b"\xffringwise"
_meta = Struct(">HQ16s")  # format, log offset, and a random name of this state
_peak = Struct(">QQ")  # These leaf pages and entries follow the meta row, unless 0.7.0 has written it.
_head = Struct(">III")
_CHECKED_AT = 8  # in a value
_KEY_BYTES = 480  # of a long key, before its digest


class _TreeDamaged(RecordDamaged):
    """A key or a page of the B-tree is damaged. Writing the record again repairs a damaged value, but not this damage."""


class BtreeEngine:
    """An LMDB in a directory of its own. Methods that `Engine` also has keep the contract given there."""

    def __init__(self, path: Path, read_only: bool = False, damage: Damage | None = None) -> None:
        """Opens or creates the database. Raises EngineDamaged if it does not open, and UnknownFormat if it is too new."""
        self._damage = damage or Damage()
        self._path = path
        self._compressors: defaultdict[bytes, Compressor] = defaultdict(Compressor)  # by the prefix of the bucket
        self.log_offset = 0  # of the log, at the last complete flush
        self._state = b""
        self._peak = 0, 0  # The tree had so many leaf pages and entries when it was fullest.
        self._page_cache = PageCacheWatch()
        self._write_lock = threading.Lock()  # `shrink` replaces the file only between two transactions
        for left in () if read_only else path.glob(_SMALLER + "*"):  # by a crash
            shutil.rmtree(left, ignore_errors=True)
        try:
            # LMDB trusts the structure of its pages, and can crash on damage. A node's start has no time to read them all.
            if read_only and (problems := verify(str(path / DATA_FILE))):  # type: ignore[no-untyped-call]
                raise EngineDamaged(f"{path / DATA_FILE} is damaged: {problems[0]}")
            self._db = _open(path, read_only)
        except (lmdb.Error, VerifyError, OSError) as error:
            raise EngineDamaged(f"the storage engine in {path} does not open: {error}") from error
        try:
            self._check_size(read_only)
            self._read_meta()
        except BaseException as error:
            self._db.close()
            if isinstance(error, ReadFailed):
                raise EngineDamaged(f"the storage engine in {path} does not open: {error}") from error
            raise

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        with self._page_cache.in_worker(len(keys)), self._reading() as entries:
            return [self._record(key, entries.get(key)) for key in keys]

    def get_now(self, key: bytes) -> bytes | None:
        if not self._page_cache.is_warm:
            return None
        began_s = perf_counter()
        short = _short(key)
        try:
            with self._db.begin(buffers=True) as transaction:
                value: Any = transaction.get(short)
                if value is None:
                    return self._record(key, _Entries(transaction.cursor(), _ROWS_END, self._record).get(key))
                return self._record(key, decode_entry(short, value)[1]) if len(value) <= NOW_BYTES_MAX else None
        except lmdb.Error, RecordDamaged, ReadFailed:  # `get_many` reports it
            return None
        finally:
            self._page_cache.read_on_loop(perf_counter() - began_s)

    def scan(self, start: bytes, end: bytes, limit: int) -> Pairs:
        pairs: Pairs = []
        size = 0
        with self._reading(min(end, _ROWS_END)) as entries:
            # Long keys with the same beginning are in the order of their digests.
            entries.seek(start[:_KEY_BYTES])
            while entries.valid() and (
                (len(pairs) < limit and size < READ_BYTES) or entries.key().startswith(pairs[-1][0][:_KEY_BYTES])
            ):
                if (key := entries.key()) >= start:
                    pairs.append((key, self._record(key, entries.content())))
                    size += len(pairs[-1][1])
                entries.next()
        return sorted(pairs)[:limit]

    def rows(
        self,
        live: Collection[bytes],
        start: int,
        end: int,
        limit: int,
        wanted: bytes = b"",
        page: RecordPage | None = None,
    ) -> tuple[Rows, int]:
        with self._reading(end_key(end)) as entries:
            return walk_engine(entries, live, start, end, limit, wanted, page)

    def read_run(self, wanted: WantedRows, start: bytes) -> tuple[Pairs, bytes]:
        with self._reading(wanted.end) as entries:
            return wanted.read_run(entries, start)

    def empty(self) -> bool:
        try:
            return not self.scan(b"", _ROWS_END, 1)
        except ReadFailed:  # damaged rows are rows (S4)
            return False

    def count(self) -> int:
        return self._db.stat()["entries"]

    @property
    def file_bytes(self) -> int:
        """Returns the size of the file, including the free pages that later writes can use."""
        return (self._db.info()["last_pgno"] + 1) * self._db.stat()["psize"]

    def reserve_bytes(self, limit_bytes: int) -> int:
        """Returns the disk space to keep free, so that the file can be copied without its free pages.

        Deletions do not shrink the file, but they lower this reserve, and so let a node with a full disk accept writes again.
        """
        unused_bytes = self.unused_bytes
        return max(0, min(self.file_bytes - unused_bytes, limit_bytes - unused_bytes))

    @property
    def unused_bytes(self) -> int:
        """Returns an estimate of the unused bytes in the file: its free pages, and the gaps that deletions left in leaves."""
        pages = self._db.stat()
        (peak_leaves, peak_entries) = self._peak
        leaves = min(pages["leaf_pages"], peak_leaves * pages["entries"] // max(1, peak_entries))
        used_bytes: int = (pages["branch_pages"] + leaves + pages["overflow_pages"]) * pages["psize"]
        return self.file_bytes - used_bytes

    def write(self, records: Iterable[tuple[bytes, bytes]], log_offset: int) -> None:
        """Writes the rows of a flush durably, and `log_offset` last. The record b"" removes its key. Raises FlushFailed.

        It uses many transactions, because a single one cannot reuse the pages that it frees, and would double the file's size.
        """
        changes: Pairs = []
        size = 0
        is_tiny = self.file_bytes < TINY_FILE_BYTES
        for key, record in records:
            changes.append((key, record and self._compress(key, record)))
            size += len(record)
            is_full = len(changes) >= TRANSACTION_ROWS or size >= TRANSACTION_BYTES
            if is_full or (not is_tiny and _is_scattered(changes)):
                self._commit(changes)
                changes = []
                size = 0
        state = os.urandom(16)
        self._commit([*changes, (_META_KEY, _meta.pack(FORMAT, log_offset, state) + _peak.pack(*self._peak))])
        self._note_peak()
        self.log_offset = log_offset
        self._state = state

    def occupied(
        self, wanted: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b""
    ) -> list[tuple[bytes, bytes]]:
        with self._reading(end.to_bytes(2, "big")) as entries:
            return occupied_ranges(entries, wanted, first, slots)

    def drop(self, void: Sequence[tuple[bytes, bytes]], first: int, end: int, slots: bytes = b"") -> int:
        try:
            ranges = self.occupied(void, first, end, slots)
        except ReadFailed:  # with a damaged key, a range could have rows of other buckets: so this space stays in use
            if slots:  # Their rows have to stay hidden.
                raise
            return 0
        count = len(ranges)
        if end >= ALL_SLOTS and not slots:  # a dictionary has parts of the values, so it goes with the last of them
            ranges += [(_DICTIONARY_KEY + low, _DICTIONARY_KEY + high) for low, high in void]
            for prefix in list(self._compressors):
                if any(low <= prefix < high for low, high in void):
                    del self._compressors[prefix]
        while ranges:
            self._delete_some(ranges)
        return count

    def shrink(self) -> None:
        """Replaces the file by a copy without free pages, if half of it is free and the disk has room.

        Reads and writes go on meanwhile, but a write makes it discard the copy. The old file is closed when its last reader has
        finished. Raises FlushFailed and OSError.
        """
        db = self._db
        pages = self._db.stat()
        used_bytes = (pages["branch_pages"] + pages["leaf_pages"] + pages["overflow_pages"]) * pages["psize"]
        has_room = free_bytes(self._path) > 2 * used_bytes
        if not has_room or self.file_bytes - used_bytes < max(used_bytes, SHRINK_BYTES_MIN):
            return
        with _writing(), TemporaryDirectory(prefix=_SMALLER, dir=self._path) as name:
            with self._write_lock:
                copied = db.info()["last_txnid"]
            db.copy(name, compact=True)
            sync_path(Path(name, DATA_FILE))
            smaller = _open(Path(name), read_only=False)
            with self._write_lock:
                if self._db is db and db.info()["last_txnid"] == copied:
                    Path(name, DATA_FILE).replace(self._path / DATA_FILE)
                    self._db = smaller
                    sync_path(self._path)
                else:
                    smaller.close()

    def begin_snapshot(self, directory: Path, previous: Path | None) -> Callable[[], None]:
        """Pins the present state, and returns a function that copies it to `directory`. Both raise FlushFailed and OSError.

        If nothing was flushed since the snapshot `previous`, the copy is a hard link. Writes go on, but cannot reuse pages.
        """
        name = f"state-{self._state.hex()}"
        db = self._db
        with _writing():
            return partial(self._copy, db, db.begin(), name, directory, previous)

    def _copy(
        self, db: lmdb.Environment, pinned: lmdb.Transaction, name: str, directory: Path, previous: Path | None
    ) -> None:
        with _writing(), pinned:
            directory.mkdir()
            if previous is not None and (previous / name).exists() and (previous / DATA_FILE).exists():
                os.link(previous / DATA_FILE, directory / DATA_FILE)
            else:
                db.copy(str(directory), compact=True, txn=pinned)
        sync_path(directory / DATA_FILE)
        (directory / name).touch()
        sync_path(directory)

    def close(self) -> None:
        self._db.close()

    def _note_peak(self) -> None:
        pages = self._db.stat()
        (leaves, entries) = self._peak
        if pages["entries"] > entries or pages["leaf_pages"] > PEAK_SLACK * leaves:
            self._peak = pages["leaf_pages"], pages["entries"]

    def _record(self, key: bytes, content: bytes) -> bytes:
        return content and self._compressors[key[2 : 2 + BUCKET_BYTES]].decompress(content)

    def _compress(self, key: bytes, record: bytes) -> bytes:
        prefix = key[2 : 2 + BUCKET_BYTES]
        compressor = self._compressors[prefix]
        if (samples := compressor.take_samples()) and (dictionary := train(samples)):
            with self._transaction() as transaction:
                # If there is a damaged one, its records would come out wrong with this one.
                is_first = transaction.put(*encode_entry(_DICTIONARY_KEY + prefix, dictionary), overwrite=False)
            if is_first:
                compressor.use(dictionary)
        return compressor.compress(record)

    def _commit(self, changes: Pairs) -> None:
        with self._transaction() as transaction:
            transaction.cursor().putmulti([encode_entry(key, content) for key, content in changes if content])
            for key, content in changes:
                if not content:
                    transaction.delete(_short(key))

    def _delete_some(self, ranges: Pairs) -> None:
        """Deletes up to TRANSACTION_ROWS entries of the key `ranges` in one transaction, and pops each emptied range."""
        with self._transaction() as transaction:
            cursor = transaction.cursor()
            low, high = ranges[-1]
            cursor.set_range(low)
            for _ in range(TRANSACTION_ROWS):
                if low <= cursor.key() < high:
                    cursor.delete()  # It moves on to the next entry. Behind the last one, the key is empty.
                    continue
                ranges.pop()
                if not ranges:
                    return
                low, high = ranges[-1]
                cursor.set_range(low)

    @contextmanager
    def _transaction(self) -> Iterator[Any]:
        with self._write_lock, _writing():
            try:
                with self._db.begin(write=True) as transaction:
                    yield transaction
            except lmdb.Error as error:
                try:
                    self._db.begin().abort()
                except lmdb.PanicError:  # LMDB could not write its meta page. To close it would unmap what others read.
                    raise EngineStopped(f"the B-tree can be neither read nor written any more: {error}") from error
                raise

    @contextmanager
    def _reading(self, end: bytes = _ROWS_END) -> Iterator[_Entries]:
        try:
            with self._db.begin(buffers=True) as transaction:
                yield _Entries(transaction.cursor(), end, self._record)
        except (lmdb.CorruptedError, lmdb.PageNotFoundError, RecordDamaged) as error:
            if isinstance(error, lmdb.Error | _TreeDamaged):
                self._damage.incurable = f"{self._path / DATA_FILE}: {error}"
            raise BlockDamaged(f"reading from {self._path} failed: {error}") from error
        except lmdb.Error as error:
            raise ReadFailed(f"reading from {self._path} failed: {error}") from error

    def _check_size(self, read_only: bool) -> None:
        """Pads a file that was cut short with zeros, or raises EngineDamaged with `read_only`.

        A read behind the end of a mapped file would kill the process, whereas a read of a zeroed page only raises an error.
        """
        file = self._path / DATA_FILE
        if file.stat().st_size < self.file_bytes:
            if read_only:
                raise EngineDamaged(
                    f"{file} is cut short; if only free pages are missing, a start of its node repairs that"
                )
            os.truncate(file, self.file_bytes)

    def _read_meta(self) -> None:
        with self._reading(_META_KEY) as entries:
            meta = entries.get(_META_KEY) or _meta.pack(FORMAT, 0, b"")
            written, self.log_offset, self._state = _meta.unpack_from(meta)
            if written > FORMAT:
                raise UnknownFormat(f"the storage engine in {self._path}", written, FORMAT)
            if len(meta) >= _meta.size + _peak.size:
                self._peak = _peak.unpack_from(meta, _meta.size)
            self._note_peak()
            entries.seek(_DICTIONARY_KEY)
            while entries.valid():
                with suppress(RecordDamaged):  # the records that need it report the damage
                    self._compressors[entries.key().removeprefix(_DICTIONARY_KEY)].use(entries.content())
                entries.next()


class _Entries:
    """A cursor over the LMDB entries whose keys are below `end`. It verifies their checksums, and raises RecordDamaged."""

    def __init__(self, cursor: Any, end: bytes, record_of: Callable[[bytes, bytes], bytes]) -> None:
        self._cursor = cursor
        self._record_of = record_of  # It returns the record, given a key and its content.
        self._end = end
        self._key = b""  # at the cursor, as LMDB has it; empty outside the entries

    def get(self, key: bytes) -> bytes:
        """Returns the compressed record of the key, or b"" if the key is absent."""
        short = _short(key)
        self.seek(short)
        return self.content() if self._key == short else b""

    def seek(self, key: bytes) -> None:
        cursor = self._cursor
        after = self._arrive(cursor.set_range(key))
        if after != key:
            before = self._arrive(cursor.prev() if after else cursor.last())
            if (before and before >= key) or (after and after < key):
                raise _TreeDamaged("keys of the B-tree are out of order")
            if after:
                cursor.next() if before else cursor.first()
            self._key = after

    def valid(self) -> bool:
        return b"" < self._key < self._end

    def key(self) -> bytes:
        if len(self._key) <= _KEY_BYTES or not self.valid():
            return self._key
        return decode_entry(self._key, self._cursor.value())[0]

    def content(self) -> bytes:
        return decode_entry(self._key, self._cursor.value())[1]

    def value(self) -> bytes:
        """Returns the decompressed record at the cursor. Returns b"" for a damaged record, so that a scan can go on."""
        try:
            return self._record_of(self._key, self.content())
        except RecordDamaged, BlockDamaged:
            return b""

    def next(self) -> None:
        before = self._key
        if b"" < self._arrive(self._cursor.next()) <= before:
            raise _TreeDamaged("keys of the B-tree are out of order")

    def _arrive(self, is_at_entry: bool) -> bytes:
        self._key = b""
        if is_at_entry:
            key, value = self._cursor.item()
            if len(value) < _head.size or _head.unpack_from(value)[0] != xxh32_intdigest(key):
                raise _TreeDamaged("a key of the B-tree does not match its checksum")
            self._key = bytes(key)
        return self._key


def encode_entry(key: bytes, content: bytes) -> tuple[bytes, bytes]:
    """Returns the key and the value under which LMDB stores this content, with checksums. A long key is shortened."""
    short = _short(key)
    key_end = key[_KEY_BYTES:]
    checked = len(key_end).to_bytes(4, "big") + key_end + content
    of_key = xxh32_intdigest(short)
    return short, (of_key << 32 | xxh32_intdigest(checked, of_key)).to_bytes(_CHECKED_AT, "big") + checked


def decode_entry(short: bytes, value: bytes) -> tuple[bytes, bytes]:
    """Returns the full key and the content of an LMDB entry. Raises RecordDamaged if a checksum does not match."""
    if len(value) >= _head.size:
        of_key, of_rest, length = _head.unpack_from(value)
        if of_key == xxh32_intdigest(short) and of_rest == xxh32_intdigest(value[_CHECKED_AT:], of_key):
            content_at = _head.size + length
            return short[:_KEY_BYTES] + value[_head.size : content_at], bytes(value[content_at:])
    raise RecordDamaged("an entry of the B-tree does not match its checksum")


def _open(path: Path, read_only: bool) -> lmdb.Environment:
    """Opens the LMDB with a memory map that is larger than the disk, and takes address space but no memory.

    If address space is short, as under `ulimit -v`, the map gets a quarter of the largest possible size. It gets more if the
    file would otherwise have no room to double.
    """
    wanted = size = max(MAP_BYTES, 2 * shutil.disk_usage(path).total)
    file = path / DATA_FILE
    needed = max(MAP_BYTES_MIN, file.stat().st_size if file.exists() else 0)
    while size > needed and not _can_map(size):
        size //= 2
    return lmdb.open(
        str(path),
        map_size=size if size == wanted else max(needed, size // 4, min(size, 2 * needed)),
        readonly=read_only,
        lock=not read_only,
        readahead=False,  # neighbours in the file are no neighbours in time
    )


def _is_scattered(changes: Pairs) -> bool:
    """Returns whether a transaction's sorted rows span at least TRANSACTION_SLOTS slots, so that it should be committed.

    It checks only at every SCATTERED_ROWS-th row, and returns False in between.
    """
    if len(changes) % SCATTERED_ROWS:
        return False
    return int.from_bytes(changes[-1][0][:2]) - int.from_bytes(changes[0][0][:2]) >= TRANSACTION_SLOTS


def _can_map(size: int) -> bool:
    try:
        mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE, prot=0).close()
    except OSError, OverflowError:
        return False
    return True


def _short(key: bytes) -> bytes:
    return key if len(key) <= _KEY_BYTES else key[:_KEY_BYTES] + xxh3_128_digest(key)


@contextmanager
def _writing() -> Iterator[None]:
    try:
        yield
    except lmdb.MapFullError as error:
        raise EngineStopped("the B-tree has used up its addresses, and needs a higher 'ulimit -v'") from error
    except lmdb.Error as error:
        raise FlushFailed(str(error)) from error
