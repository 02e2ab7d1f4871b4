"""The hold of a group of keys (R12), from its reservation to its write.

    the steps run on this node's copies ─▶ the owners compare the used keys ─ equal ─▶ they agree on the changes ─▶ one write
                       ▲                                    │
                       └── one differs, and is read ◀───────┘

So a step needs one comparison, however it finds its keys. If the owners have changes of an earlier holder pending, these take the
place of the steps, which then begin again. Without an agreement (agreement.py), as in a minority at `quorum`, each key is read.

The part of a step across groups (R17) waits for its coordinator twice: before its changes are proposed, and when they are chosen.

B6: on very many keys, it decides in slices, and acts in parts.

This file decides what comes next. group_run.py runs the steps, group_fetch.py reads their keys, and group_write.py stores their
changes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import attrgetter

from ringwise.core.consistency import LOCAL, LOCAL_STRONG, STRONG
from ringwise.core.coordinator.transactions.decisions import resolve
from ringwise.core.coordinator.transactions.part import PREPARING, Part
from ringwise.core.coordinator.updates.agreement import Agreement, Promise
from ringwise.core.coordinator.updates.group_fetch import GroupFetch
from ringwise.core.coordinator.updates.group_run import GroupRun
from ringwise.core.coordinator.updates.group_write import GroupWrite, changes_of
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
from ringwise.core.coordinator.updates.step_records import is_same_record
from ringwise.core.coordinator.updates.used_key import Afters, Sharing, UsedKey
from ringwise.core.data.collections.page_faults import COLD_RUNS_MAX, PageCold, PageUnreadable, without_waiting
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.errors import Busy, Failure, Flushed, UnknownOutcome, as_unknown
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.operations.table import DECIDE, HAS_PLACED
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.messages import NodeId
from ringwise.core.replica.intents import intent_in
from ringwise.core.replica.proposals import Proposals
from ringwise.core.replica.reservations import IN_GROUP
from ringwise.core.replica.shared_state import SharedState
from ringwise.core.slices import PACED_AT_ONCE, Later, Work, is_in_slices, paced_if_many

ROUNDS_SHARE = 0.75  # of the time for which the reservation lasts. Afterwards, no further keys are read
COMPARISONS_MAX = 8  # of all keys together
NOT_FINISHED = "an earlier step on these keys could not be finished, nothing else was done; try again"
NOT_DECIDED = "an earlier step on these keys waits for the owners of its decision, nothing was done; try again"
PAUSED = "a backup is being made, nothing was done; try again"
LONG_RUNS_MAX = 10  # no deadline ends a long step, and plain SETs could make it begin again for ever
TOO_OFTEN = f"the transaction has had to begin again {LONG_RUNS_MAX} times, nothing was done; try again"
TOO_SLOW = "the transaction has not found all its keys while they were reserved, nothing was done; try again"

_name_of_step = attrgetter("step.name")


class GroupHold:
    """For the steps of a hold whose group is reserved. `is_read`: the grants were a read of the key with its name."""

    def __init__(self, holds: Holds, held: HeldKeys, shared: SharedState, hold: Hold, is_read: bool) -> None:
        self._holds, self._held, self._shared, self._hold = holds, held, shared, hold
        self._run = GroupRun(self, holds, held, shared, hold, is_read)
        self.awaited = 0  # reads, loads or writes
        self._rounds = self._long_runs = self._cold_runs = 0
        self.has_changes = self._is_proposed = self._has_paused = False
        self._agreement: Agreement | None = None
        self._compared: list[UsedKey] = []  # in the last prepare
        self._found = b""  # pending changes as the owners have told them, even if they are dropped
        hold.is_remnant = hold.bucket.evicts and held.has_lost_last_write(hold)  # before any read repair
        self._afters: Afters = []

    # -- running

    def run(self, steps: Work | None = None) -> None:
        """B6: if a step is long, they begin again in slices, without those behind it. Nothing else is under way meanwhile."""
        run = self._run
        try:
            without_waiting(steps or run.run_steps)
        except Later as later:
            run.pin()
            if isinstance(later, PageCold) and self._cold_runs < COLD_RUNS_MAX:
                self._cold_runs += 1
                self._shared.loader.read_pages(later.read, lambda fault: self._recover(fault) if fault else self.run())
                return
            if self._hold.only_looks:
                self._begin_again()
                return
            run.keep(len(run.outcomes) + 1)
            self._long_runs += 1
            if self._long_runs > LONG_RUNS_MAX:
                self._hold.failure = Busy(TOO_OFTEN)
                self._end()
            else:
                self._in_slices(run.run_long, self._end_long_run)
        except PageUnreadable as fault:
            self._recover(fault)
        else:
            self._go_on()

    def _end_long_run(self) -> None:
        self._decide(self._note_expiries)

    def _note_expiries(self) -> Work:
        self._run.note_expiries()
        return self._go_on

    def _decide(self, choose: Callable[[], Work]) -> None:
        """Calls what `choose` returns. That may pause, and run more than once; then the action gets a turn of its own."""
        try:
            action = choose()
        except Later:
            self._run.pin()
            self._has_paused = True
            chosen: list[Work] = []
            then = partial(self._shared.long_steps.in_later_turn, self._hold.slot, lambda: chosen.pop()())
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

    def _go_on(self, is_just_confirmed: bool = False) -> None:
        """Nothing is under way."""
        self._decide(partial(self._next_action, is_just_confirmed))

    def _next_action(self, is_just_confirmed: bool) -> Work:
        run, hold, find = self._run, self._hold, self._shared.store.find
        used, unsure, uncompared, lone = [], [], [], []
        writes, is_same, may_share = bool(run.pending), True, self._agreement is not None and not run.pending
        evicts = run.bucket.evicts
        for key, draft in paced_if_many(run.drafts.items()):
            used.append(held := run.used_keys[key])
            record = find(held.slot, held.rkey)
            if record is not held.local:
                is_same = is_same and run.still_counts(held, record)
            if not writes:
                writes = draft.whole() is not held.record or draft.evicted_stamp is not None
            if record is None or not held.is_read or (evicts and held.may_be_evicted):
                unsure.append(held)
            if held.compared is None and not run.pending:
                uncompared.append(held)
            if may_share and not held.is_alike and run.is_to_share(held):
                lone.append(held)
        is_read = not (unsure or run.wants_list)
        is_final = is_just_confirmed and is_read and not writes  # whatever SETs have come since
        if hold.failure is not None:
            return self._end
        if not (hold.running or run.pending or run.ends_other_lane) and hold.waiting:
            return self._begin_with_waiting
        if not hold.owners and self._held.has_regained_majority(hold):
            return self._begin_again
        if self._held.is_stale(hold) or (run.is_sloppy and self._agreement is not None):
            return self._begin_again
        if self._agreement is not None and self._agreement.is_look:
            if not (is_final and is_same):
                return self._begin_again
            if not (run.is_outdated or uncompared):  # a majority has all that the replies rest on
                return self._end
        if not (is_final or is_same) and is_in_slices():
            return self._run_fewer
        if run.is_outdated or not (is_final or is_same):
            return self.run
        if self._may_be_torn(used, bool(uncompared), is_read):
            return partial(self._prepare, used, writes)
        if self._needs_promise(used, bool(uncompared), writes, is_read):
            return partial(self._prepare, uncompared, writes)
        if not is_read:
            return partial(self._read, unsure)
        return partial(self._share, lone) if lone else partial(self._write, used, writes)

    def _run_fewer(self) -> None:
        """A key has changed during a pause, and could do so in each one. Few steps need no pause, or count as a long run."""
        if not self._run.pending:
            self._run.keep(max(1, len(self._hold.running) // 2))
        self.run()

    def _may_be_torn(self, used: list[UsedKey], has_uncompared: bool, is_read: bool) -> bool:
        """Whether the run may have seen a plain SET of one key, and missed an earlier one of another. It has not, if the owners
        have compared all its records together. Keys that are set again and again would never be, so the tries are limited."""
        if (
            self._agreement is None
            or self._run.bucket.grouped
            or self._run.pending
            or not 1 < len(used) <= PACED_AT_ONCE
        ):
            return False
        if self._rounds > COMPARISONS_MAX or self._held.share_used(self._hold) > ROUNDS_SHARE / 2:
            return False
        return has_uncompared or (is_read and any(held.record[:CHECKSUM_BYTES] != held.compared for held in used))

    def _share(self, lone: list[UsedKey]) -> None:
        self.awaited = 1 + len(lone)
        for held in lone:
            self._held.writes.confirm(held.key, held.record, held.level, Sharing(self, held), 0, held.bucket)
        self.ended()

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
            late = self._run.guesses or hold.running
            hold.running = [each for each in hold.running if each not in late]
            for each in late:
                each.sink.failed(each.index, Busy(TOO_SLOW))
            self.run()
            return False
        self._run.pin()
        return True

    # -- the promise

    def _needs_promise(self, used: list[UsedKey], has_uncompared: bool, writes: bool, is_read: bool) -> bool:
        """An update of the key that has the name of the group is only fenced (R11), unless it decides, or a step is open."""
        run, hold, agreement = self._run, self._hold, self._agreement
        if agreement is None:
            if hold.only_looks:
                return hold.is_exact
            is_group = run.wants_list or any(hold.bucket.grouped or each.key != hold.key for each in used)
            is_open = IN_GROUP in hold.told or self._held.acceptor.is_open(hold.rkey)
            is_group |= run.own_part is not None and bool(used)
            return hold.is_exact and (is_group or is_open or (bool(used) and hold.must_agree()))
        if (part := run.part) is not None and part.stage is not PREPARING:
            return has_uncompared
        return has_uncompared or (is_read and not (agreement.may_change if writes else run.is_confirmed))

    def _prepare(self, compared: list[UsedKey], writes: bool) -> None:
        run = self._run
        if not self._begin_round(is_counted=bool(compared)):
            return
        hold, looks = self._hold, self._agreement is None and not writes and self._may_look(compared)
        if hold.only_looks and not looks:
            self._begin_again()
            return
        if self._agreement is None:
            acceptor, scope = self._held.acceptor, hold.level.read_scope
            scope = scope if run.ends_other_lane else acceptor.scope_at(hold.slot, scope)
            self._agreement = Agreement(self._shared, self._held.polls, acceptor, hold, scope, self)
            run.is_name_read = False  # a read counts only after the promise
            for each in run.used_keys.values():
                each.is_read = False
            if hold.bucket.grouped and hold.asked:
                hold.keeps = True
                self._holds.release_when_wanted(hold)
        self._compared = compared
        rkeys, checksums = [each.rkey for each in compared], [each.record[:CHECKSUM_BYTES] for each in compared]
        if looks:
            self._agreement.look(rkeys, checksums)
        elif (
            (asked := hold.prepare)
            and rkeys == [asked.rkey]
            and self._held.is_promised(hold, asked, compared[0].record)
        ):
            self._agreement.prepare(rkeys, checksums, False, promised_by=asked.peer)
        else:
            self._agreement.prepare(rkeys, checksums, not writes)

    def _may_look(self, used: list[UsedKey]) -> bool:
        """Whether a look could be enough for steps that have changed nothing. It is not for an expired key: a late holder may
        have extended it in time, and only a ballot keeps that from taking effect. The same holds for a late placement (R17)."""
        run = self._run
        if run.own_part is not None or HAS_PLACED in map(_name_of_step, self._hold.running):
            return False
        if run.wants_list or run.ends_other_lane or run.unstaged or not self._held.may_look(self._hold):
            return False
        for held in used:
            if (
                held.local is None
                or held.others
                or held.may_be_evicted
                or 0 < (life := lifetime(held.record)).ends_ms <= run.wall_ms
                or life.fields_ms <= run.wall_ms
            ):
                return False
        return True

    def promised(self, promise: Promise) -> None:
        run = self._run
        unread, run.is_confirmed = promise.unread, True
        for at, held in enumerate(self._compared):
            held.compared = held.record[:CHECKSUM_BYTES]
            held.is_read = at not in unread and held.local is not None and not held.others
        self._compared = []
        intent = None
        if promise.pending and promise.pending != self._found:
            self._found = run.pending = promise.pending
            run.is_outdated, intent = True, intent_in(promise.pending)
            for held in run.used_keys.values():
                held.is_read = False
        if intent is not None:  # its holder has lost the reservation, so nobody waits for its coordinator
            resolve(self._holds.run, run.bucket, intent, self._go_on_with_intent)
        elif promise.is_crossed and not (run.pending or run.ends_other_lane):
            self._end_other_lane()
        else:
            self._go_on(is_just_confirmed=True)

    def _go_on_with_intent(self, decision: bool | Failure) -> None:
        if isinstance(decision, Failure):
            self._hold.failure = Busy(NOT_DECIDED)
        elif not decision:
            self._run.pending = encode_chunk([], [], [], [])
        self._go_on()

    def _end_other_lane(self) -> None:
        """Only a majority of that lane can finish or drop its step. Without one, the steps at a sloppy level go on, and merge."""
        hold, agreement = self._hold, self._agreement
        assert agreement is not None
        level = STRONG if agreement.scope == LOCAL else LOCAL_STRONG
        if agreement.is_majority_up(level.read_scope):
            self._let_go()
            hold.level, other = level, GroupHold(self._holds, self._held, self._shared, hold, False)
            other._run.ends_other_lane = True
            other._run.run_steps()
            other._prepare([], writes=False)
        else:
            hold.failure = None if hold.level.sloppy else Busy(NOT_FINISHED)
            self._go_on(is_just_confirmed=True)

    def not_agreed(self, failure: Failure | None) -> None:
        if failure is None:
            self._begin_again()
        else:
            self._hold.failure, self.has_changes = failure, isinstance(failure, UnknownOutcome)
            if self._is_proposed and self._run.own_part is None:
                held, after = next(each for each in self._afters if each[1] is not each[0].record)
                is_traceable = held.rkey in self._held.writes.batches.proposed
                self._hold.undecided = Undecided(held.key, held.rkey, held.record, after, is_traceable)
            self._end()

    # -- reading

    def _read(self, unsure: list[UsedKey]) -> None:
        if not self._begin_round(is_counted=self._agreement is None):
            return
        self.awaited = 1 + len(unsure) + self._run.wants_list
        GroupFetch(self, self._run, self._held, self._shared, self._hold).read(unsure)

    def found(self, held: UsedKey, record: bytes, is_second: bool) -> None:
        run = self._run
        held.is_read, held.is_alike = True, False
        local = self._shared.store.find(held.slot, held.rkey)
        run.is_outdated |= not is_same_record(local, held.local or b"")  # the run has not used what was read
        if record and not is_same_record(local or b"", record):
            held.others, run.is_outdated = record, True
            self._held.holding.add(self)
        if record and held.key == self._hold.key:
            held.is_remnant |= self._hold.is_remnant
        run.is_outdated |= is_second or held.has_votes or held.is_remnant
        self.ended()

    def note_fallback(self) -> None:
        run = self._run
        if not run.is_sloppy:
            run.is_sloppy = run.is_outdated = True
            self._hold.fallback_counted(0)

    # -- writing

    def _write(self, used: list[UsedKey], writes: bool) -> None:
        run = self._run
        if (part := run.part) is not None and not self._part_goes_on(part, writes):
            return
        if run.pending and run.lacking:
            self._held.copying.ask_if_lost(self._hold.slot, *run.lacking.popitem(), self._drop_pending)
        elif run.unstaged and not (writes or run.unstaged.is_first) and len(run.outcomes) == 1:
            run.pin()
            run.unstaged.stage(self._hold.level, self.run)
        elif not writes or self._is_decision or self._held.pause.admits(self, self._hold.slot, self._end_long_run):
            self._decide(partial(self._gather_changes, used, writes))

    @property
    def _is_decision(self) -> bool:
        """S8: it does not wait for a backup, because the backup waits for the parts that wait for it."""
        return self._held.pause.is_on and any(each.step.name == DECIDE for each in self._hold.running)

    def _drop_pending(self, is_lost: bool) -> None:
        """V11: if no owner has their copy, none has stored the changes, or ever can. Else they wait for that owner."""
        if is_lost:
            self._run.pending = encode_chunk([], [], [], [])
            self.run()
        else:
            self._hold.failure = Busy(NOT_FINISHED)
            self._end()

    def _gather_changes(self, used: list[UsedKey], writes: bool) -> Work:
        changes = changes_of(self._run, self._held, used, self._agreement is not None)
        propose, may_have_paused = partial(self._propose, *changes), writes and self._has_paused
        return partial(self._check_again, used, propose) if may_have_paused or len(used) > PACED_AT_ONCE else propose

    def _check_again(self, used: list[UsedKey], propose: Work) -> None:
        """Others have had turns. V2: a plain SET may have issued the same dot as a step, and cannot once that is `proposed`."""
        find = self._shared.store.find
        changed = [held for held in used if find(held.slot, held.rkey) is not held.local]
        if self._held.is_stale(self._hold):
            self._begin_again()
        elif all(self._run.still_counts(held, find(held.slot, held.rkey)) for held in changed):
            propose()
        else:
            self._run_fewer()

    def _propose(self, afters: Afters, changes: bytes, proposed: Proposals, is_alike: bool) -> None:
        """`is_alike`: the other owners can store the changes at once."""
        keys, agreement, self._afters, self.awaited = self._held, self._agreement, afters, 1
        if agreement is None or not (changes or (agreement.has_doubt and agreement.may_accept)):
            self._new_write().store(b"")
            return
        first = next((held for held, after in afters if after is not held.record), None)
        # After the accept, it is too late to refuse the write.
        if first is not None and keys.batch_for(first, self._go_on, is_chosen=False) is None:
            return
        self._is_proposed |= bool(proposed)
        keys.writes.batches.proposed.update(proposed)
        agreement.accept(changes, may_be_stored=self._is_proposed and is_alike)

    def chosen(self, stored_at: NodeId) -> None:
        if self._is_proposed and (part := self._run.part) is not None and not part.is_last:
            part.has_intent()
        else:
            self._store_chosen(stored_at)

    def _store_chosen(self, stored_at: NodeId) -> None:
        self.has_changes = self._is_proposed or bool(self._run.pending)
        self._new_write().store_chosen(stored_at)

    def _new_write(self) -> GroupWrite:
        return GroupWrite(self, self._run, self._held, self._shared, self._hold, self._afters)

    # -- the part of a step across groups (R17)

    def _part_goes_on(self, part: Part, writes: bool) -> bool:
        """S8: it must not wait for a backup, which may wait for the other parts."""
        try:
            if isinstance(outcome := self._run.outcomes[0], Failure):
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
        self.run(self._run.run_on_drafts)

    def prepare_part(self) -> None:
        self._rounds, self._run.is_confirmed = 0, False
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
        self._held.racing_sets.raise_set(held, record, written)

    def failed(self, error: Failure) -> None:
        self._hold.failure = as_unknown(error) if self.has_changes else error
        self.ended()

    def ended(self) -> None:
        """Counts one read, load or write as ended, and goes on after the last one."""
        assert self.awaited > 0
        self.awaited -= 1
        if not self.awaited and self._hold.state is WRITING:
            self._end()
        elif not self.awaited:
            self._go_on()

    def _let_go(self) -> None:
        run = self._run
        self._held.holding.discard(self)
        if run.own_part is not None:
            run.own_part.is_waiting = True
        proposed = self._held.writes.batches.proposed
        for held in run.used_keys.values() if run.is_pinned else ():
            self._shared.store.unpin(held.rkey)
            if self._is_proposed and held.rkey in proposed:  # V2: another holder may still store these dots
                self._shared.dots.retire(proposed.pop(held.rkey)[1])
        if self._agreement is not None:
            is_written = self._hold.state is WRITING and self._hold.failure is None
            self._agreement.end(is_written)
        self._held.pause.leave(self)
        # They refer to this object, which only the garbage collector could free then.
        self._afters, self._agreement = [], None
        run.let_go()

    def _end(self) -> None:
        run, hold, is_agreed = self._run, self._hold, self._agreement is not None
        self._let_go()
        if run.pending or run.ends_other_lane:  # the steps have not run
            has_time = hold.running and not self._holds.is_late(hold.slot, hold.running[0])
            if has_time and hold.state is WRITING and isinstance(hold.failure, UnknownOutcome):
                hold.failure = None  # the other owners may only have to fetch a collection first
            hold.state, hold.written = HELD, b""
            if hold.failure is None:
                self._holds.begin_again(hold)
                return
            hold.failure = Busy(NOT_FINISHED) if self.has_changes else hold.failure
            self._holds.end(hold)
            return
        if hold.failure is None or self.has_changes:
            for waiting, outcome in zip(hold.running, run.outcomes, strict=True):
                waiting.outcome = outcome or b""
            if run.unstaged:
                self._put_off(hold.running.pop(), run.unstaged)
        (self._holds.end if is_agreed else self._holds.fence)(hold)

    def _put_off(self, waiting: Waiting, unstaged: Unstaged) -> None:
        """V11: other steps go on during its first copy. For a further one, it becomes the first of the next reservation."""
        if unstaged.is_first:
            unstaged.stage(waiting.level, partial(self._holds.run_anew, waiting, self._run.bucket))
        else:
            self._hold.waiting.insert(0, waiting)
