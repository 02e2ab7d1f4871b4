"""Tells which files of a snapshot have the rows of some sections, and opens the snapshot with only these files (S8).

RocksDB's manifest has the first and the last key of each SSTable. With one more edit, it lists only the SSTables that overlap the
sections, and those with the engine's own keys. Such a database has the same rows in these sections as the whole one.

A *section* is the rows of one bucket in one slot.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, contextmanager
from operator import attrgetter
from pathlib import Path
from tempfile import TemporaryDirectory

from ringwise.core.data.keys import is_btree_row
from ringwise.storage.engine import Engine
from ringwise.storage.engines.engines import BTREE_DIRECTORY, LSM_DIRECTORY
from ringwise.storage.engines.levels import Levels, Table
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.errors import BackupUnusable
from ringwise.storage.integrity.contents import bucket_of
from ringwise.storage.integrity.manifest import manifest_in, tables_in, without_tables
from ringwise.storage.integrity.verification import BLOCK_CACHE_BYTES, PAGE_CACHE_BYTES, open_to_read
from ringwise.storage.key_ranges import behind

_OWN_KEYS = b"\xff"  # The keys that RocksDB needs to open begin with this byte (lsm.py).
_TABLE = ".sst"


def is_large(name: str) -> bool:
    """Returns whether a file of a snapshot is an SSTable or belongs to the B-tree. A restore fetches these only when needed."""
    return name.endswith(_TABLE) or name.startswith(f"{BTREE_DIRECTORY}/")


class EngineFiles:
    """The files of the engines in one snapshot. An instance can be sent to another process."""

    def __init__(self, snapshot: Path, remote_sizes: Mapping[Path, int]) -> None:
        """Lists the snapshot's files. Raises BackupUnusable if an SSTable is missing or has a wrong size.

        `remote_sizes` has the size of each file that is not on this machine yet.
        """
        self._snapshot = snapshot
        try:
            self._manifest = manifest_in(snapshot / LSM_DIRECTORY)
            listed = tables_in(self._manifest.read_bytes())
            sizes = {path: path.stat().st_size for path in snapshot.glob("*/*")}
        except (OSError, ValueError) as error:
            raise BackupUnusable(f"{snapshot} does not open: {error}") from error
        sizes.update(remote_sizes)
        self._btree = [path for path in sizes if path.parent.name == BTREE_DIRECTORY]
        self._tables = listed or []  # If the manifest is not understood, all its SSTables are always needed.
        self._runs = Levels(self._tables).runs
        of_lsm = [path for path in sizes if path.parent.name == LSM_DIRECTORY]
        self._always = [path for path in of_lsm if listed is None or path.suffix != _TABLE]
        self.btree_bytes = sum(sizes[path] for path in self._btree)
        self.lsm_bytes = sum(sizes[path] for path in of_lsm if path.suffix == _TABLE)
        for table in self._tables:
            if sizes.get(self._path_of(table)) != table.size_bytes:
                raise BackupUnusable(f"{self._path_of(table)} is missing, or has not the size that was saved")

    @property
    def paths(self) -> list[Path]:
        """Returns the files that are needed to read all rows."""
        return [*self._always, *map(self._path_of, self._tables), *self._btree]

    def needed_for(self, sections: Collection[bytes]) -> set[Path]:
        """Returns the files that are needed to read these sections."""
        of_lsm = [each for each in sections if not is_btree_row(bucket_of(each))]
        tables = self._overlapping(_OWN_KEYS, _OWN_KEYS * 2)
        if of_lsm:
            tables += self._overlapping(min(of_lsm), behind(max(of_lsm)))
        btree = self._btree if len(of_lsm) < len(sections) else []
        return {*self._always, *map(self._path_of, tables), *btree}

    @contextmanager
    def opened(self, paths: Collection[Path]) -> Iterator[Engine]:
        """Provides a read-only engine on only these files, which `needed_for` has returned. Raises StorageError and OSError."""
        with TemporaryDirectory(prefix="ringwise-") as name:
            directory = Path(name)
            for path in paths:
                link = directory / path.relative_to(self._snapshot)
                link.parent.mkdir(exist_ok=True)
                if path == self._manifest:
                    link.write_bytes(self._manifest_with(paths))
                else:
                    link.symlink_to(path.absolute())
            with closing(_open(directory)) as engine:
                yield engine

    def _manifest_with(self, paths: Collection[Path]) -> bytes:
        """Returns the content of RocksDB's manifest, changed so that it lists only the SSTables that are among `paths`."""
        manifest = self._manifest.read_bytes()
        names = {path.name for path in paths}
        levels = {_number_of(table): table.level for table in self._tables if table.path not in names}
        return without_tables(manifest, levels, max(map(_number_of, self._tables)) + 1) if levels else manifest

    def _overlapping(self, start: bytes, end: bytes) -> list[Table]:
        """Returns the SSTables that may have keys from `start` on and below `end`."""
        tables = []
        for run in self._runs:
            first = bisect_left(run, start, key=attrgetter("last"))
            tables += run[first : bisect_left(run, end, key=attrgetter("first"))]
        return tables

    def _path_of(self, table: Table) -> Path:
        return self._snapshot / LSM_DIRECTORY / table.path


def _number_of(table: Table) -> int:
    return int(table.path.removesuffix(_TABLE))


def _open(directory: Path) -> Engine:
    if (directory / BTREE_DIRECTORY).exists():
        return open_to_read(directory)
    engine = LsmEngine(directory / LSM_DIRECTORY, BLOCK_CACHE_BYTES, read_only=True)
    engine.pages.cache.resize(PAGE_CACHE_BYTES)
    return engine
