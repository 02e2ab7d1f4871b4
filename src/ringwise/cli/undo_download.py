"""Undoes a flush through the command's own machine, if the members cannot do that among themselves (S13).

    the snapshots of the flush, fetched as those of a backup ─▶ restore_bucket.py, for each bucket

That is so if a member's disk lacks room for both the flush and the restored keys.
"""

from __future__ import annotations

import shlex
import shutil
import time
from collections.abc import Callable, Collection
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import click
import msgspec

from ringwise.admin.download import Download
from ringwise.admin.flushes import Flush, KeptBucket
from ringwise.admin.node_client import CallError, NodeClient
from ringwise.cli.jobs import POLL_S, TIMEOUT_S, ask_all, failure_text, run_jobs, share_progress
from ringwise.cli.output import size_text, warn
from ringwise.cli.restore_bucket import write_bucket
from ringwise.cli.saved_buckets import Result
from ringwise.cli.undo_members import Members, Undo
from ringwise.core.cluster.document import Document
from ringwise.core.undo.order import Mode
from ringwise.runtime.files import raise_file_limit
from ringwise.storage.backups.backup import Backup, Snapshot, snapshot_name, write_manifest
from ringwise.storage.backups.reader import EVERY_SLOT
from ringwise.storage.backups.snapshot_files import SnapshotFile
from ringwise.storage.errors import StorageError
from ringwise.storage.integrity.contents import bucket_of
from ringwise.storage.volume import free_bytes, volume_of


def undo_by_download(undo: Undo, report: Callable[[Result], None]) -> None:
    """Downloads the snapshots of a flush, writes their buckets back, and reports each. Raises ClickException."""
    flush, document, members, node, target, mode, _ = undo
    raise_file_limit()
    directory = Path(mkdtemp(prefix="ringwise-undo-"))
    # While any bucket is unfinished, the download stays, because the nodes may have erased their copies.
    unfinished: list[KeptBucket] = []
    try:
        try:
            snapshots = _fetch(members, flush, document, directory)
        except OSError as error:
            raise click.ClickException(f"{error}. TMPDIR needs room for all copies; nothing was restored") from error
        if not snapshots:
            raise click.ClickException(f"{failure_text(members.failures)}. Nothing was restored")
        backup = Backup(snapshots)
        backup.name = f"flush-{flush.number}"
        stored = {bucket_of(section) for each in snapshots for section in each.sections(EVERY_SLOT)}
        unfinished = [each for each in flush.buckets if each.prefix in stored or each.is_worth_undoing]
        if text := undo.check_members():
            warn(text)
        _let_members_erase(flush, members, node)
        for bucket in unfinished.copy():
            result = write_bucket(backup, bucket.rules_in(document), target or bucket.label, mode, node)
            report(result)
            if not result.left_out.count:
                unfinished.remove(bucket)
    finally:
        if unfinished:
            options = ["--as", target] if target else []
            options += {Mode.REPLACE: ["--replace"], Mode.MERGE: ["--merge"]}.get(mode, [])
            options += ["--partial"] * bool(backup.missing)
            _print_how_to_finish(directory, unfinished, [*options, "--host", node.host, "--port", str(node.port)])
        else:
            shutil.rmtree(directory)


def _let_members_erase(flush: Flush, members: Members, node: NodeClient) -> None:
    """Allows the members to erase a flush if they lack room, and waits a while until the cluster takes new keys again."""
    ask_all(members.clients, members.failures.copy(), "RW.UNDO", "FINISH", str(flush.number))
    deadline_s = time.monotonic() + TIMEOUT_S
    while "condition_growth_refused" in node.info("ringwise") and time.monotonic() < deadline_s:
        time.sleep(POLL_S)


def _fetch(members: Members, flush: Flush, document: Document, directory: Path) -> list[Snapshot]:
    """Downloads the members' snapshots of the flush into the directory, as a backup, and returns them. Raises OSError, and
    ClickException if the directory lacks room.
    """
    name = datetime.now(UTC).strftime("%Y%m%d-%H%M%S.%f")[:-3]
    clients = members.keeping(flush)
    snapshots = []
    staged = run_jobs(clients, members.failures, "verifying", "RW.UNDO", "STAGE", name, str(flush.number))
    _check_room(flush, staged.values(), directory)
    with closing(Download(name, {member: clients[member] for member in staged})) as download:
        for member, result in staged.items():
            try:
                with share_progress(f"fetching {member.name}") as show:
                    download.to_directory(member, [SnapshotFile(*each) for each in result["files"]], directory, show)
                download.finish()
                snapshots.append(_with_topology(directory / name / snapshot_name(member.name, member.id), document))
            except (CallError, StorageError) as error:
                members.failures[member] = error.reason if isinstance(error, CallError) else str(error)
    return snapshots


def _check_room(flush: Flush, staged: Collection[dict[str, Any]], directory: Path) -> None:
    """Raises ClickException if the download does not fit, or would make a node on that file system erase the flush."""
    volume = volume_of(directory).decode()
    free = free_bytes(directory)
    own = sum(each["bytes"] for each in staged) + max(each.size_bytes for each in flush.buckets)
    of_nodes = max((each["needed_free_bytes"] for each in staged if each["volume"] == volume), default=0)
    if staged and free < own + of_nodes:
        more = f", and a node there erases its flushed data unless {size_text(of_nodes)} stay free" if of_nodes else ""
        raise click.ClickException(
            f"{directory.parent} has {size_text(free)} free, but the undo needs {size_text(own)}{more}. "
            "Nothing was restored: set TMPDIR to a directory on another file system, or run this on another machine"
        )


def _with_topology(path: Path, document: Document) -> Snapshot:
    """Writes `document`, the newest topology from before the flush, into the manifest of a downloaded snapshot, and returns
    the snapshot. A member that was away has saved an older topology, so its rows may now count as those of an earlier owner.
    """
    write_manifest(path, msgspec.structs.replace(Snapshot(path).manifest, document=document.encode()))
    return Snapshot(path)


def _print_how_to_finish(directory: Path, buckets: list[KeptBucket], options: list[str]) -> None:
    warn(
        f"the download stays in {directory}, because the nodes may erase the flush. "
        "Finish the undo as follows, with the same credentials, and then remove that directory:"
    )
    for each in buckets:
        words = ["ringwise", "restore", str(directory), "--bucket", each.label, *options]
        click.echo(f"  {shlex.join(words)}", err=True)
