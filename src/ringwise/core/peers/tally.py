"""Counts the answers of owners (Dynamo, section 4.5).

The operations of one turn are one batch, and a `Tally` counts answers for each position of it. While each node answers for the
whole batch, an answer costs one count, whatever the size of the batch. Positions are counted one by one if they have different
owners, or if an owner answers in parts, because it has to load some of the keys.

Invariant: a position is reported once, when the nodes that have answered for it have `need` votes (core/cluster/quorum.py).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import filterfalse

from msgspec import Struct, field

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.peers.messages import NodeId


class Tally(Struct, eq=False):
    """Counts which nodes have answered for each operation of a batch, and reports an operation when it has a quorum of `need`
    votes.

    An operation is identified by its *position*, its index in the batch. A replica's answer is normally one *vote*. Some
    answers count less, such as that of a node that is still copying its data. A node's answer counts the same for all
    positions.
    """

    _sets: Sequence[Replicas]  # of each position
    need: int
    _reading: bool = False
    count: int = 0
    open: int = 0  # positions that still lack answers
    positions: range = range(0)
    _answers: dict[NodeId, Collection[int]] = field(default_factory=dict)
    _least: int = 0  # the votes of each position, as long as all have had the same answers
    _lacking: list[int] = field(default_factory=list)  # afterwards, the votes that each lacks; none once it has ended

    def __post_init__(self) -> None:
        self.count = self.open = len(self._sets)
        self.positions = range(self.count)

    def add(self, node: NodeId, positions: Sequence[int]) -> Sequence[int]:
        """Counts the answer of a node for these positions. Returns the positions that reach their quorum with this answer."""
        # hot path
        if not (self.open and positions):
            return ()
        answers = self._answers
        replicas = self._sets[positions[0]]
        if node in answers:
            earlier = self._known(node)
            positions = [*filterfalse(earlier.__contains__, positions)]
            answers[node] = {*earlier, *positions}
        else:
            answers[node] = positions
        lacking = self._lacking
        if not lacking:
            if len(positions) == self.count:
                self._least = replicas.votes(answers, self._reading)
                if self._least < self.need:
                    return ()
                self.open = 0
                return positions
            lacking = self._lacking = [self.need - self._least] * self.count
        if not replicas.votes_add_up:
            return [*filter(self._close_if_reached, positions)]
        reached = []
        if replicas.votes((node,), self._reading):
            for position in positions:
                lacking[position] = left = lacking[position] - 1
                if not left:
                    reached.append(position)
            self.open -= len(reached)
        return reached

    def _close_if_reached(self, position: int) -> bool:
        return self.acknowledged(position) >= self.need and self.close(position)

    @property
    def is_uniform(self) -> bool:
        """Returns whether one count still serves for the whole batch. That is so while every answer has covered all
        positions, and no position was closed with `close`.
        """
        return not self._lacking

    def _known(self, node: NodeId) -> Collection[int]:
        """Returns the positions for which a node has answered. If they are stored as a list, it converts them to a set, for
        quick look-ups.
        """
        positions = self._answers[node]
        if isinstance(positions, list):
            positions = self._answers[node] = set(positions)
        return positions

    def answered(self, position: int) -> set[NodeId]:
        """Returns the nodes that have answered for this position."""
        return {node for node in self._answers if position in self._known(node)}

    def acknowledged(self, position: int) -> int:
        """Returns the number of votes that the answers for this position add up to."""
        return self._sets[position].votes(self.answered(position), self._reading) if self._lacking else self._least

    def close(self, position: int) -> bool:
        """Stops counting for a position, so that `add` never reports it. Returns False if it was already reported or closed."""
        if not self.is_open(position):
            return False
        self._lacking = self._lacking or [self.need - self._least] * self.count
        self._lacking[position] = 0
        self.open -= 1
        return True

    def is_open(self, position: int) -> bool:
        """Returns whether the position still waits for answers: it has neither enough votes, nor was it closed."""
        return self.open > 0 and (not self._lacking or self._lacking[position] > 0)

    def unreached(self) -> Sequence[int]:
        """Returns the positions that still wait for answers."""
        return self.positions if self.open == self.count else list(filter(self.is_open, self.positions))


def new_positions(missing: set[int], positions: Sequence[int]) -> list[int]:
    """Removes `positions` from the set `missing`, and returns those that were in the set. A position is the index of an
    operation in a batch. `positions` has those that a peer has just answered, and an empty list means all.

    An answer may arrive twice. The result leaves out such repeats, so that the caller counts each position once.
    """
    fresh = [position for position in dict.fromkeys(positions or sorted(missing)) if position in missing]
    missing.difference_update(fresh)
    return fresh
