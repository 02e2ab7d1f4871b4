"""Gives RocksDB back the SSTables that it has removed after a failed ingestion, although its manifest lists them (S3).

An ingestion links the *staged* files into the database, and then appends an edit to the manifest. If the sync of that edit fails,
RocksDB removes its links (`ExternalSstFileIngestionJob::Cleanup`). But the edit may be in the manifest all the same, and the
database then does not open. So the staged files stay until it is opened again, and take the place of the removed links.

Invariant: a staged file replaces only the very SSTable that it was, which its unique ID proves. So the flush counts as a whole,
as after a crash just behind the ingestion, and an SSTable that is really lost still stops the start.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

from ringwise.storage.disk import sync_path
from ringwise.storage.integrity.manifest import manifest_in, session_ids_in

_TAIL_BYTES = 64 * 1024  # The properties of an SSTable are just before its footer, and are not compressed.


def removed_tables(path: Path, staged: Collection[Path]) -> dict[str, Path]:
    """Finds the SSTables that the RocksDB in `path` lists but lacks, and returns the `staged` file for each, by table name.

    Raises OSError.
    """
    if not staged or not (path / "CURRENT").exists():
        return {}
    listed = session_ids_in(manifest_in(path).read_bytes())
    missing = {name: session_id for name, session_id in listed.items() if not (path / name).exists()}
    tails = {file: _tail_of(file) for file in staged} if missing else {}
    return {name: file for name, session_id in missing.items() for file, tail in tails.items() if session_id in tail}


def restore_tables(path: Path, staged: Collection[Path]) -> None:
    """Moves the `staged` files that the closed RocksDB in `path` needs into it, and deletes the others. Raises OSError."""
    if removed := removed_tables(path, [file for file in staged if file.exists()]):
        for name, file in removed.items():
            file.rename(path / name)
        sync_path(path)
    for file in staged:
        file.unlink(missing_ok=True)


def _tail_of(file: Path) -> bytes:
    with file.open("rb") as stream:
        stream.seek(max(0, stream.seek(0, os.SEEK_END) - _TAIL_BYTES))
        return stream.read()
