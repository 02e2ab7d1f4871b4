"""Keeps a new owner from turning a stale copy of a cached key into that of a majority (S7, T4).

One owner of a `memory` bucket may have missed a write that the others have evicted since. Anti-entropy evicts its stale copy,
because a majority lacks the key. If a new owner took that copy first, a majority would have it, and it would stay for ever.

So the new owner applies the rule of anti-entropy to what it has copied. A key of the owner that leaves needs no such check: the
new owner takes that owner's place, so the number of copies stays the same.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.jobs.job import Job
from ringwise.core.local.eviction import EVICTIONS_MAX, Eviction
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId


class DoubtfulCopies:
    """Notes which donors have sent each cached key, and evicts the keys that a majority of the owners lacks."""

    def __init__(self, shared: SharedState, job: Job, eviction: Eviction) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._job = job
        self._eviction = eviction
        self._senders: defaultdict[int, defaultdict[bytes, set[NodeId]]] = defaultdict(lambda: defaultdict(set))

    def clear(self) -> None:
        self._senders.clear()

    def note(self, donor: NodeId, row_keys: Iterable[bytes]) -> None:
        """Notes that a donor has sent these rows. Those of other buckets than `memory` ones are ignored."""
        for row_key in filter(is_memory_row, row_keys):
            self._senders[slot_of_row(row_key)][row_key].add(donor)

    def evict(self, end_slot: int) -> None:
        """Evicts the doubtful keys of the slots below `end_slot`, and forgets their senders. It must run on the job, which it
        pauses.
        """
        count = 0
        for slot in [slot for slot in self._senders if slot < end_slot]:
            for row_key, senders in self._senders.pop(slot).items():
                if self._is_doubtful(slot, senders):
                    self._evict(slot, row_key)
                count += 1
                if count % EVICTIONS_MAX == 0:
                    self._job.wait(lambda then: self._store.compute(bool, then))  # Requests pass meanwhile.

    def _is_doubtful(self, slot: int, senders: set[NodeId]) -> bool:
        """Returns whether the owners that have not sent a key are a majority in some data centre."""
        topology = self._topology
        replicas = topology.sets[topology.owner_set[slot]]
        if replicas.leaving in senders:
            return False
        lacking = set(replicas.serving) - senders - {self._peers.me}
        if replicas.leaving is not None:
            lacking.add(self._peers.me)  # This node shares a vote with the owner that leaves.
        return topology.may_be_alone(slot, lacking)

    def _evict(self, slot: int, row_key: bytes) -> None:
        """Evicts a key, unless it is linearizable, or its record is newer than every record evicted from its bucket.

        It needs no disk read: the key has just been stored, so it is in memory if it is there at all.
        """
        record = self._store.find(slot, row_key)
        if not record or row_key[:BUCKET_BYTES] not in self._live or is_linearizable(record):
            return
        if self._shared.eviction_marks.may_be_remnant(row_key, record):
            self._eviction.evict(slot, row_key, record)
