"""Backups in S3 that share their unchanged files, as those in a directory do (S8).

    s3://bucket/prefix/20261225-040618.123.files            The file list names all objects of the backup. It is written first.
                       files/9c1e….20261224-035001.007      A file is stored under its digest and the backup that uploaded it.
                       20261225-040618.123.json             The summary is written last. It has `.partial` as an archive does.

Any number of backups and prunings may run at once, and may be killed at any step. They take no lock, and compare no clocks.
The store must only show each write and deletion to all later requests, as S3 does.

Invariants
- A backup counts while it has both its file list and its summary. So one deletion removes it, or aborts it if it still runs.
- A backup takes over an object only from the file list of an earlier name, and only if that list still exists after its own
  is written. So an object that no file list names is never named again: a file that is needed again gets a new object.
- A pruning lists the objects before it reads the file lists, and begins again if one of these vanishes. A listing goes by name,
  so it shows the list that took an object over, or the one that had it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec

from ringwise.admin.object_store import REQUESTS_AT_ONCE, ObjectMissing, ObjectStore, StoreError
from ringwise.core.data.record import CHECKSUM_BYTES, UNDECODABLE, with_checksum
from ringwise.storage.backups.backup import BACKUP_NAME, SNAPSHOT_NAME
from ringwise.storage.backups.catalog import State
from ringwise.storage.backups.fetched_files import RemoteFile
from ringwise.storage.backups.snapshot_files import FILE_NAME, SnapshotFile, checked
from ringwise.storage.errors import BackupUnusable

FORMAT = 1
LIST = ".files"
SUMMARY = ".json"
FOLDER = "files"
SOURCES_MAX = 8  # A backup shares files with so many of the last ones, and with the last complete one.
SUMMARY_KEY = re.compile(rf"({BACKUP_NAME.pattern})(\.partial)?\.json")
_LIST_KEY = re.compile(rf"({BACKUP_NAME.pattern})\.files")
_FILE_KEY = re.compile(rf"{FOLDER}/[0-9a-f]{{32}}\.{BACKUP_NAME.pattern}")


class FileList(msgspec.Struct, frozen=True):
    """Lists the files of each snapshot in one backup. `uploaders` has, for each file's digest, the backup that uploads it."""

    snapshots: dict[str, list[SnapshotFile]]
    uploaders: dict[str, str]
    format: int = FORMAT

    def key_of(self, digest: str) -> str:
        return f"{FOLDER}/{digest}.{self.uploaders[digest]}"


class Summary(msgspec.Struct, frozen=True):
    """Describes a finished backup. It lacks those snapshots of the file list whose members failed during the upload."""

    state: State
    ended_ms: int
    size: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
    snapshots: list[str]


# These are made at import, because msgspec can crash if two threads decode a type for the first time at once.
_decode_list = msgspec.msgpack.Decoder(FileList).decode
_decode_summary = msgspec.json.Decoder(Summary).decode


class IncrementalUpload:
    """Stores one backup. What was uploaded before a failure serves the next backup. The methods raise StoreError."""

    def __init__(
        self, store: ObjectStore, name: str, snapshots: dict[str, list[SnapshotFile]], warn: Callable[[str], None]
    ) -> None:
        """Writes the file list, which names the objects that are shared with earlier backups, and those to be uploaded."""
        self._store = store
        self._name = name
        self._warn = warn
        sizes = {file.digest: file.size for files in snapshots.values() for file in files}
        while True:
            shared, sources = self._shared(sizes)
            self._list = FileList(snapshots, dict.fromkeys(sizes, name) | shared)
            store.write(name + LIST, with_checksum(msgspec.msgpack.encode(self._list)))
            if sources <= listed_in(store.objects()).keys():
                break
        self._stored = set(shared)

    def add(self, file: SnapshotFile, pieces: Callable[[], Iterable[bytes]]) -> int:
        """Uploads a file and returns its size, or returns 0 if the store has it. Each call of `pieces` gives the content from its
        beginning. Raises BackupUnusable if the content has a wrong digest.
        """
        if file.digest in self._stored:
            return 0
        key = self._list.key_of(file.digest)
        self._store.upload(key, file.size, lambda stream: stream.writelines(checked(file, pieces())))
        self._stored.add(file.digest)
        return file.size

    def finish(self, summary: Summary) -> str:
        """Writes the summary, which makes the backup count, and returns the key of the summary."""
        key = f"{self._name}{'.partial' * (summary.state != State.COMPLETE)}{SUMMARY}"
        self._store.write(key, msgspec.json.encode(summary))
        if self._name + LIST not in self._store.objects():
            raise StoreError(f"backup {self._name} is not saved: a later backup has ended first, and has removed it")
        return key

    def _shared(self, sizes: Mapping[str, int]) -> tuple[dict[str, str], set[str]]:
        """Finds the files, among those with these digests and sizes, that earlier backups have stored. Returns the uploader of
        each digest, and the names of the backups whose file lists name these objects.
        """
        summaries = {name: key for name, key in listed_in(self._store.objects()).items() if name < self._name}
        complete = [name for name, key in summaries.items() if key == name + SUMMARY]
        stored = {key: each.size for key, each in self._store.objects(FOLDER).items()}
        shared: dict[str, str] = {}
        sources = set()
        for name in sorted({*list(summaries)[-SOURCES_MAX:], *complete[-1:]}, reverse=True):
            try:
                files = read_list(self._store, name)
            except ObjectMissing:  # A pruning has just removed it.
                continue
            except BackupUnusable as error:
                self._warn(f"{error}; no file is shared with that backup")
                continue
            for digest in (files.uploaders.keys() & sizes.keys()) - shared.keys():
                # An unfinished backup may not have made sure yet of the objects that it takes over.
                is_safe = summaries[name] or files.uploaders[digest] == name
                if is_safe and stored.get(files.key_of(digest)) == sizes[digest]:
                    shared[digest] = files.uploaders[digest]
                    sources.add(name)
        return shared, sources


def listed_in(keys: Iterable[str]) -> dict[str, str]:
    """Finds the backups whose file lists are among these object keys. Returns their names, the oldest first, each with the
    key of its summary, or "" if it has none.
    """
    keys = sorted(keys)
    summaries = {found[1]: found[0] for found in map(SUMMARY_KEY.fullmatch, keys) if found}
    return {found[1]: summaries.get(found[1], "") for found in map(_LIST_KEY.fullmatch, keys) if found}


def read_list(store: ObjectStore, name: str) -> FileList:
    """Returns the checked file list of the backup with this name. Raises StoreError and BackupUnusable."""
    data = store.read(name + LIST)
    url = f"{store.url}/{name}{LIST}"
    if with_checksum(data[CHECKSUM_BYTES:]) != data:
        raise BackupUnusable(f"{url} fails its checksum")
    try:
        files = _decode_list(data[CHECKSUM_BYTES:])
    except UNDECODABLE as error:
        raise BackupUnusable(f"{url} cannot be read: {error}") from error
    if files.format != FORMAT:
        raise BackupUnusable(f"{url} has format {files.format}, and this version knows {FORMAT}: use a newer ringwise")
    digests = {file.digest for each in files.snapshots.values() for file in each}
    if digests != files.uploaders.keys() or not all(map(_is_snapshot, files.snapshots)):
        raise BackupUnusable(f"{url} is no file list of a backup")
    return files


def _is_snapshot(name: str) -> bool:
    return "/" not in name and SNAPSHOT_NAME.fullmatch(name) is not None


def read_summary(store: ObjectStore, key: str) -> Summary:
    """Returns the summary that is stored under this key. Raises StoreError and BackupUnusable."""
    try:
        return _decode_summary(store.read(key))
    except UNDECODABLE as error:
        raise BackupUnusable(f"{store.url}/{key} cannot be read: {error}") from error


def files_of(store: ObjectStore, name: str, key: str, directory: Path) -> dict[Path, RemoteFile]:
    """Returns the files of the backup whose summary has this key, by the paths that they would have in the directory. Raises
    StoreError, and BackupUnusable if the store lacks one of them.
    """
    summary = read_summary(store, key)
    files = read_list(store, name)
    if not files.snapshots.keys() >= set(summary.snapshots):
        raise BackupUnusable(f"{store.url}/{key} names snapshots that {name}{LIST} lacks")

    def lacking(file: SnapshotFile) -> BackupUnusable:
        cause = "--keep has just removed the backup, or a lifecycle rule has removed the file"
        return BackupUnusable(f"backup {name} lacks {store.url}/{files.key_of(file.digest)}: {cause}")

    def pieces(file: SnapshotFile) -> Iterator[bytes]:
        try:
            yield from checked(file, store.pieces(files.key_of(file.digest), 0, file.size))
        except ObjectMissing as error:
            raise lacking(file) from error
        except BackupUnusable as error:
            url = f"{store.url}/{files.key_of(file.digest)}"
            remedy = f"if that happens again, delete {url}, so that the next backup uploads it anew"
            raise BackupUnusable(f"{error}; {remedy}") from error

    stored = store.objects(FOLDER)
    remote = {}
    for snapshot in summary.snapshots:
        for file in files.snapshots[snapshot]:
            if not FILE_NAME.fullmatch(file.name):
                raise BackupUnusable(f"{file.name!r} is no file of a snapshot")
            if file.size and files.key_of(file.digest) not in stored:
                raise lacking(file)
            remote[directory / name / snapshot / file.name] = RemoteFile(file.size, partial(pieces, file))
    return remote


def sweep(store: ObjectStore) -> None:
    """Deletes the stored files that no file list names, and the summaries of backups that have no file list. Raises
    StoreError and BackupUnusable.
    """
    unused = set(filter(_FILE_KEY.fullmatch, store.objects(FOLDER)))
    read: set[str] = set()

    def keys_of(name: str) -> list[str]:
        try:
            files = read_list(store, name)
        except BackupUnusable as error:
            raise BackupUnusable(
                f"{error}. No file is removed while it may belong to that backup; to give it up, delete that object"
            ) from error
        return list(map(files.key_of, files.uploaders))

    while True:
        objects = store.objects()
        listed = listed_in(objects)
        names = sorted(listed.keys() - read)
        with suppress(ObjectMissing), ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
            for name, keys in zip(names, pool.map(keys_of, names), strict=True):
                unused.difference_update(keys)
                read.add(name)
            break
    store.remove(sorted(unused))
    store.remove(_orphans(store, [key for key in objects if SUMMARY_KEY.fullmatch(key) and key not in listed.values()]))


def _orphans(store: ObjectStore, summaries: Sequence[str]) -> list[str]:
    """Returns those of the `summaries` whose backups have no file list. It lists the store again, because the caller's
    listing may have missed a new file list.
    """
    listed = listed_in(store.objects()).values() if summaries else ()
    return [key for key in summaries if key not in listed]
