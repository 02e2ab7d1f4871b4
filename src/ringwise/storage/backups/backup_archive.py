"""Writes and reads a backup as one stream (S8), which is a tar file with the directory of the backup in it."""

from __future__ import annotations

import io
import shutil
import tarfile
import time
import zlib
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import BinaryIO, Literal

from ringwise.storage.backups.backup import BACKUP_NAME, SNAPSHOT_NAME
from ringwise.storage.backups.engine_files import is_large
from ringwise.storage.backups.fetched_files import RemoteFile
from ringwise.storage.backups.snapshot_files import FILE_NAME, SnapshotFile, checked
from ringwise.storage.errors import BackupUnusable

NAME_LENGTH_MAX = 255  # The path of a backup's file has less than 200 characters.
HEADER_BYTES_MAX = 64 * 1024  # An extended header has a long name, and whatever attributes a tar program adds.
_EXTENDED = (
    tarfile.GNUTYPE_LONGNAME,
    tarfile.GNUTYPE_LONGLINK,
    tarfile.XHDTYPE,
    tarfile.XGLTYPE,
    tarfile.SOLARIS_XHDTYPE,
)


class _Entry(tarfile.TarInfo):
    """An entry of an archive that is read. It raises BackupUnusable for a name or a header that is too long."""

    def _proc_member(self, archive: tarfile.TarFile) -> tarfile.TarInfo:
        """Checks the sizes of an entry's header and name. Without this hook, tarfile would load a header of any size."""
        if self.type in _EXTENDED and self.size > HEADER_BYTES_MAX:
            raise BackupUnusable(
                f"the archive has a name or header of {self.size:,} bytes; the limit is {HEADER_BYTES_MAX:,}"
            )
        entry: tarfile.TarInfo = super()._proc_member(archive)  # type: ignore[misc]
        if len(entry.name) > NAME_LENGTH_MAX:
            raise BackupUnusable(
                f"the archive has a name of {len(entry.name):,} characters; the limit is {NAME_LENGTH_MAX}"
            )
        return entry


def add_file(stream: BinaryIO, snapshot: str, file: SnapshotFile, pieces: Iterable[bytes]) -> None:
    """Writes a file of a snapshot into the archive. Raises BackupUnusable if its `pieces` are damaged, and OSError."""
    entry = tarfile.TarInfo(f"{snapshot}/{file.name}")
    entry.size = file.size
    entry.mode = 0o600
    entry.mtime = int(time.time())
    stream.write(entry.tobuf())
    stream.writelines(checked(file, pieces))
    stream.write(bytes(-file.size % tarfile.BLOCKSIZE))


def end_archive(stream: BinaryIO) -> None:
    stream.write(bytes(2 * tarfile.BLOCKSIZE))
    stream.flush()


def first_snapshot(head: bytes) -> str:
    """Returns the first snapshot's name in the archive that begins with `head`, or "" if it is empty. Raises BackupUnusable."""
    try:
        with tarfile.open(fileobj=io.BytesIO(head), mode="r|", tarinfo=_Entry) as archive:
            entry = archive.next()
    except tarfile.TarError as error:
        raise BackupUnusable(f"it is no archive of a backup ({error})") from error
    return entry.name.partition("/")[2].partition("/")[0] if entry else ""


def unpack(stream: BinaryIO, directory: Path) -> None:
    """Puts all files of an archive into the directory. The archive may be compressed. Raises BackupUnusable and OSError."""
    _unpack(stream, directory, "r|*", lambda _: False)


def unpack_small_files(
    stream: BinaryIO, directory: Path, read: Callable[[int, int], Iterable[bytes]]
) -> dict[Path, RemoteFile]:
    """Unpacks an uncompressed archive without its large files. Raises BackupUnusable and OSError.

    Returns each skipped file by the path that it would have. `read` yields the archive's bytes between two offsets.
    """
    skipped = _unpack(stream, directory, "r:", is_large)
    return {
        path: RemoteFile(entry.size, partial(read, entry.offset_data, entry.offset_data + entry.size))
        for path, entry in skipped.items()
    }


def is_uncompressed(path: Path) -> bool:
    """Returns whether the path is a regular file that begins as a plain tar archive. Raises BackupUnusable and OSError."""
    if not path.is_file():
        return False
    try:
        tarfile.open(path, "r:", tarinfo=_Entry).close()
    except tarfile.TarError:
        return False
    return True


def _unpack(
    stream: BinaryIO, directory: Path, mode: Literal["r|*", "r:"], skips: Callable[[str], bool]
) -> dict[Path, tarfile.TarInfo]:
    """Unpacks an archive, except the files for whose names `skips` returns true. Returns their entries, by target path.

    Raises BackupUnusable if the archive is damaged, or has a file that belongs to no snapshot.
    """
    skipped = {}
    try:
        # With `stream`, tarfile keeps no list of the entries. Its type stubs lack that option.
        with tarfile.open(fileobj=stream, mode=mode, tarinfo=_Entry, stream=True) as archive:  # type: ignore[call-overload]
            for entry in archive:
                if entry.isdir():
                    continue
                backup, _, rest = entry.name.removeprefix("./").partition("/")
                snapshot, _, name = rest.partition("/")
                is_known = BACKUP_NAME.fullmatch(backup) and SNAPSHOT_NAME.fullmatch(snapshot)
                content = archive.extractfile(entry) if entry.isfile() else None
                if content is None or not (is_known and FILE_NAME.fullmatch(name)):
                    raise BackupUnusable(f"the archive has {entry.name!r}, which is no file of a backup")
                target = directory / backup / snapshot / name
                target.parent.mkdir(parents=True, exist_ok=True)
                if skips(name) and not entry.issparse():
                    skipped[target] = entry
                    continue
                with target.open("wb") as file:
                    shutil.copyfileobj(content, file)
    except (tarfile.TarError, EOFError, zlib.error, RecursionError) as error:
        raise BackupUnusable(f"this is no whole archive of 'ringwise backup -' ({error})") from error
    return skipped
