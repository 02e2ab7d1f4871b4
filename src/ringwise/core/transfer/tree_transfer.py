"""Brings a collection of any size from another owner, in bounded memory (V4, S10).

    mirror the peer's state, range by range ─▶ join it with this node's record ─▶ add the deltas that came meanwhile
    └─────────────── whenever its changed pages take too much memory, they are staged ───────────────┘

A record that has come whole, such as a tombstone, needs no mirror. Its join with a large collection may still be long.
A purge needs no mirror either: the record without its ended members takes the place of the mirror.

Invariant: nothing of it shows before the end, when the caller puts root and context in the place of the record together.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeAlias, TypeVar

from ringwise.core.data.collections.head import collection_in, with_collection
from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large, with_trees
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.reconciliation import Reconciliation, is_answer
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.merging.long_join import (
    Part,
    after_deltas,
    is_behind,
    missed_deltas,
    parts_of_join,
    parts_of_purge,
)
from ringwise.core.errors import Failure, RecordDamaged
from ringwise.core.local.shared_state import NodeProtocol, SharedState

T = TypeVar("T")

LOGGED_BYTES_MAX = 2 * 1024 * 1024  # of pages in memory that the log gets with a head: some milliseconds
MIRRORS_MAX = 3  # each further one has most of the writes that came during the one before
JOINS_MAX = 8  # if the record changes faster than they end, the transfer fails
LAST_DELTAS_MAX = 16  # that the event loop applies itself

Resume: TypeAlias = Callable[[Any], None]
Work: TypeAlias = Generator[Callable[[Resume], None], Any, T]  # yields what it waits for, and gets the result


class Transferred(NamedTuple):
    theirs: bytes  # the peer's record; b"" if this node did not need it
    joined: bytes | None  # None: the peer has no such collection any more, and has sent `theirs` whole


class Transfer(NodeProtocol):
    """One key from one peer."""

    def __init__(
        self, shared: SharedState, slot: int, rkey: bytes, ask: Callable[[bytes], None], bytes_max: Callable[[], int]
    ) -> None:
        """`ask` sends a question, whose intact answer goes to `resume`. `bytes_max`: its present share of memory."""
        super().__init__(shared)
        self._slot, self._rkey, self._ask, self._bytes_max = slot, rkey, ask, bytes_max
        self.has_staged = False
        self._running: tuple[Work[Transferred], Callable[[Transferred | None], None]] | None = None

    def begin(self, work: Work[Transferred], then: Callable[[Transferred | None], None]) -> None:
        """Runs `join_mirror`, `join_whole` or `purge`. `then` gets None if a disk has failed."""
        self._running = work, then
        self.resume(None)

    def cancel(self) -> None:
        self._running = None

    def resume(self, result: object) -> None:
        if self._running is None:
            return
        work, then = self._running
        try:
            wait = work.throw(result) if isinstance(result, BaseException) else work.send(result)
        except StopIteration as end:
            self._running = None
            then(end.value)
        except (Failure, PageUnreadable):  # the store reports a damaged page, and hints or repair try again
            self._running = None
            then(None)
        else:
            wait(self.resume)

    def join_mirror(self, state: bytes, given: bytes | None) -> Work[Transferred]:
        """The mirror is made from `state`, and joined with `given`; if that is None, with the record that the store has at the
        end."""
        for _ in range(MIRRORS_MAX):
            ranges = Reconciliation(state)
            while not ranges.is_done:
                if not is_answer(answer := (yield partial(self._send, ranges.question()))):
                    return Transferred(answer, None)
                yield partial(self._store.compute, partial(ranges.take, answer))
                if is_behind(ranges.head, local := (yield from self._local(given))):
                    return Transferred(b"", local)
                ranges.trees = yield from self._trees_within(ranges.trees, self._bytes_max())
            state = ranges.mirror()
            if not self.has_staged or missed_deltas(state, local) is not None:
                break
        return (yield from self._join(state, local, given))

    def join_whole(self, record: bytes) -> Work[Transferred]:
        state = yield partial(self._store.compute, partial(indexed_if_large, record))
        return (yield from self._join(state, (yield from self._local(None)), None))

    def purge(self, wall_ms: int) -> Work[Transferred]:
        state = local = yield from self._local(None)
        if type(local) is IndexedCollection:
            state = yield from self._after(parts_of_purge(local, self._dots.single_use_actor(), wall_ms), local, local)
        return (yield from self._join(state, local, None))

    def _join(self, theirs: bytes, local: bytes, given: bytes | None) -> Work[Transferred]:
        state = theirs
        for _ in range(JOINS_MAX):
            state = yield from self._after(parts_of_join(state, local), state, local)
            if given is None and state != local:
                state = yield from self._within(state, LOGGED_BYTES_MAX)
            joined, local = local, (yield from self._local(given))
            missed = [] if local == joined else missed_deltas(state, local)
            if missed is not None and len(missed) <= LAST_DELTAS_MAX:
                return Transferred(theirs, after_deltas(missed, state))
        raise RecordDamaged("it changes faster than it can be joined")

    def _after(self, parts: Iterator[Part], state: bytes, local: bytes) -> Work[bytes]:
        while (following := (yield partial(self._store.compute, partial(_next_part, parts, state)))) is not None:
            state = following if following is local else (yield from self._within(following, self._bytes_max()))
        return state

    def _send(self, question: bytes, _resume: Resume) -> None:
        self._ask(question)

    def _local(self, given: bytes | None) -> Work[bytes]:
        while (record := self._store.find(self._slot, self._rkey) if given is None else given) is None:
            yield lambda resume: self._loader.load(self._slot, self._rkey, partial(resume, None), resume)
        return record

    def _within(self, record: bytes, bytes_max: int) -> Work[bytes]:
        if (state := collection_in(record)) is None:
            return record
        return with_collection(record, with_trees(state, (yield from self._trees_within(state.trees, bytes_max))))

    def _trees_within(self, trees: Sequence[Tree], bytes_max: int) -> Work[list[Tree]]:
        if sum(tree.memory_bytes - tree.root.memory_bytes for tree in trees) > bytes_max:
            self.has_staged = True
            trees = yield partial(self._stage, trees)
        return list(trees)

    def _stage(self, trees: Sequence[Tree], resume: Resume) -> None:
        def staged(result: list[Tree] | BaseException) -> None:
            resume(RecordDamaged(f"it cannot be staged: {result}") if isinstance(result, BaseException) else result)

        self._store.stage(self._slot, self._rkey, trees, staged)


def _next_part(parts: Iterator[Part], result: bytes) -> bytes | None:
    part = next(parts, None)
    return None if part is None else part(result)
