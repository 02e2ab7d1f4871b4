"""Copies of disks in the simulator (T9): the rule keeps them out, and without it they do harm."""

import random
from dataclasses import replace

import pytest
from sim.copies import KINDS, run_copies
from sim.mixed_workload import send_anywhere
from sim.scenario import Scenario
from sim.simulator import Simulation
from sim.small_ring import small_ring
from tests.running.seeds import find_seed
from tests.sim.planted import violates

from ringwise.core.peers.copy_guard import CopyGuard
from ringwise.storage import disk_mark_file


def seeds_of(kind):
    return range(KINDS.index(kind), 80, len(KINDS))


@pytest.mark.parametrize("kind", KINDS)
def test_a_copy_harms_nobody(kind):
    assert run_copies(seeds_of(kind)[1]).violations == []


@pytest.mark.parametrize(("kind", "check"), [("staging", "lost"), ("clone", "address"), ("restored", "returned")])
def test_without_the_rule_a_copy_does_harm(kind, check, monkeypatch):
    monkeypatch.setattr(CopyGuard, "start", lambda *_: None)
    assert find_seed(lambda seed: violates(run_copies(seed), check), seeds_of(kind)) is not None


def test_a_mark_that_is_told_but_not_saved_is_found_as_a_false_alarm(monkeypatch):
    monkeypatch.setattr(disk_mark_file.DiskMarkFile, "save", lambda *_: None)
    assert find_seed(lambda seed: violates(run_copies(seed), "false alarm"), seeds_of("moved")) is not None


@pytest.mark.parametrize("mode", ["off", "periodic", "batch"])
def test_no_power_cut_raises_an_alarm_in_any_sync_mode(mode):
    """The power fails at all nodes or at one, and also in the middle of a save of the disk marks."""
    rng = random.Random(1)
    with small_ring():
        simulation = Simulation(1, Scenario(witnessed=False, timer_gap_ms=50.0), rng)
        cluster, scheduler = simulation.cluster, simulation.cluster.scheduler
        for machine in cluster.machines:
            machine._store_config = replace(machine._store_config, sync_mode=mode)
        simulation.form()
        for number in range(12):
            rng.choice(cluster.machines).disk.crash_at_overwrite = rng.randint(1, 4)
            send_anywhere(cluster, rng, b"0:string:%d" % number, "SET value", "quorum")
            scheduler.run(scheduler.now_ms + rng.choice((5, 20, 100, 1_000)))
            for machine in rng.sample(cluster.machines, rng.choice((1, 3))):
                machine.crash(power=True)
            for machine in cluster.machines:
                machine.start()
        for machine in cluster.machines:
            machine.disk.crash_at_overwrite = 0
        assert scheduler.run_until(
            lambda: sum(a.is_up(b.id) for a in cluster.nodes for b in cluster.nodes) == 9, 20_000
        )
    assert not cluster.violations and not [each for node in cluster.nodes for each in node.conditions.all()]
    assert all(len(node.membership.disk_marks.lineage.runs) > 1 for node in cluster.nodes)
