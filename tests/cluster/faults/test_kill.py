"""Deaths: of one node under load, of all, of the supervisor. What was acknowledged is there afterwards."""

from __future__ import annotations

import json
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from checks.workloads.keys import using_keys
from harness.ledger import Ledger
from tests.cluster.conftest import Cluster, until


def load(cluster: Cluster, *nodes: int):
    return using_keys([cluster.ports[node] for node in nodes], rate=500)


def writes_through(cluster: Cluster, node: int) -> int:
    with cluster.client(node) as client:
        return int(client.info("stats")["total_commands_processed"])


def wait_for_writes(cluster: Cluster, *nodes: int, count: int = 200) -> None:
    ends = {node: writes_through(cluster, node) + count for node in nodes}
    for node, end in ends.items():
        until(lambda: writes_through(cluster, node) >= end, f"{count} more commands on n{node}")  # noqa: B023


def assert_nothing_missing(cluster: Cluster, ledger: Ledger) -> None:
    """Through every node: each key has its last acknowledged value, or a later one whose outcome is unknown."""
    for node in range(1, cluster.nodes + 1):
        with cluster.client(node) as client:
            assert not ledger.lost(client)
    assert ledger.acknowledged() and not ledger.wrong


@pytest.mark.parametrize("victim", [1, 2, 3])
def test_a_node_killed_under_load_costs_the_clients_of_the_others_nothing(cluster: Cluster, victim: int) -> None:
    """Any node: also the first, which founded the cluster and which the others joined."""
    one, other = (node for node in (1, 2, 3) if node != victim)
    with load(cluster, one, one, other, other, victim) as ledger:
        wait_for_writes(cluster, one, other, victim)
        cluster.kill(victim)
        wait_for_writes(cluster, one, other, count=500)
        assert f"n{victim} is up" in cluster.command("dev", "start", str(victim))
        wait_for_writes(cluster, one)
    assert {each.port for each in ledger.failed()} == {cluster.ports[victim]}, ledger.errors
    assert_nothing_missing(cluster, ledger)
    with cluster.client(victim) as client:
        assert client.info("ringwise")["members_up"] == 3


def test_all_nodes_killed_at_once_lose_nothing_acknowledged(cluster: Cluster) -> None:
    """Sync mode `periodic` promises this for the death of processes: the log was written before the answer."""
    with load(cluster, 1, 2, 3) as ledger:
        wait_for_writes(cluster, 1, 2, 3, count=800)
        cluster.kill(1, 2, 3)
    for name in ("1", "n2", "3"):
        cluster.command("dev", "start", name)
    assert ledger.acknowledged() > 300
    assert_nothing_missing(cluster, ledger)


def test_a_clean_stop_keeps_everything_and_the_identity(cluster: Cluster) -> None:
    identities = [json.loads(path.read_text()) for path in sorted(cluster.directory.glob("data/n*/identity"))]
    with load(cluster, 1, 2, 3) as ledger:
        wait_for_writes(cluster, 1)
    cluster.stop()
    assert "Stopped" in cluster.said()
    for path, before in zip(sorted(cluster.directory.glob("data/n*/identity")), identities, strict=True):
        after = json.loads(path.read_text())
        assert after["clean"] is not None
        assert (after["node"], after["incarnation"]) == (before["node"], before["incarnation"])
    cluster.start()
    assert_nothing_missing(cluster, ledger)
    # Proven complete, so dots go on under the same incarnation (V2); after a kill they do not.
    assert _incarnations(cluster) == [identity["incarnation"] for identity in identities]
    cluster.kill(2)
    cluster.command("dev", "start", "2")
    old, new = [identity["incarnation"] for identity in identities], _incarnations(cluster)
    assert (new[0], new[2]) == (old[0], old[2]) and new[1] != old[1]


@pytest.mark.parametrize("stopped", ["2", pytest.param("345", marks=pytest.mark.long)])
def test_a_clean_stop_finishes_the_updates_that_other_nodes_have_forwarded(tmp_path: Path, stopped: str) -> None:
    cluster, rounds, over = Cluster(tmp_path, nodes=5), [], threading.Event()

    def reaches_all(node: int) -> bool:
        with cluster.client(node) as client:
            return bool(client.info("ringwise")["members_up"] == 5)

    def count() -> None:
        with cluster.client(1) as client:
            while not over.is_set():
                pipeline = client.pipeline(transaction=False)
                for number in range(200):
                    pipeline.incr(f"count:{number}")
                rounds.append(set(map(str, pipeline.execute(raise_on_error=False))))

    try:
        cluster.start()
        with ThreadPoolExecutor() as pool:
            counting = pool.submit(count)
            try:
                for node in stopped:
                    before = len(rounds)
                    until(lambda before=before: len(rounds) > before + 2 or counting.done(), "the client counts")
                    cluster.command("dev", "stop", node)
                    cluster.command("dev", "start", node)
                    until(lambda: all(map(reaches_all, range(1, 6))), "all links stand")
            finally:
                over.set()
            counting.result()
    finally:
        cluster.abandon()
    assert rounds == [{str(number + 1)} for number in range(len(rounds))]


def test_a_stopped_node_stays_down_and_comes_back_by_command(cluster: Cluster) -> None:
    assert "n3 is stopped" in cluster.command("dev", "stop", "3")
    with cluster.client(1) as client:
        until(lambda: client.info("ringwise")["members_up"] == 2, "n1 to see that n3 is gone")
        assert client.set("while-n3-is-away", "1")
    assert "n3 is not running" in cluster.command("dev", "stop", "3", code=1)
    assert "n3 is up" in cluster.command("dev", "start", "3")
    assert "n3 is running already" in cluster.command("dev", "start", "3", code=1)
    assert "there is no n4" in cluster.command("dev", "start", "4", code=1)
    with cluster.client(3) as client:
        assert client.get("while-n3-is-away") == "1"


def test_a_frozen_node_costs_the_clients_of_the_others_nothing(cluster: Cluster) -> None:
    """Its links stand and nothing is answered: it counts as down once its oldest request is past the deadline."""
    frozen = cluster.pid(2)
    with load(cluster, 1, 3) as ledger, cluster.client(1) as client:
        wait_for_writes(cluster, 1)
        os.kill(frozen, signal.SIGSTOP)
        try:
            until(lambda: client.info("ringwise")["members_up"] == 2, "n1 to see that n2 does not answer")
            wait_for_writes(cluster, 1, 3)
        finally:
            os.kill(frozen, signal.SIGCONT)
        until(lambda: client.info("ringwise")["members_up"] == 3, "n1 to see that n2 is back")
    assert ledger.errors == []
    assert_nothing_missing(cluster, ledger)


def test_status_tells_who_is_down(cluster: Cluster) -> None:
    port = str(cluster.port)
    with cluster.client(1) as client:
        client.set("key", "value")
    until(lambda: "attention" not in cluster.command("status", "--port", port, code=None), "all to have the topology")
    healthy = cluster.command("status", "--port", port)
    assert "formed, 3 copies" in healthy and "attention" not in healthy
    assert [line.split()[:2] for line in healthy.splitlines()[2:]] == [
        ["n1", "up"],
        ["n2", "up"],
        ["n3", "up"],
        ["last", "good"],
        ["last", "scrub:"],
    ]
    cluster.kill(3)
    with cluster.client(1) as client:
        until(lambda: client.info("ringwise")["members_up"] == 2, "n1 to see that n3 is gone")
    found = json.loads(cluster.command("status", "--port", port, "--json", code=3))
    assert [(member["name"], member["answers"]) for member in found["members"]] == [
        ("n1", True),
        ("n2", True),
        ("n3", False),
    ]
    assert len(found["attention"]) == 2 and "n3 does not answer" in found["attention"][0]
    assert "16,384 slots are under-replicated" in found["attention"][1]
    assert "is a node running there" in cluster.command("status", "--port", str(cluster.port + 2), code=1)


def test_nodes_do_not_outlive_a_killed_supervisor(cluster: Cluster) -> None:
    pids = [cluster.pid(node) for node in (1, 2, 3)]
    with cluster.client(1) as client:
        client.set("key", "value")
    cluster.process.end(signal.SIGKILL)
    until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in pids), "the nodes to end")
    for path in sorted(cluster.directory.glob("data/n*/identity")):
        assert json.loads(path.read_text())["clean"] is not None
    cluster.start()
    with cluster.client(3) as client:
        assert client.get("key") == "value"


def _incarnations(cluster: Cluster) -> list[str]:
    return [json.loads(path.read_text())["incarnation"] for path in sorted(cluster.directory.glob("data/n*/identity"))]
