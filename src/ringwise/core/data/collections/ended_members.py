"""Large collections of which some members have ended, or whose key has a value or another type, too (V9).

Races and partitions leave such states, and the next write that adds something ends them. Until then, commands see exactly what
`Members` and `Fields` would make of all versions, but only the few that differ from the rest are in memory (sifting.py).
If many have ended and many are left, the node does not wait for that write, but *purges* the collection
(core/transfer/purges.py).

A member has *ended* if a `DEL` or an expiry of the whole key has removed it. A *sieve* is a filter that selects, or *takes*,
some versions. A *body* has the members of one type.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import NamedTuple, cast

from msgspec import Struct, structs

from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.bodies import with_types
from ringwise.core.data.collections.collection_supplement import StateHead, with_versions
from ringwise.core.data.collections.head import is_inline
from ringwise.core.data.collections.indexed_collection import IndexedCollection, copy_of, encode, name_of
from ringwise.core.data.collections.page_faults import Unpurged
from ringwise.core.data.collections.replaced_types import replaced_types
from ringwise.core.data.collections.rows import Row
from ringwise.core.data.collections.sifting import (
    LargeSides,
    Sieve,
    in_one_pass,
    large_sides,
    needs_purge,
    remembered,
    sift,
)
from ringwise.core.data.collections.totals import CONTRIBUTIONS, Totals
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import EXPIRY, age_key
from ringwise.core.data.types.or_map import HASH, Field, Fields, Kind, cut_of
from ringwise.core.data.types.or_set import MEMBER, MEMBER_TOMBSTONE, Members, deleted_below, expired_stamp

GUESSES_MAX = 16  # of the members that were written last


class Ended(Struct, frozen=True):
    """The sieve that selects the versions which have ended. Its fields are the stamps below which members are `deleted` or
    `expired`, and the `cut`, below which increments no longer count.
    """

    deleted: int
    expired: int = 0
    cut: int = 0

    @classmethod
    def at(cls, state: IndexedCollection, wall_ms: int) -> Ended:
        others = state.others
        cut = Fields(HASH, others, wall_ms).cut if state.kind or state.bodies else 0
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
    """A placeholder for all members that `sieve` selects, so that a write can replace them without listing them. With the
    sieve EVERY_MEMBER, it stands for the members of the content type `role`. Any other sieve applies to all types.
    """

    role: str  # the content type of that collection
    sieve: Ended

    @classmethod
    def of(cls, state: IndexedCollection, sieve: Ended = EVERY_MEMBER) -> Bulk:
        return cls(b"", 0, 0, 0, 0, "\0", False, b"", state.content_type, sieve)


def members_of(kind: Kind | None, state: IndexedCollection, wall_ms: int) -> Members:
    """Returns a view of the visible members: the `Fields` of this kind, or the `Members` of a set if `kind` is None. Raises
    Unpurged if both the ended and the remaining members are too many for memory.
    """
    if (role := kind.entry if kind else MEMBER) not in state.by_type:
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
    if not isinstance(rest, IndexedCollection):
        return _listed(kind, state.state().siblings, wall_ms)  # it has hardly more than `few`
    for body in rest.by_type.values():
        if body.content_type != role:  # a small one goes member by member, so that the write has a delta
            few = [*few, *(chain.from_iterable(body.all_rows()) if is_inline(body) else [Bulk.of(body)])]
    if role not in rest.by_type:
        return _listed(kind, [*few, *state.others], wall_ms)
    rest = copy_of(cast("IndexedCollection", with_types(rest, [role])))
    rest.fields_ms = state.fields_ms
    rest.others = tuple(each for each in state.others if each.content_type in (MEMBER_TOMBSTONE, EXPIRY))
    rest.totals = structs.replace(rest.totals)
    _raise_limits(rest.totals, max(ended.deleted, ended.expired), ended.cut)
    members = (Fields if kind else Members).of_rows(rest, wall_ms)
    assert members is not None
    members.obsolete = [*members.obsolete, *few, *(each for each in state.others if each not in rest.others)]
    # The member tombstones that ask for a purge must stay.
    members.tombstones = [each for each in members.tombstones if each not in replaced_types(state).values()]
    members.cut = ended.cut if kind else 0
    return members


def sides_beyond_memory(state: IndexedCollection, sieve: Ended) -> LargeSides | None:
    """Checks whether the members that `sieve` selects and the remaining members are both too many for memory. Returns a
    `LargeSides` if so, and otherwise None. For a small collection, it reads no page.
    """
    return large_sides(state, sieve) if needs_purge(state.totals) else None


def _shows_any(state: IndexedCollection, sample: Sequence[Sibling], wall_ms: int) -> bool:
    versions = state.versions_of(map(name_of, sample))
    return any(_listed(each.kind, versions, wall_ms).exists() for each in state.by_type.values())


def _listed(kind: Kind | None, versions: Sequence[Sibling], wall_ms: int) -> Members:
    return Fields(kind, versions, wall_ms) if kind else Members(versions, wall_ms)


def _raise_limits(totals: Totals, stamp: int, cut: int) -> None:
    totals.oldest_stamp = max(totals.oldest_stamp, stamp)
    totals.oldest_cut = max(totals.oldest_cut, cut)


def note_purged(state: IndexedCollection, ended: Ended) -> None:
    """Records in the collection's totals that a purge has removed all members that `ended` selects, so that later commands do
    not search the pages for them.
    """
    _raise_limits(state.totals, ended.deleted, ended.cut)


def beside_members(state: IndexedCollection) -> list[Sibling]:
    """Returns the versions of a large collection, with one `Bulk` for the members of each type. This reads no page."""
    return [*state.others, *(Bulk.of(each) for each in state.by_type.values() if each.rows.size)]


def has_newer(state: IndexedCollection, rival: Sibling, wall_ms: int) -> bool:
    """Returns whether a visible member of the type `state.content_type` is newer than `rival`, a version of another type."""
    body = state.by_type[state.content_type]
    if body.totals.stamp < rival.stamp:
        return False
    if _newest_in(state, body, _likely_newest(state, body), rival.stamp, wall_ms).is_enough:
        return True
    sides = sides_beyond_memory(state, older := Ended(rival.stamp))
    few, are_left = (sides.some_left, False) if sides else sift(state, older)
    some = (state.rows.get(name_of(each), ()) for each in few if age_key(each) > age_key(rival))
    newest = _newest_in(state, body, some if are_left else chain(some, _all_rows(body)), rival.stamp, wall_ms).version
    return newest is not None and age_key(newest) > age_key(rival)


def newest_shown(state: IndexedCollection, body: IndexedCollection, wall_ms: int) -> Sibling | None:
    """Returns the newest visible version in `body`, or None if there is none. The caller compares it with the key's other
    types, to choose which type the key shows.

    To avoid reading all pages, the function first tries a few likely members, and settles for any version that is newer than
    all other types of `state`.
    """
    stamps = [each.totals.stamp for each in state.bodies if each is not body]
    stamps += [each.stamp for each in state.others if each.content_type not in (MEMBER_TOMBSTONE, EXPIRY)]
    if body.totals.stamp > max(stamps):
        likely = _newest_in(state, body, _likely_newest(state, body), max(stamps), wall_ms)
        if likely.is_enough:
            return likely.version

    def find() -> Sibling | None:
        return _newest_in(state, body, _all_rows(body), body.totals.stamp, wall_ms).version

    return remembered(body, Ended.at(state, wall_ms), find)


class _Newest(NamedTuple):
    version: Sibling | None
    is_enough: bool


def _newest_in(
    state: IndexedCollection, body: IndexedCollection, rows: Iterable[Row], enough: int, wall_ms: int
) -> _Newest:
    """Returns the newest visible version in these rows of `body`. The search stops at the first whose stamp exceeds `enough`."""
    newest = None
    for each in _shown(state, body.kind, rows, wall_ms):
        newest = each if newest is None else max(newest, each, key=age_key)
        if each.stamp > enough:
            break
    if newest is not None:
        body.rows.snapshot.found_names[body.content_type] = [name_of(newest)]
    return _Newest(newest, newest is not None and newest.stamp > enough)


def _likely_newest(state: IndexedCollection, body: IndexedCollection) -> Iterator[Row]:
    """Yields the rows of `body` that were probably written last: the one that the last search has found, those of recent
    changes, and both ends of the tree. A right guess saves reading all pages.
    """
    rows = body.rows
    for name in chain(rows.snapshot.found_names.get(body.content_type, ()), islice(state.recent_names(), GUESSES_MAX)):
        yield rows.get(name, ())
    for rank in 0, rows.size - 1:
        yield rows.at(rank)[1]


def _all_rows(body: IndexedCollection) -> Iterator[Row]:
    """Yields the versions of each member of `body`. Raises AllPagesNeeded on the first iteration if the members are many, and
    the caller must not wait.
    """
    yield from in_one_pass(body.rows.values(), body.rows.size)


def _shown(state: IndexedCollection, kind: Kind | None, rows: Iterable[Row], wall_ms: int) -> Iterator[Sibling]:
    """Yields the versions in `rows` that a client would see at `wall_ms`."""
    ended = Ended.at(state, wall_ms)
    fields_ms = wall_ms if state.fields_ms is None else state.fields_ms
    for row in rows:
        left = [each for each in row if not ended.takes(each)]
        if kind is None or (len(left) == 1 and left[0].content_type == kind.entry):
            yield from left
        else:
            field = Field(kind, left, ended.cut, fields_ms)
            yield from field.counted if field.base is None else [field.base, *field.counted]


def types_in(bulks: Sequence[Bulk]) -> set[str]:
    """Returns the content types that these placeholders replace completely."""
    return {each.role for each in bulks if each.sieve == EVERY_MEMBER}


def without_bulks(state: IndexedCollection, bulks: Sequence[Bulk]) -> bytes:
    """Returns the collection without the members for which these placeholders stand."""
    rest = with_types(state, state.by_type.keys() - types_in(bulks))
    for each in bulks:
        if each.sieve != EVERY_MEMBER and isinstance(rest, IndexedCollection):
            rest = without(rest, each.sieve)
    return rest


def without(state: IndexedCollection, sieve: Sieve) -> bytes:
    """Returns the collection without the versions that `sieve` takes. Its context still covers them."""
    few, are_left = sift(state, sieve)
    if are_left:
        return encode(state.with_siblings([*few, *state.others]), state.progress.missing)
    return with_versions(state, [], set(few), StateHead.of(state)) if few else state
