"""Three nodes (or more) in one process, with a dict for a disk and lists for sockets: the core alone, step by step.

Frames cross as bytes. Nothing moves by itself: `run` carries frames until all is quiet, `step` ends one turn.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence
from functools import cache, partial
from itertools import islice
from types import SimpleNamespace
from typing import TypeVar

import msgspec

from ringwise.core.budget import Budget
from ringwise.core.cluster.document import Changes, Document, Member
from ringwise.core.cluster.document_changes import ChangeRefused, first_document, form, join
from ringwise.core.cluster.paxos_messages import Join
from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row, key_of, position_of
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.field_times import expiries_around
from ringwise.core.data.merging.lifetime import NEVER, lifetime
from ringwise.core.errors import Failure, OverLimit, RecordDamaged
from ringwise.core.handoff.hints import BUCKET as HINTS
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.node import Node
from ringwise.core.peers.messages import Message, NodeId, decode
from ringwise.core.replica import counts
from ringwise.core.replica.merkle_tree import MerkleTree
from ringwise.core.replica.store_interface import Backlog, DigestsCallback, LogFailed, NamesCallback
from ringwise.core.sink import Sink
from ringwise.core.slices import Slices
from ringwise.server.commands.table import forwarded_commands, part_commands
from ringwise.storage.walks.record_page import RecordPage
from ringwise.storage.walks.walk import cut
from ringwise.wire.frame import FrameReader

T = TypeVar("T")


class DictStore:
    """A store whose keys can be made cold."""

    writes_pages = False

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        self.cold: set[bytes] = set()
        self.damaged: set[bytes] = set()  # on disk; loading them does not help
        self.waiting: list[tuple[bytes, Callable[[], None]]] = []
        self.log: list[bytes] = []
        self.sync_mode = "periodic"
        self.position = 0
        self.written = 0
        self.budget = Budget()
        self.synced = 0
        self.failed = False
        self.failure = ""
        self.overloaded = False
        self.pressure = 0.0
        self.fail_next_append = False
        self.live: frozenset[bytes] = frozenset()  # incarnations in force
        self.tree = MerkleTree()
        self.tree.clear()
        self.position_of = cache(lambda rkey: position_of(slot_of_row(rkey), key_of(rkey)))
        self.lifetime = cache(lifetime)
        self.looks_ms = {}  # when a dead record is due again
        self.victims: list[bytes] = []
        self.walks = 0
        self.walking: list[Callable[[], None]] = []
        self.slow_walks = False  # they wait for `walked`
        self.fail_walks = False

    @property
    def waits_for_sync(self) -> bool:
        return self.sync_mode == "batch"

    @property
    def is_full(self):
        return self.overloaded

    def find(self, slot: int, rkey: bytes, known: bytes = b"") -> bytes | None:
        return None if rkey in self.cold or rkey in self.damaged else self.records.get(rkey, b"")

    def put(self, slot: int, rkey: bytes, base: bytes | None, record: bytes) -> None:
        if rkey.startswith(HINTS.prefix):  # written unread: after a start, the same row may be on disk already
            self.cold.discard(rkey)
        else:
            assert rkey not in self.cold
            assert base is None or base == self.records.get(rkey, b"")[:8]
        if rkey[:BUCKET_BYTES] in self.live and not is_memory_row(rkey):
            self.tree.apply(slot, rkey, self.records.get(rkey, b"")[:8], record[:8])
        self.damaged.discard(rkey)
        self.records[rkey] = record
        self.written += bool(record)

    def peek_many(self, slots, rkeys):
        return list(map(self.find, slots, rkeys))

    def remains(self, rkeys):
        return [None] * len(rkeys)

    def read_remains(self, rkeys, until_ms, then):
        then()

    def remove_many(self, slots, rkeys, present):
        for slot, rkey, record in zip(slots, rkeys, present, strict=True):
            self.put(slot, rkey, record[:8], b"")

    def replace_many(
        self, slots: Sequence[int], rkeys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> list[int]:
        others = []
        for i, (slot, rkey, base, record) in enumerate(zip(slots, rkeys, bases, records, strict=True)):
            held = self.find(slot, rkey)
            if held is None or (held and held[:8] != base) or len(base) > 8:
                others.append(i)
            else:
                self.put(slot, rkey, (held or b"")[:8], record)
        return others

    def take(self, slots, rkeys, records, in_haste):
        self.position += 1
        return self.replace_many(slots, rkeys, [b""] * len(rkeys), records)

    def stage(self, slot, rkey, trees, then):
        self.compute(lambda: [type(each)(each.root, each.size, 0, each.snapshot) for each in trees], then)

    def flush_taken(self):
        return True

    def append(self, chunks: Sequence[bytes]) -> int:
        if self.fail_next_append:
            self.failed, self.failure = True, "the disk is full; free some space"
            raise LogFailed
        self.log.extend(chunks)
        self.position += sum(map(len, chunks))
        return self.position

    def sync_soon(self) -> None:
        self.sync()

    def load(self, slot: int, rkey: bytes, then: Callable[[], None]) -> bool:
        self.waiting.append((rkey, then))
        return True

    def names(self, bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        within = [(at, rkey) for rkey in self.records if start <= (at := self.position_of(rkey)) < end]
        if bucket:
            names = sorted((at, key_of(rkey)) for at, rkey in within if rkey.startswith(bucket))
        else:
            names = sorted((at, rkey) for at, rkey in within if rkey[:BUCKET_BYTES] in self.live)
        self.walks += 1
        named = (None, start) if self.fail_walks else cut(names, end, limit)
        if self.slow_walks:
            self.walking.append(partial(then, *named))
        else:
            then(*named)
        return True

    def fold(self, _limit: int) -> bool:
        return True

    def digests(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        def named(names: list[tuple[int, bytes]] | None, upto: int) -> None:
            listed = [rkey for _, rkey in names or [] if not wanted or wanted[slot_of_row(rkey)]]
            then(None if names is None else [(rkey, self.records[rkey][:8]) for rkey in listed], upto)

        return self.names(b"", start, end, limit, named)

    def read_range(self, start, end, limit, wanted, bytes_max, then):
        def named(names, upto):
            page = RecordPage(bytes_max)
            rows = names and [row for row in names if not wanted or wanted[slot_of_row(row[1])]]
            for _, rkey in rows or ():
                page.in_memory[rkey] = self.records[rkey] + b"rot" if rkey in self.damaged else self.records[rkey]
            page.end(then, rows, upto)

        return self.names(b"", start, end, limit, named)

    def cached(self, start, end, limit, wanted, then):
        def listed(page, upto):
            then(page and [(rkey, digest) for rkey, digest in page if digest and is_memory_row(rkey)], upto)

        return self.digests(start, end, limit, wanted, listed)

    def search(self, start, end, limit, wanted, accepts, then):
        def named(names: list[tuple[int, bytes]] | None, upto: int) -> None:
            held = [(rkey, self.records[rkey]) for _, rkey in names or [] if wanted[slot_of_row(rkey)]]
            then(None if names is None else [(rkey, record[:8]) for rkey, record in held if accepts(record)], upto)

        return self.names(b"", start, end, limit, named)

    def judge(self, bucket, start, end, limit, verdict, then):
        def named(names, upto):
            rkeys = [bucket + len(key).to_bytes(2) + key for _, key in names or ()]
            judged = [(rkey, verdict(None if rkey in self.damaged else self.records[rkey])) for rkey in rkeys]
            then(names and [each for each in judged if each[1]], upto)

        return self.names(bucket, start, end, limit, named)

    def settle(self, _limit):
        return True

    def counts(self, bucket, wanted):
        if not self.tree.all_ready(wanted):
            return None
        own = [
            record
            for rkey, record in self.records.items()
            if rkey.startswith(bucket) and (not wanted or wanted[slot_of_row(rkey)])
        ]
        return counts.unpack(sum(counts.pack(record, lifetime(record)) for record in own))

    expired_keys = 0

    def counts_by_slot(self, bucket):
        packed = {}
        for rkey, record in self.records.items():
            if rkey.startswith(bucket):
                slot = slot_of_row(rkey)
                packed[slot] = packed.get(slot, 0) + counts.pack(record, lifetime(record))
        return packed, {}

    def due(self, question, then):
        """It has no index, and searches."""
        until_ms = question.until_ms
        rows = (
            (rkey, record)
            for rkey, record in self.records.items()
            if self.looks_ms.get(rkey, 0) <= until_ms
            and rkey[:BUCKET_BYTES] in self.live
            and self.lifetime(record).due_ms <= until_ms
        )
        page = list(islice(rows, question.limit))
        self.looks_ms.update((rkey, until_ms + question.pause_ms) for rkey, _ in page)
        wanted = [(rkey, record) for rkey, record in page if question.wanted[slot_of_row(rkey)]]
        accepted = [(rkey, record[:8]) for rkey, record in wanted if question.accepts(record)]
        then(accepted, len(page), until_ms if len(page) == question.limit else NEVER)

    def watch_expiries(self, _buckets):
        self.watched_second = 0

    def find_expired(self, until_ms, then):
        if self.watched_second < until_ms // 1000:
            self.watched_second = until_ms // 1000
            found = [(rkey, expiries_around(record, until_ms)) for rkey, record in self.records.items()]
            then([(each.last_ms, rkey, each.what) for rkey, each in found if each.last_ms], until_ms)

    backlog = Backlog()
    losses = SimpleNamespace(
        number=0, to_refill=(), is_salvaging=False, is_healing=False, covers=lambda _slot, _rkey: False
    )

    def take_unpurged(self):
        return []

    def scrub(self, _wall_ms):
        return []

    memory_keys = 0

    def set_memory_buckets(self, rules: object, fresh: object) -> None:
        """This store has no limit: it evicts the `victims`."""

    def spill(self, slot, rkey):
        """The record stays where it is."""

    def victim(self) -> tuple[int, bytes, bytes] | None:
        while self.victims:
            if self.records.get(rkey := self.victims.pop()):
                return slot_of_row(rkey), rkey, self.records[rkey]
        return None

    def set_live_buckets(
        self, live: Collection[bytes], fresh: Collection[bytes], void: Sequence[tuple[bytes, bytes]]
    ) -> None:
        gone, self.live = self.live.difference(live), frozenset(live)
        for rkey, record in self.records.items():
            if rkey[:BUCKET_BYTES] in gone:
                self.tree.apply(slot_of_row(rkey), rkey, record[:8], b"")

    def compute(self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        def run() -> None:
            try:
                result: T | BaseException = job()
            except (OSError, RecordDamaged, ChangeRefused, OverLimit) as error:
                result = error
            then(result)

        self.waiting.append((b"", run))

    def end_turn(self) -> None:
        """Work of a worker is done in a later turn."""
        jobs = [then for rkey, then in self.waiting if not rkey]
        self.waiting = [each for each in self.waiting if each[0]]
        for job in jobs:
            job()

    def pin(self, rkey: bytes) -> None:
        """Nothing is evicted here."""

    unpin = pin

    def loaded(self) -> None:
        waiting, self.waiting = self.waiting, []
        for rkey, then in waiting:
            self.cold.discard(rkey)
            then()

    def walked(self) -> None:
        walking, self.walking = self.walking, []
        for then in walking:
            then()

    def sync(self) -> None:
        self.synced = self.position


class MemoryLink:
    """One direction of talk: what `owner` sends to `peer`; answers come back on the twin."""

    def __init__(self, peer: NodeId) -> None:
        self.peer = peer
        self.outbox: list[bytes] = []
        self.wire: list[bytes] = []
        self.up = True
        self.full = False  # its buffer

    def flush(self) -> bool:
        frames, self.outbox = self.outbox, []
        if self.up:
            self.wire.extend(frames)
        return self.up

    def connected(self) -> bool:
        return self.up

    def ready(self) -> bool:
        return self.up and not self.full


class Heard(Sink):
    """A sink that remembers."""

    def __init__(self) -> None:
        self.outcomes: dict[int, tuple[str, object]] = {}
        self.sloppy: set[int] = set()  # a stand-in counted

    def _tell(self, index: int, outcome: tuple[str, object]) -> None:
        assert index not in self.outcomes, "an operation is answered once"
        self.outcomes[index] = outcome

    def fallback_counted(self, index: int) -> None:
        self.sloppy.add(index)

    def stored(self, index: int, record: bytes) -> None:
        self._tell(index, ("stored", record))

    def found(self, index: int, record: bytes) -> None:
        self._tell(index, ("found", record))

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._tell(index, ("updated", (before, after)))

    def failed(self, index: int, error: Failure) -> None:
        self._tell(index, ("failed", error))


def change_slots(topology: Topology, *slots: int, later: int = 0) -> None:
    """Marks slots as changed by the newest document, or `later` ones."""
    changed = list(topology.changed)
    for slot in slots:
        changed[slot] = topology.epoch + later
    topology.changed = Changes([(1, epoch) for epoch in changed])
    topology.changed_max = topology.epoch


def member_of(i: int, datacenter: str = "") -> Member:
    return Member(f"n{i + 1}", bytes([i + 1]) * 6, "127.0.0.1", 9379 + i, 7379 + i, 8379 + i, dc=datacenter)


@cache
def _document(count: int, formed: bool, datacenters: tuple[str, ...] = ("",)) -> Document:
    members = [member_of(i, datacenters[i % len(datacenters)]) for i in range(count)]
    document: Document | None = first_document(b"c" * 16, members[0])
    for member in members[1:]:
        assert document is not None
        document = join(document, member)
    if formed:
        assert document is not None
        document = form(document)
    assert document is not None
    return document


class Cluster:
    """`count` formed nodes, all linked."""

    def __init__(
        self,
        count: int = 3,
        config: NodeConfig | None = None,
        formed: bool = True,
        datacenters: tuple[str, ...] = ("",),
    ) -> None:
        document = _document(count, formed, datacenters)
        self.now_ms = 1000.0
        self.wall_ms = 1_700_000_000_000
        self.config = config or NodeConfig()
        self.stores = [DictStore() for _ in document.members]
        self.nodes: list[Node] = []
        for member, store in zip(document.members, self.stores, strict=True):
            self.nodes.append(self._start(member, document, store))
        self.by_id = {node.id: node for node in self.nodes}
        self.links: dict[tuple[NodeId, NodeId], MemoryLink] = {}
        self.back: dict[tuple[NodeId, NodeId], MemoryLink] = {}
        self.udp = True  # datagrams arrive
        self.readers: dict[int, FrameReader[Message]] = {}
        for a in self.nodes:
            for b in self.nodes:
                if a is not b:
                    self.connect(a, b)

    def _start(self, member: Member, document: Document, store: DictStore) -> Node:
        topology = Topology()
        topology.me = member.id
        topology.install(document)
        node = self._node(member, topology, store)
        node.paxos._document = document.encode()  # as if it had been loaded
        return node

    def new_slices(self) -> Slices:
        return Slices()

    def _node(self, member: Member, topology: Topology, store: DictStore) -> Node:
        config = self.config
        rng = random.Random(member.name)
        dots = DotSource(member.id, b"inc" + member.id[:1])
        clock = HybridClock(config.max_clock_offset_ms)
        node = Node(
            member,
            topology,
            None,
            store,
            dots,
            clock,
            lambda _: None,
            config,
            rng,
            self.wall_ms,
            commands=forwarded_commands,
            part_commands=part_commands,
            slices=self.new_slices(),
        )
        self.begin(node)
        return node

    def restart(self, node: Node, peer_port: int) -> Node:
        """A new run of a node a moment later, at another port; it has no links, and others know nothing of it yet."""
        for other in self.nodes:
            if other is not node:
                self.cut(node, other)
        self.wall_ms += 1
        index, document = self.nodes.index(node), node.topology.document
        assert document is not None
        moved = msgspec.structs.replace(node.member, peer_port=peer_port)
        self.nodes[index] = self.by_id[node.id] = self._start(moved, document, self.stores[index])
        return self.nodes[index]

    def die(self, number: int) -> Node:
        """A node and all its links are no more."""
        dead = self.nodes[number]
        for other in self.nodes:
            if other is not dead:
                self.cut(dead, other)
                for pair in ((dead.id, other.id), (other.id, dead.id)):
                    del self.links[pair], self.back[pair]
        del self.nodes[number], self.stores[number], self.by_id[dead.id]
        return dead

    def start_empty(self, number: int, old: Member) -> Node:
        """A node of that name with an empty store, in no cluster yet, with links to all."""
        member = msgspec.structs.replace(old, id=bytes([old.id[0] + 100]) * 6)
        store = DictStore()
        node = self._node(member, Topology(), store)
        self.nodes.insert(number, node)
        self.stores.insert(number, store)
        self.by_id[node.id] = node
        for other in self.nodes:
            if other is not node:
                self.connect(node, other)
                self.connect(other, node)
        return node

    def ask_to_join(self, node: Node, seed: Node) -> None:
        node.paxos.outbox.append((seed.id, Join(node.member)))
        for _ in range(50):
            self.pass_time(10)
            if node.topology.epoch:
                return

    def connect(self, a: Node, b: Node) -> None:
        link = self.links[a.id, b.id] = MemoryLink(b.id)
        twin = self.back[a.id, b.id] = MemoryLink(a.id)
        self.readers[id(link)] = FrameReader(decode)
        self.readers[id(twin)] = FrameReader(decode)
        a.link_up(link)

    def cut(self, a: Node, b: Node) -> None:
        """Breaks both links between two nodes; what was on the wire is lost."""
        for x, y in ((a, b), (b, a)):
            link = self.links[x.id, y.id]
            link.up = False
            self.back[x.id, y.id].up = False
            x.link_down(link)

    def begin(self, node: Node) -> None:
        """A turn of a node, whose clock is right."""
        node.begin(self.wall_ms, self.now_ms)

    def step(self, node: Node) -> None:
        node.end_turn()
        self.begin(node)

    def deliver(self) -> bool:
        """Carries what is on the wires; True if there was anything."""
        moved = self.deliver_datagrams()
        for (a, b), link in self.links.items():
            if link.wire and link.up:
                frames, link.wire = link.wire, []
                moved = True
                for message in self.readers[id(link)].feed(b"".join(frames)):
                    self.by_id[b].receive(self.back[a, b], message)
        for (a, _b), twin in self.back.items():
            link = self.links[a, _b]
            if twin.wire and twin.up:
                frames, twin.wire = twin.wire, []
                moved = True
                for message in self.readers[id(twin)].feed(b"".join(frames)):
                    self.by_id[a].receive(link, message)
        return moved

    def deliver_datagrams(self) -> bool:
        """Between nodes that have a link; what is sent to others is lost."""
        moved = False
        for node in self.nodes:
            packets, node.liveness.datagrams[:] = node.liveness.datagrams[:], []
            for packet in packets:
                link = self.links.get((node.id, packet.to))
                if self.udp and link is not None and link.up:
                    self.by_id[packet.to].liveness.receive(packet.payload, self.now_ms)
                    moved = True
        return moved

    def run(self) -> None:
        for node in self.nodes:
            self.step(node)
        while self.deliver():
            for node in self.nodes:
                self.step(node)

    def pass_time(self, ms: float) -> None:
        self.now_ms += ms
        self.wall_ms += int(ms)
        for node in self.nodes:
            self.begin(node)
            node.tick()
        self.run()
