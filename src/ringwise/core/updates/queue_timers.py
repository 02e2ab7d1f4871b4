"""Looks after the queues that last long (R11): it renews their leases, and refuses steps that have waited too long."""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile
from math import inf

from ringwise.core.consensus.key_queue import KeyQueue, Waiting
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Busy, NoMajority, QuorumNotReached
from ringwise.core.local.shared_state import SharedState
from ringwise.core.replication.forwarding import DEADLINE_TIMEOUTS

# A step may wait so many request timeouts while its key or group is in use.
# Across data centres, each leaseholder takes several long round trips.
QUEUED_TIMEOUTS = 4
RENEWAL_SHARE = 0.25  # A lease is renewed after this share of the time for which it lasts.
PROGRESS_SHARE = 0.1  # While a step waits long, its key is checked after each such share of a request timeout.
KEY_IS_BUSY = "other updates have held the key for a request timeout, nothing was done; try again"


class QueueTimers:
    """Renews the leases of this node's queues, and enforces the deadlines of their steps."""

    def __init__(
        self,
        shared: SharedState,
        queues: dict[bytes, KeyQueue],
        keys: LeasedKeys,
        refuse: Callable[[KeyQueue, Waiting], None],
    ) -> None:
        """Starts to watch `queues`. `refuse` is called for each step that is taken from its queue because its client has
        given up.
        """
        self._store = shared.store
        self._now = shared.now
        self._timers = shared.timers
        self._config = shared.config
        self._long_steps = shared.long_steps
        self._refuse = refuse
        self._keys = keys
        self._renewal_ms = RENEWAL_SHARE * self._config.request_timeout_ms
        self._progress_ms = PROGRESS_SHARE * self._config.request_timeout_ms
        self.deadlines = self._timers.watch(queues, self._renewal_ms, self._check)

    def _check(self, queue: KeyQueue) -> float:
        """Renews a queue's lease if that is due, and refuses its late steps. Returns when to check the queue next."""
        now_ms = self._now.now_ms
        renewal_ms = self._renewal_ms
        lease = queue.lease
        if lease.is_held and now_ms > lease.renewed_ms + renewal_ms:
            self._keys.leases.renew(lease)
        due_ms = self._timers.first(now_ms + renewal_ms, lease.renewed_ms + renewal_ms)
        since_ms = queue.waiting[0].arrived_ms if queue.waiting else inf
        if now_ms <= since_ms + renewal_ms:
            queue.forget_progress()
            return min(due_ms, since_ms + renewal_ms)
        self._wait_for_progress(queue, now_ms - since_ms)
        usual_deadline_ms = since_ms + DEADLINE_TIMEOUTS * self._config.request_timeout_ms
        if now_ms >= usual_deadline_ms:
            self._refuse_late(queue)
            self._refuse_abandoned(queue)
        old = takewhile(lambda each: each.arrived_ms + self._config.request_timeout_ms <= now_ms, queue.waiting)
        deadlines_ms = (self._keys.terms.deadline_ms(queue.slot, each) for each in old)
        return min(due_ms, now_ms + self._progress_ms, self._timers.first(usual_deadline_ms), *deadlines_ms)

    def _wait_for_progress(self, queue: KeyQueue, waited_ms: float) -> None:
        """Gives a queue's steps more time if they wait behind another node's lease. Each step gets one extension, and further
        ones, up to QUEUED_TIMEOUTS request timeouts, while the key keeps changing, which shows that the lease is being passed
        on.
        """
        now_ms = self._now.now_ms
        timeout_ms = self._config.request_timeout_ms
        if timeout_ms / 2 < waited_ms and self._keys.leases.is_queued(queue.lease):
            for each in takewhile(lambda step: not step.was_queued, reversed(queue.waiting)):
                each.was_queued = True
        if waited_ms < QUEUED_TIMEOUTS * timeout_ms:
            checksum = (self._store.find(queue.slot, queue.row_key) or b"")[CHECKSUM]
            changed_ms = queue.note_checksum(checksum, now_ms)
            times_ms = changed_ms, *(each.settled_ms for each in self._keys.acceptor.lanes(queue.row_key))
            if waited_ms > timeout_ms / 2 > now_ms - max(times_ms):
                self._timers.after(self._progress_ms, self._long_steps.keep_busy(queue.slot))

    def _refuse_late(self, queue: KeyQueue) -> None:
        late = [each for each in queue.waiting if self._keys.terms.is_late(queue.slot, each)]
        queue.drop(late)
        is_silent = queue.lease.tries and not queue.running
        for each in late:
            too_few = NoMajority if each.level.synced else QuorumNotReached
            each.sink.failed(each.index, too_few(len(queue.lease.owners), 1) if is_silent else Busy(KEY_IS_BUSY))

    def _refuse_abandoned(self, queue: KeyQueue) -> None:
        """Refuses the waiting steps that are abandoned (R22). A slow node extends its own deadlines, and would otherwise keep a
        forwarded step for longer than its sender waits. The refusal lets that node send the step again in time.
        """
        abandoned = [each for each in queue.waiting if each.is_abandoned()]
        queue.drop(abandoned)
        for each in abandoned:
            self._refuse(queue, each)
