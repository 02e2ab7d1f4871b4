"""Counts each machine once in a sloppy quorum (R2).

If the owners are on different machines, all nodes of one machine are one *failure domain*, and share one vote. So a process on
the machine of an owner can take only that owner's place. A machine that is cut off is no quorum, whatever runs on it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping

from ringwise.core.cluster.machines import Machine, failure_domain, machine_of
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId


class FailureDomains:
    """Selects and orders fallback nodes by their failure domains."""

    def __init__(self, shared: SharedState) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._epoch = 0
        self._machines: dict[NodeId, Machine] = {}
        self._domains: dict[Replicas, Callable[[NodeId], Hashable]] = {}

    def of(self, replicas: Replicas) -> Callable[[NodeId], Hashable]:
        """Returns a function that maps a node to its failure domain."""
        if self._topology.epoch != self._epoch:
            self._epoch = self._topology.epoch
            self._domains = {}
            self._machines = {node: machine_of(member) for node, member in self._topology.members.items()}
        if replicas not in self._domains:
            self._domains[replicas] = failure_domain(self._machines, replicas.owners)
        return self._domains[replicas]

    def votes(self, replicas: Replicas, nodes: Iterable[NodeId]) -> int:
        return len(set(map(self.of(replicas), nodes)))

    def neighbours_first(self, replicas: Replicas, nodes: Iterable[NodeId]) -> list[NodeId]:
        """Returns `nodes` with those on the owners' machines first. To use these first keeps the others free for any owner."""
        domain = self.of(replicas)
        of_owners = set(map(domain, replicas.owners))
        return sorted(nodes, key=lambda node: domain(node) not in of_owners)

    def with_own_vote(self, replicas: Replicas, nodes: Iterable[NodeId], reading: bool) -> Iterator[NodeId]:
        """Returns those of `nodes` that would add a vote to a quorum: their failure domains have none through live owners
        yet.
        """
        domain = self.of(replicas)
        is_up = self._peers.is_up
        voters = replicas.serving if reading else list(filter(replicas.has_vote, replicas.writers))
        down = {domain(node) for node in voters if not is_up(node)}
        counted = set(map(domain, voters)) - down
        return (node for node in nodes if domain(node) not in counted)

    def in_place_of(
        self, replicas: Replicas, nodes: Iterable[NodeId], owner: NodeId, places: Mapping[NodeId, NodeId]
    ) -> Iterator[NodeId]:
        """Returns those of `nodes` that may replace `owner`, because their failure domains count for no other owner.

        `places` maps the fallback nodes that a write already has to the owners that they replace.
        """
        domain = self.of(replicas)
        taken = {**{node: node for node in replicas.writers if replicas.has_vote(node)}, **places}
        barred = {domain(node) for node, place in taken.items() if place != owner} - {domain(owner)}
        return (node for node in nodes if domain(node) not in barred)

    def own_place(self, replicas: Replicas, owners: Iterable[NodeId], available: Iterable[NodeId]) -> NodeId | None:
        """Returns which of `owners` this node should replace as a fallback node, or None if `owners` is empty.

        It prefers an owner on this node's machine, and then an owner on whose machine no fallback node is `available`.
        """
        domain = self.of(replicas)
        own = domain(self._peers.me)
        served = set(map(domain, available))
        return min(owners, key=lambda owner: (domain(owner) != own, domain(owner) in served), default=None)
