"""A cluster of real processes gets one more node, and lets another one go, while a client writes (T4)."""

from __future__ import annotations

import json
import threading
from pathlib import Path

import pytest
from checks.membership import grow
from harness.ledger import Increments, Operation
from tests.cluster.conftest import Cluster, run_program, until

KEYS = [f"k:{number}" for number in range(3000)]


def test_a_node_is_added_and_another_removed_without_a_lost_key(cluster: Cluster) -> None:
    with cluster.client(1) as client:
        for at in range(0, len(KEYS), 500):
            assert client.mset({key: f"value of {key}" for key in KEYS[at : at + 500]})

    written, over = 0, threading.Event()

    def write() -> None:
        nonlocal written
        with cluster.client(1) as client:
            while not over.is_set():
                assert client.set(f"new:{written}", written)
                written += 1
                over.wait(0.005)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        port = ("--port", str(cluster.port))
        assert "n4 has joined" in cluster.command("dev", "add")
        assert "n4 joins" in cluster.command("status", "--watch", *port, code=None)
        ring = json.loads(cluster.command("ring", "--json", *port))
        assert {member["slots"] for member in ring["members"]} == {12288}

        assert "n2 has left the cluster" in cluster.command("dev", "remove", "2")
        assert "n2 left reason=" in (cluster.directory / "data" / "n2.log").read_text()
        refused = cluster.command("dev", "remove", "3", code=1)
        assert "n3 cannot leave" in refused and "add a node first" in refused
    finally:
        over.set()
        writer.join()

    assert written
    expected = {key: f"value of {key}" for key in KEYS} | {f"new:{number}": str(number) for number in range(written)}
    for node in (1, 3, 4):
        with cluster.client(node) as client:
            names = list(expected)
            for at in range(0, len(names), 500):
                assert client.mget(names[at : at + 500]) == [expected[name] for name in names[at : at + 500]]

    cluster.stop()
    cluster.start()  # with three nodes, as before
    until(lambda: "Ringwise is ready: 3 nodes" in cluster.said(), "n1, n3 and n4")
    with cluster.client(4) as client:
        assert client.get(KEYS[0]) == f"value of {KEYS[0]}"


@pytest.mark.usefixtures("usual_pauses")
def test_clients_lose_nothing_while_a_killed_node_joins_and_another_leaves(tmp_path: Path) -> None:
    """`make grow` in small. It judges errors and lost writes, but no times."""
    told, _ = run_program("checks.membership.grow", tmp_path / "figures.json", "--short", "--capacity", "500")
    grown, shrunk = told["steps"]
    assert grown["killed"] == ["the newcomer"]
    assert grown["moved"] == shrunk["moved"] == 12288
    assert shrunk["unknown_at_kill"] == 0
    for step in (grown, shrunk):
        assert step["failed_reads"] == step["failed_writes"] == 0
        assert step["lost"] == step["wrong_reads"] == []
        assert step["checked"] > 10_000 and step["during"]["operations"] > 100
    for client in told["clients"]:
        assert client["operations"] > 100 and not client["errors"] and not client["wrong"]
        assert client["unknown_at_kill"] <= 1, "it has one write under way, and one node is killed"


@pytest.mark.parametrize(
    ("began_s", "kind", "error", "expected"),
    [
        (9.9, "write", "UNKNOWN", True),
        (9.0, "write", "UNKNOWN", False),
        (11.5, "write", "UNKNOWN", False),
        (9.9, "write", "NOQUORUM", False),
        (9.9, "read", "UNKNOWN", False),
    ],
)
def test_a_kill_explains_only_the_unknown_outcome_of_a_write_under_way(tmp_path, began_s, kind, error, expected):
    cluster = grow.Cluster(tmp_path, nodes_max=4)
    cluster.kills.append((10.0, 11.0))
    assert cluster.is_unknown_at_kill(Operation(began_s, 0.2, kind, error, 0)) is expected


def test_a_counter_has_every_acknowledged_increment_and_perhaps_those_in_doubt() -> None:
    counter = Increments(acknowledged=3, unknown=1)
    assert counter.allows(3) and counter.allows(4)
    assert not counter.allows(2) and not counter.allows(5)
