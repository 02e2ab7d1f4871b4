"""The proposer of the steps on a group of keys (R12), from its reservation to its write. It is a fiber.

    the steps run on this node's copies ─▶ prepare: the owners compare the used keys ─ equal ─▶ accept ─▶ one write
                       ▲                                    │
                       └── one differs, and is read ◀───────┘

So a step needs one comparison, however it finds its keys. If the owners have changes of an earlier holder pending, these take the
place of the steps, which then begin again. Without an agreement (agreement.py), as in a minority at `quorum`, each key is read.

`Proposer._propose` is the protocol. read_set.py runs the steps and reads their keys, and write_set.py stores their changes.
"""

from __future__ import annotations

from functools import partial
from math import inf
from operator import attrgetter

from ringwise.core.consensus.agreement import Agreement, Promise
from ringwise.core.consensus.held_keys import HeldKeys
from ringwise.core.consensus.hold import GRANT, PROMISE, WRITING, Hold, Holds, Waiting
from ringwise.core.consensus.intents import intent_in
from ringwise.core.consensus.read_set import ReadSet, Survey
from ringwise.core.consensus.step_records import first_expiry_ms
from ringwise.core.consensus.used_key import UsedKey
from ringwise.core.consensus.write_set import WriteSet
from ringwise.core.consistency import LOCAL, LOCAL_STRONG, STRONG
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.errors import Busy, Cause, Failure, UnknownOutcome, as_unknown
from ringwise.core.fibers import Future, Work, current, wait
from ringwise.core.leases.granter import IN_GROUP
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.table import DECIDE, HAS_PLACED
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.messages import NodeId
from ringwise.core.slices import PACED_AT_ONCE

ROUNDS_SHARE = 0.75  # of a request timeout. Afterwards, no further keys are read
CHANGES_BEFORE_LOCK = 3  # When its keys have changed so often under a run, plain SETs have to wait (R20).
# A proposer gives up after so many rounds under its lock, if it has also had the lock for a request timeout.
LOCKED_ROUNDS_MAX = 8
KEEPS_CHANGING = "the keys of the transaction have kept changing, nothing was done; try again"
NOT_FINISHED = "an earlier transaction on these keys could not be finished, nothing else was done; try again"
LONG_RUNS_MAX = 10  # no deadline ends a long step, and plain SETs could make it begin again for ever
TOO_OFTEN = f"the transaction has had to begin again {LONG_RUNS_MAX} times, nothing was done; try again"
TOO_SLOW = "the transaction has not found all its keys while they were reserved, nothing was done; try again"
NOT_DECIDED = "an earlier transaction on these keys waits for the owners of its decision, nothing was done; try again"
NO_CHANGES = encode_chunk([], [], [], [])  # in the place of pending ones that are dropped
_name_of_step = attrgetter("step.name")


class _LeaseLost(Busy):
    """The steps need another reservation. Nothing has happened, and no client hears of it."""


class Proposer:
    """For the steps of a hold whose group is reserved. `is_read`: the grants were a read of the key with its name."""

    _agreement: Agreement | None = None
    _answer: Future  # of the owners, to the last prepare or accept
    _writes: WriteSet | None = None  # once it is proposed
    _found = b""  # pending changes as the owners have told them, even if they are dropped
    _rounds = _long_runs = _changes = 0
    _unlock: Work | None = None  # It is set while plain SETs wait.
    _gives_up_ms = inf

    def __init__(self, holds: Holds, keys: HeldKeys, shared: SharedState, hold: Hold, is_read: bool) -> None:
        self._holds, self._keys, self._shared, self._hold = holds, keys, shared, hold
        self.reads = ReadSet(holds, keys, shared, hold, is_read, self._promise_before_scan)
        hold.note_remnant(hold.bucket.evicts and keys.has_lost_last_write(hold))  # before any read repair

    def run(self) -> None:
        """Until its steps are answered, or wait for the next reservation."""
        hold = self._hold
        try:
            try:
                self._propose()
            except PageUnreadable as fault:  # S4: none of the steps has had an effect
                self._shared.loader.wait_for_repair(fault)
                raise _LeaseLost from None
        except _LeaseLost:
            self._let_go()
            hold.require(GRANT if hold.only_looks else PROMISE)
            self._holds.begin_again(hold)
            return
        except Failure as failure:
            undecided = self._writes.undecided() if self._writes and isinstance(failure, UnknownOutcome) else None
            hold.note_outcome((as_unknown(failure) if self._has_changes else failure).with_traceback(None), undecided)
        self._end()

    def _propose(self) -> None:
        reads = self.reads
        if not reads.is_outdated:  # a short cut has run the steps
            reads.note_expiries()
        while True:
            survey = self._run_and_prepare()
            if self._agreement is not None and self._agreement.is_look:
                return
            if self._may_go_on(survey) and (writes := self._write_set(survey)) is not None:
                break
        self._writes, agreement = writes, self._agreement
        if agreement is None or not (writes.chunk or (agreement.has_doubt and agreement.may_accept)):
            writes.store(b"")
            return
        writes.store_chosen(self._accept(agreement, writes))

    # -- run and prepare

    def _run_and_prepare(self) -> Survey:
        """Until the outcomes of the steps rest on what a majority has."""
        reads, is_just_confirmed = self.reads, False
        while True:
            if reads.is_outdated:
                self._run(reads.run_steps)
                is_just_confirmed = False
            survey = reads.survey(self._agreement is not None)
            self._check_lease()
            is_final = is_just_confirmed and not (survey.unread or survey.writes)  # whatever SETs have come since
            is_just_confirmed = False
            if self._agreement is not None and self._agreement.is_look:
                if not (is_final and survey.is_same):
                    raise _LeaseLost
                return survey
            if reads.is_outdated or not (is_final or survey.is_same):
                reads.outdate(runs_fewer=survey.waits != current().waits)
            elif self._may_be_torn(survey):
                if survey.has_changed:
                    self._note_change()
                is_just_confirmed = self._prepare(survey.used, survey.writes)
            elif self._needs_promise(survey):
                is_just_confirmed = self._prepare(survey.uncompared, survey.writes)
            elif survey.unread:
                if self._begin_round(is_counted=self._agreement is None):
                    reads.fetch(survey.unread)
            elif survey.lone:
                reads.share(survey.lone)
            else:
                return survey

    def _run(self, steps: Work) -> None:
        if self._long_runs >= LONG_RUNS_MAX:
            raise Busy(TOO_OFTEN)
        self._shared.long_steps.run(self._hold.slot, steps)
        self._long_runs += current().is_long
        if self.reads.failure is not None:
            raise self.reads.failure

    def _check_lease(self) -> None:
        reads, hold = self.reads, self._hold
        is_of_no_use = not (hold.running or reads.pending or reads.ends_other_lane) and hold.waiting
        if is_of_no_use or self._keys.is_stale(hold) or (reads.is_sloppy and self._agreement is not None):
            raise _LeaseLost
        if hold.has_lapsed and self._agreement is None:  # the fence would stop its write
            raise _LeaseLost
        if not hold.owners and self._keys.has_regained_majority(hold):
            raise _LeaseLost

    def _may_be_torn(self, survey: Survey) -> bool:
        """Whether the run may have seen a plain SET of one key, and missed an earlier one of another. It has not, if the owners
        have compared all its records together."""
        if self._agreement is None or len(survey.used) < 2 or self._hold.bucket.grouped or self.reads.pending:
            return False
        return bool(survey.uncompared) or (survey.has_changed and not survey.unread)

    def _note_change(self) -> None:
        """Keys that are set again and again would never pass a comparison together, unless the SETs wait."""
        hold, now = self._hold, self._shared.now
        self._changes += 1
        is_time_short = self._long_runs > 1 or self._keys.share_used(hold) > ROUNDS_SHARE / 2
        if self._unlock is None and (self._changes >= CHANGES_BEFORE_LOCK or is_time_short):
            self._unlock, self._rounds, self._long_runs = self._keys.delay_sets(hold.slot, hold.rkey), 0, 0
            self._gives_up_ms = now.now_ms + self._shared.config.request_timeout_ms * now.slowness

    def _let_sets_pass(self) -> None:
        if self._unlock is not None:
            self._unlock()
            self._unlock, self._gives_up_ms = None, inf

    def _needs_promise(self, survey: Survey) -> bool:
        """An update of the key that has the name of the group is only fenced (R11), unless it decides, or a step is open."""
        reads, hold, agreement, used = self.reads, self._hold, self._agreement, survey.used
        if agreement is None:
            if hold.only_looks or reads.ends_other_lane:
                return hold.is_exact
            is_group = any(hold.bucket.grouped or each.key != hold.key for each in used)
            is_open = IN_GROUP in hold.told or self._keys.acceptor.is_open(hold.rkey)
            return hold.is_exact and (is_group or is_open or (bool(used) and hold.must_agree()))
        if survey.uncompared or survey.unread:
            return bool(survey.uncompared)
        return not (agreement.may_change if survey.writes else reads.is_confirmed)

    def _begin_round(self, is_counted: bool) -> bool:
        """False if the steps that still look for their keys were refused, and the others have to run again."""
        hold, self._rounds = self._hold, self._rounds + is_counted
        if self._rounds > LOCKED_ROUNDS_MAX and self._shared.now.now_ms > self._gives_up_ms:
            raise Busy(KEEPS_CHANGING)
        if not (is_counted and self._rounds > 2 and self._keys.share_used(hold) > ROUNDS_SHARE):
            return True
        late = self.reads.unsure_steps or hold.running
        hold.drop(late)
        for each in late:
            each.sink.failed(each.index, Busy(TOO_SLOW))
        self.reads.outdate()
        return False

    def _prepare(self, compared: list[UsedKey], writes: bool, may_look: bool = True) -> bool:
        """Returns whether a majority has just kept its promise."""
        reads, hold = self.reads, self._hold
        if not self._begin_round(is_counted=bool(compared)):
            return False
        looks = may_look and self._agreement is None and not writes and self._may_look(compared)
        if hold.only_looks and not looks:
            raise _LeaseLost
        agreement, self._answer = self._agreement or self._new_agreement(), Future()
        rkeys, checksums = [each.rkey for each in compared], [each.record[:CHECKSUM_BYTES] for each in compared]
        if looks:
            agreement.look(rkeys, checksums)
        elif (
            (asked := hold.prepare)
            and rkeys == [asked.rkey]
            and self._keys.is_promised(hold, asked, compared[0].record)
        ):
            agreement.prepare(rkeys, checksums, False, promised_by=asked.peer)
        else:
            agreement.prepare(rkeys, checksums, not writes)
        promise: Promise = self._answer.get()
        reads.note_compared(compared, promise.unread)
        if promise.pending and promise.pending != self._found:
            self._found = promise.pending
            reads.take_pending(promise.pending)
            self._drop_if_aborted(promise.pending)
        elif promise.is_crossed and not (reads.pending or reads.ends_other_lane):
            self._end_other_lane(agreement)
        return True

    def _new_agreement(self) -> Agreement:
        hold, acceptor, scope = self._hold, self._keys.acceptor, self._hold.level.read_scope
        scope = scope if self.reads.ends_other_lane else acceptor.scope_at(hold.slot, scope)
        self._agreement = Agreement(self._shared, self._keys.polls, acceptor, hold, scope, self)
        self.reads.forget_reads()  # a read counts only after the promise
        if hold.bucket.grouped and hold.asked:
            hold.keep_reservation(True)
            self._holds.release_when_wanted(hold)
        return self._agreement

    def _may_look(self, used: list[UsedKey]) -> bool:
        """Whether a look could be enough for steps that have changed nothing. Only a ballot keeps a late placement (R17)
        from taking effect."""
        reads = self.reads
        if HAS_PLACED in map(_name_of_step, self._hold.running):
            return False
        if reads.ends_other_lane or reads.unstaged or not self._keys.may_look(self._hold):
            return False
        return not any(
            each.others or each.may_be_evicted or first_expiry_ms(lifetime(each.record)) <= reads.wall_ms
            for each in used
        )

    def _promise_before_scan(self) -> None:
        """A late holder could otherwise make a key behind the scan."""
        if self._agreement is None and self._hold.is_exact:
            self._prepare([], writes=False, may_look=False)

    # -- what earlier holders have left

    def _drop_if_aborted(self, pending: bytes) -> None:
        """R17: the holder of an intent has lost the reservation, so nobody waits for its coordinator."""
        if (intent := intent_in(pending)) is None:
            return
        try:
            if not self._holds.resolve(self._holds.run, self._hold.bucket, intent):
                self.reads.pending = NO_CHANGES
        except Failure:
            raise Busy(NOT_DECIDED, Cause.UNDECIDED) from None

    def _end_other_lane(self, agreement: Agreement) -> None:
        """Only a majority of that lane can finish or drop its step. Without one, the steps at a sloppy level go on, and merge."""
        hold, level = self._hold, STRONG if agreement.scope == LOCAL else LOCAL_STRONG
        if agreement.is_majority_up(level.read_scope):
            agreement.end(is_stored=False)
            hold.change_lane(level)
            self._agreement, self._rounds = None, 0
            self.reads.turn_to_other_lane()
        elif not hold.level.sloppy:
            raise Busy(NOT_FINISHED)

    # -- accept

    def _may_go_on(self, survey: Survey) -> bool:
        """False if it has had to wait for a large copy (V11) or a backup (S8), so that the survey is old."""
        reads, hold, pause = self.reads, self._hold, self._keys.pause
        if reads.pending and reads.lacking:
            # If no owner has the copy, none has stored the changes, or ever can. Else they wait for that owner.
            if not wait(partial(self._keys.copying.ask_if_lost, hold.slot, *reads.lacking.popitem())):
                raise Busy(NOT_FINISHED)
            reads.pending = NO_CHANGES
            reads.outdate()
        elif reads.unstaged and not (survey.writes or reads.unstaged.is_first) and len(reads.outcomes) == 1:
            wait(partial(reads.unstaged.stage, hold.level))
            reads.outdate()
        elif not survey.writes or (pause.is_on and any(each.step.name == DECIDE for each in hold.running)):
            return True  # a backup waits for the parts that wait for a decision
        elif pause.is_on:
            self._let_sets_pass()
            wait(partial(pause.after_end, self, hold.slot))
            reads.note_expiries()
        else:
            pause.enter(self)
            return True
        return False

    def _write_set(self, survey: Survey) -> WriteSet | None:
        """None if the survey has become old meanwhile."""
        reads, is_agreed = self.reads, self._agreement is not None
        writes = WriteSet(reads, self._keys, self._shared, self._hold)
        self._shared.long_steps.run(self._hold.slot, writes.gather, survey.used, is_agreed)
        if len(survey.used) > PACED_AT_ONCE:
            self._shared.long_steps.pause(self._hold.slot)
        if survey.waits != current().waits:
            # V2: a plain SET may have issued the same dot as a step, and cannot once that is `proposed`.
            self._check_lease()
            if not reads.all_still_count(survey.used):
                reads.outdate(runs_fewer=True)
                return None
        return writes if not is_agreed or writes.is_admitted() else None

    def _accept(self, agreement: Agreement, writes: WriteSet) -> NodeId:
        """Returns an owner that has the changes as ordinary records already, or b""."""
        self._answer = Future()
        self._keys.writes.batches.proposed.update(writes.proposed)
        agreement.accept(writes.chunk, may_be_stored=bool(writes.proposed) and writes.is_alike)
        try:
            stored_at: NodeId = self._answer.get()
        except UnknownOutcome:
            writes.may_take_effect = True
            raise
        return stored_at

    def promised(self, promise: Promise) -> None:
        self._answer.set(promise)

    def chosen(self, stored_at: NodeId) -> None:
        self._answer.set(stored_at)

    def not_agreed(self, failure: Failure | None) -> None:
        self._answer.set(failure or _LeaseLost())

    # -- the end

    @property
    def _has_changes(self) -> bool:
        return self._writes is not None and self._writes.may_take_effect

    def _let_go(self) -> None:
        proposed = self._keys.writes.batches.proposed
        for rkey in self._writes.proposed if self._writes else ():
            if rkey in proposed:  # V2: another holder may still store these dots
                self._shared.dots.retire(proposed.pop(rkey)[1])
        self.reads.let_go()
        self._let_sets_pass()
        if self._agreement is not None:
            self._agreement.end(is_stored=self._hold.state is WRITING and self._hold.failure is None)
        self._keys.pause.leave(self)
        self._agreement = None  # it refers to this object, which only the garbage collector could free then

    def _end(self) -> None:
        reads, hold, is_agreed = self.reads, self._hold, self._agreement is not None
        self._let_go()
        if reads.pending or reads.ends_other_lane:  # the steps have not run
            has_time = hold.running and not self._holds.is_late(hold.slot, hold.running[0])
            # The other owners may only have to fetch a collection first.
            may_pass = has_time and hold.state is WRITING and isinstance(hold.failure, UnknownOutcome)
            if hold.failure is None or may_pass:
                hold.forget_writing(None)
                self._holds.begin_again(hold)
            else:
                hold.forget_writing(Busy(NOT_FINISHED) if self._has_changes else hold.failure)
                self._holds.end(hold)
            return
        if hold.failure is None or self._has_changes:
            for waiting, outcome in zip(hold.running, reads.outcomes, strict=True):
                waiting.outcome = outcome or b""
            if reads.unstaged:
                self._put_off(hold.running.pop(), reads.unstaged)
        (self._holds.end if is_agreed else self._holds.fence)(hold)

    def _put_off(self, waiting: Waiting, unstaged: Unstaged) -> None:
        """V11: other steps go on during its first copy. For a further one, it becomes the first of the next reservation."""
        if unstaged.is_first:
            unstaged.stage(waiting.level, partial(self._holds.run_anew, waiting, self._hold.bucket))
        else:
            self._hold.waiting.insert(0, waiting)
