"""`ringwise backups`: lists the backups of a place. `ringwise restore` chooses from the same list (S8)."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path

import click

from ringwise.admin.object_store import StoreError
from ringwise.admin.s3_backups import S3Backups
from ringwise.admin.transfer.fingerprint import wall_ms
from ringwise.cli.options import PathOrUrl, as_json
from ringwise.cli.output import print_json, print_table, size_text, warn
from ringwise.cli.times import full_text, local_time, time_text
from ringwise.core.backup_age import is_in_future
from ringwise.storage.backups.backup import BACKUP_NAME
from ringwise.storage.backups.catalog import SavedBackup, State, catalog_of
from ringwise.storage.backups.dates import future_warnings, is_future_name, name_at, recency

STATE_TEXTS = {
    State.COMPLETE: "complete",
    State.ALL_WRITES: "partial, has all writes",
    State.PARTIAL: "partial, may lack writes",
    State.UNFINISHED: "unfinished",
}


@click.command()
@click.argument("source", metavar="DIR", type=PathOrUrl(exists=True, file_okay=False, path_type=Path))
@as_json
def backups(source: Path | str, as_json: bool) -> None:
    """List the backups in a directory on this machine, or at an s3:// URL, the oldest first.

    To undo a mistake, choose a backup that ended before the mistake. The size shown for a backup includes the files that it
    shares with other backups.
    """
    catalog = catalog_at(source)
    for each in catalog:
        if each.fault:
            warn(f"backup {each.name} cannot be read: {each.fault}")
    _warn_of_dates(catalog)
    if as_json:
        print_json({"backups": list(map(_fields, catalog))})
    elif catalog:
        print_table(("backup", "ended", "size", "state"), map(_row, catalog))
    else:
        click.echo(f"{source} has no backups")


def catalog_at(source: Path | str) -> list[SavedBackup]:
    """Returns the backups in a directory or at an s3:// URL. Raises ClickException if `source` names a single backup or
    cannot be read, and StoreError if S3 fails.
    """
    if isinstance(source, str):
        if not (stored := S3Backups(source, warn)).only:
            return stored.catalog()
    elif not BACKUP_NAME.fullmatch(source.absolute().name):
        try:
            return catalog_of(source)
        except OSError as error:
            raise click.ClickException(str(error)) from error
    raise click.UsageError(f"{source} is one backup; name the directory or the prefix that has them all")


def last_before(source: Path | str, moment: datetime, partial: bool) -> Path | str:
    """Returns and prints the path or URL of the last backup that ended before `moment`. Raises ClickException if there is none,
    or if that backup is not complete and `partial` is false.
    """
    click.echo(f"--before means {full_text(moment)}", err=True)
    catalog = catalog_at(source)
    _warn_of_dates(catalog)
    finished = sorted((each for each in catalog if each.ended_ms), key=lambda each: each.ended_ms)
    earlier = [each for each in finished if has_ended(each, moment)]
    for each in catalog:
        if not each.ended_ms and (earlier[-1].name if earlier else "") < each.name < name_at(moment):
            warn(f"backup {each.name} is passed over: {each.fault or 'it was not finished'}")
    if not earlier:
        first = f"; the first one ended at {_ended_text(finished[0], moment)}" if finished else ""
        raise click.ClickException(f"{source} has no backup that ended before that time{first}")
    chosen = earlier[-1]
    text = f"{chosen.place}, which ended at {_ended_text(chosen, moment)}"
    if chosen.state != State.COMPLETE and not partial:
        raise click.ClickException(
            f"the last backup before that time is {text} ({STATE_TEXTS[chosen.state]}): {_choices(earlier)}"
        )
    click.echo(f"taking {text}", err=True)
    return chosen.place if isinstance(source, str) else Path(chosen.place)


def choices_at(source: Path | str) -> str:
    """Returns the advice for an operator whose chosen backup lacks some members: say --partial, or name the newest complete
    backup at `source`, if there is one.
    """
    try:
        catalog = catalog_at(source)
    except click.ClickException, StoreError:
        # It is one backup or an archive. The refusal matters more than the list.
        catalog = []
    return _choices(sorted(catalog, key=lambda each: recency(each.name)))


def _choices(backups: list[SavedBackup]) -> str:
    complete = [each.place for each in backups if each.state == State.COMPLETE]
    return f"say --partial, or name the complete {complete[-1]}" if complete else "say --partial"


def has_ended(backup: SavedBackup, before: datetime | None) -> bool:
    """Returns whether a backup is finished and, if `before` is given, ended before that time."""
    return backup.ended_ms > 0 and (before is None or backup.ended_ms < 1000 * before.timestamp())


def _warn_of_dates(catalog: list[SavedBackup]) -> None:
    """Warns of each backup whose name or end time lies in the future, which means that a clock was ahead."""
    for warning in future_warnings(each.name for each in catalog):
        warn(warning)
    for each in catalog:
        if is_in_future(each.ended_ms, wall_ms()) and not is_future_name(each.name):
            ended = time_text(local_time(each.ended_ms))
            warn(f"backup {each.name} ends in the future, at {ended}, so --before passes over it: a clock was ahead")


def _ended_text(backup: SavedBackup, beside: datetime) -> str:
    return time_text(local_time(backup.ended_ms).astimezone(beside.tzinfo))


def _row(backup: SavedBackup) -> tuple[str, ...]:
    known = (time_text(local_time(backup.ended_ms)), size_text(backup.size)) if backup.ended_ms else ("", "")
    return backup.key, *known, "unreadable" if backup.fault else STATE_TEXTS[backup.state]


def _fields(backup: SavedBackup) -> dict[str, object]:
    return {
        "name": backup.name,
        "backup": backup.place,
        "ended": local_time(backup.ended_ms).isoformat(timespec="milliseconds") if backup.ended_ms else None,
        "bytes": backup.size,
        "state": backup.state.value,
        "fault": backup.fault,
        "in_future": is_future_name(backup.name),
    }
