"""A vote counts only when the log has it, and that of a linearizable step only when the disk has it (R7, V2)."""

import pytest
from tests.core.consensus.wiretap import STEPS, Wiretap

from ringwise.core.peers.messages import AcceptStep, AcceptSteps, SyncedWrite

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
    assert scene.stalled and store.synced == store.log_offset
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


def test_a_refused_lock_waits_until_its_proposer_has_the_other_lock_on_its_disk():
    scene = Wiretap()
    assert scene.play("c> SET other 1 NX", "stick c", "a> SET k mine NX") == ["c< OK", "a< OK"]
    assert not scene.play("c> SET k yours NX")
    assert scene.play("disk c ok") == ["c< nil"]


def test_a_step_that_drops_an_open_one_waits_for_the_disk_of_its_voter():
    scene = Wiretap()
    assert not scene.play("drop c>* AcceptStep", "c> RW.AT linearizable MSET {k}a 1 {k}b 1", "crash c", "stick b")
    assert not scene.play("a> MSET {k}x 1 {k}y 1")
    assert scene.play("disk b ok") == ["a< OK"]


def test_an_ordinary_step_finishes_a_linearizable_one_with_a_synced_write():
    scene = Wiretap()
    assert not scene.play("stall a>c WriteReply", "c> RW.AT linearizable MSET {k}a 1 {k}b 1", "crash c")
    assert scene.play("b> MSET {k}x 1 {k}y 1") == ["b< OK"]
    assert scene.sent("b>a", SyncedWrite)
    assert scene.play("b> MGET {k}a {k}b") == ["b< [1, 1]"]
