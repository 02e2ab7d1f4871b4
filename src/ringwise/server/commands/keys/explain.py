"""RW.EXPLAIN key: the owners of a key, the copy of each, how the copies compare, and what a read would answer.

current      the copy has every write that an answering owner has
behind       another owner has more; the next read repairs the copy
conflicting  the copy has a write that another owner lacks, and the other way round
absent       the owner has no copy, though others do
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial, reduce
from itertools import combinations

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import context_key
from ringwise.core.cluster.topology import Topology
from ringwise.core.consistency import ALL, LOCAL_ONE, LOCAL_QUORUM, LOCAL_STRONG, ONE, QUORUM, STRONG
from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet
from ringwise.core.data.collections.rows import sort_key_of
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import Sibling
from ringwise.core.data.types import hyperloglog, stream_rows
from ringwise.core.data.types.counter import CONTRIBUTION, EXPIRY, YIELDS, amount_in, is_value
from ringwise.core.data.types.or_map import FIELD_EXPIRY, HASH, KINDS, LIST, STREAM, as_text, time_in
from ringwise.core.data.types.or_set import MEMBER, MEMBER_TOMBSTONE
from ringwise.core.fibers import wait
from ringwise.core.replication.reads.explain import ANSWERED, Copy, Explanation, Summary
from ringwise.server.commands.keys.clock_text import Names
from ringwise.server.commands.keys.key_info import type_of
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import Key
from ringwise.server.execute.planned import planned
from ringwise.wire.replies import ReplyMap, Value

LEVELS = (ONE, QUORUM, STRONG, ALL)
LOCAL_LEVELS = (LOCAL_ONE, LOCAL_QUORUM, LOCAL_STRONG)


@planned
def rw_explain(call: Call, key: Key) -> Value:
    node = call.node
    explanation = wait(partial(node.explain, key))
    return explanation_reply(explanation, node.topology, node.now.wall_ms, node.bucket.number)


def explanation_reply(explanation: Explanation, topology: Topology, wall_ms: int, bucket: int = 0) -> ReplyMap:
    all_records = _records_of(explanation)
    merged = _merged(all_records)
    siblings = reading.siblings(merged, wall_ms) if merged else []
    state = records.unpack(merged) if merged else records.NOTHING
    # The merge of a linearizable key is one of its copies, and may lack the actors of the others (V10).
    seen = [actor for each in map(records.unpack, all_records) for actor, _ in (*each.vector, *each.cloud)]
    names = Names(topology, seen)

    def described(copy: Copy) -> Value:
        state = records.unpack(copy.record) if copy.record else records.NOTHING
        return {
            "node": topology.name_of(copy.owner),
            "id": copy.owner.hex(),
            "state": copy.state,
            "compared": _compared(copy.record, all_records) if copy.state == ANSWERED else "",
            "clock": names.clock(state.vector, state.cloud),
            "versions": [_sibling(sibling, names, wall_ms) for sibling in _in_order(state.siblings)],
            "hints": [
                topology.name_of(other.owner)
                for other in (*explanation.copies, *explanation.fallbacks)
                if copy.owner in other.hinted
            ],
        }

    return {
        "key": explanation.key,
        "slot": explanation.slot,
        "owners": list(map(described, explanation.copies)),
        "stand_ins": list(map(described, explanation.fallbacks)),
        "clock": names.clock(state.vector, state.cloud),
        "siblings": [_sibling(sibling, names, wall_ms) for sibling in siblings],
        "reads": _reads_by_level(explanation, topology, wall_ms),
        "context": (versions.context_of(merged) if merged else Context()).token(context_key(bucket, explanation.key)),
    }


def value_reply(explanation: Explanation, topology: Topology, wall_ms: int) -> Value:
    """Returns the version that a client reads if all these copies answer, with its `kind`, or None if the key is absent."""
    merged = _merged(_records_of(explanation))
    live = reading.visible_version(merged, wall_ms)
    if live is None:
        return None
    kind = type_of(live)
    summaries = [each for each in _records_of(explanation) if isinstance(each, Summary)]
    if any(live in records.unpack(each).siblings for each in summaries):
        kind = "large collection"
    elif live.content_type == hyperloglog.ESTIMATE:
        kind = "hyperloglog"
        live = structs.replace(live, value=reading.hyperloglog_value(merged, wall_ms))
    elif not reading.is_plain(live):
        live = reading.siblings(merged, wall_ms)[0]
    return {**_sibling(live, Names(topology, [live.actor]), wall_ms), "kind": kind}


def has_summary(explanation: Explanation) -> bool:
    return Summary in map(type, _records_of(explanation))


def _records_of(explanation: Explanation) -> list[bytes]:
    owned = [copy.record for copy in explanation.copies if copy.state == ANSWERED]
    return owned + [copy.record for copy in explanation.fallbacks if copy.record]


def _in_order(siblings: list[Sibling]) -> list[Sibling]:
    """Sorts versions for display: the newest first, and then the elements of a list or a stream in their own order."""
    by_age = sorted(siblings, key=lambda each: (each.stamp, each.actor), reverse=True)
    return sorted(
        by_age, key=lambda each: sort_key_of(each) if each.content_type in (LIST.entry, STREAM.entry) else b""
    )


def _merged(copies: Sequence[bytes]) -> bytes:
    """Merges the owners' copies of a key into one record, for display. Large collections come only as a `Summary`, which
    cannot be merged. The result then has the versions of those copies that are not behind another copy.
    """
    if Summary not in map(type, copies):
        return reduce(versions.merge, copies, b"")
    newest: list[bytes] = []
    dots = DotSet()
    for copy in copies:
        dots.update(versions.seen_dots(copy))
        if not any(_covers(each, copy) for each in newest):
            newest = [*(each for each in newest if not _covers(copy, each)), copy]
    siblings = {version for each in newest for version in records.unpack(each).siblings}
    return records.encode(records.Record(*dots.lists(), sorted(siblings, key=records.order)))


def _covers(record: bytes, other: bytes) -> bool:
    is_summary = Summary in (type(record), type(other))
    return versions.has_seen_all(record, other) if is_summary else versions.covers(record, other)


def _compared(record: bytes, others: list[bytes]) -> str:
    """Returns how one copy of a key compares with the others: "current", "absent", "behind" or "conflicting"."""
    more = [other for other in others if not _covers(record, other)]
    if not more:
        return "current"
    if not record:
        return "absent"
    return "behind" if any(_covers(other, record) for other in more) else "conflicting"


_ROLES = {EXPIRY: "expiry", MEMBER: "member", MEMBER_TOMBSTONE: "removals"}  # versions that are no values (V9)
_MAP_ROLES = {
    role: (state, kind)
    for kind in KINDS.values()
    for role, state in (
        (kind.entry, "element" if kind is LIST else "field"),
        (kind.contribution, "increment"),
        (kind.removal, "removed"),
    )
}


def _sibling(sibling: Sibling, names: Names, wall_ms: int) -> ReplyMap:
    state = "deleted" if sibling.tombstone else "live" if reading.is_live(sibling, wall_ms) else "expired"
    value = b"" if sibling.tombstone else sibling.value
    content_type = sibling.content_type
    expiry_ms = sibling.expiry_ms
    if content_type == CONTRIBUTION:  # V9
        state = "added"
        value = amount_in(sibling.value)
        content_type = ""
    elif content_type == hyperloglog.ESTIMATE:
        state = "elements"
        value = b"about %d" % hyperloglog.count(value)
        content_type = ""
    elif content_type in _ROLES:
        state = _ROLES[content_type]
        value = b"" if content_type == MEMBER_TOMBSTONE else value
        content_type = ""
    elif content_type == STREAM.entry:
        (state, value) = stream_rows.described(value)
        content_type = ""
    elif content_type == FIELD_EXPIRY:
        state = "field expiry"
        value = as_text(HASH, sibling)
        content_type = ""
        expiry_ms = time_in(sibling)
    elif content_type in _MAP_ROLES:
        state, kind = _MAP_ROLES[content_type]
        value = as_text(kind, sibling)
        content_type = ""
    return {
        "value": value,
        "state": state,
        "dot": names.dot(sibling.actor, sibling.counter),
        "stamp": sibling.stamp,
        "ttl_ms": expiry_ms - wall_ms if expiry_ms else -1,
        "type": content_type,
        "flags": sibling.flags & ~YIELDS if is_value(sibling) else 0,
    }


def _reads_by_level(explanation: Explanation, topology: Topology, wall_ms: int) -> Value:
    """Returns, for each level, the values that a GET of the key could return to a client of this node."""
    answered = {copy.owner: copy.record for copy in explanation.copies if copy.state == ANSWERED}
    reads: ReplyMap = {}
    number = topology.owner_set[explanation.slot]
    for level in LOCAL_LEVELS if topology.spans_datacenters else ():
        local = topology.in_scope(number, level.read_scope)
        if level.sloppy:
            local = topology.reachable(number, level.read_scope, answered.__contains__)
        owned = [answered[owner] for owner in local.serving if owner in answered]
        fallbacks = _of_fallbacks(explanation, topology, local.datacenter) if level.sloppy else []
        reads[level.name] = _reads(owned, fallbacks, local.needed(level.r), wall_ms)
    for level in LEVELS:
        fallbacks = _of_fallbacks(explanation, topology, None) if level.sloppy else []
        need = level.needed_reads(len(explanation.copies))
        reads[level.name] = _reads(list(answered.values()), fallbacks, need, wall_ms)
    return reads


def _of_fallbacks(explanation: Explanation, topology: Topology, datacenter: str | None) -> list[bytes]:
    """Returns the record that each fallback node in `datacenter` would give to a read (R2). None means all data centres."""
    copies = {copy.owner: b"" if versions.is_partial(copy.record) else copy.record for copy in explanation.fallbacks}
    copies |= dict.fromkeys(explanation.without_copy, b"")
    return [record for node, record in copies.items() if datacenter in (None, topology.datacenter_of.get(node))]


def _reads(owned: list[bytes], fallbacks: list[bytes], need: int, wall_ms: int) -> Value:
    """Returns the distinct values that a GET could return, depending on which `need` nodes answer first. `owned` and
    `fallbacks` are the records of the owners and of the fallback nodes, which only fill in for missing owners.
    """
    answers: dict[bytes | None, None] = {}
    counted = [] if any(map(is_linearizable, owned)) else [record for record in fallbacks if record or owned]
    for more in combinations(counted, max(0, need - len(owned))):
        for chosen in combinations(owned, need - len(more)):
            answers[_shown(_merged((*chosen, *more)), wall_ms)] = None
    return list(answers)


def _shown(merged: bytes, wall_ms: int) -> bytes | None:
    live = reading.visible_version(merged, wall_ms)
    if live is not None and not reading.is_plain(live):
        live = reading.siblings(merged, wall_ms)[0]  # GET refuses this type; this is the value in RW.GET
    return None if live is None else live.value
