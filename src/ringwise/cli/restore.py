"""`ringwise restore`: fills a new cluster from a backup (S8). One bucket goes another way (restore_bucket.py).

open the snapshots ─▶ BEGIN ─▶ a process for each core checks and merges the copies of some slots (storage/backups/batches.py)
                            ─▶ this one LOADs their batches into the owners ─▶ VERIFY their Merkle trees ─▶ END
"""

from __future__ import annotations

import functools
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import datetime
from pathlib import Path

import click
import msgspec
from xxhash import xxh32_hexdigest

from ringwise.admin.node_client import CallError, NodeClient
from ringwise.admin.producers import produced
from ringwise.admin.supervision.processes import usable_cores
from ringwise.cli.archives import SOURCE, is_archive, unpacked
from ringwise.cli.backup import risk_text
from ringwise.cli.backups import last_before
from ringwise.cli.bucket_search import warn_if_empty
from ringwise.cli.jobs import (
    THREADS,
    TIMEOUT_S,
    clients_of,
    document_at,
    document_in,
    failure_text,
    patiently,
    progress,
    run_jobs,
)
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_result, warn
from ringwise.cli.restore_bucket import restore_bucket
from ringwise.cli.times import past_time
from ringwise.core.cluster.bucket_rules import is_label
from ringwise.core.cluster.copies import copies_text
from ringwise.core.cluster.document import NUMBERED_BUCKETS, Member, TopologyTooNew
from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.restoring import SavedBuckets
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.runtime.files import raise_file_limit
from ringwise.storage.backups.backup import Backup, Snapshot, date_warnings, passed_over, snapshots_in
from ringwise.storage.backups.batches import PIECE_BYTES, Batch, Batches, DamageFound, RangeRead, ranges_of
from ringwise.storage.backups.reader import BackupReader
from ringwise.storage.errors import StorageError
from ringwise.storage.integrity.check import BACKUP_REMEDY

RANGES_OF_A_PROCESS = 4  # at least, or its start takes longer than it saves
AGAIN = "The cluster serves no keys until you run this command again"


@click.command()
@click.argument("source", metavar="DIR", type=SOURCE)
@click.option("--partial", is_flag=True, help="Go on although the snapshots of some members are missing.")
@click.option(
    "--before",
    metavar="TIME",
    callback=past_time,
    help="Take the last backup that ended before this time, such as '14:05', '2026-12-25 14:05 UTC' or '20m ago'.",
)
@click.option("--bucket", metavar="NAME", help="Restore only this bucket, into a running cluster.")
@click.option("--as", "target", metavar="NAME", help="The name that the bucket gets.  [default: its own]")
@click.option("--replace", is_flag=True, help="With --bucket: the backup also wins over keys that the bucket has now.")
@at_node
@as_json
def restore(
    source: Path | str,
    partial: bool,
    before: datetime | None,
    bucket: str | None,
    target: str | None,
    replace: bool,
    node: NodeClient,
    as_json: bool,
) -> int:
    """Fill a new cluster of any size from a backup, or restore one bucket into a running cluster.

    DIR is a backup on this machine, or a directory or an s3:// URL with several, of which the newest finished one is taken.
    It may also be an archive of 'ringwise backup -', or - for one on stdin. Archives are unpacked into $TMPDIR.

    With --bucket, exit code 3 means that some keys are left out, and 4 that some were written in the cluster, and have stayed so.
    """
    if bucket is None and (target is not None or replace):
        raise click.UsageError("--as and --replace need --bucket")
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
            directory = stack.enter_context(unpacked(chosen, partial=partial))
        except StorageError as error:
            raise click.ClickException(f"{error}. Nothing was restored") from error
        backup = _opened(directory, partial)
        if bucket is not None:
            warn_if_empty(backup, bucket, source, before)
            return restore_bucket(backup, bucket, target or bucket, replace, node, as_json)
        _restore(backup, node, as_json)
    return 0


def _restore(backup: Backup, node: NodeClient, as_json: bool) -> None:
    try:
        with closing(BackupReader(backup)) as reader:
            unsettled = reader.unsettled()
    except (StorageError, PageUnreadable, OSError) as error:
        raise click.ClickException(f"{error}. Nothing was restored: {BACKUP_REMEDY}") from error
    # Other snapshots give other records, which a second run must not mix with those of the first.
    name = f"{backup.name}-{xxh32_hexdigest(b''.join(sorted(backup.snapshots)))}"
    saved = backup.document
    buckets = msgspec.msgpack.encode(SavedBuckets.of(saved))
    document = document_in(node.call("RW.RESTORE", "BEGIN", name, buckets, timeout_s=TIMEOUT_S))
    for before, rules in zip(saved.buckets, document.buckets, strict=True):
        if before.n != rules.n:
            click.echo(f"bucket {rules.label}: N is {copies_text(rules.n)}, and was {copies_text(before.n)}", err=True)
    try:
        takes_parts = document_at(node).allows(Format.RESTORE_IN_PARTS)
        records = _load(Batches(backup, unsettled, document.owners(), takes_parts), name, clients_of(document, node))
    except StorageError as error:
        raise click.ClickException(
            f"{error}. This cluster serves no keys. Start a new one, and {BACKUP_REMEDY}"
        ) from error
    except (CallError, OSError, OverflowError) as error:
        raise click.ClickException(f"{error}. {AGAIN}") from error
    users = [msgspec.msgpack.encode(saved.users)] if saved.users else []
    node.call("RW.RESTORE", "END", name, *users, timeout_s=TIMEOUT_S)
    print_result(
        as_json,
        {"backup": backup.name, "records": records, "missing": backup.missing},
        f"restored {records:,} records of backup {backup.name}; each node's hash tree equals the backup's",
    )


def _opened(directory: Path, partial: bool) -> Backup:
    try:
        snapshots = snapshots_in(directory, partial=partial)
        backup = Backup([Snapshot(path) for path in snapshots])
        for warning in date_warnings(directory):
            warn(warning)
        for name in passed_over(directory, snapshots):
            click.echo(f"backup {name} was not finished: restoring the earlier {backup.name}", err=True)
        if backup.missing:
            risk = risk_text(backup.document, backup.snapshots)
            text = f"backup {backup.name} lacks the snapshot of {', '.join(backup.missing)}. {risk}"
            if not partial:
                raise click.ClickException(f"{text}. Copy what is missing, name an earlier backup, or say --partial")
            click.echo(text, err=True)
        for snapshot in backup.snapshots.values():
            if snapshot.manifest.contents is None:
                with progress(f"verifying {snapshot.path.name}") as show:
                    snapshot.verify(show)
    except StorageError as error:
        raise click.ClickException(f"{error}. Nothing was restored: {BACKUP_REMEDY}") from error
    except (OSError, TopologyTooNew) as error:
        raise click.ClickException(str(error)) from error
    return backup


def _load(batches: Batches, name: str, clients: dict[Member, NodeClient]) -> int:
    """Returns the number of records, when the disks of all owners have them."""
    ranges = ranges_of(batches.backup)
    processes = max(1, min(usable_cores(), len(ranges) // RANGES_OF_A_PROCESS))
    producers = [functools.partial(batches.of, ranges[first::processes]) for first in range(processes)]
    items = produced(producers, lambda item: isinstance(item, Batch) and item.is_part)
    count = slots_done = 0
    with ThreadPoolExecutor(THREADS) as pool, progress("restoring") as show, closing(items):
        senders = {member.id: _Sender(client, name, pool) for member, client in clients.items()}
        for item in items:
            match item:
                case Batch(owners, data):
                    for owner in owners:
                        senders[owner].send(data)
                case RangeRead(slots, records, roots):
                    count += records
                    slots_done += len(slots)
                    for owner, root in roots.items():
                        senders[owner].root ^= root
                case DamageFound(text):
                    click.echo(f"{text}. Looking for equal copies in the other snapshots", err=True)
            show(slots_done)
        for sender in senders.values():
            sender.wait()
    failures: dict[Member, str] = {}
    for member, result in run_jobs(clients, failures, "verifying", "RW.RESTORE", "VERIFY", name).items():
        if int(result["root"], 16) != senders[member.id].root:
            failures[member] = "its records differ from those of the backup; has it restarted?"
    if failures:
        raise click.ClickException(f"{failure_text(failures)}. {AGAIN}")
    return count


class _Sender:
    """The batches for one member. The member checks one batch while the next one is filled."""

    def __init__(self, client: NodeClient, name: str, pool: ThreadPoolExecutor) -> None:
        self.root = 0  # that its Merkle tree must have in the end
        self._client = client
        self._name = name
        self._pool = pool
        self._request: Future[None] | None = None

    def send(self, batch: bytes) -> None:
        self.wait()
        self._request = self._pool.submit(patiently, lambda: self._send_pieces(batch))

    def wait(self) -> None:
        """Raises the CallError of the last batch."""
        if self._request is not None:
            self._request.result()

    def _send_pieces(self, batch: bytes) -> None:
        for at in range(0, len(batch), PIECE_BYTES):
            piece = batch[at : at + PIECE_BYTES]
            self._client.call("RW.RESTORE", "LOAD", self._name, str(at), str(len(batch)), piece, timeout_s=TIMEOUT_S)
