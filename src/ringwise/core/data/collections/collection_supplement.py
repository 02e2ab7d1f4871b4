"""A supplement: the part of a large collection that another node lacks, if it is too far behind for the last changes (deltas.py).

    checksum 8 | 07 | msgpack [head, alive, pieces]

A supplement stands for a complete state. Of the versions that the reader has seen, it has only the dots, so that the reader
learns which of them were removed. To make or merge one needs a look at each member. Workers do so, in pieces (`record.PIECE`).
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

import msgspec

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import DotSet, Progress
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.collections.collection_changes import delta_of, with_delta
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.indexed_collection import IndexedCollection, copy_of, with_trees
from ringwise.core.data.record import COUNT_AT, PIECE, SUPPLEMENT, Dot, Record, Sibling, dots_in

# Sorting more versions in one call would hold the event loop, so a collection with more changes is built anew.
DELTA_VERSIONS_MAX = 20_000


class StateHead(msgspec.Struct, array_like=True, frozen=True):
    """All of a collection's state but its versions."""

    vector: list[Dot]
    cloud: list[Dot]
    missing: list[Dot]
    world: int
    partial: int

    @classmethod
    def of(cls, state: IndexedCollection) -> StateHead:
        return cls(*state.progress.lists(), state.world, state.partial)


class _Supplement(msgspec.Struct, array_like=True, frozen=True):
    head: StateHead
    alive: dict[bytes, list[int]]  # by actor: the dots of the living versions that the reader has seen
    pieces: list[bytes]  # the other versions


_decoder = msgspec.msgpack.Decoder(_Supplement)
_siblings = msgspec.msgpack.Decoder(list[Sibling])


def supplement(state: IndexedCollection, reader: Progress) -> bytes:
    """Encodes the supplement for a node with the progress `reader`."""
    alive: dict[bytes, list[int]] = {}
    new: list[Sibling] = []
    for each in state.versions():
        if reader.has_seen(each.dot):
            alive.setdefault(each.actor, []).append(each.counter)
        else:
            new.append(each)
    pieces = [records.pack(new[at : at + PIECE]) for at in range(0, len(new), PIECE)]
    return records.with_checksum(bytes((SUPPLEMENT,)) + records.pack((StateHead.of(state), alive, pieces)))


def merge_supplement(record: bytes, supplement: bytes) -> bytes:
    """Merges a supplement into this node's record, which may have gained writes since it asked, but must have lost none."""
    theirs = _decoder.decode(memoryview(supplement)[COUNT_AT:])
    head = theirs.head
    alive = {actor: set(counters) for actor, counters in theirs.alive.items()}
    new = list(chain.from_iterable(map(_siblings.decode, theirs.pieces)))
    indexed = indexed_collection.as_indexed(record)
    state = records.unpack(record) if indexed is None else indexed.with_siblings([])
    progress = Progress.of(state) if indexed is None else indexed.progress
    their_progress = Progress.of(head, head.missing)
    new_dots = dots_in(new)
    mine: Iterable[Sibling] = state.siblings if indexed is None else indexed.versions()
    lost = {
        each
        for each in mine
        if their_progress.has_seen(each.dot) and not (each.dot in new_dots or each.counter in alive.get(each.actor, ()))
    }
    added = [each for each in new if not progress.has_seen(each.dot)]
    dots = DotSet(state)
    dots.update(DotSet(head))
    missing = progress.missing_in_join(their_progress)
    partial = min(state.partial, head.partial) if record else head.partial
    joined = StateHead(*dots.lists(), sorted(missing), max(state.world, head.world), partial)
    return with_versions(indexed or state, added, lost, joined)


def with_versions(
    state: IndexedCollection | Record, added: list[Sibling], lost: set[Sibling], head: StateHead
) -> bytes:
    """Returns the collection with the versions `added`, without those `lost`, and with the context in `head`. The result has no
    revisions, because those of `state` do not lead to it.
    """
    changes = len(added) + len(lost)
    if isinstance(state, IndexedCollection) and changes <= max(DELTA_VERSIONS_MAX, state.count_rows() // 2):
        own = copy_of(state)
        own.revisions = Revisions()  # the event loop may be adding to those of the record
        changed = with_delta(own, delta_of(added, lost), b"")
        if changed is not None:
            changed.progress = Progress.of(head, head.missing)
            changed.revisions = Revisions()
            changed.world = head.world
            changed.partial = head.partial
            return with_trees(changed, changed.trees)
    kept = [each for each in (state.siblings if isinstance(state, Record) else state.versions()) if each not in lost]
    return indexed_collection.encode(
        Record(head.vector, head.cloud, kept + added, head.world, head.partial), head.missing
    )
