"""Finds conflicting versions of a key, and merges records (V1, V2, V3, V6).

The method is that of dotted version vector sets (Almeida, Baquero, Goncalves, Preguica, Fonte 2014).

A record has the dots of all writes that it has *seen*, which are its context, and the versions that still live. Each version
has the dot of the write that made it. A version whose dot is seen, but which does not live, was replaced.

* A **write** with a client's context drops the siblings that this context has seen, and keeps the others. The new version gets
  a new dot. A plain `SET` drops all siblings of its coordinator.
* A **merge** unites the seen dots of both records. A version survives unless one record has seen it and no longer has it.

    seen {A:1} live A:1  ── write at B by a client that saw A:1 ──▶    seen {A:1,B:1} live B:1        overwritten
    seen {A:1} live A:1  ── write at B by a client that saw nothing ──▶ seen {A:1,B:1} live A:1, B:1  siblings

Invariants
* Merge is commutative, associative and idempotent, byte for byte, and b"" is its neutral element. A linearizable key is the
  exception: an ordinary state that meets it is set aside (V10).
* The stamp of a version is greater than all stamps that its context covers (V1), which dots.py ensures. So the greatest
  stamp of the living versions is the greatest that the record has ever seen (`max_stamp`).

The hot functions (`value_of`, and `merge` if one side is newer) work on slices of plain records. They give exactly the bytes
that the decoded states would give: tests/core/data/test_versions.py compares them. Other modules call `versions.merge` and its
neighbours through the module, so that tests can put faults in their place.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import cast

import msgspec
from msgspec import structs
from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet, Progress
from ringwise.core.data.collections import (
    collection_changes,
    collection_merge,
    collection_sync,
    deltas,
    ended_members,
    indexed_collection,
)
from ringwise.core.data.collections.collection_supplement import merge_supplement
from ringwise.core.data.collections.head import collection_in, is_inline
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.collections.page_faults import Unpurged
from ringwise.core.data.merging import register
from ringwise.core.data.merging.linearizable import (
    LINEARIZABLE_ACTOR,
    LINEARIZABLE_DOT,
    ONLY_LINEARIZABLE_FLAG,
    has_linearizable_flag,
    is_set_aside,
)
from ringwise.core.data.record import (
    AFTER_FORM,
    CHECKSUM_BYTES,
    COUNT_AT,
    DELTA,
    DOT_AT,
    ENTRY_BYTES,
    EXCERPT,
    FORM_AT,
    GENERAL,
    PAGED,
    PLAIN,
    REGISTER,
    ROWS,
    STAMP_AT,
    SUPPLEMENT,
    Record,
    Sibling,
    alarms,
    dots_in,
    entries,
    head_of,
    unpack_living,
)
from ringwise.core.data.strings import large_string
from ringwise.core.data.types import collection_json, hyperloglog
from ringwise.core.data.types import counter as counters
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types import or_set as sets
from ringwise.core.data.types.counter import (
    VisibleValue,
    age_key,
    as_shown,
    expiry_of,
    has_expired,
    is_session,
    is_value,
    newest_of,
)
from ringwise.core.errors import NotHyperLogLog, WrongType
from ringwise.core.hybrid_clock import stamp_at

SIBLING_HEAD_BYTES = 1024  # more than a version takes beside its value
_OF_EXPIRING = records.pack(maps.FIELD_EXPIRY)
# An expiry is left, too, if the removal has not seen it.
_OF_REMOVED = (*(kind.removal.encode() for kind in maps.KINDS.values()), _OF_EXPIRING)


class Write(msgspec.Struct, frozen=True, omit_defaults=True):
    """Describes a new version of a key. The version replaces the versions that the causal `context` has seen. If `context` is
    None, it replaces all versions that the coordinator has.
    """

    value: bytes
    content_type: str = ""
    flags: int = 0
    expiry_ms: int = 0
    tombstone: bool = False
    context: Context | None = None
    derived: bool = False  # made from the versions of the context: its stamp is above theirs, and not above later ones
    if_current: bool = False  # refused if the context was overtaken


def repetition_of(version: Sibling, context: Context, derived: bool = False) -> Write:
    """Returns a `Write` that writes the value or tombstone of `version` again, as a new version with the causal context
    `context`.
    """
    head = version.value, version.content_type, version.flags, version.expiry_ms, version.tombstone
    return Write(*head, context, derived)


def seen_dots(record: bytes) -> DotSet:
    record = record.collection if type(record) is records.LargeRegister else record
    return DotSet(as_indexed(record) or records.unpack(head_of(record)))


def has_seen_all(record: bytes, other: bytes) -> bool:
    """Returns whether `record` has seen every write that `other` has seen."""
    return Progress.of(seen_dots(record)).includes(Progress.of(seen_dots(other)))


def unseen(siblings: list[Sibling], client: DotSet) -> list[Sibling]:
    """Returns the siblings that a client has not seen. `client` has the ids of the versions that it has seen. A write by that
    client keeps the returned siblings (V1).
    """
    return [sibling for sibling in siblings if not client.has(sibling.actor, sibling.counter)]


def merge(a: bytes, b: bytes) -> bytes:
    """Merges two records of a key, and returns the result. A version survives unless one record has seen it and no longer has
    it.

    If only one record is linearizable, the merge may instead ignore the non-linearizable record (V10).
    """
    # hot path
    if a == b or not b:
        return a
    if not a:
        return b if b[FORM_AT] != SUPPLEMENT else merge_supplement(a, b)
    if a[FORM_AT] == PLAIN == b[FORM_AT]:
        # A version has a greater stamp than those that it covers, so only the record with the greater stamp can supersede the
        # other.
        if a[STAMP_AT:DOT_AT] < b[STAMP_AT:DOT_AT]:
            a, b = b, a
        if supersedes(a, b):
            return a
    elif REGISTER in (a[FORM_AT], b[FORM_AT]):
        return _merge_registers(a, b)
    elif b[FORM_AT] == SUPPLEMENT:
        return merge_supplement(a, b)
    if (is_flagged := has_linearizable_flag(a)) != has_linearizable_flag(b):
        flagged, other = (a, b) if is_flagged else (b, a)
        if flagged[FORM_AT] != EXCERPT and is_set_aside(other):
            return other if flagged == ONLY_LINEARIZABLE_FLAG else flagged
    if PAGED in (a[FORM_AT], b[FORM_AT]):
        return large_string.merge(a, b, merge_states, merge)
    if a[FORM_AT] >= ROWS or b[FORM_AT] >= ROWS:
        return collection_merge.merge(a, b, merge_states)
    return records.encode(merge_states(records.decode(a), records.decode(b)))


def copy_merge(local: bytes, other: bytes) -> bytes:
    """Merges the record `other` of an earlier owner into the record `local` of a new owner, when a hash slot moves (T4).

    This differs from `merge` only for Paxos records of release 0.4.0. The new owner takes the state with the greater accepted
    ballot, even if it has promised a still greater ballot.
    """
    if local and other and (register.is_register(local) or register.is_register(other)):
        return _merge_registers(local, other, is_copy=True)
    return merge(local, other)


def _merge_registers(local: bytes, other: bytes, is_copy: bool = False) -> bytes:
    """Merges two records of which at least one is a *register*, the Paxos record of release 0.4.0.

    If one of the two is a linearizable record in today's format, that record has replaced the register, and is the result
    (V10). `is_copy` means that `local` belongs to a new owner, which copies `other` from an earlier owner.
    """
    for each in (local, merge_supplement(b"", other) if other[FORM_AT] == SUPPLEMENT else other):
        if each and each[FORM_AT] != EXCERPT and has_linearizable_flag(each):
            return each
    return register.merge(local, other, merge, is_copy)


def with_linearizable_flag(record: bytes) -> bytes:
    """Returns the record with a mark in its causal context that makes the key linearizable. Only an update on which the
    owners agree may add that mark.
    """
    if has_linearizable_flag(record):
        return record
    if (indexed := as_indexed(record)) is not None:
        return collection_changes.after_delta(indexed, records.Delta([], [], [], [LINEARIZABLE_DOT]), merge_states)
    if (large := large_string.as_large(record)) is not None:
        head = with_linearizable_flag(large.head)
        return large_string.with_head(large, head, large.pages)
    state = records.unpack(record)
    return records.encode(
        Record([LINEARIZABLE_DOT, *state.vector], state.cloud, state.siblings, state.world, state.partial)
    )


def supersedes(a: bytes, b: bytes) -> bool:
    """Returns whether the record `a` replaces the record `b`. That is so if `a` has seen all writes that `b` has seen, and
    `b` has not seen the value of `a`.

    Both records must have the encoding PLAIN, which holds one string value.
    """
    vector_b: dict[bytes, int] = dict(entries.iter_unpack(b[DOT_AT : DOT_AT + b[COUNT_AT] * ENTRY_BYTES]))
    seen = iter(entries.iter_unpack(a[DOT_AT : DOT_AT + a[COUNT_AT] * ENTRY_BYTES]))
    actor, counter = next(seen)
    if vector_b.pop(actor, 0) >= counter:
        return False
    vector_a: dict[bytes, int] = dict(seen)
    return all(vector_a.get(other, 0) >= reached for other, reached in vector_b.items())


def merge_states(a: Record, b: Record) -> Record:
    """Merges two decoded records. The result has seen all writes that either record has seen, and keeps each version that
    neither has replaced.
    """
    dots_a = DotSet(a)
    dots_b = DotSet(b)
    alive = survivors(a, b, dots_b) | survivors(b, a, dots_a)
    # Only a session can write one dot twice, with different contents (V9). Both versions stay, so nothing is lost, and all
    # nodes agree.
    issued = [sibling for sibling in alive if not is_session(sibling.actor)]
    alarms["dot_collision"] += len(issued) - len(dots_in(issued))
    dots_a.update(dots_b)
    vector, cloud = dots_a.lists()
    siblings = sorted(alive, key=records.order)
    # The join with a complete state is complete (V3).
    return Record(vector, cloud, siblings, max(a.world, b.world), min(a.partial, b.partial))


def survivors(mine: Record, other: Record, other_dots: DotSet) -> set[Sibling]:
    """Returns the siblings of `mine` that survive a merge: those that `other` also has, or has not seen."""
    theirs = dots_in(other.siblings)
    return {
        sibling
        for sibling in mine.siblings
        if (sibling.actor, sibling.counter) in theirs or not other_dots.has(sibling.actor, sibling.counter)
    }


def reply_for(record: bytes, question: bytes) -> bytes | None:
    """Returns what another node lacks of `record`, or None if it lacks nothing.

    `question` describes that node's own copy of the key, and comes from `collection_sync.question`.
    """
    return collection_sync.answer(record, question)


def is_partial(record: bytes) -> bool:
    """Returns whether the record is incomplete, because its node has only stood in for an owner of the key (a sloppy quorum).
    Such a record has only the changes that the node got during that time (V3).
    """
    indexed = as_indexed(record)
    if indexed is not None:
        return bool(indexed.partial)
    return bool(record) and record[FORM_AT] != PLAIN and bool(records.unpack(head_of(record)).partial)


def covers(record: bytes, other: bytes) -> bool:
    """Returns whether merging `other` into `record` would change nothing."""
    return merge(record, other)[:CHECKSUM_BYTES] == record[:CHECKSUM_BYTES]


def value_of(record: bytes, wall_ms: int) -> bytes | None:
    """Returns the value that `GET` shows (V6), or None if the key is absent. Raises WrongType if the key holds a collection."""
    # hot path
    if not record:
        return None
    if (form := record[FORM_AT]) == PLAIN:
        return record[DOT_AT + record[COUNT_AT] * ENTRY_BYTES :]
    if form == GENERAL:
        siblings = unpack_living(record[AFTER_FORM]).siblings
        if len(siblings) == 1 and not (only := siblings[0]).content_type:  # as a SET with an expiry or a DEL leaves it
            return None if only.tombstone or wall_ms >= only.expiry_ms > 0 else only.value
    sibling = visible_version(record, wall_ms)
    if sibling is None:
        return None
    if not is_plain(sibling):
        raise WrongType
    return sibling.value


def visible_version(record: bytes, wall_ms: int) -> Sibling | None:
    """Returns the version that a Redis client sees, or None if the key is absent.

    That is the base (`counter.base_of`), with its increments (V9) and its expiry applied. A collection is returned as one
    version without members. If the base is a tombstone or has expired, the key is absent, even if it has older versions (V6).
    """
    if not record or record[FORM_AT] == PLAIN:
        return records.unpack(record).siblings[0] if record else None
    indexed = as_indexed(record)
    if indexed is not None:
        return _visible_collection(indexed, wall_ms) if indexed.is_pure else _visible_of_mixed(indexed, wall_ms)
    if type(record) is records.LargeRegister:
        return visible_version(record.collection, wall_ms)
    siblings = records.unpack(record).siblings
    if len(siblings) == 1 and is_value(only := siblings[0]):
        return as_shown(only, only.expiry_ms) if is_live(only, wall_ms) else None
    return _visible_of(siblings, wall_ms)


def shows_anything(record: bytes, wall_ms: int) -> bool:
    """Returns whether the key exists at this time.

    This is cheaper than `visible_version` for a key with several types, because finding the newest type may read all their
    pages.
    """
    if type(record) is IndexedCollection and record.bodies and _visible_collection(record, wall_ms) is not None:
        return True
    if record and record[FORM_AT] == records.ROWS and as_indexed(record) is None:
        for each in records.unpack(record).siblings:
            if each.content_type in maps.ROLES:
                if versions_for(each.content_type, record, wall_ms, ()) is not None:
                    return True
                break
    return visible_version(record, wall_ms) is not None


def _visible_collection(indexed: IndexedCollection, wall_ms: int) -> Sibling | None:
    """Returns one version that stands for a large collection, with its type, timestamp and expiry. Returns None if the
    collection has no members at `wall_ms`.

    The version has an empty id, because no caller uses the id.
    """
    kind = indexed.kind
    try:
        if not (members_in(indexed, wall_ms) if kind is None else fields_in(kind, indexed, wall_ms)).exists():
            return None
    except Unpurged as fault:
        if not fault.has_members():
            raise
    expiry_ms = counters.collection_expiry(indexed.others, wall_ms)
    return Sibling(b"", 0, indexed.totals.stamp, expiry_ms, 0, indexed.content_type, False, b"")


def _visible_of_mixed(indexed: IndexedCollection, wall_ms: int) -> Sibling | None:
    """Returns the visible version of a key that has a large collection and also a value of another type, or None if the key
    is absent.

    The type that was written last is shown.
    """
    own = _visible_collection(indexed, wall_ms)
    rival = _visible_of(list(indexed.others), wall_ms)
    for body in indexed.bodies[1:]:
        last = ended_members.newest_shown(indexed, body, wall_ms)
        if last is not None and (rival is None or age_key(last) > age_key(rival)):
            expiry_ms = counters.collection_expiry(indexed.others, wall_ms)
            rival = Sibling(*last.dot, last.stamp, expiry_ms, 0, body.content_type, False, b"")
    if own is None or rival is None:
        return own or rival
    return own if ended_members.has_newer(indexed, rival, wall_ms) else rival


def _visible_of(siblings: list[Sibling], wall_ms: int) -> Sibling | None:
    """Returns the version that a client sees among these siblings, or None if the key is absent.

    If several types were written concurrently, the type that was written last is shown (V9).
    """
    visible = VisibleValue(siblings, wall_ms)
    value = visible.version
    if visible.is_alone:
        return value
    collections = _collections_of(siblings, wall_ms)
    return max(collections if value is None else [value, *collections], key=age_key, default=None)


def _collections_of(siblings: list[Sibling], wall_ms: int) -> list[Sibling]:
    """Returns one version for each collection or HyperLogLog that exists among these siblings."""
    roles = {each.content_type for each in siblings}
    kinds = [kind for kind in maps.KINDS.values() if kind.entry in roles or kind.contribution in roles]
    collections = [
        sets.as_version(siblings, wall_ms) if sets.MEMBER in roles else None,
        hyperloglog.as_version(siblings, wall_ms) if hyperloglog.ESTIMATE in roles else None,
        *[maps.as_version(kind, siblings, wall_ms) for kind in kinds],
    ]
    return [each for each in collections if each is not None]


def is_plain(version: Sibling) -> bool:
    """Returns whether Redis would call the version a string. A HyperLogLog is a string, too."""
    return version.content_type != sets.MEMBER and version.content_type not in maps.KINDS


def allows_type(content_type: str, record: bytes, wall_ms: int) -> bool:
    """Returns whether the commands of a collection type may use the key: the key has this content type, or is absent."""
    indexed = as_indexed(record)
    if indexed is not None and indexed.is_pure:
        return indexed.content_type == content_type or _visible_collection(indexed, wall_ms) is None
    if indexed is not None:
        return (shown := _visible_of_mixed(indexed, wall_ms)) is None or shown.content_type == content_type
    siblings = records.unpack(record).siblings
    if {each.content_type for each in siblings} <= maps.ROLES[content_type]:
        return True  # the usual case: the key has never had another type
    version = _visible_of(siblings, wall_ms)
    return version is None or version.content_type == content_type


def versions_for(content_type: str, record: bytes, wall_ms: int, starts: tuple[bytes, ...]) -> list[Sibling] | None:
    """Returns the few versions of a small collection that a write of some members has to examine.

    The result has the members whose stored values begin with one of the prefixes `starts`, and all versions whose type is not
    `content_type`. If needed, it also has one other member, which shows that the collection exists.

    Returns None if the caller has to examine the whole record. That is so in these cases:

    * The collection is large, or has fields with expiries.
    * The collection has no version of `content_type`, or the key also has another type.
    * A `DEL` or an expiry of the key may have removed some members.
    """
    # hot path
    if as_indexed(record) is not None:
        return None
    siblings = records.unpack(record).siblings
    some = [each for each in siblings if each.content_type != content_type or each.value.startswith(starts)]
    own = maps.ROLES[content_type]
    is_simple = True
    may_have_ended = False
    for each in some:
        if (role := each.content_type) != content_type:
            if role not in own or role == maps.FIELD_EXPIRY:
                return None
            is_simple = False
            if (role == sets.MEMBER_TOMBSTONE and each.value) or 0 < each.expiry_ms <= wall_ms:
                may_have_ended = True
    if is_simple:
        return some
    ended = may_have_ended and max(sets.expired_stamp(some, wall_ms), sets.deleted_below(some))
    if ended and any(each.stamp < ended and each.content_type == content_type for each in siblings):
        return None
    for each in siblings:
        if each.content_type == content_type:  # It shows that the collection exists.
            return some if each.value.startswith(starts) else [*some, each]
    return None


def members_in(record: bytes, wall_ms: int) -> sets.Members:
    """Returns the members of the set in a record, even if the key currently shows another type."""
    indexed = as_indexed(record)
    if indexed is None:
        return sets.Members(records.unpack(record).siblings, wall_ms)
    members = sets.Members.of_rows(indexed, wall_ms) if indexed.content_type == sets.MEMBER else None
    return members if members is not None else ended_members.members_of(None, indexed, wall_ms)


def fields_in(kind: maps.Kind, record: bytes, wall_ms: int) -> maps.Fields:
    """Returns the fields of one collection in a record. `kind` chooses its type: a hash, a sorted set, a list or a stream.

    The function returns these fields even if the key currently shows another type.
    """
    indexed = as_indexed(record)
    if indexed is None:
        return maps.Fields(kind, records.unpack(record).siblings, wall_ms)
    fields = maps.Fields.of_rows(indexed, wall_ms) if indexed.kind is kind else None
    return fields if fields is not None else cast("maps.Fields", ended_members.members_of(kind, indexed, wall_ms))


def beside_members(record: bytes) -> list[Sibling]:
    """Returns the versions of a record for a write that changes the key's type, such as `SET` on a hash. The write chooses
    among them the versions that it replaces.

    For a small record, the result has all versions. For a large collection, one placeholder stands for all members of each
    type, so that no page is read.
    """
    indexed = as_indexed(record)
    return records.unpack(record).siblings if indexed is None else ended_members.beside_members(indexed)


def members(record: bytes, wall_ms: int) -> Collection[bytes] | None:
    """Returns the members of a set, in no order. The result is empty if the key is absent, and None if the key has another
    type.
    """
    return members_in(record, wall_ms).by_name if allows_type(sets.MEMBER, record, wall_ms) else None


def fields(record: bytes, wall_ms: int) -> Mapping[bytes, bytes] | None:
    """Returns the fields of a hash with their values. The result is empty if the key is absent, and None if the key has
    another type.
    """
    return fields_in(maps.HASH, record, wall_ms).values() if allows_type(maps.HASH.entry, record, wall_ms) else None


def scores(record: bytes, wall_ms: int) -> Mapping[bytes, float] | None:
    """Returns the members of a sorted set with their scores. The result is empty if the key is absent, and None if the key
    has another type.
    """
    kind = maps.SORTED
    if as_indexed(record) is None and (plain := maps.plain_scores(records.unpack(record).siblings, wall_ms)):
        return plain
    return fields_in(kind, record, wall_ms).scores() if allows_type(kind.entry, record, wall_ms) else None


def hyperloglog_value(record: bytes, wall_ms: int) -> bytes | None:
    """Returns the union of all versions of a HyperLogLog, or None if the key is absent.

    Raises NotHyperLogLog if the key holds another string, and WrongType if it holds a collection.
    """
    indexed = as_indexed(record)
    siblings = records.unpack(record).siblings if indexed is None else list(indexed.others)
    version = _visible_of(siblings, wall_ms) if indexed is None else _visible_of_mixed(indexed, wall_ms)
    if version is None:
        return None
    if version.content_type != hyperloglog.ESTIMATE:
        raise NotHyperLogLog if is_plain(version) else WrongType
    return hyperloglog.union([each.value for each in hyperloglog.unexpired(siblings, wall_ms)])


def newest(record: bytes) -> Sibling | None:
    """Returns the record's newest plain value or tombstone, even if it has expired, or None if there is none.

    Versions are compared by their timestamps, and then by their ids.
    """
    return newest_of(living_versions(record))


def living_versions(record: bytes) -> Sequence[Sibling]:
    """Returns the versions of the record that no write has replaced.

    If the record is a large collection, or describes a change to one, the result leaves out the versions of members.
    """
    if deltas.is_delta(record):
        return [sibling for sibling in deltas.decode_delta(record).siblings if not records.is_row(sibling)]
    indexed = as_indexed(record.collection if type(record) is records.LargeRegister else record)
    return indexed.others if indexed is not None else records.unpack(record).siblings


def registers(record: bytes) -> list[Sibling]:
    """Returns the versions that `EXPIRE` or `PERSIST` has added to the record. Each holds an expiry
    (core/data/types/counter.py).
    """
    if has_no_expiry(record):
        return []
    return [sibling for sibling in living_versions(record) if sibling.content_type == counters.EXPIRY]


def collection_origin(record: bytes, wall_ms: int) -> int:
    """Returns the *origin* to store with a new expiry of a collection, or 0 if the key has no collection and no HyperLogLog.

    The origin is the timestamp of the last write before the collection's first `EXPIRE`. It tells this collection from
    earlier collections under the same key. Without it, the new expiry could postpone the expiry of an earlier collection, and
    so bring back that collection's members (V7).
    """
    indexed = as_indexed(record)
    living = records.unpack(head_of(record)).siblings if indexed is None else indexed.others
    has_members = any(map(records.is_row, living)) if indexed is None else indexed.count_rows()
    if not (has_members or any(each.content_type == hyperloglog.ESTIMATE for each in living)):
        return 0
    earlier = [each.flags or each.stamp for each in living if each.content_type == counters.EXPIRY]
    return max(min(earlier), sets.expired_stamp(living, wall_ms)) if earlier else max_stamp(record)


def values(record: bytes) -> list[Sibling]:
    """Returns the plain values and tombstones of the record that no write has replaced."""
    return [sibling for sibling in living_versions(record) if is_value(sibling)]


def expired_siblings(record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns the values that have expired beside the one that decides what `GET` shows."""
    living = records.unpack(record).siblings
    if len(living) < 2 or len(strings := [*filter(is_value, living)]) < 2:
        return []
    base = counters.base_of(living)
    return [
        each
        for each in strings
        if each is not base and not each.tombstone and has_expired(expiry_of(each, living), wall_ms)
    ]


def adds_sibling(before: bytes, after: bytes) -> bool:
    """Returns whether a write from the record `before` to the record `after` has left several concurrent values, and has
    grown the record by more than SIBLING_HEAD_BYTES.

    The second condition excludes deletions, because a tombstone never grows a record that much.
    """
    return len(after) - records.size_of(before) > SIBLING_HEAD_BYTES and len(values(after)) > 1


def version_at(record: bytes, actor: bytes, counter: int) -> Sibling | None:
    """Returns the record's version with the id (`actor`, `counter`), or None if the record has no such version. The members
    of a large collection are not searched.
    """
    return next((each for each in living_versions(record) if each.dot == (actor, counter)), None)


def shadowing_stamp(state: bytes, record: bytes) -> int:
    """Returns the timestamp of the version in `state` that hides a written value, or 0 if no version hides it (V5). The
    written value is the newest value of `record`, which has been merged into `state` already.

    The hiding version may be a newer value, another type, or an expiry that was set for an older value. A version with an
    equal timestamp can hide the written value, because their ids then decide (V6). If `state` has only one value, and that is
    not the written value, the result is 0. The written value was then replaced, and not hidden.
    """
    state = head_of(state)
    alive = values(state)
    if (shown := newest_of(alive)) is None:
        return 0
    if (written := newest(head_of(record))) is None or shown.dot != written.dot:
        return shown.stamp if len(alive) > 1 else 0
    indexed = as_indexed(state)
    stamps = [each.stamp for each in living_versions(state) if each.content_type != counters.CONTRIBUTION]
    greatest = max(stamps if indexed is None else [*stamps, indexed.totals.stamp])
    return greatest if greatest > shown.stamp else 0


def is_replaced(record: bytes, state: bytes) -> bool:
    """Returns whether another write has replaced the newest value of `record` in `state`, into which `record` was merged."""
    written = newest(head_of(record))
    return written is not None and version_at(head_of(state), written.actor, written.counter) is None


def is_hidden(record: bytes, state: bytes) -> bool:
    """Returns whether the newest value of `record` is still in `state`, but a newer version hides it from clients. `record`
    has been merged into `state` already.

    Returns False if `state` is empty, or is a Paxos record of release 0.4.0.
    """
    if not state or state[FORM_AT] == REGISTER:
        return False
    return not is_replaced(record, state) and shadowing_stamp(state, record) > 0


def siblings(record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns the reply of `RW.GET`: all versions that are neither deleted nor expired. The one that `GET` shows comes
    first, and the others follow from the newest to the oldest.

    Versions with equal value, type, flags and expiry are shown once (R1).
    """
    shown: dict[tuple[bytes, str, int, int], Sibling] = {}
    for sibling in _visible_siblings(_versions_to_show(record, wall_ms), wall_ms):
        shown.setdefault((sibling.value, sibling.content_type, sibling.flags, sibling.expiry_ms), sibling)
    return list(shown.values())


def _versions_to_show(record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns the versions from which the reply of `RW.GET` is made.

    These are usually all versions of the record. If most fields of a large collection are removed or expired, the versions of
    those fields are left out.
    """
    if type(record) is IndexedCollection and record.kind is not None:
        fields = maps.Fields.of_rows(record, wall_ms)
        if fields is not None and (names := fields.few_names()) is not None:
            return record.versions_of(names)
    return records.unpack(record).siblings


def latest(record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns the reply of `RW.GET` in a bucket with the policy `lww` (last write wins). The reply is a list with the version
    that `GET` shows (V6), or an empty list if the key is absent.
    """
    return siblings(record, wall_ms)[:1] if visible_version(record, wall_ms) is not None else []


def _visible_siblings(siblings: list[Sibling], wall_ms: int) -> list[Sibling]:
    """Returns the values that are neither deleted nor expired. Each collection appears as one version with a JSON value."""
    base = counters.base_of(siblings)
    others = [
        as_shown(sibling, expiry_of(sibling, siblings))
        for sibling in sorted(filter(is_value, siblings), key=age_key, reverse=True)
        if sibling is not base
    ]
    collections = [collection_json.as_json(each, siblings, wall_ms) for each in _collections_of(siblings, wall_ms)]
    versions = (VisibleValue(siblings, wall_ms).version, *others, *collections)
    shown = [each for each in versions if each is not None and is_live(each, wall_ms)]
    return sorted(shown, key=age_key, reverse=True) if collections else shown


def has_no_expiry(record: bytes) -> bool:
    """Returns True if the record is empty or has the encoding PLAIN, which cannot hold an expiry. False means only that the
    record may have an expiry.
    """
    # hot path
    return not record or record[FORM_AT] == PLAIN


def version_name(version: Sibling) -> str:
    """Returns the id of a version as text. No other write ever has the same id (V2)."""
    return f"{version.actor.hex()}:{version.counter}"


def with_agreed_expiry(record: bytes, until_ms: int) -> bytes:
    """Returns a copy of a linearizable key's record for reading, in which the key does not expire up to `until_ms`.

    A linearizable key expires only when its owners agree that it has expired (V10). So a command must still see the value,
    even if the clock of its node is ahead. A hash field counts as expired only if the owners have agreed that its time has
    passed.
    """
    record = with_agreed_fields(record)
    if has_no_expiry(record) or visible_version(head_of(record), until_ms) is not None:
        return record
    if visible_version(record, 0) is None:  # The key is deleted, and has not expired.
        return record
    indexed = as_indexed(record)
    state = records.unpack(record) if indexed is None else indexed.with_siblings(list(indexed.others))
    late = [
        structs.replace(each, expiry_ms=until_ms + 1) if 0 < each.expiry_ms <= until_ms else each
        for each in state.siblings
        if each.content_type != maps.FIELD_EXPIRY  # that of the placeholder in an outline
    ]
    if indexed is not None:
        return with_agreed_fields(indexed_collection.with_others(indexed, late))
    return records.encode(Record(state.vector, state.cloud, late, state.world, state.partial))


def with_agreed_fields(record: bytes) -> bytes:
    """Returns a copy of a linearizable key's record for reading, in which the clock does not decide which hash fields have
    expired.

    The record stores the time up to which its owners have agreed on expiries, and that time decides instead. A record without
    expiring fields is returned unchanged.
    """
    expiring = expiring_hash(record) if record and record[FORM_AT] == ROWS else None
    return record if expiring is None else with_fields_at(expiring, sets.agreed_time(expiring.others))


def with_fields_at(state: IndexedCollection, wall_ms: int) -> IndexedCollection:
    """Returns a copy of a hash for reading, in which the expiry of fields is always judged at `wall_ms`, whatever time a
    reader passes.
    """
    same = indexed_collection.copy_of(state)
    same.fields_ms = wall_ms
    return same


def is_dead(record: bytes, wall_ms: int) -> bool:
    """Returns whether tombstone collection may drop the record (V8). That is so if the record was last written before
    `wall_ms`, and all its values are deleted or have expired by then.

    Returns False if the record remembers the ids of increments that a client's session has numbered for safe retries. Without
    these ids, an increment that the client repeats would count twice (V9).
    """
    # hot path
    if not record or (form := record[FORM_AT]) == PLAIN:
        return False
    if form == GENERAL:
        state = records.unpack_general(record[COUNT_AT:])
    elif form == REGISTER and (inner := records.state_of(record)):
        return is_dead(inner, wall_ms)
    elif form == PAGED:
        return is_dead(head_of(record), wall_ms)
    elif (indexed := as_indexed(record)) is not None and shows_anything(indexed, wall_ms):
        return False
    else:
        state = records.unpack(record) if indexed is None else indexed.with_siblings(list(indexed.others))
    siblings = state.siblings
    if len(siblings) == 1 and not (only := siblings[0]).content_type:  # as a SET with an expiry or a DEL leaves it
        has_ended = (only.tombstone or 0 < only.expiry_ms <= wall_ms) and only.stamp < stamp_at(wall_ms)
        has_ended = has_ended and (form == GENERAL or max_stamp(record) < stamp_at(wall_ms))
    else:
        has_ended = max_stamp(record) < stamp_at(wall_ms) and not _visible_siblings(siblings, wall_ms)
    return has_ended and not (state.world or (state.vector and is_session(state.vector[-1][0])))  # sessions sort last


def with_removed_members(record: bytes) -> IndexedCollection | None:
    """Returns the record's collection as an `IndexedCollection` if it still has versions of removed members, and otherwise
    None. The collection may have any size.

    For example, the removal of an incremented field leaves such a version (core/data/types/or_map.py).
    """
    if not record or record[FORM_AT] < ROWS or record[FORM_AT] == PAGED:
        return None
    if type(record) is bytes and not any(role in record for role in _OF_REMOVED):
        return None
    indexed = _index(record)
    return indexed if indexed is not None and indexed.removed.size else None


def removed_members(record: bytes, wall_ms: int) -> list[bytes]:
    """Returns the names of the members that were removed before `wall_ms`, and of which the record still has versions."""
    indexed = with_removed_members(record)
    removed = () if indexed is None else indexed.removal_stamps(0, indexed.removed.size)
    return [name for name, stamp in removed if stamp < stamp_at(wall_ms)]


def is_removed(record: bytes, name: bytes, wall_ms: int) -> bool:
    """Returns whether the member `name` was removed before `wall_ms`, and the record still has versions of it."""
    indexed = _index(record)
    stamp = indexed.removed.find(name) if indexed is not None else None
    return stamp is not None and int.from_bytes(stamp) < stamp_at(wall_ms)


def digest_of_member(record: bytes, name: bytes) -> bytes:
    """Returns a hash of all versions of the member `name`, or b"" if the record has none."""
    indexed = _index(record)
    row = indexed.rows.get(name, ()) if indexed is not None else ()
    return xxh3_64_digest(records.pack(row)) if row else b""


def without_members(record: bytes, names: Collection[bytes]) -> bytes:
    """Returns the record without the versions of the members `names`. Its causal context still counts these versions as seen,
    so no merge with another copy can bring them back.
    """
    indexed = _index(record)
    if indexed is None:
        return record
    covered = collection_changes.covering([each for name in names for each in indexed.rows.get(name, ())])
    left = collection_changes.after_write(indexed, (), covered, merge_states)
    return left if isinstance(record, IndexedCollection) else records.encoded(left)


def expiring_hash(record: bytes) -> IndexedCollection | None:
    """Returns the record's hash in indexed form if one of its fields has an expiry, and otherwise None. The hash may have any
    size.
    """
    record = records.state_of(record)
    if not record or record[FORM_AT] != ROWS or (type(record) is bytes and _OF_EXPIRING not in record):
        return None
    indexed = _index(record)
    return indexed if indexed is not None and indexed.totals.last_expiry_ms else None


def _index(record: bytes) -> IndexedCollection | None:
    """Returns the collection in a record in indexed form, even if it is small, or None if it cannot be indexed."""
    record = records.state_of(record)
    return record if isinstance(record, IndexedCollection) else _index_small(record)


@lru_cache(maxsize=4)  # callers ask about the members of a collection one after another
def _index_small(record: bytes) -> IndexedCollection | None:
    return indexed_collection.shared(indexed_collection.index_state(records.unpack(record)))


def is_live(sibling: Sibling, wall_ms: int) -> bool:
    return not sibling.tombstone and not has_expired(sibling.expiry_ms, wall_ms)


def context_of(record: bytes) -> Context:
    """Returns the causal context for a client that reads this record. The client sends it back with its next write of the key."""
    indexed = as_indexed(record)
    state = records.unpack(head_of(record)) if indexed is None else indexed.with_siblings([])
    return Context(
        state.vector[1:] if LINEARIZABLE_DOT in state.vector[:1] else state.vector, state.cloud, max_stamp(record)
    )


def context_of_version(record: bytes, version: Sibling) -> Context:
    """Returns the causal context of a client that has seen `version`, but none of its siblings in the record."""
    context = context_of(record)
    if _has_many_members(record):
        return context_with_versions(Context(stamp=context.stamp), [version])
    others = dots_in(records.unpack(record).siblings) - {version.dot}
    if not others:
        return context
    dots = DotSet(context)
    dots.remove(others)
    return Context(*dots.lists(), context.stamp)


def _has_many_members(record: bytes) -> bool:
    """Returns whether the record is a collection that is so large that its members are stored in separate pages.

    A client's causal context for one version of such a key cannot list each member as unseen, because it would be too long.
    """
    return (state := collection_in(record)) is not None and not is_inline(state)


def unseen_dots(context: Context, record: bytes) -> int:
    """Returns how many writes the record has seen that the context has not seen."""
    seen = seen_dots(record)
    client = DotSet(context)
    count = sum(not client.has(*dot) for dot in seen.cloud)
    for actor, counter in seen.vector.items():
        reached = client.vector.get(actor, 0)
        if counter > reached and actor != LINEARIZABLE_ACTOR:
            count += counter - reached - sum(reached < each <= counter for own, each in client.cloud if own == actor)
    return count


def is_overtaken(context: Context, record: bytes) -> bool:
    """Returns whether the key was written or deleted since the client read `context`, as far as the record shows.

    If there is no record, but the context has seen a write, then the key was deleted and its tombstone was collected (V8).
    """
    if record and record != ONLY_LINEARIZABLE_FLAG:
        return unseen_dots(context, record) > 0
    return bool(context.vector or context.cloud)


def context_with_record(context: Context, record: bytes) -> Context:
    """Returns the causal context extended by all writes that the record has seen."""
    dots = DotSet(context)
    dots.update(seen_dots(record))
    return Context(*dots.lists(), max(context.stamp, max_stamp(record)))


def with_contributions(version: Sibling, record: bytes) -> tuple[Sibling, list[Sibling]]:
    """Applies to a value `version` the increments and the expiry that `record` has for it (V9).

    Returns a pair: the resulting version, and the versions of the record from which it was made.
    """
    return counters.with_contributions(version, living_versions(record))


def context_with_version(context: Context, version: Sibling, record: bytes) -> Context:
    """Returns a client's causal context extended so that it has seen `version`.

    The result also covers the earlier writes of the same writer (`version.actor`), except those whose versions `record` still
    has. If the record has very many members, only `version` is added.
    """
    if _has_many_members(record):
        return context_with_versions(context, [version])
    seen = DotSet(context)
    dots = DotSet(context)
    dots.update(DotSet(Context([version.dot])))
    others = dots_in(records.unpack(record).siblings) - {version.dot}
    dots.remove(dot for dot in others if not seen.has(*dot))
    return Context(*dots.lists(), max(context.stamp, version.stamp))


def with_session_version(record: bytes, version: Sibling, covered: collection_changes.Covered) -> bytes:
    """Returns the record with `version` in place of the versions `covered`.

    Unlike in other writes, the version already has its id. A client's session has chosen that id, so that a retry does not
    count twice (V9).
    """
    if (indexed := as_indexed(record)) is not None and ended_members.Bulk.of(indexed).dot not in covered.cloud:
        return collection_changes.after_write(indexed, [version], covered, merge_states)
    state = records.unpack(record) if indexed is None else indexed.with_siblings(list(indexed.others))
    dots = DotSet(state)
    client = DotSet(covered)
    siblings = [*unseen(state.siblings, client), version]
    dots.update(client)
    dots.add([version.dot])
    siblings.sort(key=records.order)
    return records.encode(Record(*dots.lists(), siblings, state.world, state.partial))


def last_counter(record: bytes, actor: bytes) -> int:
    """Returns the greatest counter that the record's causal context has for `actor`, the name of a writer. Returns 0 if the
    record has seen no write of that actor.
    """
    return seen_dots(record).last_counters(actor).get(actor, 0)


def context_with_versions(context: Context, versions: Iterable[Sibling]) -> Context:
    """Returns the causal context extended so that it has seen these versions. No other write is added."""
    dots = DotSet(context)
    siblings = list(versions)
    dots.add(sorted(dots_in(siblings)))
    return Context(*dots.lists(), max([context.stamp, *(each.stamp for each in siblings)]))


def max_stamp(record: bytes) -> int:
    """Returns the greatest timestamp of the writes that the record has seen, or 0 for an empty record."""
    if not record:
        return 0
    if record[FORM_AT] == PLAIN:
        return int.from_bytes(record[STAMP_AT:DOT_AT], "big")
    if record[FORM_AT] == GENERAL:
        record = record if len(record) < records.LONG_BYTES else records.without_long_values(record)
        if len(siblings := records.unpack(record).siblings) == 1:
            return siblings[0].stamp
    if record[FORM_AT] == REGISTER:
        return max_stamp(records.state_of(record))
    indexed = as_indexed(record)
    if indexed is not None:
        return indexed.totals.stamp
    record = head_of(record)
    siblings = deltas.decode_delta(record).siblings if record[FORM_AT] == DELTA else records.unpack(record).siblings
    return max([sibling.stamp for sibling in siblings], default=0)
