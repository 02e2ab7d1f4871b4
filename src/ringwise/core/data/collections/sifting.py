"""Finds the members of a large collection that an expiry, a DEL or a context takes away (V4).

A `Sieve` divides the members into two *sides*: those that it takes, and those that it leaves. Mostly one side has nearly all, so
only the smaller side is in memory. That side follows from the totals of the state (totals.py), or from those of a recent state
and the deltas since. Otherwise all pages are read, once for this state and those that follow it.
If both sides are large, a join or a purge goes in parts instead (core/data/merging/long_join.py).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from itertools import chain
from typing import NamedTuple, Protocol

from msgspec import Struct, structs

from ringwise.core import slices
from ringwise.core.data.causal_context import HasDots, Progress
from ringwise.core.data.collections.deltas import decode_delta
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageCold, may_wait
from ringwise.core.data.collections.totals import Totals
from ringwise.core.data.record import Sibling, is_row, order

FEW_BYTES = 1024 * 1024  # if both sides take more memory, a second pass collects the smaller one
PURGED_FROM_BYTES = 16 * 1024 * 1024  # of memory for all versions. A smaller collection is served as it is
VERSION_BYTES = 200  # of memory, beside the value
SAMPLE_VERSIONS = 16
NOTES_MAX = 4  # of one state


class Sieve(Protocol):
    """A filter that selects, or *takes*, some versions of a collection. Equal sieves take the same versions."""

    def takes(self, version: Sibling) -> bool: ...

    def takes_all(self, progress: Progress, totals: Totals) -> bool | None:
        """Returns True if the sieve takes all members of a collection, False if none, and None if only the members can tell."""
        ...


class Seen(Struct, frozen=True):
    """The sieve that takes the versions which a context has seen."""

    context: Progress

    @classmethod
    def by(cls, context: HasDots) -> Seen:
        return cls(Progress.of(context))

    def takes(self, version: Sibling) -> bool:
        return self.context.has_seen((version.actor, version.counter))

    def takes_all(self, progress: Progress, totals: Totals) -> bool | None:
        context = self.context
        if context.includes(progress):
            return True
        shares = any(map(progress.has_seen, context.cloud)) or any(map(context.has_seen, progress.cloud))
        return None if shares or context.vector.keys() & progress.vector.keys() else False


class Sifted(NamedTuple):
    """The smaller side of a collection: the versions that a sieve takes, or those that it leaves."""

    few: list[Sibling]
    are_left: bool  # True if `few` are the versions that the sieve leaves, False if it takes them


class LargeSides(NamedTuple):
    """Says that the versions which a sieve takes, and those that it leaves, are both too many for memory."""

    fewer_are_left: bool
    some_left: list[Sibling]


class AllPagesNeeded(PageCold):
    """Aborts work that must not wait, but would have to read all pages of a collection. Unlike a plain `PageCold`, it has no
    worker load the pages, because that would delay the reads of single pages.
    """


class _Noted(Totals, dict=True, gc=True):
    """A collection's `Totals`, extended by a cache of the results of some sieves. The cache survives flushes, and later
    states of the collection can use it, too.
    """

    @property
    def notes(self) -> list[tuple[Sieve, Sifted]]:
        notes: list[tuple[Sieve, Sifted]] = self.__dict__.setdefault("found", [])
        return notes

    @property
    def large(self) -> list[tuple[Sieve, LargeSides]]:
        large: list[tuple[Sieve, LargeSides]] = self.__dict__.setdefault("found_large", [])
        return large


def sift(state: IndexedCollection, sieve: Sieve) -> Sifted:
    """Returns either the versions that `sieve` takes or those that it leaves, usually whichever are fewer, and says which.

    It may raise PageCold or PageUnreadable.
    """
    if (found := _known(sieve, state.progress, state.totals)) is not None:
        return found
    sides = _by_revisions(state, sieve) or _by_pages(state, sieve)
    if isinstance(sides, LargeSides):
        sides = Sifted(_side(all_versions(state), sieve, sides.fewer_are_left), sides.fewer_are_left)
    return _note(state, sieve, sides)


def memory_of(totals: Totals) -> int:
    """Returns about how many bytes of memory all versions of a collection would take if they were decoded."""
    return totals.size + totals.count * VERSION_BYTES


def needs_purge(totals: Totals) -> bool:
    """Returns whether a collection with these totals is too large for one write to remove many of its members."""
    return memory_of(totals) >= PURGED_FROM_BYTES


def may_have_two_large_sides(state: IndexedCollection, sieve: Sieve) -> bool:
    """Returns whether both sides of the sieve may be too large for memory. It reads no page."""
    if memory_of(state.totals) <= 2 * FEW_BYTES:
        return False
    return all(_known(sieve, each.progress, each.totals) is None for each in (state, *state.revisions))


def large_sides(state: IndexedCollection, sieve: Sieve) -> LargeSides | None:
    """Checks whether both sides of the sieve are too large for memory. If so, it returns which side is smaller and a sample
    of the versions that are left, and otherwise None.

    It caches what it finds for `sift`, and may raise PageCold or PageUnreadable.
    """
    if not may_have_two_large_sides(state, sieve):
        return None
    noted = [each.totals.large for each in (state, *state.revisions) if isinstance(each.totals, _Noted)]
    sides = next((found for each, found in chain(*noted) if each == sieve), None) or _by_pages(state, sieve)
    if isinstance(sides, Sifted):
        _note(state, sieve, sides)
        return None
    if (sieve, sides) not in (large := _noted(state).large):
        large[:] = [(sieve, sides), *large][:NOTES_MAX]
    return sides


def _noted(state: IndexedCollection) -> _Noted:
    if not isinstance(totals := state.totals, _Noted):
        totals = state.totals = _Noted(*structs.astuple(totals))
    return totals


def _note(state: IndexedCollection, sieve: Sieve, found: Sifted) -> Sifted:
    totals = _noted(state)
    if found.are_left and len(found.few) == totals.count - len(state.others):
        found = Sifted([], False)
    totals.notes[:] = [(sieve, found), *totals.notes][:NOTES_MAX]
    return found


def all_versions(state: IndexedCollection) -> Iterator[Sibling]:
    """Returns the versions of all members, of any type. Raises AllPagesNeeded if they are many, and the caller must not wait."""
    return chain.from_iterable(in_one_pass(state.all_rows(), state.count_rows()))


def in_one_pass[T](rows: Iterable[T], count: int) -> Iterable[T]:
    """Wraps `count` rows so that a loop over them pauses for other work (B6). Raises AllPagesNeeded if they are many, and the
    caller must not wait.
    """
    if count > slices.PACED_AT_ONCE and not may_wait.get():
        raise AllPagesNeeded(lambda: None)
    return slices.paced(rows)


def remembered[T](state: IndexedCollection, question: Hashable, find: Callable[[], T]) -> T:
    """Returns the result of `find`, and caches it under `question` for as long as the collection has the same members."""
    noted = _noted(state).__dict__
    answers: dict[Hashable, T] = noted.get("answers", {})
    if question not in answers:
        answers = noted["answers"] = dict([(question, find()), *answers.items()][:NOTES_MAX])
    return answers[question]


def _known(sieve: Sieve, progress: Progress, totals: Totals) -> Sifted | None:
    if (takes_all := sieve.takes_all(progress, totals)) is not None:
        return Sifted([], takes_all)
    notes = totals.notes if isinstance(totals, _Noted) else ()
    return next((found for noted, found in notes if noted == sieve), None)


def _by_revisions(state: IndexedCollection, sieve: Sieve) -> Sifted | None:
    revisions = list(state.revisions)
    for at in reversed(range(len(revisions))):
        if (earlier := _known(sieve, revisions[at].progress, revisions[at].totals)) is not None:
            since = chain.from_iterable(decode_delta(each.delta).siblings for each in revisions[at:])
            few = {*earlier.few, *_side(filter(is_row, since), sieve, earlier.are_left)}
            return Sifted(list(filter(state.has_version, sorted(few, key=order))), earlier.are_left)
    return None


def _by_pages(state: IndexedCollection, sieve: Sieve) -> Sifted | LargeSides:
    sides: list[list[Sibling]] = [[], []]  # by whether they are left
    sizes = [0, 0]
    for each in all_versions(state):
        is_left = not sieve.takes(each)
        sizes[is_left] += len(each.value) + VERSION_BYTES
        if sizes[is_left] <= FEW_BYTES:
            sides[is_left].append(each)
    are_left = sizes[True] < sizes[False]
    if sizes[are_left] > FEW_BYTES:
        return LargeSides(are_left, sides[True][:SAMPLE_VERSIONS])
    return Sifted(sides[are_left], are_left)


def _side(versions: Iterable[Sibling], sieve: Sieve, are_left: bool) -> list[Sibling]:
    return [each for each in versions if sieve.takes(each) != are_left]
