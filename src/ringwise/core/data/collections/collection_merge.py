"""Joins records of which one is an indexed collection, a delta or an excerpt, mostly without a look at all members (V4).

`generic` is the function that merges two fully decoded states. `missing` has the changes whose dots the result has seen, but
whose effects it lacks (core/data/causal_context.py).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import filterfalse

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import DotSet, Progress
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.bodies import differing_rows, share_a_type
from ringwise.core.data.collections.collection_changes import (
    Join,
    after_delta,
    after_write,
    covering,
    merge_delta,
    with_delta,
)
from ringwise.core.data.collections.collection_excerpts import (
    is_excerpt,
    merge_excerpt,
)
from ringwise.core.data.collections.collection_supplement import StateHead, with_versions
from ringwise.core.data.collections.deltas import Revision
from ringwise.core.data.collections.head import is_inline
from ringwise.core.data.collections.indexed_collection import (
    IndexedCollection,
    as_indexed,
    encode,
)
from ringwise.core.data.collections.sifting import Seen, sift
from ringwise.core.data.record import (
    CHECKSUM_BYTES,
    Dot,
    Record,
    Sibling,
)
from ringwise.core.data.types.counter import is_session

SMALL_SHARE = 8  # a state of less than this part of another one shares too few pages with it
MISSING_MAX = 10_000  # changes that the context of one client adds


def merge(a: bytes, b: bytes, generic: Join) -> bytes:
    """Merges two records. Usually only the members that differ are decoded. Raises RecordDamaged."""
    if type(a) is IndexedCollection and deltas.is_delta(b):  # as each write comes to the other owners
        return after_delta(a, deltas.decode_delta(b), generic, b)
    # An excerpt comes second, also beside a delta. As a state, it would say that all other members were removed.
    if is_excerpt(a) or (deltas.is_delta(a) and not is_excerpt(b)):
        a, b = b, a
    if deltas.is_delta(b):
        return merge_delta(a, b, generic)
    if is_excerpt(b):
        return merge_excerpt(a, b, generic)
    mine = as_indexed(a)
    theirs = as_indexed(b)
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
    progress = Progress.of(state)
    is_later = indexed.progress.includes(progress) and not progress.includes(indexed.progress)
    # Only a session can write one dot twice (V9).
    if is_later and not (is_inline(indexed) or indexed.partial or any(map(is_session, progress.vector))):
        return indexed
    return _merge_by_sifting(indexed, state, indexed.progress.missing_in_join(progress), generic)


def _merge_by_steps(mine: IndexedCollection, theirs: IndexedCollection) -> bytes | None:
    """Merges two states by applying the recent deltas of one to the other. Returns None if neither remembers enough deltas."""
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
    """Merges two large collections by comparing their trees. If they share no type or have very different sizes,
    `_merge_by_sifting` merges them instead.
    """
    missing = mine.progress.missing_in_join(theirs.progress)
    small, large = sorted((mine, theirs), key=records.size_of)
    is_shared = share_a_type(mine, theirs)
    if not is_shared and not is_inline(small):
        for ended, other in (small, large), (large, small):  # mostly one side has deleted the collection of the other
            few, are_left = sift(ended, Seen.by(other))
            if are_left:
                return _merge_by_sifting(other, _remains(ended, few, other.others), missing, generic)
    if not is_shared or small.encoded_size * SMALL_SHARE < large.encoded_size:
        return _merge_by_sifting(large, small.state(), missing, generic)
    here = list(mine.others)
    there = list(theirs.others)
    for my_row, their_row in differing_rows(mine, theirs):
        here += my_row
        there += their_row
    return _merge_some(mine, here, theirs.with_siblings(there), missing, generic)


def _merge_by_sifting(large: IndexedCollection, small: Record, missing: Collection[Dot], generic: Join) -> bytes:
    """Merges a small state into a large collection, without decoding all members. The merge can remove only the versions that
    `small` has seen. So `sift` decodes either these or all the others, whichever are fewer.
    """
    few, are_left = sift(large, Seen.by(small))
    if not are_left:
        return _merge_some(large, [*few, *large.others], small, missing, generic)
    return encode(generic(_remains(large, few, small.siblings), small), missing)


def _remains(state: IndexedCollection, unseen: list[Sibling], theirs: Iterable[Sibling]) -> Record:
    """Returns `state` with only the versions that can survive a merge with another state: those `unseen` by the other, those
    that the other still has (`theirs`), and those that belong to no member.
    """
    return state.with_siblings(list({*unseen, *state.others, *filter(state.has_version, theirs)}))


def _merge_some(
    mine: IndexedCollection, some: list[Sibling], theirs: Record, missing: Collection[Dot], generic: Join
) -> bytes:
    """Merges `theirs` into the large collection `mine`. `some` must list all versions of `mine` that the merge can affect,
    because no others are examined.
    """
    before = set(some)
    joined = generic(mine.with_siblings(some), theirs)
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


def after_write_with(state: IndexedCollection, new: list[Sibling], client: DotSet, generic: Join) -> bytes:
    """Returns the collection with the versions `new` in place of all that the context `client` covers (V1)."""
    seen = Seen.by(client)
    dots = DotSet(state)
    few, are_left = sift(state, seen)
    dots.update(client)
    dots.add([each.dot for each in new])
    head = StateHead(*dots.lists(), sorted(missing_after(state, state, client)), state.world, state.partial)
    if are_left:
        kept = [*few, *filterfalse(seen.takes, state.others), *new]
        return encode(Record(head.vector, head.cloud, kept, head.world, head.partial), head.missing)
    lost = {*few, *filter(seen.takes, state.others)}
    if not is_inline(state) and state.progress.includes(seen.context):
        return after_write(state, new, covering(lost), generic)
    return with_versions(state, new, lost, head)


def missing_after(record: bytes, state: IndexedCollection | Record, client: DotSet) -> set[Dot]:
    """Returns the dots of the changes that a collection is missing after a write with the causal context `client`. The client
    may have read at another node, and seen changes that have not arrived here. `state` is the decoded `record`.
    """
    if isinstance(state, Record):
        if not deltas.is_delta(record):
            return set()  # only collections know what they miss; other records are always compared and sent as a whole
        delta = deltas.decode_delta(record)
        return {*delta.covered, *delta.repeated}
    progress = state.progress
    if sum(max(0, last - progress.vector.get(actor, 0)) for actor, last in client.vector.items()) > MISSING_MAX:
        return {*progress.missing}  # as for other records: the write replaces all that these changes have replaced
    return {*progress.missing, *Progress.of(client).dots_beyond(progress)}
