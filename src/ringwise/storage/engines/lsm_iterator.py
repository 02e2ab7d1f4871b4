"""Iterates over RocksDB in a worker, and waits for the disk only without the interpreter lock (B4).

rocksdict's iterators keep that lock while they read, so the event loop would stand still with them. An iterator here goes in
*stretches*: it reads the next blocks of each level into the page cache (sstable.py), and lets RocksDB iterate only over these.

Each stretch sees the database as it is when the stretch begins.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter
from time import monotonic
from typing import Any

from rocksdict import Rdict, ReadOptions

from ringwise.storage.engines.levels import Levels, Table
from ringwise.storage.engines.page_cache import PageCacheWatch
from ringwise.storage.engines.sstable import read_blocks

FIRST_BYTES = 16 * 1024  # of each level, after a jump
GROWTH = 8  # of a stretch that follows upon another
BYTES_MAX = 512 * 1024
KEPT_S = 0.5  # The page cache keeps blocks for at least so long, so the next page of a walk does not read them again.
CALLS = 8  # of the system, at most, for the blocks of one file


class ReadAhead:
    """Reads blocks of one database's SSTables into the page cache, before an iterator needs them."""

    def __init__(self, db: Rdict, page_cache: PageCacheWatch) -> None:
        self.db = db
        self._page_cache = page_cache
        self._listed = -1, Levels(())  # a version, and its SSTables
        # Each file has the keys between which it was last read, and the time until which that counts.
        self._last_read: dict[str, tuple[bytes, bytes | None, float]] = {}

    @property
    def version(self) -> int:
        """Returns a number that changes whenever the database's set of files changes."""
        return self.db.property_int_value("rocksdb.current-super-version-number") or 0

    def read(self, start: bytes, end: bytes, size_bytes: int) -> bytes:
        """Reads about `size_bytes` of each level, from the key `start` on, into the page cache.

        Returns the key, at most `end`, up to which all levels have been read.
        """
        inside: list[bytes] = []
        now_s = monotonic()
        for tables in self.levels().runs:
            for at in range(bisect_left(tables, start, key=attrgetter("last")), len(tables)):
                path = tables[at].path
                first, upto, until_s = self._last_read.get(path, (b"", b"", 0.0))
                if now_s >= until_s or start < first or (upto is not None and start >= upto):
                    inside.append(max(start, tables[at].first) + b"\0")
                    with self._page_cache.in_worker(CALLS):  # else the records that follow would prove a slow disk fast
                        upto = read_blocks(path, start, size_bytes)
                    self._last_read[path] = start, upto, now_s + KEPT_S
                if upto is not None:
                    end = min(end, upto)
                    break
        with suppress(Exception):  # rocksdict's is bare. The iterator reports the damage, if it needs that block
            self.db.get([*inside])  # RocksDB opens the files for this, without the lock
        return end

    def levels(self) -> Levels:
        """Returns the SSTables that the database has now, by level."""
        if (version := self.version) != self._listed[0]:
            path = self.db.path()
            tables = (
                Table(
                    file["start_key"] or b"", file["end_key"] or b"", path + file["name"], file["level"], file["size"]
                )
                for file in self.db.live_files()
            )
            self._listed = version, Levels(tables)
            self._last_read = {}
        return self._listed[1]


class LsmIterator:
    """Iterates over the keys below `end` in ascending order. Call `seek` first.

    `key` returns None at the end of a stretch. `valid` then begins the next stretch, and raises if it meets damage.
    """

    key: Callable[[], bytes]
    value: Callable[[], bytes]
    next: Callable[[], None]

    def __init__(self, ahead: ReadAhead, end: bytes, reads_much: bool = False) -> None:
        """With `reads_much`, each `seek` begins a long stretch, which is cheaper for a caller that reads many rows."""
        self._ahead = ahead
        self._first_bytes = BYTES_MAX // 2 if reads_much else FIRST_BYTES
        self._end = end
        self._from = self._upto = b""  # the stretch
        self._size_bytes = FIRST_BYTES

    def seek(self, key: bytes) -> None:
        if self._from <= key < self._upto:
            self._keys.seek(key)
        else:
            self._begin(key, self._first_bytes)

    def valid(self) -> bool:
        while not self._keys.valid():
            self._keys.status()  # damage looks like the last key
            if self._upto >= self._end:
                return False
            self._begin(self._upto, min(BYTES_MAX, GROWTH * self._size_bytes))
        return True

    def close(self) -> None:
        """Releases RocksDB's iterator, which an error's traceback could keep alive. The database cannot close while it exists."""
        vars(self).clear()

    def _begin(self, start: bytes, size_bytes: int) -> None:
        ahead = self._ahead
        version = -1
        while version != ahead.version:  # else a compaction has ended meanwhile
            version = ahead.version
            upto = ahead.read(start, self._end, size_bytes)
            bounds = ReadOptions()
            bounds.set_iterate_upper_bound(upto)
            bounds.fill_cache(False)  # type: ignore[call-arg]  # clients do not ask for all records of these blocks
            keys: Any = ahead.db.iter(bounds)
        self._keys = keys
        self.key = keys.key
        self.value = keys.value
        self.next = keys.next
        self._bounds = bounds  # the iterator needs it, and does not keep it
        self._from = start
        self._upto = upto
        self._size_bytes = size_bytes
        keys.seek(start)
