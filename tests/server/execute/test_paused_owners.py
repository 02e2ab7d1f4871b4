"""Owners pause while nodes without a copy forward commands to them (R1, R6)."""

from __future__ import annotations

from itertools import pairwise

import pytest
from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.racing import Racing, says

from ringwise.core.peers.messages import BusySlots
from ringwise.core.replication import forward_receiver, forwarding


def wait(cluster, ms):
    end_ms = cluster.now_ms + ms
    cluster.until(lambda: cluster.now_ms >= end_ms)


def pause(cluster, nodes, ms):
    cluster.frozen.update(node.id for node in nodes)
    wait(cluster, ms)
    cluster.frozen.clear()


@pytest.mark.parametrize(
    ("first", "line"),
    [
        ("PING", "SET k v"),
        ("PING", "DEL k"),
        ("PING", "INCR k"),
        ("PING", "RPUSH {k}a v"),
        ("PING", "MULTI; INCR {k}a; INCR {k}b; EXEC"),
        ("PING", "SET k v NX PX 100"),
        ("SET k 1 NX", "GET k"),
        ("SET k 1 NX", "INCR k"),
        ("SET k 1 NX", "SET k v"),
    ],
)
def test_only_one_command_waits_for_a_silent_owner(first, line):
    cluster = Racing(5)
    owner, node = cluster.owners[0], cluster.others[0]
    client = cluster.client(node)
    client(first)
    wait(cluster, 50)
    cluster.frozen.add(owner.id)
    end_ms = cluster.now_ms + 4_000
    while cluster.now_ms < end_ms:
        client(line)
        wait(cluster, 100)
    served = [each.ended for each in client.history if not str(each.reply).startswith("-")]
    assert max(later - earlier for earlier, later in pairwise([*served, end_ms])) < 2_000
    assert sum(each.ended - each.began > 500 for each in client.history) == (line != "GET k")
    cluster.frozen.clear()
    wait(cluster, 50)
    assert node.is_up(owner.id)


def test_no_other_node_has_to_wait_for_it_again():
    cluster = Racing(5)
    cluster.frozen.add(cluster.owners[0].id)
    began_ms = cluster.now_ms
    first, *later = [cluster.client(node)("SET k v") for node in cluster.others * 2]
    assert first.startswith("-UNKNOWN") and later == ["OK"] * 3
    assert cluster.now_ms - began_ms < 1_500


def test_an_owner_that_only_one_node_cannot_reach_stays_up_for_the_others():
    cluster = Racing(5)
    owner, (node, other) = cluster.owners[0], cluster.others
    cluster.client(node).start(says("SET k v"))
    end_ms = cluster.now_ms + 2_000
    while cluster.now_ms < end_ms:
        cluster.links[node.id, owner.id].wire.clear()
        cluster.advance()
        assert other.is_up(owner.id)
    assert not node.is_up(owner.id)


def test_an_owner_whose_probes_were_lost_is_up_again():
    cluster = Racing(5)
    owner, node = cluster.owners[0], cluster.others[0]
    cluster.client(node).start(says("SET k v"))
    pause(cluster, [owner], 2_500)
    assert not node.is_up(owner.id)
    cluster.links[node.id, owner.id].wire.clear()
    wait(cluster, 300)
    assert node.is_up(owner.id)


@pytest.mark.parametrize("paused", [1, 2, 3])
@pytest.mark.parametrize("seed", range(3))
def test_a_short_pause_costs_no_error_and_keeps_the_order_of_a_pipeline(paused, seed):
    cluster = Racing(5, seed)

    def program(key):
        for number in range(0, 60, 10):
            assert (yield f"SET {key} {number}; INCR {key}; INCR {key}") == number + 2
            assert (yield f"GET {key}") == str(number + 2)
            assert (yield f"DEL {key}") == 1
            assert (yield f"SET {key} v") == "OK"

    counting = [says(*["INCR {k}n"] * 20) for _ in range(2)]
    clients = cluster.start([*map(program, ("k", "{k}a", "{k}b", "{k}c")), *counting], cluster.others)
    for _ in range(cluster.rng.randrange(100) if seed else 0):
        cluster.advance()
    pause(cluster, cluster.owners[:paused], 700)
    sums = [each.reply for each in cluster.finish(clients) if each.line == "INCR {k}n"]
    assert sorted(sums) == list(range(1, 41))


def test_no_later_frame_overtakes_one_that_was_refused():
    cluster = Racing(5)
    cluster.frozen.add(cluster.owners[0].id)
    clients = []
    for line in ("SET k 10", "INCR k"):
        clients += cluster.start([says(line)], cluster.others)
        wait(cluster, 350)
    cluster.frozen.clear()
    assert [each.reply for each in cluster.finish(clients)] == ["OK", 11]


@pytest.mark.parametrize("remembered", [0, 10])
def test_an_update_that_is_resent_while_it_runs_counts_once(remembered, monkeypatch):
    monkeypatch.setattr(forward_receiver, "IDS_MAX", remembered)
    cluster = Racing(5)
    cluster.frozen.update(node.id for node in cluster.owners[1:])
    clients = cluster.start([says("INCR k")], cluster.others)
    wait(cluster, 20)
    cluster.owners[0].routing.forward_receiver.paused()
    clients += cluster.start([says("SET {k}a v")], cluster.others)
    pause(cluster, [], 20)
    assert [each.reply for each in cluster.finish(clients)] == [1, "OK"]
    wait(cluster, 100)
    assert cluster.client()("GET k") == "1"


def test_owners_that_misjudge_the_clock_of_the_sender_take_its_write():
    """A slow answer about the time makes all its frames look old."""
    cluster = Racing(5)
    wait(cluster, 50)
    for owner in cluster.owners:
        owner.peers.clocks_ms[cluster.others[0].id] += 1_500
    assert cluster.client(cluster.others[0])("SET k 1; INCR k") == 2


def test_a_write_that_is_always_late_is_refused_in_the_end(monkeypatch):
    monkeypatch.setattr(forwarding, "ROUNDS_MAX", 2)
    cluster = Racing(5)
    owner, node = cluster.owners[0], cluster.others[0]
    (client,) = cluster.start([says("SET k v")], [node])
    for _ in range(2):
        pause(cluster, [owner], 1_100)
        pause(cluster, [node], 10)
    assert cluster.finish([client])[0].reply.startswith("-TOOLATE") and client("GET k") is None


@pytest.mark.parametrize(("line", "left"), [("DEL k", None), ("DEL k; SET k w", "w"), ("DEL k; INCR k", "1")])
def test_a_slow_node_sends_a_refused_delete_again_before_the_next_command(line, left):
    cluster = Racing(5)
    client = cluster.client(cluster.others[0])
    client("SET k 5")
    for node in cluster.nodes:
        node.now.note_delay(delay_ms=2_000)
    client.start(says(line))
    pause(cluster, cluster.owners[1:], 1_500)
    assert cluster.finish([client])[-1].reply in (1, "OK")
    assert client("GET k") == left


def test_a_write_succeeds_although_two_owners_get_it_late():
    cluster = Racing(5)
    clients = cluster.start([says("SET k v", "GET k")], cluster.others)
    pause(cluster, cluster.owners[:2], 700)
    assert [each.reply for each in cluster.finish(clients)] == ["OK", "v"]


@pytest.mark.found_a_bug  # seed 1430099 of --races
def test_a_step_whose_reply_was_missed_in_a_pause_is_not_resent_on_a_new_link():
    """Long steps in its slot would keep it waiting, and the owner recognises no frame of an earlier link."""
    scene = Scene(5, FAST)
    node, told = scene.node("d"), []
    for line in ("drop", "a>d", "ForwardReply"), ("d>", "INCR k"), ("pause", "d"), ("tick", 2_500), ("heal",):
        told += scene.command(*line)
    node.shared.long_steps.receive(scene.links[node.id, scene.ids["a"]], BusySlots([SLOT]))
    for line in ("resume", "d"), ("tick", 20), ("cut", "d"), ("heal",):
        told += scene.command(*line)
    node.forwarding._begin_round(scene.ids["a"], 2)
    assert told + scene.command("tick", 20) + scene.command("b>", "GET k") == ["d< -UNKNOWN", "b< 1"]


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_pipeline_reads_its_own_session_while_nodes_pause(nodes):
    cluster = Racing(nodes)
    lines = [[f"SET s{client}:{at} v EX 60; GET s{client}:{at}" for at in range(12)] for client in range(nodes)]
    clients = cluster.start(says(*each) for each in lines)
    while cluster.busy:
        cluster.frozen = {node.id for node in cluster.rng.sample(cluster.nodes, 2)}
        for _ in range(cluster.rng.randrange(20)):
            cluster.advance()
    assert {each.reply for each in cluster.finish(clients)} == {"v"}
