"""The steps that wait at one node for a key, or for a group of keys (R11). updates/leaseholder.py serves the queues.

    waiting ─ the lease is granted ─▶ running: they share one attempt ─▶ answered
       ▲                                 │
       └──── the attempt begins again ◀──┘

Invariant: only its own methods change a queue.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import filterfalse
from math import inf
from operator import attrgetter
from typing import NamedTuple, TypeAlias

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.write_barrier import WriteBarrier
from ringwise.core.consistency import Level
from ringwise.core.errors import Failure
from ringwise.core.leases.acquirer import Lease
from ringwise.core.operations.group import Outcome, WideStep
from ringwise.core.operations.table import Step
from ringwise.core.replication.reads.batch import Names
from ringwise.core.sink import Sink

# These limit the steps of one attempt to a few milliseconds, and to half a frame: the names of replaced members go twice (B3).
ATTEMPT_PARTS_MAX = 500
ATTEMPT_BYTES_MAX = 128 * 1024
NOTHING, GRANT, PROMISE = range(3)  # This is what steps that only read need from the owners.


_decides = attrgetter("decides")
_is_asked_linearizable = attrgetter("asked.linearizable")


class Waiting(Struct, eq=False):
    """A step in a `KeyQueue`, with its level, its sink and, once it has run, its outcome."""

    key: bytes
    step: Step
    level: Level
    sink: Sink
    index: int
    arrived_ms: float
    barrier: WriteBarrier | None  # This write barrier began after the step arrived.
    decides: bool  # It is a deciding step, or is linearizable.
    asked: Level  # The client or a condition has asked for this level. At `linearizable`, changed keys become linearizable.
    outcome: Outcome | Failure = b""  # the outcome of the step's last run
    was_queued: bool = False  # It has waited for another leaseholder, so its deadline is later.

    def answer(self) -> None:
        """Gives the step's outcome to its sink."""
        # hot path
        outcome = self.outcome
        if isinstance(outcome, bytes):
            self.sink.replied(self.index, outcome)
        elif isinstance(outcome, tuple):
            self.sink.updated(self.index, outcome[0], outcome[1])
        else:
            self.sink.failed(self.index, outcome)

    def is_abandoned(self) -> bool:
        """Returns whether the step must not run, because it could write and its client may have given up on it (R22)."""
        # hot path
        return self.sink.is_abandoned(self.index) and not self.step.only_reads

    def refuse(self, failure: Failure) -> None:
        """Reports `failure` to the sink, or the step's own error if it has one."""
        self.sink.failed(self.index, self.outcome if isinstance(self.outcome, Failure) else failure)


class Undecided(NamedTuple):
    """A change that steps have proposed (R12), with an unknown outcome: another leaseholder may still finish or drop it."""

    key: bytes
    row_key: bytes
    before: bytes
    after: bytes
    # Its dots show whether it has taken effect. They do not once a plain SET has covered them, which it does either way.
    is_traceable: bool


class Ending(Struct, frozen=True):
    """The result of an attempt as a whole, such as a failure or the need to run again. Each step keeps its own outcome."""

    failure: Failure | None = None
    written: bytes = b""  # This is the new checksum of the key that gives the lease its name, if that was written.
    undecided: Undecided | None = None  # This comes with an unknown outcome.
    needs_fence: bool = False  # The owners have not agreed on the write, so it counts only if the lease has lasted.
    runs_again: bool = False  # The steps have had no effect, and need a new lease.


DONE = Ending()
AGAIN = Ending(runs_again=True)

End: TypeAlias = Callable[[Ending], None]


class KeyQueue(Struct, eq=False):
    """The steps that this node has to run on one key or group."""

    key: bytes  # For a group, this is its name.
    slot: int
    row_key: bytes
    bucket: Bucket
    lease: Lease
    waiting: list[Waiting]
    is_wide: bool  # The steps need more than the key that gives the lease its name (R12).
    may_decide: bool  # One of the steps decides, or did.
    has_scripts: bool  # One of the steps could use other keys of the group, or did.
    running: list[Waiting] = []
    needs: int = NOTHING  # It becomes GRANT after a read-only check has failed, and then PROMISE.
    # While a step waits long, this is the key's checksum, and the time of its last change.
    progress: tuple[bytes, float] | None = None

    def add(self, waiting: Waiting, is_wide: bool) -> None:
        self.is_wide |= is_wide
        self.may_decide |= waiting.decides
        self.has_scripts |= isinstance(waiting.step, WideStep)
        self.waiting.append(waiting)

    def start(self, level: Level) -> None:
        """Moves steps from the front of `waiting` to `running`, while they have this level and fit into one attempt."""
        # hot path
        waiting = self.waiting
        if level.synced:
            self.may_decide = True
        if len(waiting) == 1 and waiting[0].level is level:
            self.running, self.waiting = waiting, self.running
            return
        count = parts = size = 0
        for each in waiting:
            its_parts = each.step.parts()
            parts += 1 + len(its_parts)
            size += sum(map(len, its_parts))
            is_full = count and (parts > ATTEMPT_PARTS_MAX or size > ATTEMPT_BYTES_MAX)
            if is_full or each.level.code != level.code:
                break
            count += 1
        self.running = waiting[:count]
        self.waiting = waiting[count:]

    def keep(self, count: int) -> None:
        """Leaves the first `count` steps in `running`, and moves the others back to the front of `waiting`."""
        if count < len(self.running):
            self.waiting[:0] = self.running[count:]
            self.running = self.running[:count]

    def drop(self, steps: list[Waiting]) -> None:
        """Removes these steps from the queue, whether they run or wait. The caller has to answer them."""
        is_dropped = {*steps}.__contains__
        self.running = [*filterfalse(is_dropped, self.running)]
        self.waiting[:] = filterfalse(is_dropped, self.waiting)

    def finish(self) -> list[Waiting]:
        """Removes the steps that have run, and returns them."""
        # hot path
        running = self.running
        self.running = []
        self.needs = NOTHING
        return running

    def forget_outcomes(self) -> None:
        """Clears the outcomes of the running steps, after a run that has had no effect."""
        for each in self.running:
            each.outcome = b""

    def widen(self) -> None:
        """Notes that the steps use several keys of their group, and not just a single key."""
        self.is_wide = True

    def require(self, needs: int) -> None:
        self.needs = max(self.needs, needs)

    def require_again(self, needs: int) -> None:
        """Notes what the running steps must get from the owners on their next try, even if they only read: a GRANT of the
        lease, or a Paxos PROMISE. The greater need stays. If no step is running, the need is reset to NOTHING.
        """
        self.needs = max(self.needs, needs) if self.running else NOTHING

    def note_fallback(self) -> None:
        """Tells the sinks of the running steps that a fallback node has counted towards the quorum.

        If a script is among the steps, they will run in a `Proposer`, because only that can pass this fact to a script.
        """
        self.is_wide |= self.may_widen()
        for each in self.running:
            each.sink.fallback_counted(each.index)

    def note_checksum(self, checksum: bytes, now_ms: float) -> float:
        """Notes the key's present checksum, and returns when it was last seen to change, or minus infinity if never."""
        last, changed_ms = self.progress or (checksum, -inf)
        if checksum != last:
            changed_ms = now_ms
        self.progress = checksum, changed_ms
        return changed_ms

    def forget_progress(self) -> None:
        self.progress = None

    # -- what the running steps need

    def must_agree(self) -> bool:
        """Returns whether the running steps need Paxos. They do if one is a deciding step, their level reads and writes a
        majority, and this node is not a majority by itself.
        """
        lease = self.lease
        return lease.is_exact and len(lease.owners) != 1 and True in map(_decides, self.running)

    def makes_linearizable(self) -> bool:
        """Returns whether any running step makes the keys that it changes linearizable, because it has asked for that level."""
        return True in map(_is_asked_linearizable, self.running)

    def may_widen(self) -> bool:
        """Returns whether any running step, such as a script, could use other keys of the group."""
        return any(isinstance(each.step, WideStep) for each in self.running)

    def names(self) -> Names:
        """Returns the names of the members of a collection that the running steps use, or None if they may use all."""
        of_each = [each.step.names() for each in self.running]
        return None if None in of_each else {name for names in of_each for name in names or ()}
