"""The *write barrier* (R11): before an update, the other owners confirm that this node has their plain SETs of the key.

An update has to be earlier than each SET that is under way, and later than each write that has ended. If it reads all that have
ended, an old stamp does both. But a write may have ended out of its sight: in another data centre, or on a fallback node. Then

    this node, at stamp t ─ BarrierRequest ─▶ an owner: from now on, its writes in these slots get stamps above t
                          ◀─ BarrierReply ── when this node has acknowledged the earlier ones

and the update gets the stamp t. The barrier travels beside the lease, and all steps of a turn share it.

At `strong`, a read must not miss a SET until the leaseholder has repeated it. So an update with a barrier is agreed there, and
keeps its old stamp if an owner stays silent.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import LOCAL, Level
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import BarrierReply, BarrierRequest, NodeId, encode
from ringwise.core.replication.writes.batch import WriteRequest

ROOM = 1024  # stamps above t, for the further writes of the steps that share a lease


def is_strict(level: Level) -> bool:
    """Returns whether the client has asked for a level, such as `strong`, at which a read never returns an older value than
    an earlier read in any data centre.
    """
    return level.repair and not level.is_raised and level.read_scope != LOCAL


@dataclass(eq=False, slots=True)
class WriteBarrier:
    """The write barrier that the steps of one turn share, and the owners that still have to answer it."""

    epoch: int
    started_ms: float
    slots: set[int] = field(default_factory=set)
    missing: set[NodeId] = field(default_factory=set)  # the owners that have not answered
    waiting: list[Callable[[], None]] = field(default_factory=list)
    id: int = 0
    stamp: int = 0  # the stamp that its updates get
    is_over: bool = False


@dataclass(eq=False, slots=True)
class _Question:
    link: Link
    message: BarrierRequest
    arrived_ms: float
    last_id: int = 0  # The answer waits for this node's requests with a smaller id.


class WriteBarriers:
    """Sends the write barriers of this node, and answers those of other nodes.

    An answer records the barrier's stamp for its slots in `floors`. Later forwarded writes in these slots must exceed it.
    """

    def __init__(self, shared: SharedState, floors: dict[int, int]) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._clock = shared.clock
        self._now = shared.now
        self._timers = shared.timers
        self._turn = shared.turn
        self._config = shared.config
        self._floors = floors
        self.is_on = False  # whether writes may end out of sight
        self._doubted_ms = -inf  # when a member was last down; infinity while one is
        self.open: WriteBarrier | None = None
        self._sent: dict[int, WriteBarrier] = {}
        self._silent_ms: dict[NodeId, float] = {}  # since when an owner owes an answer
        self.questions: list[_Question] = []
        self._timer = self._timers.add(self._switch)
        self._deadlines = self._timers.watch(self._sent, self._config.hedge_ms, self._end_if_over)
        self._turn.on(turn_end.BARRIER_REQUESTS, self.send)
        self._turn.on(turn_end.BARRIER_REPLIES, self.answer)

    def is_needed(self, level: Level, bucket: Bucket) -> bool:
        """Returns whether an update at this level needs a write barrier, provided that barriers are switched on. In a grouped
        bucket it never does, because even SETs take the lease there.
        """
        if self._topology.spans_datacenters:
            return not bucket.grouped and (level.read_scope == LOCAL or level.is_default)
        return not bucket.grouped and (level.sloppy or level.repair)

    def join(self, slot: int, level: Level, bucket: Bucket) -> WriteBarrier | None:
        """Adds the slot to this turn's write barrier, and returns that barrier, or None if the update needs none."""
        topology = self._topology
        if not self.is_needed(level, bucket):
            return None
        if self.open is None:
            self.open = WriteBarrier(topology.epoch, self._now.now_ms)
            self._turn.asked |= turn_end.BARRIER_REQUESTS
        self.open.slots.add(slot)
        replicas = topology.in_scope(topology.owner_set[slot], LOCAL if level.is_default else level.read_scope)
        self.open.missing.update(self._peers.up(replicas.serving))
        return self.open

    def send(self) -> None:
        """Gives this turn's write barrier its timestamp, and sends the barrier to the owners. It runs at the end of the turn."""
        barrier = self.open
        assert barrier is not None
        self.open = None
        barrier.stamp = self._clock.issue()
        barrier.id = self._peers.next_id()
        self._sent[barrier.id] = barrier
        frame = encode(BarrierRequest(barrier.id, barrier.stamp + ROOM, sorted(barrier.slots)))
        for owner in sorted(barrier.missing):
            self._silent_ms.setdefault(owner, barrier.started_ms)
            if (link := self._peers.links.get(owner)) is not None and link.ready():
                self._peers.post(link, frame)
        self._deadlines.at(self._end_if_over(barrier))

    def receive_reply(self, link: Link, message: BarrierReply) -> None:
        self._silent_ms.pop(link.peer, None)
        if (barrier := self._sent.get(message.id)) is not None:
            barrier.missing.discard(link.peer)
            self._end_if_over(barrier)

    def _end_if_over(self, barrier: WriteBarrier) -> float:
        """Ends a barrier if each owner has answered or has been silent for too long, and returns when to check again. The stamps
        alone then decide whether a silent owner's SETs come before or after the update (V5).
        """
        for owner in sorted(barrier.missing):
            if self._now.now_ms < (
                due_ms := self._silent_ms.get(owner, barrier.started_ms) + self._peers.hedge_ms([owner])
            ):
                return due_ms
        del self._sent[barrier.id]
        barrier.is_over = True
        # a cycle would keep the attempts, with the pages of their records
        waiting, barrier.waiting = barrier.waiting, []
        for then in waiting:
            then()
        return inf

    def link_down(self, peer: NodeId) -> None:
        self._silent_ms.pop(peer, None)
        self._doubted_ms = self._now.now_ms
        self.is_on = True
        self._timer.wake()

    def _switch(self) -> float:
        """Turns barriers on or off, and returns when to check again.

        They are on with several data centres, while a node is down, and for `update_lag_ms` afterwards. An update's stamp lags
        that far behind the clock, so without a barrier it could lose to a write from the outage.
        """
        topology = self._topology
        now_ms = self._now.now_ms
        self._doubted_ms = inf if self._peers.doubtful(topology.members) else min(self._doubted_ms, now_ms)
        until_ms = self._doubted_ms + self._config.update_lag_ms
        self.is_on = topology.spans_datacenters or now_ms <= until_ms
        return self._timers.first(until_ms)

    # -- an owner's part

    def receive(self, link: Link, message: BarrierRequest) -> None:
        self._clock.follow(message.stamp, self._now.wall_ms)
        self._floors.update(dict.fromkeys(message.slots, self._clock.last))
        self.questions.append(_Question(link, message, self._now.now_ms))
        self._turn.asked |= turn_end.BARRIER_REPLIES

    def answer(self) -> None:
        """Answers the barriers that need not wait any longer. It runs at the end of a turn, when the writes have been sent."""
        self.questions = [each for each in self.questions if not self._answer(each)]
        if self.questions:
            self._turn.next |= turn_end.BARRIER_REPLIES

    def _answer(self, question: _Question) -> bool:
        """Answers another node's barrier, if that node has acknowledged this node's earlier writes in the barrier's slots.
        Returns True if the answer is sent, or if the barrier is so old that nobody waits for it.
        """
        question.last_id = question.last_id or self._peers.next_id()
        peer = question.link.peer
        slots = set(question.message.slots)
        may_answer = self._peers.is_free(peer) and not any(
            isinstance(each, WriteRequest) and each.id < question.last_id and not slots.isdisjoint(each.batch.slots)
            for each in self._peers.unanswered(peer)
        )
        if may_answer:
            self._peers.post(question.link, encode(BarrierReply(question.message.id)))
            return True
        return self._now.now_ms - question.arrived_ms > self._peers.hedge_ms([peer])
