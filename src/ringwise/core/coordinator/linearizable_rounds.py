"""What the proposer of a linearizable key remembers (R7): operations that wait for a reply, and votes that it waits for."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.errors import Failure
from ringwise.core.operations.table import Step
from ringwise.core.peers.messages import NodeId, Question, Vote
from ringwise.core.sink import Sink


@dataclass(eq=False, slots=True)
class Operation:
    """An operation that has no answer yet."""

    number: int  # in the order of arrival
    step: Step
    sink: Sink
    index: int
    deadline_ms: float
    origin: NodeId = b""  # the node that has forwarded it, if another one has


@dataclass(eq=False, slots=True)
class Result:
    """What an operation has done in one run."""

    operation: Operation
    before: bytes
    after: bytes
    outcome: bytes | Failure | None  # bytes: the reply of commands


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


@dataclass(eq=False, slots=True)
class PendingKey:
    """A key with unanswered operations."""

    slot: int
    rkey: bytes
    bucket: Bucket
    waiting: list[Operation] = field(default_factory=list)
    runs: dict[bytes, list[Result]] = field(default_factory=dict)  # by ballot, until one of them is known to last
    round: Round | None = None
    changes: bool = False  # the next round needs a ballot, although only reads may wait
    tries: int = 0
    refused_for: bytes = b""  # the greatest ballot for which an owner has refused one of this node
    not_before_ms: float = 0.0

    def operations(self) -> list[Operation]:
        run = [result.operation for results in self.runs.values() for result in results]
        return list(dict.fromkeys([*run, *self.waiting]))


class Proposer(Protocol):
    """Goes on with a key after the votes for it."""

    def add_question(self, key: PendingKey, round_: Round, node: NodeId) -> None: ...
    def count(self, key: PendingKey, round_: Round, node: NodeId, vote: Vote) -> None: ...
    def end(self, key: PendingKey, ballot: bytes, next_ballot: bytes) -> None: ...
    def retry(self, key: PendingKey, *, at_once: bool = False) -> None: ...
