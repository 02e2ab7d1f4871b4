"""A run of a change that does not count has no events (R13)."""

import pytest
from tests.core.consensus.ballots import Ballots
from tests.server.racing import parsed


class Subscriber(list):
    protocol, on_cluster_port, __hash__ = 2, False, object.__hash__

    def hears_events_of(self, label):
        return True

    def push(self, message):
        self.append(parsed(message)[0][2])


@pytest.mark.found_a_bug  # seed 10700304 of --mixed
@pytest.mark.parametrize("through", ["a", "e"])
@pytest.mark.parametrize(
    ("waits", "line", "reply", "event"),
    [
        ("stall a>bc PrepareStep", "MULTI; APPEND {k}a x; GET {k}b; EXEC", "[1, nil]", "append"),
        ("unload a {k}a", "APPEND {k}a x", "1", "append"),
        ("unload a {k}a", "SET {k}a x", "OK", "set"),
        ("unload a {k}b", "MULTI; APPEND {k}a x; GET {k}b; EXEC", "[1, nil]", "append"),
    ],
)
def test_a_change_that_waits_while_its_node_gives_the_slot_up_has_one_event(waits, line, reply, event, through):
    scene, events = Ballots(5), Subscriber()
    scene.play("a> CONFIG SET notify-keyspace-events K$")
    scene.call(scene.node("c").pubsub.subscribe, events, b"c__keyspace@0__:{k}a")
    assert not scene.play("tick 200", waits, f"{through}> {line}")
    told = scene.play("owners bcd", "deliver", "load a", "tick 300")
    assert (told, events) == ([f"{through}< {reply}"], [event])


@pytest.mark.found_a_bug  # seed 11200040 of --mixed
@pytest.mark.parametrize(("change", "expected"), [("PERSIST {k}a", []), ("GET {k}a", ["expired"])])
def test_a_step_announces_only_an_expiry_that_the_other_owners_confirm(change, expected):
    scene, events = Ballots(), Subscriber()
    scene.play("a> CONFIG SET notify-keyspace-events Kx")
    scene.call(scene.node("c").pubsub.subscribe, events, b"c__keyspace@0__:{k}a")
    scene.play("tick 200", "a> SET {k}a v PX 300", "crash a", "tick 50", f"b> {change}", "drop bc>a Write", "tick 260")
    scene.play("start a", "a> MULTI; APPEND {k}a x; GET {k}b; EXEC", "tick 3000")
    assert events == expected


@pytest.mark.found_a_bug  # seed 11304026 of --races
def test_a_write_without_subscribers_that_is_forwarded_after_all_does_not_wait_for_itself():
    scene = Ballots(5)
    scene.play("a> CONFIG SET notify-keyspace-events Kx")
    scene.call(scene.node("c").pubsub.subscribe, Subscriber(), b"c__keyspace@0__:other")
    scene.play("tick 200", "a> SET k old NX", "hold b>ac")
    assert not scene.play("b> SET k new")
    assert scene.play("owners acd", "deliver", "tick 2000") == ["b< OK"]
