"""The coordinator of a step across groups (R17). It is the node of the client, where server/execute/across.py runs the commands.

    lock ─▶ run ─▶ … ─▶ commit: all parts are prepared ─▶ the decision ─▶ all parts are stored

The groups that this node owns are mostly in one bulk part (bulk_part.py), and each other written one has a part of its own.
A lone part at this node needs no decision. A part that places a large copy is stored before the decision, which then follows
from it (core/consensus/intents.py).

Invariants
* It proposes a commit only when each part has an intent, has placed its copy, or has confirmed that it changes nothing.
* It tells a part to abort only if it will never propose a commit, or the decision is an abort.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from itertools import chain
from typing import ClassVar, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.intents import Intent, Placement
from ringwise.core.consensus.part import ABORTED, CONFIRMED, HAS_SYNCED_INTENT, Commands
from ringwise.core.consistency import EACH, MAJORITY, STRONG, Level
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
from ringwise.core.fibers import Future, Work, wait_for_each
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
from ringwise.core.replication.receipts import asks_later
from ringwise.core.replication.routes import Routes
from ringwise.core.sink import Then
from ringwise.core.slices import paced_if_many
from ringwise.core.store.shared_state import NodeProtocol, SharedState
from ringwise.core.transactions.batches import StepBatches
from ringwise.core.transactions.bulk_part import BulkPart, BulkParts
from ringwise.core.transactions.contended import ContendedGroups
from ringwise.core.transactions.locking import Locking, LockSet
from ringwise.core.transactions.participant import OLD_SHARE, MustYield, Participant, Reply
from ringwise.core.transactions.recovery import decide, resolve

UNDER_WAY_MAX = 64  # requests of one step: a few milliseconds of a turn
ALIVE_SHARE = 0.25  # of a request timeout
DECISION_TRIES, SLOT_TRIES = 3, 32
LOST = "an owner has not answered, nothing was done; try again"


Outcomes: TypeAlias = dict[bytes, bytes | Failure]  # by the name of a group
Changes: TypeAlias = Mapping[
    bytes, tuple[bytes, bytes]
]  # likewise: one of its keys, and what has changed in its commands


class Transactions(NodeProtocol):
    """Those that this node coordinates."""

    def __init__(
        self,
        shared: SharedState,
        routes: Routes,
        participant: Participant,
        bulk_parts: BulkParts,
        locking: Locking,
        after_turn: Callable[[Work], None],
    ) -> None:
        super().__init__(shared)
        self.routes, self.participant, self.batches = routes, participant, StepBatches(after_turn)
        self.bulk_parts, self.locking, self.contended = bulk_parts, locking, ContendedGroups(self._now)
        self.attempts: dict[Attempt, Attempt] = {}  # the oldest come first
        alive_ms = ALIVE_SHARE * self._config.request_timeout_ms
        self.deadlines = self._timers.watch(self.attempts, alive_ms, Attempt.keep_alive, self._long_steps.announced)

    def attempt(self, bucket: Bucket, level: Level, earlier: Attempt | None, in_bulk: bool = False) -> Attempt:
        """`earlier`: the last one of the same step."""
        attempt = Attempt(self._shared, self, bucket, level, earlier)
        attempt.bulk = self.bulk_parts.new(bucket, level, attempt.decision) if in_bulk else None
        return attempt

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
    """One try of a step, on a fiber. A failure is raised, and only `commit` can have an effect. The caller has to `end` it."""

    def __init__(
        self, shared: SharedState, transactions: Transactions, bucket: Bucket, level: Level, earlier: Attempt | None
    ) -> None:
        super().__init__(shared)
        self._transactions, self._bucket, self.level = transactions, bucket, level
        self._began: int = earlier._began if earlier else 0  # the stamp of the step's first run
        self.avoided: set[NodeId] = earlier.avoided if earlier else set()  # owners that have failed it
        self.decision, self._prefix = self._new_decision(), bucket.prefix
        self.since_ms = self._alive_ms = self._now.now_ms
        self.parts: dict[bytes, tuple[bytes, NodeId]] = {}  # by the name of the group: a key of it, and its holder
        self.bulk: BulkPart | None = None
        self.may_wait = True  # for other steps. Otherwise it has only a bulk part
        self.has_lock = False  # Then its groups are free (R20), and their parts need not begin in order.
        self._last_word: int | None = ABORT  # for the parts that are left at its end; None: they ask for the decision
        self._is_silent = False  # so that its parts let go by themselves
        self._holders: set[NodeId] = set()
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

    def lock(self, wanted: LockSet) -> bool:
        """Returns whether it had to wait for another step."""
        assert not (self.parts or self.has_lock), "it waits only while it holds nothing"
        self.has_lock = True
        return self._transactions.locking.lock(self.decision, self._bucket, wanted)

    def run(self, changes: Changes) -> dict[bytes, bytes]:
        """Returns the news of the parts. New groups are locked by their sets of owners, which all steps take in one order. The
        groups of a set enter the queues of its first owner together. So steps seldom wait for each other."""
        if changes and not self.may_wait:
            raise MustYield
        requests: dict[bytes, tuple[int, bytes]] = {}
        new: dict[tuple[NodeId, ...], list[bytes]] = {}
        for name, (key, packed) in paced_if_many(changes.items()):
            if name in self.parts:
                requests[name] = RUN, packed
            else:
                new.setdefault(tuple(sorted(self._topology.serving[self._bucket.slot_of(key)])), []).append(name)
        news, self._began = self._ask_parts(requests), self._began or self._clock.issue()
        for names in [[*chain(*new.values())]] if self.has_lock else map(new.__getitem__, sorted(new)):
            for name in paced_if_many(names):
                self.parts[name] = changes[name][0], self._holder_of(changes[name][0])
            news |= self._ask_parts({name: (BEGIN, changes[name][1]) for name in names})
        return news

    def commit(self, used: Collection[bytes], placement: Placement | None) -> None:
        """`used`: the parts on which the result rests. The failure is UnknownOutcome, or else nothing was done."""
        bulk = self.bulk if self.bulk is not None and self.bulk.changes else None
        if bulk is None and len(used) == 1 and self.parts[lone := next(iter(used))][1] == self._peers.me:
            self._ask_parts({lone: (PLACE, b"")})
            return
        last = self._bucket.group_of(placement.key) if placement else None
        prepared = self._prepare([name for name in used if name != last], placement)
        changed = [name for name, outcome in prepared.items() if outcome != CONFIRMED]
        is_synced = HAS_SYNCED_INTENT in prepared.values()
        if bulk is not None:
            self._store_parts(changed, self._commit_bulk(bulk, is_synced))
        elif changed or placement:
            self._last_word = None
            if last is not None:
                # A part that has not got the request would keep the group, of which the decision needs an answer.
                self._is_silent = self._ask_all({last: (PLACE, b"")})[last] != CONFIRMED
            self._decide(is_synced, placement, is_unknown=self._is_silent)
            self._store_parts(changed, [])

    def _commit_bulk(self, bulk: BulkPart, is_synced: bool) -> list[bytes]:
        """With the decision. Returns the keys whose changes are still pending."""
        bulk.confirm()
        keys, self._last_word = [each.key for each in bulk.changes], None
        if (is_chosen := bulk.decide(may_propose=not is_synced)) is None:
            self._end_bulk(is_settled=False)
        if not is_chosen:
            self._decide(is_synced, None, is_unknown=is_chosen is None)
        self._last_word = RELEASE
        self._end_bulk(is_stored := is_chosen is not None and bulk.store())
        return [] if is_stored else keys

    def _end_bulk(self, is_settled: bool) -> None:
        bulk, self.bulk = self.bulk, None
        if bulk is not None:
            bulk.end(is_settled)

    def _prepare(self, names: list[bytes], placement: Placement | None) -> dict[bytes, bytes]:
        try:
            outcomes = self._ask_parts(dict.fromkeys(names, (PREPARE, placement.encode() if placement else b"")))
        except Failure as failure:
            if failure.code == UnknownOutcome.code:  # of an intent, which will be aborted
                raise Busy(ABORTED) from None
            raise
        if self._prefix not in self._live:
            raise Flushed
        return outcomes

    def _decide(self, is_synced: bool, placement: Placement | None, is_unknown: bool) -> None:
        """After a failure, it does as anybody who finds an intent, which tells what has become of the commit."""
        run, bucket, key = self._transactions.routes.run, self._bucket, self.decision
        for tries in range(is_unknown, DECISION_TRIES):
            try:
                if tries:
                    commits = resolve(
                        run, bucket, Intent(bucket.slot_of(key), bucket.row_key(key), is_synced, placement)
                    )
                else:
                    commits = decide(run, bucket, key, commits=True, is_synced=is_synced)
            except Failure as failure:
                if failure.code != QuorumNotReached.code or tries or placement:
                    continue
                self._last_word = ABORT
                raise
            if is_unknown and self._prefix not in self._live:  # T5: a reader may have seen its changes before the flush
                break
            self._last_word = RELEASE if commits else ABORT
            if not commits:
                raise Busy(ABORTED)
            return
        raise UnknownOutcome(2, 1, WHOLE_OR_NOT)

    def _store_parts(self, changed: list[bytes], left: list[bytes]) -> None:
        """Any other step on a group finishes the intent that its holder has not stored, but only on a majority.
        `left`: keys of such groups."""
        outcomes = self._ask_all(dict.fromkeys(changed, (COMMIT, b"")), until_failure=False)
        self.end()
        left += [self.parts[name][0] for name, outcome in outcomes.items() if outcome != CONFIRMED]
        if (left or self._is_silent) and (self.level.w != MAJORITY or self.level.write_scope == EACH):
            raise UnknownOutcome(2, 1, WHOLE_OR_NOT)

        def finish(key: bytes, then: Callable[[object], None]) -> None:
            self._transactions.routes.run(key, Step(READ_LATEST), STRONG, Then(then, then), 0, self._bucket)

        began_ms = self._now.now_ms
        while left := [
            key for key, each in wait_for_each(finish, left, UNDER_WAY_MAX).items() if isinstance(each, Failure)
        ]:
            if not asks_later(self._shared, self._bucket.slot_of(left[0]), STRONG, began_ms, (pause := Future()).set):
                raise UnknownOutcome(2, 1, WHOLE_OR_NOT)
            pause.get()

    def end(self) -> None:
        """Its parts let go. After a commit, these are the ones that it has not used."""
        if self._transactions.attempts.pop(self, None) is None:
            return
        self._end_bulk(is_settled=self._last_word == ABORT or not (self.bulk and self.bulk.changes))
        if self._last_word is not None:
            self._tell_all(self._last_word)
        if self.has_lock:
            self._transactions.locking.unlock(self.decision)

    @property
    def has_locked_in_bulk(self) -> bool:
        return self.bulk is not None and self.bulk.holds_groups

    @property
    def patience_ms(self) -> float:
        """For a wait while it holds groups."""
        return self._transactions.participant.patience_ms(self._began, self.decision)

    def keep_alive(self) -> float:
        now_ms, config = self._now.now_ms, self._config
        # B6: a part may be long, or wait for a long step.
        for asked in self._unanswered:
            is_busy = self._long_steps.since_ms(asked.slot, asked.started_ms) > asked.started_ms
            if is_busy and self._peers.is_up(asked.holder):
                self._peers.renew(asked.holder, asked)
        if now_ms - self._alive_ms >= ALIVE_SHARE * config.request_timeout_ms and not self._is_silent:
            self._alive_ms = now_ms
            self._tell_all(ALIVE)
        return (now_ms if self._is_silent else self._alive_ms) + ALIVE_SHARE * config.request_timeout_ms

    # -- requests

    def _holder_of(self, key: bytes) -> NodeId:
        """This node if it can be, and else one that has other parts. With key events it is the first owner (R13). Only a holder
        in this data centre reserves a majority here, which the steps at local levels meet (R12)."""
        topology, slot, me, is_free = (
            self._topology,
            self._bucket.slot_of(key),
            self._peers.me,
            not self._bucket.has_events,
        )

        def rank(owner: NodeId) -> tuple[bool, ...]:
            return owner in topology.distant, owner in self.avoided, is_free and owner not in self._holders

        possible = topology.local[slot] if self.level.read_scope == EACH else topology.serving[slot]
        if is_free and me in possible and me not in self.avoided:
            holder = me
        elif owners := [*filter(self._peers.is_up, possible)]:
            holder = min(owners, key=rank)
        else:
            raise QuorumNotReached(topology.sets[topology.owner_set[slot]].needed(MAJORITY), 0)
        self._holders.add(holder)
        return holder

    def avoid_holder_of(self, key: bytes) -> None:
        """In later attempts."""
        self.avoided.add(self.parts[self._bucket.group_of(key)][1])

    def commands_here(self, name: bytes) -> Commands | None:
        """Those of a part, if this node holds it."""
        step = self._transactions.participant.steps.get(self.decision)
        part = step.parts.get(self._bucket.row_key(name)) if step else None
        return part.commands if part else None

    def _ask_parts(self, requests: Mapping[bytes, tuple[int, bytes]]) -> dict[bytes, bytes]:
        answers = {}
        for name, outcome in self._ask_all(requests).items():
            if not isinstance(outcome, Failure):
                answers[name] = outcome
            elif outcome.code == TooLate.code:  # V4: it lacks a large collection
                self.avoided.add(self.parts[name][1])
                raise Busy(LOST)
            else:
                raise outcome
        return answers

    def _ask_all(self, requests: Mapping[bytes, tuple[int, bytes]], until_failure: bool = True) -> Outcomes:
        def ask(name: bytes, then: Reply) -> None:
            self._ask(*self.parts[name], *requests[name], then)

        return wait_for_each(ask, requests, UNDER_WAY_MAX, until_failure)

    def ask_members(self, members: list[NodeId], kind: int, packed: bytes) -> Outcomes:
        """Those that are up. Returns all their answers, by node."""
        self._holders.update(asked := [*filter(self._peers.is_up, members)])
        return wait_for_each(lambda member, then: self._ask(b"", member, kind, packed, then), asked, len(asked))

    def _ask(self, key: bytes, holder: NodeId, kind: int, packed: bytes, then: Reply) -> None:
        peers = self._peers
        head = peers.next_id(), self._clock.last, kind, self.decision, self._began, self._bucket.number
        request = PartRequest(*head, key, self.level.name.encode(), packed, len(self.parts) == 1)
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
