"""A node of its own: one dict, one dot source, answers at once or when the test says so, in any order."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from copy import copy
from functools import cache, partial
from types import SimpleNamespace
from typing import Any

from msgspec import structs
from tests.fibers import in_slices

from ringwise.core.budget import Budget
from ringwise.core.cluster.applicants import Applicants
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_rules import find
from ringwise.core.cluster.document import BucketRules, Document, Member, NodeId
from ringwise.core.cluster.document_changes import ChangeRefused, first_document, form, join
from ringwise.core.cluster.paxos import Change as DocumentChange
from ringwise.core.cluster.ring import slot_of
from ringwise.core.cluster.slot_moves import abort, remove, set_pace, set_weight
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import Level
from ringwise.core.data.keys import position_of
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.reading import visible_version
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import Failure, Interrupted, QuorumNotReached, Refused
from ringwise.core.fibers import Fibers
from ringwise.core.glob import matcher
from ringwise.core.gossip.packets import State
from ringwise.core.gossip.readiness import Readiness
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.keyspace.key_counts import BucketKeys
from ringwise.core.keyspace.named_slots import NamedSlots
from ringwise.core.keyspace.scan import Done, Page
from ringwise.core.local.abandoned_writes import AbandonedWrites
from ringwise.core.local.interface import Backlog
from ringwise.core.operations.group import OutOfReach, WideStep, _OneWorkingCopy
from ringwise.core.operations.table import Step, step_of
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.peers.kept_replies import KeptReplies
from ringwise.core.peers.requests import Peers
from ringwise.core.peers.scripts import Scripts
from ringwise.core.pubsub.broker import Broker
from ringwise.core.pubsub.publishing_order import PublishingOrder
from ringwise.core.pubsub.sentinel import Sentinel
from ringwise.core.repair.bootstrap import Donor
from ringwise.core.repair.tally import RepairTally
from ringwise.core.replication.reads.batch import About
from ringwise.core.replication.reads.explain import ANSWERED, Copy, Explanation
from ringwise.core.sink import Sink
from ringwise.core.slices import Slices
from ringwise.core.status_conditions import Conditions
from ringwise.core.tombstones.backlog import Waiting
from ringwise.core.topology_requests import LostMember
from ringwise.core.transactions.batches import StepBatches
from ringwise.core.transactions.contended import ContendedGroups
from ringwise.core.turn_clock import TurnClock
from ringwise.server.commands.table import TABLE
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.session import Session
from ringwise.server.connection.transport import OPEN, RESET, SHUT

MEMBERS = [
    Member(f"n{i}", bytes([i]) * 6, "127.0.0.1", 9379 + i, 7379 + i, 8379 + i, cluster_port=10379 + i) for i in range(3)
]
FOURTH = Member("n3", bytes([3]) * 6, "127.0.0.1", 9382, 7382, 8382, cluster_port=10382)


def formed_topology(members: int = len(MEMBERS)) -> Topology:
    """A copy, which a test may change."""
    topology = Topology.__new__(Topology)
    vars(topology).update({name: copy(each) for name, each in vars(_formed_topology(members)).items()})
    return topology


@cache
def _formed_topology(members: int) -> Topology:
    document = first_document(b"c" * 16, MEMBERS[0])
    for member in [*MEMBERS, FOURTH][1:members]:
        document = join(document, member) or document
    topology = Topology()
    topology.install(form(document) or document)
    return topology


class FakeRepair:
    """Rounds that end when the test says so."""

    def __init__(self) -> None:
        self.tally = RepairTally()
        self.running = False
        self.with_peer: NodeId | None = None
        self.left = 0
        self.ready = 16384
        self.report = None
        self.percent = 100
        self.begun: list[int | None] = []

    def begin(self, slot: int | None = None) -> None:
        self.begun.append(slot)
        self.running = True


class NoRelays:
    relayed = repeated = 0


class NoFilling:
    donors: dict[NodeId, Donor] = {}  # noqa: RUF012
    received = received_bytes = unreadable = 0
    active = False
    share = 1.0
    waits_for: list[NodeId] = []  # noqa: RUF012


class NoReaping:
    backlog = SimpleNamespace(present=None, per_minute=Waiting())
    waiting = collected = expired = rounds = failed = behind_ms = 0
    waits_for: list[NodeId] = []  # noqa: RUF012


class NoMerging:
    names: Sequence[str] = ("longest",)
    merged = failed = 0


class FakeKeyCounter:
    """Exact, and at once."""

    record_bytes = 50
    stored = 0

    def __init__(self, node: FakeNode) -> None:
        self._node = node

    @property
    def buckets(self) -> dict[int, BucketKeys]:
        wall_ms = self._node.now.wall_ms
        alive = [found for record in self._node.records.values() if (found := visible_version(record, wall_ms))]
        left_ms = [found.expiry_ms - wall_ms for found in alive if found.expiry_ms]
        return {0: BucketKeys(len(alive), len(left_ms), sum(left_ms) // max(1, len(left_ms)))} if alive else {}

    def update(self, done: Callable[[], None]) -> None:
        done()

    def count(self, bucket, level, done):
        """DBSIZE has to read the keys."""
        done(None)


class NoFallbacks:
    writes = reads = 0


class NoHints:
    waiting = kept = handed_over = sent_again = dropped = bytes = 0
    loader = SimpleNamespace(unreadable=0)

    def waiting_for(self) -> dict[NodeId, int]:
        return {}


class FakeLiveness:
    """Everybody is alive, but who is said not to be."""

    def __init__(self) -> None:
        self.states: dict[NodeId, State] = {}

    def state(self, node: NodeId) -> State:
        return self.states.get(node, State.ALIVE)

    def incarnation(self, node: NodeId) -> int:
        return 1_700_000_000_000

    def counters(self) -> dict[str, int]:
        return {"health": 0, "suspicions": 2}


def _no_majority(*_):
    """For steps across groups. So they are refused, unless availability is chosen and they can take several steps."""
    raise QuorumNotReached(2, 1)


def _run_on_one_key(step, working_copy):
    """A fake node holds no groups."""
    try:
        return (
            step.run_in(_OneWorkingCopy(step.key, working_copy))
            if isinstance(step, WideStep)
            else step.run(working_copy)
        )
    except Interrupted:
        raise OutOfReach(working_copy.bucket).failure from None


class FakeNode:
    """`delay`: operations are applied at once, and answered by `release`.

    `ordered`: its buckets have chosen availability (R23).
    """

    def __init__(
        self, *, delay: bool = False, topology: Topology | None = None, me: int = 0, ordered: bool = False
    ) -> None:
        # It stands for its own layers, too.
        self.shared = self.transfer = self.replication = self.steps = self.keyspace = self.maintenance = self
        self.services = self.topology_requests = self
        self.name = MEMBERS[me].name
        self.id = MEMBERS[me].id
        self.topology = formed_topology() if topology is None else topology
        self.config = NodeConfig()
        self.now = TurnClock()
        self.now.wall_ms = 1_700_000_000_000
        self.rng = random.Random(me)
        self.dirty: list[Session] = []
        self.records: dict[bytes, bytes] = {}
        self.merging: Any = NoMerging()
        self.conditions = Conditions()
        self.paxos = SimpleNamespace(refused=None, applicants=Applicants())
        self.quotas = SimpleNamespace(full=set())
        self.tracking = SimpleNamespace(trackers={}, entries={}, items=0, items_max=1, prefixes=set(), restarts=0)
        self.key_counts: Any = FakeKeyCounter(self)
        self.ordered = ordered
        self.bucket = self._new_bucket(BucketRules())
        self.buckets: dict[str, FakeNode] = {"0": self}  # that were selected
        self.hints: Any = NoHints()
        self.leases: Any = SimpleNamespace(without_majority=0)
        self.granter: Any = SimpleNamespace(ended_early=0)
        self.late_writes: Any = SimpleNamespace(keys=set())
        self.fallbacks: Any = NoFallbacks()
        self.reads = SimpleNamespace(pending=SimpleNamespace(passed=0))
        self.writes = SimpleNamespace(quorum=SimpleNamespace(relays=NoRelays()))
        self.sloppy = False  # a stand-in counts for whatever is asked
        self.bootstrap: Any = NoFilling()
        self.surplus_copies = SimpleNamespace(dropped_slots=0)
        self.restore: Any = None
        self.store = SimpleNamespace(
            backlog=Backlog(), budget=Budget(), find=lambda _slot, _row_key: None, compute=self.compute
        )
        self.tombstones: Any = NoReaping()
        self.reclaimer = SimpleNamespace(reclaimed_bytes=0, failed=0)
        self.delay = delay
        self.waiting: list[Callable[[], None]] = []
        self._calls_later: list[tuple[float, Callable[[], None]]] = []
        self.down: set[NodeId] = set()
        self.repair: Any = FakeRepair()
        self.liveness: Any = FakeLiveness()
        self.mutexes: Any = SimpleNamespace(enter=lambda _key, _level, _bucket, start: start(lambda: None))
        self.peers = peers = Peers(self.id, self.config)
        self.received_messages = 0
        self.transactions = SimpleNamespace(
            attempt=_no_majority,
            repeated=0,
            batches=StepBatches(lambda work: work(), peers.timers, self.now),
            contended=ContendedGroups(self.now),
        )
        peers.set_dead(member.id for member in (*MEMBERS, FOURTH) if member.id != self.id)  # so nothing waits for them
        self.fibers, self.slices = Fibers(), Slices()
        self.abandoned = AbandonedWrites(SimpleNamespace(now=self.now, timers=peers.timers))
        self.kept_replies = KeptReplies(peers, self.config.request_timeout_ms, 1)
        self.loader: Any = SimpleNamespace(read_pages=lambda job, then, **_: then(job()))
        self.slices.in_worker = self.loader.read_pages
        self.member_clients: Any = SimpleNamespace(ask=lambda _connections, done: done([], False))
        self.events: Any = SimpleNamespace(letters=frozenset(), tells_misses=False)
        self.scripts = Scripts(peers, self.topology, self.now, self.slices.later)
        self.pubsub = Broker(peers, self.topology, self.now, self.config, 1)
        self.publishing_order = PublishingOrder(self.mutexes.enter, self.pubsub)
        self.member = MEMBERS[me]
        self.named_slots = NamedSlots(peers, self.topology, self.loader.read_pages)
        self.sentinel = Sentinel(peers, self.topology, self.now, self.pubsub, self.readiness)
        self.forwarding: Any = SimpleNamespace(receipts=SimpleNamespace(queues=set()))
        self.waiters: Any = SimpleNamespace(
            is_late=lambda _: False, add_if_quiet=lambda _: False, add=lambda _: None, remove=lambda _: None
        )
        self.linked_since = {member.id: 1_700_000_000_000 + i for i, member in enumerate(MEMBERS) if i != me}
        self.log: list[tuple[str, bytes, str]] = []  # operation, key, level
        self.fail: dict[bytes, Failure] = {}  # by key
        self.fail_level: dict[str, Failure] = {}  # by level name
        self._dots = DotSource(self.id, b"fake")
        self.clock = self._clock = HybridClock(self.config.max_clock_offset_ms, self.now.wall_ms << 16)

    def _new_bucket(self, rules: BucketRules) -> Bucket:
        return Bucket(structs.replace(rules, conditions="ordered") if self.ordered else rules)

    @property
    def readiness(self) -> Readiness:
        return Readiness(self.id, self.topology, self.conditions, self.config, self.is_up)

    def put(self, key: bytes, value: bytes, level: Level, sink: Sink, index: int, expiry_ms: int = 0) -> None:
        self.write(key, Write(value=value, expiry_ms=expiry_ms), level, sink, index)

    def write(self, key: bytes, write: Write, level: Level, sink: Sink, index: int) -> None:
        if write.if_current:
            self.run(key, step_of(write), level, sink, index)
            return
        self.log.append(("write", key, level.name))
        if not self._failed(key, level, sink, index):
            record = self._write(key, write)
            if self.sloppy:
                sink.fallback_counted(index)
            self._answer(lambda: sink.stored(index, record))

    def get(self, key: bytes, level: Level, sink: Sink, index: int, *, about: About | None = None) -> None:
        self.log.append(("get", key, level.name))
        if not self._failed(key, level, sink, index):
            record = self.records.get(key, b"")
            if self.sloppy:
                sink.fallback_counted(index)
            self._answer(lambda: sink.found(index, record))

    def run(self, key: bytes, step: Step, level: Level, sink: Sink, index: int) -> None:
        """Reads when it is asked and writes when it is answered: what comes between them sees the old state (B2)."""
        self.log.append((step.name, key, level.name))
        if self._failed(key, level, sink, index):
            return
        before = self.records.get(key, b"")

        def second() -> None:
            wall_ms = self.now.wall_ms
            working_copy = WorkingCopy(before, wall_ms, wall_ms, self._dots, self._clock, self.bucket)
            try:
                reply = in_slices(_run_on_one_key, step, working_copy)
            except Failure as refusal:
                sink.failed(index, refusal)
                return
            if working_copy.record is not before:
                self.records[key] = working_copy.record
            if self.sloppy:
                sink.fallback_counted(index)
            sink.updated(index, before, working_copy.record) if reply is None else sink.replied(index, reply)

        self._answer(second)

    def scan(self, cursor: int, count: int, level: Level, done: Done, names_only=False, pattern=b"*") -> None:
        self.log.append(("scan", b"%d" % cursor, level.name))
        if b"" in self.fail:
            self._answer(partial(done, self.fail[b""]))
            return
        places = sorted((position_of(slot_of(key), key), key) for key in self.records)
        names = [(at, key) for at, key in places if at >= cursor]
        found = [
            (key, self.records[key])
            for _, key in names[:count]
            if matcher(pattern)(key) and visible_version(self.records[key], self.now.wall_ms) is not None
        ]
        self._answer(partial(done, Page(names[count][0] if len(names) > count else 0, found)))

    def replace(self, name: str, done: Callable[[LostMember | Failure], None]) -> None:
        self.log.append(("replace", name.encode(), ""))
        member = next((member for member in MEMBERS if member.name == name), None)
        done(Refused(f"there is no member {name}") if member is None else LostMember(member, 7))

    def flush(self, done: Callable[[Failure | None], None], is_abandoned=None, level=None) -> None:
        self.log.append(("flush", b"", ""))
        failure = self.fail.get(b"")
        if failure is None:
            self.records.clear()
        self._answer(partial(done, failure))

    def flush_all(self, done: Callable[[Failure | None], None], is_abandoned=None, level_in=None) -> None:
        self.flush(done)
        for bucket in self.buckets.values():
            bucket.records.clear()

    def select(self, label: str) -> FakeNode | None:
        document = self.topology.document
        rules = find(document, label) if document is not None else None
        if rules is None:
            return None
        if label not in self.buckets:
            self.buckets[label] = FakeBucket(self.buckets["0"], rules)
        return self.buckets[label]

    def change_buckets(self, change: DocumentChange, done: Callable[[Document | Failure], None], emptied=None) -> None:
        """Decided at once, by this node alone."""
        document = self.topology.document
        assert document is not None
        changed = change(document) or document
        self.topology = Topology()
        self.topology.install(changed)
        for label, bucket in self.buckets.items():
            rules = find(changed, label)
            bucket.topology, bucket.bucket.dropped = self.topology, rules is None
            if rules is not None:
                bucket.bucket.apply_rules(rules)
        done(changed)

    def set_weight(self, name: str, weight: float, done: Callable[[Document | Failure], None]) -> None:
        self._decide(lambda document: set_weight(document, name, weight), done)

    def set_pace(self, keys_per_s: int, done: Callable[[Document | Failure], None]) -> None:
        self._decide(lambda document: set_pace(document, keys_per_s), done)

    def remove(self, name: str, done: Callable[[Document | Failure], None]) -> None:
        node = next(member.id for member in self.topology.members.values() if member.name == name)
        self._decide(lambda document: remove(document, name, node), done)

    def remove_datacenters(self, names: object, force: bool, done: object, drop: object = ()) -> None:
        raise NotImplementedError

    def abort(self, done: Callable[[Document | Failure], None]) -> None:
        self._decide(abort, done)

    def _decide(self, change: DocumentChange, done: Callable[[Document | Failure], None]) -> None:
        try:
            self.change_buckets(change, done)
        except ChangeRefused as refusal:
            done(Refused(refusal.reason))

    def compute[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """At once."""
        try:
            result: T | BaseException = job()
        except ChangeRefused as refusal:
            result = refusal
        then(result)

    def explain(self, key: bytes, done: Callable[[Explanation | Failure], None]) -> None:
        """As if this node were alone."""
        done(Explanation(key, slot_of(key), [Copy(self.id, ANSWERED, self.records.get(key, b""))], []))

    def after(self, delay_ms: float, call: Callable[[], None]) -> None:
        self._calls_later.append((self.now.now_ms + delay_ms, call))

    def pass_time(self, ms: float) -> None:
        """As a tick does, so much later."""
        self.now.now_ms += ms
        due = [call for at, call in self._calls_later if at <= self.now.now_ms]
        self._calls_later = [timer for timer in self._calls_later if timer[0] > self.now.now_ms]
        for call in due:
            call()

    def cut_turn(self) -> None: ...

    def is_up(self, node: NodeId) -> bool:
        return node != self.id and node not in self.down

    def _write(self, key: bytes, write: Write) -> bytes:
        self.records[key] = self._dots.write(self.records.get(key, b""), write, self._clock.issue())
        return self.records[key]

    def _failed(self, key: bytes, level: Level, sink: Sink, index: int) -> bool:
        failure = self.fail.get(key) or self.fail_level.get(level.name)
        if failure is None:
            return False
        self._answer(lambda: sink.failed(index, failure))
        return True

    def _answer(self, answer: Callable[[], None]) -> None:
        if self.delay:
            self.waiting.append(answer)
        else:
            answer()

    def release(self, which: random.Random | int | None = None) -> None:
        """Answers what waits: all in order, one by its number, or all in a random order."""
        if isinstance(which, int):
            self.waiting.pop(which)()
            return
        waiting, self.waiting = self.waiting, []
        if which is not None:
            which.shuffle(waiting)
        for answer in waiting:
            answer()

    def end_turn(self) -> None:
        while self.dirty:
            dirty = self.dirty.copy()
            self.dirty.clear()
            for session in dirty:
                session.flush()


class FakeBucket(FakeNode):
    """Another bucket of a node: keys of its own, and all else the node's."""

    def __init__(self, home: FakeNode, rules: BucketRules) -> None:
        self.__dict__.update(home.__dict__)
        del self.__dict__["dirty"]
        self.home = home
        self.records = {}
        self.bucket = self._new_bucket(rules)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.home, name)

    def _answer(self, answer: Callable[[], None]) -> None:
        self.home._answer(answer)


class Connection:
    """A session, and what its client sees."""

    def __init__(self, node: FakeNode, clients: Clients | None = None, kind: type[Session] = Session) -> None:
        self.node = node
        self.output = b""
        self.writes = 0
        self.is_closed = False
        self.has_closed = False  # The client has closed at least its sending side.
        self.reads = True  # Otherwise, a reply after its close resets the connection.
        self._is_reset = False
        self.unsent_bytes = 0
        self.reading = True
        self._later: list[Callable[[], None]] = []
        self.session = kind(
            node,
            TABLE,
            self._write,
            self._close,
            later=lambda callback: self._later.append(callback),
            pause_reading=lambda: self._read(False),
            resume_reading=lambda: self._read(True),
            clients=clients or Clients(port=7379, process_id=1, started_ms=node.now.wall_ms),
            address="127.0.0.1:50000",
            local_address="127.0.0.1:7379",
            unsent_bytes=lambda: self.unsent_bytes,
            client_end=lambda: RESET if self._is_reset else SHUT if self.has_closed else OPEN,
        )

    def _write(self, data: bytes) -> None:
        assert data and not self.is_closed
        self._is_reset |= self.has_closed and not self.reads
        self.writes += 1
        self.output += data

    def _close(self) -> None:
        self.is_closed = True

    def _read(self, reading: bool) -> None:
        assert reading != self.reading
        self.reading = reading

    def send(self, data: bytes) -> bytes:
        """Bytes in, turns until nothing moves any more, bytes out."""
        self.session.receive(data)
        return self.settle()

    def settle(self) -> bytes:
        self.node.end_turn()
        pieces = []  # of a long reply, which would be copied again in each turn
        while self._later:
            pieces.append(self.take())
            later, self._later = self._later, []
            for callback in later:
                callback()
            self.node.end_turn()
        return b"".join([*pieces, self.take()])

    def finish(self) -> bytes:
        """Answers all that waits, and what is begun thereupon; bytes out."""
        output = self.settle()
        while self.node.waiting:
            self.node.release()
            output += self.settle()
        return output

    def take(self) -> bytes:
        output, self.output = self.output, b""
        return output

    def run(self, *arguments: bytes | str) -> bytes:
        return self.send(request(*arguments))


def request(*arguments: bytes | str) -> bytes:
    encoded = [each.encode() if isinstance(each, str) else each for each in arguments]
    return b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in encoded)
