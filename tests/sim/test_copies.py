"""Copies of disks in the simulator (T9): the rule keeps them out, and without it they do harm."""

import pytest
from tests.running.seeds import find_seed
from tests.sim.planted import violates

from ringwise.core.peers.copy_guard import CopyGuard
from ringwise.sim.copies import KINDS, run_copies
from ringwise.storage import mark_file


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
    monkeypatch.setattr(mark_file.MarkFile, "save", lambda *_: None)
    assert find_seed(lambda seed: violates(run_copies(seed), "false alarm"), seeds_of("moved")) is not None
