"""The roles of the nodes for one key, with fallback nodes."""

from __future__ import annotations

from tests.core.nodes import Cluster

from ringwise.core.cluster.ring import slot_of
from ringwise.core.node import Node


def parts(cluster: Cluster) -> tuple[list[Node], list[Node]]:
    """The owners of `k` in order of preference, and the other nodes in the order in which they are fallback nodes."""
    node = cluster.nodes[0]
    owners = node.topology.owners[slot_of(b"k")]
    order = node.replication.fallbacks.order(node.topology.sets[node.topology.owner_set[slot_of(b"k")]])
    return [cluster.by_id[owner] for owner in owners], [cluster.by_id[other] for other in order]
