"""Which backups `--keep` removes (S8).

Only those of the same cluster count, and are removed. After a total loss, the schedule goes on with a new and empty cluster,
whose backups must not displace those that have the data.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from ringwise.core.cluster.document import Document, TopologyTooNew
from ringwise.storage.backups.backup import UNFINISHED, Backup, Snapshot, check_backups, discard_snapshot, snapshots_in
from ringwise.storage.errors import StorageError


def is_of_cluster(snapshot: str, document: Document) -> bool:
    """Whether a present or former member has made the snapshot of this name, which ends with the random id of its node."""
    nodes = document.former_ids.union(member.id for member in document.members)
    return snapshot.removesuffix(UNFINISHED).rpartition("-")[2] in map(bytes.hex, nodes)


def outdated(names: Iterable[str], complete: Iterable[str], newest: str, keep: int) -> list[str]:
    """Those before the last `keep` complete backups. `newest` was just made, and stays even if the clock was set back."""
    others = sorted({*complete} - {newest}, reverse=True)
    if len(others) < keep - 1:
        return []
    oldest_kept = min([newest, *others[: keep - 1]])
    return sorted(name for name in names if name < oldest_kept)


def prune(directory: Path, document: Document, newest: str, keep: int) -> list[str]:
    """Removes the outdated backups of a directory, and returns their names. Raises BackupUnusable and OSError."""
    backups = [
        backup
        for backup in check_backups(directory)
        if any(is_of_cluster(each.name, document) for each in backup.iterdir())
    ]
    removed = outdated(
        [each.name for each in backups], [each.name for each in backups if _is_complete(each)], newest, keep
    )
    for name in removed:
        for snapshot in list((directory / name).iterdir()):
            discard_snapshot(snapshot.with_suffix(UNFINISHED))
    return removed


def _is_complete(backup: Path) -> bool:
    try:
        return not Backup([Snapshot(path) for path in snapshots_in(backup)]).missing
    except (StorageError, TopologyTooNew):  # so it does not count, and is removed in its turn
        return False
