"""A write with whole large collections, as after a COPY, waits until a worker has made their indexes (B6).

That takes half a second for 100,000 members. Later writes of the same keys wait behind it, and their slots are busy meanwhile.
One worker at a time does this work, since each further one would take the interpreter lock from the event loop.
To all else, these are frames that come late.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec import structs

from ringwise.core.data.collections.indexed_collection import indexed_if_large, is_worth_an_index, may_be_large
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import failure_of
from ringwise.core.peers.chunks import Chunk

LARGE_BYTES = 512 * 1024  # of such collections in one frame: some 7,000 short members


@dataclass(eq=False)
class _Waiting:
    row_keys: frozenset[bytes]
    sent: Chunk
    stores: list[Callable[[Chunk], None]]  # it may come twice: as the changes of a step, and as their write (R12)
    chunk: Chunk | None = None  # `sent` with its indexes, once they are made


def _indexed(chunk: Chunk) -> Chunk:
    return structs.replace(chunk, records=list(map(indexed_if_large, chunk.records)))


class Indexing:
    def __init__(self, shared: SharedState) -> None:
        self._store = shared.store
        self._conditions = shared.conditions
        self._long_steps = shared.long_steps
        self.waiting: list[_Waiting] = []
        self._unindexed: deque[tuple[_Waiting, list[Callable[[], None]]]] = deque()  # A worker has the first one.

    def index(self, chunk: Chunk, size_bytes: int, store: Callable[[Chunk], None]) -> Chunk | None:
        """Indexes the collections of a chunk, and returns the chunk. If it has to wait, it returns None, and calls `store`
        later.
        """
        if (size_bytes >= LARGE_BYTES or self.waiting) and self._delay(chunk, store):
            return None
        return _indexed(chunk) if chunk.records and may_be_large(chunk.records) else chunk

    def _delay(self, chunk: Chunk, store: Callable[[Chunk], None]) -> bool:
        """Delays a write that has large collections, or shares a key with a delayed write, and returns whether it has."""
        for each in self.waiting:
            if each.sent == chunk:
                each.stores.append(store)
                return True
        is_large = sum(map(len, filter(is_worth_an_index, chunk.records))) >= LARGE_BYTES
        if not is_large and all(each.row_keys.isdisjoint(chunk.row_keys) for each in self.waiting):
            return False
        write = _Waiting(frozenset(chunk.row_keys), chunk, [store], None if is_large else _indexed(chunk))
        self.waiting.append(write)
        if is_large:
            ends = [self._long_steps.keep_busy(slot) for slot in set(chunk.slots)]
            self._unindexed.append((write, ends))
            if len(self._unindexed) == 1:
                self._index_next()
        return True

    def _index_next(self) -> None:
        write, _ = self._unindexed[0]
        self._store.compute(partial(_indexed, write.sent), self._made)

    def _made(self, chunk: Chunk | BaseException) -> None:
        """Takes the chunk that the worker has indexed, starts the next one, and stores the writes that no longer have to
        wait.
        """
        write, ends = self._unindexed.popleft()
        if self._unindexed:
            self._index_next()
        for end in ends:
            end()
        if isinstance(chunk, BaseException):  # it gets no answer, and the node's status tells the mistake
            failure_of(chunk, self._conditions)
            self.waiting.remove(write)
        else:
            write.chunk = chunk
        waiting = self.waiting
        self.waiting = []
        for each in waiting:
            if each.chunk is not None and all(each.row_keys.isdisjoint(other.row_keys) for other in self.waiting):
                for store in each.stores:
                    store(each.chunk)
            else:
                self.waiting.append(each)
