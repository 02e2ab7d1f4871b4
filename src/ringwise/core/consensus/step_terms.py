"""The level at which a step runs (R7), and the time for which it may wait (R11)."""

from __future__ import annotations

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.key_queue import Waiting
from ringwise.core.consensus.linearizable_keys import LinearizableKeys
from ringwise.core.consistency import LINEARIZABLE, SYNCED, SYNCED_IN_EACH, with_sync
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import COMMANDS, Step
from ringwise.core.replication.forwarding import DEADLINE_TIMEOUTS
from ringwise.core.replication.shown import Shown
from ringwise.core.sink import Sink


class StepTerms:
    """Decides the level and the deadline of a step."""

    def __init__(self, shared: SharedState, linearizable: LinearizableKeys) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._long_steps = shared.long_steps
        self._linearizable = linearizable

    def shown(self, step: Step, sink: Sink) -> Sink:
        """Wraps `sink` so that a linearizable key stays visible to it until the owners agree that the key has expired.

        Returns `sink` itself if the step produces replies and not records.
        """
        return sink if step.name == COMMANDS or isinstance(sink, Shown) else Shown(sink, self._now)

    def make_linearizable(self, waiting: Waiting, bucket: Bucket, converts_keys: bool = False) -> None:
        """Raises a step's level to what a linearizable key needs. With `converts_keys`, the step also makes the keys that it
        changes linearizable.
        """
        # hot path
        slot = bucket.slot_of(waiting.key)
        is_several = waiting.step.is_several
        waiting.sink = self.shown(waiting.step, waiting.sink)
        waiting.barrier = None
        waiting.decides = True
        waiting.level = with_sync(waiting.asked, len(self._topology.owners[slot])) if is_several else SYNCED
        if converts_keys:
            waiting.asked = LINEARIZABLE
        if waiting.asked.linearizable and self._topology.spans_datacenters:
            record = b"" if is_several else self._store.find(slot, bucket.row_key(waiting.key))
            if self._linearizable.is_first_in_each(bucket, record or b""):
                waiting.level = SYNCED_IN_EACH

    def is_late(self, slot: int, waiting: Waiting) -> bool:
        return self.deadline_ms(slot, waiting) <= self._now.now_ms

    def deadline_ms(self, slot: int, waiting: Waiting) -> float:
        """Returns the time at which a step is refused if it still waits. That is later if this node is slow (B3), if a long step
        has occupied the slot (B6), or if the step has waited for another node's lease.
        """
        timeout_ms = self._peers.timeout_ms
        since_ms = self._long_steps.since_ms(slot, waiting.arrived_ms)
        # The other leaseholder may have renewed its lease after this step arrived, and then stopped.
        if waiting.was_queued and not waiting.sink.is_forwarded():
            since_ms = max(since_ms, waiting.arrived_ms + timeout_ms)
        return since_ms + DEADLINE_TIMEOUTS * timeout_ms
