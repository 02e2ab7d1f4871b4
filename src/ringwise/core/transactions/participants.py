"""The participants that this node holds (R17). Each has one lease, which its coordinator renews, and which it passes on to
its voters.

Invariant: an order is served once. A first order that came again could put new intents under a decision that has committed.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from msgspec import msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.errors import Busy, Failure, QuorumNotReached, TooLate
from ringwise.core.events.publisher import KeyEvents
from ringwise.core.operations.group import WorkingCopies
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import ALIVE, RELEASE, WORKING, NodeId, ParticipantReply, ParticipantRequest, encode
from ringwise.core.replication.routes import Routes
from ringwise.core.transactions.orders import ABORTED, ItemRunner, Order, Refusal, Terms, decode_order
from ringwise.core.transactions.participant import Participant
from ringwise.core.transactions.recovery import OLD_SHARE, resolve
from ringwise.core.transactions.voter import RENEWAL_SHARE
from ringwise.core.transactions.voting import Tools, renew


@dataclass(eq=False, slots=True)
class _Lease:
    attempt: bytes
    participant: Participant
    link: Link | None  # This node's own coordinator has none, and ends its participant itself.
    heard_ms: float
    last_id: int = 0  # This is the id of the last order.
    is_working: bool = False
    commits: bool | None = None  # It is set when the coordinator has told the outcome.


class Participants:
    """Keeps the participants at this node, and serves the orders of their coordinators."""

    def __init__(
        self, tools: Tools, routes: Routes, events: KeyEvents, runner_for: Callable[[WorkingCopies], ItemRunner]
    ) -> None:
        self._shared = tools.shared
        self._peers = tools.shared.peers
        self._buckets = tools.shared.buckets
        self._clock = tools.shared.clock
        self._now = tools.shared.now
        self._timers = tools.shared.timers
        self._config = tools.shared.config
        self._tools = tools
        self._routes = routes
        self._events = events
        self._runner_for = runner_for
        self.leases: dict[bytes, _Lease] = {}  # by the name of the attempt, the oldest first
        self._last_begun: dict[NodeId, tuple[Link, int]] = {}
        self._renewal_ms = RENEWAL_SHARE * self._config.request_timeout_ms
        self._next_renewal_ms = -inf
        self._deadlines = self._timers.watch(self.leases, self._renewal_ms, self._check)

    @property
    def is_quiescent(self) -> bool:
        """Whether tombstones may be collected. They may not while this node holds an old participant, because that could
        write back a record from before a deletion (V8).
        """
        oldest = next(iter(self.leases.values()), None)
        return oldest is None or self._now.now_ms - oldest.participant.since_ms < self._config.kept_dead_ms * OLD_SHARE

    def begin(self, attempt: bytes, bucket: Bucket, terms: Terms, link: Link | None = None) -> Participant:
        assert attempt not in self.leases, "a first order is served once"
        participant = Participant(self._tools, self._events, self._runner_for, attempt, bucket, terms)
        self.leases[attempt] = _Lease(attempt, participant, link, self._now.now_ms if link else inf)
        self._deadlines.note_new()
        return participant

    def forget(self, attempt: bytes) -> None:
        self.leases.pop(attempt, None)

    def take_order(self, link: Link, request: ParticipantRequest) -> None:
        order = decode_order(request.commands)
        bucket = self._buckets.get(request.bucket)
        if request.decision not in self.leases and order.terms is not None and self._is_new(link, request.id):
            if bucket is None or bucket.prefix != order.terms.prefix:
                self._refuse(link, request.id, Busy(ABORTED), {})
                return
            self.begin(request.decision, bucket, order.terms, link)
        lease = self.leases.get(request.decision)
        if lease is not None and request.id <= lease.last_id:
            return
        if lease is None or lease.is_working or lease.link is None:
            self._refuse(link, request.id, Busy(ABORTED), {})
            return
        lease.link = link
        lease.last_id = request.id
        lease.heard_ms = self._now.now_ms
        lease.is_working = True
        self._shared.fibers.start(self._serve, lease, link, order)

    def _is_new(self, link: Link, request_id: int) -> bool:
        last_link, last_id = self._last_begun.get(link.peer, (None, 0))
        if is_new := link is not last_link or request_id > last_id:
            self._last_begun[link.peer] = link, request_id
        return is_new

    def _serve(self, lease: _Lease, link: Link, order: Order) -> None:
        """Carries out an order, and sends the report or the failure. A quorum that is missing just after this node has lost a
        link is sent as TooLate, which makes the coordinator try again.
        """
        try:
            self._reply(link, lease.last_id, "", msgpack.encode(lease.participant.serve(order)))
        except Failure as failure:
            is_early = failure.code == QuorumNotReached.code and self._peers.has_just_lost_link
            self._refuse(link, lease.last_id, TooLate() if is_early else failure, lease.participant.terms.avoided)
        finally:
            lease.is_working = False
        if lease.participant.has_ended:
            self.forget(lease.attempt)
        elif lease.commits is not None:
            self._conclude(lease)

    def _refuse(self, link: Link, request_id: int, failure: Failure, avoided: dict[NodeId, int]) -> None:
        refusal = Refusal(type(failure).__name__, str(failure), avoided, failure.cause)
        self._reply(link, request_id, failure.code, msgpack.encode(refusal))

    def _reply(self, link: Link, request_id: int, code: str, data: bytes) -> None:
        self._peers.post(link, encode(ParticipantReply(request_id, self._clock.last, code, data)))

    def hear(self, attempt: bytes, word: int) -> None:
        """Takes a coordinator's notice: ALIVE renews the participant's lease, RELEASE commits it, and ABORT ends it."""
        if (lease := self.leases.get(attempt)) is None or lease.link is None:
            return
        lease.heard_ms = self._now.now_ms
        if word != ALIVE:
            lease.commits = word == RELEASE
            if not lease.is_working:
                self._shared.fibers.start(self._conclude, lease)

    def link_down(self, peer: NodeId) -> None:
        for lease in self.leases.values():
            if lease.link is not None and lease.link.peer == peer:
                lease.heard_ms = -inf
                self._deadlines.wake()

    def _check(self, lease: _Lease) -> float:
        now_ms = self._now.now_ms
        silent_ms = lease.heard_ms + self._peers.timeout_ms
        if now_ms >= self._next_renewal_ms:
            self._renew_all()
        if now_ms >= silent_ms and not lease.is_working:
            self._shared.fibers.start(self._conclude, lease)
        return self._timers.first(self._next_renewal_ms, silent_ms)

    def _renew_all(self) -> None:
        """Renews the leases of all participants at their voters, and tells the coordinators which orders are still being worked
        on. With a timer for each participant instead, a slow node would have ever more to do.
        """
        self._next_renewal_ms = self._now.now_ms + self._renewal_ms
        renew(self._tools, [frame for each in self.leases.values() for frame in each.participant.frames()])
        for each in self.leases.values():
            if each.is_working and each.link is not None:
                self._reply(each.link, each.last_id, WORKING, b"")

    def _conclude(self, lease: _Lease) -> None:
        """Commits or aborts a participant, and forgets it. If the coordinator has not told the outcome, this node proposes an
        abort, and follows the chosen decision, which may still be a commit.
        """
        participant = lease.participant
        commits = lease.commits
        lease.is_working = True
        lease.link = None
        try:
            if commits is None and participant.has_changes and participant.intent is not None:
                participant.step_aside()
                commits = resolve(self._routes.run, participant.bucket, participant.intent)
            if commits:
                participant.commit()
            participant.end(is_settled=True)
        except Failure:  # The intents stay, and the next leaseholders of their groups ask again.
            participant.end(is_settled=False)
        self.forget(lease.attempt)
