"""Keeps each compaction of RocksDB within the free space of the disk (S12).

levels.py chooses sizes with which that holds by itself. This module deals with the files that break those sizes:

    a flush that would land on a large level    A deletion keeps it in level 0.
    a file that overlaps too much one deeper    A deletion from above makes RocksDB rewrite it as smaller files.
    small files that are far apart              A manual compaction goes in short ranges of keys.
    a level 0 that is too large                 A start shrinks it. If that does not fit either, automatic compactions stay off.

Neither deletion changes a row, because its key does not exist.

RocksDB compacts all of level 0 at once, and rocksdict cannot compact a part. So a start repeats this until the rest fits:

    RocksDB empties the levels 1 and 2 ─▶ it closes ─▶ an edit of the manifest moves the oldest file of level 0 to level 1

On its way into the empty level 2, RocksDB divides that file, and the pieces go on in small compactions. The last file stays in
level 1, so that the rest of level 0 is compacted only with that file.

Invariant: newer rows stay above older ones, because the oldest file of level 0 is newer than all deeper levels. The edit is one
rename. So a crash at any point leaves a whole database with the same rows, and the next start goes on from there.
"""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path
from time import perf_counter, sleep

from rocksdict import CompactOptions, Rdict, WriteOptions

from ringwise.storage.disk import sync_path
from ringwise.storage.engines.levels import LevelSizes
from ringwise.storage.engines.lsm_iterator import ReadAhead
from ringwise.storage.integrity.manifest import manifest_in, with_oldest_in_level_1
from ringwise.storage.volume import free_bytes

ERRORS = "rocksdb.background-errors"
_WAIT_S_MAX, _WAIT_STEP_S = 20.0, 0.01  # A start waits so long for compactions.
_EMPTYING_S_MAX = 120.0
# With so large a base level, RocksDB finds all levels but the last unnecessary, and empties them from level 1 on.
# Level 0 stays as it is: neither its size, nor the number or the age of its files starts a compaction.
_EMPTYING = {
    "max_bytes_for_level_base": str(1 << 50),
    "level0_file_num_compaction_trigger": str(1 << 30),
    "ttl": "0",
    "disable_auto_compactions": "false",
}


class Compactions:
    """The compactions of a RocksDB that was opened without automatic ones. The methods raise rocksdict's bare Exception."""

    def __init__(self, db: Rdict, ahead: ReadAhead, path: Path, sizes: LevelSizes) -> None:
        self._db = db
        self._levels = ahead.levels
        self._path = path
        self._sizes = sizes
        self._are_automatic = False
        self._manual = CompactOptions()
        self._manual.set_exclusive_manual_compaction(False)

    def largest_bytes(self) -> int:
        """Returns the input size of the largest compaction that RocksDB may run next."""
        return self._levels().largest_compaction(self._base_level)

    def start_if_room(self) -> None:
        """Turns RocksDB's automatic compactions on, unless the compaction of level 0 needs more space than the disk has free."""
        if not self._are_automatic and self._top_bytes() <= free_bytes(self._path):
            # Without the second option, which `Options` lacks, the blocks of deleted SSTables would fill the cache.
            self._db.set_options({"disable_auto_compactions": "false", "uncache_aggressiveness": "300"})
            self._are_automatic = True

    def wait(self) -> None:
        """Blocks until no automatic compaction is pending or running, or one has failed, for at most _WAIT_S_MAX."""
        deadline_s = perf_counter() + _WAIT_S_MAX
        while perf_counter() < deadline_s and self._are_automatic and not self._number(ERRORS):
            if not (self._number("rocksdb.compaction-pending") or self._number("rocksdb.num-running-compactions")):
                return
            sleep(_WAIT_STEP_S)

    def compact(self, first: bytes, last: bytes) -> bool:
        """Compacts this range of keys down to the last level. Returns whether that has succeeded."""
        errors = self._number(ERRORS)  # `compact_range` reports none.
        self.divide_wide_tables()
        # RocksDB takes the next file of a level into a compaction, however much of the level below lies in the gap before it.
        # So each call gets a range in which no gap can be large.
        borders = self._levels().borders(first, last, self._sizes.compaction_bytes // 2)
        for start, end in pairwise([first, *borders, last]):
            self._db.compact_range(start, end, self._manual)
            if self._number(ERRORS) > errors:
                return False
        return True

    def divide_wide_tables(self) -> None:
        """Has RocksDB split each SSTable that overlaps so much of the next level that its compaction could fill the disk.

        Such a file comes from an earlier release, or from a flush that has landed in a deep level despite `keep_in_level_0`. It
        stays as it is if the disk lacks the room to rewrite it.
        """
        free = free_bytes(self._path)
        top_bytes = self._top_bytes()
        for table in self._levels().wide_tables(free // 2):
            if top_bytes + table.size_bytes < free and (key := self._delete_absent_key(table.first)):
                self._db.compact_range(key, key, self._manual)

    def keep_in_level_0(self, first: bytes, last: bytes) -> None:
        """Makes the next ingested SSTable, with the keys first..last, land in level 0 if it would overlap too much data lower
        down.

        Directly above a large level, the file's compaction would rewrite that whole level at once. RocksDB puts an ingested
        file above the topmost level with a key in the file's range, so this method deletes an absent key in that range.
        """
        if self._levels().bytes_below(first, last) > self._sizes.compaction_bytes:
            self._delete_absent_key(first)

    def should_shrink_level_0(self) -> bool:
        """Returns whether the disk lacks the room to compact all of level 0 at once, but can compact its files one by one."""
        levels = self._levels()
        free = free_bytes(self._path)
        if self._top_bytes() <= min(free, max(free // 2, self._sizes.room_bytes)):
            return False
        top = levels.in_level(0)
        # A file that a snapshot shares stays on the disk when it is rewritten.
        shared_bytes = sum(table.size_bytes for table in top if Path(table.path).stat().st_nlink > 1)
        step_bytes = max(table.size_bytes for table in top) + self._upper_bytes()
        return shared_bytes + max(step_bytes, self._sizes.compaction_bytes) <= free

    def empty_upper_levels(self) -> bool:
        """Has RocksDB empty the levels 1 and 2, and waits for that. Returns False after an error or a timeout.

        Close the database at once afterwards. Otherwise RocksDB would go on to compact the deeper levels, which may be large.
        """
        if self._upper_bytes():
            self._db.set_options(_EMPTYING)
        deadline_s = perf_counter() + _EMPTYING_S_MAX
        while self._upper_bytes():
            if self._number(ERRORS) or perf_counter() > deadline_s:
                return False
            sleep(_WAIT_STEP_S)
        return True

    def _upper_bytes(self) -> int:
        levels = self._levels()
        return sum(table.size_bytes for level in (1, 2) for table in levels.in_level(level))

    def _delete_absent_key(self, after: bytes) -> bytes | None:
        """Writes a deletion of the smallest key behind `after`, and returns that key. Returns None instead if the key exists."""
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


def lower_oldest_table(path: Path, staging: Path) -> bool:
    """Moves the oldest SSTable of level 0 into the empty level 1 of a closed RocksDB. Returns whether it did. Raises OSError."""
    manifest = manifest_in(path)
    edited = with_oldest_in_level_1(manifest.read_bytes())
    if edited is None:
        return False
    staged = staging / manifest.name
    staged.write_bytes(edited)
    sync_path(staged)
    staged.replace(manifest)
    sync_path(path)
    return True


def unlogged() -> WriteOptions:
    """Returns the options of a write that bypasses RocksDB's own log."""
    options = WriteOptions()
    options.disable_wal = True  # type: ignore[method-assign,assignment]  # the stubs call it a method
    return options
