"""A vote counts only when the log has it, and that of a linearizable step only when the disk has it (R7, V2)."""

import pytest
from tests.core.consensus.wiretap import Wiretap

from ringwise.core.peers.messages import AcceptStep, AcceptSteps

STEPS = {
    "one key": ("INCRBY {k}a 1", "1"),
    "a group": ("MULTI; INCR {k}a; INCR {k}b; EXEC", "[1, 1]"),
    "two groups": ("MULTI; INCR {k}a; INCR j; EXEC", "[1, 1]"),
}
LINEARIZABLE = "a> RW.CONSISTENCY linearizable;"


def accepts(scene):
    return [message for _, message in scene.messages if type(message) in (AcceptStep, AcceptSteps)]


@pytest.mark.parametrize("kind", STEPS)
def test_no_accept_leaves_before_the_disk_of_the_proposer_has_its_vote(kind):
    scene, (line, reply) = Wiretap(), STEPS[kind]
    assert not scene.play("stick a", "stall a>bc AcceptStep", f"{LINEARIZABLE} {line}")
    for _ in range(4):
        if not scene.stalled:
            scene.play("sync a")
    store = scene.node("a").store
    assert scene.stalled and store.synced == store.position
    assert scene.play("disk a ok", "deliver") == [f"a< {reply}"]


@pytest.mark.parametrize("kind", STEPS)
def test_a_linearizable_step_waits_for_the_disk_of_its_voter(kind):
    scene, (line, reply) = Wiretap(), STEPS[kind]
    assert not scene.play("cut c", "stall a>b AcceptStep", f"{LINEARIZABLE} {line}", "stick b", "deliver")
    assert scene.play("show {k}a") == ["b: 1"]
    assert scene.play("disk b ok") == [f"a< {reply}"]


@pytest.mark.parametrize("kind", STEPS)
def test_an_ordinary_step_waits_for_no_disk(kind):
    scene, (line, reply) = Wiretap(), STEPS[kind]
    assert scene.play("stick a", "stick b", "stick c", f"a> {line}") == [f"a< {reply}"]


@pytest.mark.parametrize("kind", STEPS)
def test_no_accept_leaves_if_the_log_of_the_proposer_fails(kind):
    line, _ = STEPS[kind]
    scene = Wiretap(request_timeout_ms=100)
    scene.play("a> MSET {k}a 0 {k}b 0", "stall b>a " + ("Granted" if kind == "one key" else "StepVote"))
    assert not scene.play(f"a> {line}", "disk a failing")
    scene.messages.clear()
    output = scene.play("deliver")
    assert not accepts(scene)
    assert scene.play("show {k}a") == ["a: 0", "b: 0", "c: 0"]
    assert (output or scene.play("tick 1200")) in (["a< -UNKNOWN"], ["a< -READONLYNODE"])
