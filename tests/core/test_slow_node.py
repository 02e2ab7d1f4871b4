"""A busy machine makes a node slower, not wrong (B3)."""

import pytest
from tests.core.nodes import Cluster, Heard
from tests.server.racing import Racing, says

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import LINEARIZABLE, QUORUM
from ringwise.core.turn_clock import DELAY_MS_USUAL, SLOWNESS_MAX, TurnClock

OPERATIONS = {
    "write": lambda node, heard, key, index: node.put(key, b"x", QUORUM, heard, index),
    "read": lambda node, heard, key, index: node.get(key, QUORUM, heard, index),
    "update": lambda node, heard, key, index: node.update(key, "append", (b"x", 100), QUORUM, heard, index),
    "linearizable": lambda node, heard, key, index: node.put(key, b"x", LINEARIZABLE, heard, index),
}


def pass_without_frames(cluster, ms, delay_ms):
    cluster.now_ms += ms
    cluster.wall_ms += ms
    for node in cluster.nodes:
        cluster.begin(node)
        node.run_timers(delay_ms)
        cluster.step(node)


def begin(name):
    cluster, heard = Cluster(), Heard()
    for index in range(12):
        OPERATIONS[name](cluster.nodes[index % 3], heard, b"key%d" % index, index)
    for node in cluster.nodes:
        cluster.step(node)
    return cluster, heard


def failures(heard):
    return [error for kind, error in heard.outcomes.values() if kind == "failed"]


@pytest.mark.parametrize("name", OPERATIONS)
def test_nodes_that_stood_still_fail_no_request(name):
    cluster, heard = begin(name)
    pass_without_frames(cluster, 1_900, delay_ms=1_890)
    assert all(node.is_up(other.id) for node in cluster.nodes for other in cluster.nodes)
    cluster.run()
    for _ in range(50):
        cluster.pass_time(10)
    assert len(heard.outcomes) == 12 and not failures(heard)


def test_after_a_very_long_pause_a_node_reads_before_it_takes_its_peers_for_down():
    cluster, _ = begin("write")
    pass_without_frames(cluster, 15_000, delay_ms=14_990)
    assert all(node.is_up(other.id) for node in cluster.nodes for other in cluster.nodes)
    for _ in range(30):
        pass_without_frames(cluster, 10, delay_ms=0)
    assert not all(node.is_up(other.id) for node in cluster.nodes for other in cluster.nodes)


@pytest.mark.parametrize("name", OPERATIONS)
def test_a_node_that_runs_on_time_waits_no_longer_for_silent_peers(name):
    cluster, heard = begin(name)
    for _ in range(65):
        pass_without_frames(cluster, 20, delay_ms=10)
    assert len(failures(heard)) == 12


def test_an_update_ends_although_each_round_trip_takes_longer_than_a_request_timeout():
    cluster, heard = begin("update")
    for _ in range(14):
        pass_without_frames(cluster, 700, delay_ms=690)
        cluster.deliver()
    assert len(heard.outcomes) == 12 and not failures(heard)


def test_a_del_waits_for_slow_owners_although_the_node_that_forwards_it_runs_on_time():
    cluster = Racing(5)
    first, *others = (cluster.by_id[each] for each in cluster.nodes[0].topology.serving[slot_of(b"k")])
    client = cluster.client(next(each for each in cluster.nodes if each not in (first, *others)))
    assert client("SET k v") == "OK"
    first.now.slowness, cluster.frozen, end_ms = SLOWNESS_MAX, {each.id for each in others}, cluster.now_ms + 2_000
    client.start(says("DEL k"))
    cluster.until(lambda: cluster.now_ms >= end_ms)
    cluster.frozen = set()
    assert cluster.finish([client])[-1].reply == 1


@pytest.mark.parametrize("name", OPERATIONS)
@pytest.mark.parametrize("silent_ms", [3_000, 6_500], ids=["it answers", "it hangs"])
def test_an_owner_that_is_at_long_work_and_slow_gets_the_time_that_it_allows_itself(name, silent_ms):
    cluster, heard = Cluster(), Heard()
    node, *owners = cluster.nodes
    OPERATIONS[name](node, heard, b"k", 0)
    cluster.step(node)
    for owner in owners:
        owner.now.slowness = 5.0
        end_work = owner.shared.long_steps.keep_busy(slot_of(b"another key"))
        owner.shared.long_steps._announce()
        end_work()
        cluster.step(owner)
        cluster.carry(cluster.links[owner.id, node.id])
    for _ in range(silent_ms // 20):
        pass_without_frames(cluster, 20, delay_ms=0)
    assert bool(failures(heard)) == (silent_ms > 5_000)
    cluster.run()
    cluster.pass_time(10)
    assert len(heard.outcomes) == 1 and bool(failures(heard)) == (silent_ms > 5_000)


def test_slowness_has_a_limit_and_fades():
    now = TurnClock()

    def tick(now_ms, delay_ms):
        now.begin(now_ms, now_ms)
        now.note_delay(delay_ms)
        return now.slowness

    assert tick(100, DELAY_MS_USUAL) == 1
    assert tick(60_000, 59_000) == SLOWNESS_MAX
    assert tick(65_000, 0) > 9.9, "the time of a long turn may show only in the tick after the late one"
    fading = [tick(now_ms, 0) for now_ms in range(65_010, 95_000, 10)]
    assert fading[297] == pytest.approx((1 + SLOWNESS_MAX) / 2) and fading[-1] < 1.01


@pytest.mark.parametrize("is_idle", [True, False])
def test_a_slow_node_runs_its_timers_often_only_while_it_waits_for_answers(is_idle):
    cluster = Cluster()
    node, runs = cluster.nodes[0], 0
    while not node.hints.ready:
        cluster.pass_time(10)
    if not is_idle:
        node.put(b"k", b"x", QUORUM, Heard(), 0)
    pass_without_frames(cluster, 3_000, delay_ms=2_990)
    for _ in range(300):
        cluster.now_ms += 10
        cluster.wall_ms += 10
        cluster.begin(node)
        if node.timers.due_ms <= cluster.now_ms:
            node.run_timers()
            runs += 1
        node.end_turn()
    assert runs < 100 if is_idle else runs > 280
    assert node.now.slowness == pytest.approx((1 + SLOWNESS_MAX) / 2, rel=0.03), "it fades as fast in its sleep"
