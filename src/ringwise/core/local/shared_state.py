"""What all protocols of a node share: the links to its peers, the topology, the store, clocks and settings."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import NamedTuple

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import BucketCatalog
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.errors import StampTooFar
from ringwise.core.fibers import Fibers
from ringwise.core.hybrid_clock import HybridClock, wall_of
from ringwise.core.jobs.registry import Jobs
from ringwise.core.local.abandoned_writes import AbandonedWrites
from ringwise.core.local.eviction_marks import EvictionMarks
from ringwise.core.local.expiry_search import ExpirySearch
from ringwise.core.local.guarded_keys import GuardedKeys
from ringwise.core.local.incoming import IncomingRecords
from ringwise.core.local.interface import Store
from ringwise.core.local.journal import Journal
from ringwise.core.local.late_writes import LateWrites
from ringwise.core.local.locked_groups import LockedGroups
from ringwise.core.local.long_steps import LongSteps
from ringwise.core.local.pending_rows import PendingRows
from ringwise.core.local.proposals import Proposals
from ringwise.core.local.record_loader import RecordLoader
from ringwise.core.local.synced_log import SyncedLog
from ringwise.core.peers.requests import Peers
from ringwise.core.slices import Slices
from ringwise.core.status_conditions import Conditions


class TopologyChange(NamedTuple):
    """The effect of a newer topology document on operations that are under way (T5)."""

    ended: frozenset[bytes]  # incarnations of buckets that were flushed or dropped
    moved: bool  # slots have other owners


@dataclass(eq=False)
class SharedState:
    """The objects that all protocols of one node share, such as its peers, topology, store and clocks."""

    peers: Peers
    topology: Topology
    store: Store
    dots: DotSource
    clock: HybridClock
    config: NodeConfig
    rng: random.Random
    conditions: Conditions
    slices: Slices = field(default_factory=Slices)
    started_ms: int = 0  # by the wall clock

    def __post_init__(self) -> None:
        self.buckets = BucketCatalog(self.topology)
        self.now = self.peers.now
        self.timers = self.peers.timers
        self.turn = self.peers.turn
        self.journal = Journal(self.store, self.turn)
        self.abandoned = AbandonedWrites(self.peers)
        self.loader = RecordLoader(
            self.store, self.dots, self.config, self.conditions, self.rng, self.journal, self.abandoned.in_line
        )
        self.synced_log = SyncedLog(self.store, self.turn)
        self.eviction_marks = EvictionMarks(self.peers, self.topology, self.store, self.journal, self.clock)
        self.guarded = GuardedKeys()
        self.proposals: Proposals = {}
        self.expiry_search = ExpirySearch(self.store, self.topology, self.timers)
        self.late_writes = LateWrites(self.journal, self.dots, self.synced_log)
        self.incoming = IncomingRecords(self.journal, self.late_writes)
        self.long_steps = LongSteps(self.slices, self.peers, self.topology, self.config)
        self.pending_rows = PendingRows(self.store, self.timers, self.config.request_timeout_ms)
        self.locked = LockedGroups(self.long_steps)
        self.fibers = Fibers()
        self.slices.in_worker = self.loader.read_pages
        self.jobs = Jobs(self.peers, self.topology, self.fibers)
        self.requests = 0  # grows while this node serves clients, or their coordinators
        self.has_key_events = False  # in any bucket (R13)
        # For key events: (row key, record) of the keys that this node has evicted, or found expired in a linearizable step.
        self.vanished: list[tuple[bytes, bytes]] = []
        self.keeps_records = False  # S8: a backup waits for this node's snapshot, so no record is deleted

    def note_vanished(self, row_key: bytes, record: bytes) -> None:
        self.vanished.append((row_key, record))
        self.turn.asked |= turn_end.KEY_EVENTS

    def observe(self, stamp: int) -> bool:
        """Advances the hybrid logical clock past another member's stamp. Returns False, and leaves the clock alone, if the
        stamp is too far in the future (V7).
        """
        try:
            self.clock.observe(stamp, self.now.wall_ms)
        except StampTooFar:
            if not self.now.confirm(wall_of(stamp), self.clock.max_offset_ms):
                return False
            self.timers.wake_all()  # the node believes the jump of its clock now
            self.clock.observe(stamp, self.now.wall_ms)
        return True
