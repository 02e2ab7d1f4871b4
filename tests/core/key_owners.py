"""The nodes that own a key, and one that does not."""

from __future__ import annotations

from tests.core.nodes import Cluster

from ringwise.core.cluster.ring import slot_of
from ringwise.core.node import Node


def parts(cluster: Cluster) -> tuple[Node, list[Node]]:
    """A node that owns no copy of `k`, and the owners, the coordinator of what it forwards first."""
    owners = [cluster.by_id[owner] for owner in cluster.nodes[0].topology.owners[slot_of(b"k")]]
    return next(node for node in cluster.nodes if node not in owners), owners
