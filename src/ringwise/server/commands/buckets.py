"""RW.BUCKET LIST | SHOW name | CREATE name … | SET name … | DROP name, SELECT, FLUSHDB, FLUSHALL: buckets and their rules (T2).

The connection uses a view of the node on the selected bucket (core/bucket_view.py), so other commands need not know of it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster import bucket_rules as buckets
from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.copies import Copies, copies_in, copies_text, datacenter_named, parse_copies
from ringwise.core.cluster.document import NUMBERED_BUCKETS, BucketRules, Document
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.ring import is_grouped
from ringwise.core.consistency import ALL
from ringwise.core.errors import Failure, NoSuchBucket, Refused
from ringwise.server.commands.keyspace import if_empty
from ringwise.server.errors import SYNTAX, CommandError, printable
from ringwise.server.execute.arguments import integer_of, option_pairs
from ringwise.server.execute.call import Call
from ringwise.server.execute.gather import when_done
from ringwise.server.execute.view import DONE, View
from ringwise.server.node_interface import Node, document_of
from ringwise.wire.replies import OK, Value

INT_MAX = 2**31 - 1  # Redis's own limit, which its error names


def select(call: Call) -> None:
    """SELECT: a number from 0 to 15, as in Redis, or a name."""
    label = call.arguments[1].decode("utf-8", "replace")
    call.client.select(_bucket(call, label) if buckets.is_name(label) else numbered_bucket(call, call.arguments[1]))
    call.reply(OK)


def numbered_bucket(call: Call | View, text: bytes) -> Node:
    """The node with the bucket of that number."""
    number = integer_of(text)
    if not -INT_MAX - 1 <= number <= INT_MAX:
        raise CommandError(f"ERR value is out of range, value must between {-INT_MAX - 1} and {INT_MAX}")
    if not 0 <= number < NUMBERED_BUCKETS:
        raise CommandError("ERR DB index is out of range")
    return _bucket(call, str(number))


def _bucket(call: Call | View, label: str) -> Node:
    node: Node | None = call.node.select(label)
    if node is None:
        raise NoSuchBucket(label)
    return node


def rw_bucket(call: Call) -> None:
    action, *words = call.arguments[1:]
    document = document_of(call.node)
    match action.upper(), words:
        case b"LIST", []:
            call.answer([described(rules) for rules in document.all_buckets()])
        case b"SHOW", [name]:
            call.answer(described(_named(document, name)))
        case b"CREATE", [name, *options]:
            label, settings = printable(name), _settings(options, document)
            _check_function(call, settings)
            _change(call, lambda document: buckets.create(document, label, settings), label)
        case b"SET", [name, *options] if options:
            label, settings = printable(name), _settings(options, document)
            _check_function(call, settings)
            _change(call, partial(buckets.change, label=label, settings=settings), label)
        case b"DROP", [name]:
            label = printable(name)
            _change(call, lambda document: buckets.drop(document, label), None)
        case _:
            raise CommandError(SYNTAX)


def _named(document: Document, name: bytes) -> BucketRules:
    rules = buckets.find(document, name.decode("utf-8", "replace"))
    if rules is None:
        raise NoSuchBucket(printable(name))
    return rules


def _settings(options: list[bytes], document: Document) -> Settings:
    values: dict[str, str | Copies] = {}
    home: str | None = None
    for option, text in option_pairs(options):
        match option:
            case b"N":
                values["n"] = _copies(text)
            case b"HOME":
                home = datacenter_named(printable(text))
            case b"TTL":
                values["ttl_s"] = integer_of(text)
            case b"CACHE_MS":
                values["cache_ms"] = integer_of(text)
            case b"MAX_MB":
                values["max_mb"] = integer_of(text)
            case b"EVICTION":
                values["eviction"] = printable(text.lower()).removeprefix("allkeys-")  # as Redis calls them
            case b"LOG" if text.lower() in (b"on", b"off"):
                values["log"] = text.lower() == b"on"
            case b"GROUPED" if text.lower() in (b"yes", b"no"):
                values["grouped"] = text.lower() == b"yes"
            case (b"R" | b"W") as which:
                values[which.decode().lower()] = _level(text)
            case b"LEVEL":
                values["r"] = values["w"] = _level(text)
            case (b"POLICY" | b"ENGINE" | b"CONDITIONS") as which:
                values[which.decode().lower()] = printable(text)
            case _:
                raise CommandError(SYNTAX)
    if home is not None:
        n = values.get("n") or copies_in(document.replicas, home) or BucketRules().n
        if not isinstance(n, int):
            raise CommandError("ERR a bucket with a home has all its copies there, so its N is a single number")
        values["n"] = {home: n}
    return Settings(**values)  # type: ignore[arg-type]


def _copies(text: bytes) -> Copies:
    try:
        return parse_copies(text.decode("utf-8", "replace"))
    except ValueError as error:
        raise CommandError(f"ERR {error}") from error


def _level(text: bytes) -> str:
    return "" if text.lower() == b"default" else printable(text.lower())


def _check_function(call: Call, settings: Settings) -> None:
    """This node must have the merge function; another node that lacks it keeps siblings."""
    policy, names = settings.policy or "", call.node.merging.names
    name = policy.removeprefix(buckets.MERGE)
    if name != policy and name not in names:
        raise CommandError(
            f"ERR this node has no merge function {name}: install a package with an entry point of that name in group "
            f"ringwise.merge on every node, and restart them; there are: {', '.join(names) or 'none'}"
        )


def _change(call: Call, change: Callable[..., Document | None], label: str | None) -> None:
    """Answers with the bucket's new rules, or OK if the bucket is dropped (label None)."""

    def reply_of(decided: Document) -> Value:
        """Another client may have dropped the bucket in the meantime."""
        return DONE if label is None else described(_named(decided, label.encode()))

    try:
        change(document_of(call.node))  # a refusal needs no majority
    except buckets.NeedsEmpty as refusal:
        call.node, call.level = _bucket(call, label or ""), ALL
        if_empty(call, partial(_change, call, partial(change, is_empty=True), label), Refused(refusal.reason))
    except ChangeRefused as refusal:
        call.fail(Refused(refusal.reason))
    else:
        call.hold_back_others()
        call.node.change_buckets(change, when_done(call, reply_of))


def described(rules: BucketRules) -> dict[bytes | str, Value]:
    log = "on" if rules.log else "off"
    of_memory: dict[bytes | str, Value] = {"max_mb": rules.max_mb, "eviction": rules.eviction, "log": log}
    return {
        "bucket": rules.label,
        "number": rules.number,
        "n": rules.n if isinstance(rules.n, int) else copies_text(rules.n),
        "r": rules.r or "default",
        "w": rules.w or "default",
        "policy": rules.policy,
        "ttl": rules.ttl_s,
        "cache_ms": rules.cache_ms,
        "engine": rules.engine,
        "flushes": rules.flushes,
        **(of_memory if rules.evicts else {}),
        **({"conditions": rules.conditions} if rules.conditions != "agreed" else {}),
        **({"grouped": "yes"} if is_grouped(rules.number) else {}),
    }


def flushdb(call: Call) -> None:
    """Removes all keys of the selected bucket at once; ASYNC or SYNC, their space is freed in the background."""
    _flush(call, call.node.flush)


def flushall(call: Call) -> None:
    """The same for every bucket."""
    _flush(call, call.node.flush_all)


def _flush(call: Call, flush: Callable[[Callable[[Failure | None], None]], None]) -> None:
    options = call.arguments[1:]
    if len(options) > 1 or (options and options[0].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError(SYNTAX)
    call.hold_back_others()
    flush(when_done(call))
