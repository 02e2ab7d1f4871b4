"""Says which sets of owners share a batch (B2).

Thirty nodes have thousands of sets of owners, so a batch for each set would have one operation. Sets share a batch if their
answers count alike: all owners are up, no slot moves, each data centre has as many of them, and this node is one of them in all
or in none. Any other set has a batch of its own, for which the coordinator looks at each owner.
"""

from __future__ import annotations

from collections.abc import Hashable

from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.messages import NodeId
from ringwise.core.peers.requests import Peers

# The code of a batch has its bucket, its group, these flags, and its level.
GROUP_SHIFT = 22
INTERNAL = 1 << 21
HEALTHY = 1 << 20
NOT_BLIND = 1 << 19


class BatchGroups(dict[int, int]):
    """Maps the number of each set of owners to a code, which is part of a batch's id. Sets with equal codes share batches."""

    __slots__ = ("_doubtful", "_epoch", "_numbers", "_peers", "_topology")

    def __init__(self, topology: Topology, peers: Peers) -> None:
        self._topology = topology
        self._peers = peers
        self._epoch = topology.epoch
        self._doubtful: set[NodeId] = set()
        self._numbers: dict[Hashable, int] = {}  # they stay, so that no open batch gets another meaning

    def present(self, owner_set: int) -> int:
        """Returns the current code of a set of owners.

        All codes are computed anew after a change of the topology, or of the members that are down or full.
        """
        # hot path
        doubtful = self._peers.doubtful(self._topology.members)
        if self._epoch != self._topology.epoch or doubtful != self._doubtful:
            self._epoch = self._topology.epoch
            self._doubtful = doubtful
            self.clear()
        return self[owner_set]

    def __missing__(self, owner_set: int) -> int:
        topology = self._topology
        numbers = self._numbers
        replicas = topology.sets[owner_set]
        is_healthy = topology.formed and not replicas.special and self._doubtful.isdisjoint(replicas.owners)
        group: Hashable = owner_set
        if is_healthy:
            group = self._peers.me in replicas.owners, *sorted(map(topology.datacenter_of.__getitem__, replicas.owners))
        code = self[owner_set] = numbers.setdefault(group, len(numbers)) << GROUP_SHIFT | HEALTHY * is_healthy
        return code
