"""The faults of checks.consistency.bank, and the choice of a node for each request.

A round pauses each node, and has three partitions. After the rounds, all nodes are killed, one joins and another leaves.
Each request goes to any node at `strong`, also to one that is cut off.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from functools import cache

import redis
from harness import report
from harness.clients import client_of
from harness.hosts import PORT, Cluster
from harness.network import address_of

PAUSE_S, CUT_S, CALM_S = 2.6, 3.0, 0.8
TIMEOUT_S = 4.0  # of a client, which waits for the end of a pause


class Balancer:
    """Chooses the node of each request. Before a fault, its node gets half of them, so that the fault hits steps."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.busy = self.paused = 0
        self.timeout_s = TIMEOUT_S

    def connect(self, bucket: int) -> redis.Redis:
        nodes = [node for node in self._cluster.serving if node != self.paused] or [1]
        node = self.busy if self.busy and random.random() < 0.5 else random.choice(nodes)
        return _client(node, bucket, self.timeout_s)


@cache
def _client(node: int, bucket: int, timeout_s: float) -> redis.Redis:
    def at_strong(connection: redis.Connection) -> None:
        connection.on_connect()
        connection.send_command("RW.CONSISTENCY", "strong")
        connection.read_response()

    return client_of(PORT, timeout_s, host=address_of(node), db=bucket, redis_connect_func=at_strong)


def owners_of(cluster: Cluster, bucket: int, key: str) -> list[int]:
    with client_of(PORT, host=address_of(cluster.serving[0]), db=bucket) as client:
        return [int(owner["node"][1:]) for owner in client.execute_command("RW.EXPLAIN", key)["owners"]]


def disturb(cluster: Cluster, balancer: Balancer, busy_owners: Callable[[], list[int]], rounds: int) -> None:
    """`busy_owners` tells those of a busy group. The first one is away, so its steps take longest, and it is paused most."""
    owners = busy_owners()

    def begin(title: str, busy: int = 0) -> None:
        balancer.busy, balancer.paused = busy, 0
        time.sleep(CALM_S)
        report.say(title)
        balancer.busy = 0

    for number in range(rounds):
        for node in [*cluster.serving, *owners[:1] * 2]:
            begin(f"pause n{node}", node)
            balancer.paused = node  # or soon all clients would wait for it
            with cluster.paused(node):
                time.sleep(PAUSE_S)
        for side in (owners[:1], [owners[1 + number % 2]], random.sample(cluster.serving, 2)):
            begin(f"cut off {side}", side[0])
            cluster.network.cut(side)
            time.sleep(CUT_S)
            cluster.network.heal()
            cluster.wait_for_links()
    begin("kill all")
    cluster.kill(*range(1, cluster.nodes + 1))
    cluster.start(*range(1, cluster.nodes + 1))
    cluster.wait_for_links()
    begin(f"n{cluster.newcomer} joins")
    cluster.start(cluster.newcomer)
    cluster.wait_for_links()
    cluster.wait_for_moves()
    leaver = next(node for node in busy_owners() if node not in (owners[0], cluster.newcomer))
    begin(f"n{leaver} leaves")
    cluster.ask(owners[0], "RW.MEMBERS", "LEAVE", f"n{leaver}")
    cluster.wait_for_leave(leaver)
