"""Merges a node's record with a *mirror*, its copy of another owner's record, in chunks that each change only some pages (V4).

Here a *chunk* is a function that takes the result so far, and returns the next result.

    two collections that live on       the chunks join the members that differ
    one, and anything else             the chunks take away the members that the other record has ended, unless nearly all or
                                       nearly none have (sifting.py). The last chunk joins the rest

A *purge* takes away the members that have ended by their stamps, in the same kind of chunks, or those of a hidden type.

No other code can see the result, so the caller may stage it between two chunks. Its context means nothing until the last chunk:
none could describe half a join.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial
from itertools import chain, filterfalse, islice
from typing import TypeAlias

from msgspec import structs

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.bodies import differing_rows, share_a_type, with_types
from ringwise.core.data.collections.collection_supplement import StateHead, with_versions
from ringwise.core.data.collections.ended_members import Ended, note_purged, sides_beyond_memory
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.collections.reconciliation import is_worth_ranges
from ringwise.core.data.collections.replaced_types import replaced_types
from ringwise.core.data.collections.sifting import (
    LargeSides,
    Seen,
    all_versions,
    large_sides,
    may_have_two_large_sides,
    sift,
)
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.linearizable import has_linearizable_flag, needs_settling
from ringwise.core.data.merging.validation import is_state
from ringwise.core.data.record import CHECKSUM, Dot, Sibling
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE, expired_stamp, tombstone_of

CHUNK_MEMBERS = 64  # each may change three pages
CHUNK_DELTAS = 32

CollectionChunk: TypeAlias = Callable[[bytes], bytes]  # gets the result so far, and returns the next one


def is_behind(mirror: bytes, local: bytes) -> bool:
    """Returns whether `local` is complete, and has all changes of the large collection `mirror`, and more. No member is read."""
    if not isinstance(mirror, IndexedCollection) or needs_settling(local) or versions.is_partial(local):
        return False
    mine = local.progress if isinstance(local, IndexedCollection) else Progress.of(versions.seen_dots(local))
    return mine.includes(mirror.progress) and mine != mirror.progress


def may_be_long(local: bytes, record: bytes) -> bool:
    """Returns whether merging `record` into `local` may remove many members and leave many others. It reads no page."""
    if type(local) is not IndexedCollection or not _may_end_members(record, local):
        return False
    return may_have_two_large_sides(local, Seen.by(versions.seen_dots(record)))


def _may_end_members(record: bytes, state: IndexedCollection) -> bool:
    """Returns whether a merge with `record` may remove members of the very large collection `state`: `record` is a whole
    state, and has changes that `state` lacks. The result is False if only one of the two is linearizable (V10).
    """
    if not (is_worth_ranges(state) and is_state(record)):
        return False
    if has_linearizable_flag(record) != has_linearizable_flag(state):
        return False
    theirs = indexed.progress if (indexed := as_indexed(record)) else Progress.of(versions.seen_dots(record))
    return not state.progress.includes(theirs)


def missed_deltas(mirror: bytes, local: bytes) -> list[bytes] | None:
    """Returns the deltas that turn `mirror` into its merge with `local`, or None if `local` does not remember them all."""
    if not local or deltas.is_delta(local):
        return [local] if local else []
    if not (isinstance(mirror, IndexedCollection) and isinstance(local, IndexedCollection)):
        return None
    if mirror.partial > local.partial:
        return None
    if mirror.progress == local.progress:
        return [] if mirror[CHECKSUM] == local[CHECKSUM] else None
    if (revisions := local.revisions.missed_by(mirror.progress)) is not None:
        return [each.delta for each in revisions]
    return [] if mirror.progress.includes(local.progress) else None


def chunks_of_join(mirror: bytes, local: bytes) -> Iterator[CollectionChunk]:
    """Yields the chunks that merge `local` into `mirror`. The caller passes `mirror` to the first chunk. Both this generator
    and the chunks may read pages.
    """
    if (missed := missed_deltas(mirror, local)) is not None:
        for at in range(0, len(missed), CHUNK_DELTAS):
            yield partial(after_deltas, missed[at : at + CHUNK_DELTAS])
    elif type(mirror) is IndexedCollection and type(local) is IndexedCollection and _are_alike(mirror, local):
        rows = differing_rows(mirror, local)
        while some := list(islice(rows, CHUNK_MEMBERS)):
            yield partial(_joined, mirror, local, [list(chain(*side)) for side in zip(*some, strict=True)], False)
        yield partial(_joined, mirror, local, [list(mirror.others), list(local.others)], True)
    else:
        yield from _chunks_by_sifting(mirror, local)


def _are_alike(one: IndexedCollection, other: IndexedCollection) -> bool:
    """Returns whether two collections share enough to be merged by comparing their pages."""
    if share_a_type(one, other):
        return is_worth_ranges(one) == is_worth_ranges(other)
    return _outlives(one, other) and _outlives(other, one)


def _outlives(state: IndexedCollection, other: IndexedCollection) -> bool:
    """Returns whether `state` is large, and a merge with `other` would not remove nearly all of its members."""
    seen = Seen.by(other)
    return is_worth_ranges(state) and (large_sides(state, seen) is not None or not sift(state, seen).are_left)


def _chunks_by_sifting(mirror: bytes, local: bytes) -> Iterator[CollectionChunk]:
    """Yields the chunks that merge two records whose pages cannot be compared. If one record has replaced many members of the
    other and left many, the first chunks remove those members. The last chunk does the merge.
    """
    for state, other in (mirror, local), (local, mirror):
        if type(state) is not IndexedCollection or not _may_end_members(other, state):
            continue
        if sides := large_sides(state, seen := Seen.by(versions.seen_dots(other))):
            yield from _chunks_without(state, partial(_is_replaced, seen, _dots_to_keep(other)), sides)
            yield partial(versions.merge, other)
            return
    yield partial(versions.merge, local)


def chunks_of_purge(state: IndexedCollection, actor: bytes, wall_ms: int) -> Iterator[CollectionChunk]:
    """Yields the chunks that purge `state`, or none if it needs no purge. The purge counts as a write of the new `actor`, so
    that other owners notice it.

    Members that have expired by `wall_ms` go, too. Pass 0 unless `state` has the changes of all owners: then only the members
    that a `DEL` has deleted go.
    """
    ended = Ended.at(state, wall_ms)
    head = StateHead.of(state)
    head = structs.replace(head, vector=sorted([*head.vector, (actor, 1)]))
    if sides := sides_beyond_memory(state, ended):
        # An owner that learns first that an expiry has gone must not show its members again. So the member tombstone deletes
        # them.
        ended = Ended(max(ended.deleted, ended.expired), 0, ended.cut)
        tombstone = Sibling(
            actor, 1, state.totals.stamp, 0, 0, MEMBER_TOMBSTONE, False, tombstone_of(ended.cut, ended.deleted)
        )
        passed = {each for each in state.others if expired_stamp([each], wall_ms)}
        yield from _chunks_without(state, ended.takes, sides)
        yield partial(_changed, [tombstone], passed, head)
        yield partial(_as_purged, ended)
    elif wall_ms and (hidden := replaced_types(state)) and _hides(state, hidden, wall_ms):
        yield partial(_instead, with_types(state, state.by_type.keys() - hidden))
        yield partial(
            _changed, [Sibling(actor, 1, state.totals.stamp, 0, 0, MEMBER_TOMBSTONE, False, b"")], set(), head
        )


def _hides(state: IndexedCollection, roles: Container[str], wall_ms: int) -> bool:
    """Returns whether the key shows none of the content types `roles` at this time."""
    shown = reading.visible_version(state, wall_ms)
    return shown is None or shown.content_type not in roles


def _as_purged(ended: Ended, result: bytes) -> bytes:
    if isinstance(result, IndexedCollection):
        note_purged(result, ended)
    return result


def _chunks_without(
    state: IndexedCollection, is_gone: Callable[[Sibling], bool], sides: LargeSides
) -> Iterator[CollectionChunk]:
    """Yields the chunks that remove the versions for which `is_gone` is true, or copy the others if those are fewer."""
    head = StateHead.of(state)
    if sides.fewer_are_left:
        left = filterfalse(is_gone, all_versions(state))
        unseen = StateHead([], [], [], state.world, state.partial)
        yield partial(_instead, b"")
        while some := list(islice(left, CHUNK_MEMBERS)):
            yield partial(_changed, some, set(), unseen)
        yield partial(_changed, list(state.others), set(), head)
    else:
        gone = filter(is_gone, all_versions(state))
        yield partial(_instead, state)
        while some := list(islice(gone, CHUNK_MEMBERS)):
            yield partial(_changed, [], set(some), head)


def _is_replaced(seen: Seen, kept: Container[Dot], version: Sibling) -> bool:
    return seen.takes(version) and version.dot not in kept


def _dots_to_keep(record: bytes) -> Container[Dot]:
    """Returns the dots of the living versions in `record`. For a very large collection, the members' dots are left out."""
    if (indexed := as_indexed(record)) is None:
        return records.dots_in(versions.living_versions(records.head_of(record)))
    return records.dots_in(indexed.others if is_worth_ranges(record) else list(indexed.versions()))


def _instead(state: bytes, _result: bytes) -> bytes:
    """Returns `state`. This chunk discards the result so far, so that the next chunks go on from `state`."""
    return state


def _changed(added: list[Sibling], lost: set[Sibling], head: StateHead, result: bytes) -> bytes:
    """Returns `result` with the versions `added`, without the versions `lost`, and with the context in `head`."""
    return with_versions(as_indexed(result) or records.unpack(result), added, lost, head)


def after_deltas(missed: Sequence[bytes], result: bytes) -> bytes:
    for delta in missed:
        result = versions.merge(result, delta)
    return result


def _joined(
    mirror: IndexedCollection, local: IndexedCollection, both: Sequence[list[Sibling]], is_last: bool, result: bytes
) -> bytes:
    """Returns `result` with some members merged. `both` has two lists: their versions in `mirror`, and in `local`. With
    `is_last`, the contexts of the two records are merged, too.
    """
    joined = versions.merge_states(mirror.with_siblings(both[0]), local.with_siblings(both[1]))
    before = set(both[0])
    head = StateHead.of(mirror)
    added = [each for each in joined.siblings if each not in before]
    lost = before.difference(joined.siblings)
    if is_last:
        missing = sorted(mirror.progress.missing_in_join(local.progress))
        head = StateHead(joined.vector, joined.cloud, missing, joined.world, joined.partial)
    elif not (added or lost):
        return result
    return _changed(added, lost, head, result)


def may_read_all(local: bytes, record: bytes) -> bool:
    """Returns whether merging `record` into `local` may have to read a whole large collection from the disk."""
    return is_worth_ranges(local) and not needs_settling(local) and is_state(record)
