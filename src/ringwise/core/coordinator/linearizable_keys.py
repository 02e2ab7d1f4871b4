"""Coordinating operations on linearizable keys (R7, V10): all of a key's operations take effect one after another.

    commands on a key ─▶ its first live owner ─▶ prepare: a majority promises a ballot, and tells what it has accepted
        ─▶ all operations that wait run on the newest state ─▶ accept: a majority has the new state on its disk ─▶ replies

This is CASPaxos (D. Rystsov, 2018), and there is no leader. Any owner may propose, but one proposer at a time is fastest, so the
others forward to the first live owner. With a state, the owners also promise the proposer's next ballot. So if nobody else comes
in between, an operation takes one round trip, together with those on other keys. So does the first one on a key, if all owners
have the same ordinary record.

If nearly all operations come from one other owner, it gets the next ballot of each key that it uses, and proposes itself.

An operation takes effect once. If an accept fails, nobody knows yet whether its state will last. The next prepare tells:

* the newest state is that of a run of these operations: they have their results from that run;
* it is older than all runs: none of them took effect, and they run again;
* another proposer has made it since: their outcome is unknown.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from math import inf

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.first_live_owner import is_first
from ringwise.core.cluster.forming import Forming
from ringwise.core.cluster.quorum import LOST, WON
from ringwise.core.consistency import EACH, EVERYWHERE, LINEARIZABLE, MAJORITY
from ringwise.core.coordinator.forwarding import Forwarding
from ringwise.core.coordinator.linearizable_batch import AcceptBatches
from ringwise.core.coordinator.linearizable_reads import AgreedReads
from ringwise.core.coordinator.linearizable_rounds import Operation, PendingKey, Result, Round
from ringwise.core.data import record as records
from ringwise.core.data import register as registers
from ringwise.core.data import versions
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, key_of
from ringwise.core.data.record import BALLOT_BYTES, UNKNOWN, Sibling
from ringwise.core.data.register import NO_BALLOT, NODE_BYTES, ballot_of, is_fast, node_in, stamp_of, votes_needed
from ringwise.core.data.versions import Write
from ringwise.core.errors import Failure, Flushed, Overloaded, QuorumNotReached, UnknownOutcome, as_unknown
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.strings import DELETE, write_arguments
from ringwise.core.operations.table import COMMANDS, MERGE_LATE, READ_LATEST, Step, outcome_of, step_of
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import (
    Answer,
    AskRegisters,
    NodeId,
    Question,
    RegisterVotes,
    Vote,
    encode,
)
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replica.register_acceptor import RegisterAcceptor
from ringwise.core.replica.shared_state import NodeProtocol, SharedState, TopologyChange
from ringwise.core.sink import NULL_SINK, Sink
from ringwise.core.turn_clock import TurnClock

PAUSE_MS = 2.0  # after the first failed round, at most; then twice as long each time
PAUSE_MS_MAX = 200.0
WAITING_MAX = 10_000  # operations on one key
SHOWN_MS = 50  # in which a command makes its reply from the state, perhaps on another node
PROMISES_MAX = 100_000  # next ballots that are remembered, in 25 MB
# If so many operations have arrived, and nearly all come from one other owner, this owner gets the keys that it uses.
OPERATIONS_COUNTED_DEFAULT = 256
OPERATIONS_COUNTED = OPERATIONS_COUNTED_DEFAULT  # the simulator and the tests change it
HANDOVER_SHARE = 0.9
TAKEN_BACK_MS = 60_000.0  # for so long, a key that several nodes use is not handed over again
TAKEN_BACK_MAX = 10_000  # such keys

_NO_NODE = NO_BALLOT[:NODE_BYTES]
_NO_OPTIONS = b"", 0, 0  # content type, flags and expiry of a plain SET


@dataclass(eq=False, slots=True)
class _Request(Request):
    """The questions of one turn to one owner."""

    registers: Registers
    peer: NodeId
    asked: list[tuple[PendingKey, Round]] = field(default_factory=list)
    id: int = 0
    started_ms: float = 0.0

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, RegisterVotes):
            self.registers.receive(self, link, message)

    def lost(self, peer: NodeId) -> None:
        for key, round_ in self.asked:
            self.registers.count(key, round_, peer, Vote(b"", refused=messages.NOT_WRITING))

    forgotten = lost


class Registers(NodeProtocol):
    """Runs operations on linearizable keys."""

    def __init__(
        self, shared: SharedState, forming: Forming, forwarding: Forwarding, acceptor: RegisterAcceptor
    ) -> None:
        super().__init__(shared)
        self._forming = forming
        self._forwarding = forwarding
        self._acceptor = acceptor
        self._proposer = self._peers.me + self._rng.randbytes(4)
        self._last_operation = 0
        self._keys: dict[bytes, PendingKey] = {}  # by row key
        self.ready: list[PendingKey] = []  # to begin a round at the end of this turn
        self.requests: dict[NodeId, _Request] = {}  # of this turn
        self._accept_batches = AcceptBatches(shared, acceptor, self)
        self._agreed_reads = AgreedReads(shared, acceptor)
        self._majorities: dict[int, bool] = {}  # in this turn, by owners: whether a majority is up
        # By row key: the ballot that a majority has promised this node, and then that of the state which they have accepted.
        self._promised: OrderedDict[bytes, bytes] = OrderedDict()
        self._origins: Counter[NodeId] = Counter()  # of the last operations
        self._heir = b""  # the owner that gets the keys which it uses
        self._taken_back: OrderedDict[bytes, float] = OrderedDict()  # by row key: when others used it, too

    # -- operations

    def update(self, key: bytes, step: Step, sink: Sink, index: int, bucket: Bucket, ordered: bool = True) -> None:
        """Runs a step on the proposer of the key.

        `ordered`: it waits for earlier operations of this node on the key, which go another way (B1).
        """
        self._send(key, step, sink if step.name == COMMANDS else _Shown(sink, self._now), index, bucket, ordered)

    def _send(self, key: bytes, step: Step, sink: Sink, index: int, bucket: Bucket, ordered: bool = True) -> None:
        reads = self._agreed_reads
        if reads.under_way and step.name != READ_LATEST and (rkey := bucket.row_key(key)) in reads.under_way:
            again = partial(self._send, key, step, sink, index, bucket, ordered)
            reads.waiting.setdefault(rkey, deque()).append(again)
            return
        topology, slot = self._topology, bucket.slot_of(key)
        if self._forming.holds_writes:
            self._forming.wait(partial(self._send, key, step, sink, index, bucket, ordered), sink, index)
            return
        try:
            topology.check_member(self._peers.me)
            bucket.check()
        except Failure as error:
            sink.failed(index, error)
            return
        if is_first(topology.serving[slot], self._peers.me, self._peers.is_up):
            self.run(key, step, sink, index, bucket)
            return
        if self._has_key(slot, bucket.row_key(key)):
            again = partial(self._send, key, step, sink, index, bucket)
            in_order = self._forwarding.read(key, sink, again) if ordered else sink
            if in_order is not None:
                self.run(key, step, in_order, index, bucket)
            return
        sink = _Forwarded(sink, self, slot, bucket.row_key(key), topology.epoch)
        self._forwarding.send_step(key, step, LINEARIZABLE, sink, index, bucket, ordered)

    def _has_key(self, slot: int, rkey: bytes) -> bool:
        """Whether this node may be the last proposer of the key, or has got it from that one."""
        if self._peers.me not in self._topology.serving[slot]:
            return False
        return node_in(registers.ballots_in(self._store.find(slot, rkey) or b"")) == self._peers.me

    def take_over(self, slot: int, rkey: bytes, ballot: bytes, epoch: int) -> None:
        """Another node has changed the key for a client of this one, and a majority has promised this ballot. That node does not
        use it. If the owners have changed since the operation was sent, the promise may be void (T5)."""
        ballots = registers.ballots_in(self._store.find(slot, rkey) or b"")
        if self._topology.changed[slot] <= epoch and ballots.startswith(ballot):
            self._remember(rkey, ballots)

    def run(self, key: bytes, step: Step, sink: Sink, index: int, bucket: Bucket, origin: NodeId = b"") -> None:
        """Runs an operation on this node. `origin`: the node that has forwarded it."""
        rkey = bucket.row_key(key)
        register = self._keys.get(rkey)
        if register is None:
            register = self._keys[rkey] = PendingKey(bucket.slot_of(key), rkey, bucket)
            self.ready.append(register)
        if len(register.waiting) >= WAITING_MAX:
            sink.failed(index, Overloaded("key", WAITING_MAX))
            return
        deadline_ms = self._now.now_ms + self._config.request_timeout_ms
        number = self._last_operation = self._last_operation + 1
        register.waiting.append(Operation(number, step, sink, index, deadline_ms, origin))
        self._origins[origin] += 1

    def read(self, key: bytes, sink: Sink, index: int, bucket: Bucket | None = None, *, ordered: bool = True) -> None:
        """The sink gets the latest state with `found`."""
        bucket = bucket or self._buckets.home
        slot, rkey = bucket.slot_of(key), bucket.row_key(key)
        if rkey in self._agreed_reads.waiting:
            self._agreed_reads.waiting[rkey].append(partial(self.read, key, sink, index, bucket, ordered=ordered))
            return
        found = _Found(sink, self._now)
        ask_proposer = partial(self._send, key, Step(READ_LATEST), found, index, bucket, ordered)
        record = None if rkey in self._keys or self._forwarding.is_busy(key) else self._unexpired_record(slot, rkey)
        if record is None or not self._agreed_reads.add(slot, rkey, record, (found, index, ask_proposer)):
            ask_proposer()

    def _unexpired_record(self, slot: int, rkey: bytes) -> bytes | None:
        """The record of a linearizable key that this node owns, if the owners need not agree on its expiry first."""
        record = self._store.find(slot, rkey) if self._peers.me in self._topology.serving[slot] else None
        if not record or not registers.is_register(record):
            return None
        state = records.state_in_register(record)
        is_valid = versions.has_no_expiry(state) or versions.visible_version(state, self._certain_ms(state)) is not None
        return record if is_valid else None

    def put(self, key: bytes, value: bytes, sink: Sink, index: int, bucket: Bucket | None = None) -> None:
        """A plain SET. The sink hears of the new state with `stored`."""
        arguments = value, *_NO_OPTIONS
        self._send(key, Step("put", arguments), _Stored(sink, self._now), index, bucket or self._buckets.home)

    def write(self, key: bytes, write: Write, sink: Sink, index: int, bucket: Bucket | None = None) -> None:
        """The sink hears of the new state with `stored`."""
        self._send(key, step_of(write), _Stored(sink, self._now), index, bucket or self._buckets.home)

    def write_again(self, key: bytes, version: Sibling, sink: Sink, index: int, bucket: Bucket | None) -> None:
        """Writes a version that some owners have as an ordinary one, unless the first state of the register has it (V10)."""
        write = Write(version.value, version.content_type, version.flags, version.expiry_ms)
        arguments = *write_arguments(write), version.actor, version.counter
        self._send(
            key, Step("put_unless_seen", arguments), _StoredAgain(sink, self._now), index, bucket or self._buckets.home
        )

    # -- rounds

    @property
    def is_open(self) -> bool:
        """Whether this turn has something to send."""
        return bool(self.ready or self.requests or self._accept_batches.open or self._agreed_reads.open)

    def seal(self) -> None:
        """Begins the rounds of this turn, and sends their questions."""
        self._majorities.clear()
        while self.ready or self._accept_batches.open:
            ready, self.ready = self.ready, []
            for key in ready:
                if self._keys.get(key.rkey) is key and key.round is None:
                    self._begin(key)
            self._accept_batches.seal()
        self._agreed_reads.seal()
        requests, self.requests = self.requests, {}
        for request in chain.from_iterable(map(self._parts, requests.values())):
            request.id, request.started_ms = self._peers.next_id(), self._now.now_ms
            questions = [round_.question for _, round_ in request.asked]
            frame = encode(AskRegisters(request.id, self._topology.epoch, self._clock.last, questions))
            if not self._peers.ask(request.peer, request, frame):
                request.lost(request.peer)

    def _parts(self, request: _Request) -> Iterator[_Request]:
        """The questions of a request, in frames of limited size (B3)."""
        part, size = _Request(self, request.peer), 0
        for asked in request.asked:
            part.asked.append(asked)
            size += records.size_of(asked[1].question.state or b"")
            if size > self._config.frame_bytes_max:
                yield part
                part, size = _Request(self, request.peer), 0
        if part.asked:
            yield part

    def _begin(self, key: PendingKey) -> None:
        record = self._store.find(key.slot, key.rkey)
        if record is None:
            self._loader.load(key.slot, key.rkey, partial(self._begin_soon, key), partial(self._fail, key))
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
        if reads:
            self._ask(key, Question(key.slot, key.rkey, b"", known=known), state)
        elif is_first and self._has_all_owners(key):
            self._clock.last = stamp = self._clock.last + 1
            self._run(key, ballot_of(stamp, self._proposer, fast=True), NO_BALLOT, state, 0, record)
        else:
            self._dots.retire(register.ordinary)  # V2: the newest state may lack the last dots of this node
            if node_in(register.promised) not in (self._peers.me, _NO_NODE):
                self._take_back(key.rkey)
            ballot = self._next_ballot(max(register.promised, key.refused_for))
            self._ask(key, Question(key.slot, key.rkey, ballot, known=known), state)

    def _take_back(self, rkey: bytes) -> None:
        """Another owner may be changing the key. If it got the key again, the two would disturb each other."""
        self._taken_back[rkey] = self._now.now_ms
        self._taken_back.move_to_end(rkey)
        if len(self._taken_back) > TAKEN_BACK_MAX:
            self._taken_back.popitem(last=False)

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

    def _begin_soon(self, key: PendingKey) -> None:
        self.ready.append(key)

    def _next_ballot(self, above: bytes) -> bytes:
        """The ballots of a key grow even if the clocks are set back (V7)."""
        return ballot_of(self._clock.ballot_above(stamp_of(above), self._now.wall_ms), self._proposer)

    def _ballot_after(self, key: PendingKey, present: bytes, results: Sequence[Result]) -> bytes:
        """The next ballot, which may be for the owner that has forwarded these operations."""
        ballot, heir = self._next_ballot(present), self._heir
        if not heir or self._now.now_ms < self._taken_back.get(key.rkey, -inf) + TAKEN_BACK_MS:
            return ballot
        if heir in self._topology.serving[key.slot] and all(each.operation.origin == heir for each in results):
            return ballot_of(stamp_of(ballot), heir + self._proposer[NODE_BYTES:])
        return ballot

    def _ask(self, key: PendingKey, question: Question, state: bytes) -> None:
        may_be_ordinary = question.ballot and question.state is None and question.known == NO_BALLOT
        scope = self._first_scope(key) if may_be_ordinary else EVERYWHERE
        replicas = self._topology.in_scope(self._topology.owner_set[key.slot], scope)
        nodes = {node for node in replicas.writers if self._peers.is_up(node)}
        if not replicas.is_majority(nodes):
            self._fail(key, QuorumNotReached(replicas.needed(MAJORITY), replicas.votes(nodes)))
            return
        key.round = round_ = Round(question, replicas, state, self._now.now_ms, self._last_operation, nodes)
        for node in sorted(nodes):
            if node == self._peers.me:
                self._acceptor.vote(question, partial(self.count, key, round_, node))
            else:
                self.add_question(key, round_, node)

    def add_question(self, key: PendingKey, round_: Round, node: NodeId) -> None:
        """Asks another owner, together with the other questions of this turn."""
        request = self.requests.get(node)
        if request is None:
            request = self.requests[node] = _Request(self, node)
        request.asked.append((key, round_))

    def receive(self, request: _Request, link: Link, message: RegisterVotes) -> None:
        """Votes of another owner."""
        for position, vote in message.votes:
            key, round_ = request.asked[position]
            if vote.refused:
                sync_topology(self._peers, self._topology, link, {vote.refused})
            self.count(key, round_, link.peer, vote)
        if not any(link.peer in round_.waits_for for _, round_ in request.asked):
            self._peers.answered(link.peer, request.id)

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
            key.round = None
            if round_.question.state is not None:
                self.end(key, ballot, round_.question.next_ballot)
            else:
                self._prepared(key, round_)
        elif outcome is LOST:
            self.retry(key, at_once=is_fast(ballot))

    def _prepared(self, key: PendingKey, round_: Round) -> None:
        """A majority has told its states, and promised the ballot if there is one."""
        question, votes = round_.question, round_.votes
        accepted = self._newest(round_)
        same = {node for node, vote in votes.items() if vote.accepted == accepted}
        if is_fast(accepted):
            accepting = same.intersection(round_.voting_owners)
            is_chosen = len(accepting) >= votes_needed(accepted, round_.fast_owners)
        else:
            is_chosen = accepted != NO_BALLOT and round_.replicas.is_majority(same)
        if not (question.ballot or is_chosen):  # the owners differ: a majority has to accept the newest state
            self._change(key)
            return
        state = round_.state if accepted == question.known else b""
        for vote in votes.values():
            if accepted == NO_BALLOT:
                ordinary = vote.base if is_fast(vote.accepted) else vote.state
                state = versions.merge(state, ordinary or b"")
            elif vote.accepted == accepted and vote.state is not None:
                state = vote.state
        if self._has_common_record(key, question.ballot, accepted):
            # The accept goes with those of other keys at the end of the turn. This owner may promise another ballot before that.
            self._remember(key.rkey, question.ballot + accepted)
            self.ready.append(key)
            return
        self._run(key, question.ballot, accepted, state, round_.last_operation if is_chosen else 0)

    def _has_common_record(self, key: PendingKey, promised: bytes, accepted: bytes) -> bool:
        """Whether the owners that have just voted should have the same record as this node."""
        if key.runs or key.tries or is_fast(accepted) or accepted == NO_BALLOT:
            return False
        return registers.ballots_in(self._store.find(key.slot, key.rkey) or b"") == promised + accepted

    def _newest(self, round_: Round) -> bytes:
        """The ballot of the state to go on from. A fast one counts only if it may last; then no other one may."""
        ballots = {vote.accepted for vote in round_.votes.values()}
        newest = max(ballots)
        if is_fast(newest):
            owners = round_.fast_owners
            told = Counter(round_.votes[node].accepted for node in round_.voting_owners)
            absent = owners - told.total()
            lasting = [each for each in ballots if told[each] + absent >= votes_needed(newest, owners)]
            return max(filter(is_fast, lasting), default=NO_BALLOT)
        return newest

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
            expired_ms = self._certain_ms(state) if accepted != NO_BALLOT else self._now.wall_ms
            new_state = self._without_expired(state, expired_ms)
            if not ballot and new_state is not state:
                self._change(key)
                return
        results: list[Result] = []
        again, unknown = key.waiting, set[Operation]()
        if key.runs:
            results, again, unknown = self._look_back(key, accepted)
            for ballot_before, failed in key.runs.items():
                if again and failed and ballot_before != accepted:
                    new_state = versions.with_issued(new_state, failed[0].before, failed[-1].after, self._dots.may_use)
            if unknown:
                key.runs = {}
        key.waiting = [] if ballot else [operation for operation in again if operation.number > known_upto]
        for operation in again:
            if (ballot or operation.number <= known_upto) and operation not in unknown:
                result = self._run_one(key, operation, new_state)
                new_state = result.after
                results.append(result)
        key.runs[ballot] = results
        if new_state is state and not key.changes and all(each.operation.number <= known_upto for each in results):
            self.end(key, ballot, ballot, accepted)
        else:
            base = state[: messages.DIGEST_BYTES] or UNKNOWN if is_fast(ballot) else b""
            question = Question(
                key.slot, key.rkey, ballot, self._ballot_after(key, ballot, results), NO_BALLOT, new_state, base
            )
            if record is None or not self._accept_batches.add(key, question, record):
                self._ask(key, question, b"")
        if unknown:
            for operation in filter(unknown.__contains__, again):  # in their order, which a set has not
                self._fail_one(key, operation, "another node has changed the key since")

    def _look_back(self, key: PendingKey, accepted: bytes) -> tuple[list[Result], list[Operation], set[Operation]]:
        """What earlier runs have led to, if `accepted` is the ballot of the newest state.

        Returns the results that last, the operations that have none yet, and those of them with an unknown outcome.
        """
        results = list(key.runs.get(accepted, ()))
        has_result = {each.operation for each in results}
        again = [operation for operation in key.operations() if operation not in has_result]
        if accepted in key.runs or accepted <= min(key.runs) or is_fast(accepted):
            return results, again, set()
        ran = {each.operation for run in key.runs.values() for each in run}
        return results, again, {operation for operation in ran if operation.step.name != READ_LATEST}

    def _change(self, key: PendingKey) -> None:
        """A round without a ballot was not enough."""
        key.changes = True
        self.ready.append(key)

    def _run_one(self, key: PendingKey, operation: Operation, state: bytes) -> Result:
        wall_ms = self._certain_ms(state)
        draft = Draft(state, wall_ms, self._now.wall_ms, self._dots, self._clock, key.bucket, self._topology.format)
        outcome = outcome_of(operation.step, draft, self._conditions)
        after = self._without_expired(draft.record, wall_ms) if operation.step.name == MERGE_LATE else draft.record
        return Result(operation, state, after, outcome)

    def _certain_ms(self, state: bytes) -> int:
        """A time that has come on all clocks, also on a slow one that computed this expiry and was set right since."""
        now = self._now
        if not now.slow_clocks or versions.has_no_expiry(state):
            return now.certain_ms
        stamps = [each.stamp for each in versions.living_versions(state) if each.expiry_ms]
        return now.wall_ms - now.lag_ms(wall_of(max(stamps, default=0)))

    def _without_expired(self, state: bytes, at_ms: int) -> bytes:
        """The expiry of a value is a change as any other, so that no owner shows it afterwards. It is no write of a client, so
        its stamp is just above the value: a late SET still takes effect (V10)."""
        if versions.visible_version(state, 0) is None or versions.visible_version(state, at_ms):
            return state
        return self._dots.write(state, structs.replace(DELETE, context=versions.context_of(state)), 0)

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
            self.ready.append(key)
        else:
            del self._keys[key.rkey]
        for result in results:
            operation = result.operation
            if result.outcome is None:
                operation.sink.updated(operation.index, result.before, result.after)
            elif isinstance(result.outcome, Failure):
                operation.sink.failed(operation.index, result.outcome)
            else:
                operation.sink.replied(operation.index, result.outcome)

    def _remember(self, rkey: bytes, ballots: bytes) -> None:
        while len(self._promised) >= PROMISES_MAX:
            self._promised.popitem(last=False)
        self._promised[rkey] = ballots

    # -- rounds that fail

    def retry(self, key: PendingKey, *, at_once: bool = False) -> None:
        """Begins another round after a random pause, so that two proposers do not disturb each other for ever."""
        key.round = None
        key.tries += 1
        if at_once:
            self.ready.append(key)
            return
        key.not_before_ms = self._now.now_ms + self._rng.random() * min(PAUSE_MS_MAX, PAUSE_MS * 2.0**key.tries)

    def _fail(self, key: PendingKey, error: Failure) -> None:
        """Fails all operations on a key. The outcome of those that have run is unknown."""
        if self._keys.get(key.rkey) is not key:  # they are past their deadline
            return
        operations, ran = key.operations(), {each.operation for run in key.runs.values() for each in run}
        key.round = None
        del self._keys[key.rkey]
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
        self._agreed_reads.tick()
        now_ms = self._now.now_ms
        if self._origins.total() >= OPERATIONS_COUNTED:
            [(origin, count)] = self._origins.most_common(1)
            self._heir = origin if count >= HANDOVER_SHARE * self._origins.total() else b""
            self._origins.clear()
        for key in list(self._keys.values()):
            late = [operation for operation in key.operations() if operation.deadline_ms <= now_ms]
            if late:
                self._give_up(key, late)
            age_ms = 0.0 if key.round is None else now_ms - key.round.started_ms
            if key.round is not None and is_fast(key.round.question.ballot):
                if age_ms > self._hedge_ms(key.round.replicas.owners):  # an owner is slow
                    self.retry(key, at_once=True)
            elif (
                age_ms > 2 * self._config.request_timeout_ms
            ):  # a vote is missing, such as this node's own: its log has failed
                self.retry(key)
            elif key.round is None and key.tries and now_ms >= key.not_before_ms and key not in self.ready:
                self.ready.append(key)

    def _give_up(self, key: PendingKey, late: Sequence[Operation]) -> None:
        given_up, refused = set(late), set(late).intersection(key.waiting)
        key.waiting = [operation for operation in key.waiting if operation not in given_up]
        key.runs = {
            ballot: [each for each in results if each.operation not in given_up] for ballot, results in key.runs.items()
        }
        if not key.operations():
            key.round = None
            del self._keys[key.rkey]
        for operation in late:
            if operation in refused:
                needed = len(self._topology.owners[key.slot]) // 2 + 1
                operation.sink.failed(operation.index, QuorumNotReached(needed, 0))
            else:
                self._fail_one(key, operation, "no majority has answered in time")

    def settle(self, rkey: bytes, sink: Sink = NULL_SINK) -> None:
        """Lets all owners accept the newest state. Repair cannot bring it to one that has promised a greater ballot."""
        bucket = self._buckets.get(int.from_bytes(rkey[:BUCKET_NUMBER_BYTES], "big"))
        if bucket is not None:
            self.run(key_of(rkey), Step(READ_LATEST), sink, 0, bucket)
            self._keys[rkey].changes = True

    def apply_topology(self, change: TopologyChange) -> None:
        """T5: operations on flushed buckets end. All others ask the present owners."""
        for key in [key for key in self._keys.values() if key.rkey[:BUCKET_BYTES] in change.ended]:
            self._fail(key, Flushed())
        if change.moved:
            self._promised.clear()
            for key in self._keys.values():
                if key.round is not None:
                    self.retry(key)


@dataclass(eq=False, slots=True)
class _Shown(Sink):
    """The sink of a command on this node, whose clock may be ahead of the others: it shows a value until its expiry is agreed."""

    _sink: Sink
    _now: TurnClock

    def _shown(self, state: bytes) -> bytes:
        if versions.has_no_expiry(state):
            return state
        return versions.with_agreed_expiry(state, self._now.wall_ms + self._now.uncertainty_ms + SHOWN_MS)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._sink.updated(index, self._shown(before), self._shown(after))

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)


@dataclass(eq=False, slots=True)
class _Forwarded(Sink):
    """The sink of an operation that another node runs. That node may hand the key over."""

    _sink: Sink
    _registers: Registers
    _slot: int
    _rkey: bytes
    _epoch: int  # when the operation was sent

    def promised(self, index: int, ballot: bytes) -> None:
        self._registers.take_over(self._slot, self._rkey, ballot, self._epoch)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._sink.updated(index, before, after)

    def replied(self, index: int, reply: bytes) -> None:
        self._sink.replied(index, reply)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)


class _Found(_Shown):
    """The sink of a read."""

    __slots__ = ()

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._sink.found(index, self._shown(after))


class _Stored(_Shown):
    """The sink of a write."""

    __slots__ = ()

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._sink.stored(index, self._shown(after))


class _StoredAgain(_Stored):
    """The sink of a write that some nodes have as an ordinary one. They hand it over, even if this attempt is refused."""

    __slots__ = ()

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, as_unknown(error))
