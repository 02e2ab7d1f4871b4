"""A *hold*: the steps that wait at one node for a key or a group, and those that share its present reservation
(updates/updates.py).

RESERVING ─ granted ─▶ HELD: it reads, and the steps run ─▶ WRITING ─▶ FENCING ─▶ RELEASED ─ steps wait ─▶ RESERVING
                         └─ nothing to write, or it has to begin again ────────────────▲

The hold of a grouped bucket is KEPT instead of RELEASED, until another node wants it or no step comes. Steps that only read a
group are HELD without a grant, if they can *look* (agreement.py).

Invariant (tests/test_house.py): only its own methods change a hold, apart from a few notes, each of which one other file keeps.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from functools import partial
from itertools import filterfalse
from typing import NamedTuple, Protocol, TypeAlias

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.intents import Intent
from ringwise.core.consensus.roll_call import Roll, RollCalls
from ringwise.core.consistency import Level
from ringwise.core.errors import Failure
from ringwise.core.leases.granter import IS_LINEARIZABLE
from ringwise.core.leases.holder import Claim, Reserving
from ringwise.core.operations.group import Outcome, WideStep
from ringwise.core.operations.table import Step
from ringwise.core.peers.messages import NodeId
from ringwise.core.replication.reads.batch import Names
from ringwise.core.replication.routes import Run
from ringwise.core.sink import OWN_COPY, Sink

# Of the steps of one hold: a few milliseconds, and half a frame, because the names of replaced members go twice (B3).
HOLD_PARTS_MAX = 500
HOLD_BYTES_MAX = 128 * 1024
SECOND_READ = 1  # its index
NOTHING, GRANT, PROMISE = range(3)

State = Enum("State", "RESERVING HELD WRITING FENCING KEPT RELEASED")
RESERVING, HELD, WRITING, FENCING, KEPT, RELEASED = State  # faster than the attributes


class Waiting(Struct, eq=False):
    """A step, from its arrival to its outcome."""

    key: bytes
    step: Step
    level: Level
    sink: Sink
    index: int
    arrived_ms: float
    call: Roll | None  # that began after it arrived
    decides: bool  # as its step says, or because it is linearizable
    asked: Level  # by its client, or by a condition. At `linearizable`, it marks the keys that it changes
    outcome: Outcome | Failure = b""  # of its last run
    was_queued: bool = False  # its hold has waited for another holder, so its deadline is later

    def answer(self) -> None:
        """With its outcome. HOT"""
        outcome = self.outcome
        if isinstance(outcome, bytes):
            self.sink.replied(self.index, outcome)
        elif isinstance(outcome, tuple):
            self.sink.updated(self.index, outcome[0], outcome[1])
        else:
            self.sink.failed(self.index, outcome)

    def is_abandoned(self) -> bool:
        """Returns whether the step may write, and its client may have given it up (R22). HOT"""
        return self.sink.is_abandoned(self.index) and not self.step.only_reads

    def refuse(self, failure: Failure) -> None:
        """Its read or its write has failed. A step that was refused stays so."""
        self.sink.failed(self.index, self.outcome if isinstance(self.outcome, Failure) else failure)


class Undecided(NamedTuple):
    """One change of steps that were proposed (R12), and may still be finished or dropped."""

    key: bytes
    rkey: bytes
    before: bytes
    after: bytes
    is_traceable: bool  # False: a plain SET has covered its dots, whether it takes effect or not


# It returns whether the transaction of an intent has committed (transactions/recovery.py).
Resolve: TypeAlias = Callable[[Run, Bucket, Intent], bool]


class Holds(Protocol):
    """Runs the holds (updates/updates.py)."""

    reserving: Reserving
    roll_calls: RollCalls
    resolve: Resolve

    def run(self, key: bytes, step: Step, level: Level, sink: Sink, index: int, bucket: Bucket) -> None: ...
    def is_late(self, slot: int, waiting: Waiting) -> bool: ...
    def note_queued(self, hold: Hold) -> None: ...
    def begin(self, hold: Hold) -> None: ...
    def begin_again(self, hold: Hold) -> None: ...
    def read(self, hold: Hold) -> None: ...
    def apply(self, hold: Hold, found: bytes) -> None: ...
    def run_anew(self, waiting: Waiting, bucket: Bucket) -> None: ...
    def make_linearizable(self, waiting: Waiting, bucket: Bucket, marks: bool = False) -> None: ...
    def release_when_wanted(self, hold: Hold) -> None: ...
    def raise_set(self, held: HeldKey, record: bytes, written: bytes) -> None: ...
    def fence(self, hold: Hold) -> None: ...
    def end(self, hold: Hold) -> None: ...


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
    is_remnant: bool  # after a second read, or in a group: a later write than its record may have been evicted (S7)
    record: bytes  # with which the last run of the steps began
    floor: int  # the least stamp of their writes; 0: they have that of the clock

    def names(self) -> Names:
        """The members that the steps are about; None: all."""
        return None

    def need(self) -> int:
        return OWN_COPY

    def owners_differ(self, index: int) -> None:
        self.differs = True  # type: ignore[misc]  # a subclass has the slot

    def note_second_read(self, asks_all: bool) -> None:
        self.all_answered = asks_all  # type: ignore[misc]

    def note_evicted_write(self) -> None:
        """S7: an owner has evicted a write that another one has missed. No second read could help."""
        self.is_remnant, self.all_answered = True, bool(self.all_answered)  # type: ignore[misc]


class Hold(Claim, HeldKey):
    """The steps of this node on one key or group, and the sink of their read and their write."""

    agree: bool  # the grants have told the checksum of this node's record
    is_doubted: bool  # a grant has told that the write of an earlier holder may still come
    stored_ms: float  # since when it is FENCING or KEPT
    needs: int  # for steps that only read: NOTHING at first, a GRANT after a look has failed, and then a PROMISE
    undecided: Undecided | None  # with `failure`

    __slots__ = (
        "_updates", "agree", "all_answered", "bucket", "differs", "failure", "floor", "is_doubted", "is_remnant", "is_wide",
        "keeps", "key", "may_decide", "needs", "progress", "record", "running", "stamp", "state", "stored_ms", "undecided",
        "vouched", "waiting", "writes", "written",
    )  # fmt: skip

    def __init__(
        self,
        updates: Holds,
        me: NodeId,
        key: bytes,
        slot: int,
        rkey: bytes,
        bucket: Bucket,
        first: Waiting,
        is_wide: bool,
    ) -> None:
        self._updates, self.reserving, self.tries = updates, updates.reserving, 0
        self.is_wide = is_wide  # its steps need more than the key whose name is reserved (R12)
        self.may_decide = first.decides  # one of its steps does, or did
        self.key, self.slot, self.rkey = key, slot, rkey
        self.bucket, self.peer, self.request, self.undecided = bucket, me, None, None
        self.state, self.waiting, self.needs = RESERVING, [first], NOTHING
        self.running: list[Waiting] = []
        self.progress: tuple[bytes, float] | None = None  # while a step waits long: the checksum, and since when

    # -- its steps

    def held(self) -> None:
        """Takes the steps that have the level of the reservation, as many as may share it. HOT"""
        assert self.state is RESERVING
        waiting = self.waiting
        if len(waiting) == 1 and waiting[0].level is self.level:
            self.running, self.waiting = waiting, self.running
        else:
            self._take_steps()
        self.state, self.differs, self.all_answered, self.is_doubted = HELD, False, None, False
        self.stamp = 0  # that a roll call has given
        self.written, self.writes = b"", 0  # the checksum, and how many writes have still to end
        self.failure: Failure | None = None
        self.keeps = False  # the reservation after these steps
        # Whether the acknowledgement of the write has shown that the other owner's grant stood; None until it comes.
        self.vouched: bool | None = None if self.asked == 2 else False
        call = self.running[-1].call if self.running else None
        if call is not None and call.epoch != self.epoch:  # it may have asked other owners
            call = self.running[-1].call = self._updates.roll_calls.join(self.slot, self.level, self.bucket)
        if call is None:
            self._updates.read(self)
        elif call.is_over:
            self._called(call)
        else:
            call.waiting.append(partial(self._called, call))

    def _take_steps(self) -> None:
        waiting, count, parts, size = self.waiting, 0, 0, 0
        for each in waiting:
            its = each.step.parts()
            parts, size = parts + 1 + len(its), size + sum(map(len, its))
            if each.level.code != self.level.code or (count and (parts > HOLD_PARTS_MAX or size > HOLD_BYTES_MAX)):
                break
            count += 1
        self.running, self.waiting = waiting[:count], waiting[count:]

    def keep(self, count: int) -> None:
        """The other steps wait for the next reservation."""
        if count < len(self.running):
            self.running, self.waiting[:0] = self.running[:count], self.running[count:]

    def _called(self, call: Roll) -> None:
        self.stamp = call.stamp
        self._updates.read(self)

    def add(self, waiting: Waiting, is_wide: bool) -> None:
        self.is_wide |= is_wide
        self.may_decide |= waiting.decides
        self.waiting.append(waiting)

    def drop(self, steps: list[Waiting]) -> None:
        """The caller answers them."""
        is_dropped = {*steps}.__contains__
        self.running = [*filterfalse(is_dropped, self.running)]
        self.waiting[:] = filterfalse(is_dropped, self.waiting)

    def widen(self) -> None:
        self.is_wide = True

    def require(self, needs: int) -> None:
        """Steps that only read need at least this in their next run. Later steps begin with nothing."""
        self.needs = max(self.needs, needs) if self.running or self.state is RESERVING else NOTHING

    # -- its states

    def reserve_anew(self) -> None:
        self.state, self.waiting[:0], self.running = RESERVING, self.running, []

    def hold_unread(self, now_ms: float) -> None:
        """It goes on with a kept reservation, whose grants are too old to be a read."""
        self.began_ms, self.told = now_ms, (None,)
        self.held()

    def forgo_grants(self) -> bool:
        """It has chosen its owners, and asks none of them. Returns whether a look at these would be a read."""
        is_read, self.told, self.request = self.is_exact and not self.told, (None,), None
        return is_read

    def change_lane(self, level: Level) -> None:
        self.level = level

    def note_doubt(self) -> None:
        self.is_doubted = True

    def note_remnant(self, is_remnant: bool) -> None:
        self.is_remnant = is_remnant

    def begin_writing(self, checksum: bytes = b"", writes: int = 0) -> None:
        """`checksum` is that of the key with its name, if it is written. It is the sink of so many further `writes`. HOT"""
        self.state, self.written = WRITING, checksum or self.written
        self.writes += writes

    def forget_writing(self, failure: Failure | None) -> None:
        """What it has written were the changes of an earlier holder, and its own steps have not run."""
        self.state, self.written, self.failure = HELD, b"", failure

    def note_outcome(self, failure: Failure | None, undecided: Undecided | None = None) -> None:
        self.failure, self.undecided = failure, undecided

    def begin_fencing(self, now_ms: float) -> None:
        self.state, self.stored_ms = FENCING, now_ms

    def give_up_granter(self) -> None:
        self.vouched = False

    def keep_reservation(self, keeps: bool) -> None:
        self.keeps = keeps

    def stay(self, now_ms: float) -> None:
        self.state, self.stored_ms = KEPT, now_ms

    def release(self) -> None:
        """Nothing was written under this reservation, or the owners know of it."""
        self.state = RELEASED
        self.reserving.release(self)

    def finish(self) -> list[Waiting]:
        """Returns the steps that have run. HOT"""
        running, self.running = self.running, []
        self.state, self.tries, self.needs = RELEASED, 0, NOTHING
        return running

    # -- what the protocols ask and tell

    @property
    def only_looks(self) -> bool:
        """Whether its steps run without a grant, although a majority is up."""
        return bool(self.owners) and not self.asked

    def must_agree(self) -> bool:
        """Whether a step decides, at a level that has a majority. A lone owner has no other holder beside it."""
        return self.is_exact and len(self.owners) != 1 and any(each.decides for each in self.running)

    def marks(self) -> bool:
        return any(each.asked.linearizable for each in self.running)

    def take_ballot(self) -> bytes:
        """The one that has come with its grant, or b"". It is not withdrawn any more."""
        prepare, self.prepare = self.prepare, None
        return b"" if prepare is None else prepare.ballot

    def may_widen(self) -> bool:
        """Whether a step could use other keys of the group."""
        return any(isinstance(each.step, WideStep) for each in self.running)

    def are_grants_alike(self, checksum: bytes | None) -> bool:
        """Whether the others have told this checksum of an ordinary record, even if that is no read for the steps."""
        return checksum not in (None, IS_LINEARIZABLE) and {*self.told} == {None, checksum}

    def names(self) -> Names:
        all_ = [each.step.names() for each in self.running]
        return None if None in all_ else {name for names in all_ for name in names or ()}

    def note_queued(self) -> None:
        self._updates.note_queued(self)

    def begin(self) -> None:
        self._updates.begin(self)

    def read(self) -> None:
        self._updates.read(self)

    def fallback_counted(self, index: int) -> None:
        self.is_wide |= self.may_widen()  # only there a script learns of it
        for each in self.running:
            each.sink.fallback_counted(each.index)

    def most_owners_lack(self, index: int) -> None:
        self.is_remnant = True

    def found(self, index: int, record: bytes) -> None:
        if self.is_wide:
            self._updates.read(self)
        else:
            self._updates.apply(self, record)

    def stored(self, index: int, record: bytes) -> None:
        if self.writes > 1:
            self.writes -= 1
        elif self.vouched and not self.has_lapsed:
            self._updates.end(self)
        else:
            self._updates.fence(self)

    def hides(self, record: bytes, written: bytes) -> None:
        self._updates.raise_set(self, record, written)

    def acknowledged(self, owner: bytes, batch_id: int, term: int) -> None:
        """HOT"""
        if self.vouched is None:
            granter, request_id, granted_term = self.grant
            if owner == granter and batch_id > request_id:
                self.vouched = term == granted_term != 0
                if self.state is FENCING:
                    self._updates.fence(self)

    def failed(self, index: int, error: Failure) -> None:
        if index == SECOND_READ:  # a quorum is enough, so one more owner must not fail the steps
            self.all_answered = False
            self._updates.read(self)
            return
        self.failure = error
        if self.state is WRITING:
            self.stored(index, b"")
        else:
            self._updates.end(self)
