"""R11: a plain SET passes the step of a leaseholder whose clock is many request timeouts ahead, and that leaseholder stops."""

from dataclasses import replace
from itertools import count, product

import pytest
from tests.core.consensus.wiretap import Wiretap
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.cluster.document import BucketRules

AHEAD_MS, TIMEOUT_MS = 2_000, 100
ROUNDS_MAX = 6  # round trips of a step
FAULTS = {"crash": "start", "pause": "resume"}
STEPS = "APPEND k x", "MULTI; SET {k}b 1; APPEND k x; EXEC"


class Ahead(Scene):
    ahead_ms = AHEAD_MS

    def begin(self, node):
        node.begin(self.wall_ms + self.ahead_ms * (node.id == self.ids.get("c")), self.now_ms)

    play = Wiretap.play

    def pass_messages_of_c(self, receivers="*"):
        """Returns whether there were any."""
        self.do_deliver(f"c>{receivers}")
        has_passed = self.deliver()
        self.do_hold("c>*")
        self.run()
        return has_passed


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


LARGE = "o" * 5_000
# The first write of the key, and the step.
FORMS = {
    "record": ("SET k old", "APPEND k x"),
    "patch": (f"SET k {LARGE}", "APPEND k x"),
    "list": ("RPUSH k old", "LSET k 0 x"),
    "large list": (f"RPUSH k old {LARGE}", "LSET k 0 x"),
    "lock": ("DEL k", "SETNX k x"),
    "condition": ("HSET k f old", "HSETNX k g x"),
    "large condition": (f"HSET k f {LARGE}", "HSETNX k g x"),
    "fenced": ("HSET k f old", "HSET k g x"),
    "large fenced": (f"HSET k f {LARGE}", "HSET k g x"),
}
# The data centres of the owners, the level, the owners that hear of c, and the node of the SET.
LAYOUTS = {
    "three": ([""] * 3, "quorum", "a", "b"),
    "five": ([""] * 5, "quorum", "ab", "d"),
    "local": ([*"xxxy"], "local_quorum", "a", "b"),
    "local five": ([*"xxxxxy"], "local_quorum", "ab", "d"),
}
# V5: the voter takes this HSET only after c's lease has ended. It is then concurrent with the SET, so the stamps decide.
BY_THE_CLOCKS = list(product(["large fenced"], ["three", "local"], FAULTS))


@pytest.mark.parametrize(("form", "layout", "fault"), list(product(FORMS, LAYOUTS, [*FAULTS, None])))
def test_a_set_that_only_the_voters_know_of_wins_unless_a_late_write_has_a_later_stamp(
    form, layout, fault, monkeypatch
):
    expected = {"a< new", "a< -WRONGTYPE"} if (form, layout, fault) in BY_THE_CLOCKS else {"a< new"}
    assert {*values_after_a_set(form, layout, fault, monkeypatch)} - {"a< newx"} == expected


@pytest.mark.parametrize(("form", "layout", "fault"), BY_THE_CLOCKS)
def test_the_late_write_loses_if_the_clocks_are_close(form, layout, fault, monkeypatch):
    monkeypatch.setattr(Ahead, "ahead_ms", TIMEOUT_MS // 5)
    assert {*values_after_a_set(form, layout, fault, monkeypatch)} == {"a< new"}


def values_after_a_set(form, layout, fault, monkeypatch):
    """The SET comes after each round trip of c in turn. With a fault, c never hears that its next message has met it."""
    (first, step), (datacenters, level, voters, setter) = FORMS[form], LAYOUTS[layout]
    n = len(datacenters)
    monkeypatch.setattr(Ahead, "first_buckets", (BucketRules(n=n),))
    monkeypatch.setattr(Ahead, "owner_count", n)
    for rounds in range(ROUNDS_MAX):
        scene = Ahead(n, replace(FAST, request_timeout_ms=TIMEOUT_MS), tuple(datacenters))
        for line in ("a>", first), ("hold", "c>*"), ("c>", f"RW.AT {level} {step}"):
            scene.command(*line)
        passed = [scene.pass_messages_of_c(voters if level == "quorum" else "*") for _ in range(rounds)]
        if scene.output or not all(passed):
            break
        scene.do_hold(f"{setter}>c")
        told = scene.command(f"{setter}>", f"RW.AT {level} SET k new")
        stop = [("hold", "*>c"), ("deliver", f"c>{voters}"), (fault, "c")] if fault else [("deliver", f"c>{voters}")]
        start = [(FAULTS[fault], "c")] if fault else []
        for line in *stop, ("tick", 4 * TIMEOUT_MS), ("deliver",), *start, ("tick", 3 * TIMEOUT_MS):
            told += scene.command(*line)
        assert f"{setter}< OK" in told or (form != "record" and f"{setter}< -UNKNOWN" in told), told
        if f"{setter}< OK" in told:
            [value] = scene.command("a>", "RW.AT all GET k")
            if value == "a< -WRONGTYPE":  # the SET is hidden and not lost, and the HSET was not acknowledged
                assert scene.command("a>", "RW.AT all HGETALL k") == ["a< [g, x]"]
                assert "value, new," in scene.command("a>", "RW.AT all RW.GET k")[0] and "c< 1" not in told
            yield value[:20]


@pytest.mark.found_a_bug  # seed 1515013 of --datacenters
@pytest.mark.parametrize(
    ("level", "reply", "value"), [("local_quorum", "-UNKNOWN", "early"), ("local_one", "OK", "last")]
)
def test_a_set_for_all_owners_is_not_acknowledged_while_an_earlier_one_hides_its_replacement(level, reply, value):
    scene = Ahead(3, FAST, tuple("xxy"))
    scene.do_hold("c")
    assert scene.command("c>", "RW.AT local_quorum SET k early") == ["c< OK"]
    assert scene.command("a>", "RW.AT all SET k later") == []
    assert scene.command("a>", f"RW.AT {level} SET k last") == ["a< OK"]
    assert scene.command("deliver") == [f"a< {reply}"]
    assert scene.command("b>", "RW.AT all GET k") == [f"b< {value}"]


@pytest.mark.found_a_bug  # seed 11503018 of --datacenters
@pytest.mark.parametrize(
    "command",
    ["SET k last", "GETSET k last", "APPEND k !", "DEL k", "RENAME {k}other k", f"SET k {'x' * 300_000}"],
    ids=lambda command: command[:13],
)
@pytest.mark.parametrize("replacer", "ab")
def test_that_holds_whichever_node_replaces_the_set(command, replacer, monkeypatch):
    monkeypatch.setattr(Ahead, "ahead_ms", 300)
    scene = Ahead(3, FAST, tuple("xxy"))
    assert scene.play("a> RPUSH {k}other last", "hold c") == ["a< 1"]
    assert scene.command("c>", "RW.AT local_quorum SET k early") == ["c< OK"]
    assert scene.command("a>", "RW.AT each_quorum SET k later") == []
    told = scene.command(f"{replacer}>", f"RW.AT local_quorum {command}") + scene.command("tick", 300)
    assert len(told) == 1 and "< -" not in told[0]
    assert scene.command("deliver") == ["a< -UNKNOWN"]


def test_it_also_holds_for_a_replacement_that_only_a_few_owners_have(monkeypatch):
    monkeypatch.setattr(Ahead, "ahead_ms", 300)
    monkeypatch.setattr(Ahead, "first_buckets", (BucketRules(n=5),))
    monkeypatch.setattr(Ahead, "owner_count", 5)
    scene = Ahead(5, FAST)
    assert scene.play("hold ab>cde", "hold cde>ab", "c> SET k early", "a> SET k later") == ["c< OK"]
    assert scene.play("b> RW.AT one SET k last", "deliver") == ["b< OK", "a< -UNKNOWN"]


def test_sets_of_one_level_that_replace_each_other_are_all_acknowledged(monkeypatch):
    monkeypatch.setattr(Ahead, "ahead_ms", 300)
    scene, write = Ahead(3, FAST, tuple("xxy")), "RW.AT each_quorum SET k"
    assert scene.play("a> RW.AT local_quorum SET k old", "tick 10", "hold c") == ["a< OK"]
    told = scene.play("c> RW.AT local_quorum SET k early", f"a> {write} later", f"b> {write} last", "deliver")
    assert sorted(told) == ["a< OK", "b< OK", "c< OK"]
    assert scene.play("b> RW.AT all GET k") == ["b< last"]


@pytest.mark.found_a_bug  # seed 11805023 of --races
@pytest.mark.parametrize("fault", [*FAULTS, None])
@pytest.mark.parametrize("form", ["record", "patch", "list", "lock", "condition"])
@pytest.mark.parametrize("datacenters", ["xxxyy", "xyxzz", "xxxyz"], ids=["relay", "relay and not", "no relay"])
def test_a_set_for_all_owners_wins_from_another_datacenter_too(datacenters, form, fault, monkeypatch):
    monkeypatch.setitem(LAYOUTS, "wide", ([*datacenters], "quorum", "ab", "d"))
    assert {*values_after_a_set(form, "wide", fault, monkeypatch)} - {"a< newx"} == {"a< new"}
