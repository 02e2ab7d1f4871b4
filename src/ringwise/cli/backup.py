"""`ringwise backup`: every member saves a snapshot of its data, while clients read and write (S8)."""

from __future__ import annotations

import sys
from collections.abc import Collection
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO

import click

from ringwise.admin.download import Download
from ringwise.admin.node_client import CallError, NodeClient
from ringwise.admin.object_store import Archive, ObjectStore, StoreBusy, StoreError
from ringwise.cli.jobs import ask_all, await_jobs, clients_of, document_at, failure_text, run_jobs, share_progress
from ringwise.cli.node_options import at_node
from ringwise.cli.options import PathOrUrl, as_json
from ringwise.cli.output import aligned, print_json, size_text, warn
from ringwise.core.cluster.document import Document, Member, NodeId
from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.restoring import layout_of
from ringwise.storage.backups.backup import check_backups, slots_at_risk
from ringwise.storage.backups.backup_archive import end_archive, first_snapshot
from ringwise.storage.backups.retention import is_of_cluster, outdated, prune
from ringwise.storage.backups.snapshot_files import SnapshotFile
from ringwise.storage.errors import BackupUnusable

STREAM = Path("-")

Results = dict[Member, dict[str, Any]]


@click.command()
@click.argument(
    "directory", metavar="DIR", type=PathOrUrl(file_okay=False, readable=False, allow_dash=True, path_type=Path)
)
@click.option("--download", is_flag=True, help="DIR is on this machine, and the nodes send their files to it.")
@click.option("--partial", is_flag=True, help="Go on without members that are down or fail.")
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="With --download or s3://: afterwards, remove this cluster's backups before the last N complete ones.",
)
@at_node
@as_json
def backup(
    directory: Path | str, download: bool, partial: bool, keep: int | None, node: NodeClient, as_json: bool
) -> None:
    """Save all data. DIR is a directory on each node's machine, or with --download on this one, or s3://BUCKET/PREFIX.

    With - as DIR, the backup goes to stdout, as a tar archive for 'ringwise restore -'.
    """
    target = _target_of(directory, download, keep, as_json)
    document = document_at(node)
    clients = clients_of(document, node)
    if isinstance(target, Path):
        _make_directory(target, download)
    elif isinstance(target, ObjectStore):
        target.archives()  # so wrong credentials cost no snapshot
    name = datetime.now(UTC).strftime("%Y%m%d-%H%M%S.%f")[:-3]
    failures: dict[Member, str] = {}
    infos = ask_all(clients, failures, "INFO", "server")
    if older := [member.name for member, info in infos.items() if "ringwise_version:0.1.0" in info]:
        raise click.ClickException(f"{', '.join(older)}: older than 0.3.0; use the command of that release")
    # No snapshot begins before all members keep their records.
    ask_all(clients, failures, "RW.BACKUP", "HOLD", name, layout_of(document))
    if failures and not (partial and len(failures) < len(clients)):
        hint = "; --partial saves the other members" if len(failures) < len(clients) else ""
        raise click.ClickException(f"{failure_text(failures)}. Nothing was saved{hint}")
    place = str(target / name) if isinstance(target, Path) else name
    if isinstance(target, Path) and not download:
        prepared = _make_snapshots(clients, failures, document, "PREPARE", name, str(target))
        results = _finish_on_nodes(clients, failures, name, prepared, partial)
    elif isinstance(target, ObjectStore):
        staged = _make_snapshots(clients, failures, document, "STAGE", name)
        archive = Archive(name, bool(failures), sum(each["bytes"] for each in staged.values()))
        results, place = _upload(clients, failures, staged, target, archive, partial), f"{target.url}/{archive.file}"
    else:
        staged = _make_snapshots(clients, failures, document, "STAGE", name)
        results = _download(clients, failures, name, staged, target, partial)
    if failures and not (partial and results):
        raise click.ClickException(f"backup {name} is not complete. {failure_text(failures)}")
    if failures:
        click.echo(f"{failure_text(failures)}. {risk_text(document, {member.id for member in results})}", err=True)
    removed = _prune(target, document, name, keep) if keep and not failures else []
    if as_json:
        members = {member.name: result for member, result in results.items()}
        missing = [each.name for each in failures]
        print_json({"backup": place, "members": members, "missing": missing, **({"removed": removed} if keep else {})})
        return
    rows = [
        (member.name, f"{result['records']:,}", size_text(result["bytes"]), size_text(result["new_bytes"]))
        for member, result in results.items()
    ]
    lines = aligned([("node", "records", "size", "new"), *rows])
    lines += [f"saved and verified: {place}", *(f"removed: {each}" for each in removed)]
    click.echo("\n".join(lines), err=directory == STREAM)


def _target_of(directory: Path | str, download: bool, keep: int | None, as_json: bool) -> Path | ObjectStore | BinaryIO:
    if isinstance(directory, str):
        if (store := ObjectStore(directory, warn)).only:
            raise click.UsageError("the URL names one backup; name the prefix under which they are")
        return store
    if keep and (directory == STREAM or not download):
        raise click.UsageError("--keep needs --download with a directory, or an s3:// URL")
    if directory != STREAM:
        return directory.absolute()
    if as_json or sys.stdout.buffer.isatty():
        raise click.UsageError("with -, stdout gets the backup: redirect it to a file or a program, and give no --json")
    return sys.stdout.buffer


def _prune(target: Path | ObjectStore | BinaryIO, document: Document, newest: str, keep: int) -> list[str]:
    """Returns the names of the backups that it has removed."""
    try:
        if isinstance(target, Path):
            return prune(target, document, newest, keep)
        assert isinstance(target, ObjectStore), "a stream has no earlier backups"
        archives = {each.name: each for each in target.archives() if _is_own(target, each, document)}
        removed = outdated(archives, [each.name for each in archives.values() if not each.is_partial], newest, keep)
        for name in removed:
            target.remove(archives[name])
    except (OSError, BackupUnusable, StoreError) as error:
        raise click.ClickException(f"backup {newest} is saved, but earlier ones cannot be removed: {error}") from error
    return removed


def _is_own(store: ObjectStore, archive: Archive, document: Document) -> bool:
    """An archive that cannot be read, such as one in cold storage, must not keep the others from being removed."""
    try:
        return is_of_cluster(first_snapshot(store.head(archive)), document)
    except StoreBusy:
        raise
    except (StoreError, BackupUnusable) as error:
        warn(f"{archive.file} stays, because its cluster is unknown: {error}")
        return False


def _make_directory(directory: Path, is_needed: bool) -> None:
    """Without --download it is for nodes on this machine, and a node that lacks it says so."""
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
    document: Document,
    action: str,
    name: str,
    *words: str,
) -> Results:
    """Steps on groups are paused until each snapshot has its last write (R12)."""
    can_pause = document.allows(Format.AGREED_STEPS)
    pausing = {member: each for member, each in clients.items() if can_pause and member not in failures}
    too_late: dict[Member, str] = {}
    try:
        ask_all(pausing, failures, "RW.BACKUP", "PAUSE", name)
        jobs = ask_all(clients, failures, "RW.BACKUP", action, name, *words)
    finally:
        ask_all(pausing, too_late, "RW.BACKUP", "RESUME", name)
    results = await_jobs(clients, failures, "saving", jobs)
    failures.update(too_late | failures)
    return {member: result for member, result in results.items() if member not in failures}


def _finish_on_nodes(
    clients: dict[Member, NodeClient], failures: dict[Member, str], name: str, results: Results, partial: bool
) -> Results:
    if partial or not failures:
        finished = run_jobs(clients, failures, "finishing", "RW.BACKUP", "FINISH", name)
        results = {member: results[member] for member in finished}
    if failures and not (partial and results):
        run_jobs(clients, {}, "removing", "RW.BACKUP", "DISCARD", name)  # where this fails, the next backup does it
    return results


def _upload(
    clients: dict[Member, NodeClient],
    failures: dict[Member, str],
    staged: Results,
    store: ObjectStore,
    archive: Archive,
    partial: bool,
) -> Results:
    with store.upload(archive) as stream:
        results = _download(clients, failures, archive.name, staged, stream, partial)
        if not results or (failures and not partial):
            raise click.ClickException(f"backup {archive.name} is not complete. {failure_text(failures)}")
    return results


def _download(
    clients: dict[Member, NodeClient],
    failures: dict[Member, str],
    name: str,
    staged: Results,
    target: Path | BinaryIO,
    partial: bool,
) -> Results:
    clients = {member: clients[member] for member in staged}
    results: Results = {}
    try:
        with closing(Download(name, clients)) as download:
            for member, result in staged.items():
                if failures and not partial:
                    break
                try:
                    results[member] = _download_member(download, member, result, target)
                except (CallError, BackupUnusable) as error:
                    failures[member] = error.reason if isinstance(error, CallError) else str(error)
                    if not isinstance(target, Path):  # the stream has half a file
                        return {}
            if results and (partial or not failures):
                download.finish()
                if not isinstance(target, Path):
                    end_archive(target)
    except OSError as error:
        raise click.ClickException(f"backup {name} cannot be written: {error}") from error
    finally:
        run_jobs(clients, {}, "removing", "RW.BACKUP", "DISCARD", name)  # where this fails, the node does it later
    return results


def _download_member(
    download: Download, member: Member, result: dict[str, Any], target: Path | BinaryIO
) -> dict[str, Any]:
    files, new_bytes = [SnapshotFile(*each) for each in result["files"]], result["bytes"]
    with share_progress(f"fetching {member.name}") as show_share:
        if isinstance(target, Path):
            new_bytes = download.to_directory(member, files, target, show_share)
        else:
            download.to_stream(member, files, target, show_share)
    return {"records": result["records"], "bytes": result["bytes"], "new_bytes": new_bytes}


def risk_text(document: Document, present: Collection[NodeId]) -> str:
    """What a backup may lack that has the snapshots of only these members."""
    if slots := slots_at_risk(document, present):
        return f"The other snapshots may lack keys, or acknowledged writes, in {slots:,} slots"
    return "The other snapshots have every write that a majority of its owners acknowledged"
