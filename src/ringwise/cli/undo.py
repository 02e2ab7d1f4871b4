"""`ringwise undo`: brings back what a FLUSHDB, a FLUSHALL or a drop of a bucket has removed (S13).

the notes of all members (undo_members.py) ─▶ one flush ─▶ the members write its buckets back (undo_orders.py)
"""

from __future__ import annotations

from datetime import UTC, datetime

import click

from ringwise.admin.flushes import Flush
from ringwise.admin.node_client import NodeClient
from ringwise.cli.jobs import clients_of, document_at, failure_text, run_jobs
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import confirm, counted, print_json, print_result, print_table, size_text, warn
from ringwise.cli.saved_buckets import Result, exit_code, mode_of
from ringwise.cli.undo_download import undo_by_download
from ringwise.cli.undo_members import Members, Undo
from ringwise.cli.undo_orders import undo_at_nodes
from ringwise.core.cluster.bucket_rules import is_label
from ringwise.core.cluster.document import NUMBERED_BUCKETS

NOT_KEPT = (
    "Nodes keep flushed data for --undo-minutes, unless their disks are low on space or the bucket has the engine memory. "
    "'ringwise restore --bucket' takes a bucket from a backup"
)


@click.command()
@click.argument("number", required=False, type=click.IntRange(min=1))
@click.option("--list", "only_lists", is_flag=True, help="Show the flushes that can be undone, with their numbers.")
@click.option("--bucket", metavar="NAME", help="Only this bucket. Without NUMBER, its last flush is taken.")
@click.option(
    "--as", "target", metavar="NAME", help="With --bucket, bring the bucket back under this name.  [default: its own]"
)
@click.option("--replace", is_flag=True, help="Overwrite keys that were written after the flush with their old values.")
@click.option(
    "--merge",
    is_flag=True,
    help="Merge the old values into keys that were written after the flush. Collections get the members of both, and "
    "counters add up.",
)
@click.option("--partial", is_flag=True, help="Undo the flush even if some acknowledged writes may be missing.")
@click.option("--erase", is_flag=True, help="Erase all flushed data now, so that nothing can be undone.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@at_node
@as_json
def undo(
    number: int | None,
    only_lists: bool,
    bucket: str | None,
    target: str | None,
    replace: bool,
    merge: bool,
    partial: bool,
    erase: bool,
    yes: bool,
    node: NodeClient,
    as_json: bool,
) -> int:
    """Bring back the keys that a FLUSHDB, a FLUSHALL or 'bucket drop' has removed; this needs no backup.

    Without NUMBER, the command offers to undo the last flush that has removed keys. A key that was written after the flush
    keeps its new value, unless you give --merge or --replace.

    Exit code 3 means that some keys could not be brought back. Exit code 4 means that some keys have kept a new value.
    """
    mode = mode_of(replace, merge)
    restores = number is not None or target is not None or replace or merge or partial
    if (only_lists and (erase or restores)) or (erase and (restores or bucket is not None)):
        raise click.UsageError("--erase takes all flushes, and --list takes only --bucket; neither goes with an undo")
    if target is not None and (bucket is None or not is_label(target)):
        raise click.UsageError(
            f"--as needs --bucket, and takes a number below {NUMBERED_BUCKETS} or a name in lower case"
        )
    document = document_at(node)
    members = Members(clients_of(document, node))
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
    return _undo(Undo(flush, members.topology_of(flush), members, node, target, mode, partial), as_json)


def _of_bucket(flushes: list[Flush], label: str | None) -> list[Flush]:
    """Returns the flushes that have emptied or dropped the bucket with this label, each reduced to that bucket. If `label` is
    None, it returns all flushes.
    """
    named = (each._replace(buckets=[one for one in each.buckets if label in (None, one.label)]) for each in flushes)
    return [each for each in named if each.buckets]


def _has_keys(flush: Flush) -> bool:
    return any(each.is_worth_undoing for each in flush.buckets)


def _undo(run: Undo, as_json: bool) -> int:
    """Writes the buckets of a flush back, prints the outcome, and returns the exit code."""
    flush = run.flush
    run.check_members()  # The members may take long to verify, so a refusal comes before that.
    results: list[Result] = []

    def report(result: Result) -> None:
        results.append(result)
        if not as_json:
            result.print_findings()
            keys = counted(result.keys, "key")
            click.echo(
                f"bucket {result.bucket}: {keys} of flush {flush.number} restored and compared{result.remarks()}"
            )

    left = undo_at_nodes(run, report)
    if left:
        undo_by_download(run._replace(flush=flush._replace(buckets=left)), report)
    if as_json:
        missing = [member.name for member in run.members.failures]
        print_json({"flush": flush.number, "buckets": [each.as_json() for each in results], "missing": missing})
    elif not results:
        click.echo(f"the members that keep flush {flush.number} have no keys of it")
    return exit_code(results)


def _erase(members: Members, as_json: bool) -> None:
    results = run_jobs(members.clients, members.failures, "erasing", "RW.UNDO", "ERASE")
    if members.failures:
        erased = "The others have erased their flushed data; run" if results else "Run"
        raise click.ClickException(f"{failure_text(members.failures)}. {erased} this command again when that is mended")
    erased_by = {member.name: result for member, result in results.items()}
    print_result(as_json, erased_by, f"erased all flushed data on {counted(len(results), 'member')}")


def _print_list(flushes: list[Flush], members: Members, as_json: bool) -> None:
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
    """Returns words that name the buckets of a flush, each with its estimated number of keys."""
    if not _has_keys(flush):
        return "its keys, which only absent members may have"
    return ", ".join(
        f"bucket {each.label}" + (f" (about {counted(each.keys, 'key')})" if each.keys else "")
        for each in flush.buckets
        if each.is_worth_undoing
    )
