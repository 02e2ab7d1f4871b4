"""R12: a transaction on one group sees a snapshot, although its keys are set without a pause."""

from itertools import count
from random import Random

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.consensus import read_set
from ringwise.core.transactions.locking import Locking

LINES = ["MGET {k}x {k}y", "MULTI; INCR {k}n; MGET {k}x {k}y; EXEC"]


def amid_sets(line, seed=0):
    """Between the messages of b, a client of a sets x and then y to ever greater numbers, and b hears of neither."""
    scene, rng, replies, waiting = Scene(3, FAST), Random(seed), [], []
    sets = (f"SET {{k}}{key} {number}" for number in count(1) for key in "xy")
    scene.command("a>", "MSET {k}x 0 {k}y 0")
    scene.command("drop", "a>b", "Write")
    scene._client("b", line, replies.append)
    for hop in range(500):
        scene.command("hold", "b")
        for _ in range(hop % 2 * rng.randint(1, 2)):
            if not waiting:
                waiting.append(next(sets))
                scene._client("a", waiting[0], lambda _: waiting.clear())
                scene.run()
        scene.command("tick", 10)
        scene.do_deliver()
        scene.hop()
        if replies:
            break
    scene.run()
    assert not waiting and not any(node.lock_manager.entries for node in scene.nodes)
    return replies[0]


@pytest.mark.parametrize("has_many_keys", [False, True])
@pytest.mark.parametrize("line", LINES)
def test_the_sets_wait_until_the_owners_have_compared_all_keys(line, has_many_keys, monkeypatch):
    if has_many_keys:
        monkeypatch.setattr(read_set, "PACED_AT_ONCE", 1)
    for seed in range(12):
        reply = amid_sets(line, seed)
        x, y = map(int, reply[1] if "MULTI" in line else reply)
        assert 0 < y <= x <= y + 1


@pytest.mark.parametrize("line", LINES)
def test_it_is_refused_rather_than_torn_if_the_sets_do_not_wait(line, monkeypatch):
    monkeypatch.setattr(Locking, "_may_wait_for", lambda *_: False)
    assert str(amid_sets(line)).startswith("-TRYAGAIN")
