"""Carries the requests of a coordinator to the nodes that hold something for it, and renews their leases (R17)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, TypeAlias

from msgspec import structs

from ringwise.core.errors import Failure
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import (
    ABORT,
    ALIVE,
    ORDER,
    RELEASE,
    WORKING,
    Answer,
    NodeId,
    ParticipantReply,
    ParticipantRequest,
    encode,
)
from ringwise.core.transactions.participants import Participants
from ringwise.core.transactions.recovery import OLD_SHARE
from ringwise.core.transactions.voter import RENEWAL_SHARE

Reply: TypeAlias = Callable[[bytes | Failure], None]
Then: TypeAlias = Callable[[ParticipantReply | None], None]  # None says that there will be no reply.
_WORDS = frozenset((ALIVE, ABORT, RELEASE))  # These get no reply.


class ParticipantRequests:
    """Receives the requests that the coordinators of transactions send to this node, and renews the leases of this node's own
    `Contacts`.

    Other protocols register a handler in `servers` for a kind of request, or in `hearers` for notices that need no reply.
    """

    def __init__(self, shared: SharedState, participants: Participants) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._clock = shared.clock
        self._now = shared.now
        self._config = shared.config
        self._participants = participants
        self.servers: dict[int, Callable[[ParticipantRequest, Reply], None]] = {}
        self.hearers: list[Callable[[bytes, int], None]] = [participants.hear]
        self.open: dict[Contacts, Contacts] = {}  # The oldest come first.
        renewal_ms = RENEWAL_SHARE * self._config.request_timeout_ms
        self.deadlines = shared.timers.watch(self.open, renewal_ms, Contacts.keep_alive)

    @property
    def is_quiescent(self) -> bool:
        """Whether tombstones may be collected. They may not while this node coordinates an old attempt, because the decision to
        abort it might be collected, and the attempt could then still commit (V8).
        """
        oldest = next(iter(self.open), None)
        return oldest is None or self._now.now_ms - oldest.since_ms < self._config.kept_dead_ms * OLD_SHARE

    def receive(self, link: Link, request: ParticipantRequest) -> None:
        self._shared.requests += 1
        self._clock.follow(request.stamp, self._now.wall_ms)
        if request.kind == ORDER:
            self._participants.take_order(link, request)
        else:
            self.serve(request, lambda reply: self._peers.post(link, encode(reply)))

    def serve(self, request: ParticipantRequest, then: Callable[[ParticipantReply], object]) -> None:
        def reply(outcome: bytes | Failure) -> None:
            code, data = ("", outcome) if isinstance(outcome, bytes) else (outcome.code, str(outcome).encode())
            then(ParticipantReply(request.id, self._clock.last, code, data))

        if request.kind in _WORDS:
            for hear in self.hearers:
                hear(request.decision, request.kind)
        else:
            self.servers[request.kind](request, reply)


@dataclass(eq=False, slots=True)
class _Asked(Request):
    id: int
    started_ms: float
    _contacts: Contacts
    then: Then
    node: NodeId

    nested: ClassVar[bool] = True

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, ParticipantReply):
            self._contacts.hear(self, message)

    def lost(self, peer: NodeId) -> None:
        self._contacts.hear(self, None)

    forgotten = lost


class Contacts:
    """The nodes that work for one attempt or one `Listing` of this node. Their leases are renewed until `end` is called."""

    def __init__(
        self, shared: SharedState, requests: ParticipantRequests, name: bytes, is_impatient: bool = False
    ) -> None:
        self._is_impatient = is_impatient  # A quiet node counts as lost.
        self._shared = shared
        self._peers = shared.peers
        self._requests = requests
        self._name = name
        self.since_ms = self._alive_ms = shared.now.now_ms
        self.nodes: set[NodeId] = set()
        self.given_up: set[NodeId] = set()  # Their leases are not renewed, so they let go by themselves.
        self._unanswered: dict[_Asked, None] = {}
        requests.open[self] = self
        requests.deadlines.note_new()

    def ask(self, node: NodeId, request: ParticipantRequest, then: Then) -> None:
        """Sends a request to a node, whose lease is renewed from now on. `then` gets the reply, or None if none will come."""
        peers = self._peers
        request = structs.replace(request, id=peers.next_id(), stamp=self._shared.clock.last, decision=self._name)
        self.nodes.add(node)
        if node == peers.me:
            self._requests.serve(request, then)
            return
        self._unanswered[asked := _Asked(request.id, peers.now.now_ms, self, then, node)] = None
        if not peers.ask(node, asked, encode(request)):
            asked.lost(node)

    def hear(self, asked: _Asked, reply: ParticipantReply | None) -> None:
        if reply is None:
            self.given_up.add(asked.node)
        elif reply.code == WORKING:
            self._peers.renew(asked.node, asked)
            return
        else:
            self._peers.answered(asked.node, reply.id)
            self._shared.clock.follow(reply.stamp, self._shared.now.wall_ms)
        if asked in self._unanswered:
            del self._unanswered[asked]
            asked.then(reply)

    def keep_alive(self) -> float:
        shared = self._shared
        renewal_ms = RENEWAL_SHARE * self._shared.config.request_timeout_ms
        if shared.now.now_ms >= self._alive_ms + renewal_ms:
            self._alive_ms = shared.now.now_ms
            for node in sorted(self.nodes - self.given_up):
                self.tell(node, ALIVE)
        for asked in [*self._unanswered]:
            if not self._peers.is_up(asked.node) or (self._is_impatient and asked.node in self._peers.quiet):
                asked.lost(asked.node)
        return self._alive_ms + renewal_ms

    def tell(self, node: NodeId, word: int) -> None:
        request = ParticipantRequest(0, self._shared.clock.last, word, self._name)
        if node == self._peers.me:
            self._requests.serve(request, bool)
        elif (link := self._peers.links.get(node)) is not None:
            self._peers.post(link, encode(request))

    def end(self, word: int | None) -> None:
        """Stops renewing the leases, and sends the nodes `word`, which is ABORT or RELEASE. With None, nothing is sent, and each
        node finds out the decision by itself when its lease expires.
        """
        if self._requests.open.pop(self, None) is not None and word is not None:
            for node in sorted(self.nodes):
                self.tell(node, word)
