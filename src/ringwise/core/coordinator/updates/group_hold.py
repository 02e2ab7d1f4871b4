"""The hold of a group of keys (R12), from its reservation to its write.

    the steps run on this node's copies ─▶ the owners compare the used keys ─ equal ─▶ they agree on the changes ─▶ one write
                       ▲                                    │
                       └── one differs, and is read ◀───────┘

So a step needs one comparison, however it finds its keys. If the owners have changes of an earlier holder pending, these take the
place of the steps, which then begin again. Without an agreement (agreement.py), as in a minority at `quorum`, each key is read.

The part of a step across groups (R17) waits for its coordinator twice: before its changes are proposed, and when they are chosen.

B6: on very many keys, it decides in slices, and acts in parts.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.consistency import LOCAL, LOCAL_STRONG, STRONG, SYNCED, without_fallbacks
from ringwise.core.coordinator.keyspace.scan import Page
from ringwise.core.coordinator.linearizable.expiry import slowest_ms
from ringwise.core.coordinator.transactions.decisions import decide
from ringwise.core.coordinator.transactions.part import PREPARING, Part, PartStep
from ringwise.core.coordinator.updates.agreement import Agreement, Promise, merge_pending
from ringwise.core.coordinator.updates.held_keys import HeldKeys
from ringwise.core.coordinator.updates.hold import (
    GRANT,
    HELD,
    NOTHING,
    PROMISE,
    WRITING,
    HeldKey,
    Hold,
    Holds,
    Undecided,
    Waiting,
)
from ringwise.core.coordinator.updates.step_records import exists, is_same_record, size_of_change, to_store
from ringwise.core.coordinator.updates.used_key import Afters, Sharing, UsedKey
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.differences import bridge
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import COLD_RUNS_MAX, PageCold, PageUnreadable, without_waiting
from ringwise.core.data.keys import BUCKET_BYTES, key_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.field_times import revives_field
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.linearizable import has_mark, is_linearizable, refuses
from ringwise.core.data.merging.register import is_register
from ringwise.core.data.record import CHECKSUM_BYTES, size_of
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.errors import Busy, Failure, Flushed, Refused, UnknownOutcome, as_unknown
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import Drafts, NeedsMore, Outcome, WideStep
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.marking import mark
from ringwise.core.operations.table import COMMANDS, DECIDE, MISTAKES, Step, failure_of
from ringwise.core.peers.chunks import OFFERED, encode_chunk
from ringwise.core.peers.messages import NodeId
from ringwise.core.replica.intents import intent_in
from ringwise.core.replica.large_writes import LARGE_BYTES
from ringwise.core.replica.reservations import IN_GROUP
from ringwise.core.replica.shared_state import SharedState
from ringwise.core.slices import PACED_AT_ONCE, Later, Work, paced_if_many

# Of one step, as many as a full MULTI can make, and of the steps before it in its hold. Together they fit into a frame.
CHANGES_BYTES_MAX, SHARED_BYTES_MAX = 48 * 1024 * 1024, 4 * 1024 * 1024
LISTED_MAX, PAGE_NAMES = 10_000, 250  # keys of a bucket that a step can list, deleted ones included
ROUNDS_SHARE = 0.75  # of the time for which the reservation lasts. Afterwards, no further keys are read
COMPARISONS_MAX = 8  # of all keys together
NOT_FINISHED = "an earlier step on these keys could not be finished, nothing else was done; try again"
NOT_DECIDED = "an earlier step on these keys waits for the owners of its decision, nothing was done; try again"
PAUSED = "a backup is being made, nothing was done; try again"
NOT_STORED = "a key has changed its kind meanwhile; try again"
LONG_RUNS_MAX = 10  # no deadline ends a long step, and plain SETs could make it begin again for ever
TOO_OFTEN = f"the step has had to begin again {LONG_RUNS_MAX} times, nothing was done; try again"
TOO_SLOW = "the step has not found all its keys while they were reserved, nothing was done; try again"


class GroupHold(Drafts):
    """Runs the steps of a hold whose group is reserved. `is_read`: the grants were a read of the key with its name."""

    # Python finds only 30 attributes quickly without slots.
    __slots__ = (
        "_afters", "_agreement", "_cold_runs", "_compared", "_ends_other_lane", "_found", "_has_changes", "_held", "_hold",
        "_holds", "_is_name_read", "_is_pinned", "_is_proposed", "_keys", "_late", "_listed", "_long_runs", "_marks", "_open",
        "_own_part", "_passed", "_pending", "_rounds", "_shared", "_unstaged",
    )  # fmt: skip

    def __init__(self, holds: Holds, held: HeldKeys, shared: SharedState, hold: Hold, is_read: bool) -> None:
        self._holds, self._held, self._shared, self._hold, self._is_name_read = holds, held, shared, hold, is_read
        self._keys: dict[bytes, UsedKey] = {}
        self._listed: list[bytes] | Failure | None = None
        self._open = 0  # reads, loads or writes
        self._rounds = self._long_runs = self._cold_runs = 0
        self._has_changes = False
        self.is_reserved, self.is_linearizable, self._marks = bool(hold.owners), hold.level.synced, False
        self._agreement: Agreement | None = None
        self._compared: list[UsedKey] = []  # in the last prepare
        self._pending = b""  # changes of an earlier holder, which run in the place of the steps
        self._found = b""  # the same as the owners have told them, even if they are dropped
        self._own_part = step.part if isinstance(step := hold.running[0].step, PartStep) else None
        self._ends_other_lane = False  # it runs no steps, and they begin again afterwards
        self._late: dict[bytes, bytes] = {}  # those of them whose keys have become linearizable (V10)
        self._afters: Afters = []
        self._is_pinned = self._is_proposed = False

    # -- what the steps see

    def open(self, key: bytes, changes: bool) -> Draft:
        """HOT"""
        hold, bucket = self._hold, self.bucket
        if (held := self._keys.get(key)) is None:
            if not bucket.grouped and bucket.group_of(key) != hold.key:
                raise NeedsMore(key)
            rkey, is_read = bucket.heads[len(key)] + key, self._is_name_read and key == hold.key and not self._agreement
            held = self._keys[key] = UsedKey(self, hold, key, hold.slot, rkey, bucket, hold.level, is_read)
        if (draft := self._drafts.get(key)) is None:
            if self._is_pinned:
                self._shared.store.pin(held.rkey)
            local = held.local = self._shared.store.find(held.slot, held.rkey)
            if held.others and self.is_linearizable and is_register(held.others) and not has_mark(local or b""):
                record = held.others  # what a majority has, this node included
            else:
                record = versions.merge(local or b"", held.others) if held.others else local or b""
            if (held.has_votes or is_linearizable(record)) and not self._may_use_linearizable:
                raise NeedsMore(key, is_linearizable=True)
            draft = self._held.draft_of(held, record, held.others != b"", hold)
            if self._own_part is not None:  # its commands come in several turns
                draft.wall_ms = draft.now_ms = self.now_ms
            if self.is_linearizable and not self._pending:
                if held.is_remnant and not is_linearizable(record):
                    draft.record = self._held.without_remnant(record)
                self._held.make_linearizable(draft, held.rkey)
            self._drafts[key] = draft
        if self._marks:
            draft.marks = True
        if changes:
            held.is_target = True
        if not held.is_read or held.may_be_evicted:
            self._is_guess = True
        return draft

    @property
    def _may_use_linearizable(self) -> bool:
        """Pending changes need no level: they were chosen, or are now."""
        return (self.is_linearizable or bool(self._pending)) and not self._holds.registers.is_in_force

    def keys(self) -> list[bytes]:
        if not self.bucket.grouped:
            return super().keys()
        if isinstance(self._listed, Failure):
            raise self._listed
        self._wants_list = self._listed is None
        self._is_guess |= self._wants_list
        listed = [key for key in self._listed or () if key not in self._drafts]
        return listed + [key for key, draft in self._drafts.items() if draft.visible() is not None]

    # -- running

    def run(self, steps: Work | None = None) -> None:
        """B6: if a step is long, they begin again in slices, without those behind it. Nothing else is under way meanwhile."""
        try:
            without_waiting(steps or self._run_steps)
        except Later as later:
            self._pin()
            if isinstance(later, PageCold) and self._cold_runs < COLD_RUNS_MAX:
                self._cold_runs += 1
                self._shared.loader.read_pages(later.read, lambda fault: self._recover(fault) if fault else self.run())
                return
            if self._hold.only_looks:
                self._begin_again()
                return
            self._keep(len(self._outcomes) + 1)
            self._long_runs += 1
            if self._long_runs > LONG_RUNS_MAX:
                self._hold.failure = Busy(TOO_OFTEN)
                self._end()
            else:
                self._in_slices(self._run_long, self._end_long_run)
        except PageUnreadable as fault:
            self._recover(fault)
        else:
            self._go_on()

    def _run_long(self) -> None:
        """A collection that travels as a whole keeps its bytes for the write, which could not pause while it makes them."""
        self._run_steps()
        for key, draft in paced_if_many(self._drafts.items()):
            before, after = self._keys[key].record, draft.record
            if isinstance(after, IndexedCollection) and size_of_change(before, after) == size_of(after) >= LARGE_BYTES:
                after.encoded(may_pause=True)

    def _end_long_run(self) -> None:
        self._decide(self._note_expiries)

    def _note_expiries(self) -> Work:
        """A GET does not wait for the steps. So it may have seen a key or a field expire, which they must not bring back."""
        then_ms, now_ms = self.wall_ms, self._shared.now.wall_ms
        for key, draft in () if self.bucket.grouped or self._pending else paced_if_many(self._drafts.items()):
            if is_linearizable(self._keys[key].record):  # a GET leaves its expiry to a step
                continue
            if (before := self._keys[key].record) and draft.record is not before and not exists(before, now_ms):
                self._is_outdated |= exists(before, then_ms) and exists(draft.record, now_ms)
            elif draft.record is not before:
                self._is_outdated |= revives_field(before, draft.record, then_ms, now_ms)
        return self._go_on

    def _decide(self, choose: Callable[[], Work]) -> None:
        """Calls what `choose` returns. That may pause, and run more than once; then the action gets a tick of its own."""
        try:
            action = choose()
        except Later:
            chosen: list[Work] = []
            then = partial(self._in_next_tick, lambda: chosen.pop()())
            self._in_slices(lambda: chosen.append(choose()), then)
        except PageUnreadable as fault:
            self._recover(fault)
        else:
            action()

    def _in_slices(self, work: Work, then: Work) -> None:
        def until_fault() -> None:
            nonlocal then
            try:
                work()
            except PageUnreadable as fault:
                then = partial(self._recover, fault)

        self._shared.long_steps.run(self._hold.slot, until_fault, lambda: then())

    def _recover(self, fault: PageUnreadable) -> None:
        """S4: none of the steps has had an effect."""

        def refuse(failure: Failure) -> None:
            self._hold.failure = failure
            self._end()

        self._shared.loader.recover(fault, self._begin_again, refuse)

    def _in_next_tick(self, action: Work) -> None:
        self._shared.long_steps.run(self._hold.slot, lambda: None, action)

    def _run_steps(self) -> None:
        hold, wall_ms = self._hold, self._shared.now.wall_ms
        assert hold.state is HELD
        Drafts.__init__(self, hold.bucket, slowest_ms(self._shared.now) if self.is_linearizable else wall_ms, wall_ms)
        self._drafts: dict[bytes, Draft] = {}
        self._is_outdated = self._wants_list = False
        if self._own_part is not None:
            self._own_part.is_anew = True
        self._run_on_drafts()

    def _run_on_drafts(self) -> None:
        hold = self._hold
        self._outcomes: list[Outcome | Failure | None] = []  # None: the step runs again later
        self._guesses: list[Waiting] = []  # steps that have used what is not read yet
        self._size = 0
        self._unstaged: Unstaged | None = None  # has ended the last step, whose outcome is None
        # A majority has kept its promise since this run, so no later step has come before it.
        self._is_confirmed = False
        if self._pending:
            self._is_guess = False
            staged, evicted_upto = self._held.copying.local, self._held.evicted_upto(hold)
            self._late, self._lacking, self._passed = merge_pending(self, self._pending, staged, evicted_upto)
        if self._pending or self._ends_other_lane:
            return
        for waiting in hold.running:
            self._is_guess, self._marks = False, waiting.asked.linearizable
            outcome = self._outcome(waiting, waiting.step) if waiting.level.code == hold.level.code else None
            if waiting.level.code != hold.level.code:  # it needs a linearizable reservation
                break
            self._outcomes.append(outcome)
            if self._is_guess:
                self._guesses.append(waiting)
            if self._size > SHARED_BYTES_MAX or self._unstaged:
                break
        self._keep(len(self._outcomes))

    def _keep(self, count: int) -> None:
        """The other steps wait for the next reservation."""
        hold = self._hold
        hold.running, hold.waiting[:0] = hold.running[:count], hold.running[count:]

    def _outcome(self, waiting: Waiting, step: Step) -> Outcome | Failure | None:
        """A step on one key needs no undo, so successive increments or pushes still become one change (B5). HOT"""
        try:
            if isinstance(step, WideStep):
                return self._run_wide(step)
            draft = self.open(waiting.key, not step.only_reads)
            before = draft.whole() if self._marks or step.name != COMMANDS else b""
            outcome = step.run(draft) or (before, draft.whole())
            if self._marks and draft.whole() is not before:
                mark(draft)
        except NeedsMore as needs:
            is_own = needs.key == waiting.key and not step.is_several
            if not needs.is_linearizable or (self._holds.registers.is_in_force and not is_own):
                return needs.refusal(self.bucket)
            self._holds.make_linearizable(waiting, self.bucket, needs.marks)
            return None
        except Unstaged as unstaged:
            self._unstaged = unstaged.with_traceback(None)
            return None
        except Failure as failure:
            return failure
        except MISTAKES as mistake:
            return failure_of(mistake, self._shared.conditions)
        if draft.sum is None and type(after := draft.whole()) is bytes and after is not self._keys[waiting.key].record:
            self._size += len(after)
        return outcome

    def _run_wide(self, step: WideStep) -> Outcome:
        begin = 0 if step.is_part else self.mark()
        try:
            reply = step.run_in(self)
            used = self.used(begin)
            if (size := sum([size_of_change(*each) for each in paced_if_many(used.values())])) > CHANGES_BYTES_MAX:
                raise Refused(f"a step may change {CHANGES_BYTES_MAX} bytes, and this one would change {size}")
        except (Failure, NeedsMore, *MISTAKES):
            self.undo(begin)
            raise
        for key, (before, after) in paced_if_many(used.items()) if self._marks else ():
            if after is not before:
                mark(self._drafts[key])
        self._size += size
        return reply

    def _go_on(self, is_just_confirmed: bool = False) -> None:
        """Nothing is under way."""
        self._decide(partial(self._next_action, is_just_confirmed))

    def _next_action(self, is_just_confirmed: bool) -> Work:
        hold, find = self._hold, self._shared.store.find
        used, unsure, uncompared, lone = [], [], [], []
        writes, is_same, may_share = bool(self._pending), True, self._agreement is not None and not self._pending
        evicts = self.bucket.rules.evicts
        for key, draft in paced_if_many(self._drafts.items()):
            used.append(held := self._keys[key])
            record = find(held.slot, held.rkey)
            if record is not held.local:
                is_same = is_same and self._still_counts(held, record)
            if not writes:
                writes = draft.whole() is not held.record or draft.evicted_stamp is not None
            if record is None or not held.is_read or (evicts and held.may_be_evicted):
                unsure.append(held)
            if held.compared is None and not self._pending:
                uncompared.append(held)
            if may_share and not held.is_alike and self._is_to_share(held):
                lone.append(held)
        is_read = not (unsure or self._wants_list)
        is_final = is_just_confirmed and is_read and not writes  # whatever SETs have come since
        if hold.failure is not None:
            return self._end
        if not (hold.running or self._pending or self._ends_other_lane) and hold.waiting:
            return self._begin_with_waiting
        if self._held.is_stale(hold) or (self.is_sloppy and self._agreement is not None):
            return self._begin_again
        if self._agreement is not None and self._agreement.is_look and not (is_final and is_same):
            return self._begin_again
        if self._is_outdated or not (is_final or is_same):
            return self.run
        if self._may_be_torn(used, bool(uncompared), is_read):
            return partial(self._prepare, used, writes)
        if self._needs_promise(used, bool(uncompared), writes, is_read):
            return partial(self._prepare, uncompared, writes)
        if not is_read:
            return partial(self._read, unsure)
        return partial(self._share, lone) if lone else partial(self._write, used, writes)

    def _may_be_torn(self, used: list[UsedKey], has_uncompared: bool, is_read: bool) -> bool:
        """Whether the run may have seen a plain SET of one key, and missed an earlier one of another. It has not, if the owners
        have compared all its records together. Keys that are set again and again would never be, so the tries are limited."""
        if self._agreement is None or self.bucket.grouped or self._pending or not 1 < len(used) <= PACED_AT_ONCE:
            return False
        if self._rounds > COMPARISONS_MAX or self._held.share_used(self._hold) > ROUNDS_SHARE / 2:
            return False
        return has_uncompared or (is_read and any(held.record[:CHECKSUM_BYTES] != held.compared for held in used))

    def _still_counts(self, held: UsedKey, record: bytes | None) -> bool:
        """Whether the run stands, although this node has this record now. A SET that it has not seen is later (R11). So a step
        on very many keys, which would never find all of them unchanged, begins again only for those that it changes."""
        draft = self._drafts[held.key]
        is_only_read = draft.record is held.record and draft.evicted_stamp is None
        if is_only_read and len(self._drafts) > PACED_AT_ONCE and record is not None and held.local is not None:
            return True
        return is_same_record(record, held.local or b"")

    def _share(self, lone: list[UsedKey]) -> None:
        self._open = 1 + len(lone)
        for held in lone:
            self._held.writes.confirm(held.key, held.record, held.level, Sharing(self, held), 0, held.bucket)
        self.ended()

    def _is_to_share(self, held: UsedKey) -> bool:
        """V3: owners that lack some patches of a large string get these first, so that the step needs only its own."""
        if held.shared is not None or type(held.record) is not LargeString:
            return False
        after = self._drafts[held.key].record
        return after is not held.record and type(after) is LargeString

    def _begin_again(self) -> None:
        hold = self._hold
        self._let_go()
        hold.needs = max(hold.needs, GRANT if hold.only_looks else PROMISE)
        self._holds.begin_again(hold)

    def _begin_with_waiting(self) -> None:
        """None of its steps is left to run under this reservation."""
        self._let_go()
        self._hold.needs = NOTHING
        self._holds.begin_again(self._hold)

    def _begin_round(self, is_counted: bool) -> bool:
        """False if the steps that still look for their keys were refused, and the others run again."""
        hold, self._rounds = self._hold, self._rounds + is_counted
        if is_counted and self._rounds > 2 and self._held.share_used(hold) > ROUNDS_SHARE:
            late = self._guesses or hold.running
            hold.running = [each for each in hold.running if each not in late]
            for each in late:
                each.sink.failed(each.index, Busy(TOO_SLOW))
            self.run()
            return False
        self._pin()
        return True

    def _pin(self) -> None:
        """Before a wait. If the cache evicted a record meanwhile, the steps would have to run again."""
        self._is_pinned = True
        for key in self._drafts:
            self._shared.store.pin(self._keys[key].rkey)

    # -- the promise

    def _needs_promise(self, used: list[UsedKey], has_uncompared: bool, writes: bool, is_read: bool) -> bool:
        """An update of the key that has the name of the group is only fenced (R11), unless it decides, or a step is open."""
        hold, agreement = self._hold, self._agreement
        if agreement is None:
            is_group = self._wants_list or any(hold.bucket.grouped or each.key != hold.key for each in used)
            is_open = IN_GROUP in hold.told or self._held.acceptor.is_open(hold.rkey)
            is_group |= self._own_part is not None and bool(used)
            return hold.is_exact and (is_group or is_open or hold.only_looks or (bool(used) and hold.must_agree()))
        if (part := self._part) is not None and part.stage is not PREPARING:
            return has_uncompared
        return has_uncompared or (is_read and not (agreement.may_change if writes else self._is_confirmed))

    def _prepare(self, compared: list[UsedKey], writes: bool) -> None:
        if not self._begin_round(is_counted=bool(compared)):
            return
        hold, looks = self._hold, self._agreement is None and not writes and self._may_look(compared)
        if hold.only_looks and not looks:
            self._begin_again()
            return
        if self._agreement is None:
            acceptor, scope = self._held.acceptor, hold.level.read_scope
            scope = scope if self._ends_other_lane else acceptor.scope_at(hold.slot, scope)
            self._agreement = Agreement(self._shared, self._held.polls, acceptor, hold, scope, self)
            for each in self._keys.values():  # a read counts only after the promise
                each.is_read = False
            if hold.bucket.grouped and hold.asked:
                hold.keeps = True
                self._holds.release_when_wanted(hold)
        self._compared = compared
        rkeys, checksums = [each.rkey for each in compared], [each.record[:CHECKSUM_BYTES] for each in compared]
        if looks:
            self._agreement.look(rkeys, checksums)
        else:
            self._agreement.prepare(rkeys, checksums, not writes)

    def _may_look(self, used: list[UsedKey]) -> bool:
        """Whether a look could be enough for steps that have changed nothing. It is not for an expired key: a late holder may
        have extended it in time, and only a ballot keeps that from taking effect."""
        if self._own_part is not None:
            return False
        if self._wants_list or self._ends_other_lane or self._unstaged or not self._held.may_look(self._hold):
            return False
        for held in used:
            if (
                held.local is None
                or held.others
                or held.may_be_evicted
                or 0 < (life := lifetime(held.record)).ends_ms <= self.wall_ms
                or life.fields_ms <= self.wall_ms
            ):
                return False
        return True

    def promised(self, promise: Promise) -> None:
        unread, self._is_confirmed = promise.unread, True
        for at, held in enumerate(self._compared):
            held.compared = held.record[:CHECKSUM_BYTES]
            held.is_read = at not in unread and held.local is not None and not held.others
        self._compared = []
        intent = None
        if promise.pending and promise.pending != self._found:
            self._found = self._pending = promise.pending
            self._is_outdated, intent = True, intent_in(promise.pending)
            for held in self._keys.values():
                held.is_read = False
        if intent is not None:  # its holder has lost the reservation, so nobody waits for its coordinator
            key, run = key_of(intent.rkey), self._holds.run
            decide(run, self.bucket, key, self._go_on_with_intent, commits=False, is_synced=intent.is_synced)
        elif promise.is_crossed and not (self._pending or self._ends_other_lane):
            self._end_other_lane()
        else:
            self._go_on(is_just_confirmed=True)

    def _go_on_with_intent(self, decision: bool | Failure) -> None:
        if isinstance(decision, Failure):
            self._hold.failure = Busy(NOT_DECIDED)
        elif not decision:
            self._pending = encode_chunk([], [], [], [])
        self._go_on()

    def _end_other_lane(self) -> None:
        """Only a majority of that lane can finish or drop its step. Without one, the steps at a sloppy level go on, and merge."""
        hold, agreement = self._hold, self._agreement
        assert agreement is not None
        level = STRONG if agreement.scope == LOCAL else LOCAL_STRONG
        if agreement.is_majority_up(level.read_scope):
            self._let_go()
            hold.level, other = level, GroupHold(self._holds, self._held, self._shared, hold, False)
            other._ends_other_lane = True
            other._run_steps()
            other._prepare([], writes=False)
        else:
            hold.failure = None if hold.level.sloppy else Busy(NOT_FINISHED)
            self._go_on(is_just_confirmed=True)

    def not_agreed(self, failure: Failure | None) -> None:
        if failure is None:
            self._begin_again()
        else:
            self._hold.failure, self._has_changes = failure, isinstance(failure, UnknownOutcome)
            if self._is_proposed and self._own_part is None:
                held, after = next(each for each in self._afters if each[1] is not each[0].record)
                is_traceable = held.rkey in self._held.writes.batches.proposed
                self._hold.undecided = Undecided(held.key, held.rkey, held.record, after, is_traceable)
            self._end()

    # -- reading

    def _read(self, unsure: list[UsedKey]) -> None:
        if not self._begin_round(is_counted=self._agreement is None):
            return
        self._open = 1 + len(unsure) + self._wants_list
        self._read_from(unsure, 0)

    def _read_from(self, unsure: list[UsedKey], start: int) -> None:
        for held in unsure[start : (end := start + PACED_AT_ONCE)]:
            if held.is_sure:
                self._shared.loader.load(held.slot, held.rkey, self.ended, self.failed)
            else:
                self._held.ask_owners(held, again=held.is_read)
        if end < len(unsure):
            self._in_next_tick(partial(self._read_from, unsure, end))
            return
        if self._wants_list:
            self._list([], 0, 0)
        self.ended()

    def found(self, held: UsedKey, record: bytes, is_second: bool) -> None:
        held.is_read, held.is_alike = True, False
        local = self._shared.store.find(held.slot, held.rkey)
        self._is_outdated |= not is_same_record(local, held.local or b"")  # the run has not used what was read
        if record and not is_same_record(local or b"", record):
            held.others, self._is_outdated = record, True
            self._held.holding.add(self)
        self._is_outdated |= is_second or held.has_votes or held.is_remnant
        self.ended()

    def note_fallback(self) -> None:
        if not self.is_sloppy:
            self.is_sloppy = self._is_outdated = True
            self._hold.fallback_counted(0)

    def _list(self, keys: list[bytes], cursor: int, count: int) -> None:
        done = partial(self._add_page, keys, count + PAGE_NAMES)
        self._held.scan(cursor, PAGE_NAMES, self._hold.level, done, self.bucket)

    def _add_page(self, keys: list[bytes], count: int, page: Page | Failure) -> None:
        if isinstance(page, Page):
            keys += [key for key, _ in page.found]
            if page.cursor and count <= LISTED_MAX:
                self._list(keys, page.cursor, count)
                return
            too_many = Refused(f"a script can list at most {LISTED_MAX} keys; send SCAN outside the script")
            self._listed = too_many if page.cursor else keys
        else:
            self._listed = page
        self._is_outdated = True
        self.ended()

    # -- writing

    def _write(self, used: list[UsedKey], writes: bool) -> None:
        if (part := self._part) is not None and not self._part_goes_on(part, writes):
            return
        if self._agreement is not None and self._agreement.is_look:  # a majority has all that the replies rest on
            self._end()
        elif self._pending and self._lacking:
            self._held.copying.ask_if_lost(self._hold.slot, *self._lacking.popitem(), self._drop_pending)
        elif self._unstaged and not (writes or self._unstaged.is_first) and len(self._outcomes) == 1:
            self._pin()
            self._unstaged.stage(self._hold.level, self.run)
        elif not writes or self._is_decision or self._held.pause.admits(self, self._hold.slot, self._end_long_run):
            self._decide(partial(self._gather_changes, used))

    @property
    def _is_decision(self) -> bool:
        """S8: it does not wait for a backup, because the backup waits for the parts that wait for it."""
        return self._held.pause.is_on and any(each.step.name == DECIDE for each in self._hold.running)

    def _drop_pending(self, is_lost: bool) -> None:
        """V11: if no owner has their copy, none has stored the changes, or ever can. Else they wait for that owner."""
        if is_lost:
            self._pending = encode_chunk([], [], [], [])
            self.run()
        else:
            self._hold.failure = Busy(NOT_FINISHED)
            self._end()

    def _gather_changes(self, used: list[UsedKey]) -> Work:
        afters, rows, proposed, is_alike = [], [], {}, True
        proposes = self._agreement is not None and not self._pending
        for held in paced_if_many(used):
            afters.append((held, after := self._held.with_tombstone(self._drafts[held.key])))
            if proposes and after is not held.record:
                if type(after) is bytes:
                    rows.append((held.slot, held.rkey, held.record[:CHECKSUM_BYTES], after))
                else:
                    bridge(held.record, after)
                    rows.append((held.slot, held.rkey, *collection_sync.as_sent(held.base_of(after), after)))
                    is_alike = is_alike and rows[-1][2] != OFFERED  # an owner without the copy would store the rest
                proposed[held.rkey], is_alike = after, is_alike and held.is_alike
        if rows and (part := self._part) is not None:
            part.is_synced, is_alike = self.is_linearizable, False
            rows.insert(0, part.intent.as_row())
        changes = encode_chunk(*zip(*rows, strict=True)) if rows else self._pending
        if len(used) <= PACED_AT_ONCE:
            return partial(self._propose, afters, changes, proposed, is_alike)
        return partial(self._check_again, used, partial(self._propose, afters, changes, proposed, False))

    def _check_again(self, used: list[UsedKey], propose: Work) -> None:
        """Others have had turns. V2: a plain SET may have issued the same dot as a step, and cannot once that is `proposed`."""
        find = self._shared.store.find
        changed = [held for held in used if find(held.slot, held.rkey) is not held.local]
        if self._held.is_stale(self._hold):
            self._begin_again()
        elif all(self._still_counts(held, find(held.slot, held.rkey)) for held in changed):
            propose()
        else:
            self.run()

    def _propose(self, afters: Afters, changes: bytes, proposed: dict[bytes, bytes], is_alike: bool) -> None:
        """`is_alike`: the other owners can store the changes at once."""
        keys, agreement, self._afters, self._open = self._held, self._agreement, afters, 1
        if agreement is None or not (changes or (agreement.has_doubt and agreement.may_accept)):
            self._store(b"")
            return
        first = next((held for held, after in afters if after is not held.record), None)
        if first is not None and keys.batch_for(first, self._go_on) is None:  # afterwards it is too late to refuse
            return
        self._is_proposed |= bool(proposed)
        keys.writes.batches.proposed.update(proposed)
        agreement.accept(changes, may_be_stored=self._is_proposed and is_alike)

    def chosen(self, stored_at: NodeId) -> None:
        if self._is_proposed and (part := self._part) is not None:
            part.has_intent()
        else:
            self._store_chosen(stored_at)

    def _store_chosen(self, stored_at: NodeId) -> None:
        self._has_changes = self._is_proposed or bool(self._pending)
        self._hold.state = WRITING
        level = without_fallbacks(self._hold.level)
        if self._pending and any(has_mark(after) for _, after in self._afters):
            level = SYNCED
        for held, _ in self._afters:  # the step is settled only when owners have it, and a fallback node may be faster
            held.level = level
        for rkey, state in self._late.items():
            self._shared.late_writes.keep(rkey, state)
        self._store(stored_at)

    def _store(self, stored_at: NodeId, start: int = 0) -> None:
        """As ordinary records. A plain SET may have changed this node's own while the owners agreed. Chosen changes stay
        pending until all are stored, so very many can go in parts."""
        hold, keys, find, batch = self._hold, self._held, self._shared.store.find, None
        end = start + PACED_AT_ONCE if hold.state is WRITING else len(self._afters)
        afters, again = self._afters[start:end], partial(self._store, b"", start)
        if start and (hold.failure is not None or hold.rkey[:BUCKET_BYTES] not in self._shared.buckets.live):
            self.failed(hold.failure or Flushed())
            return
        present = {held: find(held.slot, held.rkey) for held, after in afters if after is not held.record}
        others = {held: record for held, record in present.items() if record is not held.local or record is None}
        if cold := [held for held, record in others.items() if record is None]:  # a pin does not keep "absent"
            self._shared.loader.load(hold.slot, cold[0].rkey, again, self.failed)
            return
        if others and any(refuses(others.get(held) or b"", after) for held, after in afters):
            self.failed(Busy(NOT_STORED))
            return
        states: dict[UsedKey, bytes] = {}
        try:  # before the first one is stored
            for held, after in afters:
                if (type(after) is not bytes or held in others) and after is not held.record:
                    states[held] = to_store(held.local or b"", present[held] or b"", after)
                if (held.others or held in others or self._pending) and after is not held.record:
                    self._shared.late_writes.keep_replaced(held.rkey, states.get(held, after), present[held] or b"")
        except PageUnreadable as fault:
            self.failed(fault.failure)
            return
        if present and (batch := keys.batch_for_all(present, again)) is None:
            return
        if batch is not None and stored_at and batch.local and batch.need > 1:
            batch = keys.writes.batches.open_apart(batch, stored_at)
        elif batch is not None and not batch.local and self._shared.topology.stores(hold.peer, hold.slot):
            batch = keys.writes.batches.open_apart(
                batch, b""
            )  # T4: it has begun to give up its place, and still has a vote
        hold.state, self._has_changes = WRITING, self._has_changes or batch is not None
        first, batches = len(batch.rows) if batch else 0, keys.writes.batches
        self._open += len(present)
        for held, after in afters:
            is_changed = after is not held.record
            if batch is not None and is_changed:
                if held.key == hold.key:
                    hold.written = after[:CHECKSUM_BYTES]
                batches.add(batch, held.slot, held.rkey, present[held] or b"", states.get(held, after), held, 0)
                if batch.local:
                    batches.proposed.pop(held.rkey, None)
            if (not is_changed or type(held.record) is not bytes) and held.record and keys.is_on_too_few(held):
                self._open += 1
                keys.writes.confirm(held.key, after, held.level, held, 0, held.bucket)
        if batch is not None:
            batch.joined = batch.joined.union(range(first + 1, len(batch.rows)))
        for held, after in afters if others else ():
            if held in others and (overlapping := keys.acceptor.reservations.overlapping_set(held.rkey)):
                keys.raise_set(held, overlapping, after)
        for held, after in afters if self._pending and hold.level.read_scope != LOCAL else ():
            if held.rkey in self._passed:
                keys.raise_passed_set(held, after)
        if end < len(self._afters):
            self._in_next_tick(partial(self._store, b"", end))
        else:
            self.ended()

    # -- the part of a step across groups (R17)

    @property
    def _part(self) -> Part | None:
        """Unless something else runs in its place."""
        return None if self._pending or self._ends_other_lane else self._own_part

    def _part_goes_on(self, part: Part, writes: bool) -> bool:
        """S8: it must not wait for a backup, which may wait for the other parts."""
        try:
            if isinstance(outcome := self._outcomes[0], Failure):
                raise outcome
            if not part.has_run(self):
                return False
            if writes and self._held.pause.is_on:
                raise Busy(PAUSED)
        except Failure as failure:
            self.drop_part(failure, is_decided=False)
            return False
        return True

    def run_further(self) -> None:
        self._rounds = self._long_runs = self._cold_runs = 0
        self.run(self._run_on_drafts)

    def prepare_part(self) -> None:
        self._rounds, self._is_confirmed = 0, False
        self._end_long_run()

    def store_part(self) -> None:
        if self._hold.rkey[:BUCKET_BYTES] in self._shared.buckets.live:
            self._store_chosen(b"")
        else:
            self.drop_part(Flushed(), is_decided=False)

    def drop_part(self, failure: Failure, is_decided: bool) -> None:
        """`is_decided`: its intent is aborted, so that the owners can forget it as if it had been stored."""
        if is_decided and self._agreement is not None:
            self._agreement.end(is_stored=True)
            self._agreement = None
        self._hold.failure = failure
        self._end()

    # -- the end

    def raise_set(self, held: HeldKey, record: bytes, written: bytes) -> None:
        self._held.raise_set(held, record, written)

    def failed(self, error: Failure) -> None:
        self._hold.failure = as_unknown(error) if self._has_changes else error
        self.ended()

    def ended(self) -> None:
        """Counts one read, load or write as ended, and goes on after the last one."""
        assert self._open > 0
        self._open -= 1
        if not self._open and self._hold.state is WRITING:
            self._end()
        elif not self._open:
            self._go_on()

    def _let_go(self) -> None:
        self._held.holding.discard(self)
        if self._own_part is not None:
            self._own_part.is_waiting = True
        proposed = self._held.writes.batches.proposed
        for held in self._keys.values() if self._is_pinned else ():
            self._shared.store.unpin(held.rkey)
            if self._is_proposed and held.rkey in proposed:  # V2: another holder may still store these dots
                self._shared.dots.retire(proposed.pop(held.rkey))
        if self._agreement is not None:
            is_written = self._hold.state is WRITING and self._hold.failure is None
            self._agreement.end(is_written)
        self._held.pause.leave(self)
        # They refer to this object, which only the garbage collector could free then.
        self._keys, self._afters, self._agreement = {}, [], None

    def _end(self) -> None:
        hold, is_agreed = self._hold, self._agreement is not None
        self._let_go()
        if self._pending or self._ends_other_lane:  # the steps have not run
            hold.state, hold.written = HELD, b""
            if hold.failure is None:
                self._holds.begin_again(hold)
                return
            hold.failure = Busy(NOT_FINISHED) if self._has_changes else hold.failure
            self._holds.end(hold)
            return
        if hold.failure is None or self._has_changes:
            for waiting, outcome in zip(hold.running, self._outcomes, strict=True):
                waiting.outcome = outcome or b""
            if self._unstaged:
                self._put_off(hold.running.pop(), self._unstaged)
        (self._holds.end if is_agreed else self._holds.fence)(hold)

    def _put_off(self, waiting: Waiting, unstaged: Unstaged) -> None:
        """V11: other steps go on during its first copy. For a further one, it becomes the first of the next reservation."""
        if unstaged.is_first:
            unstaged.stage(waiting.level, partial(self._holds.run_anew, waiting, self.bucket))
        else:
            self._hold.waiting.insert(0, waiting)
