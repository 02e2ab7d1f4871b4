"""The rounds of Paxos (R12). Every accept leaves through `Round.send`, as does each prepare that travels by itself.

    promise ─▶ accept ─▶ store, by chosen.py ─▶ settle

| who proposes                         | promise        | accept                                   |
| one key (fast_path.py)               | with the lease | AcceptSteps, for all keys of a turn      |
| one group (agreement.py)             | PrepareStep    | AcceptStep                               |
| many groups (transactions/voting.py) | LockGroups     | LockGroups; AcceptSteps for the decision |

A round first asks its *voters*, with which this node is a majority. If one of them refuses, is lost or is slow, it asks the
other owners, unless its voters are fixed. An owner with a newer topology does not answer (T4), so a round also ends when one of
its slots moves, or when its bucket is flushed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import TypeAlias

from msgspec import structs

from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consistency import Level
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.leases.acquirer import Leases
from ringwise.core.leases.poll import Poll, Polls
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.chunks import Row, encode_rows
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    AcceptStep,
    AcceptSteps,
    Answer,
    LockGroups,
    NodeId,
    PrepareStep,
    SettledStep,
    StepVote,
    WriteReply,
    encode,
)
from ringwise.core.peers.topology_sync import sync_topology

Question: TypeAlias = PrepareStep | AcceptStep | AcceptSteps | LockGroups


def _no_patience() -> float:
    return 0.0


class Rounds:
    """What all Paxos rounds of a node share. It checks whether slots have moved, and tells the owners when a step is settled."""

    def __init__(self, shared: SharedState, polls: Polls, acceptor: StepAcceptor, leases: Leases) -> None:
        self._topology = shared.topology
        self._live = shared.buckets.live
        self.polls = polls
        self.acceptor = acceptor
        self._leases = leases

    def have_moved(self, row_key: bytes, slots: Iterable[int], epoch: int) -> bool:
        """Returns whether one of the slots has moved since `epoch`, or the bucket of `row_key` has been flushed."""
        if row_key[:BUCKET_BYTES] not in self._live:
            return True
        topology = self._topology
        return topology.epoch != epoch and any(topology.changed[slot] > epoch for slot in slots)

    def settle(self, step: SettledStep, owners: Sequence[NodeId], at_release: bool = False) -> None:
        """Settles a step here, and tells the other `owners`. With `at_release`, they are told only when its lease is released."""
        # hot path
        self.acceptor.settle(*step)
        if at_release:
            self._leases.before_release[step.name] = partial(self._leases.tell_settled, step, owners)
        else:
            self._leases.tell_settled(step, owners)


class Round(Poll):
    """One prepare or accept, for one group or for many. The caller adds this node's own vote, by `count` or `note`."""

    is_won = False
    has_moved = False  # The round has ended because of a new topology.
    has_asked_others = False  # The round has turned to owners beside its voters.
    stored_at = b""  # This owner has stored the changes as ordinary records.
    _for_others: tuple[AcceptSteps, Sequence[Row]] | None = None

    def __init__(
        self,
        rounds: Rounds,
        row_key: bytes,
        slots: Sequence[int],
        epoch: int,
        level: Level,
        then: Callable[[Round], None],
        has_fixed_voters: bool = False,
        patience_ms: Callable[[], float] = _no_patience,
    ) -> None:
        """Opens a round among the owners of `slots[0]`. `row_key` names any of its groups, and `then` is called at its end.

        A voter counts as slow only after `patience_ms`. A round with fixed voters waits for all of them, and measures
        `patience_ms` from the last message of any voter that has not answered yet.
        """
        super().__init__(rounds.polls, slots[0], level)
        self._rounds = rounds
        self._row_key = row_key
        self._slots = slots
        self.epoch = epoch
        self._then: Callable[[Round], None] | None = then
        self._has_fixed_voters = has_fixed_voters
        self._patience_ms = patience_ms
        self.votes: dict[NodeId, StepVote] = {}  # the first vote of each owner, which may be a refusal

    def send(self, question: Question, voters: Iterable[NodeId], rows_for_others: Sequence[Row] = ()) -> None:
        """Sends a prepare or accept to the voters. With `rows_for_others`, owners that are asked later get only those rows."""
        # hot path
        self.frame = encode(question)
        if isinstance(question, AcceptSteps):
            self._for_others = (question, rows_for_others) if rows_for_others else None
        elif isinstance(question, PrepareStep) or (isinstance(question, AcceptStep) and not question.is_chosen):
            self.shared = question  # A chosen change is answered as a write, too, so it needs a frame of its own.
        self.ask(voters)

    def asked_beside(self, voters: Collection[NodeId]) -> set[NodeId]:
        """Returns the owners that were asked in addition to `voters` and this node, and so may have voted."""
        return self.awaited.union(self.answers).difference(voters, (self._peers.me,))

    # -- answers

    def answer(self, link: Link, message: Answer) -> None:
        if not isinstance(message, StepVote):
            if isinstance(message, WriteReply) and not (message.ordinals or message.refused or message.hidden):
                self.stored_at = link.peer
            return
        self._peers.answered(link.peer, self.id)
        if message.refused:
            sync_topology(self._peers, self._polls.topology, link, {message.refused})
        if message.refused == refusals.BEHIND and self.is_open:  # The owner has got the topology now.
            if not self._peers.ask(link.peer, self, self.frame):
                self.lost(link.peer)
        elif message.refused != refusals.STALE:  # Otherwise this node is about to get the topology.
            self.count(link.peer, message)

    def count(self, owner: NodeId, vote: StepVote) -> None:
        """Counts the vote of an owner, which may end the round."""
        acceptor = self._rounds.acceptor
        self.votes.setdefault(owner, vote)
        if vote.refused == refusals.OUTBID:
            acceptor.note_ballot(vote.ballot)
        elif not vote.refused:
            for row_key, record in vote.passed:
                acceptor.granter.note_set_elsewhere(row_key, record)
        self.note(owner, not vote.refused)

    def check(self, is_slow: bool, is_late: bool) -> None:
        if not self.is_open:
            return
        if self._rounds.have_moved(self._row_key, self._slots, self.epoch):
            self.has_moved = True
            self.close()
            self.end(is_won=False)
        elif self._has_fixed_voters:
            heard_ms = max([self.started_ms, *(self._peers.heard_ms.get(each, 0.0) for each in self.awaited)])
            self._count(is_late or (is_slow and self._is_out_of_patience(heard_ms)))
        elif self.frame or is_late:  # Without a frame, the round still waits for this node's own log.
            super().check(is_slow and self._is_out_of_patience(self.started_ms), is_late)

    def _is_out_of_patience(self, since_ms: float) -> bool:
        return self._peers.now.now_ms >= since_ms + self._patience_ms()

    def _count(self, is_late: bool = False) -> None:
        if not self._has_fixed_voters:
            super()._count(is_late)
        elif self.is_open and (is_late or not self.awaited):
            self.close()
            self.end(self.replicas.is_majority(self.agreed))

    def _ask_all(self) -> None:
        self.has_asked_others = True
        if self._for_others is not None:
            question, rows = self._for_others
            self.frame = encode(structs.replace(question, chunk=encode_rows(rows)))
        super()._ask_all()

    def end(self, is_won: bool) -> None:
        self.is_won = is_won
        then, self._then = self._then, None  # The caller keeps the round, and the two must not form a circle.
        assert then is not None, "a round ends once"
        then(self)
