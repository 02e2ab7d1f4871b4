"""The part of a step across groups that lies in one group (R17). It has a proposer of its own (proposer.py).

    QUEUED ─▶ RUNNING ⇄ RAN ─▶ PREPARING ─┬─ it changes nothing: the owners confirm their promise ─────────▶ ENDED
                                          ├─ it is the last one: an ordinary accept and write ─────────────▶ ENDED
                                          └─ they accept its intent ─▶ PREPARED ─▶ STORING, or it is dropped ─▶ ENDED

Invariants
* What it has told its coordinator last is still true when it is prepared, and has been so all the time. Otherwise it fails.
* Once it is PREPARED, only the decision ends it. If nobody can tell that, the intent stays pending for the next holder.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import Any, ClassVar

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.intents import Intent, Placement
from ringwise.core.errors import Busy, Failure
from ringwise.core.fibers import Future
from ringwise.core.operations.group import Drafts, WideStep
from ringwise.core.previous_release.commands import PartCommands
from ringwise.core.sink import Sink
from ringwise.core.transactions.orders import ABORTED, Conflict

Stage = Enum("Stage", "QUEUED RUNNING RAN PREPARING PREPARED STORING ENDED")
QUEUED, RUNNING, RAN, PREPARING, PREPARED, STORING, ENDED = Stage
# The outcomes of its preparation.
CONFIRMED, HAS_INTENT, HAS_SYNCED_INTENT = b"c", b"i", b"s"


@dataclass(eq=False, slots=True)
class Part(Sink):
    """It is the sink of its step."""

    decision: bytes  # its key, which names the step
    name: bytes  # the row key of the name of its group
    bucket: Bucket
    slot: int
    commands: PartCommands
    forget: Callable[[Part], None]
    reply: Callable[[bytes | Failure], None] | None  # to the request that is under way
    stage: Stage = QUEUED
    is_anew: bool = True  # its holder has dropped its drafts
    is_synced: bool = False
    is_last: bool = False  # it places a copy, or is the only part. So it is stored without an intent
    placement: Placement | None = None  # of another part
    is_given_up: bool = False
    is_waiting: bool = True  # for the reservation of its group
    yields_ms: float = inf  # when it stops waiting for other steps
    proposer: object = field(default=None, repr=False)  # whose run it has told last
    _request: Future = field(default_factory=Future)  # for which that waits

    @property
    def intent(self) -> Intent:
        bucket = self.bucket
        return Intent(bucket.slot_of(self.decision), bucket.row_key(self.decision), self.is_synced, self.placement)

    @property
    def defers(self) -> bool:
        return self.stage is RUNNING and self.commands.defers

    def answer(self, outcome: bytes | Failure) -> None:
        reply, self.reply = self.reply, None
        if reply is not None:
            reply(outcome)

    # -- for its coordinator

    def run_further(self, packed: bytes) -> None:
        assert self.stage is RAN
        self.stage = RUNNING
        self.commands.change(packed)
        self._request.set()

    def prepare(self, placement: Placement | None, is_last: bool) -> None:
        assert self.stage is RAN
        self.stage, self.placement, self.is_last = PREPARING, placement, is_last
        self._request.set()

    def end(self, decision: bool | Failure) -> None:
        """`decision`: whether its step commits, or why that is not known. A step commits without the parts that it has not
        used in the end."""
        if self.stage is PREPARED:
            self.stage = STORING
            self._request.set(decision)
        elif self.stage not in (STORING, ENDED):
            self.is_given_up = True
            self._request.set(Busy(ABORTED))

    # -- for its proposer. These raise a Failure

    def wait_for_request(self, proposer: object) -> None:
        """Tells its replies, and returns when it has more commands, or is PREPARING."""
        if self.is_given_up:
            raise Busy(ABORTED)
        self.stage, self.proposer, self._request = RAN, proposer, Future()
        self.answer(self.commands.news())
        self._request.get()

    def check_replies(self, proposer: object) -> None:
        if self.is_given_up:
            raise Busy(ABORTED)
        if proposer is not self.proposer or not self.commands.are_as_told:
            raise Conflict

    def wait_for_decision(self) -> bool:
        """Its intent is chosen. Returns whether its step commits."""
        assert self.stage is PREPARING
        if self.is_given_up:
            return False
        self.stage, self._request = PREPARED, Future()
        self.answer(HAS_SYNCED_INTENT if self.is_synced else HAS_INTENT)
        return bool(self._request.get())

    def is_forwarded(self) -> bool:
        """So no node passes it on, or runs it again."""
        return True

    def replied(self, index: int, reply: bytes) -> None:
        self._end(CONFIRMED)

    def failed(self, index: int, error: Failure) -> None:
        self._end(error)

    def _end(self, outcome: bytes | Failure) -> None:
        self.stage, self.proposer = ENDED, None
        self.forget(self)
        self.answer(outcome)


class PartStep(WideStep, kw_only=True):
    part: Part
    announcement: Any = None  # gets its key events (R13)

    decides: ClassVar[bool] = True
    is_part: ClassVar[bool] = True

    def run_in(self, drafts: Drafts) -> bytes:
        part = self.part
        part.is_waiting = False
        if part.is_given_up:
            raise Busy(ABORTED)
        is_anew, part.is_anew = part.is_anew, False
        part.commands.run(drafts, self.announcement, is_anew)
        return CONFIRMED
