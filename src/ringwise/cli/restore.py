"""`ringwise restore`: fills a new cluster from a backup (S8). One bucket goes another way (restore_bucket.py).

read the manifests and the hints ─▶ BEGIN ─▶ send the tasks that have no notes (restore_tasks.py)
all tasks have notes, whichever command has sent them ─▶ VERIFY the Merkle roots ─▶ END

A *task* is the part of a restore that covers some slots. A member stores a *note* of each task that it has finished.
"""

from __future__ import annotations

import functools
import re
import shutil
from collections.abc import Mapping
from contextlib import ExitStack
from datetime import datetime
from operator import xor
from pathlib import Path
from typing import NamedTuple

import click
import msgspec
from xxhash import xxh32_hexdigest

from ringwise.admin.backup_donor import BackupDonor
from ringwise.admin.node_client import CallError, NodeClient
from ringwise.admin.object_store import StoreError
from ringwise.cli.archives import SOURCE, is_archive, opened
from ringwise.cli.backup import risk_text
from ringwise.cli.backups import choices_at, last_before
from ringwise.cli.bucket_search import warn_if_empty
from ringwise.cli.jobs import (
    TIMEOUT_S,
    clients_of,
    document_at,
    document_in,
    failure_text,
    progress,
    run_jobs,
)
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_result, warn
from ringwise.cli.restore_bucket import restore_bucket
from ringwise.cli.restore_tasks import NewCluster, TaskRunner
from ringwise.cli.saved_buckets import mode_of
from ringwise.cli.times import past_time
from ringwise.core.cluster.bucket_rules import is_label
from ringwise.core.cluster.copies import copies_text
from ringwise.core.cluster.document import NUMBERED_BUCKETS, Member, TopologyTooNew
from ringwise.core.cluster.restoring import SavedBuckets
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.runtime.files import raise_file_limit
from ringwise.storage.backups.backup import Backup, Snapshot, date_warnings, passed_over, snapshots_in
from ringwise.storage.backups.fetched_files import RemoteFile
from ringwise.storage.backups.tasks import Task, share_of
from ringwise.storage.errors import StorageError
from ringwise.storage.integrity.check import BACKUP_REMEDY

ROOM_SHARE = 0.5  # The fetched files of a backup may take this share of the free space in $TMPDIR.
AGAIN = "The cluster serves no keys until you run this command again"


class Share(NamedTuple):
    """This machine's part of a restore that several machines share: it is machine `number` of `machines`, counted from 1."""

    number: int = 1
    machines: int = 1


def _share_in(_context: click.Context, _option: click.Parameter, text: str | None) -> Share | None:
    if text is None:
        return None
    found = re.fullmatch(r"([0-9]{1,4})/([0-9]{1,4})", text)
    if found is None or not 1 <= int(found[1]) <= int(found[2]):
        raise click.BadParameter("write it as 2/4, for the second of four machines")
    return Share(int(found[1]), int(found[2]))


@click.command()
@click.argument("source", metavar="DIR", type=SOURCE)
@click.option("--partial", is_flag=True, help="Restore the backup even if it lacks the snapshots of some members.")
@click.option(
    "--before",
    metavar="TIME",
    callback=past_time,
    help="Take the last backup that ended before this time, such as '14:05', '2026-12-25 14:05 UTC' or '20m ago'.",
)
@click.option(
    "--share",
    metavar="I/N",
    callback=_share_in,
    help="Split the restore into N shares, and restore only share number I, such as 2/4. To restore faster, run "
    "each share on a different machine.",
)
@click.option("--bucket", metavar="NAME", help="Restore only this bucket, into a running cluster.")
@click.option("--as", "target", metavar="NAME", help="Restore the bucket under this name.  [default: its own]")
@click.option(
    "--replace",
    is_flag=True,
    help="With --bucket, overwrite keys that exist already with their values from the backup.",
)
@click.option(
    "--merge",
    is_flag=True,
    help="With --bucket, merge the backup into keys that exist already. Collections get the members of both, and "
    "counters add up.",
)
@at_node
@as_json
def restore(
    source: Path | str,
    partial: bool,
    before: datetime | None,
    share: Share | None,
    bucket: str | None,
    target: str | None,
    replace: bool,
    merge: bool,
    node: NodeClient,
    as_json: bool,
) -> int:
    """Fill a new cluster of any size from a backup, or restore one bucket into a running cluster.

    DIR is a directory on this machine or an s3:// URL. If it holds several backups, the newest finished one is restored. DIR
    may also be a tar archive that 'ringwise backup -' has written; with - as DIR, the archive is read from stdin. Files from
    an archive or from S3 pass through $TMPDIR. An interrupted restore continues where it stopped.

    With --bucket, exit code 3 means that some keys were not restored. Exit code 4 means that some keys existed already, and
    have kept their values; see --merge.
    """
    mode = mode_of(replace, merge)
    if bucket is None and (target is not None or replace):
        raise click.UsageError("--as and --replace need --bucket")
    if bucket is not None and share is not None:
        raise click.UsageError("--share is for a whole cluster, so it does not go with --bucket")
    if bucket is None and merge:
        raise click.UsageError("--merge needs --bucket")
    if target is not None and not is_label(target):
        raise click.UsageError(f"--as takes a number below {NUMBERED_BUCKETS}, or a name in lower case")
    if before is not None and isinstance(source, Path) and is_archive(source):
        raise click.UsageError(
            "--before chooses among the backups of a directory or an s3:// URL, and an archive is one"
        )
    chosen = source if before is None else last_before(source, before, partial)
    raise_file_limit()
    node.call("PING", timeout_s=TIMEOUT_S)  # before the download, which may take long
    with ExitStack() as stack:
        try:
            directory, remote = stack.enter_context(opened(chosen, partial=partial, whole=bucket is not None))
        except StorageError as error:
            raise click.ClickException(f"{error}. Nothing was restored") from error
        donor = _donor_of(source, directory, remote, partial)
        backup = donor.backup
        if bucket is not None:
            warn_if_empty(backup, bucket, source, before)
            return restore_bucket(backup, bucket, target or bucket, mode, node, as_json)
        _restore(donor, share or Share(), node, as_json)
    return 0


def _restore(donor: BackupDonor, share: Share, node: NodeClient, as_json: bool) -> None:
    """Restores this machine's share of a backup. If no other share is left, it ends the restore."""
    backup = donor.backup
    try:
        unsettled = donor.unsettled()
    except (StorageError, PageUnreadable, OSError) as error:
        raise click.ClickException(f"{error}. Nothing was restored: {BACKUP_REMEDY}") from error
    tasks = donor.tasks()
    cluster, clients = _begin(backup, node)
    try:
        TaskRunner(donor, unsettled, cluster).run(share_of(tasks, *share))
        records = _verify(cluster, clients, tasks)
        if records is None and share.machines == 1:
            raise click.ClickException("a member has lost the notes of some tasks")
    except StorageError as error:
        raise click.ClickException(
            f"{error}. This cluster serves no keys. Start a new one, and {BACKUP_REMEDY}"
        ) from error
    except (CallError, StoreError, OSError, OverflowError, click.ClickException) as error:
        if not _has_ended(node):
            raise click.ClickException(f"{error}. {AGAIN}") from error
        records = None
        text = f"another command has ended the restore of backup {backup.name}"
    else:
        text = f"restored share {share.number} of {share.machines} of backup {backup.name}; the last share ends the restore"
    if records is not None:
        users = [msgspec.msgpack.encode(backup.document.users)] if backup.document.users else []
        node.call("RW.RESTORE", "END", cluster.name, *users, timeout_s=TIMEOUT_S)
        text = f"restored {records:,} records of backup {backup.name}; each node's hash tree equals the backup's"
    print_result(as_json, {"backup": backup.name, "records": records, "missing": backup.missing}, text)


def _begin(backup: Backup, node: NodeClient) -> tuple[NewCluster, dict[Member, NodeClient]]:
    """Begins or resumes the restore, which gives the cluster the buckets of the backup. Returns the cluster that is being
    restored, and a client for each member.
    """
    # Other snapshots give other records, which a second run must not mix with those of the first.
    name = f"{backup.name}-{xxh32_hexdigest(b''.join(sorted(backup.snapshots)))}"
    saved = backup.document
    buckets = msgspec.msgpack.encode(SavedBuckets.of(saved))
    document = document_in(node.call("RW.RESTORE", "BEGIN", name, buckets, timeout_s=TIMEOUT_S))
    for before, rules in zip(saved.buckets, document.buckets, strict=True):
        if before.n != rules.n:
            click.echo(f"bucket {rules.label}: N is {copies_text(rules.n)}, and was {copies_text(before.n)}", err=True)
    clients = clients_of(document, node)
    by_id = {member.id: client for member, client in clients.items()}
    return NewCluster(name, by_id, document.owners()), clients


def _verify(cluster: NewCluster, clients: dict[Member, NodeClient], tasks: list[Task]) -> int | None:
    """Verifies the restored data of all members, and returns the number of restored records.

    A member's Merkle root must be the XOR of the roots in its notes. If it is not, the notes are deleted, so that the next
    run sends the tasks again. Returns None if some tasks are not finished, as when other machines share the restore. Raises
    ClickException and CallError.
    """
    notes = cluster.notes()
    if any(cluster.lacking(task, notes) for task in tasks):
        return None
    names = [task.name for task in tasks]
    records = {}
    failures: dict[Member, str] = {}
    for member, result in run_jobs(clients, failures, "verifying", "RW.RESTORE", "VERIFY", cluster.name).items():
        own = list(filter(None, map(notes[member.id].get, names)))
        records.update({each.task: each.records for each in own})
        if int(result["root"], 16) != functools.reduce(xor, (each.root for each in own), 0):
            cluster.forget(member.id)
            failures[member] = "its records differ from those of the backup, so the next run sends them all again"
    if failures:
        raise click.ClickException(failure_text(failures))
    return sum(records.values())


def _has_ended(node: NodeClient) -> bool:
    """Returns whether the restore has ended, as by another machine's share. It is False if the node cannot be asked."""
    try:
        return document_at(node).formed
    except CallError:  # The caller reports its own error.
        return False


def _donor_of(source: Path | str, directory: Path, remote: Mapping[Path, RemoteFile], partial: bool) -> BackupDonor:
    """Chooses the backup in `directory`, checks its snapshots, and returns the donor that reads its rows. `directory` is the
    local form of `source`. Raises ClickException.
    """
    try:
        snapshots = snapshots_in(directory)
        backup = Backup([Snapshot(path) for path in snapshots])
        for warning in date_warnings(directory):
            warn(warning)
        for name in passed_over(directory, snapshots):
            click.echo(f"backup {name} was not finished: restoring the earlier {backup.name}", err=True)
        if backup.missing:
            risk = risk_text(backup.document, backup.snapshots)
            text = f"backup {backup.name} lacks the snapshot of {', '.join(backup.missing)}. {risk}"
            if not partial:
                raise click.ClickException(f"{text}. Unless you can copy what is missing, {choices_at(source)}")
            click.echo(text, err=True)
        donor = BackupDonor(backup, remote, int(ROOM_SHARE * shutil.disk_usage(directory).free))
        for member, snapshot in backup.snapshots.items():
            if snapshot.manifest.contents is None:
                with progress(f"verifying {snapshot.path.name}") as show:
                    donor.verify(member, show)
            elif not remote:
                snapshot.open().close()
    except StorageError as error:
        raise click.ClickException(f"{error}. Nothing was restored: {BACKUP_REMEDY}") from error
    except (OSError, TopologyTooNew) as error:
        raise click.ClickException(str(error)) from error
    return donor
