"""Histories of impatient clients pass, and find a late write when a rule of R22 is taken out."""

import pytest
from sim.impatient import run_impatient
from tests.running.seeds import find_seed
from tests.sim.planted import violates

from ringwise.core.consensus.key_queue import Waiting
from ringwise.core.node import Node
from ringwise.core.replication import forward_receiver
from ringwise.server.connection.patience import Patience
from ringwise.server.connection.transport import OPEN


def a_pause_goes_unnoticed(patch):
    patch.setattr(Node, "note_gap", lambda *_: False)


def no_client_ever_closes(patch):
    begin = Patience.__init__
    patch.setattr(Patience, "__init__", lambda self, node, ms, _, *rest: begin(self, node, ms, lambda: OPEN, *rest))


def an_owner_takes_its_sender_to_wait_for_ever(patch):
    patch.setattr(forward_receiver._Outcomes, "is_abandoned", lambda *_: False)


def an_abandoned_step_runs(patch):
    patch.setattr(Waiting, "is_abandoned", lambda _: False)


@pytest.mark.long
@pytest.mark.parametrize(
    "fault",
    [a_pause_goes_unnoticed, no_client_ever_closes, an_owner_takes_its_sender_to_wait_for_ever, an_abandoned_step_runs],
)
def test_random_seeds_find_a_planted_fault(fault, monkeypatch):
    with monkeypatch.context() as patch:
        fault(patch)
        seed = find_seed(lambda seed: violates(run_impatient(seed), "late"), range(1, 40))
    assert seed, "no seed finds it"
    assert not run_impatient(seed).violations, "the seed fails without the fault, too"


@pytest.mark.long
@pytest.mark.found_a_bug
def test_a_delayed_answer_about_the_time_makes_no_late_forward_look_fresh():
    assert not run_impatient(10310143).violations


def test_a_history_of_impatient_clients_passes():
    report = run_impatient(1)
    assert not report.violations and report.counts, str(report)
