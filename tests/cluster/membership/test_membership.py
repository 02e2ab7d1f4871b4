"""Who is up, on real nodes: killed, stopped, paused, moved; by what INFO of the others says (R6)."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from tests.cluster.conftest import Cluster, free_base, until
from tests.cluster.served import Served


def node_id(cluster: Cluster, node: int) -> str:
    with cluster.client(node) as client:
        return str(client.info("ringwise")["node_id"])


def told(cluster: Cluster, asked: int, member: str) -> tuple[str, int]:
    """State and incarnation of a member, by one node."""
    with cluster.client(asked) as client:
        info = client.info("ringwise")
    return str(info[f"state_{member}"]), int(info[f"incarnation_{member}"])


def counted(cluster: Cluster, asked: int, what: str) -> int:
    with cluster.client(asked) as client:
        return int(client.info("ringwise")[f"gossip_{what}"])


def all_say(cluster: Cluster, asked: tuple[int, ...], member: str, state: str) -> None:
    until(lambda: all(told(cluster, each, member)[0] == state for each in asked), f"{asked} to call {member} {state}")


def flags(cluster: Cluster, asked: int, member: str) -> str:
    with cluster.client(asked) as client:
        nodes = client.execute_command("CLUSTER NODES")
    return next(str(each["flags"]) for each in nodes.values() if each["node_id"].startswith(member))


def test_a_killed_node_is_called_dead_by_all_and_alive_in_a_new_incarnation(cluster: Cluster) -> None:
    victim = node_id(cluster, 3)
    all_say(cluster, (1, 2, 3), victim, "alive")
    until(lambda: told(cluster, 1, victim)[1] > 0, "n1 to hear of n3")
    before = told(cluster, 1, victim)[1]
    cluster.kill(3)
    all_say(cluster, (1, 2), victim, "dead")
    assert flags(cluster, 1, victim) == "master,fail"
    status = json.loads(cluster.command("status", "--port", str(cluster.port), "--json", code=3))
    member = next(each for each in status["members"] if each["id"] == victim)
    assert member["gossip"] == "dead" and not member["answers"]
    with cluster.client(1) as client:
        assert client.set("k", "v") and client.get("k") == "v"
    cluster.command("dev", "start", "3")
    all_say(cluster, (1, 2, 3), victim, "alive")
    assert min(told(cluster, each, victim)[1] for each in (1, 2)) > before
    until(lambda: flags(cluster, 1, victim) == "master", "n1 to have its link to n3")
    log = (cluster.directory / "data" / "n1.log").read_text()
    # On a busy machine, a node that starts may be suspected and cleared, before the kill and after it.
    assert re.search("member_suspect member=n3.*member_dead member=n3.*member_alive member=n3", log, re.DOTALL), log


def test_a_stopped_node_has_left_at_once(cluster: Cluster) -> None:
    victim = node_id(cluster, 2)
    logs = [cluster.directory / "data" / f"n{each}.log" for each in (1, 3)]
    starts = [len(log.read_text()) for log in logs]  # on a busy machine, a node that starts may be suspected
    cluster.command("dev", "stop", "2")
    all_say(cluster, (1, 3), victim, "left")
    for log, start in zip(logs, starts, strict=True):
        until(lambda log=log: "member_left member=n2" in log.read_text(), "the log says so")
        assert not re.search(r"member_(suspect|dead) member=n2", log.read_text()[start:])
    cluster.command("dev", "start", "2")
    all_say(cluster, (1, 2, 3), victim, "alive")


def test_a_process_that_is_paused_for_less_than_two_seconds_is_never_dead(cluster: Cluster) -> None:
    """And so is one that is paused again and again, and the one that wakes up accuses nobody."""
    victim, pid, suspected = node_id(cluster, 3), cluster.pid(3), False
    for other in (1, 2):  # on a busy machine, a node may suspect those that start after it
        all_say(cluster, (1, 2, 3), node_id(cluster, other), "alive")
    accused = counted(cluster, 3, "suspicions")
    for _ in range(3):
        ends_s = time.monotonic() + 1.7
        os.kill(pid, signal.SIGSTOP)
        try:
            while time.monotonic() < ends_s:
                suspected |= told(cluster, 1, victim)[0] == "suspect"
                time.sleep(0.02)
        finally:
            os.kill(pid, signal.SIGCONT)
        all_say(cluster, (1, 2, 3), victim, "alive")
    assert [counted(cluster, each, "deaths") for each in (1, 2, 3)] == [0, 0, 0]
    assert suspected and counted(cluster, 3, "suspicions") == accused


def test_a_node_that_is_frozen_for_long_is_dead_and_comes_back(cluster: Cluster) -> None:
    victim, pid = node_id(cluster, 3), cluster.pid(3)
    os.kill(pid, signal.SIGSTOP)
    try:
        all_say(cluster, (1, 2), victim, "dead")
    finally:
        os.kill(pid, signal.SIGCONT)
    all_say(cluster, (1, 2, 3), victim, "alive")
    assert counted(cluster, 3, "deaths") == 0, "who slept judges nobody"


@pytest.mark.parametrize("direction", ["both", "in", "out"])
def test_a_node_that_is_cut_off_is_dead_to_the_others_until_it_is_joined_again(
    cluster: Cluster, direction: str
) -> None:
    victim = node_id(cluster, 3)
    cluster.command("dev", "partition", "3", "--direction", direction)
    all_say(cluster, (1, 2), victim, "dead")
    cluster.command("dev", "heal")
    for each in (1, 2, 3):
        all_say(cluster, (1, 2, 3), node_id(cluster, each), "alive")


@contextlib.contextmanager
def served(cluster: Cluster, node: int, peer_port: int, *options: str) -> Iterator[None]:
    """A member started by hand, on its directory and ports but for the one for peers."""
    options += "--name", f"n{node}", "--membership", "local", "--peer-port", str(peer_port)
    moved = Served(cluster.directory, cluster.ports[node], *options)
    try:
        yield
    finally:
        moved.stop()


def test_members_that_have_all_moved_find_together_by_join(tmp_path: Path) -> None:
    """Where they were nobody is. Two are told where the third will be, which is told only of itself and starts last."""
    with Cluster(tmp_path) as cluster:
        with cluster.client(1) as client:
            client.set("k", "v")
        cluster.stop()
        ports = free_base(3)
        join = "--join", f"127.0.0.1:{ports}"
        with (
            served(cluster, 2, ports + 1, *join),
            served(cluster, 3, ports + 2, *join),
            served(cluster, 1, ports, *join),
        ):
            for node in (1, 2, 3):
                until(partial(found_all, cluster, node), f"n{node} to find the others")
                with cluster.client(node) as client:
                    assert client.get("k") == "v"
            status = ("status", "--port", str(cluster.port), "--json")

            def is_settled() -> bool:
                found = json.loads(cluster.command(*status, code=None))
                addresses = {each["peer_port"] for each in found["members"]}
                return not found["attention"] and addresses == {ports, ports + 1, ports + 2}

            until(is_settled, "all to be well, and the document to have the addresses")


def found_all(cluster: Cluster, asked: int) -> bool:
    with cluster.client(asked) as client:
        return int(client.info("ringwise")["members_up"]) == cluster.nodes


def names_in_order_of_joining(cluster: Cluster) -> list[int]:
    with cluster.client(1) as client:
        info = client.info("ringwise")
        nodes = client.execute_command("CLUSTER NODES")
    return [int(str(info[f"member_{each['node_id'][:12]}"]).removeprefix("n")) for each in nodes.values()]


def test_a_node_with_another_peer_port_is_found_though_no_document_can_be_decided(tmp_path: Path) -> None:
    """Of four members the first three to join vote. Two of those are dead, so nothing is decided, and the other two meet."""
    with Cluster(tmp_path, nodes=4) as cluster:
        stays, *dead, moves = names_in_order_of_joining(cluster)
        mover = node_id(cluster, moves)
        epoch = seen(cluster, stays, mover)["epoch"]
        cluster.command("dev", "stop", str(moves))
        cluster.kill(*dead)
        port = free_base(1)
        with served(cluster, moves, port, "--join", f"127.0.0.1:{cluster.ports[stays] + 2000}"):
            until(
                lambda: seen(cluster, stays, mover) == {"epoch": epoch, "state": "alive", "members_up": "2"},
                "the one that stays to have a link to the one that moved",
            )
            assert seen(cluster, moves, mover)["epoch"] == epoch, "nothing was decided"
        log = (tmp_path / "data" / f"n{stays}.log").read_text()
        assert f"link_up peer=n{moves} address=127.0.0.1:{port}" in log


def seen(cluster: Cluster, asked: int, member: str) -> dict[str, str]:
    with cluster.client(asked) as client:
        info = client.info("ringwise")
    return {"epoch": str(info["epoch"]), "state": str(info[f"state_{member}"]), "members_up": str(info["members_up"])}
