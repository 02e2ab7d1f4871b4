"""Only a holder in its own data centre orders a script with the steps at local levels there (R10, R12). a and b own k in one
data centre, and c and d in another. e is beside a and b."""

from dataclasses import replace

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.racing import Connection, encoded

TIMEOUT_MS = 100
INCREMENT = "EVAL return(redis.call('INCR',KEYS[1]))"
ACROSS = "EVAL redis.call('GET',KEYS[2])return(redis.call('INCR',KEYS[1])) 2 {k}n other"


class TwoAndTwo(Scene):
    owner_count = 4


@pytest.fixture
def scene():
    scene = TwoAndTwo(5, replace(FAST, request_timeout_ms=TIMEOUT_MS), tuple("xxyyx"))
    assert scene.command("a>", "RW.AT all SET {k}n 0") == ["a< OK"]
    return scene


def turn_events_on(scene):
    """b forwards to a, and d to c."""
    scene.command("a>", "CONFIG SET notify-keyspace-events EA")
    Connection(scene.node("e")).session.receive(encoded("SUBSCRIBE __keyevent@0__:set"))
    scene.command("tick", 2 * TIMEOUT_MS)


def numbers_in(replies):
    return sorted(int(each[3:]) for each in replies if each[3:].isdigit())


def test_an_owner_repeats_a_script_itself_if_the_other_one_nearby_is_paused(scene):
    turn_events_on(scene)
    scene.do_hold("a>b")
    scene.command("a>", "RW.AT local_strong INCR {k}n")
    scene.do_deliver()
    while not scene.node("b").steps.acceptor.is_open(scene.node("b").bucket.row_key(b"k")):
        scene.hop()
    scene.command("pause", "a")
    scene.command("b>", f"RW.AT local_quorum {INCREMENT} 1 {{k}}n")
    scene.command("trace", "Forward")
    said = scene.command("tick", 5 * TIMEOUT_MS)
    assert set(said) <= {"b>a Forward"}
    said = scene.command("resume", "a") + scene.command("tick", 10 * TIMEOUT_MS)
    assert any(each in said for each in ("b< 1", "b< 2"))
    assert numbers_in(said) in ([1], [1, 2])


@pytest.mark.parametrize(
    ("line", "reply"), [(f"{INCREMENT} 1 {{k}}n", "1"), ("SET k 1 EX 9 GET", "nil"), ("DEL {k}n", "1")]
)
def test_its_client_gets_the_outcome_if_that_one_dies(scene, line, reply):
    turn_events_on(scene)
    scene.do_hold("b>a")
    assert scene.command("b>", f"RW.AT strong {line}") == []
    assert scene.command("crash", "a") + scene.command("tick", TIMEOUT_MS) == [f"b< {reply}"]


@pytest.mark.parametrize("script", [f"{INCREMENT} 1 {{k}}n", ACROSS], ids=["one group", "two groups"])
def test_a_script_at_local_strong_does_not_go_to_a_distant_holder(scene, script):
    assert scene.command("e>", f"RW.AT local_strong {script}") == ["e< 1"]
    scene.command("cut", "e>ab")
    scene.command("trace", "Forward", "ParticipantRequest")
    output = scene.command("e>", f"RW.AT local_strong {script}") + scene.command("tick", 2 * TIMEOUT_MS)
    assert output == ["e< -NOQUORUM"]


@pytest.mark.parametrize("fault", ["disk a failed", "cut a>cd"])
def test_an_owner_runs_what_its_neighbour_refuses(scene, fault):
    turn_events_on(scene)
    scene.command(*fault.split())
    assert scene.command("b>", f"{INCREMENT} 1 {{k}}n") + scene.command("tick", 3 * TIMEOUT_MS) == ["b< 1"]


@pytest.mark.parametrize("level", ["quorum", "strong"])
@pytest.mark.parametrize(("first_owner", "name"), ["ab", "cd"])
@pytest.mark.parametrize("sent_before", [1, 2, 3])
def test_a_pipeline_keeps_its_order_when_the_first_owner_nearby_dies(scene, level, first_owner, name, sent_before):
    turn_events_on(scene)
    client, lines = Connection(scene.node(name)), ["SET k 1", "SET k 5", "INCR k"]
    client._later = scene.due.setdefault(scene.ids[name], [])
    client.session.receive(encoded(f"RW.CONSISTENCY {level}"))
    scene.do_hold(f"{name}>*")
    for number, line in enumerate(lines, 1):
        client.session.receive(encoded(line))
        scene.run()
        if number == sent_before:
            scene.command("crash", first_owner)
    scene.command("deliver")
    scene.command("tick", 5 * TIMEOUT_MS)
    assert client.output == b"+OK\r\n" * 3 + b":6\r\n"
    assert scene.command("e>", "RW.AT strong GET k") == ["e< 6"]


@pytest.mark.parametrize(("fault", "reply", "left"), [("crash a", "-UNKNOWN", "nil"), ("disk a failed", "OK", "1")])
def test_it_takes_back_a_write_without_a_receipt_only_if_that_was_refused(scene, fault, reply, left):
    turn_events_on(scene)
    scene.do_hold("b>a")
    assert scene.command("b>", "RW.AT one SET k 1") == []
    replies = scene.command(*fault.split()) + scene.command("deliver")
    assert replies + scene.command("tick", 2 * TIMEOUT_MS) == [f"b< {reply}"]
    assert scene.command("e>", "RW.AT strong GET k") == [f"e< {left}"]
