"""One of three nodes dies or freezes while it holds leases, or waits for them. The others' clients get no error (R11)."""

from __future__ import annotations

import pytest
from tests.server.racing import Racing, says


@pytest.mark.parametrize("seeds", [range(6), pytest.param(range(6, 30), marks=pytest.mark.long)])
@pytest.mark.parametrize("lost", range(3))
@pytest.mark.parametrize("fault", ["dies", "freezes"])
def test_the_others_go_on_in_order(fault, lost, seeds):
    ended_early = 0
    for seed in seeds:
        cluster = Racing(3, seed)
        node = cluster.nodes[lost]
        clients = cluster.start(says(*[f"INCR k{number % 4}"] * 12) for number in range(24))
        for _ in range(cluster.rng.randrange(10, 120)):
            cluster.advance()
        cluster.die(lost) if fault == "dies" else cluster.frozen.add(node.id)
        history = cluster.finish([each for each in clients if each.node is not node])
        assert [each.reply for each in history if not isinstance(each.reply, int)] == [], seed
        assert len({(each.line, each.reply) for each in history}) == len(history), seed
        ended_early += sum(each.replication.granter.ended_early for each in cluster.nodes)
        if fault == "freezes":
            cluster.frozen.clear()
            cluster.finish(clients)
        sent = [each.reply for client in clients for each in client.history]
        total = sum(map(int, cluster.client()("MGET k0 k1 k2 k3")))
        assert sum(isinstance(each, int) for each in sent) <= total <= len(sent), seed
    assert ended_early, "the node never held a key"
