"""Runs the steps on an ordinary key one after another, whichever nodes they come through (R11, B5).

    steps wait for their key ─▶ leases/holder.py: a majority of the owners ─▶ reads/read.py, only if their records differ
        ─▶ each step runs on the record that the one before has left ─▶ writes/write.py: one write to W owners
        ─▶ release, and replies

A node has one hold of a key at a time (consensus/hold.py).
Steps that come meanwhile share the next reservation, so a hot key costs few
writes. The keys of a group have one name and one hold.

That is the way of updates that merge. Steps that *decide*, and those on keys with a hash tag or on linearizable keys, are agreed
instead (R12): by consensus/fast_path.py if they use one key and nothing is unusual, and otherwise by consensus/proposer.py.

Invariant: a step uses only a read that began after it arrived, because a plain SET reserves nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import chain
from math import inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.forming import Forming
from ringwise.core.cluster.ring import HASHTAG
from ringwise.core.consensus.fast_path import KeyAgreements
from ringwise.core.consensus.held_keys import HeldKeys
from ringwise.core.consensus.hold import (
    FENCING,
    GRANT,
    HELD,
    KEPT,
    NOTHING,
    RELEASED,
    RESERVING,
    Hold,
    Resolve,
    Waiting,
)
from ringwise.core.consensus.inquiry import Inquiry
from ringwise.core.consensus.linearizable_keys import LinearizableKeys
from ringwise.core.consensus.proposer import Proposer
from ringwise.core.consensus.short_cut import ShortCut, needs_fiber
from ringwise.core.consistency import EVERYWHERE, LINEARIZABLE, SYNCED, SYNCED_IN_EACH, Level, with_sync
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import CHECKSUM, UNKNOWN
from ringwise.core.errors import (
    Busy,
    Failure,
    NoMajority,
    NotHere,
    Overloaded,
    QuorumNotReached,
    ReadNotAnswered,
    UnknownOutcome,
    as_unknown,
)
from ringwise.core.fibers import current
from ringwise.core.leases.fence import Fence
from ringwise.core.leases.granter import EVICTED, IN_GROUP, IS_LINEARIZABLE, Reservations
from ringwise.core.leases.holder import Prepare, Reserving
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import Drafts, WideStep
from ringwise.core.operations.receipt import StepWithReceipt
from ringwise.core.operations.table import BUNDLE, COMMANDS, DECIDE, HAS_PLACED, MARK, READ_LATEST, Step
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.replication.shown import Shown
from ringwise.core.replication.writes.batch import WriteBatch
from ringwise.core.sink import NullSink, Sink
from ringwise.core.updates.bundling import Bundling
from ringwise.core.updates.hold_timers import KEY_IS_BUSY, HoldTimers

WAITING_MAX = 10_000  # steps on one key or group
KEPT_MS = 20  # without a step. If its node hangs meanwhile, others have to wait for a request timeout
_PASS_LOCKS = frozenset({DECIDE, HAS_PLACED, MARK, READ_LATEST})
_NO_RECORD = frozenset({None, IS_LINEARIZABLE, IN_GROUP})  # in the place of a checksum


class _EmptyStep(WideStep):
    """It opens no key."""

    def run_in(self, drafts: Drafts) -> bytes:
        return b""


class _NoClient(NullSink):
    def replied(self, index: int, reply: bytes) -> None:
        """Nobody waits for an empty step."""


class Updates(NodeProtocol):
    """Runs steps on an owner of their key, or forwards them to one."""

    def __init__(
        self,
        shared: SharedState,
        forming: Forming,
        forwarding: Forwarding,
        linearizable: LinearizableKeys,
        keys: HeldKeys,
        reservations: Reservations,
        resolve: Resolve,
    ) -> None:
        super().__init__(shared)
        self._me = self._peers.me
        self._fibers = shared.fibers
        self.resolve = resolve
        self._forming = forming
        self._forwarding = forwarding
        self._linearizable = linearizable
        self._keys, self._writes, self.roll_calls = keys, keys.writes, keys.roll_calls
        self._reservations, self.raise_set = reservations, keys.racing_sets.raise_set
        self.reserving = Reserving(shared, reservations)
        self._short_cut = ShortCut(shared, self, keys)
        self._bundling = Bundling(shared, forwarding, keys, self.run)
        self._bundled_names = self._bundling.names
        self._agreements = KeyAgreements(shared, self, keys, self._short_cut)
        self._holds: dict[bytes, Hold] = {}  # by the row key of their name
        self._hold_timers = HoldTimers(shared, self._holds, keys.acceptor)
        self._deadlines = self._hold_timers.deadlines
        self._lingering: dict[Hold, None] = {}  # those that are KEPT, or FENCING without a question
        self._timer = self._timers.add(self._end_lingering)

    def run(
        self,
        key: bytes,
        step: Step,
        level: Level,
        sink: Sink,
        index: int,
        bucket: Bucket | None = None,
        arrived_ms: float = 0.0,
    ) -> None:
        """In the default bucket if none is given. The sink gets `updated`, or `replied` for a step of commands. HOT

        `arrived_ms` is given for a step that has waited for a lock.
        """
        bucket = bucket or self._buckets.home
        if self._forming.holds_writes:
            self._forming.wait(partial(self.run, key, step, level, sink, index, bucket), sink, index)
            return
        slot, rkey = bucket.slot_of(key), bucket.heads[len(key)] + key
        name, reserved, is_wide = key, rkey, step.is_several
        if HASHTAG in key or bucket.grouped:
            name, is_wide = bucket.group_of(key), True
            reserved = bucket.row_key(name)
        arrived_ms = arrived_ms or self._now.now_ms
        if self._locked.may_delay_steps and self._waits_for_lock(
            Waiting(key, step, level, sink, index, arrived_ms, None, False, level), reserved, bucket
        ):
            return
        hold, is_owner = self._holds.get(reserved), self._me in self._topology.serving[slot]
        may_be_marked = is_owner and (hold is None or name != key or hold.level.synced)
        record = self._store.find(slot, rkey) if may_be_marked else b""
        if is_synced := is_linearizable(record) if record and not level.synced else level.synced:
            sink = self._shown(step, sink)
        if not is_owner or bucket.dropped:
            self._forwarding.send_step(key, step, level, sink, index, bucket)
        elif hold is not None and len(hold.waiting) >= WAITING_MAX:
            sink.failed(index, Overloaded("key", WAITING_MAX))
        elif record is None and is_synced and self._topology.spans_datacenters:  # its level depends on the mark
            again = partial(self.run, key, step, level, sink, index, bucket, arrived_ms)
            self._loader.load(slot, rkey, again, partial(sink.failed, index))
        else:
            call = self.roll_calls.join(slot, level, bucket) if self.roll_calls.is_on and not is_synced else None
            waiting = Waiting(key, step, level, sink, index, arrived_ms, call, is_synced or step.decides, level)
            if is_synced:
                self.make_linearizable(waiting, bucket)
            elif (
                reserved in self._bundled_names
                and record is not None
                and self._bundling.takes(reserved, rkey, waiting, bucket)
            ):
                return
            if hold is None:
                hold = self._holds[reserved] = Hold(self, self._me, name, slot, reserved, bucket, waiting, is_wide)
                if not self._deadlines.has_new:
                    self._deadlines.note_new()
                if is_wide and step.only_reads:
                    self._try_to_look(hold)
                elif is_wide or waiting.decides:
                    self._reserve(hold)
                else:
                    self.reserving.reserve(hold, level)
            else:
                self._join(hold, waiting, is_wide)

    def _waits_for_lock(self, waiting: Waiting, group: bytes, bucket: Bucket) -> bool:
        """R20: the steps that the holder of a lock may need do not."""
        step, slot = waiting.step, bucket.slot_of(waiting.key)
        if step.name in _PASS_LOCKS:
            return False
        if self._locked.waiting_steps(group) >= WAITING_MAX:
            waiting.refuse(Overloaded("key", WAITING_MAX))
            return True

        def again() -> None:
            if self.is_late(slot, waiting):
                waiting.refuse(Busy(KEY_IS_BUSY))
            else:
                self.run(waiting.key, step, waiting.level, waiting.sink, waiting.index, bucket, waiting.arrived_ms)

        return self._locked.delays_step(slot, group, step.only_reads, again)

    def _shown(self, step: Step, sink: Sink) -> Sink:
        return sink if step.name == COMMANDS or isinstance(sink, Shown) else Shown(sink, self._now)

    def make_linearizable(self, waiting: Waiting, bucket: Bucket, marks: bool = False) -> None:
        """R7: gives a step the level that it needs for a linearizable key. `marks`: or for making its keys so. HOT"""
        waiting.sink, waiting.call, waiting.decides = self._shown(waiting.step, waiting.sink), None, True
        slot, asked = bucket.slot_of(waiting.key), waiting.asked
        waiting.level = with_sync(asked, len(self._topology.owners[slot])) if waiting.step.is_several else SYNCED
        waiting.asked = LINEARIZABLE if marks else asked
        if waiting.asked.linearizable and self._topology.spans_datacenters:
            record = b"" if waiting.step.is_several else self._store.find(slot, bucket.row_key(waiting.key))
            if self._linearizable.is_first_in_each(bucket, record or b""):
                waiting.level = SYNCED_IN_EACH

    def runs_unreserved(self, name: bytes) -> bool:
        return name in self._holds and not self._holds[name].owners

    def has_step_from(self, until_ms: float) -> bool:
        """Whether one that had arrived by then is unanswered."""
        firsts = (each for hold in self._holds.values() for each in (hold.running or hold.waiting)[:1])
        return self._locked.has_waiting or any(each.arrived_ms <= until_ms for each in firsts)

    @property
    def groups(self) -> Iterable[bytes]:
        """Returns the row keys of those on which this node has steps."""
        return self._holds

    def has_step_on(self, group: bytes, until_ms: float) -> bool:
        hold = self._holds.get(group)
        return hold is not None and any(each.arrived_ms <= until_ms for each in chain(hold.running, hold.waiting))

    def _join(self, hold: Hold, waiting: Waiting, is_wide: bool) -> None:
        if type(step := waiting.step) is StepWithReceipt and step.step.name == BUNDLE:
            self._bundling.note_contended(hold.rkey)
        hold.add(waiting, is_wide)
        if not hold.running:
            hold.note_arrival()
            if hold.state is KEPT:
                self._resume(hold)

    def note_queued(self, hold: Hold) -> None:
        self._bundling.note_queued(hold, len(self._holds) - 1)

    def begin(self, hold: Hold) -> None:
        """Begins the next reservation of a key, or this one again."""
        assert hold.state in (RESERVING, RELEASED), "it holds nothing"
        hold.reserve_anew()
        is_owner = self._me in self._topology.serving[hold.slot] and hold.rkey[:BUCKET_BYTES] in self._live
        if hold.waiting and is_owner:
            if hold.is_wide and hold.needs == NOTHING and hold.waiting[0].step.only_reads:
                self._try_to_look(hold)
            else:
                self._reserve(hold)
            return
        del self._holds[hold.rkey]
        for each in hold.waiting:
            self.run_anew(each, hold.bucket)

    def _reserve(self, hold: Hold) -> None:
        """With a prepare, if the first step will be agreed, and is likely to use one key. HOT"""
        first, prepare, phantoms = hold.waiting[0], None, self._keys.acceptor.phantoms
        if phantoms.watches and self._is_kept_back(hold):
            self.reserving.reserve(hold, first.level, only_chooses=True)
            self._timers.after(0, partial(self.begin, hold))
            return
        is_agreed = (first.decides or first.key != hold.key) and not (first.step.is_several or first.step.only_reads)
        if is_agreed and hold.needs == NOTHING and not (hold.bucket.grouped or self._store.waits_for_sync):
            settled = self._keys.acceptor.settled(hold.rkey, EVERYWHERE)
            prepare = Prepare(first.key, hold.bucket.row_key(first.key), settled, first.level.synced)
            if type(first.step) is StepWithReceipt:
                prepare.receipt = hold.bucket.row_key(first.step.receipt_key)
        self.reserving.reserve(hold, first.level, False, prepare)

    def _is_kept_back(self, hold: Hold) -> bool:
        """R17: by a script that lists keys. That may need any decision to end, and must cost no step its deadline."""
        now_ms = self._now.now_ms
        has_time = now_ms - hold.waiting[0].arrived_ms < self._config.request_timeout_ms / 2
        is_needed = any(each.step.name in _PASS_LOCKS for each in hold.waiting)
        return has_time and not is_needed and self._keys.acceptor.phantoms.keeps_back(hold.rkey, now_ms)

    def _try_to_look(self, hold: Hold) -> None:
        """At the end of the turn, when it is known whether all of its steps only read."""

        def go_on() -> None:
            is_calm = is_read and not (self._keys.acceptor.is_open(hold.rkey) or self._keys.is_stale(hold))
            if is_calm and hold.waiting and all(each.step.only_reads for each in hold.waiting):
                hold.held()
            else:
                hold.require(GRANT)
                self.begin(hold)

        self.reserving.reserve(hold, hold.waiting[0].level, only_chooses=True)
        is_read = hold.forgo_grants()
        if is_read:
            self._keys.acceptor.after_log(go_on)
        else:
            go_on()

    def run_anew(self, waiting: Waiting, bucket: Bucket) -> None:
        self.run(waiting.key, waiting.step, waiting.asked, waiting.sink, waiting.index, bucket)

    def begin_again(self, hold: Hold) -> None:
        assert hold.state is HELD, "nothing was written"
        hold.release()
        self.begin(hold)

    def _begin_linearizable(self, hold: Hold) -> None:
        """The key with its name has turned out to be linearizable."""
        for each in (*hold.running, *hold.waiting):
            if each.key == hold.key and not isinstance(each.step, WideStep):
                self.make_linearizable(each, hold.bucket)
        if hold.running[0].level.synced:
            self.begin_again(hold)
        else:
            hold.widen()
            self._widen(hold, is_read=False)

    def read(self, hold: Hold) -> None:
        """The key is reserved: finds its newest record. HOT"""
        local, told = self._store.find(hold.slot, hold.rkey), hold.told
        checksum = self._reservations.checksum(hold.rkey, local)
        hold.agree = agree = told.count(checksum) == len(told) and checksum != UNKNOWN
        if not agree and (checksum == UNKNOWN or UNKNOWN in told):
            hold.note_doubt()
        if not hold.running:  # they are past their deadline
            self.end(hold)
        elif agree and checksum not in _NO_RECORD and not (hold.is_wide or hold.may_decide):
            self.apply(hold, b"", local)
        elif hold.prepare is not None and self._agreements.run(hold, hold.prepare):
            return
        elif checksum == IN_GROUP or IN_GROUP in hold.told or hold.level.synced:
            self._widen(hold, is_read=False)
        elif hold.must_agree() and IS_LINEARIZABLE not in (checksum, *told):
            self._widen(hold, agree and checksum is not None)
        elif agree and checksum not in _NO_RECORD and not hold.is_wide:
            self.apply(hold, b"", local)
        elif hold.is_wide or (hold.may_widen() and not hold.are_grants_alike(checksum)):
            self._widen(hold, agree and checksum is not None)
        elif checksum is None:
            self._loader.load(hold.slot, hold.rkey, partial(self.read, hold), partial(hold.failed, 0))
        elif checksum == IS_LINEARIZABLE or IS_LINEARIZABLE in hold.told:
            self._begin_linearizable(hold)
        elif hold.bucket.evicts and {b"", EVICTED} & {checksum, *told} and self._may_ask_all(hold):
            self._ask_all(hold)  # at once, because a read of fewer would spread an old copy
        else:
            self._keys.ask_owners(hold)

    def _widen(self, hold: Hold, is_read: bool) -> None:
        """Runs the steps, from the first, on the whole group."""
        for each in hold.running:
            each.outcome = b""
        self._fibers.start(Proposer(self, self._keys, self._shared, hold, is_read).run)

    def apply(self, hold: Hold, found: bytes, local: bytes | None = None) -> None:
        """Runs the steps on this node's record, merged with what the other owners have. `local`: that record, if the caller has
        just seen that it is an ordinary one. HOT"""
        assert hold.state is HELD
        slot, rkey, bucket = hold.slot, hold.rkey, hold.bucket
        if (
            hold.has_lapsed
            or (self._topology.epoch != hold.epoch and self._keys.is_stale(hold))
            or (not hold.owners and self._keys.has_regained_majority(hold))
        ):
            self.begin_again(hold)
            return
        if local is None and (local := self._ordinary_record(hold, found)) is None:
            return
        try:
            record = versions.merge(local, found) if found else local
        except PageUnreadable as fault:
            self._recover(hold, fault)
            return
        if bucket.evicts:
            if hold.all_answered is None and not record:
                self._ask_all(hold)
                return
            if record and hold.all_answered is not None and hold.is_remnant:
                record = self._keys.without_remnant(record)
        batch = self._writes.batch_for(slot, rkey, hold.level, False, hold.read, hold, 0, bucket)
        if batch is None:
            return
        draft = self._keys.draft_of(hold, record, found != b"", hold)
        if needs_fiber(hold, record):
            self._fibers.start(self._run_and_write, hold, local, draft, batch, True)
        else:
            self._run_and_write(hold, local, draft, batch, False)

    def _run_and_write(self, hold: Hold, local: bytes, draft: Draft, batch: WriteBatch, is_on_fiber: bool) -> None:
        """HOT"""
        record, fiber = hold.record, current() if is_on_fiber else None
        try:
            if fiber is None:
                after = self._short_cut.run_steps(hold, draft, None)
            else:
                after = self._long_steps.run(hold.slot, self._short_cut.run_steps, hold, draft, fiber)
            if after is None or (fiber is not None and (fiber.waits or fiber.is_long)):
                is_plain = record is local and not hold.differs and hold.all_answered is None
                self._short_cut.give_way(
                    hold, hold.key, record, draft if after is not None and is_plain else None, is_plain
                )
                return
            if draft.evicted_stamp is not None:
                after = self._keys.with_tombstone(draft)
            if after is not record:
                self._writes.batches.add(batch, hold.slot, hold.rkey, local, after, hold, 0)
                hold.begin_writing(after[CHECKSUM], 1)
            else:
                hold.begin_writing()
        except PageUnreadable as fault:
            self._recover(hold, fault)
            return
        if after is record or type(record) is not bytes:
            self._confirm(hold, record, after)

    def _recover(self, hold: Hold, fault: PageUnreadable) -> None:
        """S4: none of the steps has had an effect."""
        for each in hold.running:
            each.outcome = b""
        self._loader.recover(fault, partial(self.begin_again, hold), partial(hold.failed, 0))

    def _ordinary_record(self, hold: Hold, found: bytes) -> bytes | None:
        """That of this node; None if the hold goes on in another way."""
        if (local := self._store.find(hold.slot, hold.rkey)) is None:
            again = partial(self.apply, hold, found)
            self._loader.load(hold.slot, hold.rkey, again, partial(hold.failed, 0))
        elif is_linearizable(local) or is_linearizable(found):
            self._begin_linearizable(hold)
            return None
        return local

    def _may_ask_all(self, hold: Hold) -> bool:
        """Whether a read of all owners nearby is one at the level of the hold, and has not been tried."""
        return hold.all_answered is None and None not in hold.told and self._topology.distant.isdisjoint(hold.owners)

    def _ask_all(self, hold: Hold) -> None:
        """S7: the owners that were read may only have evicted the key, or its last change."""
        hold.note_remnant(self._keys.has_lost_last_write(hold))
        if hold.may_widen():
            self._widen(hold, is_read=True)
        else:
            self._keys.ask_owners(hold, again=True)

    def _confirm(self, hold: Hold, record: bytes, after: bytes) -> None:
        """R2: W owners must have what the replies rest on. A write has all of a small record, but only the changes of a large
        one."""
        if record and self._keys.is_on_too_few(hold) and ((names := hold.names()) is not None or after is record):
            hold.begin_writing(writes=1)
            self._writes.confirm(hold.key, after, hold.level, hold, 0, hold.bucket, names)
        elif not hold.writes:
            self.end(hold)

    def fence(self, hold: Hold) -> None:
        """Its writes have ended. It ends, too, when it is known whether another update of the key has run beside it."""
        is_safe = (hold.vouched or len(hold.owners) == 1) and not hold.has_lapsed
        if is_safe or hold.failure is not None or not (hold.is_exact and hold.written):
            self.end(hold)
            return
        hold.begin_fencing(self._now.now_ms)
        if hold.vouched is not None:
            Fence(self._keys.polls, hold, self._reservations, hold.written, partial(self._fenced, hold))
        else:
            self._linger(hold)

    def _fenced(self, hold: Hold, failure: Failure | None) -> None:
        hold.note_outcome(failure)
        self.end(hold)

    def end(self, hold: Hold) -> None:
        """Releases the key, and answers the steps. HOT"""
        running, failure = hold.finish(), hold.failure
        keeps = hold.keeps and failure is None
        if not keeps:  # an owner that has acknowledged the write needs its checksum only to end a doubt
            self.reserving.release(hold, b"" if hold.vouched and hold.agree and failure is None else hold.written)
        if failure is None:
            for each in running:
                if type(reply := each.outcome) is bytes:  # as in `answer`, whose call takes half a percent of an INCR
                    each.sink.replied(each.index, reply)
                else:
                    each.answer()
        else:
            self._fail(hold, running, as_unknown(failure) if hold.written else failure)
        if keeps:
            self._keep(hold)
        elif hold.waiting:
            self.begin(hold)
        else:
            del self._holds[hold.rkey]

    # -- the reservation of a grouped bucket is kept while no other node wants it (R12)

    def _keep(self, hold: Hold) -> None:
        hold.stay(self._now.now_ms)
        if not hold.keeps:
            self.wanted(hold.rkey)
        elif hold.waiting:
            self._resume(hold)
        else:
            self._linger(hold)

    def _resume(self, hold: Hold) -> None:
        """At the end of the turn, so that all steps of the turn share the reservation."""

        def go_on() -> None:
            if hold.keeps and not hold.has_lapsed and hold.waiting and hold.waiting[0].level.code == hold.level.code:
                hold.hold_unread(self._now.now_ms)
            else:
                self.reserving.release(hold)
                self.begin(hold)

        hold.reserve_anew()
        self._keys.acceptor.after_log(go_on)

    def release_when_wanted(self, hold: Hold) -> None:
        self._reservations.when_wanted(self._me, hold.slot, hold.rkey, partial(self.wanted, hold.rkey))

    def wanted(self, name: bytes) -> None:
        if (hold := self._holds.get(name)) is not None:
            hold.keep_reservation(False)
            if hold.state is KEPT:
                hold.release()
                self.begin(hold)

    def finish(self, key: bytes, level: Level, bucket: Bucket) -> None:
        """Runs an empty step, which first finishes the changes that are pending in the group of the key."""
        self.run(key, _EmptyStep(READ_LATEST, (), key, is_several=True), level, _NoClient(), 0, bucket)

    def _fail(self, hold: Hold, steps: list[Waiting], failure: Failure) -> None:
        """The read or the write has failed."""
        if hold.level.synced and type(failure) in (QuorumNotReached, ReadNotAnswered):
            assert isinstance(failure, QuorumNotReached)
            failure = NoMajority(failure.needed, failure.acknowledged)
        if type(failure) is UnknownOutcome:
            Inquiry(self._shared, self, self._keys, hold, steps, failure).begin()
        elif type(failure) is NotHere:  # V4: this owner is far behind, whatever the steps have found in its record
            for each in steps:
                if each.sink.is_forwarded():
                    each.sink.failed(each.index, failure)
                else:
                    self._forwarding.send_step(each.key, each.step, each.asked, each.sink, each.index, hold.bucket)
        else:
            for each in steps:
                each.refuse(failure)
        hold.note_outcome(None)

    def _linger(self, hold: Hold) -> None:
        self._lingering[hold] = None
        if not self._timer.is_set:
            self._timer.after(KEPT_MS)

    def _end_lingering(self) -> float:
        """Releases a kept reservation that no step has used, and asks other owners in the place of a slow granter."""
        now_ms, holds, self._lingering = self._now.now_ms, self._lingering, {}
        due_ms = now_ms + KEPT_MS
        for hold in holds:
            if hold.state is not KEPT and not (hold.state is FENCING and hold.vouched is None):
                continue
            if now_ms < (end_ms := hold.stored_ms + (KEPT_MS if hold.state is KEPT else self._hedge_ms(hold.owners))):
                self._lingering[hold], due_ms = None, min(due_ms, end_ms)
            elif hold.state is KEPT:
                self.wanted(hold.rkey)
            else:
                hold.give_up_granter()
                self.fence(hold)
        return due_ms if self._lingering else inf

    def is_late(self, slot: int, waiting: Waiting) -> bool:
        return self._hold_timers.is_late(slot, waiting)
