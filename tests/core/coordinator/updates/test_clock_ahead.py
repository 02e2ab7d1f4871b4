"""R11: a plain SET passes the step of a holder whose clock is many request timeouts ahead, and that holder stops."""

from dataclasses import replace
from functools import cache, partial
from itertools import count

import pytest
from tests.core import nodes
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.cluster.document import BucketRules

AHEAD_MS, TIMEOUT_MS = 2_000, 100
FAULTS = {"crash": "start", "pause": "resume"}
STEPS = "APPEND k x", "MULTI; SET {k}b 1; APPEND k x; EXEC"


class Ahead(Scene):
    def begin(self, node):
        node.begin(self.wall_ms + AHEAD_MS * (node.id == self.ids.get("c")), self.now_ms)

    def pass_messages_of_c(self, receivers="*"):
        self.do_deliver(f"c>{receivers}")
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


@pytest.mark.parametrize("fault", FAULTS)
def test_a_set_between_the_vote_and_the_write_is_not_hidden(fault, monkeypatch):
    """With five owners, those are two round trips. Only a and b hear of c, and c never hears that its write hides the SET."""
    monkeypatch.setattr(nodes, "first_document", partial(nodes.first_document, buckets=[BucketRules(n=5)]))
    monkeypatch.setattr(nodes, "_document", cache(nodes._document.__wrapped__))  # other tests share the usual cache
    monkeypatch.setattr(Ahead, "owner_count", 5)
    found = set()
    for rounds in count():
        scene = Ahead(5, replace(FAST, request_timeout_ms=TIMEOUT_MS))
        for line in ("d>", "SET k old"), ("hold", "c>*"), ("hold", "de>c"), ("c>", STEPS[0]):
            scene.command(*line)
        for _ in range(rounds):
            scene.pass_messages_of_c("ab")
        if scene.output:
            break
        told = scene.command("d>", "SET k new")
        lines = [("hold", "*>c"), ("deliver", "c>ab"), (fault, "c"), ("tick", 4 * TIMEOUT_MS)]
        for line in *lines, ("deliver",), (FAULTS[fault], "c"), ("tick", 3 * TIMEOUT_MS):
            told += scene.command(*line)
        assert "d< OK" in told
        found.update(scene.command("a>", "RW.AT all GET k"))
    assert found - {"a< newx"} == {"a< new"}
