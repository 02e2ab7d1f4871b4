"""A batch (B2): operations of one turn that share their frames. Each node gets one request, with the operations on its keys.

    batch       k1 (a b c)   k2 (a c d)   k3 (a b d)         a coordinates
    requests    b: k1 k3     c: k1 k2     d: k2 k3           each operation ends when enough of its own owners have answered

An *ordinal* is the place of an operation in its batch. A peer names places in its frame.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from itertools import repeat
from operator import itemgetter
from typing import Any

from msgspec import Struct, field

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Request
from ringwise.core.peers.messages import NodeId
from ringwise.core.peers.requests import Peers
from ringwise.core.peers.tally import Tally, new_ordinals
from ringwise.core.sink import Sink

LATER: Any = None  # a field that is set when the batch is closed or sent


class BatchState(Enum):
    """The stage of a batch: OPEN ─▶ AWAITS_LOG ─▶ SENT, or at once SENT if the commit log does not matter."""

    OPEN = auto()  # it takes operations
    AWAITS_LOG = auto()  # it is sent, and this node's own answer counts when the log is written, or synced (S3, R3)
    SENT = auto()  # only other nodes can still answer


OPEN, AWAITS_LOG, SENT = BatchState  # a global is found faster than a member of an enum


class _Quorum(Struct, eq=False):
    """The base class of a batch, with the fields that say how many answers it needs, and from whom. It is a struct, because
    these are quick to create, and even a single operation needs a batch.
    """

    replicas: Replicas  # of the first operation
    need: int  # how many answers each operation needs


class QuorumBatch[R](_Quorum, kw_only=True):
    """Reads or writes with the same bucket and level, in parallel lists. Their keys may have different owners, as long as the
    same quorum rules apply (core/replication/batch_groups.py).
    """

    state: BatchState = OPEN
    # Whether all owners are up and no slot moves. Only then may the operations have different owners.
    is_healthy: bool = False
    # The ordinals for which a fallback node has counted.
    by_fallback: frozenset[int] = frozenset()
    pending: dict[R, None] = field(default_factory=dict)  # the requests that are not answered yet
    id: int = LATER  # this and the following are set when the batch is sent
    epoch: int = LATER
    started_ms: float = LATER
    tally: Tally = LATER
    is_mixed: bool = LATER  # whether the operations have different owners
    # Columns: one entry for each operation.
    sets: Sequence[Replicas] = LATER
    slots: Sequence[int] = LATER
    row_keys: Sequence[bytes] = ()
    records: Sequence[bytes] = LATER
    sinks: Sequence[Sink] = LATER
    indexes: Sequence[int] = LATER

    def begin(self, peers: Peers, topology: Topology, now_ms: float, reading: bool = False) -> None:
        """Marks the batch as sent, gives it an id, and sets up the tally of its answers. No operation may be added afterwards."""
        # hot path
        assert self.state is OPEN, "a batch is sent once"
        self.state = SENT
        self.id = peers.next_id()
        self.epoch = topology.epoch
        self.started_ms = now_ms
        slots = self.slots
        self.sets = (self.replicas,) * len(slots)
        self.is_mixed = False
        if self.is_healthy and len(topology.sets) > 1:
            numbers = picker(slots)(topology.owner_set)
            if topology.spans_datacenters:
                self.sets = [*map(topology.in_scope, numbers, repeat(self.replicas.scope))]
            else:
                self.sets = picker(numbers)(topology.sets)
            self.replicas = self.sets[0]
            self.is_mixed = numbers.count(numbers[0]) < len(slots)
        self.tally = Tally(self.sets, self.need, reading)

    def end_log_wait(self) -> None:
        """Notes that the batch no longer waits for this node's commit log, which has been written or has failed."""
        assert self.state is AWAITS_LOG, "this node answers once"
        self.state = SENT

    def by_set(self, ordinals: Sequence[int]) -> Iterable[tuple[Replicas, Sequence[int]]]:
        """Groups these ordinals by the owners of their keys, and returns each set of owners with its ordinals."""
        if not self.is_mixed:
            return [(self.replicas, ordinals)]
        groups: dict[int, tuple[Replicas, list[int]]] = {}
        for ordinal in ordinals:
            groups.setdefault(id(self.sets[ordinal]), (self.sets[ordinal], []))[1].append(ordinal)
        return groups.values()


class BatchRequest[B: "QuorumBatch[Any]"](Struct, Request, eq=False):
    """A request to one peer for some operations of a batch."""

    batch: B
    peer: NodeId
    ordinals: Sequence[int]  # ascending
    id: int  # that of the batch, unless the peer may have another request of it
    started_ms: float
    missing: set[int] | None = None  # the ordinals that it still has to answer for; None: all

    @property
    def origin_id(self) -> int:
        return self.batch.id

    @property
    def row_keys(self) -> Sequence[bytes]:
        return [self.batch.row_keys[ordinal] for ordinal in self.ordinals]

    @property
    def is_awaited(self) -> bool:
        return bool(self.batch.tally.open)

    @property
    def unanswered(self) -> Sequence[int]:
        return self.ordinals if self.missing is None else sorted(self.missing)

    def in_batch(self, places: Sequence[int]) -> Sequence[int]:
        """Translates places in this request to ordinals in the batch. A place that is out of range becomes -1."""
        return [self.ordinals[at] if 0 <= at < len(self.ordinals) else -1 for at in places]

    def count_answer(self, peers: Peers, ordinals: Sequence[int]) -> Sequence[int]:
        """Notes that the peer has answered for `ordinals`, or for all if that is empty. Returns those not answered before.
        The request ends when every ordinal has its answer.
        """
        # hot path
        if not ordinals and self.missing is None:
            fresh = self.ordinals
        else:
            self.missing = self.missing or set(self.ordinals)
            fresh = new_ordinals(self.missing, ordinals)
            if self.missing:
                return fresh
        del self.batch.pending[self]
        peers.answered(self.peer, self.id)
        return fresh


def picker(ordinals: Sequence[int]) -> Callable[[Sequence[Any]], Sequence[Any]]:
    """Returns a function that takes the entries at these ordinals from a sequence. `ordinals` must not be empty."""
    return itemgetter(*ordinals) if len(ordinals) > 1 else itemgetter(slice(ordinals[0], ordinals[0] + 1))
