"""Whether clients should use this node: the answer to a load balancer's `/ready`, and to a peer's `ReadyProbe`."""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import LOCAL
from ringwise.core.peers.messages import NodeId
from ringwise.core.status_conditions import Conditions


class Readiness:
    def __init__(
        self,
        me: NodeId,
        topology: Topology,
        conditions: Conditions,
        config: NodeConfig,
        is_up: Callable[[NodeId], bool],
    ) -> None:
        self._me, self._topology, self._conditions, self._config, self._is_up = me, topology, conditions, config, is_up
        self._view: object = None  # what `_lack` depends on: a large cluster has thousands of sets of owners
        self._lack: str | None = None

    def why_not(self) -> str | None:
        """Why this node cannot serve quorums now: a severe condition, no cluster, missing members, or too few owners up."""
        severe = [each.text for each in self._conditions.all() if each.severe]
        if severe:
            return "; ".join(severe)
        topology = self._topology
        if self._me not in topology.members:
            return "this node is a member of no cluster yet"
        expected = self._config.members_expected
        if not topology.formed and len(topology.members) < expected:
            return f"{len(topology.members)} of {expected} expected members have joined"
        up = {member for member in topology.members if member == self._me or self._is_up(member)}
        if self._view != (topology.epoch, up):
            self._view, self._lack = (topology.epoch, up), self._lack_of_owners(up)
        return self._lack

    def _lack_of_owners(self, up: set[NodeId]) -> str | None:
        topology = self._topology
        for number in set(topology.owner_set[:SLOTS]):  # a bucket with fewer copies may lack some, and the others work
            replicas = topology.reachable(number, LOCAL, up.__contains__)
            reachable, copies = len(up.intersection(replicas.serving)), len(replicas.owners)
            if reachable <= copies // 2:
                return f"of the {copies} owners of some keys {reachable} can be reached, no majority"
        return None
