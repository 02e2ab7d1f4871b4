"""`ringwise backup`: every member saves a snapshot of its data, while clients read and write (S8)."""

from __future__ import annotations

import sys
import time
from collections.abc import Collection
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import click

from ringwise.admin.download import Download
from ringwise.admin.incremental import IncrementalUpload, Summary
from ringwise.admin.node_client import CallError, NodeClient
from ringwise.admin.object_store import StoreError
from ringwise.admin.s3_backups import S3Backups
from ringwise.admin.transfer.fingerprint import wall_ms
from ringwise.cli.jobs import ask_all, await_jobs, clients_of, document_at, failure_text, run_jobs, share_progress
from ringwise.cli.node_options import at_node
from ringwise.cli.options import PathOrUrl, as_json
from ringwise.cli.output import aligned, print_json, print_result, size_text, warn
from ringwise.core.cluster.document import Document, Member, NodeId
from ringwise.core.cluster.restoring import layout_of
from ringwise.storage.backups.backup import check_backups, slots_at_risk, snapshot_name
from ringwise.storage.backups.backup_archive import end_archive
from ringwise.storage.backups.catalog import State, partial_state
from ringwise.storage.backups.dates import name_at
from ringwise.storage.backups.retention import Keep, prune
from ringwise.storage.backups.snapshot_files import SnapshotFile
from ringwise.storage.errors import BackupUnusable

STREAM = Path("-")

Results = dict[Member, dict[str, Any]]


class _Run(NamedTuple):
    """One backup that is being made."""

    name: str
    document: Document
    clients: dict[Member, NodeClient]
    failures: dict[Member, str]  # It grows as members fail.
    partial: bool


@click.command()
@click.argument(
    "directory", metavar="DIR", type=PathOrUrl(file_okay=False, readable=False, allow_dash=True, path_type=Path)
)
@click.option(
    "--download", is_flag=True, help="Save the backup to DIR on this machine, instead of on each node's machine."
)
@click.option("--partial", is_flag=True, help="Make the backup even if some members are down or fail.")
@click.option("--incremental", is_flag=True, help="With s3://: upload only the files that the last backups there lack.")
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="After the backup, delete all but the last N complete and the last N partial backups of this cluster. This "
    "needs --download or s3://.",
)
@click.option(
    "--keep-daily",
    type=click.IntRange(min=0),
    default=0,
    metavar="DAYS",
    help="With --keep, also keep one backup a day for this many days: the last backup of each day, in UTC.",
)
@click.option(
    "--if-first",
    is_flag=True,
    help="Make the backup only if the node at --host is the first member that is up, in the order of the names. "
    "Every machine can then run the same scheduled command, and only one of them makes the backup.",
)
@at_node
@as_json
def backup(
    directory: Path | str,
    download: bool,
    partial: bool,
    incremental: bool,
    keep: int | None,
    keep_daily: int,
    if_first: bool,
    node: NodeClient,
    as_json: bool,
) -> None:
    """Save all data. DIR is a directory on each node's machine, or s3://BUCKET/PREFIX.

    With - as DIR, the backup goes to stdout, as a tar archive for 'ringwise restore -'.
    """
    if keep_daily and not keep:
        raise click.UsageError("--keep-daily needs --keep, which says how many of the last backups stay")
    if directory == STREAM and (incremental or if_first):
        raise click.UsageError("with -, stdout gets one whole archive: give neither --incremental nor --if-first")
    target = _target_of(directory, download, keep, as_json)
    document = document_at(node)
    clients = clients_of(document, node)
    if isinstance(target, Path):
        _make_directory(target, download)
    elif isinstance(target, S3Backups):
        target.listed()  # so wrong credentials cost no snapshot
    name = name_at(datetime.now(UTC))
    began_s = time.monotonic()
    failures: dict[Member, str] = {}
    run = _Run(name, document, clients, failures, partial)
    infos = ask_all(clients, failures, "INFO", "server")
    if if_first and infos and not _is_at(node, first := next(iter(infos)), document):
        print_result(
            as_json, {"backup": None, "left_to": first.name}, f"the backup is left to {first.name}, which is up"
        )
        return
    # No snapshot begins before all members keep their records.
    ask_all(clients, failures, "RW.BACKUP", "HOLD", name, layout_of(document))
    if failures and not (partial and len(failures) < len(clients)):
        hint = "; --partial saves the other members" if len(failures) < len(clients) else ""
        raise click.ClickException(f"{failure_text(failures)}. Nothing was saved{hint}")
    place = str(target / name) if isinstance(target, Path) else name
    if isinstance(target, Path) and not download:
        prepared = _make_snapshots(clients, failures, "PREPARE", name, str(target))
        results = _finish_on_nodes(run, prepared)
    else:
        staged = _make_snapshots(clients, failures, "STAGE", name)
        try:
            if isinstance(target, S3Backups):
                upload = _upload_new_files if incremental else _upload_archive
                results, key = upload(run, staged, target)
                place = f"{target.store.url}/{key}"
            else:
                results = _download(run, staged, target)
        finally:
            _discard({member: clients[member] for member in staged}, name)
    state = _state_of(run, results)
    if failures:
        click.echo(f"{failure_text(failures)}. {risk_text(document, {member.id for member in results})}", err=True)
    if state != State.PARTIAL:
        _tell_members({member: clients[member] for member in results}, state, time.monotonic() - began_s)
    removed = _prune(target, document, name, Keep(keep, keep_daily)) if keep else []
    if as_json:
        members = {member.name: result for member, result in results.items()}
        missing = [each.name for each in failures]
        fields = {"backup": place, "members": members, "missing": missing, "state": state.value}
        print_json(fields | ({"removed": removed} if keep else {}))
        return
    rows = [
        (member.name, f"{result['records']:,}", size_text(result["bytes"]), size_text(result["new_bytes"]))
        for member, result in results.items()
    ]
    lines = aligned([("node", "records", "size", "new"), *rows])
    lines += [f"saved and verified: {place}", *(f"removed: {each}" for each in removed)]
    click.echo("\n".join(lines), err=directory == STREAM)


def _target_of(directory: Path | str, download: bool, keep: int | None, as_json: bool) -> Path | S3Backups | BinaryIO:
    if isinstance(directory, str):
        if (store := S3Backups(directory, warn)).only:
            raise click.UsageError("the URL names one backup; name the prefix under which they are")
        return store
    if keep and (directory == STREAM or not download):
        raise click.UsageError("--keep needs --download with a directory, or an s3:// URL")
    if directory != STREAM:
        return directory.absolute()
    if as_json or sys.stdout.buffer.isatty():
        raise click.UsageError("with -, stdout gets the backup: redirect it to a file or a program, and give no --json")
    return sys.stdout.buffer


def _is_at(node: NodeClient, member: Member, document: Document) -> bool:
    """Returns whether `node` leads to this member, or to a process that shares the member's client port."""
    asked = bytes.fromhex(node.info()["node_id"])
    return any(each.id == asked and (each.host, each.port) == (member.host, member.port) for each in document.members)


def _state_of(run: _Run, results: Results) -> State:
    """Returns how complete a backup is. Raises ClickException if a member has failed without --partial, or if all have."""
    if run.failures and not (run.partial and results):
        raise click.ClickException(f"backup {run.name} is not complete. {failure_text(run.failures)}")
    return partial_state(run.document, {member.id for member in results}) if run.failures else State.COMPLETE


def _tell_members(clients: dict[Member, NodeClient], state: State, age_s: float) -> None:
    """Tells the members that a backup has succeeded, which began `age_s` ago, so that they can report its age. If a member
    cannot be told, it only prints a warning.
    """
    failures: dict[Member, str] = {}
    kind = "COMPLETE" if state == State.COMPLETE else "PARTIAL"
    ask_all(clients, failures, "RW.BACKUP", "SAVED", kind, str(int(1000 * age_s)))
    if failures:
        warn(f"the backup is saved, but these members have not noted that. {failure_text(failures)}")


def _prune(target: Path | S3Backups | BinaryIO, document: Document, newest: str, keep: Keep) -> list[str]:
    """Removes the older backups that `keep` does not retain, and returns their names. Raises ClickException if that fails."""
    try:
        if isinstance(target, Path):
            return prune(target, document, newest, keep, warn)
        assert isinstance(target, S3Backups), "a stream has no earlier backups"
        return target.prune(document, newest, keep)
    except (OSError, BackupUnusable, StoreError) as error:
        raise click.ClickException(f"backup {newest} is saved, but earlier ones cannot be removed: {error}") from error


def _make_directory(directory: Path, is_needed: bool) -> None:
    """Creates the directory of the backups on this machine. If it `is_needed` for a download, an error raises ClickException.
    Otherwise errors are ignored, because only nodes on this machine use the directory, and they report it if it is missing.
    """
    try:
        directory.mkdir(parents=is_needed, exist_ok=True)
        if is_needed:
            check_backups(directory)
    except (OSError, BackupUnusable) as error:
        if is_needed:
            raise click.ClickException(str(error)) from error


def _make_snapshots(
    clients: dict[Member, NodeClient],
    failures: dict[Member, str],
    action: str,
    name: str,
    *words: str,
) -> Results:
    """Has each member make a snapshot with RW.BACKUP `action`, and returns the results of the members that succeed. The
    members pause their agreed steps on groups until no snapshot takes further writes (R12).
    """
    pausing = {member: each for member, each in clients.items() if member not in failures}
    too_late: dict[Member, str] = {}
    try:
        ask_all(pausing, failures, "RW.BACKUP", "PAUSE", name)
        jobs = ask_all(clients, failures, "RW.BACKUP", action, name, *words)
    finally:
        ask_all(pausing, too_late, "RW.BACKUP", "RESUME", name)
    results = await_jobs(clients, failures, "saving", jobs)
    failures.update(too_late | failures)
    return {member: result for member, result in results.items() if member not in failures}


def _finish_on_nodes(run: _Run, results: Results) -> Results:
    if run.partial or not run.failures:
        finished = run_jobs(run.clients, run.failures, "finishing", "RW.BACKUP", "FINISH", run.name)
        results = {member: results[member] for member in finished}
    if run.failures and not (run.partial and results):
        _discard(run.clients, run.name)
    return results


def _upload_archive(run: _Run, staged: Results, target: S3Backups) -> tuple[Results, str]:
    """Streams the staged snapshots to S3 as one archive. Returns the result of each member, and the archive's key."""
    state = partial_state(run.document, {member.id for member in staged}) if run.failures else State.COMPLETE

    def write(stream: BinaryIO) -> Results:
        results = _download(run, staged, stream)
        _state_of(run, results)
        return results

    return target.upload_archive(run.name, state, wall_ms(), sum(each["bytes"] for each in staged.values()), write)


def _upload_new_files(run: _Run, staged: Results, target: S3Backups) -> tuple[Results, str]:
    """Uploads the files of the staged snapshots that S3 lacks. Returns the result of each member, and the summary's key."""
    ended_ms = wall_ms()
    names = {member: snapshot_name(member.name, member.id) for member in staged}
    _state_of(run, staged)
    upload = IncrementalUpload(target.store, run.name, {names[each]: _files_of(staged[each]) for each in staged}, warn)
    results = _download(run, staged, upload)
    state = _state_of(run, results)
    size = sum(each["bytes"] for each in results.values())
    return results, upload.finish(Summary(state, ended_ms, size, [names[member] for member in results]))


def _files_of(staged: dict[str, Any]) -> list[SnapshotFile]:
    return [SnapshotFile(*each) for each in staged["files"]]


def _discard(clients: dict[Member, NodeClient], name: str) -> None:
    """Has the members delete their unfinished snapshots. If that fails, the node or the next backup does so later."""
    run_jobs(clients, {}, "removing", "RW.BACKUP", "DISCARD", name)


def _download(run: _Run, staged: Results, target: Path | IncrementalUpload | BinaryIO) -> Results:
    clients = {member: run.clients[member] for member in staged}
    results: Results = {}
    try:
        with closing(Download(run.name, clients)) as download:
            for member, result in staged.items():
                if run.failures and not run.partial:
                    break
                try:
                    results[member] = _download_member(download, member, result, target)
                except (CallError, BackupUnusable) as error:
                    run.failures[member] = error.reason if isinstance(error, CallError) else str(error)
                    if not isinstance(target, Path | IncrementalUpload):  # the stream has half a file
                        return {}
            if results and (run.partial or not run.failures):
                download.finish()
                if not isinstance(target, Path | IncrementalUpload):
                    end_archive(target)
    except OSError as error:
        raise click.ClickException(f"backup {run.name} cannot be written: {error}") from error
    return results


def _download_member(
    download: Download, member: Member, result: dict[str, Any], target: Path | IncrementalUpload | BinaryIO
) -> dict[str, Any]:
    files = _files_of(result)
    new_bytes = result["bytes"]
    with share_progress(f"fetching {member.name}") as show_share:
        if isinstance(target, Path):
            new_bytes = download.to_directory(member, files, target, show_share)
        elif isinstance(target, IncrementalUpload):
            new_bytes = download.to_store(member, files, target, show_share)
        else:
            download.to_stream(member, files, target, show_share)
    return {"records": result["records"], "bytes": result["bytes"], "new_bytes": new_bytes}


def risk_text(document: Document, present: Collection[NodeId]) -> str:
    """Says which keys or writes a backup may lack if it has only the snapshots of the members in `present`."""
    if slots := slots_at_risk(document, present):
        return f"The other snapshots may lack keys, or acknowledged writes, in {slots:,} slots"
    return "The other snapshots have every write that a majority of its owners acknowledged"
