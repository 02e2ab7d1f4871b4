"""The coordinator of a transaction across groups (R17) is the node of its client. server/execute/across.py runs the commands.

    run ─▶ prepare: the participants lock what was written, and then check what was read ─▶ the decision ─▶ they store changes

Each phase is one *order* to each leaseholder (participant.py). A large copy is placed before the decision, which then follows
from that (core/consensus/intents.py).

Invariants
* It proposes a commit only when each participant has its intents, and has checked its other groups after all of these stood.
* It tells a participant to abort only if it will never propose a commit, or the decision is an abort.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import TypeAlias

from msgspec import msgpack, structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.forming import Forming
from ringwise.core.consensus.intents import Intent, Placement
from ringwise.core.consistency import EACH, MAJORITY, Level, with_majority
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.errors import (
    WHOLE_OR_NOT,
    Busy,
    Failure,
    Flushed,
    OverLimit,
    QuorumNotReached,
    Relayed,
    TooLate,
    UnknownOutcome,
)
from ringwise.core.fibers import Future, Work, wait
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.internal_keys import decision_key
from ringwise.core.peers.messages import ABORT, ORDER, RELEASE, NodeId, ParticipantReply, ParticipantRequest
from ringwise.core.replication.forwarding import OWNER_TROUBLE
from ringwise.core.replication.routes import Routes
from ringwise.core.sink import Then
from ringwise.core.transactions.batches import StepBatches
from ringwise.core.transactions.contended import ContendedGroups
from ringwise.core.transactions.copies import FetchedCopies
from ringwise.core.transactions.leaseholders import Leaseholders
from ringwise.core.transactions.listings import Listing
from ringwise.core.transactions.locking import Locking, LockSet
from ringwise.core.transactions.orders import (
    ABORTED,
    CHECK,
    COMMIT,
    DECIDE,
    LOCK,
    LOST,
    PLACE,
    PROMISE,
    RUN,
    STEP_ASIDE,
    Conflict,
    Expired,
    Order,
    Report,
    Terms,
    decode_refusal,
    decode_report,
)
from ringwise.core.transactions.participant import Participant
from ringwise.core.transactions.participants import Participants
from ringwise.core.transactions.recovery import decide, find_out, finish
from ringwise.core.transactions.requests import Contacts, ParticipantRequests

SLOT_TRIES = 1_000
_REBUILT = {each.__name__: each for each in (Conflict, Expired, OverLimit)}

Orders: TypeAlias = dict[NodeId, Order]
Reports: TypeAlias = dict[NodeId, Report]


@dataclass(eq=False, slots=True)
class Lessons:
    """What a transaction carries from one attempt to the next, such as the groups to lock and the nodes to avoid."""

    locks: LockSet
    keys: dict[bytes, None] = field(default_factory=dict)  # The run is likely to use these.
    keys_to_flag: set[bytes] = field(default_factory=set)  # A change makes these keys linearizable.
    leaseholders: dict[NodeId, int] = field(default_factory=dict)  # how often each node has failed as a leaseholder
    voters: dict[NodeId, int] = field(default_factory=dict)
    lead_ms: int = 0
    needs_checksums: bool = False
    is_impatient: bool = False  # It turns to another leaseholder as soon as one is quiet.


class Transactions:
    """Starts the attempts of the transactions that this node coordinates, and holds what they share."""

    def __init__(
        self,
        shared: SharedState,
        forming: Forming,
        routes: Routes,
        participants: Participants,
        requests: ParticipantRequests,
        locking: Locking,
        after_turn: Callable[[Work], None],
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._dots = shared.dots
        self._clock = shared.clock
        self._rng = shared.rng
        self.routes = routes
        self.participants = participants
        self.requests = requests
        self.locking = locking
        self._forming = forming
        self.repeated = 0  # So many attempts have failed, and were followed by another one.
        self.batches = StepBatches(after_turn, shared.timers, shared.now)
        self.contended = ContendedGroups(shared.now)

    def attempt(self, bucket: Bucket, level: Level, lessons: Lessons) -> Attempt:
        """Returns a new attempt, whose level is at least `strong`. It first waits until the cluster has formed. Raises a
        Failure if this node is no member, or if the bucket cannot be used.
        """
        while self._forming.holds_writes:
            wait(lambda then: self._forming.wait(then, Then(then, then), 0))
        self._topology.check_member(self._peers.me)
        bucket.check()
        level = with_majority(level, bucket.copies, self._topology.spans_datacenters)
        return Attempt(self._shared, self, bucket, level, lessons)

    def listing(self, bucket: Bucket, pattern: bytes) -> Listing:
        return Listing(self._shared, bucket, Contacts(self._shared, self.requests, self.new_name()), pattern)

    def new_name(self) -> bytes:
        """Returns a unique name for an attempt or a `Listing`, which is also valid as the key of a decision."""
        return decision_key(self._dots.prefix, self._clock.issue(), self._rng.getrandbits(32))


class Attempt:
    """One try of a transaction at its coordinator, on a fiber. The methods raise their failures, and only `commit` can have an
    effect. The caller has to `end` the attempt.
    """

    own: Participant | None = None
    has_lock = False
    _placement: Placement | None = None
    # What `end` tells the remaining participants. With None, they look up the decision themselves.
    _last_word: int | None = ABORT

    def __init__(
        self, shared: SharedState, transactions: Transactions, bucket: Bucket, level: Level, lessons: Lessons
    ) -> None:
        self._shared = shared
        self._transactions = transactions
        self._bucket = bucket
        self.level = level
        self._lessons = lessons
        self._me = shared.peers.me
        self.name = self._decision = transactions.new_name()
        self._contacts = Contacts(shared, transactions.requests, self.name, lessons.is_impatient)
        self._prepared: Reports = {}

    # -- the run

    def lock(self) -> bool:
        """Locks the groups that are expected to be contended (R20), and returns whether it had to wait for another transaction.
        Call it before the attempt holds any group.
        """
        assert self.own is None and not self._contacts.nodes, "an attempt that waits for a lock holds no group"
        self.has_lock = True
        return self._transactions.locking.lock(self.name, self._bucket, self._lessons.locks)

    def begin_run(self) -> FetchedCopies:
        bucket = self._bucket
        lessons = self._lessons
        wall_ms = self._shared.now.wall_ms + self._lessons.lead_ms
        repairs = lessons.locks.is_strict
        self.terms = Terms(bucket.prefix, self.level.name.encode(), lessons.voters, repairs, lessons.lead_ms, wall_ms)
        self.terms.tells_checksums = lessons.needs_checksums
        self.terms.keys_to_flag = sorted(lessons.keys_to_flag)
        self._leaseholders = Leaseholders(self._shared, bucket, self.level, lessons.leaseholders, lessons.keys)
        self.leaseholder_of = self._leaseholders.of
        return FetchedCopies(self._shared, bucket, wall_ms)

    def participant_at(self, leaseholder: NodeId) -> Participant | None:
        """Returns this node's own participant, which is made if need be, or None if `leaseholder` is another node."""
        # hot path
        if leaseholder != self._me:
            return None
        if self.own is None:
            self.own = self._transactions.participants.begin(self.name, self._bucket, self.terms)
        return self.own

    def ask(self, orders: Orders) -> Reports:
        reports = {}
        for leaseholder, outcome in self._ask_all(orders).items():
            if isinstance(outcome, Failure):
                raise self._blame(leaseholder, outcome)
            reports[leaseholder] = outcome
        return reports

    def _blame(self, leaseholder: NodeId, failure: Failure) -> Failure:
        """Returns the exception to raise for a leaseholder's `failure`, usually the failure itself. If another owner may do
        better, it returns Busy, and the next attempts avoid this leaseholder.
        """
        is_own_trouble = failure.code in OWNER_TROUBLE or failure.code == QuorumNotReached.code
        is_first = leaseholder != self._me and leaseholder not in self._lessons.leaseholders
        if failure.code == TooLate.code or (is_own_trouble and is_first):
            return self.avoid(leaseholder)
        return failure

    def avoid(self, leaseholder: NodeId) -> Failure:
        self._lessons.leaseholders[leaseholder] = self._lessons.leaseholders.get(leaseholder, 0) + 1
        return Busy(LOST)

    # -- the commit

    def prepare(self, orders: Orders, written: dict[NodeId, bytes] | None, placement: Placement | None) -> Reports:
        """Runs the first phase of the commit, and returns the participants' reports. These have the replies to any commands
        that `orders` still carries. Raises Expired if a key has expired meanwhile.

        `written` has one changed key for each leaseholder with changes. If it is None, the participants drop their changes,
        and only check what they have read. `placement` names the transaction's large copy, if it has one.
        """
        # hot path
        first = {
            leaseholder: order for leaseholder, order in orders.items() if order.items or leaseholder in (written or ())
        }
        if written:
            has_choice = self.has_lock and len(written) > 1
            awaited = [*filter(written.__contains__, self._awaited_leaseholders() if has_choice else ())] or written
            decider = self._me if self._me in awaited else next(iter(awaited))
            self._decision = self._decision_beside(written[decider])
            orders[decider].decides = placement is None
        for leaseholder, order in orders.items():
            order.decision = b"" if written is None else self._decision
            order.placement = placement
            is_last = leaseholder not in first or (len(first) == 1 and not self.terms.lead_ms)
            order.kind = CHECK if is_last else LOCK if leaseholder in (written or ()) else RUN
        reports = self.ask(first) if placement is None else self._ask_after_promise(first, placement)
        locked_ms = self._shared.now.wall_ms
        if locked_ms < self.terms.wall_ms and self.terms.lead_ms:
            wait(partial(self._shared.peers.timers.after, min(self.terms.lead_ms, self.terms.wall_ms - locked_ms)))
        for order in first.values():
            order.kind = CHECK
            order.keys = []
            order.items = []
        unchecked = {
            leaseholder: order
            for leaseholder, order in orders.items()
            if not (leaseholder in first and reports[leaseholder].is_checked)
        }
        self._prepared = reports | self.ask(unchecked) if unchecked else reports
        for report in self._prepared.values():
            if report.expiry_ms <= locked_ms:  # Another step may have seen that key expired, and none of the intents.
                raise Expired
        return reports

    def _awaited_leaseholders(self) -> list[NodeId]:
        """Returns the leaseholders of the groups whose locks other transactions may be waiting for (R20).

        One of them should write the decision, because the writer stores its changes first, which shortens that wait.
        """
        locks = self._lessons.locks
        if locks.conflicts:
            return [*self._leaseholders.by_slot.values()]
        slots = map(self._bucket.slot_of, filter(locks.groups.get, locks.groups))
        return [*filter(None, map(self._leaseholders.by_slot.get, slots))]

    def _ask_after_promise(self, orders: Orders, placement: Placement) -> Reports:
        leaseholder = self.leaseholder_of(placement.key)
        self._placement = placement
        promised = self.ask({leaseholder: structs.replace(orders[leaseholder], kind=PROMISE)})[leaseholder]
        reports = self.ask(orders | {leaseholder: structs.replace(orders[leaseholder], keys=[], items=[])})
        reports[leaseholder].replies = promised.replies
        return reports

    def _decision_beside(self, key: bytes) -> bytes:
        """Returns a key for the decision that has the same owners as the changed `key`, so that no further node is involved.

        It tries SLOT_TRIES candidates. If none fits, it returns the attempt's name, which may have any owners.
        """
        owner_set = self._shared.topology.owner_set
        slot_of = self._bucket.slot_of
        wanted = owner_set[slot_of(key)]
        for number in range(SLOT_TRIES):
            if owner_set[slot_of(decision := b"%b%x" % (self.name, number))] == wanted:
                return decision
        return self.name

    def commit(self, written: Collection[bytes]) -> None:
        """Writes the decision to commit, has the participants store the changes of the keys `written`, and ends the attempt. If
        it raises UnknownOutcome, the transaction may have committed. After any other Failure, nothing was done.
        """
        # hot path
        changed = {leaseholder: report for leaseholder, report in self._prepared.items() if report.has_changes}
        if self.terms.prefix not in self._shared.buckets.live:
            raise Flushed
        is_whole = self._reach_decision(changed) if changed or self._placement else True
        self._last_word = RELEASE
        if changed and self.has_lock and changed.keys().isdisjoint(self._awaited_leaseholders()):
            self._transactions.locking.unlock(self.name)
        outcomes = self._ask_all({leaseholder: Order([], [], COMMIT) for leaseholder in changed}) if changed else {}
        self.end()
        failed = {leaseholder for leaseholder, each in outcomes.items() if isinstance(each, Failure)}
        if failed or not is_whole:
            self._finish(key for key in written if self.leaseholder_of(key) in failed)

    def _reach_decision(self, changed: Reports) -> bool:
        """Gets a majority to agree on the commit, or raises a Failure. Returns False if the transaction has a large copy that
        too few owners may have stored, and otherwise True.

        A participant that writes the decision stores its changes at once, so its report is removed from `changed`.
        """
        is_synced = any(each.is_synced for each in changed.values())
        decider = next((leaseholder for leaseholder, each in changed.items() if each.can_decide), None)
        self._last_word = None
        is_unknown = False
        if self._placement is not None:
            is_unknown = not self._succeeds(self.leaseholder_of(self._placement.key), PLACE)
        elif decider is not None and changed[decider].is_synced == is_synced:
            if self._succeeds(decider, DECIDE):
                del changed[decider]
                return True
            is_unknown = True
        elif decider is not None:
            self._succeeds(decider, STEP_ASIDE)
        self._decide(is_synced, is_unknown)
        return not (is_unknown and self._placement)

    def _succeeds(self, leaseholder: NodeId, kind: int) -> bool:
        return not isinstance(self._ask_all({leaseholder: Order([], [], kind)})[leaseholder], Failure)

    def _decide(self, is_synced: bool, is_unknown: bool) -> None:
        """Proposes the commit by an ordinary step, and raises a Failure unless the commit is chosen.

        If the outcome of the proposal is unknown, this node learns the decision by proposing an abort (recovery.py).
        `is_unknown` says that an earlier proposal has had such an outcome, so that only the abort is proposed.
        """
        run = self._transactions.routes.run
        bucket = self._bucket
        key = self._decision
        row_key = self.terms.prefix + bucket.row_key(key)[BUCKET_BYTES:]  # The bucket may have been flushed since.
        intent = Intent(bucket.slot_of(key), row_key, is_synced, self._placement)
        commits = None
        if not is_unknown:
            try:
                commits = decide(run, bucket, intent, commits=True)
            except Failure as failure:
                if failure.code == QuorumNotReached.code and self._placement is None:
                    self._last_word = ABORT
                    raise
        if commits is None:
            commits = find_out(self._shared, run, bucket, intent)
            if self.terms.prefix not in self._shared.buckets.live:  # T5: a reader may have seen its changes before.
                raise UnknownOutcome(2, 1, WHOLE_OR_NOT)
        if not commits:
            self._last_word = ABORT
            raise Busy(ABORTED)

    def _finish(self, keys: Iterable[bytes]) -> None:
        """Stores the committed changes of these keys, after their leaseholders have failed to do so. This can reach only a
        majority of the owners, so it raises UnknownOutcome if the level needs more.
        """
        if self.level.w != MAJORITY or self.level.write_scope == EACH:
            raise UnknownOutcome(2, 1, WHOLE_OR_NOT)
        one_of_each = {self._bucket.group_of(key): key for key in keys}
        finish(self._shared, self._transactions.routes.run, self._bucket, [*one_of_each.values()])

    def checksum_of(self, key: bytes) -> bytes:
        """Returns the checksum of the record that the commit has written for the key, or b"" if none was reported."""
        row_key = self._bucket.row_key(key)
        return next((each.checksums[row_key] for each in self._prepared.values() if row_key in each.checksums), b"")

    def end(self) -> None:
        """Tells the remaining participants to release their groups, and releases the locks."""
        if self.own is not None:
            self.own.end(self._last_word is not None or not self.own.has_changes, self._last_word == RELEASE)
            self._transactions.participants.forget(self.name)
        self._contacts.end(self._last_word)
        if self.has_lock:
            self._transactions.locking.unlock(self.name)

    # -- requests

    def _ask_all(self, orders: Orders) -> dict[NodeId, Report | Failure]:
        """Gives each leaseholder its order, and returns each one's report or failure. This node's participant works meanwhile."""
        # hot path
        replies = {
            leaseholder: self._send(leaseholder, order)
            for leaseholder, order in orders.items()
            if leaseholder != self._me
        }
        outcomes: dict[NodeId, Report | Failure] = {}
        if self._me in orders and (own := self.participant_at(self._me)) is not None:
            try:
                outcomes[self._me] = Busy(ABORTED) if own.has_ended else own.serve(orders[self._me])
            except Failure as failure:
                outcomes[self._me] = failure.with_traceback(None)
        for leaseholder, reply in replies.items():
            outcomes[leaseholder] = self._outcome_of(leaseholder, reply.get())
        return outcomes

    def _send(self, leaseholder: NodeId, order: Order) -> Future:
        reply = Future()
        is_first = leaseholder not in self._contacts.nodes and leaseholder not in self._prepared
        order.terms = self.terms if is_first else None
        if self._shared.peers.is_up(leaseholder):
            request = ParticipantRequest(0, 0, ORDER, b"", bucket=self._bucket.number, commands=msgpack.encode(order))
            self._contacts.ask(leaseholder, request, reply.set)
        else:
            reply.set()
        return reply

    def _outcome_of(self, leaseholder: NodeId, reply: ParticipantReply | None) -> Report | Failure:
        if reply is None:
            return self.avoid(leaseholder)
        if not reply.code:
            if (report := decode_report(reply.data)).has_ended:
                self._contacts.nodes.discard(leaseholder)
            return report
        refusal = decode_refusal(reply.data)
        voters = self._lessons.voters
        voters.update({node: max(count, voters.get(node, 0)) for node, count in refusal.avoided.items()})
        if refusal.kind in _REBUILT:
            return _REBUILT[refusal.kind](refusal.text, refusal.cause)
        return Relayed(reply.code, refusal.text, unknown=False, cause=refusal.cause)
