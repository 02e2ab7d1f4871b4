"""Counts the answers of owners (Dynamo, section 4.5).

The operations of one turn with the same owners are one batch, and a `Tally` counts answers for each position of it. Nearly
always, an owner answers for the whole batch at once. This costs one count, whatever the size of the batch. Positions are
counted one by one only if an owner answers in parts, because it has to load some of the keys.

Invariant: a position is reported once, when the nodes that have answered for it have `need` votes (core/cluster/quorum.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.peers.link import Request
from ringwise.core.peers.messages import NodeId
from ringwise.core.peers.requests import Peers
from ringwise.core.sink import Sink


class Tally:
    """Who has answered for each of `count` positions."""

    __slots__ = ("_ended", "_partly", "_reading", "_replicas", "count", "least", "need", "open", "positions", "whole")

    def __init__(self, count: int, replicas: Replicas, need: int, reading: bool = False) -> None:
        self.count = count
        self.positions = range(count)
        self.need = need
        self.open = count  # positions that still lack answers
        self.whole: set[NodeId] = set()  # nodes that answered for all positions at once
        self.least = 0  # their votes, which each position has
        self._replicas = replicas
        self._reading = reading
        self._partly: dict[int, set[NodeId]] = {}  # by position: the other nodes that answered for it
        self._ended: set[int] = set()  # positions that were reported or closed one by one

    def add(self, node: NodeId, positions: Sequence[int]) -> Sequence[int]:
        """Counts the answer of a node for these positions. Returns those that have enough votes now. HOT"""
        if not self.open:
            return ()
        if len(positions) == self.count:
            self.whole.add(node)
            self.least = self._replicas.votes(self.whole, self._reading)
            if not (self._partly or self._ended):
                if self.least < self.need:
                    return ()
                self.open = 0
                return positions
        else:
            for position in positions:
                self._partly.setdefault(position, set()).add(node)
        return list(filter(self._close_if_won, positions))

    def _close_if_won(self, position: int) -> bool:
        return self.acknowledged(position) >= self.need and self.close(position)

    def answered(self, position: int) -> set[NodeId]:
        """The nodes that have answered for this position."""
        return self.whole.union(self._partly.get(position, ()))

    def acknowledged(self, position: int) -> int:
        """Their votes."""
        return self._replicas.votes(self.answered(position), self._reading) if position in self._partly else self.least

    def close(self, position: int) -> bool:
        """Stops counting for a position, so it is never reported. False if it was already reported or closed."""
        if not self.is_open(position):
            return False
        self._ended.add(position)
        self.open -= 1
        return True

    def is_open(self, position: int) -> bool:
        """Whether it still lacks answers."""
        return self.open > 0 and position not in self._ended

    def unreached(self) -> list[int]:
        """The positions that still lack answers. HOT"""
        return list(self.positions if self.open == self.count else filter(self.is_open, self.positions))


def new_positions(
    pending: dict[bytes, set[int] | None], owner: bytes, positions: Sequence[int], count: int
) -> list[int]:
    """The positions of an answer (empty: all missing ones) for which this owner has not answered before.

    `pending` has the missing positions of each owner, None for all of them. An owner that has answered for all leaves it. The
    check is necessary because a frame may arrive twice, and then a position is answered twice.
    """
    missing = pending[owner]
    if missing is None:
        missing = pending[owner] = set(range(count))
    fresh = [position for position in dict.fromkeys(positions or sorted(missing)) if position in missing]
    missing.difference_update(fresh)
    if not missing:
        del pending[owner]
    return fresh


@dataclass(eq=False, slots=True)
class QuorumBatch(Request):
    """Operations on keys with the same owners, which share a request. Each ends when enough owners have answered."""

    replicas: Replicas
    need: int  # how many answers each operation needs
    id: int = field(init=False, default=0)
    started_ms: float = field(init=False)
    tally: Tally = field(init=False)  # set when the batch is sent
    # The positions that each node still has to answer for; None: all.
    pending: dict[NodeId, set[int] | None] = field(init=False, default_factory=dict)
    # Columns: one entry for each operation.
    slots: Sequence[int] = field(init=False)
    rkeys: Sequence[bytes] = field(init=False, default=())
    records: Sequence[bytes] = field(init=False)
    sinks: Sequence[Sink] = field(init=False)
    indexes: Sequence[int] = field(init=False)

    def count_answer(self, peers: Peers, peer: NodeId, positions: Sequence[int]) -> Sequence[int]:
        """The positions for which the peer answers for the first time. It answers for `positions`, or without any for all."""
        if not positions and self.pending[peer] is None:
            del self.pending[peer]
            fresh: Sequence[int] = self.tally.positions
        else:
            fresh = new_positions(self.pending, peer, positions, self.tally.count)
        if peer not in self.pending:
            peers.answered(peer, self.id)
        return fresh
