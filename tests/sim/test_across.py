"""Histories of steps across groups pass, and find a step that is not whole when a rule of R17 is taken out."""

import pytest
from sim.mixed import run_across, run_races
from tests.running.seeds import find_seed
from tests.sim.planted import violates

from ringwise.core.transactions import coordinator, recovery
from ringwise.server.execute.shapes import PlanFunction


@pytest.mark.parametrize("seed", [1, *(pytest.param(each, marks=pytest.mark.long) for each in range(2, 10))])
def test_a_history_passes(seed):
    assert run_across(seed).violations == []


@pytest.mark.long
@pytest.mark.parametrize(("module", "commits"), [(recovery, False), (coordinator, True)])
def test_a_decision_that_is_not_agreed_is_found(module, commits, monkeypatch):
    monkeypatch.setattr(module, "decide", lambda _run, _bucket, _key, **_: commits)
    assert find_seed(lambda seed: run_across(seed).violations, range(1, 60))


@pytest.mark.long
def test_a_move_or_an_mset_that_goes_key_by_key_is_found(monkeypatch):
    monkeypatch.setattr(PlanFunction, "_is_transaction", lambda *_: False)
    assert find_seed(lambda seed: violates(run_across(seed), "serial"), range(1, 60))


@pytest.mark.found_a_bug
def test_a_peer_that_is_still_quiet_after_an_old_answer_is_probed_again():
    assert run_races(3200003).violations == []


@pytest.mark.found_a_bug
def test_a_step_across_groups_meets_the_local_steps_of_its_data_centre():
    assert run_across(1200007).violations == []


@pytest.mark.long
@pytest.mark.found_a_bug
def test_parts_that_wait_for_a_decision_do_not_keep_a_dead_holder_of_it_alive():
    assert run_across(3481000).violations == []
