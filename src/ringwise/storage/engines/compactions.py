"""Keeps each compaction of RocksDB within the free space of the disk (S12).

levels.py chooses sizes with which that holds by itself. This module deals with the files that break those sizes:

    a flush that would land on a large level    A deletion keeps it in level 0.
    a file that overlaps too much one deeper    A deletion from above makes RocksDB rewrite it as smaller files.
    a level 0 that is too large                 Automatic compactions stay off, because RocksDB would take all of it at once.

None of these deletions changes a row, because its key does not exist.
"""

from __future__ import annotations

from pathlib import Path
from time import perf_counter, sleep

from rocksdict import CompactOptions, Rdict, WriteOptions

from ringwise.storage.engines.levels import LevelSizes
from ringwise.storage.engines.lsm_iterator import ReadAhead
from ringwise.storage.volume import free_bytes

ERRORS = "rocksdb.background-errors"
_WAIT_S_MAX, _WAIT_STEP_S = 20.0, 0.01  # A start waits so long for compactions.


class Compactions:
    """The compactions of one database, which was opened without automatic ones. Methods raise rocksdict's bare Exception."""

    def __init__(self, db: Rdict, ahead: ReadAhead, path: Path, sizes: LevelSizes) -> None:
        self._db = db
        self._levels = ahead.levels
        self._path = path
        self._sizes = sizes
        self._are_automatic = False
        self._manual = CompactOptions()
        self._manual.set_exclusive_manual_compaction(False)

    def largest_bytes(self) -> int:
        """Returns the size of the largest input that one of the next compactions has."""
        return self._levels().largest_compaction(self._base_level)

    def start_if_room(self) -> None:
        """Lets RocksDB compact by itself, unless level 0 is so large that this would fill the disk."""
        if not self._are_automatic and self._top_bytes() <= free_bytes(self._path):
            # Without the second option, which `Options` lacks, the blocks of deleted SSTables would fill the cache.
            self._db.set_options({"disable_auto_compactions": "false", "uncache_aggressiveness": "300"})
            self._are_automatic = True

    def wait(self) -> None:
        """Returns when RocksDB has compacted what it can, or after some seconds."""
        deadline_s = perf_counter() + _WAIT_S_MAX
        while perf_counter() < deadline_s and self._are_automatic and not self._number(ERRORS):
            if not (self._number("rocksdb.compaction-pending") or self._number("rocksdb.num-running-compactions")):
                return
            sleep(_WAIT_STEP_S)

    def compact(self, first: bytes, last: bytes) -> bool:
        """Compacts this range of keys down to the last level. Returns whether that has succeeded."""
        errors = self._number(ERRORS)  # `compact_range` reports none.
        self.divide_wide_tables()
        self._db.compact_range(first, last, self._manual)
        return self._number(ERRORS) == errors

    def divide_wide_tables(self) -> None:
        """Rewrites the files whose compaction into the next level could fill the disk.

        An earlier release makes such files, and so does a flush if a compaction outruns its `keep_in_level_0`.
        A compaction into their own level ends each new file before it overlaps too much. A deletion from above causes one.
        """
        free, top_bytes = free_bytes(self._path), self._top_bytes()
        for table in self._levels().wide_tables(free // 2):
            if top_bytes + table.size_bytes < free and (key := self._delete_absent_key(table.first)):
                self._db.compact_range(key, key, self._manual)

    def keep_in_level_0(self, first: bytes, last: bytes) -> None:
        """Prevents that a new file lands directly on a large level, all of which its compaction would then rewrite at once.

        RocksDB puts a file above the highest level that has a key in its range.
        """
        if self._levels().bytes_below(first, last) > self._sizes.compaction_bytes:
            self._delete_absent_key(first)

    def _delete_absent_key(self, after: bytes) -> bytes | None:
        """Deletes the very next key if that does not exist. Returns the key of this deletion."""
        absent = after + b"\0"
        if self._db.get([absent]) != [None]:
            return None
        self._db.delete(absent, unlogged())
        return absent

    def _top_bytes(self) -> int:
        return self._levels().top_compaction(self._base_level)

    @property
    def _base_level(self) -> int:
        return self._number("rocksdb.base-level")

    def _number(self, name: str) -> int:
        return self._db.property_int_value(name) or 0


def unlogged() -> WriteOptions:
    """Returns the options of a write that bypasses RocksDB's own log."""
    options = WriteOptions()
    options.disable_wal = True  # type: ignore[method-assign,assignment]  # the stubs call it a method
    return options
