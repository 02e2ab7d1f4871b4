"""Sloppy quorums: a fallback node takes the place of an owner that cannot be reached (Dynamo, section 4.6; R2).

    owners  a  b  c          the next nodes on the ring:  d  e  …
            │  │  ╳ ───────▶ d keeps c's copy, with a hint for c, and hands it over when c is back (R4)

The copy is an ordinary record of the fallback node, which deletes it when the owner has acknowledged it. A fallback node's
acknowledgement counts towards W, and its copy towards R. Without a copy, it counts only beside an owner. So a write and a read
may miss each other although both reach their level. Levels that promise more (`strong`, `all`, numbers) count owners only.
Several nodes on one machine count once (failure_domains.py).

Invariant: a fallback node answers a read only in the place of owners that it does not reach, either. Every update begins with a
read, so an owner goes on without the others only on a side that is really cut off.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import slot_of, successors
from ringwise.core.cluster.topology import Topology
from ringwise.core.handoff.failure_domains import FailureDomains
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import FallbackRead, NodeId, ReadReply, encode
from ringwise.core.peers.refusals import OWNER_IS_UP
from ringwise.core.peers.silence import SilentPeers

FULL_MS = 1_000.0  # for so long, a node without room for hints is not asked again


class Fallbacks:
    """Chooses fallback nodes, which are the same for readers and writers, and counts how often they were needed."""

    def __init__(self, shared: SharedState, hints: HintedHandoff, silent_peers: SilentPeers) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._now = shared.now
        self._hints = hints
        self._silent_peers = silent_peers
        self._domains = FailureDomains(shared)
        self.failure_domain = self._domains.of
        self.votes = self._domains.votes
        self._epoch = 0
        self._orders: dict[Replicas, list[NodeId]] = {}  # the results of `order` under this epoch
        self._full: dict[NodeId, float] = {}  # the nodes without room for hints, and when to ask each again
        # So many writes and reads have reached their level with the help of a fallback node.
        self.writes = 0
        self.reads = 0
        self.watchers: list[Callable[[bytes], None]] = []  # called with the row key of each of these

    def order(self, replicas: Replicas) -> list[NodeId]:
        """Returns the rest of the preference list: the members that follow these owners, clockwise on the ring."""
        topology = self._topology
        if topology.epoch != self._epoch:
            self._epoch = topology.epoch
            self._orders = {}
        if replicas not in self._orders:
            others = _candidates(topology, replicas)
            weights = [(name, topology.members[node].weight) for name, node in others.items()]
            clockwise = [others[name] for name in successors(_first_slot(topology, replicas), weights)]
            self._orders[replicas] = self._domains.neighbours_first(replicas, clockwise)
        return self._orders[replicas]

    def for_owner(self, replicas: Replicas, owner: NodeId, places: Mapping[NodeId, NodeId]) -> Iterator[NodeId]:
        """Yields the other nodes that can take a write in the place of `owner`, the best first. `places` maps the fallback
        nodes that the write already has to the owners that they replace.
        """
        if not (order := self.order(replicas)):
            return
        for node in self._domains.in_place_of(replicas, order, owner, places):
            is_new = node != self._peers.me and node not in places
            if is_new and self._is_available(node, reading=False):
                yield node

    def available(self, replicas: Replicas, *, reading: bool = False) -> list[NodeId]:
        """Returns the fallback nodes that could add a vote to those of the live owners. This node may be among them."""
        if len(self._topology.members) <= len(replicas.owners):
            return []
        nodes = self._domains.with_own_vote(replicas, self.order(replicas), reading)
        return [node for node in nodes if self._is_available(node, reading)]

    def _is_available(self, node: NodeId, reading: bool) -> bool:
        """Returns whether a node is up. For a write, it also needs room for hints."""
        if node in self._topology.bootstrapping:  # it counts for nothing (T4)
            return False
        if node == self._peers.me:
            return reading or self._hints.room()
        return self._peers.is_up(node) and (reading or self._full.get(node, 0.0) <= self._now.now_ms)

    def refused(self, node: NodeId) -> None:
        """Notes that a node has no room for more hints."""
        self._full[node] = self._now.now_ms + FULL_MS

    def own_place(self, replicas: Replicas, owners: Iterable[NodeId]) -> NodeId | None:
        """Returns which of `owners` this node replaces when it coordinates a write as a fallback node, if there is any."""
        return self._domains.own_place(replicas, owners, self.available(replicas))

    def stands_in(self, link: Link, read: FallbackRead) -> bool:
        """Returns whether this node may answer a read in the place of the absent owners. If one of them seems to be up, it
        sends the reader a refusal instead, and probes that owner.
        """
        if reached := self._peers.up(read.absent):
            refused = [(ordinal, OWNER_IS_UP) for ordinal in range(len(read.slots))]
            self._peers.post(link, encode(ReadReply(read.id, [], [], refused)))
        for owner in reached:
            self._silent_peers.doubt(owner)
        return not reached

    def counted(self, row_key: bytes, *, reading: bool) -> None:
        """Counts a read or write that has reached its level with the help of a fallback node."""
        self.reads += reading
        self.writes += not reading
        for watcher in self.watchers:
            watcher(row_key)


def _candidates(topology: Topology, replicas: Replicas) -> dict[str, NodeId]:
    """Returns the members that may be fallback nodes, by name. A quorum of one data centre has only its own (R10)."""
    return {
        member.name: node
        for node, member in topology.members.items()
        if node not in replicas.writers and topology.document and topology.document.may_be_fallback(member)
        if replicas.datacenter in (None, member.dc)
    }


def _first_slot(topology: Topology, replicas: Replicas) -> int:
    """Returns the slot from which the ring is searched for the fallback nodes of these owners.

    It is the same for all slots of these owners, so that their writes can share batches.
    """
    if replicas.datacenter is not None:
        return slot_of(b"".join(replicas.owners))
    return topology.owner_set.index(topology.sets.index(replicas)) if replicas in topology.sets else 0
