"""An owner's part in a large copy (V11): it stages the chunks that come, and keeps the body until a step places it.

Nothing of this is logged. A copy that is given up, or whose owner restarts, leaves only pages that the free list deletes (S10).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.amending import amended
from ringwise.core.data.collections.building import Growing, placed
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES
from ringwise.core.data.merging import versions
from ringwise.core.data.record import CHECKSUM, state_of
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import MISTAKES, failure_of
from ringwise.core.peers import refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import AmendStaged, FindStaged, StageChunk, StagedReply, encode

KEPT_TIMEOUTS = 60  # A copy is given up after so many request timeouts without a chunk.
LOOK_MS = 50  # The node checks so often whether a copy was placed, and can give up its memory.
LOGGED_BYTES_MAX = 2 * 1024 * 1024  # of pages in memory that the log gets with the head
Reply = Callable[[int], None]  # gets 0, or the reason for a refusal
NextChunk: TypeAlias = StageChunk | AmendStaged


@dataclass(eq=False)
class _Copy:
    bucket: Bucket
    slot: int
    row_key: bytes
    name: bytes  # of its body in the bucket
    growing: Growing
    used_ms: float = 0.0
    count: int = 0  # of the chunks in the trees
    is_busy: bool = False

    @property
    def memory_bytes(self) -> int:
        return sum(tree.memory_bytes for tree in self.growing.trees)


class StagedCopies:
    """Receives the large copies whose target keys this node owns.

    A finished copy, the *body*, is *staged*: it stays aside until a command *places* it under its key by a stub, or gives it
    up.
    """

    def __init__(
        self, shared: SharedState, is_pending: Callable[[int], bool], is_proposed: Callable[[bytes], bool]
    ) -> None:
        """Takes two functions that tell whether a command may still place a copy.

        `is_pending` says whether this node has accepted an undecided proposal in a slot (R12). `is_proposed` says whether it
        may still store its own proposal for a row key.
        """
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._config = shared.config
        self._conditions = shared.conditions
        self._loader = shared.loader
        self._is_pending = is_pending
        self._is_proposed = is_proposed
        self._copies: dict[bytes, _Copy] = {}  # by actor
        self._timer = shared.timers.add(self._drop_ended)

    def receive(self, link: Link, message: NextChunk | FindStaged) -> None:
        self.answer(message, lambda refused: self._peers.post(link, encode(StagedReply(message.id, refused))))

    def answer(self, message: NextChunk | FindStaged, reply: Reply) -> None:
        """Adds a chunk to its copy, or looks for the copy of a `FindStaged`. There is no reply if the sender has a newer
        topology, or the same chunk is still being added. The sender then repeats its message.
        """
        if message.epoch > self._topology.epoch:
            return
        bucket = self._buckets.get(int.from_bytes(message.row_key[:BUCKET_NUMBER_BYTES]))
        if bucket is None or not bucket.has_pages or message.row_key[:BUCKET_BYTES] not in self._live:
            reply(refusals.STALE)
        elif isinstance(message, FindStaged):
            self._find(message, reply)
        elif self._store.failed:
            reply(refusals.NOT_WRITING)
        else:
            self._take(bucket, message, reply)

    # -- chunks

    def _take(self, bucket: Bucket, message: NextChunk, reply: Reply) -> None:
        actor = message.actor
        if not message.number and actor not in self._copies and (start := self._start_of(bucket, message)):
            self._copies[actor] = _Copy(bucket, message.slot, message.row_key, bucket.row_key(actor), start)
            self._timer.after(LOOK_MS)
        if (copy := self._copies.get(actor)) is None or message.number > copy.count:
            reply(refusals.LACKING)
            return
        copy.used_ms = self._now.now_ms
        if message.number < copy.count:
            reply(0)
        elif not copy.is_busy:
            copy.is_busy = True
            self._store.compute(partial(_with_chunk, copy.growing, message), partial(self._grown, copy, message, reply))

    def _start_of(self, bucket: Bucket, message: NextChunk) -> Growing | None:
        """Returns the collection to which a copy's first chunk is added. That is usually an empty collection.

        An `AmendStaged` message has only the differences from an earlier copy, so the result is then the body of that earlier
        copy. Returns None if this node lacks that body, or has only a part of it.
        """
        if isinstance(message, StageChunk):
            return Growing.empty(message.role)
        earlier = self._copies.get(message.earlier)
        if earlier is None or earlier.row_key != message.row_key:  # the bucket may have been flushed
            return None
        return earlier.growing if earlier.name in bucket.staged else None

    def _grown(self, copy: _Copy, message: NextChunk, reply: Reply, growing: Growing | BaseException) -> None:
        if isinstance(growing, BaseException):
            self._fail(message, reply, growing)
            return
        copy.growing = growing
        room = self._config.memtable_bytes // 2
        is_full = sum(each.memory_bytes for each in self._copies.values()) > room
        has_share = copy.memory_bytes * len(self._copies) > room
        is_too_large_to_log = copy.memory_bytes > LOGGED_BYTES_MAX
        goes_to_disk = (is_full or is_too_large_to_log) if message.chunk.is_last else is_full and has_share
        if goes_to_disk:
            self._store.stage(copy.slot, copy.row_key, growing.trees, partial(self._stored, copy, message, reply))
        else:
            self._keep(copy, message, reply)

    def _stored(self, copy: _Copy, message: NextChunk, reply: Reply, trees: list[Tree] | BaseException) -> None:
        if isinstance(trees, BaseException):
            self._fail(message, reply, trees)
            return
        copy.growing = copy.growing._replace(trees=trees)
        self._keep(copy, message, reply)

    def _keep(self, copy: _Copy, message: NextChunk, reply: Reply) -> None:
        copy.count += 1
        copy.is_busy = False
        if message.chunk.is_last:
            copy.bucket.staged[copy.name] = copy.growing.body()
        reply(0)

    def _fail(self, message: NextChunk, reply: Reply, error: BaseException) -> None:
        if isinstance(error, MISTAKES):  # the store reports its own faults
            failure_of(error, self._conditions)
        self._drop(message.actor)
        reply(refusals.DAMAGED)

    # -- bodies

    def _bodies(self, row_key: bytes) -> list[IndexedCollection]:
        """Returns the complete staged copies whose target is this row key."""
        own = [each.bucket.staged.get(each.name) for each in self._copies.values() if each.row_key == row_key]
        return list(filter(None, own))

    def next_body(self, row_key: bytes, record: bytes) -> IndexedCollection | None:
        """Returns a staged copy for this key that has versions which `record` has not seen, or None.

        A peer whose record differs much has probably just placed that copy, so the copy is a good start for catching up.
        """
        state = state_of(record)
        return next(
            (body for body in self._bodies(row_key) if body.rows and not versions.has_seen_all(state, body)), None
        )

    def resolve(self, row_key: bytes, stub: bytes) -> IndexedCollection | None:
        """Returns the record that results from placing the copy which `stub` names, or None if this node lacks that body."""
        states = (placed(body, *collection_sync.placement_in(stub)) for body in self._bodies(row_key))
        return next((each for each in states if each[CHECKSUM] == stub[CHECKSUM]), None)

    def has_result(self, row_key: bytes, stub: bytes) -> bool:
        """Returns whether this node's record already includes the copy which `stub` names. A record only on disk counts as
        empty.
        """
        return collection_sync.has_all(state_of(self._store.find(slot_of_row(row_key), row_key) or b""), stub)

    def _find(self, message: FindStaged, reply: Reply) -> None:
        slot = message.slot
        row_key = message.row_key
        stub = message.stub
        if self._store.find(slot, row_key) is None:
            self._loader.load(
                slot, row_key, partial(self._find, message, reply), lambda _error: reply(refusals.DAMAGED)
            )
        else:
            has_it = self.resolve(row_key, stub) or self.has_result(row_key, stub)
            reply(0 if has_it or self._is_proposed(row_key) else refusals.LACKING)

    def _drop_ended(self) -> float:
        """Drops the staged copies that were placed, or that have been unused for too long. Returns the time of the next check."""
        for actor, copy in list(self._copies.items()):
            is_old = copy.used_ms + KEPT_TIMEOUTS * self._peers.timeout_ms < self._now.now_ms
            if not copy.is_busy and (self._is_placed(actor, copy) or (is_old and not self._is_pending(copy.slot))):
                self._drop(actor)
        return self._now.now_ms + LOOK_MS if self._copies else inf

    def _is_placed(self, actor: bytes, copy: _Copy) -> bool:
        record = self._store.find(copy.slot, copy.row_key) if copy.name in copy.bucket.staged else None
        return record is not None and versions.seen_dots(record).has_actor(actor)

    def _drop(self, actor: bytes) -> None:
        copy = self._copies.pop(actor)
        copy.bucket.staged.pop(copy.name, None)


def _with_chunk(growing: Growing, message: NextChunk) -> Growing:
    if isinstance(message, StageChunk):
        return growing.with_chunk(message.actor, message.chunk)
    return amended(growing, message.actor, message.chunk)
