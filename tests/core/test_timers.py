"""The queue of deadlines, and what the timers of a node cost while nothing is due."""

import sys
from math import inf

import pytest
from sim.forgotten_timers import forgotten_timers
from tests.core.nodes import Heard
from tests.core.transcript import Scene
from tests.server.racing import Client

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import QUORUM
from ringwise.core.timers import SOON, Deadlines, Signal, Timers
from ringwise.core.turn_clock import TurnClock
from ringwise.server.connection.clients import Clients


def run_at(timers, now_ms):
    timers.now.begin(now_ms, now_ms)
    timers.run()


def test_a_timer_runs_once_at_the_earliest_of_its_deadlines():
    timers, runs = Timers(TurnClock()), []
    timer = timers.add(lambda: runs.append(timers.now.now_ms) or inf)
    run_at(timers, 1)
    for due_ms in 50, 20, 30:
        timer.at(due_ms)
    assert timers.due_ms == 20
    for now_ms in 19, 20, 30, 50:
        run_at(timers, now_ms)
    assert runs == [1, 20] and timers.due_ms == inf


def test_a_run_ends_although_its_timers_wake_themselves_and_each_other():
    timers, signal, runs = Timers(TurnClock()), Signal(), []

    def again():
        runs.append("once")
        timers.after(0, again)

    timers.add(lambda: runs.append("first") or signal.notify() or SOON, signal)
    timers.add(lambda: runs.append("second") or inf, signal)
    timers.after(0, again)
    run_at(timers, 1)
    run_at(timers, 1)
    assert runs == ["first", "second", "once"] * 2


def test_only_the_requests_that_are_due_are_checked_until_all_are_woken():
    timers, table, checked = Timers(TurnClock()), {"answered": 15, "late": 200, "early": 100}, []
    timers.watch(table, 10, lambda due_ms: checked.append(due_ms) or due_ms)
    del table["answered"]
    for now_ms in 10, 50, 100:
        run_at(timers, now_ms)
    assert checked == [200, 100, 100]
    del table["early"]
    timers.wake_all()
    run_at(timers, 110)
    assert checked[3:] == [200] and timers.due_ms == 200


def test_overlapping_requests_that_are_answered_cause_no_more_runs_in_the_long_term():
    timers, table, runs = Timers(TurnClock()), {}, 0
    deadlines = timers.watch(table, 1_000, lambda began_ms: began_ms + 1_000)
    for now_ms in range(10, 60_000, 10):
        timers.now.begin(now_ms, now_ms)
        table.pop(now_ms - 20, None)
        table[now_ms] = now_ms
        deadlines.note_new()
        if timers.due_ms <= now_ms:
            runs += 1
            timers.run()
    assert runs < 2 * 60


def calm_scene():
    scene = Scene(3, NodeConfig(repair_interval_ms=0))
    scene.command("tick", 6_000)
    return scene


def test_a_forgotten_wake_up_is_found(monkeypatch):
    scene = calm_scene()
    assert forgotten_timers(scene.node("a")) == []
    monkeypatch.setattr(Deadlines, "note_new", lambda _self: None)
    scene.command("hold", "a>*")
    scene.command("a>", "GET k")
    assert forgotten_timers(scene.node("a")) == ["ReadQuorum._check"]


def test_locks_at_a_steady_rate_do_not_keep_the_timers_running():
    scene, runs = calm_scene(), []
    node = scene.node("b")
    node.run_timers = lambda run=node.run_timers: runs.append(run())
    for n in range(100):
        assert scene.command("a>", f"SET k{n} v NX") + scene.command("tick", 20) == ["a< OK"]
    assert len(runs) < 70


def lines_run_by_timers(scene, ms):
    lines = 0

    def trace(_frame, _event, _argument):
        nonlocal lines
        lines += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        scene.command("tick", ms)
    finally:
        sys.settrace(before)
    return lines


def hold_keys(scene, count):
    scene.command("drop", "a>*", "Write")
    for n in range(count):
        scene.node("a").update(b"key%d" % n, "append", (b"x", 100), QUORUM, Heard(), 0)
    scene.run()
    assert len(scene.node("a").replication.granter.names) == count


def block_clients(scene, count):
    clients = Clients()
    for n in range(count):
        Client(scene, scene.node("a"), clients).start(line for line in [f"BLPOP key{n} 0"])
    scene.command("tick", 3_000)
    assert len(scene.node("a").waiters._places) == count


def make_buckets(scene, count):
    scene.command(
        "a>", "CONFIG SET notify-keyspace-events KEA;", ";".join(f"RW.BUCKET CREATE b{n}" for n in range(count))
    )
    scene.command("tick", 20_000)
    assert scene.node("a").buckets.find(f"b{count - 1}")


@pytest.mark.parametrize(
    ("prepare", "many", "ms"), [(hold_keys, 100, 200), (block_clients, 100, 2_000), (make_buckets, 20, 2_000)]
)
def test_timers_cost_no_more_for_what_has_nothing_due(prepare, many, ms):
    costs = []
    for count in 2, many:
        scene = calm_scene()
        for store in scene.stores:
            store.due = lambda _question, then: then([], 0, 1 << 60)  # this store would search all records
        prepare(scene, count)
        costs.append(lines_run_by_timers(scene, ms))
    assert costs[1] < 1.1 * costs[0]
