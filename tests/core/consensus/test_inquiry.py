"""Node c has proposed a pop, and has not heard how it ended. It asks the owners, where their answer can be trusted (R12)."""

from dataclasses import replace

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

TIMEOUT_MS = 100


def with_jobs(count=3):
    scene = Scene(count, replace(FAST, request_timeout_ms=TIMEOUT_MS))
    scene.command("a>", "RPUSH k job1 job2")
    return scene


def replies(scene, script):
    return [reply for line in script.split(", ") for reply in scene.command(*line.split())]


VOTES_ARE_LOST = "drop ab>c StepVote WriteReply"
ACCEPTS_ARE_LOST = "drop c>ab AcceptStep"
# The script after which the network heals, the reply of c, and the jobs that are left.
CASES = {
    "it has taken effect": (f"{VOTES_ARE_LOST}, c> LPOP k", "job1", "[job2]"),
    "the majority comes back late": (f"{VOTES_ARE_LOST}, c> LPOP k, hold *>c, tick 500", "job1", "[job2]"),
    "the majority stays away": (f"{VOTES_ARE_LOST}, c> LPOP k, hold *>c, tick 1300", "-UNKNOWN", "[job2]"),
    "it was dropped long ago": (f"{ACCEPTS_ARE_LOST}, c> LPOP k, hold *>c, tick 500", "-TRYAGAIN", "[job1, job2]"),
    "another client has got its job": (
        f"{ACCEPTS_ARE_LOST}, c> LPOP k, hold *>c, tick 500, a> LPOP k",
        "-TRYAGAIN",
        "[job2]",
    ),
    "its level needs all owners": (f"{ACCEPTS_ARE_LOST}, c> RW.AT all LPOP k", "-UNKNOWN", "[job1, job2]"),
    "its level needs each data centre": (f"{VOTES_ARE_LOST}, c> RW.AT each_quorum LPOP k", "-UNKNOWN", "[job2]"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_client_learns_the_outcome_or_that_it_is_unknown(case):
    script, reply, left = CASES[case]
    scene = with_jobs()
    output = replies(scene, f"{script}, tick 90, heal, deliver, tick 400")
    assert [each for each in output if each.startswith("c<")] == [f"c< {reply}"]
    assert scene.command("a>", "LRANGE k 0 -1") == [f"a< {left}"]


def test_a_step_that_was_dropped_in_time_runs_again():
    scene = with_jobs()
    output = replies(scene, "hold a>c, c> LPOP k, hold c>*, deliver a>c, cut a>c, a> LPOP k, deliver")
    assert output == ["a< job1", "c< job2"]


def test_a_set_of_the_same_node_that_has_passed_the_step_is_not_taken_for_it():
    scene = with_jobs()
    output = replies(scene, f"{ACCEPTS_ARE_LOST}, c> LPOP k, c> RW.AT one SET k x, tick 90, heal, tick 400")
    assert output == ["c< OK", "c< -UNKNOWN"]


def test_the_sender_of_a_forwarded_step_does_not_wait_for_an_owner_without_a_majority():
    scene = with_jobs(4)
    assert replies(scene, "drop a>bc AcceptStep, d> LPOP k, hold bc>a, tick 500") == ["d< job1"]
    assert replies(scene, "heal, deliver, tick 400, a> LRANGE k 0 -1") == ["a< [job2]"]
