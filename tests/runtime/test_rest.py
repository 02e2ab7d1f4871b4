"""A node without work ticks seldom, and one with work does not rest."""

import asyncio
from math import inf
from types import SimpleNamespace

import pytest
import uvloop
from tests.runtime.helpers import until
from tests.server.racing import Racing, says

from ringwise.core.budget import Budget
from ringwise.runtime import turn as turns
from ringwise.runtime.rest import AWAKE_MS, REST_MS, Rest
from ringwise.runtime.turn import Turn, elapsed_ms


def rested():
    cluster = Racing()
    cluster.client()("SET k v")
    rest = Rest(cluster.nodes[0])
    cluster.until(lambda: rest.after_tick() > cluster.nodes[0].now.now_ms + 20)
    return cluster, cluster.nodes[0], rest


def test_an_idle_node_rests_until_its_next_timer_at_most():
    _, node, rest = rested()
    assert rest.after_tick() <= node.now.now_ms + REST_MS
    node.after(15, lambda: None)
    assert rest.after_input() == rest.after_tick() == node.now.now_ms + 15


@pytest.mark.parametrize("at", [0, 1])
def test_a_write_through_any_node_ends_the_rest_for_a_while(at):
    cluster, node, rest = rested()
    cluster.client(cluster.nodes[at])("INCR n")
    cluster.run()
    began_ms = node.now.now_ms
    assert not rest.after_input()
    cluster.until(rest.after_tick)
    assert node.now.now_ms >= began_ms + AWAKE_MS


def test_a_node_that_waits_for_silent_peers_does_not_rest():
    cluster, node, rest = rested()
    cluster.frozen.update(each.id for each in cluster.nodes[1:])
    client, rests = cluster.client(node).start(says("GET k")), []
    cluster.until(lambda: node.peers.has_pending(node.peers.last_id))
    cluster.until(lambda: rests.append(rest.after_tick()) or client not in cluster.busy)
    assert rests and not any(rests)


def test_a_node_that_has_been_slow_or_has_sliced_work_does_not_rest():
    cluster, node, rest = rested()
    node.now.tick(2000)
    assert not rest.after_tick()
    cluster, node, rest = rested()
    node.slices.run(lambda: None, lambda: None)
    assert not rest.after_input()
    cluster.until(rest.after_tick)


@pytest.mark.parametrize("cause", ["input", "thread", "long turn"])
def test_the_ticks_of_a_resting_node_come_again_when_it_has_work(cause, monkeypatch):
    monkeypatch.setattr(turns, "WORK_MS", inf)

    async def scenario():
        ticks, failures, far_ms = [], [], elapsed_ms() + 3_600_000
        rest = SimpleNamespace(after_tick=lambda: far_ms, after_input=lambda: far_ms)
        node = SimpleNamespace(begin=lambda *_: None, end_turn=lambda: None, tick=ticks.append)
        store = SimpleNamespace(budget=Budget(), pressure=0.0, has_large_records=False, background=lambda _: False)
        turn = Turn(asyncio.get_running_loop(), node, store, lambda: None, failures.append, rest)
        turn.start()
        await until(lambda: ticks)
        turn.enter()
        await asyncio.sleep(3 * turns.TICK_S)
        assert len(ticks) == 1
        if cause == "thread":
            turn.enter_result()
        else:
            rest.after_input = lambda: 0.0
            turn.enter()
        if cause == "long turn":
            monkeypatch.setattr(turns, "elapsed_ms", lambda: elapsed_ms() + 500)
        await until(lambda: len(ticks) > 1)
        assert cause != "long turn" or ticks[1] > 400, "B3: the node has to learn that it was slow"
        turn.stop()
        assert not failures

    uvloop.run(scenario())
