"""What becomes of a hold that lasts long (R11): its reservation is renewed, and steps that have waited too long are refused."""

from __future__ import annotations

from itertools import takewhile
from math import inf

from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consensus.hold import RELEASED, RESERVING, Hold, Waiting
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Abandoned, Busy, NoMajority, QuorumNotReached
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.replication.forwarding import DEADLINE_TIMEOUTS

# A step may wait so many request timeouts while its key or group is in use.
# Across data centres, each holder takes several long round trips.
QUEUED_TIMEOUTS = 4
RENEWAL_SHARE = 0.25  # of the time for which a reservation lasts
PROGRESS_SHARE = 0.1  # of a request timeout: between two looks at a key for which a step has waited long
KEY_IS_BUSY = "other updates have held the key for a request timeout, nothing was done; try again"


class HoldTimers(NodeProtocol):
    """For the `holds` of this node."""

    def __init__(self, shared: SharedState, holds: dict[bytes, Hold], acceptor: StepAcceptor) -> None:
        super().__init__(shared)
        self._acceptor = acceptor
        self._renewal_ms = RENEWAL_SHARE * self._config.request_timeout_ms
        self._progress_ms = PROGRESS_SHARE * self._config.request_timeout_ms
        self.deadlines = self._timers.watch(holds, self._renewal_ms, self._check)

    def _check(self, hold: Hold) -> float:
        now_ms, renewal_ms = self._now.now_ms, self._renewal_ms
        if hold.state not in (RESERVING, RELEASED) and now_ms > hold.renewed_ms + renewal_ms:
            hold.reserving.renew(hold)
        due_ms = self._timers.first(now_ms + renewal_ms, hold.renewed_ms + renewal_ms)
        since_ms = hold.waiting[0].arrived_ms if hold.waiting else inf
        if now_ms <= since_ms + renewal_ms:
            hold.progress = None
            return min(due_ms, since_ms + renewal_ms)
        self._wait_for_progress(hold, now_ms - since_ms)
        usual_deadline_ms = since_ms + DEADLINE_TIMEOUTS * self._config.request_timeout_ms
        if now_ms >= usual_deadline_ms:
            self._refuse_late(hold)
            self._refuse_abandoned(hold)
        old = takewhile(lambda each: each.arrived_ms + self._config.request_timeout_ms <= now_ms, hold.waiting)
        deadlines_ms = (self._deadline_ms(hold.slot, each) for each in old)
        return min(due_ms, now_ms + self._progress_ms, self._timers.first(usual_deadline_ms), *deadlines_ms)

    def _wait_for_progress(self, hold: Hold, waited_ms: float) -> None:
        """While the steps of other nodes follow each other, those that wait get more time, as behind a long step."""
        now_ms, timeout_ms = self._now.now_ms, self._config.request_timeout_ms
        if timeout_ms / 2 < waited_ms and hold.reserving.is_queued(hold):
            for each in takewhile(lambda step: not step.was_queued, reversed(hold.waiting)):
                each.was_queued = True
        if waited_ms < QUEUED_TIMEOUTS * timeout_ms:
            checksum = (self._store.find(hold.slot, hold.rkey) or b"")[CHECKSUM]
            last, changed_ms = hold.progress or (checksum, -inf)
            changed_ms = changed_ms if checksum == last else now_ms
            hold.progress = checksum, changed_ms
            times_ms = changed_ms, *(each.settled_ms for each in self._acceptor.lanes(hold.rkey))
            if waited_ms > timeout_ms / 2 > now_ms - max(times_ms):
                self._timers.after(self._progress_ms, self._long_steps.keep_busy(hold.slot))

    def _refuse_late(self, hold: Hold) -> None:
        late = [each for each in hold.waiting if self.is_late(hold.slot, each)]
        hold.drop(late)
        is_silent = hold.tries and not hold.running
        for each in late:
            too_few = NoMajority if each.level.synced else QuorumNotReached
            each.sink.failed(each.index, too_few(len(hold.owners), 1) if is_silent else Busy(KEY_IS_BUSY))

    def _refuse_abandoned(self, hold: Hold) -> None:
        """R22: a slow node waits for longer than the sender of a step. So it answers in time, and the sender may ask again."""
        abandoned = [each for each in hold.waiting if each.is_abandoned()]
        hold.drop(abandoned)
        for each in abandoned:
            each.sink.failed(each.index, Abandoned())

    def is_late(self, slot: int, waiting: Waiting) -> bool:
        return self._deadline_ms(slot, waiting) <= self._now.now_ms

    def _deadline_ms(self, slot: int, waiting: Waiting) -> float:
        """A slow node waits longer (B3), and so does a step behind a long one (B6)."""
        since_ms, timeout_ms = self._long_steps.since_ms(slot, waiting.arrived_ms), self._timeout_ms
        # The holder may have renewed its reservation after this step arrived, and then stopped.
        if waiting.was_queued and not waiting.sink.is_forwarded():
            since_ms = max(since_ms, waiting.arrived_ms + timeout_ms)
        return since_ms + DEADLINE_TIMEOUTS * timeout_ms
