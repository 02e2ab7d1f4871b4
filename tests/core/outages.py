"""Cuts a node off, brings it back, and waits for its hints."""

from __future__ import annotations

from tests.core.nodes import Cluster

from ringwise.core.data.keys import HINTS, BucketIncarnation
from ringwise.core.node import Node

LIVE = BucketIncarnation(0, 1)
ROW = LIVE.row_key(b"k")
TICK_MS = 10.0


def isolate(cluster: Cluster, node: Node) -> None:
    for other in cluster.nodes:
        if other is not node:
            cluster.cut(node, other)


def rejoin(cluster: Cluster, node: Node) -> None:
    for other in cluster.nodes:
        if other is not node:
            cluster.connect(node, other)
            cluster.connect(other, node)


def settle(cluster: Cluster) -> None:
    """Ticks until nobody has a hint that can be handed over."""
    for _ in range(400):
        cluster.pass_time(TICK_MS)
        if not any(node.hints.waiting or not node.hints.ready for node in cluster.nodes):
            cluster.run()
            return
    raise AssertionError([node.hints.waiting for node in cluster.nodes])


def rows_of_hints(cluster: Cluster, number: int) -> list[bytes]:
    records = cluster.stores[number].records
    return [row_key for row_key, record in records.items() if row_key.startswith(HINTS.prefix) and record]
