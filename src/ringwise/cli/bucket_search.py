"""Finds the newest backup that has keys in a bucket, for a `ringwise restore --bucket` whose own backup has none (S8).

That happens when the schedule has run since the bucket was flushed or dropped. The manifests tell which backups have records
of the bucket. Only these are read, because all their records may be deleted or expired keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory

from ringwise.admin.object_store import StoreBusy, StoreError
from ringwise.admin.s3_backups import S3Backups
from ringwise.cli.archives import is_archive
from ringwise.cli.backups import STATE_TEXTS, has_ended
from ringwise.cli.jobs import share_progress
from ringwise.cli.output import warn
from ringwise.cli.restore_bucket import has_keys
from ringwise.cli.times import local_time, time_text
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_rules import find
from ringwise.core.cluster.document import TopologyTooNew
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.storage.backups.backup import BACKUP_NAME, Backup, Snapshot, snapshots_in
from ringwise.storage.backups.catalog import SavedBackup, State, catalog_of
from ringwise.storage.backups.dates import recency
from ringwise.storage.backups.reader import EVERY_SLOT
from ringwise.storage.errors import StorageError
from ringwise.storage.integrity.contents import bucket_of

READS_MAX = 3  # Each of these backups may have to be fetched whole.
_UNREADABLE = StorageError, PageUnreadable, TopologyTooNew, OSError, StoreError


def warn_if_empty(backup: Backup, bucket: str, source: Path | str, before: datetime | None) -> None:
    """Warns if `backup` has no key in the bucket, and names the newest other backup at `source` that has some, and ended before
    `before`. An archive is not checked, and a failure of the search is only a warning.
    """
    if isinstance(source, Path) and is_archive(source):
        return
    try:
        if has_keys(backup, bucket):
            return
        if isinstance(source, str):
            catalog = (stored := S3Backups(source, warn)).catalog()
        else:
            path = source.absolute()
            stored = None
            catalog = catalog_of(path.parent if BACKUP_NAME.fullmatch(path.name) else path)
        catalog.sort(key=lambda each: recency(each.name))
        others = [each for each in reversed(catalog) if each.name != backup.name and has_ended(each, before)]
        found = _search(others, bucket, stored)
    except _UNREADABLE as error:
        warn(f"cannot tell which backup has keys in bucket {bucket}: {error}")
        return
    hint = "After a recent flush or drop, try 'ringwise undo' first"
    warn(f"backup {backup.name} has no keys in bucket {bucket}. {hint}. {found}")


def _search(candidates: list[SavedBackup], bucket: str, stored: S3Backups | None) -> str:
    reads = 0
    for each in candidates:
        option = "" if each.state == State.COMPLETE else f" ({STATE_TEXTS[each.state]}), and add --partial"
        text = f"ended at {time_text(local_time(each.ended_ms))}; to restore that one, name {each.place}{option}"
        try:
            with _opened(each, stored, only_manifests=True) as backup:
                if not _may_have_records(backup, bucket):
                    continue
            if reads == READS_MAX:
                return f"The newest backup that may have some {text}"
            reads += 1
            with _opened(each, stored, only_manifests=False) as backup:
                if has_keys(backup, bucket):
                    return f"The newest backup that has some {text}"
        except StoreBusy:
            raise
        except _UNREADABLE as error:
            warn(f"backup {each.name} is passed over: {error}")
    return "No other backup was found that has any"


@contextmanager
def _opened(saved: SavedBackup, stored: S3Backups | None, *, only_manifests: bool) -> Iterator[Backup]:
    with TemporaryDirectory(prefix="ringwise-archive-") as directory:
        if stored is not None:
            with share_progress(f"looking for keys in {saved.key}") as show:
                stored.fetch(saved, Path(directory), show, only_manifests)
        yield Backup([Snapshot(path) for path in snapshots_in(Path(saved.place if stored is None else directory))])


def _may_have_records(backup: Backup, bucket: str) -> bool:
    """Returns whether a backup may have records of the bucket, by its manifests alone. Manifests of 0.5.0 and earlier have no
    table of contents, so any of their buckets may have records.
    """
    if (rules := find(backup.document, bucket)) is None:
        return False
    prefix = Bucket(rules).prefix
    return any(
        each.manifest.contents is None or prefix in map(bucket_of, each.sections(EVERY_SLOT))
        for each in backup.snapshots.values()
    )
