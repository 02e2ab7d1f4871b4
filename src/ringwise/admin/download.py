"""Fetches the snapshots that members keep ready (`RW.BACKUP STAGE`), into a directory, a stream or an object store (S8)."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from ringwise.admin.incremental import IncrementalUpload
from ringwise.admin.node_client import CallError, NodeClient
from ringwise.core.cluster.document import Member
from ringwise.storage.backups.backup import (
    begin_snapshot,
    discard_snapshot,
    finish_snapshot,
    make_durable,
    snapshot_name,
)
from ringwise.storage.backups.backup_archive import add_file
from ringwise.storage.backups.snapshot_files import SnapshotFile, copy_file
from ringwise.storage.errors import BackupUnusable

TIMEOUT_S = 30.0
REMIND_S = 60.0  # a member removes a snapshot of which nobody has asked for ten minutes (runtime/jobs.py)

Progress = Callable[[float], None]  # gets the share of a member's bytes that have come


class Download:
    """Fetches the snapshots of one backup from the members. Its methods raise CallError, BackupUnusable and OSError."""

    def __init__(self, backup: str, clients: Mapping[Member, NodeClient]) -> None:
        self._backup = backup
        self._clients = clients
        self._reminded_s = time.monotonic()
        self._snapshots: list[Path] = []  # on this machine; they count after `finish`

    def to_directory(self, member: Member, files: Sequence[SnapshotFile], directory: Path, show: Progress) -> int:
        """Downloads a member's snapshot into the directory, where it becomes valid with `finish`. Returns the size of the
        files that are new since the member's previous snapshot there.
        """
        snapshot, previous = begin_snapshot(directory, self._backup, member.name, member.id)
        try:
            for file, pieces in self._files(member, files, show):
                copy_file(file, pieces(), snapshot, previous)
            new_bytes = make_durable(snapshot, previous)[1]
        except BaseException:
            discard_snapshot(snapshot)
            raise
        self._snapshots.append(snapshot)
        return new_bytes

    def to_stream(self, member: Member, files: Sequence[SnapshotFile], stream: BinaryIO, show: Progress) -> None:
        for file, pieces in self._files(member, files, show):
            add_file(stream, f"{self._backup}/{snapshot_name(member.name, member.id)}", file, pieces())

    def to_store(self, member: Member, files: Sequence[SnapshotFile], upload: IncrementalUpload, show: Progress) -> int:
        """Uploads the files of a member's snapshot that the store lacks, and returns their bytes. Raises StoreError, too."""
        return sum(upload.add(file, pieces) for file, pieces in self._files(member, files, show))

    def finish(self) -> None:
        for snapshot in self._snapshots:
            finish_snapshot(snapshot)
        self._snapshots = []

    def close(self) -> None:
        """Removes the snapshots that `to_directory` has saved, unless `finish` was called."""
        while self._snapshots:
            discard_snapshot(self._snapshots.pop())

    def _files(
        self, member: Member, files: Sequence[SnapshotFile], show: Progress
    ) -> Iterator[tuple[SnapshotFile, Callable[[], Iterator[bytes]]]]:
        total = sum(file.size for file in files)
        done = 0

        def pieces(file: SnapshotFile, before: int) -> Iterator[bytes]:
            offset = 0
            while offset < file.size:
                piece = self._read(self._clients[member], file.name, str(offset))
                if not isinstance(piece, bytes) or not piece:
                    raise BackupUnusable(f"{file.name} ends too early")
                offset += len(piece)
                yield piece
                show((before + offset) / total)
                self._remind()

        for file in files:
            self._remind()
            yield file, partial(pieces, file, done)
            done += file.size

    def _remind(self) -> None:
        """Tells all members once a minute that their snapshots are still needed."""
        if time.monotonic() > self._reminded_s + REMIND_S:
            for client in self._clients.values():
                with suppress(CallError):  # that is reported when its files are asked for
                    client.call("RW.BACKUP", "READ", self._backup, "", "0")
            self._reminded_s = time.monotonic()

    def _read(self, client: NodeClient, name: str, offset: str) -> object:
        return client.call("RW.BACKUP", "READ", self._backup, name, offset, timeout_s=TIMEOUT_S)
