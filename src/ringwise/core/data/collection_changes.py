"""Changes of an indexed collection (indexed_collection.py): a delta makes the next state, which shares the rest (V3)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import reduce
from operator import attrgetter, xor
from typing import TypeAlias

from msgspec import structs
from xxhash import xxh3_64_intdigest

from ringwise.core.data import deltas
from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet, Progress
from ringwise.core.data.counter import is_session
from ringwise.core.data.deltas import Revision
from ringwise.core.data.indexed_collection import (
    ELEMENT,
    ORDERED_FROM,
    OTHERS_MAX,
    ROLE_CHARS,
    IndexedCollection,
    as_indexed,
    create,
    encode,
    name_of,
)
from ringwise.core.data.list_rows import ListRows
from ringwise.core.data.or_set import MARK
from ringwise.core.data.record import (
    CHECKSUM_BYTES,
    Delta,
    Dot,
    Record,
    Sibling,
    alarms,
    dots_in,
    is_row,
)

REVISIONS_SHARE = (
    4  # revisions take at most this part of the versions' size: the complete state costs little more to send
)
_dot_of, _stamp_of = attrgetter("actor", "counter"), attrgetter("stamp")
Join: TypeAlias = Callable[[Record, Record], Record]  # `versions.merge_states`, which joins any two states


class Covered(Context, frozen=True):
    """A context that has seen only some versions, and not those that their actors wrote before."""

    names: tuple[bytes, ...] = ()  # the members that they belong to


_NOTHING_COVERED = Covered()


def covering(versions: Collection[Sibling]) -> Covered:
    """The context that covers exactly these versions."""
    if not versions:
        return _NOTHING_COVERED
    names = {name_of(each) for each in versions if is_row(each)}
    return Covered([], sorted(dots_in(versions)), names=tuple(sorted(names)))


def after_write(state: IndexedCollection, new: Sequence[Sibling], covered: Covered, generic: Join) -> bytes:
    """The state after a write of new versions, whose dots are in ascending order, in the place of the covered ones."""
    return after_delta(state, Delta(list(covered.names), covered.cloud, list(new)), generic)


def after_delta(state: IndexedCollection, delta: Delta, generic: Join, encoded_delta: bytes = b"") -> bytes:
    encoded_delta = encoded_delta or deltas.encode_delta(delta)
    return with_delta(state, delta, encoded_delta) or encode(
        generic(state.state(), records.unpack(encoded_delta)), _missing_changes(state.progress, delta, delta.changes())
    )


def merge_delta(record: bytes, encoded_delta: bytes, generic: Join) -> bytes:
    delta = deltas.decode_delta(encoded_delta)
    if deltas.is_delta(record):
        return deltas.combine([deltas.decode_delta(record), delta])
    indexed = as_indexed(record)
    if indexed is not None:
        return after_delta(indexed, delta, generic, encoded_delta)
    state = records.decode(record)
    missing = _missing_changes(Progress.of(state), delta, delta.changes())
    return encode(generic(state, records.unpack(encoded_delta)), missing)


def with_delta(state: IndexedCollection, delta: Delta, encoded_delta: bytes) -> bytes | None:
    """The join of a state and a delta; None if it is no single collection, or has too many other versions."""
    if not state.content_type:
        return None  # it has no members, so the delta decides its type
    if type(state.rows) is ListRows and (changed_list := _list_after(state, state.rows, delta, encoded_delta)):
        return changed_list
    new_rows: dict[bytes, list[Sibling]] = {name: [] for name in delta.names}
    new_others: list[Sibling] = []
    for each in delta.siblings:
        if each.content_type[:ROLE_CHARS] == state.content_type:
            new_rows.setdefault(name_of(each), []).append(each)
        elif is_row(each):
            return None
        else:
            new_others.append(each)
    join = _VersionJoin(state, delta)
    others = join.of(state.others, new_others) if state.others or new_others else ()
    rows = state.rows
    changed: dict[bytes, tuple[Sibling, ...]] = {}
    for name, versions in new_rows.items():
        before = rows.get(name, ())
        after = join.of(before, versions)
        if after is not before:
            changed[name] = after
            rows = rows.set(name, after) if after else rows.delete(name)
    if not rows or len(others) > OTHERS_MAX:
        return None
    dots, changes = DotSet(state.progress), delta.changes()
    dots.add(sorted(join.dots))
    progress = Progress(dots.vector, frozenset(dots.cloud), _missing_changes(state.progress, delta, changes))
    joined = create(state.content_type, rows, others, join.totals, progress, state.world, state.partial)
    if joined == state:
        state.progress = progress  # a missing change came that has no further effects
        return state
    joined.update_removed(state.removed, changed)
    joined.sorted_index = None
    if state.sorted_index is not None:
        removed = [each for name in changed for each in state.ordered(name, state.rows.get(name, ()))]
        added = [each for row in changed.items() for each in state.ordered(*row)]
        joined.sorted_index = state.sorted_index.changed(removed, added)
    elif len(rows) >= ORDERED_FROM:
        joined.sort_members()
    revision = Revision(state[:CHECKSUM_BYTES], state.progress, tuple(changes), encoded_delta)
    joined.revisions = state.revisions.and_then(revision, state.totals.size // REVISIONS_SHARE)
    return joined


def _list_after(state: IndexedCollection, rows: ListRows, delta: Delta, encoded_delta: bytes) -> bytes | None:
    """`with_delta` without Python for each element, for pushes and removals that come in their order; None for others. HOT"""
    new, before, others = delta.siblings, state.progress, state.others
    if not new or delta.repeated or before.cloud or before.missing:
        return None
    changes = sorted([*map(_dot_of, new), *delta.overwritten])
    actor, last = changes[-1]
    if changes[0] != (actor, last - len(changes) + 1) or last - len(changes) != before.vector.get(actor, 0):
        return None
    pushed, marks = [each for each in new if each.content_type == ELEMENT and not each.flags], []
    if len(pushed) < len(new):
        marks = [each for each in new if each.content_type == MARK]
    after: ListRows | None = rows
    removed: list[Sibling] = []
    if covered := set(delta.covered):
        if others and (removed := [each for each in others if (each.actor, each.counter) in covered]):
            others = () if len(removed) == len(others) else tuple([each for each in others if each not in removed])
        after = rows.without(delta.names, covered, removed)
    if after is None or len(removed) < len(covered) or len(pushed) + len(marks) < len(new):
        return None
    totals = structs.replace(state.totals)
    if pushed:
        after = after.with_pushed(pushed)
        totals.oldest_stamp = min(totals.oldest_stamp, *map(_stamp_of, pushed))
    if marks:
        others = tuple(sorted((*others, *marks), key=records.order) if others else marks)
    if after is None or not after.size or len(others) > OTHERS_MAX:
        return None
    gained, lost = list(map(records.pack, new)), list(map(records.pack, removed))
    totals.hash = reduce(xor, map(xxh3_64_intdigest, gained + lost), totals.hash)
    totals.size += sum(map(len, gained)) - sum(map(len, lost))
    totals.stamp = max(totals.stamp, *map(_stamp_of, new))
    progress = Progress({**before.vector, actor: last}, before.cloud, before.missing)
    joined = create(state.content_type, after, others, totals, progress, state.world, state.partial)
    joined.removed, joined.sorted_index = state.removed, None
    revision = Revision(state[:CHECKSUM_BYTES], before, tuple(changes), encoded_delta)
    joined.revisions = state.revisions.and_then(revision, state.totals.size // REVISIONS_SHARE)
    return joined


def _missing_changes(before: Progress, delta: Delta, changes: Collection[Dot]) -> frozenset[Dot]:
    """The missing changes after a delta: those of which it has only the dot, and that had not come before."""
    incomplete = [dot for dot in (*delta.covered, *delta.repeated) if not before.has_seen(dot)]
    if not incomplete and not before.missing:
        return before.missing
    return before.missing.union(incomplete).difference(changes)


class _VersionJoin:
    """Joins the versions of a state with those of a delta, member by member."""

    def __init__(self, state: IndexedCollection, delta: Delta) -> None:
        self._alive = dots_in(delta.siblings)
        self._progress = state.progress
        self.dots = self._alive.union(delta.covered, delta.overwritten)  # all that the delta has seen
        self.totals = structs.replace(state.totals)

    def of(self, mine: tuple[Sibling, ...], theirs: Sequence[Sibling]) -> tuple[Sibling, ...]:
        """The surviving versions (core/data/versions.py); `mine` itself if nothing changes. HOT: for each member of a write."""
        left: list[Sibling] = []
        for each in mine:
            dot = each.actor, each.counter
            if dot in self.dots and dot not in self._alive:
                self.totals.remove(each)
            else:
                left.append(each)
        for each in theirs:
            if each not in mine and self._is_new(each, mine):
                self.totals.add(each)
                left.append(each)
        joined = tuple(sorted(left, key=records.order) if len(left) > 1 else left)
        return mine if joined == mine else joined

    def _is_new(self, version: Sibling, mine: tuple[Sibling, ...]) -> bool:
        """Whether the state has not seen a version. If it has, it covered the version, unless it has the dot with another
        content."""
        dot = version.actor, version.counter
        if not self._progress.has_seen(dot):
            return True
        if dot not in dots_in(mine):
            return False
        alarms["dot_collision"] += not is_session(version.actor)
        return True
