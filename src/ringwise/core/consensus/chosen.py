"""Stores the changes of steps as ordinary records, here and at W owners (R12). Every proposer ends by `ChosenChanges.store`.

A plain SET needs no lease, so it may have changed this node's record while the owners agreed. The change is merged with it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeAlias

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.leased_key import LeasedKey
from ringwise.core.consensus.racing_sets import RacingSets
from ringwise.core.consensus.step_records import to_store
from ringwise.core.consistency import Level
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.linearizable import refuses
from ringwise.core.errors import Busy, Failure
from ringwise.core.leases.granter import Granter
from ringwise.core.local.incoming import successor
from ringwise.core.local.proposals import withdraw
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.chunks import Row
from ringwise.core.peers.messages import NodeId
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.replication.writes.batch import WriteBatch
from ringwise.core.replication.writes.write import WriteCoordinator

NOT_STORED = "a key has changed its kind meanwhile; try again"

# The key, this node's own record when the steps ran, and the record that they have left.
KeyChange: TypeAlias = tuple[LeasedKey, bytes, bytes]


def _merged(local: bytes, present: bytes, after: bytes) -> bytes:
    """Returns the record to store after steps have turned `local` into `after`, if this node has `present` by now. Raises
    Busy if `present` cannot be merged with `after`, or PageUnreadable.
    """
    if present is not local and refuses(present, after):
        raise Busy(NOT_STORED)
    return to_store(local, present, after)


class ChosenChanges:
    """Writes the results of steps as ordinary records, to this node and to the other owners."""

    def __init__(
        self,
        shared: SharedState,
        reads: ReadCoordinator,
        writes: WriteCoordinator,
        granter: Granter,
        racing_sets: RacingSets,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._reads = reads
        self._writes = writes
        self._granter = granter
        self.racing_sets = racing_sets

    def store(
        self,
        changes: Sequence[KeyChange],
        stored_at: NodeId,
        since_ms: float,
        again: Callable[[], None],
        is_chosen: bool = True,
        are_own: bool = False,
    ) -> bool:
        """Begins to write the changes of some keys of one group in one message. Each `LeasedKey` gets the outcome of its
        write. Returns False if no write has begun. Then either one key has got the failure, or `again` will be called.

        `stored_at` is an owner that has the changes already, or b"". If the changes would hide a plain SET that has arrived
        since `since_ms`, that SET is written again (R11). Unless `is_chosen` is set, the write may be refused for lack of
        room. `are_own` says that the changes were made from this node's records alone, which spares the checks for foreign
        data.
        """
        # hot path
        merged = []
        try:
            for key, local, after in changes:
                if (present := self._store.find(key.slot, key.row_key)) is None:  # It has left memory meanwhile.
                    self._shared.loader.load(key.slot, key.row_key, again, partial(key.failed, 0))
                    return False
                state = after if present is local and type(after) is bytes else _merged(local, present, after)
                merged.append((key, after, present, state, are_own and present is local))
        except PageUnreadable as fault:
            changes[0][0].failed(0, fault.failure)
            return False
        except Failure as failure:
            changes[0][0].failed(0, failure.with_traceback(None))
            return False
        if (batch := self._batch_for(changes, stored_at, again, is_chosen)) is None:
            return False
        first_row = len(batch.rows)
        add = self._writes.batches.add
        for key, after, present, state, is_own in merged:
            try:
                if is_own:
                    add(batch, key.slot, key.row_key, present, state, key, 0)
                else:
                    put = partial(add, batch, sink=key, index=0)
                    self._shared.incoming.store(key.slot, key.row_key, present, state, successor, put)
            except PageUnreadable as fault:
                key.failed(0, fault.failure)
            else:
                if batch.local:
                    withdraw(self._shared.proposals, key.row_key, after)
        if len(changes) > 1:
            batch.joined = batch.joined.union(range(first_row + 1, len(batch.rows)))
        for key, _, after in changes if self._granter.with_sets else ():
            if overlapping := self._granter.overlapping_set(key.row_key, since_ms):
                self.racing_sets.raise_set(key, overlapping, after)
        return True

    def is_owner(self, key: LeasedKey) -> bool:
        """Returns whether the key is still this node's to write. After a wait, it may have been moved or flushed."""
        return self._peers.me in self._topology.serving[key.slot] and key.row_key.startswith(key.bucket.prefix)

    def _batch_for(
        self, changes: Sequence[KeyChange], stored_at: NodeId, again: Callable[[], None], is_chosen: bool
    ) -> WriteBatch | None:
        """Returns the write batch to which the changes can be added, or None if they are refused or have to wait.

        Queued reads of the same keys are sent first (B1).
        """
        key = changes[0][0]
        if open_reads := self._reads.open_keys:
            key = next((each for each, _, _ in changes if each.row_key in open_reads), key)
        batch = self._writes.batch_for(key.slot, key.row_key, key.level, False, again, key, 0, key.bucket, is_chosen)
        if batch is None:
            return None
        if stored_at and batch.local and batch.need > 1:
            return self._writes.batches.open_apart(batch, stored_at)
        if not batch.local and self._topology.stores(self._peers.me, key.slot):
            # This node is handing the slot over, and still has a vote (T4).
            return self._writes.batches.open_apart(batch, b"")
        return batch


class Writer:
    """Writes chosen changes one by one, and reports when all writes have succeeded or failed."""

    __slots__ = ("_awaited", "_since_ms", "_then", "chosen")

    def __init__(self, chosen: ChosenChanges, since_ms: float) -> None:
        self.chosen = chosen
        self._since_ms = since_ms
        self._awaited = 0
        self._then: Callable[[], None] | None = None

    def expect(self, count: int, then: Callable[[], None]) -> None:
        """Calls `then` when the writes of the next `count` changes have ended."""
        self._awaited = count
        self._then = then

    def store(self, change: Change) -> bool:
        """Begins to write a chosen change. Returns False if the write has failed, or has to wait."""
        # hot path
        changes = [(change, change.record, change.after)]
        again = partial(self._store_again, change)
        return self.chosen.store(changes, change.stored_at, self._since_ms, again, True, True)

    def _store_again(self, change: Change) -> None:
        change.stored_at = b""  # That node may no longer be an owner.
        if self.chosen.is_owner(change):
            self.store(change)
        else:
            self.count_ended()

    def count_ended(self) -> None:
        self._awaited -= 1
        if not self._awaited and self._then is not None:
            then = self._then
            self._then = None
            then()


class Change(Struct, LeasedKey, eq=False):
    """The change of one key from `record` to `after`, and the sink of its write. All owners that were asked had `record`."""

    _writer: Writer
    slot: int
    row_key: bytes
    bucket: Bucket
    level: Level
    record: bytes = b""
    after: bytes = b""
    floor: int = 0
    row: Row = (0, b"", b"", b"")  # The other owners get the change in this form.
    stored_at: NodeId = b""  # This owner has stored it already.
    is_stored: bool = False  # W owners have it.
    all_answered: bool | None = None

    def hides(self, record: bytes, written: bytes) -> None:
        self._writer.chosen.racing_sets.raise_set(self, record, written)

    def stored(self, index: int, record: bytes) -> None:
        self.is_stored = True
        self._writer.count_ended()

    def failed(self, index: int, error: Failure) -> None:
        self._writer.count_ended()
