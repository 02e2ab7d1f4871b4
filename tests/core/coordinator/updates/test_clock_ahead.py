"""R11: a plain SET passes the step of a holder whose clock is two request timeouts ahead, and that holder stops."""

from dataclasses import replace
from itertools import count

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

AHEAD_MS, TIMEOUT_MS = 200, 100
FAULTS = {"crash": "start", "pause": "resume"}
STEPS = "APPEND k x", "MULTI; SET {k}b 1; APPEND k x; EXEC"


class Ahead(Scene):
    def begin(self, node):
        node.begin(self.wall_ms + AHEAD_MS * (node.id == self.ids.get("c")), self.now_ms)

    def pass_messages_of_c(self):
        self.do_deliver("c>*")
        self.deliver()
        self.do_hold("c>*")
        self.run()


def values(step, fault, further_rounds):
    """After an acknowledged SET at b, of which c hears late. It comes after each round trip of c in turn."""
    for rounds in count():
        scene = Ahead(3, replace(FAST, request_timeout_ms=TIMEOUT_MS))
        for line in ("b>", "SET k old"), ("hold", "c>*"), ("hold", "b>c"), ("c>", step):
            scene.command(*line)
        for _ in range(rounds):
            scene.pass_messages_of_c()
        if scene.output:
            return
        told = scene.command("b>", "SET k new")
        for _ in range(further_rounds):
            scene.pass_messages_of_c()
        lines = [("hold", "a>c"), ("deliver", "c>*"), (fault, "c"), ("tick", 4 * TIMEOUT_MS), ("deliver",)]
        for line in *lines, (FAULTS[fault], "c"), ("tick", 3 * TIMEOUT_MS):
            told += scene.command(*line)
        if "b< OK" in told:
            yield from scene.command("a>", "RW.AT all GET k")


@pytest.mark.parametrize("further_rounds", [0, 1])
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("step", STEPS)
def test_an_acknowledged_set_is_not_hidden(step, fault, further_rounds):
    assert {*values(step, fault, further_rounds)} - {"a< newx"} == {"a< new"}
