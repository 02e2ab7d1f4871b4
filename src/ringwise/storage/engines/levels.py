"""Fits the levels of RocksDB to the free space that a compaction may use (S12).

A compaction frees its input only when all of its output is written. Its input is one of these:

    all of level 0, and the base level below it      level 0 is compacted when it is as large as the base level should be
    a few files, and what they overlap one deeper    RocksDB ends a file before it overlaps more than `compaction_bytes`

Each gets half of the room, because the input of one compaction may stay on the disk until the next one has ended. That happens
if a read or a waiting compaction still refers to it.

Files of a flush, of an earlier release or of a larger reserve can exceed these sizes. `largest_compaction` finds that out.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import NamedTuple

MEBIBYTE = 1024 * 1024
FILE_BYTES_MAX = 64 * MEBIBYTE
# So many files in level 0 start a compaction. With more, it rewrites fewer bytes, but a read has to ask the filter of each file.
COMPACTION_FILES = 8
_FILES_OF_A_COMPACTION = 25  # This is RocksDB's default for the levels below level 0.
_FITTED_FILES_OF_A_COMPACTION = 12  # A file overlaps about ten in the next level.
_BASE_BYTES_MIN = 32 * MEBIBYTE


class Table(NamedTuple):
    """An SSTable, with its first and last key."""

    first: bytes
    last: bytes
    path: str
    level: int
    size_bytes: int


class LevelSizes(NamedTuple):
    base_bytes: int  # the target size of the first level below level 0
    file_bytes: int  # the size of each file that a compaction writes
    compaction_bytes: int  # the largest input of a compaction below level 0
    room_bytes: int  # The largest compaction needs so much free space.


def level_sizes(memtable_bytes: int, room_bytes: int | None = None) -> LevelSizes:
    """Returns the sizes that suit flushes of `memtable_bytes`, or smaller ones if a compaction may use only `room_bytes`."""
    # As large as the files of level 0 together, or each compaction of them would rewrite many times their size.
    base_bytes = max(_BASE_BYTES_MIN, COMPACTION_FILES // 2 * memtable_bytes)
    file_bytes = min(FILE_BYTES_MAX, base_bytes // 2)
    compaction_bytes = _FILES_OF_A_COMPACTION * file_bytes
    needed_bytes = max(COMPACTION_FILES * memtable_bytes + base_bytes, compaction_bytes)
    if room_bytes is None or room_bytes >= needed_bytes:
        return LevelSizes(base_bytes, file_bytes, compaction_bytes, needed_bytes)
    # A manual compaction may take twice `compaction_bytes`. Level 0 and the base level each overshoot by a flush.
    compaction_bytes = min(compaction_bytes, room_bytes // 5)
    file_bytes = min(file_bytes, compaction_bytes // _FITTED_FILES_OF_A_COMPACTION)
    return LevelSizes(min(base_bytes, room_bytes // 6), file_bytes, compaction_bytes, room_bytes)


class Levels:
    """The SSTables of a RocksDB at one moment. The *base level* is the first level below level 0 that is in use."""

    def __init__(self, tables: Iterable[Table]) -> None:
        self._levels: dict[int, list[Table]] = {}
        for table in sorted(tables):
            self._levels.setdefault(table.level, []).append(table)
        self._top = self._levels.pop(0, [])
        # The tables of a run do not overlap. Each table of level 0 is a run, and so is each further level.
        self.runs = [*([table] for table in self._top), *self._levels.values()]

    def in_level(self, level: int) -> list[Table]:
        return self._levels.get(level, []) if level else self._top

    def top_compaction(self, base_level: int) -> int:
        """Returns the size in bytes of the input of the next compaction of level 0."""
        return _size_of(self._top) + _size_of(self._levels.get(base_level, ())) if self._top else 0

    def largest_compaction(self, base_level: int) -> int:
        """Returns the input size in bytes of the largest compaction that RocksDB could run next."""
        deeper = (self._input_bytes(table) for tables in self._levels.values() for table in tables)
        return max(self.top_compaction(base_level), max(deeper, default=0))

    def wide_tables(self, limit_bytes: int) -> list[Table]:
        """Returns the SSTables below level 0 that overlap several deeper files, and with them exceed `limit_bytes`."""
        return [
            table
            for tables in self._levels.values()
            for table in tables
            if self._input_bytes(table) > limit_bytes
            and len(self._overlap(table.level + 1, table.first, table.last)) > 1
        ]

    def bytes_below(self, first: bytes, last: bytes) -> int:
        """Returns the size of the SSTables that a newly ingested file with the keys first..last would overlap one level deeper.

        RocksDB puts it just above the topmost level with keys in its range. If that is level 0, or there is none, the result is
        0.
        """
        if any(table.first <= last and first <= table.last for table in self._top):
            return 0
        overlaps = (_size_of(self._overlap(level, first, last)) for level in sorted(self._levels))
        return next(filter(None, overlaps), 0)

    def borders(self, first: bytes, last: bytes, part_bytes: int) -> list[bytes]:
        """Returns ascending keys that divide first..last into parts with about `part_bytes` of SSTables below level 0 each."""
        tables = sorted(table for level in self._levels for table in self._overlap(level, first, last))
        borders = []
        size_bytes = 0
        for table in tables:
            if size_bytes >= part_bytes and table.first > first:
                borders.append(table.first)
                size_bytes = 0
            size_bytes += table.size_bytes
        return borders

    def _input_bytes(self, table: Table) -> int:
        return table.size_bytes + _size_of(self._overlap(table.level + 1, table.first, table.last))

    def _overlap(self, level: int, first: bytes, last: bytes) -> list[Table]:
        tables = self._levels.get(level, [])
        begin = bisect_left(tables, first, key=attrgetter("last"))
        end = bisect_right(tables, last, key=attrgetter("first"))
        return tables[begin:end]


def _size_of(tables: Sequence[Table]) -> int:
    return sum(table.size_bytes for table in tables)
