"""R12, R19: an owner is cut off during a pop, while a connection between the other two still waits for TCP to send again."""

from dataclasses import replace
from itertools import count

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

TIMEOUT_MS = 100
POP = "RW.CONSISTENCY strong; RPOP k"
MOVE = "RW.CONSISTENCY strong; LMOVE k {k}taken RIGHT LEFT"


def scenes(node, line):
    """One for each message after which b may be cut off. a has missed a push, and what it sends to c waits."""
    for hops in count(1):
        scene = Scene(4, replace(FAST, request_timeout_ms=TIMEOUT_MS))
        scene.command("drop", "b>a", "Write")
        assert scene.command("b>", "RPUSH k x y z") + scene.command("tick", "50") == ["b< 3"]
        scene.command("heal")
        scene.do_hold("a>c")
        scene.send(node, line)
        for _ in range(hops):
            scene.hop()
        if scene.output:
            return
        scene.do_hold("b")
        yield scene


@pytest.mark.found_a_bug  # checks.consistency.jobs
@pytest.mark.parametrize("line", [POP, MOVE], ids=["pop", "move"])
@pytest.mark.parametrize("node", ["a", "d"])
def test_a_pop_has_a_known_outcome_if_a_majority_is_only_late(node, line):
    outcomes = set()
    for scene in scenes(node, line):
        told = scene.command("tick", str(6 * TIMEOUT_MS))
        told += scene.command("deliver", "a>c") + scene.command("tick", str(4 * TIMEOUT_MS))
        outcomes.add(tuple(each[3:] for each in told + scene.command("c>", "LLEN k") + scene.command("tick", "50")))
    assert outcomes - {("-NOQUORUM", "3"), ("-TRYAGAIN", "3")} == {("z", "2")}


@pytest.mark.parametrize(("fault", "timeouts"), [("hold", 14), ("cut", 2)])
@pytest.mark.parametrize("node", ["a", "d"])
def test_the_wait_for_a_majority_ends(node, fault, timeouts):
    replies = set()
    for scene in scenes(node, POP):
        (reply,) = scene.command(fault, "bc") + scene.command("tick", str(timeouts * TIMEOUT_MS))
        replies.add(reply[3:])
    assert "-UNKNOWN" in replies
