"""What decides is agreed (R12): an owner is paused at each message of its step, while another node uses the same key."""

from itertools import count
from urllib.parse import quote

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.coordinator.updates.hold import Hold
from ringwise.core.coordinator.updates.inquiry import Inquiry
from ringwise.core.coordinator.updates.key_agreement import KeyAgreements

PAUSE_MS = 2_000
REFUSED = "-TRYAGAIN"


def script(source, *arguments):
    return " ".join(["EVAL", quote(source), "1 KEY", *arguments])


def decrement():
    return script("local left = redis.call('GET', KEYS[1]) - 1 redis.call('SET', KEYS[1], left) return left")


def buy():
    return script("if redis.call('GET', KEYS[1]) + 0 < 1 then return 0 end redis.call('DECR', KEYS[1]) return 1")


def move(field):
    return script(
        "local sum = redis.call('HGET', KEYS[1], 'a') redis.call('HSET', KEYS[1], 'a', 0)"
        " return redis.call('HINCRBY', KEYS[1], ARGV[1], sum)",
        field,
    )


def lock(holder):
    return script(
        "if redis.call('EXISTS', KEYS[1]) == 1 and redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then return 0 end"
        " return redis.call('HINCRBY', KEYS[1], ARGV[1], 1)",
        holder,
    )


# The first step, that of the late node, that of the other one, and a read. Then the three replies in each serial order, and if
# the late node has not got its reservation in time.
RACES = {
    "a script and an increment": (
        ("SET KEY 10", decrement(), "INCRBY KEY 100", "GET KEY"),
        [("9", "109", "109"), ("109", "110", "109"), (REFUSED, "110", "110")],
    ),
    "a stock of one": (("SET KEY 1", buy(), buy(), "GET KEY"), [("1", "0", "0"), ("0", "1", "0"), (REFUSED, "1", "0")]),
    "a sum in a hash": (
        ("HSET KEY a 10", move("b"), move("c"), "HMGET KEY a b c"),
        [("10", "0", "[0, 10, 0]"), ("0", "10", "[0, 0, 10]"), (REFUSED, "10", "[0, nil, 10]")],
    ),
    "a reentrant lock": (
        ("DEL KEY", lock("late"), lock("other"), "HGETALL KEY"),
        [("1", "0", "[late, 1]"), ("0", "1", "[other, 1]"), (REFUSED, "1", "[other, 1]")],
    ),
    "a blocking pop": (
        ("RPUSH KEY x y z", "BRPOP KEY 0", "RPOP KEY", "LRANGE KEY 0 -1"),
        [("[KEY, z]", "y", "[x]"), ("[KEY, y]", "z", "[x]"), (REFUSED, "z", "[x, y]")],
    ),
    "a pop and a push": (
        ("RPUSH KEY x", "RPOP KEY", "RPUSH KEY y", "LRANGE KEY 0 -1"),
        [("x", "1", "[y]"), ("y", "2", "[x]"), (REFUSED, "2", "[x, y]")],
    ),
    "a code that is used once": (
        ("SET KEY code", "GETDEL KEY", "GETDEL KEY", "GET KEY"),
        [("code", "nil", "nil"), ("nil", "code", "nil"), (REFUSED, "code", "nil")],
    ),
}


def outcomes(steps, key, late, other, is_far):
    """For each number of hops after which the node is paused, until that is too late. `is_far`: its last frames wait, too."""
    first, late_step, other_step, read = (each.replace("KEY", key).replace(f"{key}S", "KEYS") for each in steps)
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
    monkeypatch.setattr(KeyAgreements, "run", lambda *_: False)
    monkeypatch.setattr(Hold, "must_agree", lambda _: False)


@pytest.mark.parametrize(
    "plant", [only_fenced, lambda monkeypatch: monkeypatch.setattr(Inquiry, "begin", Inquiry._give_up)]
)
def test_a_planted_fault_is_found(plant, monkeypatch):
    plant(monkeypatch)
    steps, orders = RACES["a stock of one"]
    assert any(outcome not in orders for _, outcome in outcomes(steps, "k", "c", "a", is_far=True))
