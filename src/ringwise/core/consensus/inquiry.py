"""Answers steps whose write has an unknown outcome. If they were proposed (R12), the node first asks what became of them.

    a step that changes nothing finishes or drops them, and looks for their dot ─┬─ it is there ─▶ their replies
                                                                                 ├─ it is not ───▶ they run again
                                                                                 └─ no majority ─▶ again later, or UNKNOWN

Invariant: no other write covers that dot unless it has seen the change. The node has retired the actor (V2), and asks nothing if
one of its own plain SETs has passed the proposal. No tombstone is collected meanwhile (V8).
"""

from __future__ import annotations

from functools import partial
from typing import ClassVar

from ringwise.core.consensus.held_keys import HeldKeys
from ringwise.core.consensus.hold import Hold, Holds, Undecided, Waiting
from ringwise.core.consistency import EACH, MAJORITY, without_fallbacks
from ringwise.core.data.merging.versions import seen_dots
from ringwise.core.data.record import CHECKSUM, Dot
from ringwise.core.errors import Busy, Failure
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.replication.receipts import asks_later
from ringwise.core.sink import Sink

OVERTAKEN = "another update of the key has come first, nothing was done; try again"
_TAKEN, _DROPPED, _UNTOLD = b"+", b"-", b"?"


class _Question(Step, kw_only=True):
    """Another node gets it as a plain read, whose outcome tells nothing."""

    key: bytes
    rkey: bytes
    dot: Dot

    decides: ClassVar[bool] = True

    def run(self, draft: Draft) -> bytes:
        if draft.bucket.row_key(self.key) != self.rkey:  # flushed
            return _UNTOLD
        if _has_seen(draft.record, self.dot):
            return _TAKEN
        return _UNTOLD if draft.bucket.evicts else _DROPPED


class Inquiry(NodeProtocol, Sink):
    """Of the steps of one reservation. Their hold goes on with others."""

    def __init__(
        self, shared: SharedState, holds: Holds, keys: HeldKeys, hold: Hold, steps: list[Waiting], failure: Failure
    ) -> None:
        super().__init__(shared)
        self._holds, self._keys, self._steps, self._failure = holds, keys, steps, failure
        self._bucket, self._slot, self._name, self._level = hold.bucket, hold.slot, hold.rkey, hold.level
        self._fenced = hold.written if hold.is_exact else b""
        self._undecided = hold.undecided
        keys.inquiries += 1
        self._dot = self._dot_of(hold.undecided) if hold.undecided else None

    def _dot_of(self, change: Undecided) -> Dot | None:
        """The last one that the steps have issued."""
        before, after = (seen_dots(each).last_counters(self._dots.prefix) for each in (change.before, change.after))
        issued = [dot for dot in after.items() if dot[1] > before.get(dot[0], 0)]
        return max(issued) if issued and change.is_traceable else None

    def begin(self) -> None:
        """A level that needs more than a majority may not be reached by the holder that finishes the steps."""
        level, topology, change = self._level, self._topology, self._undecided
        replicas = topology.in_scope(topology.owner_set[self._slot], level.read_scope)
        is_enough = level.w == MAJORITY and level.write_scope == level.read_scope != EACH
        is_up = replicas.is_majority([self._peers.me, *self._peers.up(replicas.writers)])
        if change is None or self._dot is None or not is_enough:
            self._give_up()
            return
        self._keys.holding.add(self)
        if not is_up:
            self._wait_for_majority()
            return
        question = _Question(READ_LATEST, key=change.key, rkey=change.rkey, dot=self._dot)
        self._holds.run(change.key, question, without_fallbacks(level), self, 0, self._bucket)

    def replied(self, index: int, reply: bytes) -> None:
        if reply == _UNTOLD:
            self._give_up()
            return
        self._keys.holding.discard(self)
        for each in self._steps:
            if reply == _TAKEN:
                each.answer()
            elif each.sink.is_forwarded() or self._holds.is_late(self._slot, each):  # R1: its sender may have given up
                each.sink.failed(each.index, Busy(OVERTAKEN))
            else:
                self._holds.run_anew(each, self._bucket)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._give_up()

    def failed(self, index: int, error: Failure) -> None:
        self._wait_for_majority()

    def _wait_for_majority(self) -> None:
        """Only for a step that decides. The sender of a forwarded one does the waiting itself (R19)."""
        own = next((each for each in self._steps if each.decides and not each.sink.is_forwarded()), None)
        if own is None or not asks_later(self._shared, self._slot, self._level, own.arrived_ms, self.begin):
            self._give_up()

    def _give_up(self) -> None:
        """A step that was refused stays so, and a sink may keep a reply for later (R14)."""
        self._keys.holding.discard(self)
        for each in self._steps:
            outcome = each.outcome
            if not (
                isinstance(outcome, bytes) and outcome and each.sink.holds_on(each.index, partial(self._deliver, each))
            ):
                each.refuse(self._failure)

    def _deliver(self, waiting: Waiting) -> None:
        """A later step has finished or dropped what was undecided (R12). Another update may have run beside a write (R11)."""
        if self._undecided is not None:
            record = self._store.find(self._slot, self._undecided.rkey)
            has_lasted = self._dot is not None and _has_seen(record or b"", self._dot)
        else:
            has_lasted = not self._fenced or (self._store.find(self._slot, self._name) or b"")[CHECKSUM] == self._fenced
        if has_lasted:
            waiting.answer()
        else:
            waiting.refuse(self._failure)


def _has_seen(record: bytes, dot: Dot) -> bool:
    return seen_dots(record).has(*dot)
