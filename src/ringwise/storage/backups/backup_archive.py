"""A backup as one stream (S8): a tar file with the directory of the backup in it."""

from __future__ import annotations

import io
import shutil
import tarfile
import time
import zlib
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO

from ringwise.storage.backups.backup import BACKUP_NAME, MANIFEST, SNAPSHOT_NAME
from ringwise.storage.backups.snapshot_files import FILE_NAME, SnapshotFile, checked
from ringwise.storage.errors import BackupUnusable


def add_file(stream: BinaryIO, snapshot: str, file: SnapshotFile, pieces: Iterable[bytes]) -> None:
    """`snapshot`: its path in the archive. Raises OSError and BackupUnusable."""
    entry = tarfile.TarInfo(f"{snapshot}/{file.name}")
    entry.size, entry.mode, entry.mtime = file.size, 0o600, int(time.time())
    stream.write(entry.tobuf())
    stream.writelines(checked(file, pieces))
    stream.write(bytes(-file.size % tarfile.BLOCKSIZE))


def end_archive(stream: BinaryIO) -> None:
    stream.write(bytes(2 * tarfile.BLOCKSIZE))
    stream.flush()


def first_snapshot(head: bytes) -> str:
    """The name of a snapshot in the archive that begins with these bytes. Raises BackupUnusable."""
    try:
        with tarfile.open(fileobj=io.BytesIO(head), mode="r|") as archive:
            entry = archive.next()
    except tarfile.TarError as error:
        raise BackupUnusable(f"it is no archive of a backup ({error})") from error
    return entry.name.partition("/")[2].partition("/")[0] if entry else ""


def unpack(stream: BinaryIO, directory: Path, *, only_manifests: bool = False) -> None:
    """Takes only the files of snapshots, also from a compressed archive. Raises BackupUnusable and OSError.

    With `only_manifests`, it seeks past the other files.
    """
    try:
        with tarfile.open(fileobj=stream, mode="r:" if only_manifests else "r|*") as archive:
            for entry in archive:
                if entry.isdir():
                    continue
                backup, _, rest = entry.name.removeprefix("./").partition("/")
                snapshot, _, name = rest.partition("/")
                is_known = BACKUP_NAME.fullmatch(backup) and SNAPSHOT_NAME.fullmatch(snapshot)
                content = archive.extractfile(entry) if entry.isfile() else None
                if content is None or not (is_known and FILE_NAME.fullmatch(name)):
                    raise BackupUnusable(f"the archive has {entry.name!r}, which is no file of a backup")
                if only_manifests and name != MANIFEST:
                    continue
                target = directory / backup / snapshot / name
                target.parent.mkdir(parents=True, exist_ok=True)
                with target.open("wb") as file:
                    shutil.copyfileobj(content, file)
    except (tarfile.TarError, EOFError, zlib.error) as error:
        raise BackupUnusable(f"this is no whole archive of 'ringwise backup -' ({error})") from error
