"""Decides which backups `--keep` and `--keep-daily` remove (S8).

Only those of the same cluster count, and are removed. After a total loss, the schedule goes on with a new and empty cluster,
whose backups must not displace those that have the data. Likewise, partial backups never displace complete ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from ringwise.core.cluster.document import Document
from ringwise.storage.backups.backup import UNFINISHED, check_backups, date_warnings, discard_snapshot
from ringwise.storage.backups.catalog import SavedBackup, State, catalog_of


class Keep(NamedTuple):
    """Says how many of the last backups stay, and for how many days one backup of each day stays."""

    last: int
    days: int = 0


def outdated(backups: Iterable[SavedBackup], newest: str, keep: Keep) -> list[SavedBackup]:
    """Returns the backups that are too old for `keep`, the oldest first. `newest` names the backup that was just made.

    Backups with later names stay, and do not count: they ran at the same time, or some clock is wrong, perhaps this one.
    """
    earlier = sorted(each for each in backups if each.name <= newest)

    def names(*states: State, after: str = "") -> list[str]:
        return [each.name for each in earlier if each.state in states and each.name > after]

    complete = names(State.COMPLETE)
    kept = {newest, *complete[-keep.last :], *_daily(complete, keep.days)}
    days = set(map(_day_of, complete))
    recent = complete[-keep.last] if len(complete) >= keep.last else ""
    oldest = min(kept) if recent and len(days) >= keep.days else ""
    kept.update(names(State.ALL_WRITES, State.PARTIAL, after=recent)[-keep.last :])
    kept.update(names(State.ALL_WRITES, after=recent)[-1:])
    kept.update(names(State.UNFINISHED, after=recent)[-keep.last :])
    # A day without a complete backup keeps a partial one, if possible with all writes.
    partial = [*names(State.PARTIAL, after=oldest), *names(State.ALL_WRITES, after=oldest)]
    kept.update(_daily([name for name in partial if _day_of(name) not in days], keep.days))
    return [each for each in earlier if each.name not in kept]


def prune(directory: Path, document: Document, newest: str, keep: Keep, warn: Callable[[str], None]) -> list[str]:
    """Removes this cluster's backups that are `outdated`, and returns their names. Raises BackupUnusable and OSError.

    An unreadable backup stays and does not count, because it may be intact, and may be the only backup of its day.
    """
    check_backups(directory)
    catalog = catalog_of(directory)
    for each in catalog:
        if each.fault:
            warn(f"{each.place} stays, because it cannot be read: {each.fault}")
    for warning in date_warnings(directory):
        warn(warning)
    removed = outdated([each for each in catalog if each.is_of(document) and not each.fault], newest, keep)
    for backup in removed:
        for snapshot in backup.snapshots:
            discard_snapshot((directory / backup.name / snapshot).with_suffix(UNFINISHED))
    return [each.name for each in removed]


def _daily(names: Sequence[str], days: int) -> list[str]:
    """Returns one backup for each of the latest `days` days that have backups. Within a day, the last one in `names` wins."""
    by_day = {_day_of(name): name for name in names}
    return sorted(by_day.values(), reverse=True)[:days]


def _day_of(name: str) -> str:
    return name.partition("-")[0]
