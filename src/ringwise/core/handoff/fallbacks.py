"""Sloppy quorums: a fallback node takes the place of an owner that cannot be reached (Dynamo, section 4.6; R2).

    owners  a  b  c          the next nodes on the ring:  d  e  …
            │  │  ╳ ───────▶ d keeps c's copy, with a hint for c, and hands it over when c is back (R4)

The copy is an ordinary record of the fallback node, which deletes it when the owner has acknowledged it. A fallback node's
acknowledgement counts towards W, and its copy towards R. Without a copy, it counts only beside an owner. So a write and a read
may miss each other although both reach their level. Levels that promise more (`strong`, `all`, numbers) count owners only.

Invariant: a fallback node answers a read only in the place of owners that it does not reach, either. Every update begins with a
read, so an owner goes on without the others only on a side that is really cut off.
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import slot_of, successors
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import OWNER_IS_UP, FallbackRead, NodeId, ReadReply, encode
from ringwise.core.peers.silence import SilentPeers
from ringwise.core.store.shared_state import NodeProtocol, SharedState

FULL_MS = 1_000.0  # for so long, a node without room for hints is not asked again


class Fallbacks(NodeProtocol):
    """Chooses fallback nodes, the same ones for readers and writers, and counts how often they were needed."""

    def __init__(self, shared: SharedState, hints: HintedHandoff, silent_peers: SilentPeers) -> None:
        super().__init__(shared)
        self._hints, self._silent_peers = hints, silent_peers
        self._epoch = 0
        self._orders: dict[Replicas, list[NodeId]] = {}  # under this epoch
        self._full: dict[NodeId, float] = {}  # when to ask such a node again
        self.writes = 0  # that a fallback node helped to reach their level
        self.reads = 0
        self.watchers: list[Callable[[bytes], None]] = []  # called with the row key of each of these

    def order(self, replicas: Replicas) -> list[NodeId]:
        """The members without these replicas, in their order on the ring, from where it first meets this set of nodes.

        So all slots of the set have the same fallback nodes, and their writes can travel together. At a local level, only
        members in the data centre of these owners count (R10).
        """
        topology = self._topology
        if topology.epoch != self._epoch:
            self._epoch = topology.epoch
            self._orders = {}
        order = self._orders.get(replicas)
        if order is None:
            slot = topology.owner_set.index(topology.sets.index(replicas)) if replicas in topology.sets else 0
            if replicas.datacenter is not None:
                slot = slot_of(b"".join(replicas.owners))
            others = {
                member.name: node
                for node, member in topology.members.items()
                if node not in replicas.writers and member.weight  # a node that leaves takes no new data
                if replicas.datacenter in (None, member.dc)
            }
            weights = [(name, topology.members[node].weight) for name, node in others.items()]
            order = self._orders[replicas] = [others[name] for name in successors(slot, weights)]
        return order

    def available(self, replicas: Replicas, *, reading: bool = False) -> list[NodeId]:
        """The nodes that can take an owner's place now, perhaps including this one. Readers need no room for hints."""
        if len(self._topology.members) <= len(replicas.owners):
            return []
        return [node for node in self.order(replicas) if self._is_available(node, reading)]

    def _is_available(self, node: NodeId, reading: bool) -> bool:
        if node in self._topology.bootstrapping:  # it counts for nothing (T4)
            return False
        if node == self._peers.me:
            return reading or self._hints.room()
        return self._peers.is_up(node) and (reading or self._full.get(node, 0.0) <= self._now.now_ms)

    def stands_in(self, link: Link, read: FallbackRead) -> bool:
        """Whether this node takes the place of the absent owners. If not, it refuses the read, and probes them."""
        if reached := self._peers.up(read.absent):
            refused = [(position, OWNER_IS_UP) for position in range(len(read.slots))]
            self._peers.post(link, encode(ReadReply(read.id, [], [], refused)))
        for owner in reached:
            self._silent_peers.doubt(owner)
        return not reached

    def counted(self, rkey: bytes, *, reading: bool) -> None:
        """A fallback node has counted towards the level of an operation on this key."""
        self.reads += reading
        self.writes += not reading
        for watcher in self.watchers:
            watcher(rkey)

    def refused(self, node: NodeId) -> None:
        """The node has no room for more hints."""
        self._full[node] = self._now.now_ms + FULL_MS
