"""Planted faults in the moves of slots (T4): histories in which members join, leave and die find each of them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest
from sim.network import Quality
from sim.scenario import Scenario
from tests.sim.move_faults import (
    earlier_owner_counts_alone,
    in_long_steps,
    new_owner_counts_alone,
    read_before_it_is_copied,
)
from tests.sim.planted import Fault, Patch, expect_caught, planting_test, run_short
from tests.sim.scenarios import NETWORK, WRITES

from ringwise.core import topology_requests
from ringwise.core.cluster.regrouping import regroup

READS_AND_WRITES = replace(WRITES, kinds=(("set", 1), ("inspect", 1)), levels=(("strong", 1),), keys=100, stampede=0.0)
MOVES = replace(NETWORK, spares=2, faults=("partition", "one way", "loss", "crash"), mix=READS_AND_WRITES)
# Copying takes some time.
FAR = replace(MOVES, network=Quality(50.0, 50.0))
# Writes and new documents often miss a node, or reach it late.
SLOW_MOVES = replace(
    MOVES,
    spares=1,
    network=Quality(1.0, 50.0),
    faults=("loss", "skew"),
    mix=replace(READS_AND_WRITES, kinds=(("set", 1),)),
)


STRONG = {"votes", "moved", "stale", "lost", "backwards", "shadowed", "blind"}
FAULTS: list[Fault] = [
    (new_owner_counts_alone, SLOW_MOVES, STRONG),
    (earlier_owner_counts_alone, SLOW_MOVES, STRONG),
    (read_before_it_is_copied, FAR, STRONG),
]


@pytest.mark.parametrize(("fault", "scenario", "checks"), FAULTS, ids=[fault.__name__ for fault, *_ in FAULTS])
@pytest.mark.long
def test_a_deliberate_fault_is_caught(
    fault: Callable[[Patch], None], scenario: Scenario, checks: set[str], monkeypatch: Patch
) -> None:
    expect_caught(fault, scenario, checks, monkeypatch)


@pytest.mark.parametrize("scenario", [SLOW_MOVES, FAR], ids=["slow", "far"])
@pytest.mark.long
def test_the_scenarios_have_no_violation_without_the_faults(scenario: Scenario, monkeypatch: Patch) -> None:
    in_long_steps(monkeypatch)
    assert run_short(1, scenario).violations == []


@pytest.mark.long
def test_a_cluster_regroups_amid_faults_and_other_changes(monkeypatch: Patch) -> None:
    """Some histories draw no regrouping, or never have all members up."""
    planned = []
    monkeypatch.setattr(topology_requests, "regroup", lambda document: planned.append(regroup(document)) or planned[-1])
    for seed in range(1, 20):
        assert run_short(seed, replace(MOVES, nodes=8, spares=1)).violations == []
        if planned:
            return
    pytest.fail("no history has regrouped")


test_a_fault_can_be_planted = planting_test(FAULTS)
