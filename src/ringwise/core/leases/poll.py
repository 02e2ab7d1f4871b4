"""A *poll*: a leaseholder asks the owners one question, until a majority has said yes (R11, R12).

It asks those that have granted the lease. If one of them says no, is lost or is slow, it asks all. The
prepares and accepts that a turn has for one owner share a frame.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from ringwise.core import turn_end
from ringwise.core.cluster.quorum import LOST, PENDING, WON
from ringwise.core.consistency import Level
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import AcceptStep, Answer, NodeId, PrepareStep, StepQuestions, StepVotes, encode
from ringwise.core.peers.requests import Peers

BYTES_A_TIMEOUT = 4 * 1024 * 1024  # a large question gets more time
SHARED_MAX = 100  # questions in a frame
SHARED_BYTES_MAX = 2_000  # A larger question gets a frame of its own.


class Polls:
    """The undecided polls of a node."""

    def __init__(self, shared: SharedState) -> None:
        self.peers = shared.peers
        self._now = shared.now
        self._timers = shared.timers
        self._turn = shared.turn
        self._config = shared.config
        self.topology = shared.topology
        self.open: dict[Poll, Poll] = {}
        self.deadlines = self._timers.watch(self.open, self._config.hedge_ms, self._check)
        # The polls whose questions will share frames, by owner and by whether their votes are synced.
        self._unsent: defaultdict[tuple[NodeId, bool], list[Poll]] = defaultdict(list)
        self._turn.on(turn_end.STEP_QUESTIONS, self._send)

    def ask(self, owner: NodeId, poll: Poll) -> bool:
        """Sends a poll's question to an owner, and returns False if that is impossible. A small question may be sent at the
        end of the turn, in one frame with others.
        """
        # hot path
        if poll.shared is None or len(poll.frame) > SHARED_BYTES_MAX:
            return self.peers.ask(owner, poll, poll.frame)
        self._unsent[owner, poll.shared.is_synced].append(poll)
        self._turn.asked |= turn_end.STEP_QUESTIONS
        return True

    def _send(self) -> None:
        unsent = self._unsent
        self._unsent = defaultdict(list)
        for (owner, _), polls in unsent.items():
            for at in range(0, len(polls), SHARED_MAX):
                request = polls[0] if len(polls) == 1 else _SharedFrame(self.peers, polls[at : at + SHARED_MAX])
                if not self.peers.ask(owner, request, request.frame):
                    request.lost(owner)

    def _check(self, poll: Poll) -> float:
        """Tells a poll whether it is slow or has timed out, and returns when to check it next."""
        now_ms = self._now.now_ms
        more_ms = self.peers.timeout_ms * len(poll.frame) / BYTES_A_TIMEOUT
        slow_ms = poll.started_ms + self.peers.hedge_ms(poll.awaited) + more_ms / 4
        late_ms = poll.started_ms + self.peers.timeout_ms + more_ms
        poll.check(now_ms >= slow_ms, now_ms >= late_ms)
        return self._timers.first(slow_ms, late_ms, now_ms + self._config.hedge_ms)


class _SharedFrame(Request):
    """One message with the questions of several polls to the same owner."""

    def __init__(self, peers: Peers, polls: list[Poll]) -> None:
        self._peers = peers
        self._polls = polls
        self.id = peers.next_id()
        self.started_ms = peers.now.now_ms
        self.frame = encode(StepQuestions(self.id, [each.shared for each in polls if each.shared]))

    @property
    def origin_id(self) -> int:
        return min(each.id for each in self._polls)

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, StepVotes):
            self._peers.answered(link.peer, self.id)
            for poll, vote in zip(self._polls, message.votes, strict=True):
                poll.answer(link, vote)

    def lost(self, peer: NodeId) -> None:
        for poll in self._polls:
            poll.lost(peer)


class Poll(Request):
    """One question to the owners of a slot. A subclass sets `frame` to the encoded question, calls `ask`, passes each answer to
    `note`, and gets the result in `end`.
    """

    frame = b""
    shared: PrepareStep | AcceptStep | None = None  # its question, if that may share a frame

    def __init__(self, polls: Polls, slot: int, level: Level) -> None:
        self._polls = polls
        self._peers = polls.peers
        topology = polls.topology
        self.replicas = topology.in_scope(topology.owner_set[slot], level.read_scope)
        self.id = self._peers.next_id()
        self.started_ms = self._peers.now.now_ms
        self.answers: dict[NodeId, bool | None] = {}  # by owner; None if the owner will not answer
        self.agreed: list[NodeId] = []
        self.awaited = {self._peers.me}
        polls.open[self] = self
        polls.deadlines.note_new()

    def end(self, is_won: bool) -> None:
        raise NotImplementedError

    @property
    def is_open(self) -> bool:
        return self in self._polls.open

    def close(self) -> None:
        """Closes the poll without calling `end`. Further answers no longer decide anything."""
        del self._polls.open[self]

    def ask(self, owners: Iterable[NodeId], even_late: bool = False) -> None:
        """Sends the question to those `owners` that were not asked yet. It skips an owner that seems down, unless
        `even_late`.
        """
        peers = self._peers
        for owner in owners:
            is_new = not (owner in self.awaited or owner in self.answers or owner == peers.me)
            if is_new and (even_late or peers.is_up(owner)) and self._polls.ask(owner, self):
                self.awaited.add(owner)

    def _ask_all(self) -> None:
        self.ask(filter(self.replicas.may_be_needed, self.replicas.writers))

    def lost(self, peer: NodeId) -> None:
        self.note(peer, None)

    def note(self, owner: NodeId, answer: bool | None) -> None:
        """Records an owner's answer, and ends the poll if that decides it. None means that the owner will not answer."""
        self.awaited.discard(owner)
        if owner not in self.answers:
            self.answers[owner] = answer
            if answer:
                self.agreed.append(owner)
        if not (answer and self.awaited) or self.replicas.is_majority(self.agreed):
            self._count()

    def _count(self, is_late: bool = False) -> None:
        """Ends the poll if it is won or lost. Before it gives up, it asks the remaining owners, unless it `is_late`."""
        if self not in self._polls.open:
            return
        agreed = self.agreed
        outcome = self.replicas.outcome(agreed, () if is_late else self.awaited)
        if outcome is LOST and not is_late:
            self._ask_all()
            outcome = self.replicas.outcome(agreed, self.awaited)
        if outcome is not PENDING:
            self.close()
            self.end(outcome is WON)

    def check(self, is_slow: bool, is_late: bool) -> None:
        """Asks all remaining owners if the poll is slow, and ends the poll if it has timed out (`is_late`)."""
        if self.is_open and is_slow and not is_late:
            self._ask_all()
        self._count(is_late)
