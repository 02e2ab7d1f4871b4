"""A node that lacks a large collection lets an owner read it (V4)."""

import pytest
from tests.server.racing import Grouped, encoded, parsed

from ringwise.core.replica.catch_up import CatchUp

ELEMENTS = [f"{number:0>1000}" for number in range(50)]
KINDS = ["plain", "grouped", "linearizable", "events", "cached"]


def with_list(kind):
    cluster = Grouped(kind, rules="CACHE_MS 1000" if kind == "cached" else "")
    if kind == "events":
        assert cluster.ask("CONFIG SET notify-keyspace-events KEA") == "OK"
    level = "linearizable" if kind == "linearizable" else "all"
    assert cluster.ask(f"RW.AT {level} RPUSH k {' '.join(ELEMENTS)}") == 50
    cluster.run()
    node = cluster.nodes[0]
    serving = node.topology.serving[node.select("1" if cluster.selects else "0").bucket.slot_of(b"k")]
    return cluster, [cluster.by_id[each] for each in serving], next(n for n in cluster.nodes if n.id not in serving)


def pipeline(cluster, node, line):
    """All replies."""
    client, written = cluster.client(node), []
    client.session._write = written.append
    client._later.append(lambda: client.session.receive(encoded(line)))
    cluster.until(lambda: len(parsed(b"".join(written))) > line.count(";"))
    return parsed(b"".join(written))


@pytest.mark.parametrize("kind", KINDS)
def test_a_pipeline_keeps_its_order_and_nothing_is_fetched(kind, monkeypatch):
    cluster, _, other = with_list(kind)
    monkeypatch.delattr(CatchUp, "fetch")
    line = "EXISTS k; LLEN k; RPUSH k a; LINDEX k -1; LRANGE k 1 2; MGET k; LMOVE k j RIGHT LEFT; LLEN k; DEL k; LLEN k"
    assert pipeline(cluster, other, "MULTI; LLEN k; LINDEX k 0; EXEC")[-1] == [50, ELEMENTS[0]]
    assert cluster.ask("GET k", other).startswith("-WRONGTYPE")
    assert cluster.ask("SCAN 0 TYPE list", other) == ["0", ["k"]]
    assert pipeline(cluster, other, line) == [1, 50, 51, "a", ELEMENTS[1:3], [None], "a", 50, 1, 0]
