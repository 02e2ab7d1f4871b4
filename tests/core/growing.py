"""Adds members to a cluster, and waits until their slots have moved."""

from __future__ import annotations

import msgspec
from tests.core.nodes import Cluster

from ringwise.core.node import Node


def add(cluster: Cluster, name: str = "") -> Node:
    number = len(cluster.nodes)
    old = cluster.nodes[0].member
    member = msgspec.structs.replace(old, name=name, id=bytes([50 + number]) * 6, peer_port=9400 + number)
    node = cluster.start_empty(number, member)
    cluster.ask_to_join(node, cluster.nodes[0])
    assert node.topology.epoch
    return node


def settle(cluster: Cluster, ticks: int = 5000) -> int:
    for tick in range(ticks):
        cluster.pass_time(10)
        for store in cluster.stores:
            store.sync()
        documents = [node.topology.document for node in cluster.nodes]
        if all(document is not None and not document.settled for document in documents) and all(
            node.maintenance.surplus_copies.is_quiescent and node.hints.is_quiescent
            for node in cluster.nodes
            if not node.replaced
        ):
            return tick
    raise AssertionError(
        [
            (
                n.name,
                n.topology.epoch,
                n.maintenance.bootstrap.donors,
                n.maintenance.surplus_copies.is_quiescent,
                n.hints.is_quiescent,
            )
            for n in cluster.nodes
        ]
    )
