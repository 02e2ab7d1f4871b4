"""RW.BUCKET, SELECT, FLUSHDB and FLUSHALL: buckets and their rules (T2).

The connection uses a view of the node on the selected bucket (core/bucket_view.py), so other commands need not know of it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, TypeAlias, cast

from ringwise.core.cluster import bucket_rules as buckets
from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.bucket_slots import is_grouped
from ringwise.core.cluster.copies import Copies, copies_in, copies_text, datacenter_named, parse_copies
from ringwise.core.cluster.document import NUMBERED_BUCKETS, BucketRules, Document
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.paxos import Change
from ringwise.core.consistency import ALL, canonical
from ringwise.core.errors import NoSuchBucket, QuorumNotReached, Refused
from ringwise.core.fibers import wait
from ringwise.core.keyspace.key_counts import BucketKeys
from ringwise.core.topology_requests import Emptied
from ringwise.server.commands.keys.keyspace import any_key
from ringwise.server.errors import SYNTAX, CommandError, printable
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import REPEATED, AnyOf, Options, choice, followed
from ringwise.server.execute.planned import planned
from ringwise.server.execute.view import DONE, View
from ringwise.server.node_interface import Node, document_of
from ringwise.wire.replies import OK, ReplyMap, Value

INT_MAX = 2**31 - 1  # Redis's own limit, which its error names


def select(call: Call) -> None:
    label = call.arguments[1].decode("utf-8", "replace")
    call.client.select(_bucket(call, label) if buckets.is_name(label) else numbered_bucket(call, call.arguments[1]))
    call.reply(OK)


def numbered_bucket(call: Call | View, text: bytes) -> Node:
    """Returns the node's view of a bucket from 0 to 15, or raises CommandError in Redis's words."""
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


@planned
def rw_bucket(call: Call, action: bytes, *words: bytes) -> Value:
    document = document_of(call.node)
    waiting = call.node.paxos.applicants.datacenters(document, call.node.now.now_ms)
    match action.upper(), words:
        case b"LIST", []:
            return [described(rules) for rules in _visible(call, document)]
        case b"USAGE", []:
            return _usage(call)
        case b"SHOW", [name]:
            return described(_named(document, name))
        case b"CREATE", [name, *options]:
            label = printable(name)
            settings = _settings(call, options)
            return _change(call, lambda document: buckets.create(document, label, settings, waiting), label)
        case b"SET", [name, *options] if options:
            label = printable(name)
            settings = _settings(call, options)
            return _change(call, partial(buckets.change, label=label, settings=settings, waiting=waiting), label)
        case b"DROP", [name]:
            label = printable(name)
            _decide(call, partial(buckets.drop, label=label), emptied=label)
            return DONE
    raise CommandError(SYNTAX)


def _visible(call: Call, document: Document) -> list[BucketRules]:
    return [rules for rules in document.all_buckets() if call.client.login.rights.uses_bucket(rules.label)]


def _usage(call: Call) -> Value:
    """Answers RW.BUCKET USAGE with the keys and bytes of one copy of each bucket, and the requests that this node has got."""
    wait(call.node.keyspace.key_counts.update)
    counts = call.node.keyspace.key_counts.buckets
    usage = []
    for rules in _visible(call, document_of(call.node)):
        bucket = _bucket(call, rules.label).bucket
        counted = counts.get(rules.number, BucketKeys(0, 0, 0))
        fields = {"keys": counted.keys, "bytes": counted.size_bytes, "requests": bucket.requests}
        usage.append({"bucket": rules.label, **fields, "full": int(bucket.is_full)})
    return cast("Value", usage)


def _named(document: Document, name: bytes) -> BucketRules:
    rules = buckets.find(document, name.decode("utf-8", "replace"))
    if rules is None:
        raise NoSuchBucket(printable(name))
    return rules


def _copies(_call: Call, text: bytes) -> Copies:
    try:
        return parse_copies(text.decode("utf-8", "replace"))
    except ValueError as error:
        raise CommandError(f"ERR {error}") from error


_Text: TypeAlias = Annotated[str | None, lambda _call, text: printable(text)]


class _Rules(Options):
    n: Annotated[Copies | None, _copies] = None
    home: _Text = None
    levels: Annotated[
        Sequence[tuple[str, bytes]], AnyOf(R=followed("r"), W=followed("w"), LEVEL=followed("rw")), REPEATED
    ] = ()
    policy: _Text = None
    engine: _Text = None
    conditions: _Text = None
    ttl: int | None = None
    cache_ms: int | None = None
    max_mb: int | None = None
    quota_mb: int | None = None
    # Redis calls them allkeys-lru and allkeys-lfu.
    eviction: Annotated[str | None, lambda _call, text: printable(text.lower()).removeprefix("allkeys-")] = None
    log: Annotated[object, choice(ON=True, OFF=False)] = None
    atomic: Annotated[object, choice(YES=True, NO=False)] = None
    grouped: Annotated[object, choice(YES=True, NO=False)] = None


def _settings(call: Call, words: Sequence[bytes]) -> Settings:
    rules = _Rules.of(call, words)
    values = {name: value for name, value in vars(rules).items() if name in Settings.__struct_fields__}
    for names, text in rules.levels:
        values |= dict.fromkeys(names, "" if text.lower() == b"default" else printable(canonical(text)))
    if rules.home is not None:
        home = datacenter_named(rules.home)
        n = rules.n or copies_in(document_of(call.node).replicas, home) or BucketRules().n
        if not isinstance(n, int):
            raise CommandError("ERR a bucket with a home has all its copies there, so its N is a single number")
        values["n"] = {home: n}
    _check_function(call, rules.policy or "")
    return Settings(ttl_s=rules.ttl, **values)


def _check_function(call: Call, policy: str) -> None:
    """Raises CommandError if this node lacks the policy's merge function. Another node that lacks it keeps siblings."""
    name = policy.removeprefix(buckets.MERGE)
    names = call.node.merging.names
    if name != policy and name not in names:
        raise CommandError(
            f"ERR this node has no merge function {name}: install a package with an entry point of that name in group "
            f"ringwise.merge on every node, and restart them; there are: {', '.join(names) or 'none'}"
        )


def _change(call: Call, change: Callable[..., Document | None], label: str) -> Value:
    """Creates or alters a bucket, and returns its new rules. If the bucket has to be empty, it first asks all owners."""
    try:
        decided = _decide(call, change)
    except buckets.NeedsEmpty as refusal:
        call.node = _bucket(call, label)
        call.level = ALL
        if _has_keys(call):
            raise Refused(refusal.reason) from None
        decided = _decide(call, partial(change, is_empty=True), emptied=label)
    # Another client may have dropped the bucket in the meantime.
    return described(_named(decided, label.encode()))


def _decide(call: Call, change: Change, emptied: str | None = None) -> Document:
    """Has the members agree on a change of a bucket, and returns the new document. Raises NeedsEmpty or a Failure. `emptied`
    names the bucket if the change discards its keys. The change then has to pass the checks of a FLUSHDB (T3).
    """
    try:
        change(document_of(call.node))  # a refusal needs no majority
    except buckets.NeedsEmpty:
        raise
    except ChangeRefused as refusal:
        raise Refused(refusal.reason) from None
    levels: Emptied = {}
    if emptied is not None:
        bucket = _bucket(call, emptied).bucket
        levels = {bucket: call.client.level_in(bucket)}
    call.hold_back_others()
    decided: Document = wait(partial(call.node.topology_requests.change_buckets, change, emptied=levels))
    return decided


def _has_keys(call: Call) -> bool:
    try:
        return bool(any_key(call))
    except QuorumNotReached as error:
        raise CommandError(
            f"{error.code} this change needs an empty bucket, and only {error.acknowledged} of {error.needed} owners can "
            "confirm that; nothing was changed, try again when all members are up"
        ) from error


def described(rules: BucketRules) -> ReplyMap:
    log = "on" if rules.log else "off"
    of_memory: ReplyMap = {"max_mb": rules.max_mb, "eviction": rules.eviction, "log": log}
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
        **({"quota_mb": rules.quota_mb} if rules.quota_mb else {}),
        **({"atomic": "yes"} if rules.atomic else {}),
        **({"grouped": "yes"} if is_grouped(rules.number) else {}),
    }


def flush(call: Call, _how: Annotated[None, choice(ASYNC=None, SYNC=None)] = None, *, of_all: bool) -> Value:
    """Runs FLUSHDB, or FLUSHALL with `of_all`. The keys go at once, and their space is freed later, even with SYNC."""
    call.hold_back_others()
    is_abandoned = partial(call.is_abandoned, 0)
    if of_all:
        wait(partial(call.node.topology_requests.flush_all, is_abandoned=is_abandoned, level_in=call.client.level_in))
    else:
        wait(partial(call.node.flush, is_abandoned=is_abandoned, level=call.level))
    return DONE


flushdb = planned(partial(flush, of_all=False))
flushall = planned(partial(flush, of_all=True))
