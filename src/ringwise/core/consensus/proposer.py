"""The proposer of the steps on a group of keys (R12), from its lease to its write. It is a fiber.

    the steps run on this node's copies ─▶ prepare: the owners compare the used keys ─ equal ─▶ accept ─▶ one write
                       ▲                                    │
                       └── one differs, and is read ◀───────┘

So a step needs one comparison, however it finds its keys. If an earlier leaseholder has left changes pending, these take the
place of the steps, which then begin again. Without an agreement (agreement.py), as in a minority at `quorum`, each key is read.

`Proposer._propose` is the protocol. read_set.py runs the steps and reads their keys, and write_set.py stores their changes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from operator import attrgetter
from typing import TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.agreement import Agreement, LeaseLost
from ringwise.core.consensus.intents import Intent, intent_in
from ringwise.core.consensus.key_queue import AGAIN, GRANT, PROMISE, End, Ending, KeyQueue, Undecided, Waiting
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.read_set import ReadSet, Survey
from ringwise.core.consensus.step_records import first_expiry_ms
from ringwise.core.consensus.used_key import UsedKey
from ringwise.core.consensus.write_set import WriteSet
from ringwise.core.consistency import LOCAL, LOCAL_STRONG, STRONG
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.errors import Busy, Cause, Failure, UnknownOutcome, as_unknown
from ringwise.core.fibers import Work, current, wait
from ringwise.core.leases.granter import IN_GROUP
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.table import DECIDE, HAS_PLACED
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.messages import NodeId
from ringwise.core.replication.routes import Run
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
NO_CHANGES = encode_chunk([], [], [], [])  # replaces pending changes that are dropped
_name_of_step = attrgetter("step.name")


# It returns whether the transaction of an intent has committed (transactions/recovery.py).
Resolve: TypeAlias = Callable[[Run, Bucket, Intent], bool]
# A short cut has run the steps on this key and this record, and has left this working copy.
EarlierRun: TypeAlias = tuple[bytes, bytes, WorkingCopy]


class Proposers:
    """Starts the proposers of a node. `run` queues a step: a proposer needs that to look up the decision of a transaction,
    and to resume a step that it has postponed.
    """

    def __init__(self, shared: SharedState, keys: LeasedKeys, run: Run, resolve: Resolve) -> None:
        self.shared = shared
        self.keys = keys
        self.run = run
        self.has_committed = partial(resolve, run)

    def start(self, queue: KeyQueue, is_read: bool, then: End, earlier: EarlierRun | None = None) -> None:
        """Starts a proposer for the queue's running steps. `then` is told how the attempt has ended.

        `is_read` says that the checksums in the grants count as a read of the queue's own key. If the steps have already run,
        the proposer goes on from their result `earlier`.
        """
        proposer = Proposer(self, queue, is_read)
        if earlier is not None:
            proposer.reads.adopt(*earlier)
        queue.forget_outcomes()
        self.shared.fibers.start(lambda: then(proposer.run()))


class Proposer:
    """Runs the steps of one queue under its lease, and proposes their changes by Paxos."""

    _agreement: Agreement | None = None
    _writes: WriteSet | None = None  # It is set once the changes are proposed.
    _found = b""  # These are the pending changes as the owners have told them, even if they are dropped.
    _rounds = _long_runs = _changes = 0
    _unlock: Work | None = None  # It is set while plain SETs wait.
    _gives_up_ms = inf

    def __init__(self, proposers: Proposers, queue: KeyQueue, is_read: bool) -> None:
        self._proposers = proposers
        self._keys = proposers.keys
        self._shared = proposers.shared
        self._queue = queue
        self._lease = queue.lease
        self.reads = ReadSet(self._keys, self._shared, queue, is_read, self._promise_before_scan)

    def run(self) -> Ending:
        """Returns how the attempt has ended, which is AGAIN if the steps need a new lease."""
        try:
            try:
                self._propose()
            except PageUnreadable as fault:  # S4: none of the steps has had an effect
                self._shared.loader.wait_for_repair(fault)
                raise LeaseLost from None
        except LeaseLost:
            self._let_go(is_stored=False)
            self._queue.require_again(GRANT if self._lease.has_no_grants else PROMISE)
            return AGAIN
        except Failure as error:
            failure = (as_unknown(error) if self._has_changes else error).with_traceback(None)
            undecided = self._writes.undecided() if self._writes and isinstance(error, UnknownOutcome) else None
            return self._end(failure, undecided)
        return self._end(None, None)

    def _propose(self) -> None:
        reads = self.reads
        if not reads.is_outdated:  # a short cut has run the steps
            reads.note_expiries()
        while True:
            survey = self._run_and_prepare()
            if self._agreement is not None and self._agreement.is_check:
                return
            if self._may_go_on(survey) and (writes := self._write_set(survey)) is not None:
                break
        self._writes = writes
        agreement = self._agreement
        if agreement is None or not (writes.chunk or (agreement.has_doubt and agreement.may_accept)):
            writes.store(b"")
            return
        writes.store_chosen(self._accept(agreement, writes))

    # -- run and prepare

    def _run_and_prepare(self) -> Survey:
        """Runs the steps, and has the owners compare the keys that they have used, until the steps have run on the records
        that a majority has. Keys that differ are read in between. Returns the `Survey` of that last run.
        """
        reads = self.reads
        is_just_confirmed = False
        while True:
            if reads.is_outdated:
                self._run(reads.run_steps)
                is_just_confirmed = False
            survey = reads.survey(self._agreement is not None)
            self._check_lease()
            is_final = is_just_confirmed and not (survey.unread or survey.writes)  # whatever SETs have come since
            is_just_confirmed = False
            if self._agreement is not None and self._agreement.is_check:
                if not (is_final and survey.is_same):
                    raise LeaseLost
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
        self._shared.long_steps.run(self._queue.slot, steps)
        self._long_runs += current().is_long
        if self.reads.failure is not None:
            raise self.reads.failure

    def _check_lease(self) -> None:
        """Raises LeaseLost if the steps cannot go on under the present lease."""
        reads = self.reads
        queue = self._queue
        lease = self._lease
        is_of_no_use = not (queue.running or reads.pending or reads.ends_other_lane) and queue.waiting
        if is_of_no_use or self._keys.is_stale(lease) or (reads.is_sloppy and self._agreement is not None):
            raise LeaseLost
        if lease.has_lapsed and self._agreement is None:  # the fence would stop its write
            raise LeaseLost
        if not lease.owners and self._keys.has_regained_majority(lease):
            raise LeaseLost

    def _may_be_torn(self, survey: Survey) -> bool:
        """Returns whether the steps may have read an inconsistent mix: a plain SET of one key, but not an earlier SET of
        another.

        That is ruled out once the owners have compared, in one prepare, all records that the steps have used.
        """
        if self._agreement is None or len(survey.used) < 2 or self._queue.bucket.grouped or self.reads.pending:
            return False
        return bool(survey.uncompared) or (survey.has_changed and not survey.unread)

    def _note_change(self) -> None:
        """Counts one more case of a key that has changed after the owners compared it.

        After several cases, or when time is short, this makes the plain SETs of the group wait (R20). Otherwise steps on busy
        keys might never find them all unchanged.
        """
        queue = self._queue
        now = self._shared.now
        self._changes += 1
        is_time_short = self._long_runs > 1 or self._keys.share_used(self._lease) > ROUNDS_SHARE / 2
        if self._unlock is None and (self._changes >= CHANGES_BEFORE_LOCK or is_time_short):
            self._unlock = self._keys.delay_sets(queue.slot, queue.row_key)
            self._rounds = 0
            self._long_runs = 0
            self._gives_up_ms = now.now_ms + self._shared.config.request_timeout_ms * now.slowness

    def _let_sets_pass(self) -> None:
        if self._unlock is not None:
            self._unlock()
            self._unlock = None
            self._gives_up_ms = inf

    def _needs_promise(self, survey: Survey) -> bool:
        """Returns whether a prepare has to be sent, or sent again, before the steps' changes can be written.

        Steps on a single key usually need no prepare, because the fence checks their write (R11). They need one if there is a
        deciding step among them, if an earlier step is open, or if no owner has granted the lease.
        """
        reads = self.reads
        agreement = self._agreement
        used = survey.used
        queue = self._queue
        lease = self._lease
        if agreement is None:
            if lease.has_no_grants or reads.ends_other_lane:
                return lease.is_exact
            is_group = any(queue.bucket.grouped or each.key != queue.key for each in used)
            is_open = IN_GROUP in lease.told or self._keys.acceptor.is_open(queue.row_key)
            return lease.is_exact and (is_group or is_open or (bool(used) and queue.must_agree()))
        if survey.uncompared or survey.unread:
            return bool(survey.uncompared)
        return not (agreement.may_change if survey.writes else reads.is_confirmed)

    def _begin_round(self, is_counted: bool) -> bool:
        """Returns whether another round of reads or prepares may be sent.

        If time is running out, it returns False, and fails the steps that use unread keys, or all steps if none does. The
        remaining steps run again. Raises Busy if the keys keep changing although plain SETs are held back.
        """
        queue = self._queue
        self._rounds = self._rounds + is_counted
        if self._rounds > LOCKED_ROUNDS_MAX and self._shared.now.now_ms > self._gives_up_ms:
            raise Busy(KEEPS_CHANGING)
        if not (is_counted and self._rounds > 2 and self._keys.share_used(self._lease) > ROUNDS_SHARE):
            return True
        late = self.reads.unsure_steps or queue.running
        queue.drop(late)
        for each in late:
            each.sink.failed(each.index, Busy(TOO_SLOW))
        self.reads.outdate()
        return False

    def _prepare(self, compared: list[UsedKey], writes: bool, may_check: bool = True) -> bool:
        """Has a majority compare these keys, by a prepare or a read-only check, and takes over any pending changes. Returns False
        if time was too short to ask. `writes` says that the run has changed something.
        """
        reads = self.reads
        lease = self._lease
        if not self._begin_round(is_counted=bool(compared)):
            return False
        only_checks = may_check and self._agreement is None and not writes and self._may_check(compared)
        if lease.has_no_grants and not only_checks:
            raise LeaseLost
        agreement = self._agreement or self._new_agreement()
        row_keys = [each.row_key for each in compared]
        checksums = [each.record[:CHECKSUM_BYTES] for each in compared]
        asked = lease.prepare
        if only_checks:
            promise = agreement.check(row_keys, checksums)
        elif asked and row_keys == [asked.row_key] and self._keys.is_promised(lease, asked, compared[0].record):
            promise = agreement.prepare(row_keys, checksums, False, promised_by=asked.peer)
        else:
            # To end a step of the other lane takes an accept, so an owner that cannot log its vote must not count.
            promise = agreement.prepare(row_keys, checksums, not (writes or reads.ends_other_lane))
        reads.note_compared(compared, promise.unread)
        if promise.pending and promise.pending != self._found:
            self._found = promise.pending
            reads.take_pending(promise.pending)
            self._drop_if_aborted(promise.pending)
        elif promise.is_crossed and not (reads.pending or reads.ends_other_lane):
            self._end_other_lane(agreement)
        return True

    def _new_agreement(self) -> Agreement:
        queue = self._queue
        scope = self._lease.level.read_scope
        if not self.reads.ends_other_lane:
            scope = self._keys.acceptor.scope_at(queue.slot, scope)
        self._agreement = Agreement(self._shared, self._keys.rounds, queue, scope)
        self.reads.forget_reads()  # a read counts only after the promise
        if queue.bucket.grouped and queue.lease.asked:
            queue.lease.keep(self._keys.granter.may_keep(queue.lease.peer, queue.row_key))
        return self._agreement

    def _may_check(self, used: list[UsedKey]) -> bool:
        """Returns whether a read-only check can replace the prepare, for steps that have only read these keys. A step that asks
        whether a large copy was stored needs a prepare, because only a ballot keeps the copy from being stored later (R17).
        """
        reads = self.reads
        if HAS_PLACED in map(_name_of_step, self._queue.running):
            return False
        if reads.ends_other_lane or reads.unstaged or not self._keys.may_check(self._queue):
            return False
        return not any(
            each.others or each.may_be_evicted or first_expiry_ms(lifetime(each.record)) <= reads.wall_ms
            for each in used
        )

    def _promise_before_scan(self) -> None:
        """Gets a promise before a script lists keys, so that no earlier leaseholder can create a key that the listing misses."""
        if self._agreement is None and self._lease.is_exact:
            self._prepare([], writes=False, may_check=False)

    # -- what earlier leaseholders have left

    def _drop_if_aborted(self, pending: bytes) -> None:
        """Drops the `pending` changes if they are an intent whose transaction has not committed (R17). If that is undecided, this
        proposes an abort. Raises Busy if the owners of the decision cannot be reached.
        """
        if (intent := intent_in(pending)) is None:
            return
        try:
            if not self._proposers.has_committed(self._queue.bucket, intent):
                self.reads.pending = NO_CHANGES
        except Failure:
            raise Busy(NOT_DECIDED, Cause.UNDECIDED) from None

    def _end_other_lane(self, agreement: Agreement) -> None:
        """Switches this proposer to the other lane of its group, in order to end an open step there.

        If no majority of that lane is up, it raises Busy. At a sloppy level it does nothing, and the changes merge later.
        """
        level = STRONG if agreement.scope == LOCAL else LOCAL_STRONG
        if agreement.is_majority_up(level.read_scope):
            agreement.end(is_stored=False)
            self._lease.change_level(level)
            self._agreement = None
            self._rounds = 0
            self.reads.turn_to_other_lane()
        elif not self._lease.level.sloppy:
            raise Busy(NOT_FINISHED)

    # -- accept

    def _may_go_on(self, survey: Survey) -> bool:
        """Returns whether the steps' changes may be proposed now.

        If not, it first waits for the large copy (V11) or the backup (S8) that is in the way, and the caller has to check the
        keys again. Raises Busy if pending changes need a large copy that this node lacks, and another owner may have.
        """
        reads = self.reads
        queue = self._queue
        pause = self._keys.pause
        if reads.pending and reads.lacking:
            # If no owner has the copy, none has stored the changes, or ever can. Else they wait for that owner.
            if not wait(partial(self._keys.copying.ask_if_lost, queue.slot, *reads.lacking.popitem())):
                raise Busy(NOT_FINISHED)
            reads.pending = NO_CHANGES
            reads.outdate()
        elif reads.unstaged and not (survey.writes or reads.unstaged.is_first) and len(reads.outcomes) == 1:
            wait(partial(reads.unstaged.stage, self._lease.level))
            reads.outdate()
        elif not survey.writes or (pause.is_on and any(each.step.name == DECIDE for each in queue.running)):
            return True  # a backup waits for the participants that wait for a decision
        elif pause.is_on:
            self._let_sets_pass()
            wait(partial(pause.after_end, self, queue.slot))
            reads.note_expiries()
        else:
            pause.enter(self)
            return True
        return False

    def _write_set(self, survey: Survey) -> WriteSet | None:
        """Collects the steps' changes, and returns them. Returns None if the caller has to check the keys again, because this
        has had to wait, and they may have changed meanwhile.
        """
        reads = self.reads
        is_agreed = self._agreement is not None
        writes = WriteSet(reads, self._keys, self._shared, self._queue)
        self._shared.long_steps.run(self._queue.slot, writes.gather, survey.used, is_agreed)
        if len(survey.used) > PACED_AT_ONCE:
            self._shared.long_steps.pause(self._queue.slot)
        if survey.waits != current().waits:
            # V2: a plain SET may have issued the same dot as a step, and cannot once that is `proposed`.
            self._check_lease()
            if not reads.all_still_count(survey.used):
                reads.outdate(runs_fewer=True)
                return None
        return writes if not is_agreed or writes.is_admitted() else None

    def _accept(self, agreement: Agreement, writes: WriteSet) -> NodeId:
        """Waits until the changes are chosen. Returns another owner that has already stored them, or b""."""
        self._shared.proposals.update(writes.proposed)
        try:
            return agreement.accept(writes.chunk, may_be_stored=bool(writes.proposed) and writes.is_alike)
        except UnknownOutcome:
            writes.note_unknown_accept()
            raise

    # -- the end

    @property
    def _has_changes(self) -> bool:
        return self._writes is not None and self._writes.may_take_effect

    def _let_go(self, is_stored: bool) -> None:
        """Unpins the keys, lets plain SETs go on, and ends the ballot. `is_stored` says that W owners have the changes."""
        proposed = self._shared.proposals
        for row_key in self._writes.proposed if self._writes else ():
            if row_key in proposed:  # V2: another leaseholder may still store these dots
                self._shared.dots.retire(proposed.pop(row_key)[1])
        self.reads.let_go()
        self._let_sets_pass()
        if self._agreement is not None:
            self._agreement.end(is_stored)
        self._keys.pause.leave(self)

    def _end(self, failure: Failure | None, undecided: Undecided | None) -> Ending:
        """Frees what the proposer has used, gives the steps their outcomes, and returns how the attempt has ended."""
        reads = self.reads
        queue = self._queue
        writes = self._writes
        is_writing = writes is not None and writes.is_writing
        self._let_go(is_stored=is_writing and failure is None)
        if reads.pending or reads.ends_other_lane:  # The steps have not run.
            has_time = queue.running and not self._keys.terms.is_late(queue.slot, queue.running[0])
            # The other owners may only have to fetch a collection first.
            may_pass = has_time and is_writing and isinstance(failure, UnknownOutcome)
            if failure is None or may_pass:
                return AGAIN
            return Ending(Busy(NOT_FINISHED) if self._has_changes else failure)
        if failure is None or self._has_changes:
            for waiting, outcome in zip(queue.running, reads.outcomes, strict=True):
                waiting.outcome = outcome or b""
            if reads.unstaged:
                self._put_off(queue.running[-1], reads.unstaged)
        return Ending(failure, writes.written if writes else b"", undecided, self._agreement is None)

    def _put_off(self, last: Waiting, unstaged: Unstaged) -> None:
        """Postpones the step `last`, because the owners have not yet received a large copy that it needs (V11). If this is
        the step's first large copy, the step leaves the queue meanwhile, so that other steps go on. Otherwise it waits for
        the next lease.
        """
        queue = self._queue
        if unstaged.is_first:
            queue.drop([last])
            given = last.key, last.step, last.asked, last.sink, last.index, queue.bucket
            unstaged.stage(last.level, partial(self._proposers.run, *given))
        else:
            queue.keep(len(queue.running) - 1)
