"""The name of a backup is the time at which it began. This module orders backups by it, and doubts a time in the future (S8)."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

from ringwise.core.backup_age import SKEW_MS_MAX

NAME_FORMAT = "%Y%m%d-%H%M%S.%f"


def name_at(moment: datetime) -> str:
    """Returns the name of a backup that begins at this moment."""
    return moment.astimezone(UTC).strftime(NAME_FORMAT)[:-3]


def is_future_name(name: str) -> bool:
    """Returns whether a backup's name is more than SKEW_MS_MAX ahead of this machine's clock."""
    return name > name_at(datetime.now(UTC) + timedelta(milliseconds=SKEW_MS_MAX))


def recency(name: str) -> tuple[bool, str]:
    """Returns a sort key that puts the newest backup last. One in the future comes first, since a wrong clock has named it."""
    return not is_future_name(name), name


def future_warnings(names: Iterable[str]) -> list[str]:
    """Returns one warning if any of these backups is dated in the future, and otherwise none."""
    names = sorted(filter(is_future_name, names))
    if not names:
        return []
    subject = f"backup {names[0]} is" if len(names) == 1 else f"{len(names)} backups, {names[0]} to {names[-1]}, are"
    return [
        f"{subject} dated in the future; this machine's clock says {datetime.now(UTC):%Y-%m-%d %H:%M} UTC. "
        "Such a backup is restored only if you name it or there is no other, and --keep does not remove it. "
        "If this clock is behind, set it; otherwise delete the backup"
    ]
