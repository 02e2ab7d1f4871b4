"""The backups under one s3:// URL (S8). Archives and incremental backups (incremental.py) form one series.

    s3://bucket/prefix/20261225-040618.123.tar            One backup, as `ringwise backup -` writes it.
                       20261226-040602.481.partial.tar    This one lacks the snapshots of some members.

An object appears only when its upload is complete. So a broken upload leaves no backup, and replaces none.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import BinaryIO

from ringwise.admin import incremental
from ringwise.admin.object_store import REQUESTS_AT_ONCE, ObjectMissing, ObjectStore, StoreBusy, StoreError
from ringwise.core.cluster.document import Document
from ringwise.storage.backups.backup import BACKUP_NAME
from ringwise.storage.backups.backup_archive import first_snapshot, unpack, unpack_small_files
from ringwise.storage.backups.catalog import SavedBackup, State, is_date
from ringwise.storage.backups.dates import future_warnings, recency
from ringwise.storage.backups.engine_files import is_large
from ringwise.storage.backups.fetched_files import RemoteFile
from ringwise.storage.backups.retention import Keep, outdated
from ringwise.storage.errors import BackupUnusable

ARCHIVE = ".tar"
HEAD_BYTES = 4 * 1024  # They have the header of a file in an archive, also with a long name.
_BACKUP_KEY = re.compile(rf"({BACKUP_NAME.pattern})(\.partial)?\.(tar|json)")
_NUMBER = re.compile(r"[0-9]{1,18}")
# Archives have this metadata from 0.8.0 on.
_STATE = "ringwise-state"
_ENDED_MS = "ringwise-ended-ms"


class S3Backups:
    """The backups at an s3:// URL, which names a prefix, or one backup under it. All methods raise StoreError."""

    def __init__(self, url: str, warn: Callable[[str], None]) -> None:
        prefix, _, last = url.rstrip("/").rpartition("/")
        self.only = last if _BACKUP_KEY.fullmatch(last) and prefix.count("/") > 1 else ""
        self.store = ObjectStore(prefix if self.only else url, warn)
        self._warn = warn

    def listed(self) -> list[SavedBackup]:
        """Returns all backups under the prefix, the oldest first. It reads no object, so their details are approximate."""
        objects = self.store.objects()
        url = self.store.url
        summaries = incremental.listed_in(objects)
        listed = [
            SavedBackup(name, f"{url}/{name}{incremental.LIST}", State.UNFINISHED)
            for name, key in summaries.items()
            if not key
        ]
        for key, (size, modified_ms) in objects.items():
            if (found := _BACKUP_KEY.fullmatch(key)) and (key.endswith(ARCHIVE) or summaries.get(found[1]) == key):
                ended_ms = modified_ms + 999  # A store may cut its times down to whole seconds.
                state = State.PARTIAL if found[2] else State.COMPLETE
                listed.append(SavedBackup(found[1], f"{url}/{key}", state, ended_ms, size))
        return sorted(listed)

    def catalog(self) -> list[SavedBackup]:
        """Returns all backups, as `listed` does, but reads an object of each to get its exact state, end time and snapshots."""
        with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
            return [each for each in pool.map(self._described, self.listed()) if each is not None]

    def chosen(self) -> SavedBackup:
        """Returns the backup that the URL names, or else the newest finished one. A backup dated in the future counts as
        oldest.
        """
        finished = [each for each in self.listed() if each.state != State.UNFINISHED and self.only in ("", each.key)]
        if not finished:
            raise StoreError(f"{self.store.url} has no backup {self.only}".strip())
        finished.sort(key=lambda each: recency(each.name))
        self._warn_of_dates(finished[:-1])  # The caller looks at the date of the chosen one.
        return finished[-1]

    def fetch(
        self, saved: SavedBackup, directory: Path, show: Callable[[float], None], only_manifests: bool = False
    ) -> dict[Path, RemoteFile]:
        """Puts a finished backup into the directory. With `only_manifests`, it leaves out the files that have rows, and returns
        them by their paths. Raises BackupUnusable and OSError, too.
        """
        if saved.key.endswith(ARCHIVE):
            with self.store.reader(saved.key, saved.size, show, HEAD_BYTES if only_manifests else 0) as stream:
                if only_manifests:
                    return unpack_small_files(stream, directory, partial(self.store.pieces, saved.key))
                unpack(stream, directory)
            return {}
        files = incremental.files_of(self.store, saved.name, saved.key, directory)
        skipped = {
            path: files.pop(path) for path in list(files) if only_manifests and is_large("/".join(path.parts[-2:]))
        }
        total_bytes = max(1, sum(each.size for each in files.values()))
        done_bytes = 0
        for path, file in files.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("wb") as target:
                for piece in file.pieces():
                    done_bytes += target.write(piece)
                    show(done_bytes / total_bytes)
        return skipped

    def upload_archive[T](
        self, name: str, state: State, ended_ms: int, size: int, write: Callable[[BinaryIO], T]
    ) -> tuple[T, str]:
        """Uploads the archive that `write` writes, perhaps several times. Returns the result of `write`, and the key."""
        key = f"{name}{'.partial' * (state != State.COMPLETE)}{ARCHIVE}"
        return self.store.upload(key, size, write, {_STATE: state.value, _ENDED_MS: str(ended_ms)}), key

    def prune(self, document: Document, newest: str, keep: Keep) -> list[str]:
        """Removes the outdated backups, and the files that no backup needs. Returns the names of the removed backups.

        A backup that cannot be read, such as an archive in cold storage, does not keep the others from being removed. Raises
        BackupUnusable if a file list cannot be read, because any file may belong to it.
        """
        catalog = self.catalog()
        for each in catalog:
            if each.fault:
                self._warn(f"{each.place} stays, because its cluster is unknown: {each.fault}")
        self._warn_of_dates(catalog)
        removed = outdated([each for each in catalog if each.is_of(document)], newest, keep)
        self.store.remove(
            [each.key if each.key.endswith(ARCHIVE) else each.name + incremental.LIST for each in removed]
        )
        incremental.sweep(self.store)
        if removed and self.store.keeps_versions:
            self._warn(
                f"{self.store.url} keeps versions, so the removed backups still take their space, "
                "unless a lifecycle rule of the S3 bucket expires noncurrent versions"
            )
        return [each.name for each in removed]

    def _warn_of_dates(self, backups: Iterable[SavedBackup]) -> None:
        for warning in future_warnings(each.name for each in backups):
            self._warn(warning)

    def _described(self, saved: SavedBackup) -> SavedBackup | None:
        """Returns an entry of `listed` with the details that its objects give, or None if the backup was removed since. If
        the recorded end time is invalid, the object's time in S3 stands in. If the backup cannot be read, the result's
        `fault` says why.
        """
        try:
            if saved.state == State.UNFINISHED:
                return saved._replace(snapshots=tuple(incremental.read_list(self.store, saved.name).snapshots))
            if saved.key.endswith(ARCHIVE):
                head, metadata = self.store.head(saved.key, min(saved.size, HEAD_BYTES))
                text = metadata.get(_ENDED_MS, "")
                ended_ms = int(text) if _NUMBER.fullmatch(text) else 0
                return saved._replace(
                    state=State.ALL_WRITES if metadata.get(_STATE) == State.ALL_WRITES else saved.state,
                    ended_ms=ended_ms if is_date(ended_ms) else saved.ended_ms,
                    snapshots=(first_snapshot(head),),
                )
            summary = incremental.read_summary(self.store, saved.key)
            return saved._replace(
                state=summary.state,
                ended_ms=summary.ended_ms if is_date(summary.ended_ms) else saved.ended_ms,
                size=summary.size,
                snapshots=tuple(summary.snapshots),
            )
        except ObjectMissing:
            return None
        except StoreBusy:
            raise
        except (StoreError, BackupUnusable) as error:
            return saved._replace(fault=str(error))
