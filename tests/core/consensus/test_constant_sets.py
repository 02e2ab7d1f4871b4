"""R12: a transaction on one group sees a snapshot, although its keys are set without a pause."""

from itertools import chain, repeat

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.racing import script

from ringwise.core.slices import PACED_AT_ONCE
from ringwise.core.transactions.locking import Locking

LINES = ["MGET {k}x {k}y", "MULTI; INCR {k}n; MGET {k}x {k}y; EXEC"]


def amid_sets(line, turning_point, before_each_hop=None):
    """Between the messages of b, a client of a sets y again and again. At one point it sets x, and from then on y is 1, too."""
    scene, replies, waiting = Scene(3, FAST), [], []
    sets = chain(["SET {k}y 0"] * turning_point, ["SET {k}x 1"], repeat("SET {k}y 1"))
    scene.command("a>", "MSET {k}x 0 {k}y 0")
    scene.command("drop", "a>b", "Write")
    scene._client("b", line, replies.append)
    for _ in range(500):
        scene.command("hold", "b")
        if not waiting:
            waiting.append(next(sets))
            scene._client("a", waiting[0], lambda _: waiting.clear())
            scene.run()
        scene.command("tick", 10)
        if before_each_hop:
            before_each_hop(scene)
        scene.do_deliver()
        scene.hop()
        if replies:
            break
    scene.run()
    assert not waiting and not any(node.across_groups.lock_manager.entries for node in scene.nodes)
    return replies[0]


@pytest.mark.parametrize("line", LINES)
def test_the_sets_wait_until_the_owners_have_compared_all_keys(line):
    replies = [amid_sets(line, turning_point) for turning_point in range(45)]
    seen = {"".join(each[1] if "MULTI" in line else each) for each in replies}
    assert {"00", "11"} <= seen <= {"00", "10", "11"}


@pytest.mark.parametrize("line", LINES)
def test_it_is_refused_rather_than_torn_if_the_sets_do_not_wait(line, monkeypatch):
    monkeypatch.setattr(Locking, "_may_wait_for", lambda *_: False)
    assert str(amid_sets(line, 0)).startswith("-TRYAGAIN")


def test_a_transaction_on_very_many_keys_sees_a_snapshot_too():
    line = "MGET {k}x {k}y " + " ".join(f"{{k}}{number}" for number in range(PACED_AT_ONCE))
    seen = {"".join(amid_sets(f"MULTI; INCR {{k}}n; {line}; EXEC", point)[1][:2]) for point in range(10)}
    assert "11" in seen and "01" not in seen


def test_a_script_that_never_finds_all_its_keys_gives_the_lock_back():
    def evict(scene):
        scene.node("b").bucket.evicts = True

    source = "redis.call('GET', KEYS[1]) return redis.call('INCR', '{k}' .. table.concat(redis.call('TIME')))"
    assert amid_sets(script(source, "{k}y"), 0, evict).startswith("-TRYAGAIN the keys of the transaction")


def test_the_sets_do_not_wait_while_a_backup_pauses_the_transaction():
    locks = []

    def back_up(scene):
        pause = scene.node("b").steps.keys.pause
        locks.append(len(scene.node("a").across_groups.lock_manager.entries))
        if len(locks) == 1:
            pause.begin(lambda: None)
        elif len(locks) == 80:
            pause.end()

    assert amid_sets(LINES[1], 0, back_up) == [1, ["1", "1"]]
    assert any(locks[:60]) and locks[60:80] == [0] * 20


def test_the_lock_of_the_leaseholder_passes_one_that_waits_for_its_step():
    times_ms, others = [], []

    def compete(scene):
        if not times_ms:
            node = scene.node("c")
            node.transactions.contended.note(node.bucket, [node.bucket.group_of(b"{k}m")])
            scene._client("c", "MULTI; INCR {k}m; INCR other; EXEC", others.append)
        times_ms.append(scene.now_ms)

    assert amid_sets(LINES[1], 0, compete) == [1, ["1", "1"]] and others == [[1, 1]]
    assert times_ms[-1] - times_ms[0] < FAST.request_timeout_ms / 2
