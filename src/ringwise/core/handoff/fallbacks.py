"""Sloppy quorums: a fallback node takes the place of an owner that cannot be reached (Dynamo, section 4.6; R2).

    owners  a  b  c          the next nodes on the ring:  d  e  …
            │  │  ╳ ───────▶ d keeps c's copy, with a hint for c, and hands it over when c is back (R4)

The copy is an ordinary record of the fallback node, which deletes it when the owner has acknowledged it. A fallback node's
acknowledgement counts towards W, and its copy towards R. Without a copy, it counts only beside an owner. So a write and a read
may miss each other although both reach their level. Levels that promise more (`strong`, `all`, numbers) count owners only.

Invariants
* A fallback node answers a read only in the place of owners that it does not reach, either. Every update begins with a read, so
  an owner goes on without the others only on a side that is really cut off.
* If the owners are on different machines, each machine counts once for a request. So a process on the machine of an owner can
  take only that owner's place, and a machine that is cut off is no quorum, however many processes it has.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping

from ringwise.core.cluster.machines import Machine, failure_domain, machine_of
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import slot_of, successors
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import FallbackRead, NodeId, ReadReply, encode
from ringwise.core.peers.refusals import OWNER_IS_UP
from ringwise.core.peers.silence import SilentPeers

FULL_MS = 1_000.0  # for so long, a node without room for hints is not asked again


class Fallbacks:
    """Chooses the *fallback nodes* of a sloppy quorum, which take the place of owners that are down. Counts how often they
    were needed.

    Readers and writers get the same fallback nodes. In all methods, `replicas` describes the owners of a slot. A *vote* is an
    answer that counts towards R or W. All nodes of one *failure domain*, which is usually a machine, share one vote.
    """

    def __init__(self, shared: SharedState, hints: HintedHandoff, silent_peers: SilentPeers) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._now = shared.now
        self._hints = hints
        self._silent_peers = silent_peers
        self._epoch = 0
        self._orders: dict[Replicas, list[NodeId]] = {}  # the results of `order` under this epoch
        self._machines: dict[NodeId, Machine] = {}
        self._domains: dict[Replicas, Callable[[NodeId], Hashable]] = {}
        self._full: dict[NodeId, float] = {}  # the nodes without room for hints, and when to ask each again
        # So many writes and reads have reached their level with the help of a fallback node.
        self.writes = 0
        self.reads = 0
        self.watchers: list[Callable[[bytes], None]] = []  # called with the row key of each of these

    def _follow_epoch(self) -> None:
        if self._topology.epoch != self._epoch:
            self._epoch = self._topology.epoch
            self._orders = {}
            self._domains = {}
            self._machines = {node: machine_of(member) for node, member in self._topology.members.items()}

    def failure_domain(self, replicas: Replicas) -> Callable[[NodeId], Hashable]:
        """Returns a function that maps a node to its failure domain, mostly its machine. Each domain counts once in a quorum."""
        self._follow_epoch()
        if replicas not in self._domains:
            self._domains[replicas] = failure_domain(self._machines, replicas.owners)
        return self._domains[replicas]

    def order(self, replicas: Replicas) -> list[NodeId]:
        """Returns the members that may be fallback nodes for these replicas, in order of preference.

        Members on the machine of an owner come first. Such a member can replace only that owner, so using it first keeps the
        other members free to replace any owner. Apart from that, the order is clockwise on the ring, from one fixed slot for
        this set of owners. So all slots with these owners have the same fallback nodes, and their writes can be batched.

        If `replicas` is limited to one data centre, only members of that data centre are returned (R10).
        """
        topology = self._topology
        self._follow_epoch()
        order = self._orders.get(replicas)
        if order is None:
            slot = topology.owner_set.index(topology.sets.index(replicas)) if replicas in topology.sets else 0
            if replicas.datacenter is not None:
                slot = slot_of(b"".join(replicas.owners))
            others = {
                member.name: node
                for node, member in topology.members.items()
                if node not in replicas.writers and topology.document and topology.document.may_be_fallback(member)
                if replicas.datacenter in (None, member.dc)
            }
            weights = [(name, topology.members[node].weight) for name, node in others.items()]
            order = self._orders[replicas] = [others[name] for name in successors(slot, weights)]
            domain = self.failure_domain(replicas)
            of_owners = set(map(domain, replicas.owners))
            order.sort(key=lambda node: domain(node) not in of_owners)
        return order

    def available(self, replicas: Replicas, *, reading: bool = False) -> list[NodeId]:
        """Returns the fallback nodes that are up and could add a vote to those of the live owners. This node may be among
        them.

        A node adds no vote if a live owner already counts for its failure domain, which is mostly its machine. For a write, a
        fallback node also needs room for hints.
        """
        if len(self._topology.members) <= len(replicas.owners):
            return []
        domain = self.failure_domain(replicas)
        is_up = self._peers.is_up
        voters = replicas.serving if reading else list(filter(replicas.has_vote, replicas.writers))
        counted = {domain(node) for node in voters if is_up(node)} - {
            domain(node) for node in voters if not is_up(node)
        }
        return [
            node for node in self.order(replicas) if domain(node) not in counted and self._is_available(node, reading)
        ]

    def votes(self, replicas: Replicas, nodes: Iterable[NodeId]) -> int:
        """Returns how many votes these fallback nodes have together, which is one for each failure domain."""
        return len(set(map(self.failure_domain(replicas), nodes)))

    def for_owner(self, replicas: Replicas, owner: NodeId, places: Mapping[NodeId, NodeId]) -> Iterator[NodeId]:
        """Yields the nodes, other than this one, that can take a write in the place of `owner`, the best first.

        `places` has the fallback nodes that were already chosen for this write. It maps each of them to the owner that it
        replaces.
        """
        if not (order := self.order(replicas)):
            return
        domain = self.failure_domain(replicas)
        taken = {**{node: node for node in replicas.writers if replicas.has_vote(node)}, **places}
        barred = {domain(node) for node, place in taken.items() if place != owner} - {domain(owner)}
        for node in order:
            is_new = node != self._peers.me and node not in places
            if is_new and domain(node) not in barred and self._is_available(node, reading=False):
                yield node

    def own_place(self, replicas: Replicas, owners: Iterable[NodeId]) -> NodeId | None:
        """Returns the one of `owners` that this node replaces when it coordinates a write as a fallback node. Returns None if
        `owners` is empty.

        An owner on this node's machine is the first choice. An owner whose machine has no available fallback node is the
        second.
        """
        domain = self.failure_domain(replicas)
        own = domain(self._peers.me)
        served = set(map(domain, self.available(replicas)))
        return min(owners, key=lambda owner: (domain(owner) != own, domain(owner) in served), default=None)

    def _is_available(self, node: NodeId, reading: bool) -> bool:
        if node in self._topology.bootstrapping:  # it counts for nothing (T4)
            return False
        if node == self._peers.me:
            return reading or self._hints.room()
        return self._peers.is_up(node) and (reading or self._full.get(node, 0.0) <= self._now.now_ms)

    def stands_in(self, link: Link, read: FallbackRead) -> bool:
        """Returns whether this node may answer a read as a fallback node, in the place of the owners that the reader cannot
        reach.

        This node may answer only if it cannot reach those owners, either. Otherwise it sends the reader a refusal, and probes
        the owners that seem to be up.
        """
        if reached := self._peers.up(read.absent):
            refused = [(ordinal, OWNER_IS_UP) for ordinal in range(len(read.slots))]
            self._peers.post(link, encode(ReadReply(read.id, [], [], refused)))
        for owner in reached:
            self._silent_peers.doubt(owner)
        return not reached

    def counted(self, row_key: bytes, *, reading: bool) -> None:
        """Counts a read or write of this key that has reached its quorum with the help of a fallback node. Calls each
        function in `watchers` with the row key.
        """
        self.reads += reading
        self.writes += not reading
        for watcher in self.watchers:
            watcher(row_key)

    def refused(self, node: NodeId) -> None:
        """Notes that a node has no room for more hints, so that it gets no writes as a fallback node for FULL_MS."""
        self._full[node] = self._now.now_ms + FULL_MS
