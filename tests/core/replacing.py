"""A cluster that loses a member, and repairs quickly."""

from __future__ import annotations

from tests.core.nodes import Cluster, Heard

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import QUORUM
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.errors import Failure
from ringwise.core.node import Node
from ringwise.core.topology_requests import LostMember

LIVE = BucketIncarnation(0, 1)
FAST = NodeConfig(repair_interval_ms=0, step_pause_ms=0)


def lose(cluster: Cluster, asked: Node, name: str) -> LostMember | Failure:
    told: list[LostMember | Failure] = []
    asked.topology_requests.replace(name, told.append)
    for _ in range(20):
        cluster.run()
        if told:
            return told[0]
        cluster.pass_time(10)
    raise AssertionError("no answer")


def write(cluster: Cluster, node: Node, count: int, value: bytes = b"v") -> None:
    heard = Heard()
    for i in range(count):
        node.put(b"key-%d" % i, value, QUORUM, heard, i)
    cluster.run()
    assert {outcome for outcome, _ in heard.outcomes.values()} == {"stored"}
