"""Runs a script or a transaction on keys of any groups, at the node of its client (R17).

    the lines run (across_view.py) ─▶ they have needed no guess ─▶ commit ─▶ the result
        ▲                          └▶ the parts run their commands, and keep their groups ─┐
        └──────────────────────────────────────────────────────────────────────────────────┘

An attempt that meets an older step, or loses a part, changes nothing. Then another one begins.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from itertools import chain, islice
from math import inf
from random import Random

from ringwise.core.consistency import LOCAL, QUORUM, STRONG, Level, covering, without_fallbacks
from ringwise.core.coordinator.transactions.coordinator import Attempt
from ringwise.core.coordinator.transactions.listings import Listing
from ringwise.core.coordinator.transactions.part import ABORTED
from ringwise.core.errors import Busy, Failure, OverLimit
from ringwise.core.operations.group import Drafts, NeedsMore, NoStep
from ringwise.core.operations.large_copy import NOT_STAGED, Unstaged
from ringwise.server.commands.clock import time_of
from ringwise.server.execute.across_copy import AcrossCopy
from ringwise.server.execute.across_messages import AT_ONCE, StepExclusions
from ringwise.server.execute.across_view import AcrossView, Replies, Unfetched
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import Call
from ringwise.server.execute.function import function_of
from ringwise.server.execute.group_step import REPLIES_BYTES_MAX, Discarded, Result, TooLong
from ringwise.server.execute.part_commands import NO_TASK
from ringwise.server.execute.plan import PlanView, wait
from ringwise.server.execute.view import NO_RECORDS, Plan
from ringwise.server.execute.walk import matching_keys
from ringwise.wire.replies import Value
from ringwise.wire.resp import Request

# Request timeouts: for new attempts after a failure, and for the rounds of an attempt that holds a group.
PATIENCE_TIMEOUTS, RUN_TIMEOUTS = 10, 60
ATTEMPTS_AT_ONCE, PAUSE_MS = 3, 20  # afterwards, it pauses between those that have not yielded
TIMES_MAX = 3  # that an attempt is told, since the names of its keys may depend on the time
LINES_SEEN_MAX = 64  # for the groups on which it is likely to publish
TOO_SLOW = "the transaction has not found all its keys in time, nothing was done; try again"
NOT_ONE_BUCKET = "a script or a watched transaction can use only one bucket"


def may_cross(call: Call) -> bool:
    """Whether its client can have a step across groups. A client of Redis Cluster expects the error."""
    return not (call.node.bucket.grouped or call.client.on_cluster_port)


def moves_across(call: Call) -> bool:
    """The same for a command that can also do without, as it has to if its client has chosen speed or availability."""
    level = call.level
    has_majority = level.read_scope != LOCAL and level.write_scope != LOCAL and 1 not in (level.r, level.w)
    return has_majority and call.node.bucket.rules.conditions == "agreed" and may_cross(call)


def run_across(
    view: PlanView,
    lines: list[Request],
    level: Level,
    watched: dict[bytes, bytes] | None = None,
    *,
    copies: bool = False,
    messages: Sequence[Request] = (),
    publish: Callable[[Result], object] = lambda _result: None,
) -> Plan[Result]:
    """As `run_group`. `copies`: the one line may move a collection of any size."""
    call = view.call
    call.hold_back_others()
    yield from wait(partial(call.client.after_earlier, call.batch, call.index))
    may_publish = messages or any(
        call.table.is_script(line) and call.node.scripts.has_published(line[1]) for line in lines[:LINES_SEEN_MAX]
    )
    named = chain(watched or (), *map(call.table.keys_of, lines[:LINES_SEEN_MAX])) if may_publish else ()
    exclusions = StepExclusions(
        view, {view.bucket.group_of(key) for key in islice(named, AT_ONCE) if can_be(call, key)}
    )
    try:
        result = yield from _Step(view, lines, watched or {}, copies, exclusions, bool(messages)).run(level)
    except Failure:
        exclusions.leave()
        raise
    try:  # it does not wait, so `finally` is safe
        publish(result)
    finally:
        exclusions.leave([*messages, *chain.from_iterable(result.later)])
    return result


def _has_phantoms(replies: Replies) -> Plan[bool]:
    """Whether agreed steps have used further keys that the run may have listed or missed."""
    is_new = False
    for pattern in replies.patterns:
        is_new |= yield from wait(replies.listings[pattern].ask)
    return is_new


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
        self._copy, self._exclusions, self._has_messages = AcrossCopy(view), exclusions, has_messages
        self._view, self._node, self._lines, self._watched = view, view.node, lines, watched
        self._patience_ms = PATIENCE_TIMEOUTS * view.node.config.request_timeout_ms
        self._until_ms = view.node.now.now_ms + self._patience_ms
        self._script = lines[0][1] if len(lines) == 1 and view.call.table.is_script(lines[0]) else b""
        self._named: Sequence[bytes] = view.call.table.keys_of(lines[0]) if self._script else ()
        self._patterns: list[bytes] = []  # that an earlier attempt has wanted to list
        self._written: set[bytes] = set()
        self._task = copy(NO_TASK).of_client(view.call.client)
        self._task.lines = lines if copies else []

    def run(self, asked: Level) -> Plan[Result]:
        node, attempt, failed = self._node, None, 0
        level = covering(
            (asked, STRONG), len(node.topology.owners[node.bucket.slots[0]]), node.topology.spans_datacenters
        )
        contended = node.scripts.contended_key(self._script) if self._script else None
        first = self._named[contended] if contended is not None and contended < len(self._named) else None
        while True:
            if self._exclusions.are_wanted:
                yield from self._exclusions.take_wanted()
                self._until_ms = node.now.now_ms + self._patience_ms
            attempt = node.transactions.attempt(node.bucket, level, attempt)
            try:
                result = yield from self._try(attempt, first, level)
            except Failure as failure:
                attempt.abort()
                if attempt.yielded is not None or self._exclusions.are_wanted:  # its turn will come
                    self._until_ms = node.now.now_ms + self._patience_ms
                if failure.code != Busy.code or node.now.now_ms > self._until_ms + self._copy.spent_ms:
                    raise
            else:
                for key in self._written:
                    self._view.call.client.note_write(node, key, level)
                    if node.bucket.rules.cache_ms:
                        node.view(node.bucket).recent.forget(key)
                return result
            if attempt.yielded is not None:
                first = attempt.yielded
                if first in self._named:
                    node.scripts.note_contended(self._script, self._named.index(first))
            elif (failed := failed + 1) >= ATTEMPTS_AT_ONCE:
                yield from wait(partial(node.after, PAUSE_MS * node.rng.random()))

    def _try(self, attempt: Attempt, first: bytes | None, level: Level) -> Plan[Result]:
        """`first`: a key for whose group it waits before it takes any other one."""
        view, node = self._view, self._node
        replies = Replies(node.scripts.usual_replies(self._script) if self._script else {})
        yield from self._list(attempt, replies, self._patterns)
        if first is not None:
            yield from wait(partial(attempt.run, replies.only_hold(node.bucket.group_of(first), first)))
        until_ms = inf
        seed, held, times, wall_ms = node.rng.getrandbits(62), -1, 0, node.now.wall_ms
        while True:
            if held < len(replies.groups) and times < TIMES_MAX:  # so it is later than that of the steps before it
                held, times, time = len(replies.groups), times + 1, time_of(node)
            result = yield from view.at_length(partial(self._run_lines, replies, seed, time, wall_ms))
            if isinstance(result, Unfetched | Unstaged):
                yield from self._copy.provide(result, attempt, level)
                continue
            wanted = [each for each in replies.patterns if each not in replies.listings]
            if node.now.now_ms > until_ms + self._copy.spent_ms:
                raise Busy(TOO_SLOW)
            if wanted and not replies.groups:
                yield from self._list(attempt, replies, wanted)
            elif changes := replies.changes(node.now.wall_ms):
                replies.take((yield from wait(partial(attempt.run, changes))))
            elif wanted:
                self._patterns = [*replies.patterns]
                raise Busy(ABORTED)
            elif not (yield from _has_phantoms(replies)):
                break
            until_ms = min(until_ms, node.now.now_ms + RUN_TIMEOUTS * node.config.request_timeout_ms)
        assert result is not None, "a run that has guessed has something to send"
        if replies.placement is not None and not replies.is_placed:
            attempt.avoid_holder_of(replies.placement.key)
            raise Busy(NOT_STAGED)
        publishes = (self._has_messages and result.replies) or any(result.later)
        if publishes and not (yield from self._exclusions.take_rest(replies.used)):
            raise Busy(ABORTED)
        yield from wait(partial(attempt.commit, [*replies.used], replies.placement))
        if self._script:
            node.scripts.note_replies(self._script, replies.noted)
        return result

    def _list(self, attempt: Attempt, replies: Replies, patterns: list[bytes]) -> Plan[None]:
        """Before it holds any group: a scan takes long, and may have to wait for a step on any key."""
        for pattern in patterns:
            listing = replies.listings[pattern] = Listing(self._node.topology, self._node.bucket, attempt, pattern)
            yield from wait(listing.ask)
            attempt.is_working = True
            listing.scanned = yield from matching_keys(self._view.call, pattern, without_fallbacks(QUORUM))
            attempt.is_working = False

    def _run_lines(
        self, replies: Replies, seed: int, time: Value, wall_ms: int
    ) -> Result | Unfetched | Unstaged | None:
        """Whatever goes wrong after a guess means nothing. Raises Later."""
        node, call = self._node, self._view.call
        replies.begin_run()
        self._written, drafts = set(), Drafts(node.bucket, wall_ms, wall_ms)
        view = AcrossView(
            *(node, [], 2, node.bucket, wall_ms, wall_ms, NO_RECORDS, call.table, drafts, [], self._task),
            replies=replies,
            chance=Random(seed),
            told_time=time,
            written=self._written,
            sources=self._copy.sources,
        )
        try:
            with node.slices:
                return self._result(view)
        except (NeedsMore, Unstaged, Failure) as error:
            if replies.has_guessed:
                return None
            if isinstance(error, Unfetched | Unstaged):
                return error.with_traceback(None)
            if isinstance(error, NeedsMore):
                raise NoStep(NOT_ONE_BUCKET) from None
            if isinstance(error, OverLimit) and (len(self._lines) > 1 or self._watched):
                raise Discarded(error) from None
            raise

    def _result(self, view: AcrossView) -> Result:
        call = self._view.call
        fingerprints = {key: view.fingerprint(key) or told for key, told in self._watched.items()}
        result, room = Result(fingerprints, [], []), REPLIES_BYTES_MAX
        for line in self._lines if fingerprints == self._watched else ():
            view.node.slices.check()
            view.later = []
            result.replies.append(view.run(function_of(call.table, line), line, call.client.protocol))
            result.later.append(view.later)
            if (room := room - len(result.replies[-1]) - sum(map(len, chain.from_iterable(view.later)))) < 0:
                raise TooLong
        return result
