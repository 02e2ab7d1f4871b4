"""The steps across groups that write the same group wait for each other at their own node, and commit together (R17, B5).

So a node has one of them at a time in the queues of the owners, and a busy task queue takes one set of rounds for several jobs.
So do MULTIs that come together, and the calls of one script, as those of a rate limiter.
Invariant: a batch is closed before it asks any owner for a key. A later step could otherwise miss a plain SET that has
ended before it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import partial
from math import inf
from typing import Any

from ringwise.core.fibers import Work, wait
from ringwise.core.timers import Timers
from ringwise.core.turn_clock import TurnClock

STEPS_MAX = 32  # A batch has at most so many steps.
SIZE_MAX = 1024  # A batch has at most so many commands or keys.
# While several clients commit at once, a batch waits for further steps for this share of the time that the last one took.
DELAY_SHARE = 0.1
DELAY_MS_MIN, DELAY_MS_MAX = 5, 50  # Timers are too coarse for a shorter delay.


class StepBatch:
    """Transactions of this node that commit together. Its first member runs all of them."""

    def __init__(self, kind: Hashable | None) -> None:
        self.kind = kind  # the kind of the steps that may join it, or None once it is closed
        self.members: list[Any] = []
        self.size = 0
        self.began_ms = inf
        self.is_loose = False  # Its members have only come together, so none may wait for the keys of another.
        self.names: list[bytes] = []  # the row keys of the names of their groups
        self.followers: list[Work] | None = []  # what resumes the batches behind it, or None once it has left

    def takes(self, kind: Hashable | None, size: int) -> bool:
        return kind is not None and kind == self.kind and len(self.members) < STEPS_MAX and self.size + size <= SIZE_MAX

    def close(self) -> None:
        self.kind = None


class StepBatches:
    """Collects this node's transactions into batches, and orders the batches that write the same group."""

    def __init__(self, later: Callable[[Work], None], timers: Timers, now: TurnClock) -> None:
        self._later = later
        self._timers = timers
        self._now = now
        self._delay_ms = 0.0
        self._delays_until_ms = -inf
        self.last: dict[bytes, StepBatch] = {}  # the last batch of each group
        self._gathering: dict[Hashable, StepBatch] = {}  # by likeness

    def enter(
        self, member: object, size: int, kind: Hashable | None, names: list[bytes], likeness: Hashable | None = None
    ) -> StepBatch:
        """Adds the transaction `member`, which writes the groups `names`, to a batch, and returns the batch.

        It joins an open batch of the same `kind` that writes one of these groups, and has room for `size` more commands or keys.
        If no batch writes its groups, it may join one with the same `likeness`, such as the calls of one script. Otherwise it
        begins a new batch, which the caller has to close, and waits for the earlier batches on these groups.
        """
        ahead = dict.fromkeys(filter(None, map(self.last.get, names)))
        batch = next((each for each in ahead if each.takes(kind, size)), None)
        if not ahead and (beside := self._gathering.get(likeness)) and beside.takes(kind, size):
            batch = beside
            beside.is_loose = True
        batch = batch or StepBatch(kind)
        batch.members.append(member)
        batch.size += size
        batch.names += names
        self.last.update(dict.fromkeys(names, batch))
        if len(batch.members) > 1:
            return batch
        for each in ahead:
            if each.followers is not None:
                wait(each.followers.append)
        if (names or likeness) and kind is not None and not ahead:
            if likeness:
                self._gathering[likeness] = batch
            is_delayed = likeness and self._now.now_ms < self._delays_until_ms
            wait(partial(self._timers.after, self._delay_ms) if is_delayed else self._later)
            if self._gathering.get(likeness) is batch:
                del self._gathering[likeness]
            batch.began_ms = self._now.now_ms
        return batch

    def leave(self, batch: StepBatch) -> None:
        """Ends a batch, and lets the batches that wait behind it go on."""
        followers = batch.followers
        batch.followers = None
        for name in batch.names:
            if self.last.get(name) is batch:
                del self.last[name]
        if (took_ms := self._now.now_ms - batch.began_ms) >= 0 and (self.last or batch.is_loose):
            self._delay_ms = min(DELAY_SHARE * took_ms, DELAY_MS_MAX)
            self._delays_until_ms = self._now.now_ms + took_ms if self._delay_ms >= DELAY_MS_MIN else -inf
        for go_on in followers or ():
            self._later(go_on)
