"""Takes damaged SSTables out of RocksDB, and keeps all of their rows that can be read (S4).

RocksDB cannot compact a damaged file away. And without the file, lower levels would show the older values and the deleted keys
that it has hidden. So:

    1. a *copy* of the database: hard links, and a manifest without the damaged files
    2. both are read over the range of these files, and the copy ingests each difference
    3. where the original cannot be read, the copy keeps only the rows that the original confirms: that range is lost (damage.py)
    4. the files of the copy are linked into the original's directory, and CURRENT names its manifest

Invariant: only the last rename changes the original. So a crash leaves either the damaged database, or the salvaged one with its
lost ranges. The original serves reads meanwhile, and takes no flush.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from itertools import chain
from pathlib import Path

from rocksdict import IngestExternalFileOptions, Options, Rdict, SstFileWriter

from ringwise.core.local.lost_range import LostRange
from ringwise.storage.disk import sync_path
from ringwise.storage.engine import SUMMARY_KEYS
from ringwise.storage.engines.lsm_iterator import LsmIterator, ReadAhead
from ringwise.storage.engines.page_cache import PageCacheWatch
from ringwise.storage.integrity.damage import damaged_tables, is_corruption
from ringwise.storage.integrity.manifest import check_manifest, manifest_in, without_tables

ALL_SUMMARIES = LostRange(SUMMARY_KEYS + b"\0", b"\xff\0")
_FILE_BYTES = 64 * 1024 * 1024
_NUMBERS_AHEAD = 100_000  # of the copy's files: the original may still compact, and must not use the same numbers
_PREFIX_BYTES = 16  # of a key, which tell it from nearly all others

Row = tuple[bytes, bytes]  # b"" removes the key


class Salvage:
    """One attempt at a salvage. The methods raise OSError, EngineDamaged, and the bare Exception of rocksdict."""

    def __init__(self, original: Rdict, path: Path, directory: Path, options: Options) -> None:
        """The original is in `path`. The copy is made in `directory`, which the caller removes."""
        self.lost: list[LostRange] = []
        self._original = original
        self._path = path
        self._directory = directory
        self._options = options

    def prepare(self, tables: frozenset[int], meta: Callable[[list[LostRange]], Mapping[bytes, bytes]]) -> None:
        """Makes the copy without the SSTables whose numbers are in `tables`, and without any others that prove damaged.

        `meta` gets the lost ranges, and returns rows of metadata to add to the copy.
        """
        while True:
            try:
                self._make_copy(tables, meta)
                return
            except Exception as error:
                if damaged_tables(error) <= tables:
                    raise
                tables |= damaged_tables(error)

    def install(self) -> None:
        """Puts the copy in the place of the closed original. RocksDB later deletes the files that the copy does not use."""
        for file in (*self._directory.glob("*.sst"), manifest_in(self._directory)):
            target = self._path / file.name
            if not (target.exists() and target.samefile(file)):
                os.link(file, target)
        sync_path(self._path)
        (self._directory / "CURRENT").replace(self._path / "CURRENT")
        sync_path(self._path)

    def _make_copy(self, tables: frozenset[int], meta: Callable[[list[LostRange]], Mapping[bytes, bytes]]) -> None:
        self.lost = []
        spans = self._link_without(tables)
        with closing(Rdict(str(self._directory), self._options, {"default": self._options})) as copy:
            files = self._write("rows", chain.from_iterable(self._differences(copy, *span) for span in spans))
            files += self._write("meta", sorted(meta(self.lost).items()))
            moving = IngestExternalFileOptions()
            moving.set_move_files(True)
            copy.ingest_external_file(files, moving)
            if any(each.end > SUMMARY_KEYS for each in self.lost):  # they are made anew, so none must be left over
                copy.delete_range(*ALL_SUMMARIES)
                copy.flush()

    def _link_without(self, tables: frozenset[int]) -> list[tuple[bytes, bytes]]:
        """Links the original's files into the copy, except `tables`. Returns the disjoint key ranges that these span."""
        manifest = b""
        while manifest != (latest := (source := manifest_in(self._path)).read_bytes()):  # a compaction has ended
            manifest = latest
            shutil.rmtree(self._directory, ignore_errors=True)
            self._directory.mkdir()
            live = {int(Path(each["name"]).stem): each for each in self._original.live_files()}
            for file in self._path.glob("*.sst"):
                with suppress(FileNotFoundError):  # it was compacted; if the copy needs it, it does not open
                    os.link(file, self._directory / file.name)
        check_manifest(source)
        levels = {number: live[number]["level"] for number in tables & live.keys()}
        next_number = max(int(file.stem) for file in self._path.glob("[0-9]*")) + _NUMBERS_AHEAD
        (self._directory / source.name).write_bytes(without_tables(manifest, levels, next_number))
        (self._directory / "CURRENT").write_text(f"{source.name}\n")
        spans: list[tuple[bytes, bytes]] = []
        for first, last in sorted((live[number]["start_key"], live[number]["end_key"]) for number in levels):
            start = max(first, spans[-1][1]) if spans else first
            end = min(last + b"\0", ALL_SUMMARIES.end)
            if start < end:
                spans.append((start, end))
        return spans

    def _differences(self, copy: Rdict, start: bytes, end: bytes) -> Iterator[Row]:
        """Yields the rows that make the copy equal to the original from `start` up to `end`."""
        originals = self._readable_rows(start, end)
        behind_all = (end, b"")
        original = next(originals, behind_all)
        for key, value in chain(_rows(copy, start, end), [behind_all]):
            while original[0] < key:
                yield original
                original = next(originals, behind_all)
            if original[0] == key:
                right = original[1]
                original = next(originals, behind_all)
            else:
                right = self._look_up(key) if any(each.covers(key) for each in self.lost) else b""
            if right != value:
                yield key, right

    def _look_up(self, key: bytes) -> bytes:
        """Returns the original's value for a key in a lost range, or b"" if the key is absent or cannot be read.

        The read needs no damaged block if a newer SSTable has the key, or if the damaged file's Bloom filter rules it out.
        """
        try:
            (value,) = self._original.get([key]) or []
        except Exception as error:
            if not is_corruption(error):
                raise
            return b""
        return value or b""

    def _readable_rows(self, start: bytes, end: bytes) -> Iterator[Row]:
        """Yields the original's readable rows, and adds each unreadable range to `lost` before it yields the next row."""
        while start < end:
            try:
                for row in _rows(self._original, start, end):
                    yield row
                    start = row[0] + b"\0"
                return
            except Exception as error:
                if not is_corruption(error):
                    raise
            self.lost.append(LostRange(start, self._end_of_damage(start, end)))
            start = self.lost[-1].end

    def _end_of_damage(self, start: bytes, end: bytes) -> bytes:
        """Returns the first key behind `start` from which the original can be read again, or `end`, by an exponential search."""
        low, last = (int.from_bytes(key[:_PREFIX_BYTES].ljust(_PREFIX_BYTES, b"\0")) for key in (start, end))
        high = last
        step = 1
        while low + 1 < high:
            middle = min(low + step, (low + high) // 2)
            if self._can_read(middle.to_bytes(_PREFIX_BYTES), end):
                high = middle
            else:
                low = middle
                step = 2 * step
        return end if high == last else high.to_bytes(_PREFIX_BYTES)

    def _can_read(self, start: bytes, end: bytes) -> bool:
        try:
            next(_rows(self._original, start, end), None)
        except Exception as error:
            if not is_corruption(error):
                raise
            return False
        return True

    def _write(self, name: str, rows: Iterable[Row]) -> list[str]:
        """Writes the ascending rows to new SSTables, and returns their paths."""
        files: list[str] = []
        rows = iter(rows)
        for first in rows:
            files.append(str(self._directory / f"{name}-{len(files)}"))
            writer = SstFileWriter(self._options)
            writer.open(files[-1])
            for key, value in chain([first], rows):
                if value:
                    writer[key] = value
                else:
                    del writer[key]
                if writer.file_size() >= _FILE_BYTES:
                    break
            sync_path(Path(files[-1]))  # `finish` would do that with the interpreter lock
            writer.finish()
        return files


def _rows(db: Rdict, start: bytes, end: bytes) -> Iterator[Row]:
    with closing(LsmIterator(ReadAhead(db, PageCacheWatch()), end)) as keys:
        keys.seek(start)
        while keys.valid():
            yield keys.key(), keys.value()
            keys.next()
