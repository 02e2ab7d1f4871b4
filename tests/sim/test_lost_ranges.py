"""A node loses a range of rows with a damaged block, and gets it from the other owners (S4)."""

import random
from dataclasses import replace

import pytest
from sim.nemesis import Nemesis
from sim.scenario import Scenario
from sim.simulator import Simulation
from sim.small_ring import SMALL, small_ring
from tests.sim.day import KEYS, Day

from ringwise.core.data.keys import key_of, split_storage_key
from ringwise.core.local.lost_range import LostRange
from ringwise.core.repair.refill import _RangeRefill
from ringwise.storage.integrity.salvage import ALL_SUMMARIES

ALL_RECORDS = LostRange(b"\0\0", SMALL.to_bytes(2))


@pytest.fixture(autouse=True)
def _small_ring():
    with small_ring():
        yield


def flush(day, machine):
    return day.ask(machine, lambda then: machine.node.store.checkpoint(lambda: None, then))


def restart(day, machine):
    machine.crash(power=False)
    machine.start()
    day.until(lambda: machine.node, 1)


def damage(day, machine, block=ALL_RECORDS, restarts=True):
    """Returns the records of keys that the disk had."""
    flush(day, machine)
    before = stored(machine)
    machine.medium.bad_blocks.append(block)
    if restarts:
        restart(day, machine)
    flush(day, machine)
    day.until(lambda: not machine.medium.bad_blocks, 1)
    return before


def stored(machine):
    return {key: record for key, record in machine.medium.records.items() if key[2:4] != b"\xff\xff"}


def heal(day, machine):
    day.until(lambda: not (machine.medium.lost or any(machine.node.store.backlog.unknown)))
    day.until(lambda: machine.node.services.readiness.why_no_quorum() is None)


@pytest.mark.parametrize("restarts", [False, True], ids=["cached", "restarted"])
@pytest.mark.parametrize(("nodes", "datacenters"), [(3, 1), (5, 1), (6, 2)])
def test_a_range_is_refilled_though_nobody_reads(nodes, datacenters, restarts):
    day = Day(nodes, datacenters=datacenters)
    victim = day.machines[2]
    before = damage(day, victim, restarts=restarts)
    heal(day, victim)
    assert before and stored(victim) == before
    assert day.call(victim, "DBSIZE") == len(KEYS)


def values_after_a_loss_while_the_other_copy_is_away():
    day = Day()
    first, second, victim = day.machines
    day.lose(second)
    day.write(first, "new")
    assert day.call(first, "SET", "lock", "held", "NX") == b"OK"
    day.lose(first)
    second.start()
    damage(day, victim)
    day.wait(5_000)
    return day, {each for each in day.values(victim) if not isinstance(each, Exception)}


def test_a_node_waits_for_the_owner_that_has_the_only_other_copy():
    day, values = values_after_a_loss_while_the_other_copy_is_away()
    first, second, victim = day.machines
    assert not values and isinstance(day.call(second, "SET", "lock", "taken", "NX"), Exception)
    assert "needs the other owners" in victim.node.services.readiness.why_not()
    first.start()
    heal(day, victim)
    day.lose(first)
    assert set(day.values(victim)) == {b"new"} and day.call(second, "SET", "lock", "taken", "NX") is None


def test_a_planted_fault_that_does_not_wait_brings_old_values_back(monkeypatch):
    monkeypatch.setattr(_RangeRefill, "is_done", True)
    assert values_after_a_loss_while_the_other_copy_is_away()[1] == {b"old"}


def test_the_search_for_surplus_copies_waits_for_the_refill():
    day = Day(5)
    away, victim = day.machines[1:3]
    day.lose(away)
    damage(day, victim)
    day.wait(30_000)
    away.start()
    heal(day, victim)
    day.until(lambda: victim.node.maintenance.surplus_copies.is_quiescent)
    assert [each.name for each in victim.node.conditions.all()] == ["records_damaged"]


def test_crashes_amid_the_refill_lose_nothing():
    day = Day()
    victim, crashes = day.machines[2], 0
    before = damage(day, victim)
    while victim.medium.lost:
        crashes += 1
        day.wait(25 * crashes)
        restart(day, victim)
    assert crashes > 3 and stored(victim) == before


def test_a_range_costs_one_new_incarnation():
    day = Day()
    victim = day.machines[2]
    damage(day, victim)
    heal(day, victim)
    assert victim.node.shared.loader.damaged == 1


@pytest.mark.parametrize("restarts", [False, True], ids=["cached", "restarted"])
def test_the_only_copy_is_never_called_absent(restarts):
    day = Day(1)
    (alone,) = day.machines
    damage(day, alone, restarts=restarts)
    day.wait(2_000)
    assert flush(day, alone) is None
    restart(day, alone)
    assert all(isinstance(each, Exception) if restarts else each == b"old" for each in day.values(alone))
    day.until(lambda: "has lost records" in (alone.node.services.readiness.why_no_quorum() or ""))


def test_summaries_are_made_again_without_other_owners():
    day = Day(1)
    (alone,) = day.machines
    damage(day, alone, ALL_SUMMARIES, restarts=False)
    heal(day, alone)
    flush(day, alone)
    restart(day, alone)
    assert not any(alone.node.store.backlog.unknown) and day.call(alone, "DBSIZE") == len(KEYS)


@pytest.mark.parametrize("restarts", [False, True], ids=["cached", "restarted"])
def test_promises_on_steps_outlast_the_loss_of_their_rows(restarts):
    day = Day(cache_bytes=1)
    victim = day.machines[2]
    script = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
    assert day.call(victim, "EVAL", script, 2, "{g}a", "{g}b") == 1
    promised = max(group.promised for group in victim.node.steps.acceptor.groups.values())
    damage(day, victim, restarts=restarts)
    heal(day, victim)
    restart(day, victim)
    day.until(lambda: victim.node.steps.acceptor.is_loaded and victim.node.hints.ready)
    assert victim.node.steps.acceptor._floor >= promised
    heal(day, victim)
    assert day.call(victim, "EVAL", script, 2, "{g}a", "{g}b") == 2


def test_a_node_whose_flushes_fail_is_unready_while_it_refuses_writes():
    day = Day(memtable_bytes=20_000)
    victim = day.machines[2]
    engine, readiness = victim.node.store._engine, victim.node.services.readiness
    victim.node.store._reporter._conditions = victim.node.conditions  # as in a real process
    engine.fail_flushes = True
    day.call(victim, "SET", "key", "value")
    assert "no space" in str(flush(day, victim))
    assert any(isinstance(day.call(victim, "SET", key, "x" * 5_000), Exception) for key in KEYS)
    day.wait(100)
    assert "refuses writes" in readiness.why_not() and "refuses writes" in readiness.why_no_quorum()
    engine.fail_flushes = False
    day.until(lambda: not victim.node.conditions.all())
    assert readiness.why_not() is None and day.call(victim, "SET", "key", "value") == b"OK"


@pytest.mark.parametrize("seed", [2, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 12))])
def test_histories_with_damaged_blocks(seed, monkeypatch):
    rng, blocks = random.Random(seed), []

    def damage_a_block(nemesis):
        medium, first = nemesis.losing.medium, rng.randrange(SMALL // 2)
        blocks.append(LostRange(first.to_bytes(2), (first + SMALL // 4).to_bytes(2)))
        medium.bad_blocks.append(blocks[-1])
        nemesis._history.damaged.update(
            key_of(split_storage_key(key)[1]) for key in filter(blocks[-1].covers, medium.records)
        )

    def plan(nemesis, *times_ms, plan=Nemesis.plan):
        plan(nemesis, *times_ms)
        for _ in range(3):
            simulation.cluster.scheduler.at(rng.uniform(*times_ms), damage_a_block, nemesis)

    monkeypatch.setattr(Nemesis, "plan", plan)
    faults = "damage", "crash", "partition"
    scenario = replace(
        Scenario.draw(seed, rng), faults=faults, memtable_bytes=20_000, duration_ms=25_000, rough_start=False
    )
    simulation = Simulation(seed, scenario, rng)
    simulation.run()
    assert blocks and not simulation.violations
    assert not any(machine.medium.lost for machine in simulation.cluster.members)
