"""The steps that wait at one node for a key or a group, and those that have their turn (updates.py)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.coordinator.read_batch import Names
from ringwise.core.coordinator.reserving import Claim, Reserving
from ringwise.core.errors import Failure
from ringwise.core.operations.group import WideStep
from ringwise.core.operations.table import Step
from ringwise.core.peers.messages import NodeId
from ringwise.core.replica.reservations import IN_REGISTER
from ringwise.core.sink import Sink

# Of the steps of one turn: a few milliseconds, and half a frame, because the names of replaced members go twice (B3).
TURN_PARTS_MAX = 500
TURN_BYTES_MAX = 128 * 1024
SECOND_READ = 1  # its index

Waiting: TypeAlias = tuple[Step, Level, Sink, int, float]  # with the index for the sink, and the time of arrival


class Turns(Protocol):
    """Takes the turns (updates.py)."""

    reserving: Reserving

    def begin(self, turn: Turn) -> None: ...
    def begin_again(self, turn: Turn) -> None: ...
    def read(self, turn: Turn) -> None: ...
    def apply(self, turn: Turn, found: bytes) -> None: ...
    def run_anew(self, turn: Turn, waiting: Waiting, in_register: bool) -> None: ...
    def rest(self, go_on: Callable[[], None]) -> None: ...
    def put_off(self, turn: Turn) -> None: ...
    def end(self, turn: Turn) -> None: ...


class HeldKey(Sink):
    """A key that this node has reserved, and the sink of its read and its write."""

    __slots__ = ()

    key: bytes
    slot: int
    rkey: bytes
    bucket: Bucket
    level: Level
    differs: bool  # fewer than R owners have all of the record
    all_answered: bool | None  # in the second read, if there was one (S7)

    def names(self) -> Names:
        """The members that the steps are about; None: all."""
        return None

    def owners_differ(self, index: int) -> None:
        self.differs = True  # type: ignore[misc]  # a subclass has the slot


class Turn(Claim, HeldKey):
    """The steps of this node on one key or group, and the sink of their read and their write."""

    __slots__ = (
        "_updates", "all_answered", "bucket", "differs", "failure", "is_wide", "key", "outcomes", "running", "waiting", "writes",
        "written",
    )  # fmt: skip

    def __init__(
        self, updates: Turns, me: NodeId, key: bytes, slot: int, rkey: bytes, bucket: Bucket, waiting: list[Waiting]
    ) -> None:
        self._updates, self.reserving, self.tries = updates, updates.reserving, 0
        self.is_wide = False  # its steps need more than the key whose name is reserved (R12)
        self.key, self.slot, self.rkey, self.bucket = key, slot, rkey, bucket
        self.peer, self.waiting, self.request = me, waiting, None
        self.running: list[Waiting] = []

    def take_steps(self) -> None:
        """Those that wait and have the level of the reservation, as many as one turn may have."""
        waiting = self.waiting
        if len(waiting) == 1 and waiting[0][1] is self.level:
            self.running, self.waiting = waiting, []
        else:
            count = parts = size = 0
            for step, level, _, _, _ in waiting:
                its = step.parts()
                parts, size = parts + 1 + len(its), size + sum(map(len, its))
                if level.code != self.level.code or (count and (parts > TURN_PARTS_MAX or size > TURN_BYTES_MAX)):
                    break
                count += 1
            self.running, self.waiting = waiting[:count], waiting[count:]
        self.outcomes: list[bytes | tuple[bytes, bytes] | Failure] = []
        self.differs, self.all_answered = False, None
        self.written, self.writes = b"", 0  # the checksum, and how many writes have still to end
        self.failure: Failure | None = None

    def may_widen(self) -> bool:
        """Whether a step could use other keys of the group."""
        return any(isinstance(step, WideStep) for step, _, _, _, _ in self.running)

    def are_grants_alike(self, checksum: bytes | None) -> bool:
        """Whether the others have told this checksum of an ordinary record, even if that is no read for the steps."""
        return checksum not in (None, IN_REGISTER) and {*self.told} == {None, checksum}

    def names(self) -> Names:
        each = [step.names() for step, _, _, _, _ in self.running]
        return None if None in each else {name for names in each for name in names or ()}

    def begin(self) -> None:
        self._updates.begin(self)

    def held(self) -> None:
        self._updates.read(self)

    def fallback_counted(self, index: int) -> None:
        self.is_wide |= self.may_widen()  # only there a script learns of it
        for _, _, sink, number, _ in self.running:
            sink.fallback_counted(number)

    def found(self, index: int, record: bytes) -> None:
        if self.is_wide:
            self._updates.read(self)
        else:
            self._updates.apply(self, record)

    def stored(self, index: int, record: bytes) -> None:
        self.writes -= 1
        if self.writes <= 0:
            self._updates.end(self)

    def failed(self, index: int, error: Failure) -> None:
        if index == SECOND_READ:  # the first one had its quorum, so one more owner must not fail the steps
            self.all_answered = False
            self.found(index, b"")
        else:
            self.failure = error
            self.stored(index, b"")
