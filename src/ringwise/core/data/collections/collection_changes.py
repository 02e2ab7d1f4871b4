"""Changes of an indexed collection (indexed_collection.py): a delta changes only the members that it names (V3).

`with_delta` does that for the coordinator and for the other owners. It gives exactly the state that `versions.merge_states`, the
join of two complete states, would give: tests/core/data/test_collection_changes.py compares them.

`generic` is the function that merges two fully decoded states. A state's *progress* says which changes it contains. A change
is *missing* if the state has seen its dot, but lacks its effects (core/data/causal_context.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Sequence, Set
from functools import partial
from operator import attrgetter
from typing import TypeAlias

from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet, Progress
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.bodies import bodies_of
from ringwise.core.data.collections.deltas import Revision
from ringwise.core.data.collections.derived import DERIVATIONS
from ringwise.core.data.collections.expiry_index import ExpiryIndex
from ringwise.core.data.collections.indexed_collection import (
    NAME_LENGTH,
    OTHERS_MAX,
    ROLE_CHARS,
    UNSORTED_BYTES_MAX,
    IndexedCollection,
    as_indexed,
    encode,
    following,
    in_latest_snapshot,
    is_too_mixed,
    name_of,
    new_body,
    of_bodies,
    type_of,
)
from ringwise.core.data.collections.page_faults import PageCold
from ringwise.core.data.collections.rows import Row, Rows, decode_row
from ringwise.core.data.collections.totals import CONTRIBUTIONS, Totals
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.record import (
    CHECKSUM,
    DELTA,
    FORM_AT,
    ROW_TYPES,
    Delta,
    Dot,
    Record,
    Sibling,
    alarms,
    dots_in,
    is_row,
    pack,
)
from ringwise.core.data.types.counter import is_session
from ringwise.core.data.types.or_map import FIELD_EXPIRY, HASH, SORTED, STREAM
from ringwise.core.data.types.or_set import MEMBER, MEMBER_TOMBSTONE
from ringwise.core.data.types.stream_rows import PENDING_SECTION

_as_int = int.from_bytes
_dot_of = attrgetter("actor", "counter")
FEW = 8  # members that are faster to change one by one, and dots that a list holds as fast as a set
UNREAD_CHANGES_MAX = 64  # then a small sorted set drops its score index, which most owners never read
_ADDITIONS = {*CONTRIBUTIONS, FIELD_EXPIRY}  # they join the other versions of their member
_FORM = slice(FORM_AT, FORM_AT + 1)
_DELTA_FORM = bytes([DELTA])
_Changed: TypeAlias = Sequence[tuple[bytes, Row, Row]]  # members, with their versions before and after
# What a delta means for a state: the progress after it, its complete changes, the versions that come, and the dots that go.
_News: TypeAlias = tuple[Progress, tuple[Dot, ...], list[Sibling], Set[Dot]]
Join: TypeAlias = Callable[[Record, Record], Record]  # `versions.merge_states`, which joins any two states


class Covered(Context, frozen=True):
    """A causal context that lists exactly the versions that a write replaces, and the members to which they belong. Unlike a
    client's context, it does not imply the earlier writes of the same actors.
    """

    names: tuple[bytes, ...] = ()  # the members that they belong to


_NOTHING_COVERED = Covered()


def covering(versions: Collection[Sibling]) -> Covered:
    if not versions:
        return _NOTHING_COVERED
    delta = delta_of([], versions)
    return Covered([], delta.covered, names=tuple(delta.names))


def delta_of(new: list[Sibling], replaced: Collection[Sibling]) -> Delta:
    """Returns the delta that adds the versions `new`, which must be sorted by dot, and removes the versions `replaced`."""
    # hot path
    names = []
    covered = []
    for each in replaced:
        covered.append((each.actor, each.counter))
        if each.content_type.startswith(ROW_TYPES):
            names.append(name_of(each))
    if len(covered) > 1:
        return Delta(sorted(set(names)), sorted(set(covered)), new)
    return Delta(names, covered, new)


def after_write(state: IndexedCollection, new: Sequence[Sibling], covered: Covered, generic: Join) -> bytes:
    """Returns the collection with the versions `new`, which must be sorted by dot, in place of those that `covered` names."""
    return after_delta(state, Delta(list(covered.names), covered.cloud, list(new)), generic)


def after_delta(state: IndexedCollection, delta: Delta, generic: Join, encoded_delta: bytes = b"") -> bytes:
    """Applies a delta to a large collection, and returns the new record. `encoded_delta` saves encoding the delta again.

    If the change cannot be made member by member, the whole collection is decoded and merged by `generic`.
    """
    encoded_delta = encoded_delta or deltas.encode_delta(delta)
    try:
        after = with_delta(state, delta, encoded_delta)
    except PageCold:  # the worker reads all its pages, in all trees, so the work has to begin again only once
        raise PageCold(partial(with_delta, state, delta, encoded_delta)) from None
    return after or encode(
        generic(state.state(), records.unpack(encoded_delta)), _missing_changes(state.progress, delta, delta.changes())
    )


def after_own_delta(state: IndexedCollection, base: bytes, record: bytes) -> IndexedCollection | None:
    """Applies a peer's delta `record` to `state` and returns the new state, as a fast path that avoids a merge.

    Returns None, so that the caller merges, in these cases: the delta was not made from exactly `state` (`base` tells), or is
    long or damaged; `state` lacks earlier changes; `with_delta` returns None; or the result also has a value, a tombstone or
    a second type, which could hide the write (V5).
    """
    # hot path
    if base != state[CHECKSUM] + b"\1" or record[_FORM] != _DELTA_FORM or len(record) > deltas.LONG_BYTES:
        return None
    if (progress := state.progress).cloud or progress.missing:  # the replica asks for what it lacks
        return None
    try:
        after = with_delta(state, deltas.decode_delta(record), record)
    except records.UNDECODABLE:  # the merge raises it again, when the other rows of the chunk are stored
        return None
    return after if after is not None and (after.is_pure if after.others else not after.bodies) else None


def merge_delta(record: bytes, encoded_delta: bytes, generic: Join) -> bytes:
    """Merges an encoded delta into any record. If the record is itself a delta, the result is one combined delta."""
    delta = deltas.decode_delta(encoded_delta)
    if deltas.is_delta(record):
        return deltas.combine([deltas.decode_delta(record), delta])
    indexed = as_indexed(record)
    if indexed is not None:
        return after_delta(indexed, delta, generic, encoded_delta)
    state = records.decode(record)
    missing = _missing_changes(Progress.of(state), delta, delta.changes())
    return encode(generic(state, records.unpack(encoded_delta)), missing)


def with_delta(state: IndexedCollection, delta: Delta, encoded_delta: bytes) -> IndexedCollection | None:
    """Returns the state after a delta, or None if the caller has to merge whole states. None comes if the collection has no
    members before or after the change, or is left with too few for an index (`is_too_mixed`).
    """
    # hot path
    if len(delta.siblings) <= FEW and (after := _after_few(state, delta, encoded_delta)) is not None:
        return after
    role = state.content_type
    before = state.progress
    if not role:
        return None  # it has no members, so the delta decides its type
    progress, changes, added, covered = _next_in_order(before, delta) or _in_any_order(state, delta)
    names = delta.names if added is delta.siblings else [*delta.names, *_names_in(delta.siblings)]
    is_known = not added and progress.vector == before.vector and progress.cloud == before.cloud
    if is_known and covered.isdisjoint(dots_in(state.versions_of(names))):
        state.progress = progress  # a missing change came that has no further effects
        return state
    state = in_latest_snapshot(state)
    removed: list[Sibling] = []
    new_others: Sequence[Sibling] = ()
    new_rows = added
    others = state.others
    may_derive = state.kind is SORTED or state.kind is STREAM
    for each in added:
        if each.content_type != role:
            may_derive = role in DERIVATIONS
            new_rows = [each for each in added if each.content_type.startswith(role)]
            new_others = [each for each in added if not each.content_type.startswith(ROW_TYPES)]
            break
    if new_others or (others and covered):
        others = _joined(others, new_others, covered, removed)
    totals = state.totals
    revision = Revision(state[CHECKSUM], before, changes, encoded_delta, totals)
    if state.bodies or len(new_rows) + len(new_others) < len(added):
        bodies = _bodies_after(state, names, added, covered)
        if not bodies or is_too_mixed(sum(body.totals.count for body in bodies), len(bodies), others):
            return None
        after = of_bodies(bodies, others, progress, state.world, state.partial)
        after.revisions = state.revisions.and_then(revision, totals.size)
        after.memory_size += after.revisions.size
        return after
    rows, changed = _rows_after(state, names, new_rows, covered, removed)
    may_derive = may_derive or (state.kind is HASH and totals.count > state.rows.size + len(state.others))
    totals = totals.after(added, removed)
    if not rows.size or (others and is_too_mixed(totals.count - len(others), 1, others)):
        return None
    revisions = state.revisions.and_then(revision, state.totals.size)
    index = _derived_after(state, changed, totals) if state.derived is not None or may_derive else None
    return following(state, rows, others, totals, progress, revisions, _removed_after(state, changed), index)


def _bodies_after(
    state: IndexedCollection, names: Sequence[bytes], added: Sequence[Sibling], covered: Set[Dot]
) -> list[IndexedCollection]:
    """Applies a write to a key with several types, and returns the new body (bodies.py) of each type that still has members.
    The write adds the versions `added`, and removes the versions `covered` from the members `names`, whatever their type.
    """
    bodies = {body.content_type: body for body in bodies_of(state)}
    after = []
    for role in ROW_TYPES:
        new = [each for each in added if type_of(each) == role]
        if (body := bodies.get(role)) is None:
            body = new_body(role, new, state.rows.snapshot)
        elif new or not covered.isdisjoint(dots_in(body.versions_of(names))):
            removed: list[Sibling] = []
            rows, changed = _rows_after(body, list(filter(body.rows.__contains__, names)), new, covered, removed)
            totals = body.totals.after(new, removed)
            index = _derived_after(body, changed, totals) if role in DERIVATIONS else None
            body = following(
                body, rows, (), totals, body.progress, body.revisions, _removed_after(body, changed), index
            )
        if body.rows.size:
            after.append(body)
    return after


def _after_few(state: IndexedCollection, delta: Delta, encoded_delta: bytes) -> IndexedCollection | None:
    """Returns the state after a small delta that arrives in order, as the fast path of `with_delta`, and otherwise None.

    Each new version must belong to one member, and have the next counter of its actor. Each removed version must be present,
    and belong to one of the same members.
    """
    # hot path
    covered = delta.covered
    before = state.progress
    rows = state.rows
    if before.cloud or before.missing or delta.overwritten or delta.repeated or len(covered) > FEW:
        return None
    if rows.snapshot.flushed or state.bodies or not (rows.size and delta.siblings):
        return None
    own_role = state.content_type
    kind = state.kind
    absent = state.removed
    vector = {**before.vector}
    others = state.others
    may_be_removed = absent.size
    changes: tuple[Dot, ...] = ()
    removed: list[Sibling] = []
    changed: list[tuple[bytes, Row, Row]] = []
    row: Row
    may_derive = kind is SORTED
    for new in delta.siblings:
        dot = actor, counter = new.actor, new.counter
        if vector.get(actor) != counter - 1:
            return None
        vector[actor] = counter
        role = new.content_type
        changes += (dot,)
        if role == own_role:
            value = new.value
            row = (new,)
            name = value if role == MEMBER else value[4 : 4 + _as_int(value[NAME_LENGTH])]  # as in `name_of`
        elif role in _ADDITIONS and role[:ROLE_CHARS] == own_role:
            name = name_of(new)
            may_be_removed = True
            rows, mine = rows.with_row(name, (new,))  # a read would put pages into the cache that are replaced at once
            if len(row := _joined(mine, (new,), covered, removed)) > 1:
                rows = rows.with_row(name, row)[0]
            for each in () if may_derive else row:
                may_derive |= each.content_type == FIELD_EXPIRY
            changed.append((name, mine, row))
            continue
        elif role == MEMBER_TOMBSTONE and len(delta.names) == 1 and len(others) < OTHERS_MAX:
            name = delta.names[0]
            row = ()
            others = _joined(others, (new,), covered, removed)
            may_be_removed = True
        else:
            return None
        # It mostly covers all versions of its member, so one search does. `Rows.with_row` is written out.
        rows, old = rows.swap(xxh3_64_digest(name) + name if rows.hash_bytes else name, pack(row) if row else None)
        if old is None:
            mine = ()
        elif len(mine := decode_row(old)) == 1 and (mine[0].actor, mine[0].counter) in covered:
            removed += mine
        elif (joined := _joined(mine, row, covered, removed)) != row:
            rows = rows.with_row(name, row := joined)[0]
            may_derive = own_role in DERIVATIONS
        changed.append((name, mine, row))
    if len(removed) != len(covered) or not rows.size:
        return None
    totals = state.totals
    revision = Revision(state[CHECKSUM], before, changes, encoded_delta, totals)
    revisions = state.revisions.and_then(revision, totals.size)
    totals = totals.after(delta.siblings, removed)
    index = state.derived
    if kind is STREAM:
        for name, _, _ in changed:
            if name[0] == PENDING_SECTION:
                index = _derived_after(state, changed, totals)
                break
    elif may_derive or index is not None:
        index = _derived_after(state, changed, totals)
    if may_be_removed:
        absent = _removed_after(state, changed)
    return following(state, rows, others, totals, Progress(vector), revisions, absent, index)


def _next_in_order(before: Progress, delta: Delta) -> _News | None:
    """Returns what a delta does to a state with the progress `before`: the new progress, the dots of the changes, the
    versions to add, and the dots to remove.

    This fast path returns None unless the state has no gaps, and the delta adds versions, continues each actor's counter
    without a gap, and replaces only versions that the state has seen.
    """
    # hot path
    if before.cloud or before.missing or delta.repeated or not delta.siblings:
        return None
    seen = before.vector
    for actor, counter in delta.covered:
        if actor not in seen or counter > seen[actor]:
            return None
    changes = tuple(map(_dot_of, delta.siblings))
    if delta.overwritten:
        changes = tuple(sorted((*changes, *delta.overwritten)))
    vector = dict(seen)
    for actor, counter in changes:
        if counter != vector.get(actor, 0) + 1:
            return None
        vector[actor] = counter
    return Progress(vector), changes, delta.siblings, set(delta.covered)


def _in_any_order(state: IndexedCollection, delta: Delta) -> _News:
    """Returns the effects of a delta that may have arrived twice or out of order: the state's new progress, the dots of the
    delta's changes, the versions to add, and the dots to remove.
    """
    before = state.progress
    dots = DotSet(state.progress)
    changes = delta.changes()
    dots.add(delta.dots())
    progress = Progress(dots.vector, frozenset(dots.cloud), _missing_changes(before, delta, changes))
    added = [each for each in delta.siblings if not before.has_seen(each.dot) or _collides(state, each)]
    return progress, tuple(changes), added, {*delta.covered, *delta.overwritten} - dots_in(delta.siblings)


def _collides(state: IndexedCollection, version: Sibling) -> bool:
    """Returns whether the collection already has a different version with the dot of `version`. If so, it counts the alarm
    `dot_collision`, except for a client's session, whose retried increment two nodes may rightly write.
    """
    mine = state.versions_beside(version)
    if version in mine or version.dot not in dots_in(mine):
        return False
    alarms["dot_collision"] += not is_session(version.actor)
    return True


def _names_in(versions: Iterable[Sibling]) -> list[bytes]:
    return [name_of(each) for each in versions if is_row(each)]


def _joined(mine: Row, new: Sequence[Sibling], covered: Container[Dot], removed: list[Sibling]) -> Row:
    """Returns a member's versions `mine` plus `new`, sorted, without those whose dots are in `covered`. The dropped versions
    are appended to `removed`.
    """
    # hot path
    left = [*new]
    for each in mine:
        if (each.actor, each.counter) in covered:
            removed.append(each)
        else:
            left.append(each)
    if len(left) > 1:
        left.sort(key=records.order)
    return tuple(left)


def _rows_after(
    state: IndexedCollection, names: Iterable[bytes], new: Iterable[Sibling], covered: Set[Dot], removed: list[Sibling]
) -> tuple[Rows, _Changed]:
    """Returns the tree of members after a change, and the old and new versions of the changed members, for the other trees.

    The change adds the versions `new`. The members `names` lose their versions in `covered`, which are appended to `removed`.
    """
    # hot path
    by_name: dict[bytes, Row] = dict.fromkeys(names, ())
    for each in new:
        name = name_of(each)
        by_name[name] = _joined(row, (each,), (), removed) if (row := by_name.get(name)) else (each,)
    if not by_name:
        return state.rows, ()
    # Most changes replace all versions of their members. So this assumes that first, and then puts any survivors back.
    rows, before = state.rows.with_rows(by_name)
    longer = {}
    for name, mine in before.items():
        if len(row := _joined(mine, by_name[name], covered, removed)) > len(by_name[name]):
            longer[name] = by_name[name] = row
    if longer:
        rows = rows.with_rows(longer)[0]
    if state.kind is STREAM:
        return rows, [
            (name, before.get(name, ()), by_name[name]) for name in by_name if name and name[0] == PENDING_SECTION
        ]
    return rows, [(name, before.get(name, ()), row) for name, row in by_name.items()] if rows.hash_bytes else ()


def _removed_after(state: IndexedCollection, changed: _Changed) -> Tree:
    """Returns the tree `state.removed`, which lists the deleted fields that still have versions, updated for the `changed`
    members.
    """
    # hot path
    removed = state.removed
    stamps: dict[bytes, bytes | None] = {}
    for name, before, after in changed:
        stamp = state.removal_stamp(after)
        if stamp is not None or ((removed.size or stamps) and state.removal_stamp(before) is not None):
            stamps[name] = stamp
    return removed.with_entries(stamps) if stamps else removed


def _derived_after(state: IndexedCollection, changed: _Changed, totals: Totals) -> Tree | None:
    """Returns the derived tree, updated for the `changed` members, or None if the collection needs none. It also updates the
    first and the last expiry in `totals`, which belong to the new state.
    """
    # hot path
    index = state.derived
    derivation = DERIVATIONS[state.content_type]
    if state.kind is SORTED:
        if totals.size <= UNSORTED_BYTES_MAX and (index is None or state.unread_changes > UNREAD_CHANGES_MAX):
            return None
        index = state.in_order() if index is None else index
    entries = derivation.changes(changed)
    if index is None:
        if not entries:
            return None
        index = derivation.tree_of((), state.rows.snapshot)
    if len(entries) > 2:
        index = index.with_entries(entries)
    else:
        for key, value in entries.items():
            index = index.swap(key, value)[0]
    if not index.size and state.kind is not SORTED:
        totals.first_expiry_ms = totals.last_expiry_ms = 0
        return None
    if type(index) is ExpiryIndex and entries:  # an end is looked up only if the change has touched it
        if not 0 < totals.first_expiry_ms < index.expiry_in(min(entries)):
            totals.first_expiry_ms = index.expiry_at(0)
        if totals.last_expiry_ms <= index.expiry_in(max(entries)):
            totals.last_expiry_ms = index.expiry_at(index.size - 1)
    return index


def _missing_changes(before: Progress, delta: Delta, changes: Collection[Dot]) -> frozenset[Dot]:
    """Returns the dots of the changes that are missing after a state with the progress `before` has applied `delta`.

    The dots in `changes` are no longer missing, because the delta has all their effects. Any other dot becomes missing if the
    state first learns of it from this delta.
    """
    incomplete = [dot for dot in (*delta.covered, *delta.repeated) if not before.has_seen(dot)]
    if not incomplete and not before.missing:
        return before.missing
    return before.missing.union(incomplete).difference(changes)
