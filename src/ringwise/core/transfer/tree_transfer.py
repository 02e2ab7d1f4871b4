"""Brings a collection of any size from another owner, in bounded memory (V4, S10).

    mirror the peer's state, range by range ─▶ join it with this node's record ─▶ add the deltas that came meanwhile
    └─────────────── whenever its changed pages take too much memory, they are staged ───────────────┘

A record that has come whole, such as a tombstone, needs no mirror. Its join with a large collection may still be long.
A purge needs no mirror either: the record without its ended members takes the place of the mirror.

Invariant: nothing of it shows before the end, when the caller puts root and context in the place of the record together.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from ringwise.core.data.collections.head import collection_in, with_collection
from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large, with_trees
from ringwise.core.data.collections.reconciliation import Reconciliation, is_answer
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.merging.long_join import (
    CollectionChunk,
    after_deltas,
    chunks_of_join,
    chunks_of_purge,
    is_behind,
    missed_deltas,
)
from ringwise.core.errors import RecordDamaged
from ringwise.core.jobs.job import Job
from ringwise.core.local.shared_state import SharedState

LOGGED_BYTES_MAX = 2 * 1024 * 1024  # of pages in memory that the log gets with a head: some milliseconds
MIRRORS_MAX = 3  # each further one has most of the writes that came during the one before
JOINS_MAX = 8  # if the record changes faster than they end, the transfer fails
LAST_DELTAS_MAX = 16  # that the event loop applies itself


class Transferred(NamedTuple):
    theirs: bytes  # the peer's record; b"" if this node did not need it
    joined: bytes | None  # None: the peer has no such collection any more, and has sent `theirs` whole


class Transfer:
    """Builds the new state of one large collection on the fiber of a job. The methods raise a Failure or PageUnreadable if a
    disk fails.
    """

    def __init__(self, shared: SharedState, job: Job, slot: int, row_key: bytes, bytes_max: Callable[[], int]) -> None:
        """Takes `bytes_max`, a function that returns how much memory the transfer may use at present."""
        self._store = shared.store
        self._dots = shared.dots
        self._loader = shared.loader
        self._job = job
        self._slot = slot
        self._row_key = row_key
        self._bytes_max = bytes_max
        self.has_staged = False

    def join_mirror(self, ask: Callable[[bytes], bytes], state: bytes, given: bytes | None) -> Transferred:
        """Builds a *mirror*, a local copy of the peer's collection, and joins it with `given`, or else with this node's
        latest record.

        The mirror starts from `state`, and `ask` fetches only the ranges that differ. None is built if the peer has nothing
        new, or sends its whole record.
        """
        for _ in range(MIRRORS_MAX):
            ranges = Reconciliation(state)
            while not ranges.is_done:
                if not is_answer(answer := ask(ranges.question())):
                    return Transferred(answer, None)
                self._compute(partial(ranges.take, answer))
                if is_behind(ranges.head, local := self._local(given)):
                    return Transferred(b"", local)
                ranges.trees = self._trees_within(ranges.trees, self._bytes_max())
            state = ranges.mirror()
            if not self.has_staged or missed_deltas(state, local) is not None:
                break
        return self._join(state, local, given)

    def join_whole(self, record: bytes) -> Transferred:
        """Joins a peer's whole record with this node's present one."""
        state = self._compute(partial(indexed_if_large, record))
        return self._join(state, self._local(None), None)

    def purge(self, wall_ms: int) -> Transferred:
        """Builds this node's record anew, without replaced types and without the members that have ended by `wall_ms`."""
        state = local = self._local(None)
        if type(local) is IndexedCollection:
            state = self._after(chunks_of_purge(local, self._dots.single_use_actor(), wall_ms), local, local)
        return self._join(state, local, None)

    def _join(self, theirs: bytes, local: bytes, given: bytes | None) -> Transferred:
        state = theirs
        for _ in range(JOINS_MAX):
            state = self._after(chunks_of_join(state, local), state, local)
            if given is None and state != local:
                state = self._within(state, LOGGED_BYTES_MAX)
            joined = local
            local = self._local(given)
            missed = [] if local == joined else missed_deltas(state, local)
            if missed is not None and len(missed) <= LAST_DELTAS_MAX:
                return Transferred(theirs, after_deltas(missed, state))
        raise RecordDamaged("it changes faster than it can be joined")

    def _after(self, chunks: Iterator[CollectionChunk], state: bytes, local: bytes) -> bytes:
        """Returns `state` after a worker has applied each chunk to it. Changed pages are staged when they take too much
        memory.

        Nothing is staged while the state is still `local`, this node's unchanged record.
        """
        while (following := self._compute(partial(_next_chunk, chunks, state))) is not None:
            state = following if following is local else self._within(following, self._bytes_max())
        return state

    def _compute[T](self, work: Callable[[], T]) -> T:
        result: T = self._job.wait(partial(self._store.compute, work))
        return result

    def _local(self, given: bytes | None) -> bytes:
        return self._loader.record_of(self._slot, self._row_key) if given is None else given

    def _within(self, record: bytes, bytes_max: int) -> bytes:
        if (state := collection_in(record)) is None:
            return record
        return with_collection(record, with_trees(state, self._trees_within(state.trees, bytes_max)))

    def _trees_within(self, trees: Sequence[Tree], bytes_max: int) -> list[Tree]:
        """Returns the trees, after writing their pages to the disk if these take more than `bytes_max` of memory.

        Raises RecordDamaged if that write fails.
        """
        if sum(tree.memory_bytes - tree.root.memory_bytes for tree in trees) <= bytes_max:
            return list(trees)
        self.has_staged = True
        try:
            return list(self._job.wait(partial(self._store.stage, self._slot, self._row_key, trees)))
        except Exception as error:
            raise RecordDamaged(f"it cannot be staged: {error}") from error


def _next_chunk(chunks: Iterator[CollectionChunk], result: bytes) -> bytes | None:
    chunk = next(chunks, None)
    return None if chunk is None else chunk(result)
