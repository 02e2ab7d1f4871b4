"""Runs the steps of a proposer (proposer.py) on this node's copies, notes which keys they use, and reads these (R12).

A *run* has no effect. It counts when the owners have compared its keys, and begins again if one of them differs. Changes of an
earlier leaseholder that are still pending take the place of the steps.
"""

from __future__ import annotations

from collections.abc import Container
from functools import partial
from itertools import islice

from msgspec import Struct

from ringwise.core.consensus.key_queue import KeyQueue, Waiting
from ringwise.core.consensus.leased_key import LeasedKey
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.pending_changes import merge_pending
from ringwise.core.consensus.step_records import is_same_record, revives, size_of_change
from ringwise.core.consensus.used_key import Sharing, UsedKey
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.errors import Abandoned, Busy, Cause, Failure, Interrupted, Refused
from ringwise.core.fibers import Future, Work, current, wait, wait_for_each
from ringwise.core.keyspace.scan import Page
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.group import (
    Aborted,
    NeedsSync,
    Outcome,
    OutOfReach,
    WideStep,
    WorkingCopies,
)
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.linearizable_flag import mark, with_majority
from ringwise.core.operations.long_change import too_much
from ringwise.core.operations.receipt import StepWithReceipt
from ringwise.core.operations.table import COMMANDS, MISTAKES, Step, failure_of
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import PACED_AT_ONCE, is_in_slices, paced_if_many

# The limits for the changes of one step (as many as a full MULTI can make), and for those of the steps before it in its
# attempt. Together they fit into a frame.
CHANGES_BYTES_MAX = 48 * 1024 * 1024
SHARED_BYTES_MAX = 4 * 1024 * 1024
LISTED_MAX = 10_000  # keys of a bucket that a step can list, deleted ones included
PAGE_NAMES = 250


class Survey(Struct, eq=False):
    """The keys that the last run has used, in lists by what has to happen to them next, such as a read or a comparison."""

    waits: int  # How often the fiber had waited before the survey. If it has waited since, the keys may have changed.
    writes: bool
    is_same: bool  # this node still has the records of the run
    used: list[UsedKey]
    unread: list[UsedKey]
    uncompared: list[UsedKey]
    lone: list[UsedKey]  # large strings whose patches other owners may lack
    has_changed: bool = False  # The run has used another record of some key than the owners have compared.


class ReadSet(WorkingCopies):
    """The working copies and the outcomes of a proposer's last run, and the keys that any of its runs has used."""

    # Python finds only 30 attributes quickly without slots.
    __slots__ = (
        "_all_ended",
        "_awaited",
        "_before_scan",
        "_has_loaded",
        "_is_name_read",
        "_is_name_remnant",
        "_is_unsure",
        "_keys",
        "_listed",
        "_makes_linearizable",
        "_queue",
        "_shared",
        "_size",
        "ends_other_lane",
        "failure",
        "is_confirmed",
        "is_outdated",
        "lacking",
        "late",
        "outcomes",
        "passed",
        "pending",
        "unstaged",
        "unsure_steps",
        "used_keys",
        "working_copies",
    )  # fmt: skip

    def __init__(
        self, keys: LeasedKeys, shared: SharedState, queue: KeyQueue, is_read: bool, before_scan: Work
    ) -> None:
        self._keys = keys
        self._shared = shared
        self._queue = queue
        self._before_scan = before_scan
        self._is_name_read = is_read  # The grants count as a read of the key with the name of the group.
        self._is_name_remnant = queue.bucket.evicts and keys.has_lost_last_write(queue.lease)  # before any read repair
        self.used_keys: dict[bytes, UsedKey] = {}
        self._listed: list[bytes] | None = None
        self.is_leased = bool(queue.lease.owners)
        self.is_linearizable = queue.lease.level.synced
        self._makes_linearizable = False
        self.pending = b""  # changes of an earlier leaseholder, which run in the place of the steps
        self.late: dict[bytes, bytes] = {}  # the pending changes whose keys have become linearizable (V10)
        self.ends_other_lane = False  # it runs no steps, and they begin again afterwards
        self.is_outdated = True
        self._has_loaded = False
        self._awaited = 0  # the number of reads, loads and writes under way
        self._all_ended: Future | None = None
        self.failure: Failure | None = None  # the failure of a read, a load or a write

    # -- what the steps see

    def open(self, key: bytes, changes: bool) -> WorkingCopy:
        # hot path
        used_key = self.used_keys.get(key) or self._use(key)
        if (working_copy := self.working_copies.get(key)) is None:
            working_copy = self.working_copies[key] = self._new_working_copy(used_key)
        if self._makes_linearizable:
            working_copy.makes_linearizable = True
        if changes:
            used_key.is_target = True
        if not used_key.is_read or used_key.may_be_evicted:
            self._is_unsure = True
        return working_copy

    def _use(self, key: bytes) -> UsedKey:
        queue = self._queue
        bucket = self.bucket
        if key != queue.key and not bucket.grouped and bucket.group_of(key) != queue.key:
            raise OutOfReach(bucket, key)
        row_key = bucket.heads[len(key)] + key
        is_read = self._is_name_read and key == queue.key
        used_key = self.used_keys[key] = UsedKey(self, key, queue.slot, row_key, bucket, queue.lease.level, is_read)
        return used_key

    def _new_working_copy(self, used_key: UsedKey) -> WorkingCopy:
        # hot path
        store = self._shared.store
        while (local := store.find(used_key.slot, used_key.row_key)) is None:
            self._within_step(partial(self._load, used_key))
        store.pin(used_key.row_key)  # if the cache evicted the record, the steps would have to run again
        used_key.local = local
        record = local
        if used_key.others:
            merge = with_majority if self.is_linearizable else versions.merge
            record = merge(local, used_key.others)
        if (used_key.has_votes or is_linearizable(record)) and not self._may_use_linearizable:
            raise NeedsSync
        working_copy = self._keys.working_copy_of(used_key, record, used_key.others != b"", self._queue.lease)
        working_copy.wall_ms = working_copy.now_ms = self.now_ms  # the steps may have waited
        if (
            used_key.is_remnant
            and not is_linearizable(record)
            and (not self.pending if self.is_linearizable else record)
        ):
            working_copy.record = self._keys.without_remnant(record)
        if self.is_linearizable and not self.pending:
            self._keys.make_linearizable(working_copy, used_key.row_key)
        return working_copy

    def _load(self, used_key: UsedKey) -> None:
        """Loads a key's record from the disk. The first load includes the other keys that the steps name, to save waits (B4)."""
        row_keys = [used_key.row_key]
        slot = used_key.slot
        queue = self._queue
        if not self._has_loaded:
            self._has_loaded = True
            named = (key for each in queue.running for key in (each.key, *each.step.named_keys()))
            row_keys += (
                self.bucket.row_key(key)
                for key in islice(named, PACED_AT_ONCE)
                if self.bucket.group_of(key) == queue.key
            )
        cold = [
            row_key
            for row_key in dict.fromkeys(row_keys)
            if row_key == used_key.row_key or self._shared.store.find(slot, row_key) is None
        ]
        outcomes = wait_for_each(
            lambda row_key, then: self._shared.loader.load(slot, row_key, then, then), cold, len(cold)
        )
        if isinstance(failure := outcomes[used_key.row_key], Failure):
            raise failure

    def _within_step(self, work: Work) -> None:
        """Runs `work`, which may wait, in the middle of a step. A Failure of `work` is raised as Aborted, which ends all
        steps instead of becoming the reply to one command.
        """
        try:
            work()
        except Failure as failure:
            self.failure = failure
            raise Aborted(failure) from None

    @property
    def _may_use_linearizable(self) -> bool:
        """Whether this run may use linearizable keys. It may at a linearizable level, or if it only finishes pending changes."""
        return self.is_linearizable or bool(self.pending)

    def keys(self) -> list[bytes]:
        if not self.bucket.grouped:
            return super().keys()
        if self._listed is None:
            self._within_step(self._before_scan)
            if self.pending or self.ends_other_lane:
                raise Aborted(Busy())  # the steps begin again afterwards
            self._listed = self._scan()
        listed = [key for key in self._listed if key not in self.working_copies]
        return listed + [key for key, working_copy in self.working_copies.items() if working_copy.visible() is not None]

    def _scan(self) -> list[bytes]:
        keys = list[bytes]()
        cursor = 0
        for _ in range(0, LISTED_MAX + 1, PAGE_NAMES):
            page: Page = wait(partial(self._keys.scan, cursor, PAGE_NAMES, self._queue.lease.level, bucket=self.bucket))
            keys += [key for key, _ in page.found]
            if not (cursor := page.cursor):
                return keys
        raise Refused(f"a script can list at most {LISTED_MAX} keys; send SCAN outside the script")

    # -- running

    def run_steps(self) -> None:
        """Runs the steps on new working copies. If an earlier leaseholder has left changes pending, it applies those instead."""
        self._begin_run(self._shared.now.wall_ms)
        if self.pending:
            staged = self._keys.copying.local
            evicted_upto = self._keys.evicted_upto(self._queue)
            try:
                self.late, self.lacking, self.passed = merge_pending(self, self.pending, staged, evicted_upto)
            except Aborted as aborted:
                raise aborted.failure from None
        elif not self.ends_other_lane:
            self.run_on_working_copies()

    def _begin_run(self, wall_ms: int) -> None:
        queue = self._queue
        WorkingCopies.__init__(
            self, queue.bucket, self._shared.now.slowest_ms if self.is_linearizable else wall_ms, wall_ms
        )
        self.working_copies: dict[bytes, WorkingCopy] = {}
        self.outcomes: list[Outcome | Failure | None] = []  # None: the step runs again later
        self.unsure_steps: list[Waiting] = []  # they have used what is not read yet
        self.unstaged: Unstaged | None = None  # the missing copy that has stopped the last step, whose outcome is None
        # `is_confirmed`: a majority has kept its promise since this run, so no later step has come before it.
        self.is_outdated = self.is_confirmed = False

    def run_on_working_copies(self) -> None:
        """Runs the steps in their order, and collects their outcomes. It stops after a long step (B6), after too many changed
        bytes, or at a step that is put off. The remaining steps then wait for the next lease.
        """
        queue = self._queue
        fiber = current()
        self.outcomes = []
        self.unsure_steps = []
        self._size = 0
        waits = fiber.waits
        for waiting in queue.running:
            self._is_unsure = False
            self._makes_linearizable = waiting.asked.linearizable
            outcome = self._outcome(waiting, waiting.step) if waiting.level.code == queue.lease.level.code else None
            if self.failure or self.pending or self.ends_other_lane:
                return
            if waiting.level.code != queue.lease.level.code:  # it needs a linearizable lease
                break
            self.outcomes.append(outcome)
            if self._is_unsure:
                self.unsure_steps.append(waiting)
            if self._size > SHARED_BYTES_MAX or self.unstaged or fiber.is_long:
                break
        queue.keep(len(self.outcomes))
        self.is_confirmed = False
        if fiber.waits != waits:
            self.note_expiries()
            self.is_outdated |= self._has_run_abandoned_step()

    def _has_run_abandoned_step(self) -> bool:
        """Returns whether the client of a step has given up while the run was waiting. Its next write may have come since, and
        the step must not take effect after that. So the caller repeats the run, which refuses the step (R22).
        """
        ran = zip(self._queue.running, self.outcomes, strict=False)
        return any(waiting.is_abandoned() for waiting, outcome in ran if not isinstance(outcome, Failure))

    def adopt(self, key: bytes, record: bytes, working_copy: WorkingCopy) -> None:
        """Takes over the results of steps that a `ShortCut` has already run, which turned `record` into `working_copy`."""
        self._begin_run(working_copy.now_ms)
        self.outcomes = [each.outcome for each in self._queue.running]
        self._adopt_key(key, record, working_copy)
        if working_copy.receipt is not None and type(step := self._queue.running[0].step) is StepWithReceipt:
            self._adopt_key(step.receipt_key, b"", working_copy.receipt)

    def _adopt_key(self, key: bytes, record: bytes, working_copy: WorkingCopy) -> None:
        used_key = self._use(key)
        used_key.local = record
        used_key.record = record
        used_key.floor = working_copy.stamp
        used_key.is_target = True
        self._shared.store.pin(used_key.row_key)
        self.working_copies[key] = working_copy

    def outdate(self, runs_fewer: bool = False) -> None:
        """Notes that the steps have to run again. With `runs_fewer`, the second half of them goes back into the queue.

        Callers set `runs_fewer` if a key has changed while the run was waiting, which could happen in every run. After enough
        halving, the run either no longer waits, or has only one long step (B6).
        """
        self.is_outdated = True
        if runs_fewer and not self.pending:
            self._queue.keep(max(1, len(self._queue.running) // 2))

    def take_pending(self, changes: bytes) -> None:
        self.pending = changes
        self.is_outdated = True
        self.forget_reads()

    def turn_to_other_lane(self) -> None:
        """Resets this object for a run without steps, whose only purpose is to end an open step in the group's other lane."""
        self._forget_keys()
        self.ends_other_lane = self.is_outdated = True
        self.is_linearizable = self.is_sloppy = self._makes_linearizable = False

    def _outcome(self, waiting: Waiting, step: Step) -> Outcome | Failure | None:
        """Runs one step, and returns its outcome or its failure. Returns None if the step has to run again later, because it
        needs the linearizable level, or a large copy that the owners have yet to receive.
        """
        # hot path
        if waiting.is_abandoned():
            return Abandoned()
        try:
            if isinstance(step, WideStep):
                return self._run_wide(step)
            # B5: a step on one key needs no undo, so successive increments or pushes still become one change.
            working_copy = self.open(waiting.key, not step.only_reads)
            before = working_copy.whole() if self._makes_linearizable or step.name != COMMANDS else b""
            outcome = step.run(working_copy) or (before, working_copy.whole())
            if self._makes_linearizable and working_copy.whole() is not before:
                mark(working_copy)
        except Aborted as aborted:
            return aborted.failure
        except NeedsSync as needs:
            self._keys.terms.make_linearizable(waiting, self.bucket, needs.makes_linearizable)
            return None
        except Unstaged as unstaged:
            self.unstaged = unstaged.with_traceback(None)
            return None
        except Failure as failure:
            return failure
        except MISTAKES as mistake:
            return failure_of(mistake, self._shared.conditions)
        if (
            working_copy.sum is None
            and type(after := working_copy.whole()) is bytes
            and after is not self.used_keys[waiting.key].record
        ):
            self._size += len(after)
        return outcome

    def _run_wide(self, step: WideStep) -> Outcome:
        """Runs a step that may use several keys, and returns its reply. Undoes the step if it fails, or changes too much."""
        begin = self.savepoint()
        try:
            reply = step.run_in(self)
            used = self.used(begin)
            size = sum([size_of_change(*each) for each in paced_if_many(used.values())])
            receipt = used[step.receipt_key][1] if size > CHANGES_BYTES_MAX and type(step) is StepWithReceipt else b""
            if size - len(receipt) > CHANGES_BYTES_MAX:
                raise Refused(too_much(size, CHANGES_BYTES_MAX), Cause.TOO_LARGE)
        except (Failure, Interrupted, *MISTAKES):
            self.undo(begin)
            raise
        for key, (before, after) in paced_if_many(used.items()) if self._makes_linearizable else ():
            if after is not before:
                mark(self.working_copies[key])
        self._size += size
        return reply

    # -- after a run

    def survey(self, is_agreed: bool) -> Survey:
        """Returns which keys of the last run still have to be read or compared. `is_agreed` says that a ballot is under way."""
        # hot path
        if len(self.working_copies) > PACED_AT_ONCE and not is_in_slices():
            return self._shared.long_steps.run(self._queue.slot, self.survey, is_agreed)
        survey = Survey(current().waits, bool(self.pending), True, [], [], [], [])
        find = self._shared.store.find
        evicts = self.bucket.evicts
        for key, working_copy in paced_if_many(self.working_copies.items()):
            survey.used.append(used_key := self.used_keys[key])
            if working_copy.sum is not None:
                self._shared.long_steps.run(used_key.slot, working_copy.whole)
            record = find(used_key.slot, used_key.row_key)
            if record is not used_key.local and not self._still_counts(used_key, record):
                survey.is_same = False
            if working_copy.whole() is not used_key.record or working_copy.evicted_stamp is not None:
                survey.writes = True
            if record is None or not used_key.is_read or (evicts and used_key.may_be_evicted):
                survey.unread.append(used_key)
            if used_key.compared is None and not self.pending:
                survey.uncompared.append(used_key)
            elif used_key.compared != used_key.record[:CHECKSUM_BYTES]:
                survey.has_changed = True
            if not used_key.is_alike and is_agreed and not self.pending and self._is_to_share(used_key):
                survey.lone.append(used_key)
        return survey

    def all_still_count(self, used: list[UsedKey]) -> bool:
        find = self._shared.store.find
        changed = [used_key for used_key in used if find(used_key.slot, used_key.row_key) is not used_key.local]
        return all(self._still_counts(used_key, find(used_key.slot, used_key.row_key)) for used_key in changed)

    def note_expiries(self) -> None:
        """Marks the last run as outdated if its changes would bring back a key or a field that has expired since the run
        began.

        A GET does not wait for the steps, so it may already have reported that key or field as gone.
        """
        if not (self.bucket.grouped or self.pending or self.wall_ms == self._shared.now.wall_ms):
            self._shared.long_steps.run(self._queue.slot, self._note_expiries, self.wall_ms, self._shared.now.wall_ms)

    def _note_expiries(self, then_ms: int, now_ms: int) -> None:
        for key, working_copy in paced_if_many(self.working_copies.items()):
            before = self.used_keys[key].record
            if working_copy.record is not before and not is_linearizable(before):  # a GET leaves that expiry to a step
                self.is_outdated |= revives(before, working_copy.record, then_ms, now_ms)

    def _still_counts(self, used_key: UsedKey, record: bytes | None) -> bool:
        """Returns whether the last run is still valid for a key whose record here is now `record`, as it is if that is
        unchanged.

        A run on very many keys would never find them all unchanged. So such a run also stays valid if it has only read the
        key. The SET that has changed the key then counts as later than the steps (R11).
        """
        working_copy = self.working_copies[used_key.key]
        is_only_read = working_copy.record is used_key.record and working_copy.evicted_stamp is None
        if is_only_read and len(self.working_copies) > PACED_AT_ONCE and record is not None:
            return True
        return is_same_record(record, used_key.local)

    def _is_to_share(self, used_key: UsedKey) -> bool:
        """Returns whether the steps have changed a large string under this key, and `share` has yet to send its old record to
        W owners. Once they have that record, the change can travel as a small patch (V3).
        """
        if used_key.shared is not None or type(used_key.record) is not LargeString:
            return False
        after = self.working_copies[used_key.key].record
        return after is not used_key.record and type(after) is LargeString

    def note_compared(self, compared: list[UsedKey], unread: Container[int]) -> None:
        self.is_confirmed = True
        for at, used_key in enumerate(compared):
            used_key.compared = used_key.record[:CHECKSUM_BYTES]
            used_key.is_read = at not in unread and not used_key.others

    # -- reading

    def forget_reads(self) -> None:
        self._is_name_read = False
        for used_key in self.used_keys.values():
            used_key.is_read = False

    def fetch(self, unread: list[UsedKey]) -> None:
        """Reads these keys from their owners, or loads them from disk if they need no read, and waits for all."""
        for at, used_key in enumerate(unread):
            if at and not at % PACED_AT_ONCE:
                self._shared.long_steps.pause(used_key.slot)
            self._awaited += 1
            if used_key.is_sure:
                self._shared.loader.load(used_key.slot, used_key.row_key, self.ended, self.failed)
            else:
                self._keys.ask_owners(used_key, again=used_key.is_read or self._asks_all_first(used_key))
        self.wait_for_all()

    def _asks_all_first(self, used_key: UsedKey) -> bool:
        """Returns whether the first read of a key should go to all its owners. In a bucket that evicts, a read of fewer could
        spread an old value whose successor the others have evicted (S7).
        """
        if (
            not (used_key.bucket.evicts and self._queue.lease.is_exact and used_key.all_answered is None)
            or used_key.level.synced
        ):
            return False
        topology = self._shared.topology
        owners = topology.owners[used_key.slot]
        is_settled = not topology.sets[topology.owner_set[used_key.slot]].moves
        return is_settled and topology.distant.isdisjoint(owners) and all(map(self._shared.peers.is_up, owners))

    def share(self, lone: list[UsedKey]) -> None:
        """Sends the records of these large strings to W owners, and waits for that."""
        self._awaited += len(lone)
        for used_key in lone:
            self._keys.writes.repairs.confirm(
                used_key.key, used_key.record, used_key.level, Sharing(self, used_key), 0, used_key.bucket
            )
        self.wait_for_all()

    def expect(self, count: int) -> None:
        """Notes that `count` more reads, loads or writes are under way, each of which will call `ended` or `failed`."""
        self._awaited += count

    def wait_for_all(self) -> None:
        """Waits until all expected reads, loads and writes have ended. If one has failed, it raises that Failure."""
        if self._awaited:
            self._all_ended = Future()
            self._all_ended.get()
        if self.failure is not None:
            raise self.failure

    # -- for its keys (used_key.py)

    def found(self, used_key: UsedKey, record: bytes, is_second: bool) -> None:
        used_key.is_read = True
        used_key.is_alike = False
        local = self._shared.store.find(used_key.slot, used_key.row_key)
        self.is_outdated |= not is_same_record(local, used_key.local)  # the run has not used what was read
        if record and not is_same_record(local or b"", record):
            used_key.others = record
            self.is_outdated = True
            self._keys.holding.add(self)
        if record and used_key.key == self._queue.key:
            used_key.is_remnant |= self._is_name_remnant
        self.is_outdated |= is_second or used_key.has_votes or used_key.is_remnant
        self.ended()

    def note_fallback(self) -> None:
        if not self.is_sloppy:
            self.is_sloppy = self.is_outdated = True
            self._queue.note_fallback()

    def acknowledged(self, used_key: UsedKey, owner: bytes, batch_id: int, term: int) -> None:
        if used_key.key == self._queue.key:
            self._queue.lease.note_acknowledgement(owner, batch_id, term)

    def raise_set(self, leased_key: LeasedKey, record: bytes, written: bytes) -> None:
        self._keys.racing_sets.raise_set(leased_key, record, written)

    def failed(self, error: Failure) -> None:
        self.failure = error
        self.ended()

    def ended(self) -> None:
        assert self._awaited > 0
        self._awaited -= 1
        if not self._awaited and self._all_ended is not None:
            self._all_ended.set()

    def let_go(self) -> None:
        """Unpins the used keys, and breaks the circles of references to them and to the proposer."""
        self._forget_keys()
        self.failure = None
        del self._before_scan

    def _forget_keys(self) -> None:
        self._keys.holding.discard(self)
        for used_key in self.used_keys.values():
            self._shared.store.unpin(used_key.row_key)
        self.used_keys = {}
        self.working_copies = {}
