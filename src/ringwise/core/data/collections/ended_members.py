"""Large collections of which some members have ended, or whose key has a value or another type, too (V9).

Races and partitions leave such states, and the next write that adds something ends them. Until then, commands see exactly what
`Members` and `Fields` would make of all versions, but only the few that differ from the rest are in memory (sifting.py).
If many have ended and many are left, the node does not wait for that write, but *purges* the collection
(core/replica/purges.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import chain

from msgspec import Struct, structs

from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.collection_supplement import StateHead, with_versions
from ringwise.core.data.collections.indexed_collection import (
    CONTRIBUTIONS,
    IndexedCollection,
    Totals,
    copy_of,
    encode,
    name_of,
)
from ringwise.core.data.collections.page_faults import Unpurged
from ringwise.core.data.collections.sifting import LargeSides, Sieve, large_sides, memory_of, sift
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import EXPIRY, age_key
from ringwise.core.data.types.or_map import HASH, Fields, Kind, cut_of
from ringwise.core.data.types.or_set import MARK, MEMBER, Members, deleted_below, expired_stamp

PURGED_FROM_BYTES = 16 * 1024 * 1024  # of memory for all versions. A smaller collection is served as it is


class Ended(Struct, frozen=True):
    """Takes the versions that do not count any more. All three are stamps."""

    deleted: int
    expired: int = 0
    cut: int = 0

    @classmethod
    def at(cls, state: IndexedCollection, wall_ms: int) -> Ended:
        others = state.others
        cut = Fields(HASH, others, wall_ms).cut if state.kind else 0
        return cls(deleted_below(others), expired_stamp(others, wall_ms), cut)

    def takes(self, version: Sibling) -> bool:
        if version.stamp < self.deleted:
            return True
        cut = cut_of(version) if version.content_type in CONTRIBUTIONS else None
        return version.stamp < self.expired if cut is None else cut < self.cut and version.flags <= self.cut

    def takes_all(self, progress: Progress, totals: Totals) -> bool | None:
        if self.deleted > totals.stamp or self.expired > max(totals.stamp, totals.newest_cut):
            return True
        is_cut = totals.baseless and self.cut > totals.oldest_cut
        return None if is_cut or max(self.deleted, self.expired) > totals.oldest_stamp else False


EVERY_MEMBER = Ended(1 << 64)


class Bulk(Sibling, frozen=True, gc=False):
    """Among the versions that a write replaces, it stands for all those of a collection that a sieve takes."""

    role: str  # the content type of that collection
    sieve: Ended

    @classmethod
    def of(cls, state: IndexedCollection, sieve: Ended = EVERY_MEMBER) -> Bulk:
        return cls(b"", 0, 0, 0, 0, "\0", False, b"", state.content_type, sieve)


def members_of(kind: Kind | None, state: IndexedCollection, wall_ms: int) -> Members:
    """The `Fields` of a kind, or the `Members` of a set, where `of_rows` does not give them. Raises Unpurged."""
    if state.content_type != (kind.entry if kind else MEMBER):
        return _listed(kind, beside_members(state), wall_ms)
    ended = Ended.at(state, wall_ms)
    if (snapshot := state.rows.snapshot).is_in_store and (sides := sides_beyond_memory(state, ended)):
        raise Unpurged(snapshot.ask_for_purge(), partial(_shows_any, state, sides.some_left, wall_ms))
    few, are_left = sift(state, ended)
    if are_left:
        return _listed(kind, [*few, *state.others, Bulk.of(state, ended)], wall_ms)
    if not few:  # so `of_rows` serves the states that follow
        _raise_limits(state.totals, max(ended.deleted, 0 if state.totals.baseless else ended.expired), ended.cut)
    rest = without(state, ended)
    if not isinstance(rest, IndexedCollection) or rest.content_type != state.content_type:
        return _listed(kind, state.state().siblings, wall_ms)  # it has hardly more than `few`
    rest = copy_of(rest)
    rest.others = tuple(each for each in state.others if each.content_type in (MARK, EXPIRY))
    rest.totals = structs.replace(rest.totals)
    _raise_limits(rest.totals, max(ended.deleted, ended.expired), ended.cut)
    members = (Fields if kind else Members).of_rows(rest, wall_ms)
    assert members is not None
    members.obsolete = [*members.obsolete, *few, *(each for each in state.others if each not in rest.others)]
    members.cut = ended.cut
    return members


def sides_beyond_memory(state: IndexedCollection, sieve: Ended) -> LargeSides | None:
    return large_sides(state, sieve) if memory_of(state.totals) >= PURGED_FROM_BYTES else None


def _shows_any(state: IndexedCollection, sample: Sequence[Sibling], wall_ms: int) -> bool:
    return _listed(state.kind, state.versions_of(map(name_of, sample)), wall_ms).exists()


def _listed(kind: Kind | None, versions: Sequence[Sibling], wall_ms: int) -> Members:
    return Fields(kind, versions, wall_ms) if kind else Members(versions, wall_ms)


def _raise_limits(totals: Totals, stamp: int, cut: int) -> None:
    totals.oldest_stamp, totals.oldest_cut = max(totals.oldest_stamp, stamp), max(totals.oldest_cut, cut)


def note_purged(state: IndexedCollection, ended: Ended) -> None:
    """The sieve takes nothing of this new state, so no command has to read all pages to find that out."""
    _raise_limits(state.totals, ended.deleted, ended.cut)


def beside_members(state: IndexedCollection) -> list[Sibling]:
    """All versions, for a command on another type."""
    return [*state.others, *([Bulk.of(state)] if state.rows.size else [])]


def has_newer(state: IndexedCollection, members: Members, rival: Sibling) -> bool:
    """Whether one of its members shows a version that was written after this one of another type."""
    sides = sides_beyond_memory(state, older := Ended(rival.stamp))
    few, are_left = (sides.some_left, False) if sides else sift(state, older)
    for each in few if are_left else chain(few, chain.from_iterable(members.by_name.values())):
        if age_key(each) > age_key(rival):
            field = members.of(name_of(each)) if isinstance(members, Fields) else None
            if each in (members.by_name.get(each.value, ()) if field is None else (field.base, *field.counted)):
                return True
    return False


def without(state: IndexedCollection, sieve: Sieve) -> bytes:
    """The record without the versions of members that a sieve takes. Their dots stay seen."""
    few, are_left = sift(state, sieve)
    if are_left:
        return encode(state.with_siblings([*few, *state.others]), state.progress.missing)
    return with_versions(state, [], set(few), StateHead.of(state)) if few else state
