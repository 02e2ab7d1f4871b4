"""Runs a script or a transaction on keys of any groups, at the node of its client (R17).

    the lines run (across_view.py) ─▶ reserve and check (used_groups.py) ─▶ commit
       ▲                                 │ a group is in use, or a copy was stale
       └── lock all that it has used ◀───┘

An attempt that meets a conflict, or loses a part, changes nothing and lets go of everything. Then another one begins (R20).
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from contextlib import ExitStack
from copy import copy
from functools import partial
from heapq import nsmallest
from itertools import chain, islice, repeat
from math import inf

from ringwise.core.consensus.part import ABORTED, CHANGED
from ringwise.core.consistency import QUORUM, STRONG, covering, without_fallbacks
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.errors import WHOLE_OR_NOT, Busy, Failure, OverLimit, UnknownOutcome
from ringwise.core.fibers import Future, wait
from ringwise.core.operations.group import Aborted, NoStep, OutOfReach
from ringwise.core.slices import paced, paced_if_many
from ringwise.core.transactions.batches import StepBatch
from ringwise.core.transactions.bulk_part import Conflict
from ringwise.core.transactions.coordinator import Attempt
from ringwise.core.transactions.listings import Listing
from ringwise.core.transactions.locking import LockSet
from ringwise.core.transactions.participant import MustYield
from ringwise.server.errors import is_refusal
from ringwise.server.execute.across_view import AcrossView
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.copies import KEYS_AT_ONCE
from ringwise.server.execute.group_step import Discarded, Result
from ringwise.server.execute.lines import Lines
from ringwise.server.execute.part_commands import NO_TASK
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.publishing import AT_ONCE, StepExclusions
from ringwise.server.execute.used_groups import TOO_SLOW, Stale, lock
from ringwise.server.execute.walk import matching_keys
from ringwise.wire.resp import Request

PATIENCE_TIMEOUTS = 10  # request timeouts for new attempts after a failure
MISSES_MAX = 3  # After so many stale copies under locks, this node is behind, and each group gets a part.
EARLY_KEYS_MAX = 4  # of other nodes, that a script locks before its first run
RUNS_MAX = 20  # of one attempt
ATTEMPTS_AT_ONCE, PAUSE_MS = 3, 20  # afterwards, it pauses between them
TIMES_MAX = 3  # runs for the sake of a later TIME, since the names of its keys may depend on the time
LINES_SEEN_MAX = 64  # or keys, by which a step is planned. One with more shares no batch
NOT_ONE_BUCKET = "a script or a watched transaction can use only one bucket"


class _Member:
    """A step, as one of a batch."""

    def __init__(self, view: PlanView, step: Lines) -> None:
        """It may pause."""
        self.view, self.step, self.result, table = view, step, Future(), view.call.table
        self.task = copy(NO_TASK).of_client(view.call.client)
        self.task.lines = step.lines if step.copies else []
        self.named, self.written = dict.fromkeys(step.watched), dict[bytes, None]()  # keys, as far as that is known
        self.scripts: list[Request] = []
        for line in paced_if_many(step.lines):
            self.named.update(dict.fromkeys(key for key in table.keys_of(line) if can_be(view, key)))
            self.written.update(dict.fromkeys(filter(self.named.__contains__, self._written_by(line))))
            self.scripts += [line] * table.is_script(line)

    def _written_by(self, line: Request) -> list[bytes]:
        """Nothing for a large copy, which lets other steps pass."""
        command, line = self.view.call.table.innermost(line)
        if command is None or self.step.copies:
            return []
        keys = command.keys_of(line)
        if command.is_script:
            return [keys[at] for at in self.view.node.scripts.written_keys(line[1]) if at < len(keys)]
        return [] if "write" not in command.flags else keys[:1] if getattr(command.handler, "stores", False) else keys

    @property
    def shared_script(self) -> Hashable | None:
        """Its script, if it is likely to wait for no other step."""
        transactions, bucket, step = self.view.node.transactions, self.view.bucket, self.step
        if not (len(self.scripts) == len(step.lines) == 1 and self.named) or self.may_publish:
            return None
        if transactions.contended.among(bucket, map(bucket.group_of, self.named)):
            return None
        return (
            (bucket.number, step.lines[0][1])
            if transactions.bulk_parts.may_have_all(bucket, step.level, self.named)
            else None
        )

    @property
    def may_publish(self) -> bool:
        has_published = self.view.node.scripts.has_published
        return bool(self.step.messages) or any(has_published(line[1]) for line in self.scripts[:LINES_SEEN_MAX])


def run_across(view: PlanView, step: Lines) -> Result:
    """For `run_step` (steps.py)."""
    call, bucket, batches = view.call, view.bucket, view.node.transactions.batches
    call.hold_back_others()
    wait(partial(call.client.after_earlier, call.batch, call.index))
    member = view.at_length(_Member, view, step)
    is_short = len(step.lines) <= LINES_SEEN_MAX and len(member.named) <= KEYS_AT_ONCE and not step.copies
    names = [bucket.row_key(bucket.group_of(key)) for key in islice(member.written, LINES_SEEN_MAX)]
    kind, script = ((step.level.name, bool(member.scripts)), member.shared_script) if is_short else (None, None)
    while True:
        batch = batches.enter(member, kind, names, script)
        if batch.members[0] is member:
            _Transaction(batch).run()
        if member.result.get() is not None:
            break
        member.result, script = Future(), None  # its batch was refused
        if not batch.is_loose:
            kind, names = None, []
    result: Result = member.result.get()
    return result


class _Transaction:
    """Of the steps of a batch, one after another."""

    def __init__(self, batch: StepBatch) -> None:
        self._batch = batch
        self._members: list[_Member] = batch.members
        first = self._members[0]
        self._view, self._node = first.view, first.view.node
        self._plan_members()
        self._locks = LockSet({} if batch.is_loose else self._contended_groups(), is_precaution=True)
        self._to_lock: dict[bytes, None] = {}  # before the next run, even if they could be in the bulk part
        self._in_bulk = not first.step.copies
        self._listings: dict[bytes, Listing | None] = {}  # by pattern; None: this attempt has still to scan
        self._runs = self._timed_runs = 0  # The latter have asked for the time.
        self._admission = ExitStack()  # to the Lua states

    def _plan_members(self) -> None:
        named = chain.from_iterable(each.named for each in self._members if each.may_publish)
        self._exclusions = StepExclusions(self._view, map(self._view.bucket.group_of, islice(named, AT_ONCE)))
        self._written = {key: None for each in self._members for key in each.written}  # as far as that is known

    def _lock(self, attempt: Attempt) -> None:
        """Further steps may join the batch while it waits for its first lock, unless it has exclusions."""
        members = len(self._members)
        if self._locks.groups and attempt.lock(self._locks):
            self._node.transactions.contended.note(self._view.bucket, self._written_groups())
        self._batch.close()
        if len(self._members) > members:
            self._plan_members()
            if self._exclusions.are_wanted:
                raise Busy(ABORTED)

    def run(self) -> None:
        """Sets the result of each member, or None if it has to run alone."""
        published: list[Request] = []
        outcomes: Iterable[Result | Failure | None] = repeat(UnknownOutcome(2, 1, WHOLE_OR_NOT))  # after a mistake
        try:
            outcomes = results = self._try_until_committed()
            for member, result in zip(self._members, results, strict=True):
                published += chain(member.step.messages, *result.later)
                member.view.call.client.guarded(member.step.publish)(result)
        except Failure as failure:
            outcomes = repeat(None if is_refusal(failure) and len(self._members) > 1 else failure)
        except Exception:
            self._end(outcomes, published)
            raise
        self._end(outcomes, published)

    def _end(self, outcomes: Iterable[Result | Failure | None], published: list[Request]) -> None:
        self._node.transactions.batches.leave(self._batch)
        self._exclusions.leave(published)
        for member, outcome in zip(self._members, outcomes, strict=False):
            member.result.set(outcome)

    def _written_groups(self) -> list[bytes]:
        return sorted({*map(self._view.bucket.group_of, nsmallest(AT_ONCE, self._written))})

    def _contended_groups(self) -> dict[bytes, bool]:
        """Returns those among the named groups, each with whether it will be written."""
        bucket, named = self._view.bucket, (islice(each.named, LINES_SEEN_MAX) for each in self._members)
        groups = self._node.transactions.contended.among(bucket, map(bucket.group_of, chain.from_iterable(named)))
        written = self._written_groups() if groups else ()
        return {group: group in written for group in groups}

    def _try_until_committed(self) -> list[Result]:
        node, attempt, failed, until_ms = self._node, None, 0, inf
        owners = node.topology.owners[node.bucket.slots[0]]
        level = covering((self._members[0].step.level, STRONG), len(owners), node.topology.spans_datacenters)
        while True:
            if self._exclusions.are_wanted:
                self._batch.close()
                self._exclusions.take_wanted()
            attempt = node.transactions.attempt(node.bucket, level, attempt, self._in_bulk)
            attempt.may_wait = not self._batch.is_loose
            try:
                return self._try(attempt)
            except Failure as failure:
                if self._batch.is_loose:
                    raise
                if isinstance(failure, Conflict) and not failure.names:
                    self._in_bulk = False
                elif isinstance(failure, Conflict) or failure.code == MustYield.code:
                    node.transactions.contended.note(node.bucket, self._written_groups())
                elif not self._exclusions.are_wanted:
                    node.transactions.batches.leave(self._batch)  # the others may not need the group that fails
                    until_ms = min(until_ms, node.now.now_ms + PATIENCE_TIMEOUTS * node.config.request_timeout_ms)
                    is_passing = failure.code == Busy.code and str(failure) != TOO_SLOW
                    if not is_passing or len(self._members) > 1 or node.now.now_ms > until_ms:
                        raise
            if (failed := failed + 1) >= ATTEMPTS_AT_ONCE:
                wait(partial(node.after, PAUSE_MS * node.rng.random()))

    def _try(self, attempt: Attempt) -> list[Result]:
        try:
            with self._admission:
                view, results = self._view.at_length(self._run_until_current, attempt)
            pairs = zip(self._members, results, strict=True)
            publishes = any((each.step.messages and result.replies) or any(result.later) for each, result in pairs)
            if publishes and not self._exclusions.take_rest(view.used.groups):
                raise Busy(ABORTED)
            self._commit(view)
        except Exception:
            attempt.end()
            raise
        attempt.end()
        for key in view.written:
            for member in self._members:
                member.view.call.client.note_write(self._node, key, attempt.level)
            if view.bucket.rules.cache_ms:
                self._node.view(view.bucket).recent.forget(key)
        return results

    def _commit(self, view: AcrossView) -> None:
        parts = [*filter(view.attempt.parts.__contains__, view.used.groups)]
        try:
            view.attempt.commit(parts, view.placement)
        except Failure as failure:
            if str(failure) == CHANGED and not isinstance(failure, Conflict):  # A plain SET has come to a part.
                self._locks.widen(view.used.lock_modes(), parts)
            raise

    def _run_until_current(self, attempt: Attempt) -> tuple[AcrossView, list[Result]]:
        self._listings = dict.fromkeys(self._listings)
        for pattern in self._listings:
            self._listing_of(attempt, pattern)
        self._lock(attempt)
        locked: set[bytes] = set()
        for _ in range(RUNS_MAX):
            if self._members[0].scripts and not attempt.parts:
                self._admission.close()
                self._admission.enter_context(self._node.scripts.across_groups)
            self._lock_early(attempt, locked)
            self._runs += 1
            view = AcrossView.of(self._view, attempt, partial(self._listing_of, attempt))
            try:
                return view, self._run_and_check(view, locked)
            except Failure as failure:
                stale = self._learn_from(view, failure)
                if not isinstance(failure, Stale):
                    raise
                if attempt.has_locked_in_bulk or (stale and not self._listings and self._trusts_copies):
                    raise Conflict([*view.used.groups]) from None
        raise Stale

    def _lock_early(self, attempt: Attempt, locked: set[bytes]) -> None:
        """Adds the keys to the `locked` ones."""
        bucket, bulk = self._view.bucket, attempt.bulk if self._in_bulk else None
        is_on_copies = (attempt.has_lock and self._in_bulk) or self._is_better_on_copies()
        written = () if is_on_copies else paced_if_many(self._written)
        apart = (key for key in written if not (bulk and bulk.partner_for(bucket.slot_of(key))))
        keys = {key: None for key in chain(self._to_lock, apart) if key not in locked}
        try:
            lock(attempt, bucket, keys)
        except Failure:
            self._locks.widen(dict.fromkeys(map(bucket.group_of, paced_if_many([*keys, *self._written])), True), ())
            raise
        locked.update(keys)
        attempt.bulk = bulk
        if bulk is not None:
            bulk.clear()

    def _is_better_on_copies(self) -> bool:
        """Each command of a script on a group that another node holds is a round trip, while copies are read together."""
        if self._runs or not self._members[0].scripts or len(self._written) <= EARLY_KEYS_MAX:
            return False
        serving, slots = self._node.topology.serving, map(self._view.bucket.slot_of, paced_if_many(self._written))
        return sum(self._node.id not in serving[slot] for slot in slots) > EARLY_KEYS_MAX

    @property
    def _trusts_copies(self) -> bool:
        return self._locks.misses < MISSES_MAX and self._runs < RUNS_MAX

    def _learn_from(self, view: AcrossView, failure: Failure) -> list[bytes]:
        """Plans the next run after one that does not count. Returns the groups that were stale or in use."""
        stale = [name for name, group in view.used.groups.items() if group.is_stale]
        if stale or failure.code == MustYield.code:
            self._locks.widen(view.used.lock_modes(), stale)
        is_optimistic = self._trusts_copies and not (self._listings and stale)
        self._written, self._to_lock = view.written, view.used.keys_to_lock(only_contended=is_optimistic)
        self._in_bulk &= self._trusts_copies and self._timed_runs < TIMES_MAX - 1
        if stale and is_optimistic and not self._locks.misses:  # The lock will probably do, without any parts.
            self._to_lock = {}
        return stale

    def _run_and_check(self, view: AcrossView, locked: set[bytes]) -> list[Result]:
        """A run on copies may have seen a state that never existed. So a limit that it has met counts only after the check."""
        view.used.prefetch([key for each in self._members for key in each.named])
        try:
            results = [self._run_member(view, each) for each in self._members]
        except OutOfReach:
            refusal: Failure = NoStep(NOT_ONE_BUCKET)
        except Aborted as aborted:
            raise aborted.failure from None
        except PageUnreadable as fault:
            self._node.loader.wait_for_repair(fault)
            raise Busy(ABORTED) from None
        except Failure as failure:
            refusal = failure
        else:
            self._timed_runs += view.has_told_time
            if view.has_told_time and self._timed_runs < TIMES_MAX and not view.used.are_writes_early(locked):
                self._in_bulk = False
                raise Stale
            if not (view.attempt.parts or view.written):  # it will hold nothing, so it can wait for another admission
                self._admission.close()
            view.used.lock_and_check(locked, writes=True)
            self._check_listings(view)
            return results
        view.used.lock_and_check(locked, writes=False)
        raise refusal

    def _run_member(self, view: AcrossView, member: _Member) -> Result:
        """Notes what its scripts write, for their next call."""
        step, view.task = member.step, member.task
        try:
            result = view.run_lines(step.lines, step.watched, member.view.protocol)
        except OverLimit as limit:
            raise Discarded(limit) if len(step.lines) > 1 or step.watched else limit from None
        for line in member.scripts[:LINES_SEEN_MAX]:
            keys = () if self._listings else view.table.keys_of(line)  # a scan comes before any lock
            if keys and not view.written and self._node.scripts.has_crossed(line[1]):
                continue  # a worker that has found its queue empty will write again
            self._node.scripts.note_crossing(line[1], [at for at, key in enumerate(keys) if key in view.written])
        return result

    def _listing_of(self, attempt: Attempt, pattern: bytes) -> Listing:
        """A scan takes long, and may have to wait for a step on any key. So it comes before the attempt holds any group."""
        if (listing := self._listings.setdefault(pattern)) is None:
            if attempt.parts or attempt.has_lock:
                raise Busy(ABORTED)
            self._in_bulk, attempt.bulk = False, None  # a phantom has to be read within the same attempt
            listing = self._listings[pattern] = Listing(self._node.topology, self._node.bucket, attempt, pattern)
            listing.ask()
            listing.scanned = {*matching_keys(self._view.call, pattern, without_fallbacks(QUORUM))}
        return listing

    def _check_listings(self, view: AcrossView) -> None:
        """Agreed steps may have made or removed further keys. The owners also report those that this step has locked."""
        used, has_phantoms = view.used, False
        for listing in filter(None, self._listings.values()):
            has_phantoms |= any(used.has_existed(key) is not (key in listing.scanned) for key in paced(listing.ask()))
        if has_phantoms:
            raise Stale
