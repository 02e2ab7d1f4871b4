"""What decides is agreed (R12): an owner is paused at each message of its step, while another node uses the same key."""

from itertools import count

import pytest
from checks.consistency.late_races import RACES, lines_of
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.consensus.fast_path import FastPath
from ringwise.core.consensus.inquiry import Inquiry
from ringwise.core.consensus.key_queue import KeyQueue

PAUSE_MS = 2_000


def outcomes(steps, key, late, other, is_far):
    """For each number of hops after which the node is paused, until that is too late. `is_far`: its last frames wait, too."""
    first, late_step, other_step, read = lines_of(steps, key)
    for hops in count():
        scene = Scene(5, FAST)
        scene.command("a>", first)
        scene.command("tick", "50")
        scene.send(late, late_step)
        for _ in range(hops):
            scene.hop()
        if scene.output:
            assert hops > 3
            return
        scene.step(scene.node(late))
        if is_far:
            scene.do_hold(f"{late}>*")
        lines = [("pause", late), (f"{other}>", other_step), ("tick", PAUSE_MS), ("resume", late), ("deliver",)]
        lines += [("tick", 500), ("e>", read)]
        replies = dict(each.replace(key, "KEY").split("< ") for line in lines for each in scene.command(*line))
        yield hops, (replies.get(late), replies.get(other), replies.get("e"))


@pytest.mark.parametrize(
    ("key", "late", "other", "is_far"),
    [("k", "a", "b", True), ("k", "c", "a", True), ("k", "c", "a", False), ("{k}a", "a", "b", True)],
)
@pytest.mark.parametrize("race", RACES)
def test_both_clients_get_the_replies_of_a_serial_order(race, key, late, other, is_far):
    steps, orders = RACES[race]
    assert [each for each in outcomes(steps, key, late, other, is_far) if each[1] not in orders] == []


def only_fenced(monkeypatch):
    monkeypatch.setattr(FastPath, "promised_record", lambda *_: None)
    monkeypatch.setattr(KeyQueue, "must_agree", lambda _: False)


@pytest.mark.parametrize(
    "plant", [only_fenced, lambda monkeypatch: monkeypatch.setattr(Inquiry, "begin", Inquiry._give_up)]
)
def test_a_planted_fault_is_found(plant, monkeypatch):
    plant(monkeypatch)
    steps, orders = RACES["a stock of one"]
    assert any(outcome not in orders for _, outcome in outcomes(steps, "k", "c", "a", is_far=True))
