"""Carries the questions of a proposer to the other owners, and their votes back (R7). Those of a turn share frames."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import chain

from ringwise.core.coordinator.release_0_4.rounds import PendingKey, Round
from ringwise.core.data import record as records
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import (
    Answer,
    AskRegisters,
    NodeId,
    RegisterVotes,
    Vote,
    encode,
)
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replica.shared_state import NodeProtocol, SharedState


@dataclass(eq=False, slots=True)
class _Request(Request):
    """The questions of one turn to one owner."""

    questions: Questions
    peer: NodeId
    asked: list[tuple[PendingKey, Round]] = field(default_factory=list)
    size: int = 0  # bytes of the states
    id: int = 0
    started_ms: float = 0.0

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, RegisterVotes):
            self.questions.receive(self, link, message)

    def lost(self, peer: NodeId) -> None:
        for key, round_ in self.asked:
            self.questions.count(key, round_, peer, Vote(b"", refused=messages.NOT_WRITING))

    forgotten = lost


class Questions(NodeProtocol):
    """`count` gets each vote, and a refusal for each one that will not come."""

    def __init__(self, shared: SharedState, count: Callable[[PendingKey, Round, NodeId, Vote], None]) -> None:
        super().__init__(shared)
        self.count = count
        self.open: dict[NodeId, list[_Request]] = {}  # of this turn

    def add(self, key: PendingKey, round_: Round, node: NodeId) -> None:
        """Asks another owner, in a frame of limited size (B3)."""
        requests = self.open.setdefault(node, [])
        if not requests or requests[-1].size > self._config.frame_bytes_max:
            requests.append(_Request(self, node))
        requests[-1].asked.append((key, round_))
        requests[-1].size += records.size_of(round_.question.state or b"")

    def seal(self) -> None:
        """Sends the questions of this turn."""
        requests, self.open = self.open, {}
        for request in chain.from_iterable(requests.values()):
            request.id, request.started_ms = self._peers.next_id(), self._now.now_ms
            questions = [round_.question for _, round_ in request.asked]
            try:
                frame = encode(AskRegisters(request.id, self._topology.epoch, self._clock.last, questions))
            except PageUnreadable:
                request.lost(request.peer)  # S4: the next round waits for the record
                continue
            if not self._peers.ask(request.peer, request, frame):
                request.lost(request.peer)

    def receive(self, request: _Request, link: Link, message: RegisterVotes) -> None:
        """Votes of another owner."""
        for position, vote in message.votes:
            key, round_ = request.asked[position]
            if vote.refused:
                sync_topology(self._peers, self._topology, link, {vote.refused})
            self.count(key, round_, link.peer, vote)
        if not any(link.peer in round_.waits_for for _, round_ in request.asked):
            self._peers.answered(link.peer, request.id)
