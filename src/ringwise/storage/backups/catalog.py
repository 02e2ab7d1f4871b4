"""Describes the backups in a directory, without reading their records (S8). admin/s3_backups.py does the same for S3."""

from __future__ import annotations

from collections.abc import Collection
from datetime import UTC, datetime
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from ringwise.core.cluster.document import Document, NodeId, TopologyTooNew
from ringwise.storage.backups.backup import (
    MANIFEST,
    SNAPSHOT_NAME,
    UNFINISHED,
    Backup,
    Snapshot,
    backups_in,
    slots_at_risk,
    snapshots_in,
)
from ringwise.storage.backups.dates import NAME_FORMAT
from ringwise.storage.errors import StorageError

_DATES_END_MS = 1000 * datetime(9999, 1, 1, tzinfo=UTC).timestamp()


class State(StrEnum):
    """Says how complete a backup is. The values are stored, and programs read them."""

    COMPLETE = "complete"
    ALL_WRITES = "partial-all-writes"  # It lacks some members, but no write that a majority has acknowledged.
    PARTIAL = "partial"
    UNFINISHED = "unfinished"  # It is being made, was interrupted, or cannot be read.


class SavedBackup(NamedTuple):
    """Describes one backup. Its name is the time at which it began."""

    name: str
    place: str  # This path or URL names it.
    state: State
    ended_ms: int = 0  # All its snapshots were made by then, so it has no later write. It is 0 if that is unknown.
    size: int = 0  # These bytes include those that it shares with other backups.
    snapshots: tuple[str, ...] = ()  # At least one of their names is here, unless none can be read.
    fault: str = ""  # This says why it cannot be read.

    @property
    def key(self) -> str:
        """Returns the last part of the backup's path or URL: the name of its directory, or the key of its object in S3."""
        return self.place.rpartition("/")[2]

    def is_of(self, document: Document) -> bool:
        """Returns whether the backup belongs to the cluster of `document`: a snapshot is from a present or former member."""
        nodes = {node.hex() for node in document.former_ids.union(member.id for member in document.members)}
        return any(each.removesuffix(UNFINISHED).rpartition("-")[2] in nodes for each in self.snapshots)


def is_date(wall_ms: int) -> bool:
    """Returns whether `wall_ms` is positive, and small enough to be shown as a date in every time zone."""
    return 0 < wall_ms < _DATES_END_MS


def partial_state(document: Document, present: Collection[NodeId]) -> State:
    """Returns whether a backup of only the `present` members is PARTIAL, or still has ALL_WRITES that were acknowledged."""
    return State.PARTIAL if slots_at_risk(document, present) else State.ALL_WRITES


def catalog_of(directory: Path) -> list[SavedBackup]:
    """Returns the backups of a directory, the oldest first. Raises OSError."""
    return [_described(path) for path in backups_in(directory)]


def _described(path: Path) -> SavedBackup:
    saved = SavedBackup(path.name, str(path), State.UNFINISHED)
    try:
        saved = saved._replace(snapshots=tuple(each.name for each in path.iterdir()))
        if not any(map(SNAPSHOT_NAME.fullmatch, saved.snapshots)):
            return saved
        snapshots = [Snapshot(each) for each in snapshots_in(path)]
        backup = Backup(snapshots)
        return saved._replace(
            state=partial_state(backup.document, backup.snapshots) if backup.missing else State.COMPLETE,
            ended_ms=max(map(_ended_ms, snapshots)),
            size=sum(file.stat().st_size for each in snapshots for file in each.path.rglob("*") if file.is_file()),
        )
    except (StorageError, TopologyTooNew, OSError, ValueError) as error:
        return saved._replace(fault=str(error))


def _ended_ms(snapshot: Snapshot) -> int:
    """Returns when a snapshot was finished. For releases up to 0.7.0, it estimates that from the time of the manifest's file."""
    if is_date(snapshot.manifest.ended_ms):
        return snapshot.manifest.ended_ms
    began = datetime.strptime(snapshot.manifest.backup, NAME_FORMAT).replace(tzinfo=UTC)
    return round(1000 * max(began.timestamp(), (snapshot.path / MANIFEST).stat().st_mtime))
