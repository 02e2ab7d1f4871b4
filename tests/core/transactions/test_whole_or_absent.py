"""R17: a transfer between two groups is whole or absent, whichever node fails after whichever message."""

import pytest
from tests.core.transactions.bank import FAULTS, Owned, PartlyOwned, problems

from ringwise.core.layers import steps
from ringwise.core.transactions import participants
from ringwise.core.transactions.deciding import Decision
from ringwise.core.transactions.participant import Participant


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("victim", ["the coordinator", "a holder", "the other holder", "an owner"])
def test_the_total_stays_and_the_keys_are_soon_free(victim, fault):
    assert [*problems(victim, fault)] == []


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("victim", ["the coordinator", "the voter"])
@pytest.mark.parametrize("kind", [Owned, pytest.param(PartlyOwned, marks=pytest.mark.long)])
def test_so_it_is_with_a_part_at_the_coordinator(kind, victim, fault):
    assert [*problems(victim, fault, kind=kind)] == []


def test_so_it_is_with_a_linearizable_key():
    assert [*problems("a holder", "dies", "RW.AT linearizable SET")] == []


def decides(commits):
    return lambda _run, _bucket, _key, **_: commits


PLANTED = {
    "the next holder finishes every intent": ("a holder", "dies", steps, "resolve", decides(True)),
    "the next holder drops every intent": ("the other holder", "dies", steps, "resolve", decides(False)),
    "a part aborts when its coordinator is silent": (
        "the coordinator",
        "is paused",
        participants,
        "resolve",
        decides(False),
    ),
    "the coordinator decides alone": ("the coordinator", "is paused", Decision, "commit", lambda _: None),
    "a part waits for its coordinator for ever": ("the coordinator", "dies", Participant, "end", lambda *_, **__: None),
}


@pytest.mark.long
@pytest.mark.parametrize("planted", PLANTED)
def test_a_planted_fault_is_found(planted, monkeypatch):
    victim, fault, *patch = PLANTED[planted]
    monkeypatch.setattr(*patch)
    assert next(problems(victim, fault), None)
