"""Counts the answers of owners (Dynamo, section 4.5).

The operations of one turn are one batch, and a `Tally` counts answers for each ordinal of it. While each node answers for the
whole batch, an answer costs one count, whatever the size of the batch. Ordinals are counted one by one if they have different
owners, or if an owner answers in parts, because it has to load some of the keys.

Invariant: an ordinal is reported once, when the nodes that have answered for it have `need` votes (core/cluster/quorum.py).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import filterfalse

from msgspec import Struct, field

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.peers.messages import NodeId


class Tally(Struct, eq=False):
    """Counts the owners' answers for each operation of a batch, and tells when an operation has reached its quorum."""

    _sets: Sequence[Replicas]  # of each ordinal
    need: int
    _reading: bool = False
    count: int = 0
    open: int = 0  # ordinals that still lack answers
    ordinals: range = range(0)
    _answers: dict[NodeId, Collection[int]] = field(default_factory=dict)
    _least: int = 0  # the votes of each ordinal, as long as all have had the same answers
    _lacking: list[int] = field(default_factory=list)  # afterwards, the votes that each lacks; none once it has ended

    def __post_init__(self) -> None:
        self.count = self.open = len(self._sets)
        self.ordinals = range(self.count)

    def add(self, node: NodeId, ordinals: Sequence[int]) -> Sequence[int]:
        """Counts the answer of a node for these ordinals. Returns the ordinals that reach their quorum with this answer."""
        # hot path
        if not (self.open and ordinals):
            return ()
        answers = self._answers
        replicas = self._sets[ordinals[0]]
        if node in answers:
            earlier = self._known(node)
            ordinals = [*filterfalse(earlier.__contains__, ordinals)]
            answers[node] = {*earlier, *ordinals}
        else:
            answers[node] = ordinals
        lacking = self._lacking
        if not lacking:
            if len(ordinals) == self.count:
                self._least = replicas.votes(answers, self._reading)
                if self._least < self.need:
                    return ()
                self.open = 0
                return ordinals
            lacking = self._lacking = [self.need - self._least] * self.count
        if not replicas.votes_add_up:
            return [*filter(self._close_if_reached, ordinals)]
        reached = []
        if replicas.votes((node,), self._reading):
            for ordinal in ordinals:
                lacking[ordinal] = left = lacking[ordinal] - 1
                if not left:
                    reached.append(ordinal)
            self.open -= len(reached)
        return reached

    def _close_if_reached(self, ordinal: int) -> bool:
        return self.acknowledged(ordinal) >= self.need and self.close(ordinal)

    @property
    def is_uniform(self) -> bool:
        """Returns whether one count still serves for the whole batch: each answer has covered all
        ordinals, and none was closed.
        """
        return not self._lacking

    def _known(self, node: NodeId) -> Collection[int]:
        """Returns the ordinals for which a node has answered, in a form that is quick to look up."""
        ordinals = self._answers[node]
        if isinstance(ordinals, list):
            ordinals = self._answers[node] = set(ordinals)
        return ordinals

    def answered(self, ordinal: int) -> set[NodeId]:
        return {node for node in self._answers if ordinal in self._known(node)}

    def acknowledged(self, ordinal: int) -> int:
        """Returns the number of votes that the answers for this ordinal add up to."""
        return self._sets[ordinal].votes(self.answered(ordinal), self._reading) if self._lacking else self._least

    def close(self, ordinal: int) -> bool:
        """Stops counting for an ordinal, so that `add` never reports it. Returns False if it was already reported or closed."""
        if not self.is_open(ordinal):
            return False
        self._lacking = self._lacking or [self.need - self._least] * self.count
        self._lacking[ordinal] = 0
        self.open -= 1
        return True

    def is_open(self, ordinal: int) -> bool:
        return self.open > 0 and (not self._lacking or self._lacking[ordinal] > 0)

    def unreached(self) -> Sequence[int]:
        """Returns the ordinals that still wait for answers."""
        return self.ordinals if self.open == self.count else list(filter(self.is_open, self.ordinals))


def new_ordinals(missing: set[int], ordinals: Sequence[int]) -> list[int]:
    """Removes the answered `ordinals`, or all if that is empty, from `missing`. Returns those that were
    there, so each counts once.
    """
    fresh = [ordinal for ordinal in dict.fromkeys(ordinals or sorted(missing)) if ordinal in missing]
    missing.difference_update(fresh)
    return fresh
