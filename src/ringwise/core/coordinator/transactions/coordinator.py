"""The coordinator of a step across groups (R17). It is the node of the client, where server/execute/across.py runs the commands.

    run ─▶ run ─▶ … ─▶ commit: all parts are prepared ─▶ the decision ─▶ all parts are stored

A part that places a large copy is stored before the decision, which then follows from it (core/replica/intents.py).

Invariants
* It proposes a commit only when each part has an intent, has placed its copy, or has confirmed that it changes nothing.
* It tells a part to abort only if it will never propose a commit, or the decision is an abort.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import ClassVar, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import EACH, MAJORITY, STRONG, Level
from ringwise.core.coordinator.routes import Routes
from ringwise.core.coordinator.transactions.decisions import decide, resolve
from ringwise.core.coordinator.transactions.part import ABORTED, CONFIRMED, HAS_SYNCED_INTENT
from ringwise.core.coordinator.transactions.participant import OLD_SHARE, MustYield, Participant
from ringwise.core.errors import (
    WHOLE_OR_NOT,
    Busy,
    Failure,
    Flushed,
    QuorumNotReached,
    Relayed,
    TooLate,
    UnknownOutcome,
)
from ringwise.core.operations.internal_keys import decision_key
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import (
    ABORT,
    ALIVE,
    BEGIN,
    COMMIT,
    PLACE,
    PREPARE,
    RELEASE,
    RUN,
    Answer,
    NodeId,
    PartReply,
    PartRequest,
    encode,
)
from ringwise.core.replica.intents import Intent, Placement
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.sink import Then

UNDER_WAY_MAX = 64  # requests of one step: a few milliseconds of a turn
ALIVE_SHARE = 0.25  # of a request timeout
IDLE_TIMEOUTS = 10  # beside the time of a script. Then the command that made the attempt has crashed
DECISION_TRIES, SLOT_TRIES = 3, 32
LOST = "an owner has not answered, nothing was done; try again"

Phase = Enum("Phase", "RUNNING PREPARING DECIDING STORING ENDED")
RUNNING, PREPARING, DECIDING, STORING, ENDED = Phase

Outcomes: TypeAlias = dict[bytes, bytes | Failure]  # by the name of a group


class Transactions(NodeProtocol):
    """Those that this node coordinates."""

    def __init__(self, shared: SharedState, routes: Routes, participant: Participant) -> None:
        super().__init__(shared)
        self.routes, self.participant = routes, participant
        self.attempts: dict[Attempt, Attempt] = {}  # the oldest come first
        alive_ms = ALIVE_SHARE * self._config.request_timeout_ms
        self.deadlines = self._timers.watch(self.attempts, alive_ms, Attempt.keep_alive, self._long_steps.announced)

    def attempt(self, bucket: Bucket, level: Level, earlier: Attempt | None) -> Attempt:
        """`earlier`: the last one of the same step."""
        return Attempt(self._shared, self, bucket, level, earlier)

    @property
    def is_quiescent(self) -> bool:
        """V8: if the decision to abort were collected, a late attempt could still commit."""
        oldest = next(iter(self.attempts), None)
        return oldest is None or self._now.now_ms - oldest.since_ms < self._config.kept_dead_ms * OLD_SHARE


@dataclass(eq=False, slots=True)
class _Asked(Request):
    id: int
    started_ms: float
    _attempt: Attempt
    _then: Callable[[bytes | Failure], None]
    holder: NodeId
    slot: int

    nested: ClassVar[bool] = True

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, PartReply):
            self._attempt.heard(self, message)
            text = message.data.decode(errors="replace") if message.code else ""
            self._then(Relayed(message.code, text, unknown=False) if message.code else message.data)

    def lost(self, peer: NodeId) -> None:
        self._then(self._attempt.not_answered(self))

    forgotten = lost


class Attempt(NodeProtocol):
    """One try of a step. Its methods call back once, and only one is under way at a time."""

    def __init__(
        self, shared: SharedState, transactions: Transactions, bucket: Bucket, level: Level, earlier: Attempt | None
    ) -> None:
        super().__init__(shared)
        self._transactions, self._bucket, self._level = transactions, bucket, level
        self.began: int = earlier.began if earlier else self._clock.issue()
        self.avoided: set[NodeId] = earlier.avoided if earlier else set()  # owners that have failed it
        self.yielded: bytes | None = None  # a key of the group that an older step has held
        self.phase, self.decision, self._prefix = RUNNING, self._new_decision(), bucket.prefix
        self.since_ms = self._used_ms = self._alive_ms = self._now.now_ms
        self._parts: dict[bytes, tuple[bytes, NodeId]] = {}  # by the name of the group: a key of it, and its holder
        self.is_working = False  # its command copies or scans, which may take any time
        self._placement: Placement | None = None
        self._is_silent = False  # so that its parts let go by themselves
        self._holders: set[NodeId] = set()
        self._due: deque[Callable[[], None]] = deque()
        self._under_way, self._is_sending = 0, False
        self._unanswered: dict[_Asked, None] = {}
        transactions.attempts[self] = self
        transactions.deadlines.note_new()

    def _new_decision(self) -> bytes:
        """This node owns it if it can, which saves a round trip."""
        for _ in range(SLOT_TRIES):
            key = decision_key(self._dots.prefix, self._clock.issue(), self._rng.getrandbits(32))
            if self._peers.me in self._topology.serving[self._bucket.slot_of(key)]:
                break
        return key

    # -- the phases

    def run(self, commands: Mapping[bytes, tuple[bytes, bytes]], then: Callable[[Outcomes | Failure], None]) -> None:
        """`commands`: by the name of a group, one of its keys, and what has changed in its commands."""
        if self.phase is not RUNNING:
            then(Busy(ABORTED))
            return
        holds_nothing, requests = len(commands) == 1 and not self._parts, {}
        for name, (key, packed) in commands.items():
            if is_new := name not in self._parts:
                if (holder := self._holder_of(key)) is None:
                    replicas = self._topology.sets[self._topology.owner_set[self._bucket.slot_of(key)]]
                    then(QuorumNotReached(replicas.needed(MAJORITY), 0))
                    return
                self._parts[name] = key, holder
                self._holders.add(holder)
            requests[name] = BEGIN if is_new else RUN, packed
        self._ask_all(requests, lambda outcomes: then(self._failure_in(outcomes) or outcomes), holds_nothing)

    def commit(
        self, used: Collection[bytes], placement: Placement | None, then: Callable[[Failure | None], None]
    ) -> None:
        """`used`: the groups on which the result rests. The failure is UnknownOutcome, or else nothing was done."""
        if self.phase is not RUNNING:
            then(Busy(ABORTED))
            return
        self.phase, self._placement = PREPARING, placement
        requests = dict.fromkeys(used, (PREPARE, placement.encode() if placement else b""))
        if placement is not None:
            del requests[self._bucket.group_of(placement.key)]
        self._ask_all(requests, partial(self._prepared, then))

    def _prepared(self, then: Callable[[Failure | None], None], outcomes: Outcomes) -> None:
        failure = self._failure_in(outcomes)
        if failure is None and self._prefix not in self._live:
            failure = Flushed()
        changed = [name for name, outcome in outcomes.items() if outcome != CONFIRMED]
        if failure is not None or not (changed or self._placement):
            self.abort()
            then(Busy(ABORTED) if failure and failure.code == UnknownOutcome.code else failure)
            return
        self.phase, go_on = DECIDING, partial(self._decide, changed, HAS_SYNCED_INTENT in outcomes.values(), then)

        def placed(outcome: Outcomes) -> None:
            # A part that has not got the request would keep the group, of which the decision needs an answer.
            self._is_silent = self._failure_in(outcome) is not None
            go_on(int(self._is_silent))

        if self._placement is None:
            go_on(0)
        else:
            self._ask_all({self._bucket.group_of(self._placement.key): (PLACE, b"")}, placed)

    def _decide(
        self, changed: list[bytes], is_synced: bool, then: Callable[[Failure | None], None], tries: int
    ) -> None:
        """After a failure, it does as anybody who finds an intent, which tells what has become of the commit."""

        def decided(decision: bool | Failure) -> None:
            is_refused = isinstance(decision, Failure) and decision.code == QuorumNotReached.code
            if decision is True:
                self.phase = STORING
                self._ask_all(dict.fromkeys(changed, (COMMIT, b"")), partial(self._stored, then))
            elif decision is False or (is_refused and not (tries or self._placement)):
                self.abort()
                then(decision or Busy(ABORTED))
            elif tries + 1 < DECISION_TRIES:
                self._decide(changed, is_synced, then, tries + 1)
            else:
                self._end()
                then(UnknownOutcome(2, 1, WHOLE_OR_NOT))

        run, bucket, key = self._transactions.routes.run, self._bucket, self.decision
        if tries:
            resolve(run, bucket, Intent(bucket.slot_of(key), bucket.row_key(key), is_synced, self._placement), decided)
        else:
            decide(run, bucket, key, decided, commits=True, is_synced=is_synced)

    def _stored(self, then: Callable[[Failure | None], None], outcomes: Outcomes) -> None:
        """Any other step on a group finishes the intent that its holder has not stored, but only on a majority."""
        self.abort()  # the parts that were not used
        left = [self._parts[name][0] for name, outcome in outcomes.items() if outcome != CONFIRMED]
        if (left or self._is_silent) and (self._level.w != MAJORITY or self._level.write_scope == EACH):
            then(UnknownOutcome(2, 1, WHOLE_OR_NOT))
            return
        errors: list[Failure | None] = []

        def finished(error: Failure | None) -> None:
            errors.append(error)
            if len(errors) > len(left):
                then(UnknownOutcome(2, 1, WHOLE_OR_NOT) if any(errors) else None)

        for key in left:
            sink = Then(lambda _record: finished(None), finished)
            self._transactions.routes.run(key, Step(READ_LATEST), STRONG, sink, 0, self._bucket)
        finished(None)

    def abort(self) -> None:
        """Its parts let go. After a commit, these are the ones that it has not used."""
        if self.phase is not ENDED:
            self._tell_all(RELEASE if self.phase is STORING else ABORT)
            self._end()

    def _end(self) -> None:
        self.phase = ENDED
        self._due.clear()
        del self._transactions.attempts[self]

    def keep_alive(self) -> float:
        now_ms, config = self._now.now_ms, self._config
        # B6: a part may be long, or wait for a long step.
        for asked in self._unanswered:
            is_busy = self._long_steps.since_ms(asked.slot, asked.started_ms) > asked.started_ms
            if is_busy and self._peers.is_up(asked.holder):
                self._peers.renew(asked.holder, asked)
        if self.is_working:
            self._used_ms = now_ms
        is_idle = now_ms - self._used_ms > config.script_ms_max + IDLE_TIMEOUTS * self._timeout_ms
        if is_idle and self.phase is RUNNING and not self._under_way:
            self.abort()
        elif now_ms - self._alive_ms >= ALIVE_SHARE * config.request_timeout_ms and not self._is_silent:
            self._alive_ms = now_ms
            self._tell_all(ALIVE)
        return (now_ms if self._is_silent else self._alive_ms) + ALIVE_SHARE * config.request_timeout_ms

    # -- requests

    def _holder_of(self, key: bytes) -> NodeId | None:
        """Only a holder in this data centre reserves a majority here, which the steps at local levels meet (R12)."""
        owners = [*filter(self._peers.is_up, self._topology.serving[self._bucket.slot_of(key)])]
        return min(owners, key=lambda each: (each in self._topology.distant, each in self.avoided), default=None)

    def avoid_holder_of(self, key: bytes) -> None:
        """In later attempts."""
        self.avoided.add(self._parts[self._bucket.group_of(key)][1])

    def _failure_in(self, outcomes: Outcomes) -> Failure | None:
        for name, outcome in outcomes.items():
            if isinstance(outcome, Failure):
                key, holder = self._parts[name]
                if outcome.code == MustYield.code:
                    self.yielded = key
                    return Busy(ABORTED)
                if outcome.code == TooLate.code:  # V4: it lacks a large collection
                    self.avoided.add(holder)
                    return Busy(LOST)
                return outcome
        return None

    def _ask_all(
        self, requests: Mapping[bytes, tuple[int, bytes]], then: Callable[[Outcomes], None], holds_nothing: bool = False
    ) -> None:
        """Before the decision, the first failure ends the wait."""
        outcomes: Outcomes = {}
        is_over = False

        def note(name: bytes, outcome: bytes | Failure) -> None:
            nonlocal is_over
            self._under_way, self._used_ms = self._under_way - 1, self._now.now_ms
            if not is_over:
                outcomes[name] = outcome
                if len(outcomes) == len(requests) or (isinstance(outcome, Failure) and self.phase is not STORING):
                    is_over = True
                    self._due.clear()
                    then(outcomes)
            self._send_due()

        self._due += [
            partial(self._ask, *self._parts[name], *each, holds_nothing, partial(note, name))
            for name, each in requests.items()
        ]
        if requests:
            self._send_due()
        else:
            then(outcomes)

    def ask_members(self, members: list[NodeId], kind: int, packed: bytes, then: Callable[[Outcomes], None]) -> None:
        """Those that are up. `then` gets all their answers, by node."""
        asked, answers = [*filter(self._peers.is_up, members)], Outcomes()

        def note(member: NodeId, answer: bytes | Failure) -> None:
            answers[member] = answer
            if len(answers) == len(asked):
                then(answers)

        self._holders.update(asked)
        for member in asked:
            self._ask(b"", member, kind, packed, False, partial(note, member))
        if not asked:
            then(answers)

    def _send_due(self) -> None:
        if not self._is_sending:
            self._is_sending = True
            while self._due and self._under_way < UNDER_WAY_MAX:
                self._under_way += 1
                self._due.popleft()()
            self._is_sending = False

    def _ask(
        self,
        key: bytes,
        holder: NodeId,
        kind: int,
        packed: bytes,
        holds_nothing: bool,
        then: Callable[[bytes | Failure], None],
    ) -> None:
        peers = self._peers
        head = peers.next_id(), self._clock.last, kind, self.decision
        request = PartRequest(
            *head, self.began, self._bucket.number, key, self._level.name.encode(), packed, holds_nothing
        )
        if holder == peers.me:
            self._transactions.participant.serve(request, then)
            return
        asked = _Asked(request.id, self._now.now_ms, self, then, holder, self._bucket.slot_of(key))
        self._unanswered[asked] = None
        if not peers.ask(holder, asked, encode(request)):
            asked.lost(holder)

    def not_answered(self, asked: _Asked) -> Failure:
        del self._unanswered[asked]
        self.avoided.add(asked.holder)
        return Busy(LOST)

    def heard(self, asked: _Asked, reply: PartReply) -> None:
        del self._unanswered[asked]
        self._peers.answered(asked.holder, reply.id)
        self._clock.follow(reply.stamp, self._now.wall_ms)

    def _tell_all(self, kind: int) -> None:
        request = PartRequest(0, self._clock.last, kind, self.decision)
        for holder in sorted(self._holders):
            if holder == self._peers.me:
                self._transactions.participant.serve(request, lambda _outcome: None)
            elif (link := self._peers.links.get(holder)) is not None:
                self._peers.post(link, encode(request))
