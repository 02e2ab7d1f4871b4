"""The hints of one node, without the node: a dict for its disk, lists of frames for its links.

`disk` is what a restart would find: it changes only by what the node has logged.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import cache

import msgspec
from sim.link import MemoryLink
from sim.nodes import document_of
from tests.core.nodes import DictStore

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import flush, join
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.cluster.slot_moves import declare_lost
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.data import record
from ringwise.core.data.collections import indexed_collection as rows
from ringwise.core.data.keys import BUCKET_BYTES, HINTS, BucketIncarnation, key_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.types import or_set as sets
from ringwise.core.errors import Failure
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.messages import NodeId, Write, WriteReply
from ringwise.core.peers.requests import Peers
from ringwise.core.status_conditions import Conditions
from ringwise.core.turn_clock import TurnClock
from ringwise.wire.frame import FrameReader

LIVE = BucketIncarnation(0, 1)
TICK_MS = 10.0
_ACTOR = b"a" * record.ACTOR_BYTES


def state(version: int, size: int = 0) -> bytes:
    """A record; a greater version replaces a smaller one."""
    sibling = record.Sibling(_ACTOR, version, version, 0, 0, "", False, bytes(size))
    return record.encode(record.Record([(_ACTOR, version)], [], [sibling]))


def collection(members: int) -> bytes:
    """A set, as a store holds it."""
    made = [
        record.Sibling(_ACTOR, number, number, 0, 0, sets.MEMBER, False, b"%05d" % number)
        for number in range(1, members + 1)
    ]
    return rows.indexed_if_large(rows.encode(record.Record([(_ACTOR, members)], [], made)))


@cache
def keys(own: bool, count: int) -> list[bytes]:
    """Row keys that the first of five nodes owns, or does not."""
    topology = Topology()
    topology.install(document_of(5, True))
    first = next(iter(topology.members))
    named = (b"key-%d" % number for number in range(100 * count))
    return [LIVE.row_key(key) for key in named if (first in topology.owners[slot_of(key)]) == own][:count]


class SlottedStore(DictStore):
    """A dict that minds the slots, as a real store does."""

    def find(self, slot: int, row_key: bytes) -> bytes | None:
        assert slot == slot_of_row(row_key)
        return super().find(slot, row_key)


class NotedDots(DotSource):
    """Notes which records are dropped."""

    def __init__(self, node_id: bytes, incarnation: bytes) -> None:
        super().__init__(node_id, incarnation)
        self.dropped: list[bytes] = []

    def retire(self, record: bytes) -> None:
        self.dropped.append(record)
        super().retire(record)


class Keeper:
    """The first of five nodes, as far as hints go."""

    def __init__(self, config: NodeConfig | None = None) -> None:
        self.config = config or NodeConfig()
        self.topology = Topology()
        self.topology.install(document_of(5, True))
        self.me, *self.others = self.topology.members
        self.everybody = list(self.topology.members)  # former members too
        self.disk: dict[bytes, bytes] = {}
        self.now = TurnClock()
        self.now.begin(1_700_000_000_000, 1000.0)
        self.writing = False  # a group of writes is open
        self.start()

    def start(self) -> None:
        """A new run of the node, on what its disk holds; it has no links yet."""
        self.store = SlottedStore()
        self.store.records = dict(self.disk)
        self.store.cold = set(self.disk)
        self.peers = Peers(self.me, self.config)
        self.clock = HybridClock(self.config.max_clock_offset_ms)
        self.dots = NotedDots(self.me, b"inc1")
        self.shared = SharedState(
            self.peers,
            self.topology,
            self.store,
            self.dots,
            self.clock,
            self.config,
            random.Random(1),
            Conditions(),
        )
        self.shared.now.begin(self.now.machine_ms, self.now.now_ms)
        self.now, self.journal, self.chunks = self.shared.now, self.shared.journal, []
        self.store.append = self.chunks.extend
        self.hints = HintedHandoff(self.shared)
        self.links: dict[NodeId, MemoryLink] = {}

    @property
    def retired(self) -> list[bytes]:
        """Records that were dropped."""
        return self.dots.dropped

    def owners(self, row_key: bytes) -> list[NodeId]:
        """The other nodes that own the key."""
        return [owner for owner in self.topology.owners[slot_of_row(row_key)] if owner != self.me]

    # -- what happens to the node

    def move(self, slot: int, owners: tuple[NodeId, ...]) -> None:
        """Gives a slot other owners."""
        topology = self.topology
        lists = list(topology.owners)
        lists[slot] = owners
        topology.owners.replace(lists, range(SLOTS))
        topology.owner_set[slot] = len(topology.sets)
        topology.sets.append(Replicas(tuple(sorted(owners)), tuple(sorted(owners))))

    def install(self, document: Document | None) -> None:
        """A newer topology document is in force."""
        assert document is not None
        assert self.topology.install(document)
        ended, _ = self.shared.buckets.apply_document()
        self.hints.apply_topology(TopologyChange(ended, moved=True))

    def replace(self, owner: NodeId) -> NodeId:
        """An empty node takes the place of a member whose data are lost (T4)."""
        assert self.topology.document is not None
        old = self.topology.members[owner]
        new = msgspec.structs.replace(old, id=bytes([old.id[0] + 100]) * 6)
        self.install(declare_lost(self.topology.document, old.name))
        self.install(join(self.topology.document, new))
        self.everybody.append(new.id)
        return new.id

    def flush_bucket(self, number: int) -> None:
        assert self.topology.document is not None
        self.install(flush(self.topology.document, number))

    def connect(self, owner: NodeId) -> None:
        self.links[owner] = MemoryLink(owner)
        self.peers.link_up(self.links[owner])

    def cut(self, owner: NodeId) -> None:
        link = self.links.pop(owner, None)
        if link is not None:
            link.up = False
            self.peers.link_down(link)

    def write(self, row_key: bytes, version: int, missed: Sequence[NodeId], size: int = 0) -> None:
        """The node stores a state that these owners do not get."""
        self.store_state(row_key, state(version, size), missed)

    def store_state(self, row_key: bytes, new: bytes, missed: Sequence[NodeId]) -> None:
        slot = slot_of_row(row_key)
        held = self.store.find(slot, row_key)
        assert held is not None
        self.journal.store(slot, row_key, held[: record.CHECKSUM_BYTES], new)
        for owner in missed:
            self.hints.keep(owner, [row_key], self.me not in self.topology.owners[slot])

    def end_turn(self) -> None:
        """Logs and sends. A log may be torn after any chunk: even then no copy is there that no hint tells of."""
        lost, self.shared.loader.to_fetch = self.shared.loader.to_fetch, []
        for each in lost:  # its owners are asked, and do not answer
            each.failed(0, Failure("nobody can tell"))
        if not self.writing:
            self.hints.copies.drop()
        self.journal.commit()
        changed: set[bytes] = set()
        for chunk in self.chunks:
            columns = decode_chunk(chunk)
            for row_key, base, new in zip(columns.row_keys, columns.bases, columns.records, strict=True):
                held = self.disk.pop(row_key, b"")
                state = new if held[: record.CHECKSUM_BYTES] in (b"", base) else versions.merge(held, new)
                if state:
                    self.disk[row_key] = state
            touched = {
                key_of(row_key)[6:] if row_key.startswith(HINTS.prefix) else row_key for row_key in columns.row_keys
            }
            for row_key in touched & self.disk.keys():
                assert not self.is_guest(row_key) or any(
                    HINTS.row_key(node + row_key) in self.disk for node in self.everybody
                )
            changed.update(columns.row_keys)
        for row_key in changed:  # by their checksums, since memory holds a large collection in another form
            assert self.store.records.get(row_key, b"")[:8] == self.disk.get(row_key, b"")[:8]
        self.chunks.clear()
        self.peers.flush()

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            self.now.begin(self.now.machine_ms + int(TICK_MS), self.now.now_ms + TICK_MS)
            if self.hints._timer.due_ms <= self.now.now_ms:
                self.hints._timer.run()
            self.end_turn()

    def sent(self, owner: NodeId) -> list[Write]:
        """Takes the frames for an owner off the wire."""
        frames, self.links[owner].wire = self.links[owner].wire, []
        read = FrameReader(messages.decode).feed(b"".join(frames))
        return [message for message in read if isinstance(message, Write)]

    def take(self, owner: NodeId) -> list[bytes]:
        """The owner takes all that was sent to it; the row keys."""
        taken: list[bytes] = []
        for write in self.sent(owner):
            taken += decode_chunk(write.chunk).row_keys
            self.answer(owner, write)
        return taken

    def answer(self, owner: NodeId, write: Write, positions: Sequence[int] = (), refused: Sequence[int] = ()) -> None:
        """The owner has taken these positions (none named: all that are left), and refuses others."""
        told = [(position, refusals.NOT_WRITING) for position in refused]
        self.peers.receive(self.links[owner], WriteReply(write.id, list(positions), [], told))

    # -- what is there

    def rows(self) -> set[tuple[NodeId, bytes]]:
        """(Owner, row key) of each hint on the disk."""
        names = [key_of(row_key) for row_key in self.disk if row_key.startswith(HINTS.prefix)]
        return {(name[:6], name[6:]) for name in names}

    def is_guest(self, row_key: bytes) -> bool:
        """A copy that is here only until its owners have it."""
        return (
            row_key[:BUCKET_BYTES] in self.shared.buckets.live
            and self.me not in self.topology.owners[slot_of_row(row_key)]
        )
