"""Runs a script or a transaction on keys of any groups, at the node of its client (R17).

    lock what it is known to write ─▶ the lines run (across_view.py) ─▶ lock and check (used_groups.py) ─▶ commit
                                          ▲                                  │ a copy was stale
                                          └──── that group is locked, too ◀──┘

An attempt that has waited too long for another step, or loses a part, changes nothing. Then another one begins.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from copy import copy
from functools import partial
from itertools import chain, islice
from math import inf

from ringwise.core.consistency import QUORUM, STRONG, Level, covering, without_fallbacks
from ringwise.core.coordinator.transactions.coordinator import Attempt
from ringwise.core.coordinator.transactions.listings import Listing
from ringwise.core.coordinator.transactions.part import ABORTED
from ringwise.core.coordinator.transactions.participant import MustYield
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.errors import Busy, Failure, OverLimit
from ringwise.core.fibers import wait
from ringwise.core.operations.group import Aborted, NoStep, OutOfReach
from ringwise.core.slices import paced, paced_if_many
from ringwise.server.execute.across_view import AcrossView
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.function import function_of
from ringwise.server.execute.group_step import REPLIES_BYTES_MAX, Discarded, Result, TooLong
from ringwise.server.execute.part_commands import NO_TASK
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.publishing import AT_ONCE, StepExclusions
from ringwise.server.execute.used_groups import KEYS_AT_ONCE, TOO_SLOW, Stale, UsedGroups, lock
from ringwise.server.execute.view import NO_RECORDS
from ringwise.server.execute.walk import matching_keys
from ringwise.wire.resp import Request

PATIENCE_TIMEOUTS = 10  # request timeouts for new attempts after a failure
OPTIMISTIC_RUNS = 3  # afterwards, it locks what it only reads, too
RUNS_MAX = 20  # of one attempt
ATTEMPTS_AT_ONCE, PAUSE_MS = 3, 20  # afterwards, it pauses between those that have not yielded
TIMES_MAX = 3  # runs for the sake of a later TIME, since the names of its keys may depend on the time
LINES_SEEN_MAX = 64  # for the groups on which it is likely to publish
NOT_ONE_BUCKET = "a script or a watched transaction can use only one bucket"


def run_across(
    view: PlanView,
    lines: list[Request],
    level: Level,
    watched: dict[bytes, bytes],
    copies: bool,
    messages: Sequence[Request],
    publish: Callable[[Result], object],
) -> Result:
    """For `run_step` (steps.py)."""
    call = view.call
    call.hold_back_others()
    wait(partial(call.client.after_earlier, call.batch, call.index))
    may_publish = messages or any(
        call.table.is_script(line) and call.node.scripts.has_published(line[1]) for line in lines[:LINES_SEEN_MAX]
    )
    named = chain(watched, *map(call.table.keys_of, lines[:LINES_SEEN_MAX])) if may_publish else ()
    exclusions = StepExclusions(
        view, {view.bucket.group_of(key) for key in islice(named, AT_ONCE) if can_be(call, key)}
    )
    try:
        result = view.at_length(_Step, view, lines, watched, copies, exclusions, bool(messages)).run(level)
    except Failure:
        exclusions.leave()
        raise
    try:
        publish(result)
    finally:
        exclusions.leave([*messages, *chain.from_iterable(result.later)])
    return result


class _Step:
    def __init__(
        self,
        view: PlanView,
        lines: list[Request],
        watched: dict[bytes, bytes],
        copies: bool,
        exclusions: StepExclusions,
        has_messages: bool,
    ) -> None:
        self._exclusions, self._has_messages, table = exclusions, has_messages, view.call.table
        self._view, self._node, self._lines, self._watched = view, view.node, lines, watched
        self._task = copy(NO_TASK).of_client(view.call.client)
        self._task.lines = lines if copies else []
        self._named = dict.fromkeys(watched)
        self._to_lock: dict[bytes, None] = {}  # keys, before the next run
        self._scripts: list[Request] = []
        for line in paced_if_many(lines):
            self._named.update(dict.fromkeys(key for key in table.keys_of(line) if can_be(view, key)))
            self._to_lock.update(
                dict.fromkeys(filter(self._named.__contains__, () if copies else self._written_by(line)))
            )
            self._scripts += [line] * table.is_script(line)
        self._listings: dict[bytes, Listing | None] = {}  # by pattern; None: this attempt has still to scan
        self._runs = 0

    def _written_by(self, line: Request) -> list[bytes]:
        """Probably."""
        command, line = self._view.call.table.innermost(line)
        if command is None:
            return []
        keys = command.keys_of(line)
        if command.is_script:
            return [keys[at] for at in self._node.scripts.written_keys(line[1]) if at < len(keys)]
        return [] if "write" not in command.flags else keys[:1] if getattr(command.handler, "stores", False) else keys

    def run(self, asked: Level) -> Result:
        node, attempt, failed, until_ms = self._node, None, 0, inf
        level = covering(
            (asked, STRONG), len(node.topology.owners[node.bucket.slots[0]]), node.topology.spans_datacenters
        )
        while True:
            if self._exclusions.are_wanted:
                self._exclusions.take_wanted()
            attempt = node.transactions.attempt(node.bucket, level, attempt)
            try:
                return self._try(attempt)
            except Failure as failure:
                if failure.code == MustYield.code or self._exclusions.are_wanted:  # its turn will come
                    continue
                until_ms = min(until_ms, node.now.now_ms + PATIENCE_TIMEOUTS * node.config.request_timeout_ms)
                if failure.code != Busy.code or str(failure) == TOO_SLOW or node.now.now_ms > until_ms:
                    raise
            if (failed := failed + 1) >= ATTEMPTS_AT_ONCE:
                wait(partial(node.after, PAUSE_MS * node.rng.random()))

    def _try(self, attempt: Attempt) -> Result:
        try:
            attempt.wait_in_line(map(self._view.bucket.group_of, self._to_lock))
            with self._node.scripts.across_groups if self._scripts else nullcontext():
                view, result = self._view.at_length(self._run_until_current, attempt)
            publishes = (self._has_messages and result.replies) or any(result.later)
            if publishes and not self._exclusions.take_rest(view.used.groups):
                raise Busy(ABORTED)
            attempt.commit([*filter(attempt.parts.__contains__, view.used.groups)], view.placement)
        except Exception:
            attempt.end()
            raise
        attempt.end()
        for key in view.written:
            self._view.call.client.note_write(self._node, key, attempt.level)
            if view.bucket.rules.cache_ms:
                self._node.view(view.bucket).recent.forget(key)
        return result

    def _run_until_current(self, attempt: Attempt) -> tuple[AcrossView, Result]:
        self._listings = dict.fromkeys(self._listings)
        for pattern in self._listings:
            self._listing_of(attempt, pattern)
        locked: set[bytes] = set()
        for _ in range(RUNS_MAX):
            lock(attempt, self._view.bucket, [key for key in self._to_lock if key not in locked])
            locked.update(self._to_lock)
            view, self._runs = self._new_view(attempt), self._runs + 1
            try:
                return view, self._run_and_check(view, locked)
            except Failure as failure:
                self._plan_locks(view)
                if not isinstance(failure, Stale):
                    raise
        raise Stale

    def _plan_locks(self, view: AcrossView) -> None:
        """For the run after this one."""
        locks_all, parts = self._runs >= OPTIMISTIC_RUNS, view.attempt.parts
        groups = [
            each
            for each in view.used.groups.values()
            if locks_all or each.writes or each.is_stale or each.name in parts
        ]
        self._to_lock = {key: None for group in groups for key in group.keys}

    def _new_view(self, attempt: Attempt) -> AcrossView:
        node, table, used = self._node, self._view.call.table, UsedGroups(self._view, attempt)
        head = node, list[bytes](), 2, node.bucket, used.copies.wall_ms, used.copies.now_ms, NO_RECORDS
        return AcrossView(
            *head,
            table,
            used.copies,
            [],
            self._task,
            attempt=attempt,
            used=used,
            listing_of=partial(self._listing_of, attempt),
        )

    def _run_and_check(self, view: AcrossView, locked: set[bytes]) -> Result:
        """A run on copies may have seen a state that never existed. So a limit that it has met counts only after the check."""
        view.used.prefetch(self._named)
        try:
            result = self._run_lines(view)
        except OutOfReach:
            refusal: Failure = NoStep(NOT_ONE_BUCKET)
        except Aborted as aborted:
            raise aborted.failure from None
        except PageUnreadable as fault:
            self._node.loader.wait_for_repair(fault)
            raise Busy(ABORTED) from None
        except Failure as failure:
            is_batch = len(self._lines) > 1 or self._watched
            refusal = Discarded(failure) if isinstance(failure, OverLimit) and is_batch else failure
        else:
            self._note_written(view)
            self._check_time(view, locked)
            view.used.lock_and_check(locked, writes=True)
            self._check_listings(view)
            return result
        view.used.lock_and_check(locked, writes=False)
        raise refusal

    def _run_lines(self, view: AcrossView) -> Result:
        """Successive commands on single groups travel together."""
        table, protocol = view.table, self._view.protocol
        result, room = Result(view.fingerprints(self._watched) if self._watched else {}, [], []), REPLIES_BYTES_MAX
        items, lines = [], self._lines if result.fingerprints == self._watched else []
        for number, line in enumerate(lines, 1):
            view.node.slices.check()
            if (item := view.as_item(line, protocol)) is not None:
                items.append(item)
                if number < len(lines) and len(items) < KEYS_AT_ONCE:
                    continue
            replies, view.later = view.run_items(items) if items else [], []
            result.later.extend([] for _ in items)
            items = []
            if item is None:
                replies.append(view.run(function_of(table, line), line, protocol))
                result.later.append(view.later)
            result.replies.extend(replies)
            if (room := room - sum(map(len, chain(replies, *view.later)))) < 0:
                raise TooLong
        return result

    def _note_written(self, view: AcrossView) -> None:
        """For the next call of its scripts."""
        for line in self._scripts[:LINES_SEEN_MAX]:
            written = [
                at for at, key in enumerate(view.table.keys_of(line)) if key in view.written and not self._listings
            ]
            self._node.scripts.note_crossing(line[1], written)

    def _check_time(self, view: AcrossView, locked: set[bytes]) -> None:
        """R11: TIME has to be later than that of the steps before it on its keys. This node's clock has seen those of the locked
        groups, and those whose writes it has stored."""
        if view.time is None or self._runs >= TIMES_MAX:
            return
        for group in view.used.groups.values():
            if group.writes and locked.isdisjoint(group.keys) and not view.used.copies.are_early(group.keys):
                raise Stale

    def _listing_of(self, attempt: Attempt, pattern: bytes) -> Listing:
        """A scan takes long, and may have to wait for a step on any key. So it comes before the attempt holds any group."""
        if (listing := self._listings.setdefault(pattern)) is None:
            if attempt.parts:
                raise MustYield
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
