"""The steps across groups that write the same group wait for each other at their own node, and commit together (R17, B5).

So a node has one of them at a time in the queues of the owners, and a busy task queue takes one set of rounds for several jobs.
So do the MULTIs of one turn, and the calls of one script, as those of a rate limiter.
Invariant: a batch is closed before it asks any owner for a key. A later step could otherwise miss a plain SET that has
ended before it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any

from ringwise.core.fibers import Work, wait

STEPS_MAX = 32  # in a batch


class StepBatch:
    """Its first member runs all of them."""

    def __init__(self, kind: Hashable | None) -> None:
        self.kind = kind  # of the steps that may join it; None: no further one
        self.members: list[Any] = []
        self.is_loose = False  # its members only share a turn, so none may wait for the keys of another
        self.names: list[bytes] = []  # the row keys of the names of their groups
        self.followers: list[Work] | None = []  # None: it has left the line

    def close(self) -> None:
        self.kind = None


class StepBatches:
    """`later` calls its argument after the present work."""

    def __init__(self, later: Callable[[Work], None]) -> None:
        self._later = later
        self.last: dict[bytes, StepBatch] = {}  # by name
        self._of_turn: dict[Hashable, StepBatch] = {}  # by likeness

    def enter(
        self, member: object, kind: Hashable | None, names: list[bytes], likeness: Hashable | None = None
    ) -> StepBatch:
        """Joins an open batch that writes one of these groups. Or it begins one, and waits until the earlier ones have left.
        The caller has to close that one. With a `likeness`, it may also join the steps of this turn that have the same."""
        ahead = dict.fromkeys(filter(None, map(self.last.get, names)))
        fitting = (each for each in ahead if kind is not None and each.kind == kind and len(each.members) < STEPS_MAX)
        batch = next(fitting, None)
        if (
            not ahead
            and (beside := self._of_turn.get(likeness))
            and beside.kind == kind
            and len(beside.members) < STEPS_MAX
        ):
            batch, beside.is_loose = beside, True
        batch = batch or StepBatch(kind)
        batch.members.append(member)
        batch.names += names
        self.last.update(dict.fromkeys(names, batch))
        if len(batch.members) > 1:
            return batch
        for each in ahead:
            if each.followers is not None:
                wait(each.followers.append)
        if (names or likeness) and kind is not None and not ahead:
            if likeness:
                self._of_turn[likeness] = batch
            wait(self._later)  # for the other steps of this turn
            self._of_turn.pop(likeness, None)
        return batch

    def leave(self, batch: StepBatch) -> None:
        followers, batch.followers = batch.followers, None
        for name in batch.names:
            if self.last.get(name) is batch:
                del self.last[name]
        for go_on in followers or ():
            self._later(go_on)
