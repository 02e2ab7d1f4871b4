"""Commands on collections whose pages are damaged (S4), or on a slow disk (B4)."""

import random
import traceback

import pytest
from sim.engine import ModelEngine
from sim.nemesis import Nemesis
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from tests.sim.day import Day

from ringwise.core import slices
from ringwise.core.data.keys import is_page
from ringwise.core.local.lost_range import LostRange
from ringwise.server.scripting.lua.interpreter import Interpreter

FIELDS = [f"f{number}" for number in range(60)]
SCRIPT = "redis.call('INCR', KEYS[2]) redis.pcall('HINCRBY', KEYS[1], 'f7', 1) return redis.call('GET', KEYS[2])"
SUM = "local sum = 0 for n = 0, 59 do sum = sum + redis.call('HGET', KEYS[1], 'f' .. n) end return sum"
# The command, its reply, and then the value of f7.
COMMANDS = {
    "member": (("HGET", "{h}", "f7"), b"1", b"1"),
    "all": (("HVALS", "{h}"), [b"1"] * 60, b"1"),
    "step": (("RW.AT", "all", "HINCRBY", "{h}", "f7", 1), 2, b"2"),
    "script": (("EVAL", SCRIPT, 2, "{h}", "{h}count"), b"1", b"2"),
    "long script": (("EVAL", SUM, 1, "{h}"), 60, b"1"),
}


@pytest.fixture
def day():
    with small_ring(), small_trees(20):
        day = Day(cache_bytes=64 << 20)
        day.call(day.machines[0], "RW.AT", "all", "HSET", "{h}", *[part for name in FIELDS for part in (name, 1)])
        for machine in day.machines:
            day.ask(machine, lambda then, store=machine.node.store: store.checkpoint(lambda: None, then))
        day.wait(500)
        for machine in day.machines:
            cache = machine.node.store._engine.pages.cache
            for key in machine.medium.records:
                cache.remove(key)
        yield day


@pytest.mark.parametrize(("name", "victim"), [*((name, 0) for name in COMMANDS), ("step", 1), ("script", 1)])
def test_a_command_gets_its_reply_and_the_node_its_record(day, name, victim):
    machine, (words, reply, value) = day.machines[victim], COMMANDS[name]
    for key in filter(is_page, machine.medium.sorted_keys()):
        machine.medium.damage(key)
    assert day.call(day.machines[0], *words) == reply
    day.wait(1_000)
    assert machine.node.shared.loader.damaged == 1
    day.cut_off(machine)
    assert day.call(machine, "RW.AT", "one", "HMGET", "{h}", *FIELDS) == [b"1"] * 7 + [value] + [b"1"] * 52


@pytest.mark.parametrize("name", COMMANDS)
def test_no_event_loop_reads_a_page_from_a_slow_disk(day, name, monkeypatch):
    get_many, run, on_loop, runs = ModelEngine.get_many, Interpreter.run, [], []

    def read(engine, keys):
        in_worker = any(
            frame.f_globals["__name__"] == "sim.worker" and frame.f_code.co_name == "_run"
            for frame, _ in traceback.walk_stack(None)
        )
        on_loop.append(not (in_worker or slices.is_in_slices()))
        return get_many(engine, keys)

    monkeypatch.setattr(ModelEngine, "get_now", lambda *_: None)
    monkeypatch.setattr(ModelEngine, "get_many", read)
    monkeypatch.setattr(Interpreter, "run", lambda *given: runs.append(1) or run(*given))
    words, reply, value = COMMANDS[name]
    assert day.call(day.machines[0], *words) == reply
    assert day.call(day.machines[1], "RW.AT", "all", "HGET", "{h}", "f7") == value
    assert on_loop and not any(on_loop) and len(runs) < 16


def test_pages_that_a_salvage_has_removed_come_back_unasked(day):
    machine = day.machines[0]
    pages = list(filter(is_page, machine.medium.sorted_keys()))
    machine.medium.bad_blocks.append(LostRange(pages[3], pages[6]))
    day.ask(machine, lambda then: machine.node.store.checkpoint(lambda: None, then))
    day.until(lambda: machine.node.shared.loader.damaged == 2)
    day.wait(1_000)
    day.cut_off(machine)
    assert day.call(machine, "RW.AT", "one", "HVALS", "{h}") == [b"1"] * 60


@pytest.mark.parametrize("seed", [1, 2])
def test_no_increment_is_lost_amid_damage_and_crashes(day, seed):
    rng, least, most = random.Random(seed), 60, 60
    nemesis = Nemesis(day.cluster, rng, False, ("damaged pages", "damaged pages", "crash"))
    nemesis.plan(day.scheduler.now_ms, day.scheduler.now_ms + 10_000, faults_max=12, faults_min=12)
    nemesis.begin(nemesis.damage_pages())
    day.wait(600)
    for field in FIELDS * 2:
        day.wait(100)
        if running := [each for each in day.machines if each.node]:
            reply = day.call(rng.choice(running), "HINCRBY", "{h}", field, 1)
            least, most = least + isinstance(reply, int), most + 1
    nemesis.mend()
    day.wait(5_000)
    sums = {sum(map(int, day.call(each, "HVALS", "{h}"))) for each in day.machines}
    assert b"{h}" in day.cluster.history.damaged and 80 < least <= min(sums) <= max(sums) <= most
