"""`ringwise undo`: brings back what a FLUSHDB, a FLUSHALL or a drop of a bucket has removed (S13).

the notes of all members ─▶ one flush ─▶ its snapshots, fetched as those of a backup ─▶ restore_bucket.py, for each bucket
"""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Collection
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import click
import msgspec

from ringwise.admin.download import Download
from ringwise.admin.flushes import Flush, KeptBucket, flushes_in, may_lack_writes
from ringwise.admin.node_client import CallError, NodeClient
from ringwise.admin.transfer.importer import Importer
from ringwise.cli.export_import import KEYS_DIFFER, NEEDS_ATTENTION
from ringwise.cli.import_report import print_findings
from ringwise.cli.jobs import (
    TIMEOUT_S,
    ask_all,
    clients_of,
    document_at,
    document_in,
    failure_text,
    run_jobs,
    share_progress,
)
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import confirm, counted, print_json, print_result, print_table, size_text, warn
from ringwise.cli.restore_bucket import copy_bucket
from ringwise.core.cluster.bucket_rules import find, is_label
from ringwise.core.cluster.document import NUMBERED_BUCKETS, BucketRules, Document, Member
from ringwise.core.cluster.formats import Format
from ringwise.runtime.files import raise_file_limit
from ringwise.storage.backups.backup import Backup, Snapshot, snapshot_name, write_manifest
from ringwise.storage.backups.flushed import FlushNote
from ringwise.storage.backups.reader import EVERY_SLOT
from ringwise.storage.backups.snapshot_files import SnapshotFile
from ringwise.storage.errors import StorageError
from ringwise.storage.integrity.contents import bucket_of
from ringwise.storage.volume import free_bytes, volume_of

NOT_KEPT = (
    "Nodes keep flushed data for --undo-minutes, unless their disks are low on space or the bucket has the engine memory. "
    "'ringwise restore --bucket' takes a bucket from a backup"
)


@click.command()
@click.argument("number", required=False, type=click.IntRange(min=1))
@click.option("--list", "only_lists", is_flag=True, help="Show the flushes that can be undone, with their numbers.")
@click.option("--bucket", metavar="NAME", help="Only this bucket. Without NUMBER, its last flush is taken.")
@click.option("--as", "target", metavar="NAME", help="With --bucket: the name that it gets.  [default: its own]")
@click.option("--replace", is_flag=True, help="The old values also win over keys that were written since.")
@click.option("--partial", is_flag=True, help="Go on although acknowledged writes may be missing.")
@click.option("--erase", is_flag=True, help="Erase all flushed data now, so that nothing can be undone.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@at_node
@as_json
def undo(
    number: int | None,
    only_lists: bool,
    bucket: str | None,
    target: str | None,
    replace: bool,
    partial: bool,
    erase: bool,
    yes: bool,
    node: NodeClient,
    as_json: bool,
) -> int:
    """Bring back the keys that a FLUSHDB, a FLUSHALL or 'bucket drop' has removed; this needs no backup.

    Without NUMBER, it names the last flush that has removed keys, and asks. Keys that were written since stay as they are.
    $TMPDIR needs room for all copies of the flushed data.

    Exit code 3 means that some keys are left out, and 4 that some have been written since, and have stayed so.
    """
    restores = number is not None or target is not None or replace or partial
    if (only_lists and (erase or restores)) or (erase and (restores or bucket is not None)):
        raise click.UsageError("--erase takes all flushes, and --list takes only --bucket; neither goes with an undo")
    if target is not None and (bucket is None or not is_label(target)):
        raise click.UsageError(
            f"--as needs --bucket, and takes a number below {NUMBERED_BUCKETS} or a name in lower case"
        )
    document = document_at(node)
    if not document.allows(Format.KEPT_FLUSHES):
        raise click.ClickException(
            "no flushed data are kept until all members run 0.8.0 or later; "
            "'ringwise restore --bucket' takes a bucket from a backup"
        )
    members = _Members(clients_of(document, node))
    if erase:
        if not yes:
            confirm("erase all flushed and dropped data, so that nothing can be undone?")
        _erase(members, as_json)
        return 0
    every = _of_bucket(members.flushes(), bucket)
    flushes = [each for each in every if _has_keys(each)]
    if only_lists:
        _print_list(flushes, members, as_json)
        return 0
    if number is None:  # A flush that seems empty may have had all its keys on members that are absent.
        found = (each for each in every[::-1] if _has_keys(each) or members.lacking(each, members.topology_of(each)))
    else:
        found = (each for each in every if each.number == number)
    if (flush := next(found, None)) is None:
        which = "".join((f" {number}" if number else "", f" of bucket {bucket}" if bucket else ""))
        others = "'ringwise undo --list' shows those that are. " if flushes or bucket else ""
        failed = f"{failure_text(members.failures)}. " if members.failures else ""
        raise click.ClickException(f"no flush{which} is kept. {others}{failed}{NOT_KEPT}")
    if number is None and (earlier := [each for each in flushes if each.number < flush.number]):
        largest = max(earlier, key=lambda each: sum(one.size_bytes for one in each.buckets))
        click.echo(
            f"'ringwise undo --list' shows {len(earlier)} earlier {'flushes' if earlier[1:] else 'flush'}. "
            f"'ringwise undo {largest.number}' brings back {_buckets_text(largest)} of {_time_text(largest)}",
            err=True,
        )
    if number is None and not yes:
        confirm(f"undo flush {flush.number} of {_time_text(flush)}, and bring back {_buckets_text(flush)}?")
    return _undo(flush, members, target, replace, partial, node, as_json)


class _Members:
    """Asks the members. One that has failed is not asked again."""

    def __init__(self, clients: dict[Member, NodeClient]) -> None:
        self.clients = clients
        self.failures: dict[Member, str] = {}

    def flushes(self) -> list[Flush]:
        replies = ask_all(self.clients, self.failures, "RW.UNDO", "LIST")
        if not replies:
            raise click.ClickException(failure_text(self.failures))
        notes = [note for reply in replies.values() for note in msgspec.json.decode(reply, type=list[FlushNote])]
        return flushes_in(notes, len(self.clients))

    def topology_of(self, flush: Flush) -> Document:
        """Returns the newest document from before the flush. It has all of its incarnations."""
        note = max((bucket.notes[0] for bucket in flush.buckets), key=lambda each: each.before)
        client = next(client for member, client in self.clients.items() if member.id == note.node)
        return document_in(client.call("RW.UNDO", "TOPOLOGY", str(note.epoch), timeout_s=TIMEOUT_S))

    def fetch(self, flush: Flush, document: Document, directory: Path) -> list[Snapshot]:
        """Makes a backup of the snapshots of the members that keep the flush, and do not fail.

        Raises OSError, and ClickException if the directory lacks room.
        """
        name = datetime.now(UTC).strftime("%Y%m%d-%H%M%S.%f")[:-3]
        keeping = {note.node for bucket in flush.buckets for note in bucket.notes}
        clients = {member: each for member, each in self.clients.items() if member.id in keeping}
        snapshots = []
        staged = run_jobs(clients, self.failures, "verifying", "RW.UNDO", "STAGE", name, str(flush.number))
        _check_room(flush, staged.values(), directory)
        with closing(Download(name, {member: clients[member] for member in staged})) as download:
            for member, result in staged.items():
                try:
                    with share_progress(f"fetching {member.name}") as show:
                        download.to_directory(
                            member, [SnapshotFile(*each) for each in result["files"]], directory, show
                        )
                    download.finish()
                    snapshots.append(_with_topology(directory / name / snapshot_name(member.name, member.id), document))
                except (CallError, StorageError) as error:
                    self.failures[member] = error.reason if isinstance(error, CallError) else str(error)
        return snapshots

    def lacking(self, flush: Flush, document: Document) -> list[str]:
        """Returns the buckets of which the members that keep them may lack writes, also those that seem empty."""
        failed = {member.id for member in self.failures}
        return [
            each.label
            for each in flush.buckets
            if may_lack_writes(
                document, _rules_of(each, document), each.present - failed, {note.level for note in each.notes}
            )
        ]

    def check(self, flush: Flush, document: Document, partial: bool) -> str:
        """Returns what to say of the members that have no copy, if there are any. Raises ClickException if that matters."""
        failed = {member.id: reason for member, reason in self.failures.items()}
        present = set.intersection(*(each.present for each in flush.buckets)) - failed.keys()
        absent = [member for member in document.members if member.id not in present]
        text = failure_text({member: failed.get(member.id, "it does not keep this flush") for member in absent})
        if not (lacking := self.lacking(flush, document)):
            return text and f"{text}. The others have every write that a majority of its owners acknowledged"
        text = (
            f"{text or 'a member was being refilled'}. The others may lack acknowledged writes of "
            f"{'buckets' if lacking[1:] else 'bucket'} {', '.join(lacking)} in flush {flush.number}"
        )
        if not partial:
            raise click.ClickException(f"{text}. Nothing was restored: start what is down, or say --partial")
        return text


def _of_bucket(flushes: list[Flush], label: str | None) -> list[Flush]:
    """Returns the flushes of a bucket, or of all."""
    named = (each._replace(buckets=[one for one in each.buckets if label in (None, one.label)]) for each in flushes)
    return [each for each in named if each.buckets]


def _has_keys(flush: Flush) -> bool:
    return any(each.is_worth_undoing for each in flush.buckets)


def _rules_of(bucket: KeptBucket, document: Document) -> BucketRules:
    rules = find(document, bucket.label)
    assert rules is not None, "a note has the document from before its flush"
    return rules


def _undo(
    flush: Flush, members: _Members, target: str | None, replace: bool, partial: bool, node: NodeClient, as_json: bool
) -> int:
    """Returns the exit code."""
    document = members.topology_of(flush)
    members.check(flush, document, partial)  # The download may take long, so a refusal comes before it.
    raise_file_limit()
    results = []
    directory = Path(mkdtemp(prefix="ringwise-undo-"))
    # While any bucket is unfinished, the download stays, because the nodes may have erased their copies.
    unfinished: list[KeptBucket] = []
    try:
        try:
            snapshots = members.fetch(flush, document, directory)
        except OSError as error:
            raise click.ClickException(f"{error}. TMPDIR needs room for all copies; nothing was restored") from error
        if not snapshots:
            raise click.ClickException(f"{failure_text(members.failures)}. Nothing was restored")
        backup = Backup(snapshots)
        backup.name = f"flush-{flush.number}"
        stored = {bucket_of(section) for each in snapshots for section in each.sections(EVERY_SLOT)}
        unfinished = [each for each in flush.buckets if each.prefix in stored or each.is_worth_undoing]
        if text := members.check(flush, document, partial):
            warn(text)
        for bucket in unfinished.copy():
            run = copy_bucket(backup, _rules_of(bucket, document), target or bucket.label, replace, node)
            results.append(_report(flush, target or bucket.label, run, as_json))
            if not run.left_out.count:
                unfinished.remove(bucket)
    finally:
        if unfinished:
            options = ["--as", target] if target else []
            options += ["--replace"] * replace + ["--partial"] * bool(backup.missing)
            _print_how_to_finish(directory, unfinished, [*options, "--host", node.host, "--port", str(node.port)])
        else:
            shutil.rmtree(directory)
    if as_json:
        missing = [member.name for member in members.failures]
        print_json({"flush": flush.number, "buckets": results, "missing": missing})
    elif not results:
        click.echo(f"the members that keep flush {flush.number} have no keys of it")
    is_left_out = any(each["left_out"] for each in results)
    return KEYS_DIFFER if any(each["different"] for each in results) else NEEDS_ATTENTION if is_left_out else 0


def _check_room(flush: Flush, staged: Collection[dict[str, Any]], directory: Path) -> None:
    """Raises ClickException if the download would fail, or make a node on the same file system erase the flush."""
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
    """A member that was away has an older topology. The reader takes its rows as those of an earlier owner."""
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


def _report(flush: Flush, label: str, run: Importer, as_json: bool) -> dict[str, Any]:
    if not as_json:
        print_findings("different", run.differing, "")
        print_findings("left out", run.left_out, "")
        others = f"; its {counted(run.only_in_cluster.count, 'other key')} stayed" if run.only_in_cluster.count else ""
        click.echo(f"bucket {label}: {counted(run.equal, 'key')} of flush {flush.number} restored and compared{others}")
    return {
        "bucket": label,
        "keys": run.equal,
        "written": run.written,
        "different": run.differing.count,
        "left_out": run.left_out.count,
        "only_in_cluster": run.only_in_cluster.count,
    }


def _erase(members: _Members, as_json: bool) -> None:
    results = run_jobs(members.clients, members.failures, "erasing", "RW.UNDO", "ERASE")
    if members.failures:
        erased = "The others have erased their flushed data; run" if results else "Run"
        raise click.ClickException(f"{failure_text(members.failures)}. {erased} this command again when that is mended")
    erased_by = {member.name: result for member, result in results.items()}
    print_result(as_json, erased_by, f"erased all flushed data on {counted(len(results), 'member')}")


def _print_list(flushes: list[Flush], members: _Members, as_json: bool) -> None:
    if members.failures:
        warn(failure_text(members.failures))
    rows = [(flush, bucket) for flush in flushes for bucket in flush.buckets if bucket.is_worth_undoing]
    if as_json:
        names = {member.id: member.name for member in members.clients}
        print_json(
            [
                {
                    "flush": flush.number,
                    "time": _time_text(flush),
                    "bucket": bucket.label,
                    "dropped": bucket.is_dropped,
                    "keys": bucket.keys,
                    "bytes": bucket.size_bytes,
                    "members": sorted(names[each] for each in bucket.present),
                }
                for flush, bucket in rows
            ]
        )
    elif rows:
        cells = [
            (
                str(flush.number),
                _time_text(flush),
                bucket.label + " (dropped)" * bucket.is_dropped,
                "?" if bucket.keys is None else f"{bucket.keys:,}",
                size_text(bucket.size_bytes),
                f"{len(bucket.present)} of {len(members.clients)}",
            )
            for flush, bucket in rows
        ]
        print_table(("flush", "time", "bucket", "keys", "size", "members"), cells)
    else:
        click.echo(f"no flush is kept. {NOT_KEPT}")


def _time_text(flush: Flush) -> str:
    return datetime.fromtimestamp(flush.wall_ms // 1000, UTC).astimezone().isoformat(" ")


def _buckets_text(flush: Flush) -> str:
    if not _has_keys(flush):
        return "its keys, which only absent members may have"
    return ", ".join(
        f"bucket {each.label}" + (f" (about {counted(each.keys, 'key')})" if each.keys else "")
        for each in flush.buckets
        if each.is_worth_undoing
    )
