"""Runs a script or a transaction on keys of any groups, at the node of its client (R17).

    the lines run (across_view.py) ─▶ prepare (core/transactions/coordinator.py) ─▶ commit
       ▲                                 │ a group is in use, or a copy was stale
       └── lock all that it has used ◀───┘

An attempt that meets a conflict, or loses a participant, changes nothing and lets go of everything. Then another one begins
(R20).
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from copy import copy
from functools import partial
from heapq import nsmallest
from itertools import chain, islice, repeat
from math import inf

from ringwise.core.consistency import QUORUM, without_fallbacks
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.errors import (
    WHOLE_OR_NOT,
    Abandoned,
    Busy,
    Cause,
    Failure,
    OverLimit,
    QuorumNotReached,
    TooLate,
    UnknownOutcome,
)
from ringwise.core.fibers import Future, wait
from ringwise.core.operations.group import Aborted, NoStep, OutOfReach
from ringwise.core.slices import paced, paced_if_many
from ringwise.core.transactions.batches import SIZE_MAX, StepBatch
from ringwise.core.transactions.coordinator import Attempt, Lessons
from ringwise.core.transactions.listings import Listing
from ringwise.core.transactions.locking import LockSet
from ringwise.core.transactions.orders import ABORTED, Conflict, Expired
from ringwise.server.connection.tracker import OWN_WRITES_MAX
from ringwise.server.errors import is_refusal
from ringwise.server.execute.across_view import AcrossView, planned
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.group_step import Discarded, Result, TooLong
from ringwise.server.execute.lines import Lines
from ringwise.server.execute.long_replies import REPLY_BYTES_MAX
from ringwise.server.execute.participant_commands import NO_TASK
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.publishing import AT_ONCE, StepMutexes
from ringwise.server.execute.used_groups import GROUPS_MAX, Diverged, Rerun, TooSlow, UsedGroups, check_limits
from ringwise.server.execute.view import view_of
from ringwise.server.execute.walk import matching_keys
from ringwise.wire.resp import Request

PATIENCE_TIMEOUTS = 10  # New attempts follow each other for so many request timeouts after the quick ones.
ATTEMPTS_AT_ONCE = 4  # So many attempts follow each other without a pause.
IMPATIENT_ATTEMPTS = 12  # Then a command that can go key by key does so, unless it has met a conflict (R23).
PAUSE_MS = 20
TIMES_MAX = 2  # It runs again so many times for a later TIME, since the names of its keys may depend on the time.
LINES_SEEN_MAX = 64  # A step is planned by so many lines or keys.
NOT_ONE_BUCKET = "a script or a watched transaction can use only one bucket"
_REPLACE = frozenset((b"set", b"setex", b"psetex", b"del", b"unlink"))


class _Member:
    """One script, MULTI or command in a batch, which commits as one transaction."""

    def __init__(self, view: PlanView, step: Lines) -> None:
        """Works out which keys the step names, writes and makes linearizable. With many lines, it pauses."""
        # hot path
        self.view = view
        self.step = step
        self.result = Future()
        table = view.call.table
        self.lines = [planned(view, table, line) for line in paced_if_many(step.lines)]
        self.named = dict.fromkeys(step.watched)  # the keys that the step is known to use
        self.written: dict[bytes, None] = {}  # the keys that it is known to write
        self.to_copy = [*step.watched]  # The run needs replies about these.
        self.scripts: list[Request] = []
        self.may_flag = not step.watched and view.bucket.rules.conditions == "agreed"
        self.keys_to_flag: set[bytes] = set()  # Its commands have conditions on these keys (V10).
        for line, function, keys, writes in paced_if_many(self.lines):
            for key in keys:
                self.named[key] = None
                if writes:
                    self.written[key] = None
            if not keys:
                self._add_wide(line)
            if function is not None and function.may_flag and self.may_flag:
                self.keys_to_flag.update(
                    function.flagged_keys(view_of(view.node, line, view.protocol), table.keys_of(line))
                )
        self.task = copy(NO_TASK).of_client(view.call.client)
        tracker = view.call.client.tracker
        self.skips_own = tracker is not None and tracker.skips_own  # The client has set NOLOOP.
        self.task.lines = step.lines if step.copies else []

    def _add_wide(self, line: Request) -> None:
        """Adds the keys of a script, or of a command on several groups, to the step's `named` and `written` keys.

        A script is expected to write the keys that it wrote in earlier calls. A step that makes a large copy adds no written
        key, so that it does not hold up other steps.
        """
        command, line = self.view.call.table.innermost(line)
        if command is None:
            return
        keys = command.keys_of(line)
        possible = [key for key in paced_if_many(keys) if can_be(self.view, key)]
        if not getattr(command.handler, "sets_all", False):
            self.to_copy += possible
        self.named.update(dict.fromkeys(possible))
        if command.is_script:
            self.scripts.append(line)
            keys = [keys[at] for at in self.view.node.scripts.written_keys(line[1]) if at < len(keys)]
        elif self.step.copies or "write" not in command.flags:
            keys = []
        elif getattr(command.handler, "stores", False):
            keys = keys[:1]
        self.written.update(dict.fromkeys(filter(self.named.__contains__, keys)))

    @property
    def likeness(self) -> Hashable | None:
        """Returns the value by which the steps of a turn are batched: steps with the same bucket and script commit together.
        Returns None if this step has several scripts, names no key, may publish, or uses a contended group.
        """
        bucket = self.view.bucket
        if len(self.scripts) > 1 or not self.named or self.may_publish:
            return None
        if self.view.node.transactions.contended.among(bucket, map(bucket.group_of, self.named)):
            return None
        return bucket.number, self.scripts[0][1] if self.scripts else b""

    @property
    def may_publish(self) -> bool:
        if self.step.messages or not self.scripts:
            return bool(self.step.messages)
        return any(self.view.node.scripts.has_published(line[1]) for line in self.scripts[:LINES_SEEN_MAX])

    def note_own_writes(self, attempt: Attempt) -> None:
        """Tells the tracker which records the client's SETs and DELs have left, so that NOLOOP spares their invalidations (R18).
        Such a step shares no batch, so these records contain no change of another client.
        """
        if (tracker := self.view.call.client.tracker) is not None:
            for line, _, keys, _ in self.lines[-OWN_WRITES_MAX:]:
                if len(keys) == 1 and line[0].lower() in _REPLACE:
                    tracker.wrote(self.view.node, keys[0], attempt.checksum_of(keys[0]))

    def refusal(self, limit: OverLimit) -> Failure:
        return Discarded(limit) if len(self.step.lines) > 1 or self.step.watched else limit


def run_across(view: PlanView, step: Lines) -> Result:
    """Runs a step as a two-phase commit, and returns its result. Raises a Failure if it cannot commit. If it shares a batch with
    steps of other clients, and that batch is refused, it runs again.
    """
    call = view.call
    bucket = view.bucket
    batches = view.node.transactions.batches
    if not step.is_lone:
        call.hold_back_others()
        wait(partial(call.client.replies.after_earlier, call.batch, call.index))
    elif step.writes:
        view.hold_keys()
    member = view.at_length(_Member, view, step)
    size = max(len(step.lines), len(member.named))
    may_share = size <= SIZE_MAX // 4 and not (step.copies or member.skips_own)
    names = [bucket.row_key(bucket.group_of(key)) for key in islice(member.written, LINES_SEEN_MAX)]
    step.has_keys_to_flag = bool(member.keys_to_flag)
    # A linearizable flag must not apply to another's write.
    terms = step.level.name, bool(member.scripts), frozenset(member.keys_to_flag), step.snapshot and step.writes
    kind, likeness = (terms, member.likeness) if may_share else (None, None)
    while True:
        batch = batches.enter(member, size, kind, names, likeness)
        if batch.members[0] is member:
            _Transaction(batch).run()
        try:
            if member.result.get() is not None:
                break
        except Abandoned:
            view.check_not_abandoned()
        member.result = Future()  # Its batch was refused.
        likeness = None
        view.node.transactions.repeated += 1
        if not batch.is_loose:
            kind = None
            names = []
    result: Result = member.result.get()
    return result


class _Transaction:
    """Runs the steps of one batch as a single transaction, in as many attempts as it takes."""

    def __init__(self, batch: StepBatch) -> None:
        self._batch = batch
        self._members: list[_Member] = batch.members
        first = self._members[0]
        self._view = first.view
        self._node = first.view.node
        self._lessons = Lessons(
            LockSet(), needs_checksums=first.skips_own, is_impatient=first.step.snapshot is not None
        )
        self._plan_members()
        self._lessons.locks.groups = {} if batch.is_loose else self._contended_groups()
        self._listings: dict[bytes, Listing | None] = {}  # by pattern; None until the scan is done
        self._mirrors: dict[bytes, bytes] = {}  # copies of large collections of other nodes, by key (V4)
        self._timed_runs = 0
        self._writes_on_copies = True

    def _plan_members(self) -> None:
        named = chain.from_iterable(each.named for each in self._members if each.may_publish)
        self._mutexes = StepMutexes(self._view, map(self._view.bucket.group_of, islice(named, AT_ONCE)))
        self._written: dict[bytes, None] = {}  # the keys that the batch is known to write
        self._to_copy: list[bytes] = []
        for each in self._members:
            self._written |= each.written
            self._to_copy += each.to_copy
            self._lessons.keys |= each.named
            self._lessons.keys_to_flag |= each.keys_to_flag

    def run(self) -> None:
        """Commits the batch, and hands each member its result, a Failure, or None if the member has to run again."""
        published: list[Request] = []
        outcomes: Iterable[Result | Failure | None] = repeat(UnknownOutcome(2, 1, WHOLE_OR_NOT))  # in case of a bug
        try:
            outcomes = results = self._try_until_committed()
            for member, result in zip(self._members, results, strict=True):
                published += chain(member.step.messages, *result.later)
                member.view.call.client.transport.guarded(member.step.publish)(result)
        except Failure as failure:
            outcomes = repeat(None if is_refusal(failure) and len(self._members) > 1 else failure)
        except Exception:
            self._end(outcomes, published)
            raise
        self._end(outcomes, published)

    def _end(self, outcomes: Iterable[Result | Failure | None], published: list[Request]) -> None:
        self._node.transactions.batches.leave(self._batch)
        self._mutexes.leave(published)
        for listing in filter(None, self._listings.values()):
            listing.end()
        for member, outcome in zip(self._members, outcomes, strict=False):
            member.result.set(outcome)

    def _written_groups(self) -> list[bytes]:
        return sorted({*map(self._view.bucket.group_of, nsmallest(AT_ONCE, self._written))})

    def _contended_groups(self) -> dict[bytes, bool]:
        """Returns the named groups that have had conflicts lately, each with whether the batch will write it."""
        bucket = self._view.bucket
        named = (islice(each.named, LINES_SEEN_MAX) for each in self._members)
        groups = self._node.transactions.contended.among(bucket, map(bucket.group_of, chain.from_iterable(named)))
        written = {*map(bucket.group_of, paced_if_many(self._written))} if groups else ()
        return {group: group in written for group in groups}

    # -- attempts

    def _try_until_committed(self) -> list[Result]:
        node = self._node
        failed = 0
        until_ms = inf
        level = self._members[0].step.level
        while True:
            if self._mutexes.are_wanted:
                self._batch.close()
                self._mutexes.take_wanted()
            try:
                return self._try(node.transactions.attempt(node.bucket, level, self._lessons))
            except Failure as failure:
                if not self._may_pass(failure, failed) or node.now.now_ms > until_ms:
                    raise
            node.transactions.repeated += 1
            failed += 1
            if failed >= ATTEMPTS_AT_ONCE:
                node.transactions.batches.leave(self._batch)  # The others may not need the group that fails.
                until_ms = min(until_ms, node.now.now_ms + PATIENCE_TIMEOUTS * node.config.request_timeout_ms)
                wait(partial(node.after, PAUSE_MS * (1 + node.rng.random()) / 2))

    def _may_pass(self, failure: Failure, failed_before: int) -> bool:
        """Returns whether another attempt should follow this failure.

        Conflicts are tried again, but a batch of several steps gives up soon, so that no step waits long for the keys of
        another. A missing majority is tried again only if a link has just been lost.
        """
        if self._batch.is_loose and not isinstance(failure, Rerun):
            return False
        if len(self._members) > 1 and failed_before >= ATTEMPTS_AT_ONCE:
            return False
        if self._lessons.is_impatient and not isinstance(failure, Conflict | Expired | Rerun):
            is_lasting = failure.code == QuorumNotReached.code or failure.cause == Cause.UNDECIDED
            if is_lasting or failed_before >= IMPATIENT_ATTEMPTS:
                return False
        if failure.code == QuorumNotReached.code:
            return self._node.peers.has_just_lost_link
        return failure.code == Busy.code and not isinstance(failure, TooSlow | Abandoned)

    def _try(self, attempt: Attempt) -> list[Result]:
        try:
            used, results = self._view.at_length(self._prepare, attempt)
            if used.written and any(each.view.is_abandoned(0) for each in self._members):
                raise Abandoned
            attempt.commit(used.written)
        except Exception:
            attempt.end()
            raise
        attempt.end()
        for member in self._members:
            for key in used.written if member.to_copy or member.scripts else member.written:
                member.view.call.client.note_write(self._node, key, attempt.level)
            if member.skips_own:
                member.note_own_writes(attempt)
        for key in used.written if self._node.bucket.rules.cache_ms else ():
            self._node.view(self._node.bucket).recent.forget(key)
        return results

    def _prepare(self, attempt: Attempt) -> tuple[UsedGroups, list[Result]]:
        for pattern in self._listings:
            self._listing_of(attempt, pattern)
        self._wait_for_turn(attempt)
        used = UsedGroups(self._view, attempt, self._writes_on_copies, self._mirrors)
        view = AcrossView.of(self._view, attempt, used, partial(self._listing_of, attempt))
        try:
            results = self._run(view)
            self._check_run(view, results)
            used.prepare(view.placement, keeps_changes=True)
            self._check_replies(results)
            self._check_listings(used)
        except Failure as failure:
            self._learn_from(used, failure)
            if isinstance(failure, TooLate):  # V4: this node lacks a large collection.
                raise attempt.avoid(self._node.id) from None
            raise
        return used, results

    def _wait_for_turn(self, attempt: Attempt) -> None:
        """Waits until the attempt may run: it gives way to a script that is listing keys, and locks the contended groups.
        Then it closes the batch to further steps. Raises Rerun if steps that have joined meanwhile need mutexes first.
        """
        node = self._node
        members = len(self._members)
        until_ms = node.now.now_ms + node.config.request_timeout_ms / 2
        phantoms = node.steps.acceptor.phantoms
        while phantoms.watches and not self._listings and node.now.now_ms < until_ms:
            if not phantoms.keeps_back(node.bucket.prefix, node.now.now_ms):
                break
            wait(partial(node.after, 1))
        if self._lessons.locks.groups and attempt.lock():
            node.transactions.contended.note(node.bucket, self._written_groups())
        self._batch.close()
        if len(self._members) > members:
            self._plan_members()
            if self._mutexes.are_wanted:
                raise Rerun

    def _learn_from(self, used: UsedGroups, failure: Failure) -> None:
        """Notes what a failed attempt teaches the next: which keys it uses, which groups to lock, and how far ahead of the
        clock to set the transaction's time.
        """
        lessons = self._lessons
        keys = used.keys()
        self._written = used.written or self._written
        lessons.keys = {key: None for each in self._members for key in each.named} | keys
        if self._to_copy or self._members[0].scripts:
            self._to_copy = [*lessons.keys]
        if isinstance(failure, Conflict) and not self._batch.is_loose:
            lessons.locks.widen(used.groups)
            self._node.transactions.contended.note(self._node.bucket, self._written_groups())
        elif isinstance(failure, Expired):  # The next run takes place at a time by which its intents will stand.
            lessons.lead_ms = 2 * max(1, self._node.now.wall_ms - used.copies.wall_ms + lessons.lead_ms)
        self._writes_on_copies &= not isinstance(failure, Diverged)

    # -- a run

    def _run(self, view: AcrossView) -> list[Result]:
        """Runs the commands of all steps in the batch, and returns their results.

        The commands may have read an inconsistent state. So if one fails, as at a limit, the participants first validate the
        reads, and only then is the failure raised.
        """
        try:
            with self._node.scripts.across_groups if self._members[0].scripts else nullcontext():
                view.prefetch(self._to_copy, self._lessons.keys)
                return [self._run_member(view, each) for each in self._members]
        except OutOfReach as reach:
            refusal = reach.failure if view.on_cluster_port else NoStep(NOT_ONE_BUCKET)
        except Aborted as aborted:
            raise aborted.failure from None
        except PageUnreadable as fault:
            self._node.shared.loader.wait_for_repair(fault)
            raise Busy(ABORTED) from None
        except Failure as failure:
            refusal = failure
        view.used.prepare(None, keeps_changes=False)
        raise refusal

    def _run_member(self, view: AcrossView, member: _Member) -> Result:
        """Runs the commands of one member, and remembers which keys its scripts have written, to plan their next call."""
        written = view.used.written
        view.task = member.task
        view.on_cluster_port = member.view.call.client.profile.on_cluster_port
        view.may_flag = member.may_flag
        view.keep = None
        if (snapshot := member.step.snapshot) is not None:
            snapshot.long_reply = None
            view.keep = snapshot.keep
        try:
            result = view.run_lines(member.lines, member.step.watched, member.view.protocol)
        except OverLimit as limit:
            raise member.refusal(limit) from None
        if snapshot is not None:
            snapshot.records = view.last_read
        for line in member.scripts[:LINES_SEEN_MAX]:
            keys = () if self._listings else view.table.keys_of(line)  # a scan comes before any lock
            if keys and not written and self._node.scripts.has_crossed(line[1]):
                continue  # a worker that has found its queue empty will write again
            self._node.scripts.note_crossing(line[1], [at for at, key in enumerate(keys) if key in written])
        return result

    def _check_run(self, view: AcrossView, results: list[Result]) -> None:
        """Raises Rerun if the run has to be repeated: it has found further keys to make linearizable, has given a script too
        early a TIME, or would publish without the mutexes of its groups.
        """
        if not view.keys_to_flag <= self._lessons.keys_to_flag:
            self._lessons.keys_to_flag |= view.keys_to_flag
            for each in self._members:
                each.step.has_keys_to_flag |= bool(each.scripts)
            raise Rerun
        if view.has_told_early_time and self._timed_runs < TIMES_MAX:
            self._timed_runs += 1
            raise Rerun
        pairs = zip(self._members, results, strict=True)
        publishes = any((each.step.messages and result.replies) or any(result.later) for each, result in pairs)
        if publishes and not self._mutexes.take_rest(view.used.groups):
            raise Rerun

    def _check_replies(self, results: list[Result]) -> None:
        """Raises a Failure if a reply says that its command has exceeded a limit, or if a step's replies are too long
        together. It is called after the prepare, which brings the replies of other nodes.
        """
        for member, result in zip(self._members, results, strict=True):
            try:
                check_limits(result.replies)
            except OverLimit as limit:
                raise member.refusal(limit) from None
            if sum(map(len, result.replies)) > REPLY_BYTES_MAX:
                raise TooLong(REPLY_BYTES_MAX)

    # -- listings

    def _listing_of(self, attempt: Attempt, pattern: bytes) -> Listing:
        """Returns the listing of the keys that match a pattern, and scans the cluster for them on first use. A scan may have
        to wait for a step on any key, so this raises Rerun if the attempt already holds a lock.
        """
        if (listing := self._listings.setdefault(pattern)) is None:
            if attempt.has_lock:
                raise Rerun
            listing = self._listings[pattern] = self._node.transactions.listing(self._node.bucket, pattern)
            with self._dropped_on_failure(pattern, listing):
                listing.ask()
                listing.scanned = {*matching_keys(self._view.call, pattern, GROUPS_MAX, without_fallbacks(QUORUM))}
        return listing

    def _check_listings(self, used: UsedGroups) -> None:
        """Raises Rerun if a script's listing of keys may be stale, because another step has created or removed a matching
        key.

        The owners report the matching keys that have changed since the scan. For each of these, the transaction must have
        read the key, and must agree with the scan on whether it exists.
        """
        has_phantoms = False
        for pattern, listing in self._listings.items():
            assert listing is not None, "each attempt scans first"
            with self._dropped_on_failure(pattern, listing):
                has_phantoms |= any(
                    used.has_existed(key) is not (key in listing.scanned) for key in paced(listing.ask())
                )
        if has_phantoms:
            raise Rerun

    @contextmanager
    def _dropped_on_failure(self, pattern: bytes, listing: Listing) -> Iterator[None]:
        try:
            yield
        except Failure:
            listing.end()
            self._listings[pattern] = None
            raise
