"""Histories of races pass, and find a step that is not exact when a rule of R11 or R12 is taken out."""

import pytest
from sim.mixed import RaceSimulation, run_races
from tests.running.seeds import find_seed
from tests.sim.planted import violates

from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consensus.agreement import Agreement
from ringwise.core.consensus.key_queue import Waiting
from ringwise.core.consensus.proposer import Proposer
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.leases.acquirer import Lease
from ringwise.core.node import Node
from ringwise.core.peers.messages import StepVote
from ringwise.core.peers.refusals import OUTBID
from ringwise.core.updates.attempt import Attempt


def a_late_update_is_not_fenced(patch):
    """R22 refuses most late updates before they reach the fence, so it is taken out, too."""
    patch.setattr(Node, "note_gap", lambda *_: False)
    patch.setattr(Waiting, "is_abandoned", lambda _: False)
    merge = Attempt._merge

    def in_time(self, *records):
        self._lease.has_lapsed, self._lease.renewed_ms = False, self._means.shared.now.now_ms
        merge(self, *records)

    patch.setattr(Attempt, "_merge", in_time)
    patch.setattr(Lease, "is_safe", lambda _: True)


def a_group_needs_no_agreement(patch):
    patch.setattr(Proposer, "_needs_promise", lambda *_, **__: False)


def an_owner_breaks_its_promise(patch):
    """It does so in the short cut, too. Its assertions are kept quiet, so that the history has to show the fault."""
    vote, vote_on_all, accept = StepAcceptor.vote, StepAcceptor._vote_on_all, StepAcceptor.accept

    def forgetful(self, holder, message):
        if group := self.groups.get(message.name):
            group.promised = NO_BALLOT
        return vote(self, holder, message)

    def never_outbid(self, holder, message, chunk):
        told = vote_on_all(self, holder, message, chunk)
        return StepVote(message.id) if told.refused == OUTBID else told

    def accept_any(self, group, ballot, *rest):
        group.promised = max(group.promised, group.accepted, ballot)
        accept(self, group, ballot, *rest)

    patch.setattr(StepAcceptor, "vote", forgetful)
    patch.setattr(StepAcceptor, "_vote_on_all", never_outbid)
    patch.setattr(StepAcceptor, "accept", accept_any)


def pending_changes_are_not_finished(patch):
    """As with five owners, none stores the changes when it accepts them. Otherwise it would take two faults."""
    prepare, accept = Agreement.prepare, Agreement.accept
    patch.setattr(Agreement, "accept", lambda self, changes, **_: accept(self, changes))
    patch.setattr(Agreement, "prepare", lambda *given, **named: prepare(*given, **named)._replace(pending=b""))


@pytest.mark.long
@pytest.mark.parametrize(
    "fault",
    [
        a_late_update_is_not_fenced,
        a_group_needs_no_agreement,
        an_owner_breaks_its_promise,
        pending_changes_are_not_finished,
    ],
)
def test_random_seeds_find_a_planted_fault(fault, monkeypatch):
    def finds_it(seed):
        scenario = RaceSimulation(seed).scenario
        return scenario.nodes <= 4 and scenario.datacenters == 1 and violates(run_races(seed), "serial")

    with monkeypatch.context() as patch:
        fault(patch)
        seed = find_seed(finds_it, range(1, 500))
    assert seed, "no seed finds it"
    assert not run_races(seed).violations, "the seed fails without the fault, too"


@pytest.mark.parametrize("seed", [2, *(pytest.param(each, marks=pytest.mark.long) for each in (1, 4, 7, 16))])
def test_a_history_of_races_passes(seed):
    report = run_races(seed)
    assert not report.violations and report.acknowledged, str(report)


@pytest.mark.long
@pytest.mark.found_a_bug
@pytest.mark.parametrize("seed", [6448, 7066])
def test_seeds_in_which_a_read_met_an_update_with_an_unknown_outcome(seed):
    """Any change of a protocol gives a seed another history, so test_unknown_updates.py plays both bugs, too."""
    assert not run_races(seed).violations


@pytest.mark.long
@pytest.mark.found_a_bug
def test_a_node_that_was_paused_does_not_go_on_without_the_owners_whose_answers_wait():
    assert not run_races(910043).violations


@pytest.mark.long
@pytest.mark.found_a_bug
def test_steps_whose_records_leave_the_cache_while_they_pause_come_to_an_end():
    assert not run_races(920236).violations


@pytest.mark.long
@pytest.mark.found_a_bug
def test_a_set_that_comes_while_steps_on_few_keys_pause_is_kept():
    assert not run_races(1330125).violations


@pytest.mark.long
@pytest.mark.found_a_bug
def test_a_repeated_script_does_not_pass_the_local_step_of_a_paused_owner():
    assert not run_races(3470018).violations
