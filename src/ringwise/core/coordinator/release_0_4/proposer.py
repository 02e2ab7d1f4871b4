"""The proposer of linearizable keys (R7, V10): all of a key's operations take effect one after another.

    operations on a key ─▶ prepare: a majority promises a ballot, and tells what it has accepted
        ─▶ all operations that wait run on the newest state ─▶ accept: a majority has the new state on its disk ─▶ replies

This is CASPaxos (D. Rystsov, 2018), and there is no leader. With a state, the owners also promise the proposer's next ballot.
So if nobody else comes in between, an operation takes one round trip, together with those on other keys. So does the first one on
a key, if all owners have the same ordinary record.

An operation takes effect once. If an accept fails, nobody knows yet whether its state will last. The next prepare tells:

* the newest state is that of a run of these operations: they have their results from that run;
* it is older than all runs: none of them took effect, and they run again;
* another proposer has made it since: their outcome is unknown.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Sequence
from functools import partial
from math import inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.quorum import LOST, WON
from ringwise.core.consistency import EACH, EVERYWHERE, LINEARIZABLE, MAJORITY
from ringwise.core.coordinator.linearizable.expiry import certain_ms
from ringwise.core.coordinator.release_0_4.acceptor import RegisterAcceptor
from ringwise.core.coordinator.release_0_4.batch import AcceptBatches
from ringwise.core.coordinator.release_0_4.handover import KeyHandover
from ringwise.core.coordinator.release_0_4.questions import Questions
from ringwise.core.coordinator.release_0_4.rounds import (
    ENDED,
    LOADING,
    LONG_TRIES_MAX,
    PAUSED,
    READY,
    RUNNING,
    VOTING,
    Operation,
    PendingKey,
    Result,
    Round,
)
from ringwise.core.data import record as records
from ringwise.core.data.collections.page_faults import PageUnreadable, without_waiting
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, key_of
from ringwise.core.data.merging import register as registers
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.register import (
    NO_BALLOT,
    NODE_BYTES,
    ballot_of,
    is_fast,
    node_in,
    stamp_of,
    votes_needed,
)
from ringwise.core.data.record import BALLOT_BYTES, UNKNOWN
from ringwise.core.errors import Failure, Flushed, NoMajority, Overloaded, UnknownOutcome
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.marking import ended, without_expired
from ringwise.core.operations.table import MERGE_LATE, READ_LATEST, Step, outcome_of
from ringwise.core.peers import messages
from ringwise.core.peers.messages import (
    NodeId,
    Question,
    Vote,
)
from ringwise.core.replica.shared_state import NodeProtocol, SharedState, TopologyChange
from ringwise.core.sink import NULL_SINK, Sink
from ringwise.core.slices import Later

PAUSE_MS = 2.0  # after the first failed round, at most; then twice as long each time
PAUSE_MS_MAX = 200.0
WAITING_MAX = 10_000  # operations on one key
PROMISES_MAX = 100_000  # next ballots that are remembered, in 25 MB
_NO_NODE = NO_BALLOT[:NODE_BYTES]


class RegisterProposer(NodeProtocol):
    """Runs the rounds of the keys whose operations have come to this node."""

    def __init__(self, shared: SharedState, acceptor: RegisterAcceptor) -> None:
        super().__init__(shared)
        self._acceptor = acceptor
        self._proposer = self._peers.me + self._rng.randbytes(4)
        self._last_operation = 0
        self.keys: dict[bytes, PendingKey] = {}  # by row key
        self.ready: list[PendingKey] = []  # those that are READY, and some that have ENDED since
        self.questions = Questions(shared, self.count)
        self.batches = AcceptBatches(shared, acceptor, self, self.questions)
        self._handover = KeyHandover(shared)
        self._majorities: dict[int, bool] = {}  # in this turn, by owners: whether a majority is up
        # By row key: the ballot that a majority has promised this node, and then that of the state which they have accepted.
        self._promised: OrderedDict[bytes, bytes] = OrderedDict()

    def take_over(self, slot: int, rkey: bytes, ballot: bytes, epoch: int) -> None:
        """Another node has changed the key for a client of this one, and a majority has promised this ballot. That node does not
        use it. If the owners have changed since the operation was sent, the promise may be void (T5)."""
        ballots = registers.ballots_in(self._store.find(slot, rkey) or b"")
        if self._topology.changed[slot] <= epoch and ballots.startswith(ballot):
            self._remember(rkey, ballots)

    def run(self, key: bytes, step: Step, sink: Sink, index: int, bucket: Bucket, origin: NodeId = b"") -> None:
        """Runs an operation on this node. `origin`: the node that has forwarded it."""
        rkey = bucket.row_key(key)
        register = self.keys.get(rkey)
        if register is None:
            register = self.keys[rkey] = PendingKey(bucket.slot_of(key), rkey, bucket)
            self.ready.append(register)
        if len(register.waiting) >= WAITING_MAX:
            sink.failed(index, Overloaded("key", WAITING_MAX))
            return
        number = self._last_operation = self._last_operation + 1
        register.waiting.append(Operation(number, step, sink, index, self._now.now_ms, origin))
        self._handover.origins[origin] += 1

    # -- rounds

    def seal(self) -> None:
        """Begins the rounds of this turn."""
        self._majorities.clear()
        while self.ready or self.batches.open:
            ready, self.ready = self.ready, []
            for key in ready:
                if key.state is READY:
                    try:
                        self._begin(key)
                    except PageUnreadable as fault:
                        self._fail(key, fault.failure)
            self.batches.seal()

    def _begin(self, key: PendingKey) -> None:
        record = self._store.find(key.slot, key.rkey)
        if record is None:
            key.enter(LOADING)
            self._loader.load(key.slot, key.rkey, partial(self._loaded, key), partial(self._fail, key))
            return
        reads = not key.changes
        for operation in key.operations() if key.runs else key.waiting:  # faster than `all`
            reads = reads and operation.step.name == READ_LATEST
        promise = self._promised.pop(key.rkey, None) if not reads else None
        if promise is not None and promise == registers.ballots_in(record) and self._has_majority(key.slot):
            same = record if not (key.runs or key.tries) else None  # others may have changed it since
            self._run(key, promise[:BALLOT_BYTES], promise[BALLOT_BYTES:], records.state_in_register(record), 0, same)
            return
        register = registers.decode(record)
        accepted = register.accepted
        known = NO_BALLOT if is_fast(accepted) else accepted  # with a fast ballot, the owners tell their bases, too
        state = register.ordinary if known == NO_BALLOT else register.state
        is_first = not (registers.is_register(record) or key.runs or key.tries or isinstance(record, records.Indexed))
        if (
            record and key.bucket.rules.evicts
        ):  # S7: the others may have evicted a newer one, which only their votes tell
            is_first = False
        if reads:
            self._ask(key, Question(key.slot, key.rkey, b"", known=known), state)
        elif is_first and not self._acceptor.reservations.is_held(key.rkey) and self._has_all_owners(key):
            self._run(key, ballot_of(self._clock.issue(), self._proposer, fast=True), NO_BALLOT, state, 0, record)
        else:
            self._dots.retire(register.ordinary)  # V2: the newest state may lack the last dots of this node
            if node_in(register.promised) not in (self._peers.me, _NO_NODE):
                self._handover.take_back(key.rkey)
            ballot = self._next_ballot(max(register.promised, key.refused_for))
            self._ask(key, Question(key.slot, key.rkey, ballot, known=known), state)

    def _has_majority(self, slot: int) -> bool:
        number = self._topology.owner_set[slot]
        known = self._majorities.get(number)
        if known is None:
            replicas = self._topology.sets[number]
            known = replicas.is_majority(list(filter(self._peers.is_up, replicas.writers)))
            self._majorities[number] = known
        return known

    def _has_all_owners(self, key: PendingKey) -> bool:
        replicas = self._topology.in_scope(self._topology.owner_set[key.slot], self._first_scope(key))
        may_begin = not replicas.special and registers.may_begin_fast(len(replicas.owners))
        return may_begin and all(map(self._peers.is_up, replicas.owners))

    def _first_scope(self, key: PendingKey) -> int:
        """V10: an ordinary key may have writes that only one data centre knows, and each one must stop taking more."""
        return EVERYWHERE if key.bucket.level is LINEARIZABLE else EACH

    def _loaded(self, key: PendingKey) -> None:
        if key.state is not ENDED:
            self._begin_soon(key)

    def _begin_soon(self, key: PendingKey) -> None:
        key.enter(READY)
        self.ready.append(key)

    def _next_ballot(self, above: bytes) -> bytes:
        """The ballots of a key grow even if the clocks are set back (V7)."""
        return ballot_of(self._clock.ballot_above(stamp_of(above), self._now.wall_ms), self._proposer)

    def _ask(self, key: PendingKey, question: Question, state: bytes) -> None:
        may_be_ordinary = question.ballot and question.state is None and question.known == NO_BALLOT
        scope = self._first_scope(key) if may_be_ordinary else EVERYWHERE
        replicas = self._topology.in_scope(self._topology.owner_set[key.slot], scope)
        nodes = {node for node in replicas.writers if self._peers.is_up(node)}
        if not replicas.is_majority(nodes):
            self._fail(key, NoMajority(replicas.needed(MAJORITY), replicas.votes(nodes)))
            return
        round_ = Round(question, replicas, state, self._now.now_ms, self._last_operation, nodes)
        key.enter(VOTING, round_)
        for node in sorted(nodes):
            if node == self._peers.me:
                self._acceptor.vote(question, partial(self.count, key, round_, node))
            else:
                self.questions.add(key, round_, node)

    def count(self, key: PendingKey, round_: Round, node: NodeId, vote: Vote) -> None:
        """Counts a vote, and goes on if a majority has voted, or cannot any more."""
        if node not in round_.waits_for:
            return
        round_.waits_for.discard(node)
        ballot = round_.question.ballot
        if vote.promised > ballot and ballot:
            key.refused_for = max(key.refused_for, vote.promised)
        elif not vote.refused:
            round_.votes[node] = vote
        if key.round is not round_:
            return
        need = votes_needed(ballot, len(round_.replicas.owners)) if is_fast(ballot) else MAJORITY
        outcome = round_.replicas.outcome(round_.votes, round_.waits_for, need)
        if outcome is WON:
            if round_.question.state is not None:
                self.end(key, ballot, round_.question.next_ballot)
            else:
                self._go_on(key, round_)
        elif outcome is LOST:
            self.retry(key, at_once=is_fast(ballot))

    def _go_on(self, key: PendingKey, round_: Round) -> None:
        try:
            self._prepared(key, round_)
        except PageUnreadable as fault:
            self._fail(key, fault.failure)

    def _prepared(self, key: PendingKey, round_: Round) -> None:
        """A majority has told its states, and promised the ballot if there is one."""
        question, accepted = round_.question, round_.newest()
        is_chosen = round_.is_chosen(accepted)
        if not (question.ballot or is_chosen):  # the owners differ: a majority has to accept the newest state
            self._change(key)
            return
        if self._has_common_record(key, question.ballot, accepted):
            # The accept goes with those of other keys at the end of the turn. This owner may promise another ballot before that.
            self._remember(key.rkey, question.ballot + accepted)
            self._begin_soon(key)
            return
        state = round_.state_of(accepted)
        if accepted == NO_BALLOT and state and key.bucket.rules.evicts and round_.has_empty_owner:
            # S7: that one may have evicted a later write, and a register would keep the old value for good.
            is_on_its_way = self._now.wall_ms - wall_of(versions.max_stamp(state)) < self._config.request_timeout_ms
            state = state if is_on_its_way else ended(state, self._dots)
        self._run(key, question.ballot, accepted, state, round_.last_operation if is_chosen else 0)

    def _has_common_record(self, key: PendingKey, promised: bytes, accepted: bytes) -> bool:
        """Whether the owners that have just voted should have the same record as this node."""
        if key.runs or key.tries or is_fast(accepted) or accepted == NO_BALLOT:
            return False
        return registers.ballots_in(self._store.find(key.slot, key.rkey) or b"") == promised + accepted

    def _run(
        self,
        key: PendingKey,
        ballot: bytes,
        accepted: bytes,
        state: bytes,
        known_upto: int,
        record: bytes | None = None,
    ) -> None:
        """Runs all operations that wait on the newest state.

        `known_upto`: a majority has had this state after the operations up to this number had arrived. If these do not change it,
        they need no accept. Others may have changed it before a later operation came.
        `record`: that of this node, if the other owners should have the same.
        """
        new_state = state
        if not versions.has_no_expiry(state):
            # Before a key becomes linearizable, its expiry is that of any other key.
            expired_ms = self._now.wall_ms if accepted == NO_BALLOT else certain_ms(self._now, state)
            new_state = without_expired(state, expired_ms, self._dots)
            if new_state is not state and self._shared.has_key_events:
                self._shared.vanished.append((key.rkey, state))
            if not ballot and new_state is not state:
                self._change(key)
                return
        results: list[Result] = []
        unknown: Collection[Operation] = ()
        again = key.waiting
        if key.runs:
            results, again, unknown = key.look_back(accepted)
            for ballot_before, failed in key.runs.items():
                if again and failed and ballot_before != accepted:
                    new_state = versions.with_issued(new_state, failed[0].before, failed[-1].after, self._dots.may_use)
            if unknown:
                key.runs = {}
        key.waiting = [] if ballot else [operation for operation in again if operation.number > known_upto]
        stamp, earlier, before = self._clock.last, len(results), new_state
        try:
            for operation in again:
                if (ballot or operation.number <= known_upto) and operation not in unknown:
                    result = (
                        self._run_one(key, operation, new_state)
                        if type(new_state) is bytes
                        else without_waiting(self._run_one, key, operation, new_state)
                    )
                    new_state = result.after
                    results.append(result)
        except Later:
            due = [operation for operation in again if operation not in unknown]
            self._run_long(key, ballot, before, results[:earlier], due, len(results) - earlier + 1)
        else:
            self._propose(key, ballot, accepted, state, new_state, known_upto, record, results, stamp)
        if unknown:
            for operation in filter(unknown.__contains__, again):  # in their order, which a set has not
                self._fail_one(key, operation, "another node has changed the key since")

    def _run_long(
        self, key: PendingKey, ballot: bytes, state: bytes, earlier: list[Result], due: list[Operation], count: int
    ) -> None:
        """B6: runs the first `count` operations in slices. If a greater ballot is promised meanwhile, the accept fails."""
        ran = set(key.operations())
        key.waiting = [operation for operation in due if operation not in ran]
        due = [operation for at, operation in enumerate(due) if at < count or operation in ran]
        results: list[Result] = []
        epoch = self._topology.epoch

        def work() -> None:
            results.clear()
            for operation in due:
                results.append(self._run_one(key, operation, results[-1].after if results else state))

        def propose() -> None:
            if key.state is ENDED:
                return
            done = {*due, *(each.operation for each in earlier)}
            if self._topology.changed[key.slot] > epoch or not done.issubset(key.operations()):
                self.retry(key, at_once=True)
                return
            key.waiting = [operation for operation in key.waiting if operation not in done]
            self._propose(key, ballot, b"", b"", results[-1].after, 0, None, earlier + results, 0)

        if is_fast(ballot):  # nobody has promised it, so an ordinary write could come meanwhile
            self.retry(key, at_once=True)
        else:
            key.enter(RUNNING)
            self._long_steps.run(key.slot, work, propose)

    def _propose(
        self,
        key: PendingKey,
        ballot: bytes,
        accepted: bytes,
        state: bytes,
        new_state: bytes,
        known_upto: int,
        record: bytes | None,
        results: list[Result],
        stamp: int,
    ) -> None:
        """`stamp`: of the clock, before the operations have run."""
        key.runs[ballot] = results
        # If a step has told the time, the next ballot brings the clock of the next proposer past it.
        is_same = new_state is state and not (ballot and self._clock.last > stamp)
        if is_same and not key.changes and all(each.operation.number <= known_upto for each in results):
            self.end(key, ballot, ballot, accepted)
        else:
            next_ballot, heir = self._next_ballot(ballot), self._handover.heir
            if heir and self._handover.gives(key, results):
                next_ballot = ballot_of(stamp_of(next_ballot), heir + self._proposer[NODE_BYTES:])
            base = state[: messages.DIGEST_BYTES] or UNKNOWN if is_fast(ballot) else b""
            question = Question(key.slot, key.rkey, ballot, next_ballot, NO_BALLOT, new_state, base)
            if record is None or not self.batches.add(key, question, record):
                self._ask(key, question, b"")

    def _change(self, key: PendingKey) -> None:
        """A round without a ballot was not enough."""
        key.changes = True
        self._begin_soon(key)

    def _run_one(self, key: PendingKey, operation: Operation, state: bytes) -> Result:
        wall_ms = certain_ms(self._now, state)
        draft = Draft(state, wall_ms, self._now.wall_ms, self._dots, self._clock, key.bucket, is_linearizable=True)
        try:
            outcome = outcome_of(operation.step, draft, self._conditions)
            is_late = operation.step.name == MERGE_LATE
            after = without_expired(draft.record, wall_ms, self._dots) if is_late else draft.record
        except PageUnreadable as fault:
            return Result(operation, state, state, fault.failure)
        return Result(operation, state, after, outcome)

    def end(self, key: PendingKey, ballot: bytes, next_ballot: bytes, accepted: bytes = b"") -> None:
        """The state with this ballot lasts: tells the results."""
        results = key.runs[ballot]
        key.runs = {}
        key.tries, key.changes = 0, False
        last = results[-1].operation if results and not isinstance(results[-1].outcome, Failure) else None
        if last is not None and last.origin and last.origin == node_in(next_ballot) and not key.waiting:
            last.sink.promised(last.index, next_ballot)
        elif next_ballot:
            self._remember(key.rkey, next_ballot + (accepted or ballot))
        if key.waiting:
            self._begin_soon(key)
        else:
            key.enter(ENDED)
            del self.keys[key.rkey]
        for result in results:
            result.answer()

    def _remember(self, rkey: bytes, ballots: bytes) -> None:
        while len(self._promised) >= PROMISES_MAX:
            self._promised.popitem(last=False)
        self._promised[rkey] = ballots

    # -- rounds that fail

    def retry(self, key: PendingKey, *, at_once: bool = False) -> None:
        """Begins another round after a random pause, so that two proposers do not disturb each other for ever."""
        key.tries += 1
        if at_once:
            self._begin_soon(key)
            return
        key.enter(PAUSED)
        key.not_before_ms = self._now.now_ms + self._rng.random() * min(PAUSE_MS_MAX, PAUSE_MS * 2.0**key.tries)

    def _fail(self, key: PendingKey, error: Failure) -> None:
        """Fails all operations on a key. The outcome of those that have run is unknown."""
        if key.state is ENDED:  # they are past their deadline
            return
        operations, ran = key.operations(), {each.operation for run in key.runs.values() for each in run}
        key.enter(ENDED)
        del self.keys[key.rkey]
        for operation in operations:
            if operation in ran:
                self._fail_one(key, operation, str(error))
            else:
                operation.sink.failed(operation.index, error)

    def _fail_one(self, key: PendingKey, operation: Operation, detail: str) -> None:
        needed = len(self._topology.owners[key.slot]) // 2 + 1
        operation.sink.failed(operation.index, UnknownOutcome(needed, 0, detail))

    def tick(self) -> None:
        """Begins the rounds whose pause is over, and gives up operations past their deadline."""
        self._handover.tick()
        now_ms, timeout_ms = self._now.now_ms, self._timeout_ms
        for key in list(self.keys.values()):
            late = [operation for operation in key.operations() if operation.arrived_ms + timeout_ms <= now_ms]
            may_wait = key.tries < LONG_TRIES_MAX and self._long_steps.since_ms(key.slot, -inf) + timeout_ms > now_ms
            if late and not may_wait:
                self._give_up(key, late)
            if key.state is PAUSED and now_ms >= key.not_before_ms:
                self._begin_soon(key)
            elif key.round is not None:
                age_ms = now_ms - key.round.started_ms
                if is_fast(key.round.question.ballot):
                    if age_ms > self._hedge_ms(key.round.replicas.owners):  # an owner is slow
                        self.retry(key, at_once=True)
                elif now_ms - self._long_steps.since_ms(key.slot, key.round.started_ms) > 2 * timeout_ms:
                    self.retry(key)  # a vote is missing, such as this node's own: its log has failed

    def _give_up(self, key: PendingKey, late: Sequence[Operation]) -> None:
        given_up, refused = set(late), set(late).intersection(key.waiting)
        key.waiting = [operation for operation in key.waiting if operation not in given_up]
        key.runs = {
            ballot: [each for each in results if each.operation not in given_up] for ballot, results in key.runs.items()
        }
        if not key.operations():
            key.enter(ENDED)
            del self.keys[key.rkey]
        for operation in late:
            if operation in refused:
                needed = len(self._topology.owners[key.slot]) // 2 + 1
                operation.sink.failed(operation.index, NoMajority(needed, 0))
            else:
                self._fail_one(key, operation, "no majority has answered in time")

    def settle(self, rkey: bytes, sink: Sink = NULL_SINK) -> None:
        """Lets all owners accept the newest state. Repair cannot bring it to one that has promised a greater ballot."""
        bucket = self._buckets.get(int.from_bytes(rkey[:BUCKET_NUMBER_BYTES], "big"))
        if bucket is not None:
            self.run(key_of(rkey), Step(READ_LATEST), sink, 0, bucket)
            self.keys[rkey].changes = True

    def apply_topology(self, change: TopologyChange) -> None:
        """T5: operations on flushed buckets end. All others ask the present owners."""
        for key in [key for key in self.keys.values() if key.rkey[:BUCKET_BYTES] in change.ended]:
            self._fail(key, Flushed())
        if change.moved:
            self._promised.clear()
            for key in self.keys.values():
                if key.state is VOTING:
                    self.retry(key)
