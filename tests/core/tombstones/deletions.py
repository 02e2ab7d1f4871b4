"""A cluster that collects tombstones, and what its nodes hold."""

from __future__ import annotations

from collections.abc import Callable

from tests.core.nodes import Cluster, Heard
from tests.core.taps import Tapped

from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.node import Node

LIVE = BucketIncarnation(0, 1)
ROW = LIVE.row_key(b"k")
TICK_MS = 20.0
AFTER_MS = 100
CONFIG = NodeConfig(collect_after_ms=AFTER_MS, collect_interval_ms=50, repair_interval_ms=0)


def cluster_of(count: int = 3) -> Tapped:
    """Nodes whose index of hints is complete. Without it, they would never be quiescent."""
    cluster = Tapped(count, CONFIG)
    until(cluster, lambda: all(node.hints.is_quiescent for node in cluster.nodes))
    return cluster


def until(cluster: Cluster, condition: Callable[[], bool], ticks: int = 500) -> None:
    for _ in range(ticks):
        if condition():
            return
        for store in cluster.stores:
            store.sync()
        cluster.pass_time(TICK_MS)
    raise AssertionError(
        [(node.maintenance.tombstones.waiting, node.maintenance.tombstones.waits_for) for node in cluster.nodes]
    )


def held(cluster: Cluster, key: bytes = b"k") -> list[bytes]:
    return [store.records.get(LIVE.row_key(key), b"") for store in cluster.stores]


def gone(cluster: Cluster, key: bytes = b"k") -> bool:
    return not any(held(cluster, key))


def idle(cluster: Cluster, ticks: int = 200) -> None:
    """Lets enough time pass to collect all tombstones that can be collected."""
    for _ in range(ticks):
        for store in cluster.stores:
            store.sync()
        cluster.pass_time(TICK_MS)


def set_and_delete(cluster: Cluster, key: bytes = b"k") -> bytes:
    """The state before the deletion."""
    heard = Heard()
    cluster.nodes[0].put(key, b"v", ALL, heard, 0)
    cluster.run()
    before = held(cluster, key)[0]
    cluster.nodes[0].update(key, "delete", (), ALL, heard, 1)
    cluster.run()
    assert heard.outcomes[1][0] == "updated"
    return before


def first_of(cluster: Cluster, key: bytes = b"k") -> Node:
    return cluster.by_id[cluster.nodes[0].topology.owners[slot_of(key)][0]]
