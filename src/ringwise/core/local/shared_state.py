"""What all protocols of a node share: the links to its peers, the topology, the store, clocks and settings."""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf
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
from ringwise.core.peers import messages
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

    def __post_init__(self) -> None:
        self.buckets = BucketCatalog(self.topology)
        self.now = self.peers.now
        self.journal = Journal(self.store, self.peers.turn)
        self.abandoned = AbandonedWrites(self.peers)
        self.loader = RecordLoader(
            self.store, self.dots, self.config, self.conditions, self.rng, self.journal, self.abandoned.in_line
        )
        self.synced_log = SyncedLog(self.store, self.peers.turn)
        self.eviction_marks = EvictionMarks(self.peers, self.topology, self.store, self.journal, self.clock)
        self.guarded = GuardedKeys()
        self.proposals: Proposals = {}
        self.expiry_search = ExpirySearch(self.store, self.topology, self.peers.timers)
        self.late_writes = LateWrites(self.journal, self.dots, self.synced_log)
        self.incoming = IncomingRecords(self.journal, self.late_writes)
        self.long_steps = LongSteps(self.slices, self.peers, self.topology, self.config)
        self.pending_rows = PendingRows(self.store, self.peers.timers, self.config.request_timeout_ms)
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
        self.peers.turn.asked |= turn_end.KEY_EVENTS


class NodeProtocol:
    """The base class of a node's protocols, such as reads, writes and repair. It gives each of them the parts of the shared
    state as attributes.

    The *topology* is the agreed document that lists the cluster's members, buckets and owners. Its version number is the
    *epoch*.
    """

    # Python finds the attributes of an object more slowly if more than 30 of them are not in slots.
    __slots__ = (
        "_buckets", "_clock", "_conditions", "_config", "_dots", "_journal", "_live", "_loader", "_locked", "_long_steps",
        "_now", "_peers", "_pending_groups", "_rng", "_shared", "_store", "_timers", "_topology", "_turn",
    )  # fmt: skip

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._live = shared.buckets.live  # incarnations in force, as the prefixes of row keys; changed in place
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._timers = shared.peers.timers
        self._turn = shared.peers.turn
        self._config = shared.config
        self._rng = shared.rng
        self._conditions = shared.conditions
        self._journal = shared.journal
        self._loader = shared.loader
        self._locked = shared.locked
        self._pending_groups = shared.pending_rows.groups
        self._long_steps = shared.long_steps

    def _refuse_epoch(self, epoch: int) -> int:
        """Returns 0 if `epoch`, which a peer's request carries, is this node's own. Otherwise returns the code with which to
        refuse the request (T5).

        The code is BEHIND if this node's topology is older, and STALE if the peer's is.
        """
        if epoch == self._topology.epoch:
            return 0
        return messages.BEHIND if epoch > self._topology.epoch else messages.STALE

    def _nearest(self, nodes: Iterable[messages.NodeId]) -> list[messages.NodeId]:
        """Returns the nodes sorted by distance. Those in this data centre come first, in the given order. The others follow
        by their round-trip time.
        """
        distant = self._topology.distant
        round_trips_ms = self._peers.round_trips_ms
        return sorted(nodes, key=lambda node: round_trips_ms.get(node, inf) if node in distant else -1.0)

    @property
    def _timeout_ms(self) -> float:
        """Returns how long this node waits for an answer: the request timeout, or longer while the node is slow itself (B3)."""
        return self._config.request_timeout_ms * self._now.timeout_factor

    def _hedge_ms(self, nodes: Iterable[messages.NodeId]) -> float:
        """Returns how many milliseconds to wait for an answer from these nodes before asking further nodes.

        The time is longer while this node is slow itself, and if one of the nodes is in another data centre.
        """
        distant = self._topology.distant.intersection(nodes)
        way_ms = max((self._peers.round_trips_ms.get(node, 0.0) for node in distant), default=0.0)
        return self._config.hedge_ms * self._now.slowness + way_ms

    def _observe(self, stamp: int) -> bool:
        """Advances this node's hybrid logical clock past a timestamp from another member, and returns True. If the timestamp
        is too far in the future, it leaves the clock alone and returns False (V7).
        """
        try:
            self._clock.observe(stamp, self._now.wall_ms)
        except StampTooFar:
            if not self._now.confirm(wall_of(stamp), self._clock.max_offset_ms):
                return False
            self._timers.wake_all()  # the node believes the jump of its clock now
            self._clock.observe(stamp, self._now.wall_ms)
        return True

    def apply_topology(self, change: TopologyChange) -> None:
        """Adapts the protocol to a newer topology document. The node calls this once for each document."""
