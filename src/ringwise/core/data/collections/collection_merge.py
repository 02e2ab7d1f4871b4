"""Joins records of which one is an indexed collection, a delta or an excerpt, mostly without a look at all members (V4)."""

from __future__ import annotations

from collections.abc import Iterable

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import DotSet, Progress
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_changes import (
    Join,
    after_delta,
    merge_delta,
    with_delta,
)
from ringwise.core.data.collections.collection_excerpts import (
    is_excerpt,
    merge_excerpt,
)
from ringwise.core.data.collections.collection_supplement import StateHead, with_versions
from ringwise.core.data.collections.comparison import differing_keys
from ringwise.core.data.collections.deltas import Revision
from ringwise.core.data.collections.indexed_collection import (
    IndexedCollection,
    as_indexed,
    encode,
)
from ringwise.core.data.record import (
    CHECKSUM_BYTES,
    Dot,
    Record,
    Sibling,
)


def merge(a: bytes, b: bytes, generic: Join) -> bytes:
    """The join of two records, one of which is a delta, an excerpt or a collection. Raises RecordDamaged."""
    if type(a) is IndexedCollection and deltas.is_delta(b):  # as each write comes to the other owners
        return after_delta(a, deltas.decode_delta(b), generic, b)
    # An excerpt comes second, also beside a delta. As a state, it would say that all other members were removed.
    if is_excerpt(a) or (deltas.is_delta(a) and not is_excerpt(b)):
        a, b = b, a
    if deltas.is_delta(b):
        return merge_delta(a, b, generic)
    if is_excerpt(b):
        return merge_excerpt(a, b, generic)
    mine, theirs = as_indexed(a), as_indexed(b)
    if a[:CHECKSUM_BYTES] == b[:CHECKSUM_BYTES]:
        if mine is not None and mine.progress.missing:  # of two equal states, each has the changes of the other
            missing = mine.progress.missing & (theirs.progress.missing if theirs is not None else frozenset())
            mine.progress = Progress(mine.progress.vector, mine.progress.cloud, missing)
        return mine or a
    if mine is not None and theirs is not None:
        return _merge_by_steps(mine, theirs) or _merge_by_pages(mine, theirs, generic)
    indexed, other = (mine, b) if mine is not None else (theirs, a)
    state = records.decode(other)
    if indexed is None:
        return encode(generic(records.decode(b), state))
    return encode(
        generic(_without_covered(indexed, state), state), indexed.progress.missing_in_join(Progress.of(state))
    )


def _merge_by_steps(mine: IndexedCollection, theirs: IndexedCollection) -> bytes | None:
    """The join by the revisions that one state lacks; None if the other one does not remember them."""
    if (last := theirs.revisions.last) is not None and last.base == mine[:CHECKSUM_BYTES]:
        return theirs  # the usual case: one revision ahead
    if mine.progress == theirs.progress:
        return None  # they differ nevertheless: release 0f4377a did not note which changes a state lacks
    for state, other in ((mine, theirs), (theirs, mine)):
        if state.partial > other.partial:
            continue  # the join with a complete state is complete
        revisions = other.revisions.missed_by(state.progress)
        if revisions is not None:
            return _after_revisions(state, revisions)
        if state.progress.includes(other.progress):
            return state
    return None


def _merge_by_pages(mine: IndexedCollection, theirs: IndexedCollection, generic: Join) -> bytes:
    """The join of the members that differ."""
    missing = mine.progress.missing_in_join(theirs.progress)
    if mine.content_type != theirs.content_type:
        return encode(generic(mine.state(), theirs.state()), missing)
    names = [key[mine.rows.hash_bytes :] for key in differing_keys(mine.rows, theirs.rows)]
    before = set(mine.versions_of(names))
    joined = generic(mine.with_siblings(list(before)), theirs.with_siblings(theirs.versions_of(names)))
    head = StateHead(joined.vector, joined.cloud, sorted(missing), joined.world, joined.partial)
    added = [each for each in joined.siblings if each not in before]
    return with_versions(mine, added, before.difference(joined.siblings), head)


def _after_revisions(state: IndexedCollection, revisions: Iterable[Revision]) -> bytes | None:
    result: bytes = state
    for revision in revisions:
        indexed = as_indexed(result)
        if indexed is None:
            return None
        result = with_delta(indexed, deltas.decode_delta(revision.delta), revision.delta) or b""
    return result or None


def _without_covered(indexed: IndexedCollection, other: Record) -> Record:
    """A state without the versions that another one covers. If the collection was deleted there, that is all of them."""
    left = set(unseen_versions(indexed, DotSet(other)))
    left.update(each for each in other.siblings if indexed.has_version(each))
    return indexed.with_siblings(sorted(left, key=records.order))


def unseen_versions(state: IndexedCollection, dots: DotSet) -> list[Sibling]:
    """The versions whose dots are not in a set, in no order. If they came with the last revisions, the other members are not
    looked at."""
    reader = Progress.of(dots)
    versions: Iterable[Sibling] = state.versions()
    if not state.progress.missing:
        if reader.includes(state.progress):
            return []
        revisions = state.revisions.missed_by(reader)
        if revisions is not None and not any(revision.progress.missing for revision in revisions):
            new = {each for revision in revisions for each in deltas.decode_delta(revision.delta).siblings}
            versions = filter(state.has_version, new)
    return [each for each in versions if not dots.has(each.actor, each.counter)]


def missing_after(record: bytes, state: IndexedCollection | Record, client: DotSet) -> set[Dot]:
    """The missing changes of a record once it has also seen the dots of a client, which may have read them elsewhere. `state`
    is the record, if it is an indexed collection."""
    if isinstance(state, Record):
        if not deltas.is_delta(record):
            return set()  # only collections know what they miss; other records are always compared and sent as a whole
        delta = deltas.decode_delta(record)
        return {*delta.covered, *delta.repeated}
    progress = state.progress
    new = {
        (actor, counter)
        for actor, last in client.vector.items()
        for counter in range(progress.vector.get(actor, 0) + 1, last + 1)
    }
    return {*progress.missing, *(dot for dot in new | client.cloud if not progress.has_seen(dot))}
