"""Counts the answers of owners (Dynamo, section 4.5).

The operations of one turn are one batch, and a `Tally` counts answers for each position of it. While each node answers for the
whole batch, an answer costs one count, whatever the size of the batch. Positions are counted one by one if they have different
owners, or if an owner answers in parts, because it has to load some of the keys.

Invariant: a position is reported once, when the nodes that have answered for it have `need` votes (core/cluster/quorum.py).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.peers.messages import NodeId


class Tally:
    """Who has answered for each position. A node has the same vote at all positions that it is asked for."""

    __slots__ = ("_answers", "_lacking", "_least", "_reading", "_sets", "count", "need", "open", "positions")

    def __init__(self, sets: Sequence[Replicas], need: int, reading: bool = False) -> None:
        """`sets`: the replicas of each position."""
        self.count = self.open = len(sets)  # `open`: positions that still lack answers
        self.positions = range(len(sets))
        self.need = need
        self._sets = sets
        self._reading = reading
        self._answers: dict[NodeId, Collection[int]] = {}
        self._least = 0  # the votes of each position, as long as all have had the same answers
        self._lacking: list[int] = []  # afterwards, the votes that each one lacks; none once it has ended

    def add(self, node: NodeId, positions: Sequence[int]) -> Sequence[int]:
        """Counts the answer of a node for these positions. Returns those that have enough votes now. HOT"""
        if not (self.open and positions):
            return ()
        answers, replicas = self._answers, self._sets[positions[0]]
        if node in answers:
            earlier = self._known(node)
            positions = [position for position in positions if position not in earlier]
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
            return [each for each in positions if self.acknowledged(each) >= self.need and self.close(each)]
        reached = []
        if replicas.votes((node,), self._reading):
            for position in positions:
                lacking[position] = left = lacking[position] - 1
                if not left:
                    reached.append(position)
            self.open -= len(reached)
        return reached

    @property
    def is_uniform(self) -> bool:
        """Whether all positions have had the same answers."""
        return not self._lacking

    def _known(self, node: NodeId) -> Collection[int]:
        """The positions for which a node has answered, in a form that finds one at once."""
        positions = self._answers[node]
        if isinstance(positions, list):
            positions = self._answers[node] = set(positions)
        return positions

    def answered(self, position: int) -> set[NodeId]:
        """The nodes that have answered for this position."""
        return {node for node in self._answers if position in self._known(node)}

    def acknowledged(self, position: int) -> int:
        """Their votes."""
        return self._sets[position].votes(self.answered(position), self._reading) if self._lacking else self._least

    def close(self, position: int) -> bool:
        """Stops counting for a position, so it is never reported. False if it was already reported or closed."""
        if not self.is_open(position):
            return False
        self._lacking = self._lacking or [self.need - self._least] * self.count
        self._lacking[position] = 0
        self.open -= 1
        return True

    def is_open(self, position: int) -> bool:
        """Whether it still lacks answers."""
        return self.open > 0 and (not self._lacking or self._lacking[position] > 0)

    def unreached(self) -> Sequence[int]:
        """The positions that still lack answers."""
        return self.positions if self.open == self.count else list(filter(self.is_open, self.positions))


def new_positions(missing: set[int], positions: Sequence[int]) -> list[int]:
    """The positions of an answer (empty: all missing ones) that are still `missing`, from which they are removed.

    The check is necessary because a frame may arrive twice, and then a position is answered twice.
    """
    fresh = [position for position in dict.fromkeys(positions or sorted(missing)) if position in missing]
    missing.difference_update(fresh)
    return fresh
