"""Histories with several processes on each host pass, and fail if two processes of one machine count as two (R2)."""

from functools import partial

import pytest
from sim.jobs import run_jobs
from sim.scenario import Scenario
from sim.simulator import run
from sim.small_ring import small_ring
from tests.running.seeds import find_seed
from tests.sim.planted import violates

from ringwise.core.cluster.machines import Machine
from ringwise.core.handoff import failure_domains

CUT_OFF = Scenario(nodes=9, processes=3, hints=True, duration_ms=20_000, faults=("cut host",))


def run_writes(seed):
    with small_ring():
        return run(seed, CUT_OFF)


@pytest.mark.long
@pytest.mark.parametrize(("history", "check"), [(run_writes, "copies"), (partial(run_jobs, machines=True), "given")])
def test_a_machine_that_is_its_own_quorum_is_found(history, check, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(failure_domains, "machine_of", lambda member: Machine("", "", member.name))
        seed = find_seed(lambda seed: violates(history(seed), check), range(1, 10))
    assert seed, "no seed finds it"
    assert not history(seed).violations, "the seed fails without the fault, too"


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("history", [run, run_jobs])
def test_a_history_on_machines_passes(history, seed):
    report = history(seed, machines=True)
    assert not report.violations, str(report)
