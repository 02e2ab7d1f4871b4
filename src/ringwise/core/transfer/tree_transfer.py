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
    """Builds the new *state*, the content of the record, of one large collection in bounded memory, on the fiber of a job.
    The caller stores the result. The collection is kept in B-trees, whose changed pages go to the disk when they take too
    much memory. The methods raise a Failure or PageUnreadable if a disk fails.
    """

    def __init__(self, shared: SharedState, job: Job, slot: int, row_key: bytes, bytes_max: Callable[[], int]) -> None:
        """Sets up the transfer of one key. The function `bytes_max` returns how much memory the transfer may use at present."""
        self._store = shared.store
        self._dots = shared.dots
        self._loader = shared.loader
        self._job = job
        self._slot = slot
        self._row_key = row_key
        self._bytes_max = bytes_max
        self.has_staged = False

    def join_mirror(self, ask: Callable[[bytes], bytes], state: bytes, given: bytes | None) -> Transferred:
        """Builds a *mirror*, a local copy of a peer's collection, and merges it with the state `given`. Returns the mirror
        and the merged state. If `given` is None, this node's latest record takes its place.

        The mirror starts from `state`, and only the ranges of members that differ at the peer are fetched. `ask` sends the
        peer a question, and returns the answer. No mirror is built if the peer has nothing new, or if it sends its whole
        record (see `Transferred`).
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
        """Merges a peer's whole `record` with this node's present record. Returns both the peer's state and the merged state."""
        state = self._compute(partial(indexed_if_large, record))
        return self._join(state, self._local(None), None)

    def purge(self, wall_ms: int) -> Transferred:
        """Builds a new state of this node's record without the members that have expired or were deleted by the time
        `wall_ms`. The new state also lacks a collection that a value of another type has replaced. Returns that state as
        `Transferred.joined`.
        """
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
        """Applies all `chunks` to `state`, each in a worker thread, and returns the result. A chunk is a function that makes
        one part of a long change, and returns the next state.

        After each chunk, the changed pages are written to the disk if they take too much memory. That is skipped while the
        state is still `local`, this node's unchanged record.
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
        """Returns the trees as they are if their pages take at most `bytes_max` of memory. Otherwise writes the pages to the
        disk, and returns equal trees that refer to the written pages. Raises RecordDamaged if the write fails.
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
