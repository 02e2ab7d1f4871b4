"""Healing in the simulator (T10): the cluster needs no operator, and a fault in its conditions is found."""

import pytest
from sim.healing import KINDS, run_healing
from tests.running.seeds import find_seed
from tests.sim.planted import violates

from ringwise.core.rebalancing import healing

pytestmark = pytest.mark.long


@pytest.mark.parametrize("kind", KINDS)
def test_the_cluster_heals_and_loses_nothing(kind):
    assert run_healing(len(KINDS) + KINDS.index(kind)).violations == []


def two_machines_are_given_up(patch):
    for name in ("_check_one_machine", "_is_quorum", "needs_recovery"):
        patch.setattr(healing, name, lambda *_: None)


def the_time_of_a_pause_counts(patch):
    patch.setattr("ringwise.core.rebalancing.healer.COUNTED_MS_MAX", float("inf"))


@pytest.mark.parametrize(
    ("plant", "kind", "check"),
    [
        (two_machines_are_given_up, "split", "given up"),
        (the_time_of_a_pause_counts, "stopped", "given up"),
    ],
)
def test_a_planted_fault_is_found(plant, kind, check, monkeypatch):
    plant(monkeypatch)
    seeds = range(KINDS.index(kind), 120, len(KINDS))
    assert find_seed(lambda seed: violates(run_healing(seed), check), seeds) is not None


@pytest.mark.long
@pytest.mark.found_a_bug
def test_a_tombstone_that_a_repair_has_brought_back_is_collected_after_the_next_one():
    assert not run_healing(20061).violations
