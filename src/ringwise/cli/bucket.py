"""`ringwise bucket`: lists, creates, shows, changes and drops buckets, which are namespaces with rules of their own."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from ringwise.admin.bucket_defaults import UNCHANGED
from ringwise.admin.bucket_usage import with_usage
from ringwise.admin.node_client import DECISION_TIMEOUT_S, NodeClient
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import aligned, confirm, print_json, print_result, size_text
from ringwise.core.cluster.copies import least_copies, parse_copies

COLUMNS = ("bucket", "n", "r", "w", "policy", "ttl", "cache_ms", "engine", "flushes")
MEMORY_COLUMNS = ("max_mb", "eviction", "log")
USAGE_COLUMNS = ("keys", "bytes", "requests")


@click.group()
def bucket() -> None:
    """Manage buckets, which are like Redis's databases, but have names and rules of their own."""


def _rules[F: Callable[..., object]](command: F) -> F:
    for option in (
        click.option(
            "--log",
            type=click.Choice(["on", "off"]),
            help="Whether a bucket with the engine 'memory' logs its writes. With off, a node that crashes loses what "
            "was written since its last snapshot.",
        ),
        click.option(
            "--eviction",
            help="Which keys a full bucket with the engine 'memory' evicts: the least recently used (lru), or the "
            "least often used (lfu).",
        ),
        click.option(
            "--max-mb",
            type=int,
            metavar="MIB",
            help="How much memory a bucket with the engine 'memory' may use on each node.  [default: 256]",
        ),
        click.option(
            "--conditions",
            type=click.Choice(["agreed", "ordered"]),
            help="How many copies must answer SET NX and scripts that write. With 'agreed', these commands need a "
            "majority of the key's copies, which makes them safe for locks. With 'ordered', they need only as many "
            "copies as their consistency level asks for, and so do pops and transactions, which suits sessions "
            "and caches. Only an empty bucket can go back to 'agreed'.",
        ),
        click.option(
            "--atomic/--no-atomic",
            default=None,
            help="Make MSET, DEL and MULTI atomic at every consistency level, and let MGET read all its keys at one "
            "moment. These commands then need a majority of the copies of each key.",
        ),
        click.option(
            "--grouped/--no-grouped",
            default=None,
            help="Store all keys of the bucket on the same nodes: on three nodes, if keys have three copies. Transactions "
            "are then fast, but the bucket cannot outgrow these nodes. The bucket must be empty.",
        ),
        click.option(
            "--engine",
            help="The storage engine: lsm, btree, or memory for a cache. The bucket must be empty.  [default: lsm]",
        ),
        click.option(
            "--quota-mb",
            type=click.IntRange(min=0),
            metavar="MIB",
            help="Refuse writes that add data once the bucket has this size, counting one copy of each key. 0 means no "
            "quota.",
        ),
        click.option(
            "--ttl",
            type=click.IntRange(min=0),
            metavar="SECONDS",
            help="The time to live of keys that are written without one. With 0, they do not expire.",
        ),
        click.option(
            "--cache-ms",
            type=click.IntRange(min=0),
            metavar="MS",
            help="For how long a node may repeat its answer to a read without asking other nodes again. 0 turns that "
            "off.",
        ),
        click.option(
            "--policy",
            help="What a read returns after concurrent writes of a key: all their values (siblings), the newest value "
            "(lww), or the result of a merge function (merge:NAME).",
        ),
        click.option(
            "--level", help="The default consistency level of both reads and writes, such as quorum or linearizable."
        ),
        click.option("--w", help="The default consistency level of writes. It takes the same values as --r."),
        click.option(
            "--r",
            help="The default consistency level of reads: one (or eventual), quorum, all, strong, or a number of copies. "
            "'default' removes the setting.",
        ),
        click.option(
            "--home",
            metavar="DATACENTER",
            help="Keep all copies of the bucket in this data centre, so that its locks need not wait for the other "
            "data centres.",
        ),
        click.option(
            "--n",
            help="How many copies of each key are kept in each data centre, such as 3, or eu=3,us=2.  [default: as many as "
            "in bucket 0]",
        ),
    ):
        command = option(command)
    return command


@bucket.command("list")
@click.option(
    "--all", "everything", is_flag=True, help="Also show the numbered buckets that have no keys and no rules."
)
@at_node
@as_json
def list_(everything: bool, node: NodeClient, as_json: bool) -> None:
    """Show all buckets with their rules, keys, bytes and requests."""
    buckets = with_usage(node, _call(node, "LIST"))
    if as_json:
        print_json(buckets)
    else:
        _print([each for each in buckets if everything or not _is_unused(each)])


def _is_unused(bucket: dict[str, Any]) -> bool:
    """Returns whether a bucket is one of 1 to 15, which always exist, and has neither keys nor changed rules."""
    has_rules = bucket.keys() & {"conditions", "atomic", "quota_mb"} or UNCHANGED.items() - bucket.items()
    return bucket["number"] in range(1, 16) and not (has_rules or bucket.get("keys"))


@bucket.command()
@click.argument("name")
@at_node
@as_json
def show(name: str, node: NodeClient, as_json: bool) -> None:
    """Show the rules, keys, bytes and requests of bucket NAME."""
    print_result(as_json, with_usage(node, [_call(node, "SHOW", name)])[0], _print_rules)


@bucket.command()
@click.argument("name")
@_rules
@at_node
@as_json
def create(name: str, node: NodeClient, as_json: bool, **rules: str | int | None) -> None:
    """Create bucket NAME. If it exists already with the same rules, nothing changes."""
    print_result(as_json, _call(node, "CREATE", name, *_arguments(rules)), _print_rules)


@bucket.command("set")
@click.argument("name")
@_rules
@at_node
@as_json
def set_(name: str, node: NodeClient, as_json: bool, **rules: str | int | None) -> None:
    """Change rules of bucket NAME. If you change --n, the cluster copies or deletes data."""
    arguments = _arguments(rules)
    if not arguments:
        raise click.UsageError("give a rule to change, such as --n, --level, --policy, --ttl or --max-mb")
    print_result(as_json, _call(node, "SET", name, *arguments), _print_rules)


@bucket.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@at_node
def drop(name: str, yes: bool, node: NodeClient) -> None:
    """Drop bucket NAME with all its keys. For some hours, 'ringwise undo' can bring it back."""
    if not yes:
        confirm(f"drop bucket {name} with all its keys?")
    _call(node, "DROP", name)


def _arguments(rules: dict[str, str | int | None]) -> list[str]:
    words = {name: ("no", "yes")[value] if isinstance(value, bool) else value for name, value in rules.items()}
    return [word for name, value in words.items() if value is not None for word in (name.upper(), str(value))]


def _call(node: NodeClient, *arguments: str) -> Any:
    return node.json("RW.BUCKET", *arguments, timeout_s=DECISION_TIMEOUT_S)


def _print_rules(bucket: dict[str, Any]) -> None:
    _print([bucket])
    if "grouped" in bucket:
        click.echo("All keys of this bucket have the same owners, so more nodes do not make it faster.", err=True)
    elif "conditions" in bucket:
        click.echo("In a partition, both sides may win a SET NX here. Keep locks in another bucket.", err=True)
    r = str(bucket["r"])
    w = str(bucket["w"])
    n = least_copies(parse_copies(str(bucket["n"])))
    if r.isdigit() and w.isdigit() and int(r) + int(w) <= n:
        click.echo(
            f"A read may miss the last write, because R + W = {int(r) + int(w)} is not more than N = {n}.", err=True
        )


def _print(buckets: list[dict[str, Any]]) -> None:
    columns: tuple[str, ...] = COLUMNS + (MEMORY_COLUMNS if any("max_mb" in each for each in buckets) else ())
    for rule, usual in (("conditions", "agreed"), ("atomic", "no"), ("grouped", "no"), ("quota_mb", "-")):
        if any(rule in each for each in buckets):
            columns = (*columns, rule)
            buckets = [{rule: usual, **each} for each in buckets]
    if any("bytes" in each for each in buckets):
        columns = (*columns, *USAGE_COLUMNS)
        buckets = list(map(_with_usage_texts, buckets))
    for line in aligned([columns, *([str(each.get(column, "-")) for column in columns] for each in buckets)]):
        click.echo(line)


def _with_usage_texts(bucket: dict[str, Any]) -> dict[str, Any]:
    if "bytes" not in bucket:
        return bucket
    size = size_text(bucket["bytes"]) + (" (full)" if bucket["full"] else "")
    return bucket | {"keys": f"{bucket['keys']:,}", "bytes": size, "requests": f"{bucket['requests']:,}"}
