"""Counts the answers of owners (Dynamo, section 4.5).

The operations of one turn with the same owners are one batch, and a `Tally` counts answers for each position of it. Nearly
always, an owner answers for the whole batch at once. This costs one addition, whatever the size of the batch. Positions are
counted one by one only if an owner answers in parts, because it has to load some of the keys.

Invariant: a position is reported once, when `need` owners have answered for it. The caller makes sure that each owner counts once
(`new_positions`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from ringwise.core.cluster.topology import Replicas
from ringwise.core.consistency import MAJORITY
from ringwise.core.peers.link import Request
from ringwise.core.peers.messages import NodeId
from ringwise.core.peers.requests import Peers
from ringwise.core.sink import Sink


class Tally:
    """Answers for `count` positions, each of which needs `need` of them."""

    __slots__ = ("_parts", "_reached", "_whole", "count", "need", "open", "positions")

    def __init__(self, count: int, need: int) -> None:
        self.count = count
        self.positions = range(count)
        self.need = need
        self.open = count  # positions that still lack answers
        self._whole = 0  # owners that answered for all positions at once
        self._parts: list[int] | None = None  # by position: owners that answered for it in part
        self._reached = bytearray()  # by position, if there are parts: whether it has its answers

    def add(self, positions: Sequence[int]) -> Sequence[int]:
        """Counts the answer of one owner for these positions. Returns those that have enough answers now. HOT"""
        if not positions:
            return ()
        if len(positions) == self.count:
            self._whole += 1
            if self._parts is None:
                if self._whole != self.need:
                    return ()
                self.open = 0
                return positions
            return self._newly_reached(positions)
        parts = self._parts or self._count_parts()
        for position in positions:
            parts[position] += 1
        return self._newly_reached(positions)

    def _count_parts(self) -> list[int]:
        """From now on, positions are counted one by one."""
        self._parts = [0] * self.count
        self._reached = bytearray(b"\x01" if self.open == 0 else b"\x00") * self.count
        return self._parts

    def _newly_reached(self, positions: Sequence[int]) -> list[int]:
        assert self._parts is not None
        parts, reached, missing = self._parts, self._reached, self.need - self._whole
        complete = [position for position in positions if not reached[position] and parts[position] >= missing]
        for position in complete:
            reached[position] = 1
        self.open -= len(complete)
        return complete

    @property
    def least(self) -> int:
        """How many owners have answered for all positions at once. Each position has at least so many answers."""
        return self._whole

    def acknowledged(self, position: int) -> int:
        """How many owners have answered for this position."""
        return self._whole + (self._parts[position] if self._parts is not None else 0)

    def close(self, position: int) -> bool:
        """Stops counting for a position, so it is never reported. False if it was already reported or closed."""
        if not self.is_open(position):
            return False
        if self._parts is None:
            self._count_parts()
        self._reached[position] = 1
        self.open -= 1
        return True

    def is_open(self, position: int) -> bool:
        """Whether it still lacks answers."""
        return self.open > 0 and (self._parts is None or not self._reached[position])

    def unreached(self) -> list[int]:
        """The positions that still lack answers. HOT"""
        if self.open == 0:
            return []
        if self._parts is None:
            return list(range(self.count))
        return [position for position in range(self.count) if not self._reached[position]]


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


def votes_up(replicas: Replicas, peers: Peers) -> int:
    """R10: how many of the owners that are up can count, if each data centre needs a majority of its own."""
    return sum(min(part.needed(MAJORITY), sum(map(peers.is_up, part.serving))) for part in replicas.parts)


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
    _part_tallies: list[Tally] | None = field(init=False, default=None)  # for each of `replicas.parts`

    def up_to_majority(self, owner: NodeId, positions: Sequence[int]) -> Sequence[int]:
        """R10: the positions for which the owner's data centre still needed a vote. Further votes cannot stand for other ones."""
        parts = self.replicas.parts
        if self._part_tallies is None:
            self._part_tallies = [Tally(self.tally.count, part.needed(MAJORITY)) for part in parts]
        for part, tally in zip(parts, self._part_tallies, strict=True):
            if part.has_vote(owner):
                needed = list(filter(tally.is_open, positions))
                tally.add(positions)
                return needed
        return ()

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
