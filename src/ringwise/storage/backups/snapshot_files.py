"""Copies a snapshot to where no hard link leads: to another file system, or to another machine (S8).

Each file has a digest. It shows damage on the way, and tells whether the last backup has the same file, which is then shared.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from xxhash import xxh3_128

from ringwise.storage.errors import BackupUnusable

PIECE_BYTES = 1024 * 1024  # a reply of this size holds the event loop for less than a millisecond
FILE_NAME = re.compile(r"([\w-]+/)?\w[\w.-]*", re.ASCII)  # nothing that leads out of the snapshot


class SnapshotFile(NamedTuple):
    name: str  # within the snapshot
    size: int
    digest: str


def files_in(snapshot: Path) -> list[Path]:
    """Returns a snapshot's files in the order in which to copy them: the manifest last, so that a copy with it is whole."""
    return sorted(filter(Path.is_file, snapshot.rglob("*")), key=lambda path: (path.parent == snapshot, path))


def describe(snapshot: Path, path: Path) -> SnapshotFile:
    """Reads a file of a snapshot, and returns its name, size and digest. Raises OSError."""
    digest = xxh3_128()
    for piece in pieces_of(path):
        digest.update(piece)
    return SnapshotFile(path.relative_to(snapshot).as_posix(), path.stat().st_size, digest.hexdigest())


def pieces_of(path: Path) -> Iterator[bytes]:
    with path.open("rb") as stream:
        while piece := stream.read(PIECE_BYTES):
            yield piece


def pieces_between(path: Path, start: int, end: int) -> Iterator[bytes]:
    """Yields the bytes of a file between two offsets."""
    with path.open("rb") as stream:
        for offset in range(start, end, PIECE_BYTES):
            yield os.pread(stream.fileno(), min(PIECE_BYTES, end - offset), offset)


def piece_at(path: Path, offset: int) -> bytes:
    with path.open("rb") as stream:
        return os.pread(stream.fileno(), PIECE_BYTES, offset)


def checked(file: SnapshotFile, pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the pieces of a file. After the last piece, it raises BackupUnusable if they do not have the file's digest."""
    digest = xxh3_128()
    for piece in pieces:
        digest.update(piece)
        yield piece
    if digest.hexdigest() != file.digest:
        raise BackupUnusable(f"{file.name} was damaged while it was copied")


def copy_file(file: SnapshotFile, pieces: Iterable[bytes], snapshot: Path, previous: Path | None) -> None:
    """Writes `pieces` as a file of `snapshot`, and checks their digest. Raises OSError and BackupUnusable.

    If the snapshot `previous` has an equal file, a hard link to it is tried first, and `pieces` is then not read.
    """
    if not FILE_NAME.fullmatch(file.name):
        raise BackupUnusable(f"{file.name!r} is no file of a snapshot")
    target = snapshot / file.name
    target.parent.mkdir(exist_ok=True)
    if previous is not None:
        earlier = previous / file.name
        with suppress(OSError):  # there is no such file, or this file system has no hard links: it is copied
            if earlier.stat().st_size == file.size and describe(previous, earlier) == file:
                os.link(earlier, target)
                return
    with target.open("xb") as stream:
        stream.writelines(checked(file, pieces))


def can_link(source: Path, directory: Path) -> bool:
    """Returns whether `source` can be hard-linked into `directory`. It tries, since two mounts of one file system may refuse."""
    link = directory / "link"
    try:
        os.link(source, link)
    except OSError:
        return False
    link.unlink()
    return True
