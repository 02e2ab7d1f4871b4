"""What the proposer of a linearizable key remembers (R7): operations that wait for a reply, and votes that it waits for."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from enum import IntEnum, auto
from typing import Protocol

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.register import NO_BALLOT, is_fast, votes_needed
from ringwise.core.errors import Failure
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.peers.messages import NodeId, Question, Vote
from ringwise.core.sink import Sink

LONG_TRIES_MAX = 4  # of a long step. Two proposers with such steps could disturb each other for ever


@dataclass(eq=False, slots=True)
class Operation:
    """An operation that has no answer yet."""

    number: int  # in the order of arrival
    step: Step
    sink: Sink
    index: int
    arrived_ms: float
    origin: NodeId = b""  # the node that has forwarded it, if another one has


@dataclass(eq=False, slots=True)
class Result:
    """What an operation has done in one run."""

    operation: Operation
    before: bytes
    after: bytes
    outcome: bytes | Failure | None  # bytes: the reply of commands

    def answer(self) -> None:
        sink, index = self.operation.sink, self.operation.index
        if self.outcome is None:
            sink.updated(index, self.before, self.after)
        elif isinstance(self.outcome, Failure):
            sink.failed(index, self.outcome)
        else:
            sink.replied(index, self.outcome)


@dataclass(eq=False, slots=True)
class Round:
    """One question to all owners of a key."""

    question: Question
    replicas: Replicas
    state: bytes  # that this node has accepted with the ballot `question.known`
    started_ms: float
    last_operation: int  # that had arrived before the question
    waits_for: set[NodeId] = field(default_factory=set)
    votes: dict[NodeId, Vote] = field(default_factory=dict)

    @property
    def fast_owners(self) -> int:
        """The number of owners when fast ballots were last used: none is while a slot moves (T4)."""
        return len(self.replicas.owners) + self.replicas.gives_up

    @property
    def voting_owners(self) -> list[NodeId]:
        """Those of them that have voted, without one that still copies the data.

        A fast state that too few of these have accepted does not last. If a new node lacks it, that says nothing.
        """
        replicas = self.replicas
        owners = replicas.writers if replicas.gives_up else replicas.owners
        return [node for node in owners if node in self.votes and node != replicas.filling]

    @property
    def has_empty_owner(self) -> bool:
        return any(not (self.votes[node].base or self.votes[node].state) for node in self.voting_owners)

    def newest(self) -> bytes:
        """The ballot of the state to go on from. A fast one counts only if it may last; then no other one may."""
        ballots = {vote.accepted for vote in self.votes.values()}
        newest = max(ballots)
        if is_fast(newest):
            owners = self.fast_owners
            told = Counter(self.votes[node].accepted for node in self.voting_owners)
            absent = owners - told.total()
            lasting = [each for each in ballots if told[each] + absent >= votes_needed(newest, owners)]
            return max(filter(is_fast, lasting), default=NO_BALLOT)
        return newest

    def is_chosen(self, accepted: bytes) -> bool:
        """Whether so many owners have told of this ballot that its state lasts."""
        same = {node for node, vote in self.votes.items() if vote.accepted == accepted}
        if is_fast(accepted):
            return len(same.intersection(self.voting_owners)) >= votes_needed(accepted, self.fast_owners)
        return accepted != NO_BALLOT and self.replicas.is_majority(same)

    def state_of(self, accepted: bytes) -> bytes:
        """The state with this ballot. Without one, the ordinary records of the owners are merged."""
        state = self.state if accepted == self.question.known else b""
        for vote in self.votes.values():
            if accepted == NO_BALLOT:
                ordinary = vote.base if is_fast(vote.accepted) else vote.state
                state = versions.merge(state, ordinary or b"")
            elif vote.accepted == accepted and vote.state is not None:
                state = vote.state
        return state


class KeyState(IntEnum):
    """What a key with unanswered operations waits for."""

    READY = auto()  # the end of the turn, when it begins a round
    LOADING = auto()  # its record
    VOTING = auto()  # the votes of its round
    RUNNING = auto()  # the last slice of a long step (B6)
    PAUSED = auto()  # the end of the pause after a round that has failed
    ENDED = auto()  # nothing: the proposer has forgotten it, and a later operation makes another one


READY, LOADING, VOTING, RUNNING, PAUSED, ENDED = KeyState  # a global is found faster than a member of an enum
_FOLLOWING = {
    READY: {LOADING, VOTING, RUNNING, READY, ENDED},
    LOADING: {READY, ENDED},
    VOTING: {VOTING, READY, RUNNING, PAUSED, ENDED},  # an accept follows its prepare at once
    RUNNING: {VOTING, READY, ENDED},
    PAUSED: {READY, ENDED},
    ENDED: set(),
}


@dataclass(eq=False, slots=True)
class PendingKey:
    """A key with unanswered operations."""

    slot: int
    rkey: bytes
    bucket: Bucket
    waiting: list[Operation] = field(default_factory=list)
    runs: dict[bytes, list[Result]] = field(default_factory=dict)  # by ballot, until one of them is known to last
    state: KeyState = READY
    round: Round | None = None  # while VOTING
    changes: bool = False  # the next round needs a ballot, although only reads may wait
    tries: int = 0
    refused_for: bytes = b""  # the greatest ballot for which an owner has refused one of this node
    not_before_ms: float = 0.0  # while PAUSED

    def enter(self, state: KeyState, round_: Round | None = None) -> None:
        """Votes for the round before count no more. HOT"""
        assert state in _FOLLOWING[self.state], f"{self.state.name} cannot become {state.name}"
        self.state, self.round = state, round_

    def operations(self) -> list[Operation]:
        run = [result.operation for results in self.runs.values() for result in results]
        return list(dict.fromkeys([*run, *self.waiting]))

    def look_back(self, accepted: bytes) -> tuple[list[Result], list[Operation], set[Operation]]:
        """What earlier runs have led to, if `accepted` is the ballot of the newest state.

        Returns the results that last, the operations that have none yet, and those of them with an unknown outcome.
        """
        results = list(self.runs.get(accepted, ()))
        has_result = {each.operation for each in results}
        again = [operation for operation in self.operations() if operation not in has_result]
        if accepted in self.runs or accepted <= min(self.runs) or is_fast(accepted):
            return results, again, set()
        ran = {each.operation for run in self.runs.values() for each in run}
        return results, again, {operation for operation in ran if operation.step.name != READ_LATEST}


class Proposer(Protocol):
    """Goes on with a key after the votes for it."""

    def count(self, key: PendingKey, round_: Round, node: NodeId, vote: Vote) -> None: ...
    def end(self, key: PendingKey, ballot: bytes, next_ballot: bytes) -> None: ...
    def retry(self, key: PendingKey, *, at_once: bool = False) -> None: ...
