"""Makes a snapshot of a running RocksDB from hard links.

RocksDB's own checkpoint does the same, but rocksdict holds the interpreter lock during all of its syncs.

The manifest lists the SSTables, and RocksDB deletes one only after it has appended an edit that takes it off that list. So while
the manifest stays the same, all of its files exist.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

from ringwise.storage.disk import sync_path

_CURRENT = "CURRENT"  # This file has the name of the manifest.
_NO_LINKS = {errno.EXDEV, errno.ENOTSUP, errno.EPERM}


def link_snapshot(source: Path, directory: Path, tables_in: Callable[[Path], Collection[str]]) -> None:
    """Creates `directory` as a durable copy of the rows that the RocksDB in `source` has flushed. Raises OSError.

    Compactions may run meanwhile. `tables_in` returns the names of the SSTables that the manifest in a directory lists.
    """
    directory.mkdir()
    manifest = None
    while manifest != (latest := _manifest_of(source)):
        manifest = latest
        for table in source.glob("*.sst"):
            with suppress(FileNotFoundError):  # It was compacted.
                _share(table, directory / table.name)
    name, content = latest
    (directory / name).write_bytes(content)
    (directory / _CURRENT).write_text(f"{name}\n")
    listed = tables_in(directory)
    for table in directory.glob("*.sst"):
        if table.name not in listed:  # A compaction has replaced it, or is still writing it.
            table.unlink()
        elif table.stat().st_nlink == 1:  # It may be a copy.
            sync_path(table)
    for path in (directory / name, directory / _CURRENT, directory):
        sync_path(path)


def _manifest_of(source: Path) -> tuple[str, bytes]:
    """Returns the file name and the content of the current manifest of the RocksDB in the directory `source`."""
    while True:
        name = (source / _CURRENT).read_text().strip()
        try:
            return name, (source / name).read_bytes()
        except FileNotFoundError:
            if (source / _CURRENT).read_text().strip() == name:  # Otherwise RocksDB has just begun a new one.
                raise


def _share(table: Path, target: Path) -> None:
    """Makes `target` a hard link to the SSTable, or else a copy. An existing target of the same size stays."""
    if target.exists() and target.stat().st_size == table.stat().st_size:
        return
    target.unlink(missing_ok=True)
    try:
        os.link(table, target)
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        shutil.copyfile(table, target)
