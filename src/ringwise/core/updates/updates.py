"""Admits the steps of a node, so that those on a key run one after another, whichever nodes they come through (R11).

a step ─┬─ this node is no owner ─▶ replication/forwarding.py
        ├─ a transaction has locked its group ─▶ it waits (R20)
        ├─ several owners use its key all the time ─▶ bundling.py
        └─ otherwise ─▶ the queue of its key or group (leaseholder.py)
"""

from __future__ import annotations

from functools import partial

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.forming import Forming
from ringwise.core.cluster.hash_tags import HASHTAG
from ringwise.core.consensus.key_queue import Waiting
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.proposer import Resolve
from ringwise.core.consensus.write_barrier import is_strict
from ringwise.core.consistency import Level
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.errors import Busy, Overloaded
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.group import WideStep, WorkingCopies
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.sink import NullSink, Sink
from ringwise.core.updates.bundling import Bundling
from ringwise.core.updates.leaseholder import PASS_LOCKS, Leaseholder
from ringwise.core.updates.queue_timers import KEY_IS_BUSY

WAITING_MAX = 10_000  # So many steps may wait for one key or group.


class _EmptyStep(WideStep):
    """A step that opens no key."""

    def run_in(self, working_copies: WorkingCopies) -> bytes:
        return b""


class _NoClient(NullSink):
    """Receives the outcome of an operation that this node has started by itself, and for which no client waits."""

    def replied(self, index: int, reply: bytes) -> None:
        """Ignores the reply, because no client waits for it."""


class Updates:
    """Runs steps if this node owns their key, and otherwise forwards them to an owner."""

    def __init__(
        self, shared: SharedState, forming: Forming, forwarding: Forwarding, keys: LeasedKeys, resolve: Resolve
    ) -> None:
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._store = shared.store
        self._now = shared.now
        self._loader = shared.loader
        self._locked = shared.locked
        self._me = shared.peers.me
        self._forming = forming
        self._forwarding = forwarding
        self._terms = keys.terms
        self._write_barriers = keys.write_barriers
        self._bundling = Bundling(shared, forwarding, keys, self.run)
        self._bundled_names = self._bundling.names
        self.leaseholder = Leaseholder(shared, keys, forwarding, self._bundling, self.run, resolve)

    def run(
        self,
        key: bytes,
        step: Step,
        level: Level,
        sink: Sink,
        index: int,
        bucket: Bucket | None = None,
        arrived_ms: float = 0.0,
    ) -> None:
        """Queues a step for its key, or forwards it. Without a bucket, the default one is used.

        The outcome is one later call of the sink: `updated` for a changed value, `replied` for commands, or `failed`. A step that
        comes again after a wait for a lock or for the disk has the time of its first arrival in `arrived_ms`.
        """
        # hot path
        bucket = bucket or self._buckets.home
        if self._forming.holds_writes:
            self._forming.wait(partial(self.run, key, step, level, sink, index, bucket), sink, index)
            return
        if level.is_default and step.needs_majority:  # At `quorum`, the leaseholder refuses it if need be.
            level = bucket.agreed(level)
        slot = bucket.slot_of(key)
        row_key = bucket.heads[len(key)] + key
        name = key
        leased = row_key
        is_wide = step.is_several
        if HASHTAG in key or bucket.grouped:
            name = bucket.group_of(key)
            leased = bucket.row_key(name)
            is_wide = True
        arrived_ms = arrived_ms or self._now.now_ms
        if self._locked.may_delay_steps and self._waits_for_lock(
            Waiting(key, step, level, sink, index, arrived_ms, None, False, level), leased, bucket
        ):
            return
        queue = self.leaseholder.by_name.get(leased)
        is_owner = self._me in self._topology.serving[slot]
        may_be_linearizable = is_owner and (queue is None or name != key or queue.lease.level.synced)
        record = self._store.find(slot, row_key) if may_be_linearizable else b""
        is_synced = level.synced or (is_linearizable(record) if record else False)
        if not is_owner or bucket.dropped:
            self._forwarding.send_step(
                key, step, level, self._terms.shown(step, sink) if is_synced else sink, index, bucket
            )
        elif queue is not None and len(queue.waiting) >= WAITING_MAX:
            sink.failed(index, Overloaded("key", WAITING_MAX))
        elif record is None and is_synced and self._topology.spans_datacenters:  # Its level depends on the record.
            again = partial(self.run, key, step, level, sink, index, bucket, arrived_ms)
            self._loader.load(slot, row_key, again, partial(sink.failed, index))
        else:
            barrier = None
            decides = step.decides
            if self._write_barriers.is_on and not (is_synced or step.name in PASS_LOCKS):
                barrier = self._write_barriers.join(slot, level, bucket)
                decides |= barrier is not None and is_strict(level)
            waiting = Waiting(key, step, level, sink, index, arrived_ms, barrier, decides, level)
            if is_synced:
                self._terms.make_linearizable(waiting, bucket)
            elif (
                leased in self._bundled_names
                and record is not None
                and self._bundling.takes(leased, row_key, waiting, bucket)
            ):
                return
            if queue is None:
                self.leaseholder.open(name, slot, leased, bucket, waiting, is_wide)
            else:
                self.leaseholder.join(queue, waiting, is_wide)

    def _waits_for_lock(self, waiting: Waiting, group: bytes, bucket: Bucket) -> bool:
        """Returns False if the step can run now. Otherwise a transaction has locked its group, and the step runs when the lock
        ends (R20), or is refused because too many steps wait already.
        """
        step = waiting.step
        slot = bucket.slot_of(waiting.key)
        if step.name in PASS_LOCKS:
            return False
        if self._locked.waiting_steps(group) >= WAITING_MAX:
            waiting.refuse(Overloaded("key", WAITING_MAX))
            return True

        def again() -> None:
            if self._terms.is_late(slot, waiting):
                waiting.refuse(Busy(KEY_IS_BUSY))
            else:
                self.run(waiting.key, step, waiting.level, waiting.sink, waiting.index, bucket, waiting.arrived_ms)

        return self._locked.delays_step(slot, group, step.only_reads, again)

    def finish(self, key: bytes, level: Level, bucket: Bucket) -> None:
        """Finishes the pending changes of the key's group, by an empty step, since each step on a group does that first."""
        self.run(key, _EmptyStep(READ_LATEST, (), key, is_several=True), level, _NoClient(), 0, bucket)
