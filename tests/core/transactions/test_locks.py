"""R20: after a conflict, a transaction locks its groups, and other changes of them wait."""

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.racing import Racing, says, script

from ringwise.core.fibers import Future
from ringwise.core.transactions.locking import Locking, LockSet
from ringwise.server.execute.used_groups import UsedGroups

ACCOUNTS = [f"account{at}" for at in range(8)]
MOVE = "redis.call('INCR', KEYS[1]) return redis.call('INCRBY', KEYS[2], -1)"
SUM = "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + (redis.call('GET', key) or 0) end return sum"
TIMEOUT_MS = FAST.request_timeout_ms


def in_turn(scene, node, work, *arguments):
    scene.begin(node)
    work(*arguments)
    scene.step(node)
    return scene.command("trace")


class Lock:
    """Locks keys of one letter for a transaction that never runs."""

    def __init__(self, scene, name, is_exclusive=True, misses=0, keys="k"):
        self.scene, self.node, self.is_held = scene, scene.node(name), False
        self.decision = b"%d" % id(self)
        in_turn(
            self.scene,
            self.node,
            self.node.fibers.start,
            self._take,
            LockSet({key.encode(): is_exclusive for key in keys}, 1 + misses),
        )

    def _take(self, wanted):
        self.node.transactions.locking.lock(self.decision, self.node.bucket, wanted)
        self.is_held = True

    def end(self):
        return in_turn(self.scene, self.node, self.node.transactions.locking.unlock, self.decision)


@pytest.fixture
def scene():
    scene = Scene(5, FAST)
    scene.command("a>", "SET k 5")
    return scene


def is_idle(cluster):
    return not any(
        node.across_groups.lock_manager.entries or node.transactions.locking.leases for node in cluster.nodes
    )


@pytest.mark.parametrize("name", "abd")
@pytest.mark.parametrize(("line", "reply"), [("INCR k", 6), ("DEL k", 1), ("GETDEL k", 5), ("RPUSH {k}list x", 1)])
def test_an_update_waits_without_a_deadline(scene, name, line, reply):
    lock = Lock(scene, "b", is_exclusive=False)
    assert scene.command(f"{name}>", line) + scene.command("tick", 3 * TIMEOUT_MS) == []
    assert scene.command("c>", "GET k") == ["c< 5"]
    assert lock.end() == [f"{name}< {reply}"] and is_idle(scene)


def test_readers_share_a_lock_but_pass_no_writer(scene):
    first, second = Lock(scene, "a", is_exclusive=False), Lock(scene, "d", is_exclusive=False)
    assert first.is_held and second.is_held and scene.command("c>", "INCR k") == []
    third = Lock(scene, "b", is_exclusive=False)
    assert first.end() == [] and not third.is_held
    assert second.end() == ["c< 6"] and third.is_held


def test_readers_of_single_keys_do_not_starve_a_reader_of_several():
    scene = Scene(3, FAST)
    first = Lock(scene, "a", is_exclusive=False, keys="x")
    scene.command("a>", "INCR x")
    wide = Lock(scene, "b", is_exclusive=False, keys="xy")
    Lock(scene, "c", is_exclusive=False, keys="y")
    assert scene.command("a>", "INCR y") == first.end() == ["a< 1"] and wide.is_held


def test_a_lock_that_is_never_ended_lapses(scene, monkeypatch):
    monkeypatch.setattr("ringwise.core.transactions.lock_manager.LIFE_TIMEOUTS", 2)
    Lock(scene, "b")
    assert scene.command("d>", "INCR k") == [] and scene.command("tick", 3 * TIMEOUT_MS) == ["d< 6"]


def test_a_lock_waits_for_the_update_that_is_under_way(scene):
    scene.command("hold", "a>c")
    scene.command("c>", "INCR k")
    assert not (lock := Lock(scene, "b")).is_held
    assert scene.command("deliver") == ["c< 6"] and lock.is_held


@pytest.mark.parametrize("name", "ad")
@pytest.mark.parametrize(("fault", "within_ms"), [("crash", 100), ("pause", 2.5 * TIMEOUT_MS)])
def test_a_lock_ends_with_its_coordinator(scene, name, fault, within_ms):
    assert Lock(scene, "e").is_held
    scene.command(f"{name}>", "INCR k")
    assert scene.command("tick", 400) == []
    assert scene.command(fault, "e") + scene.command("tick", int(within_ms)) == [f"{name}< 6"]


def test_a_silent_owner_is_left_out(scene):
    scene.command("pause", "a")
    lock = Lock(scene, "b")
    scene.command("tick", 3 * FAST.hedge_ms)
    assert lock.is_held
    lock.end()
    scene.command("resume", "a")
    assert is_idle(scene)


def test_a_plain_set_waits_only_after_a_miss(scene):
    assert Lock(scene, "b").is_held and scene.command("a>", "SET k 7") == ["a< OK"]


@pytest.mark.parametrize("name", "ad")
@pytest.mark.parametrize("is_cold", [False, True])
@pytest.mark.parametrize(
    ("rest", "reply"), [("GET k", 7), ("SET k 8; GET k", 8), ("INCR k", 8), ("STRLEN k; GETDEL k", 7)]
)
def test_nothing_passes_a_set_that_waits(scene, name, is_cold, rest, reply):
    lock = Lock(scene, "b", misses=1)
    assert scene.command(f"{name}>", f"SET k 7; {rest}") == [] and scene.command("show") == ["a: 5", "b: 5", "c: 5"]
    if is_cold:
        scene.command("unload", "a")
    assert lock.end() + (scene.command("load", "a") if is_cold else []) == [f"{name}< {reply}"]


@pytest.mark.parametrize("name", "ad")
@pytest.mark.parametrize("has_events", [False, True])
def test_a_set_waits_as_long_as_the_lock_lasts(scene, name, has_events):
    for line in ("a> CONFIG SET notify-keyspace-events KEA", "c> PSUBSCRIBE __key*nothing*", "tick 1500") * has_events:
        scene.command(*line.split())
    lock = Lock(scene, "b", misses=1)
    scene.command("tick", 10)
    assert scene.command(f"{name}>", "SET k 7; GET k") + scene.command("tick", 4 * TIMEOUT_MS) == []
    assert lock.end() == [f"{name}< 7"]


def test_a_flush_ends_the_wait(scene):
    Lock(scene, "b", misses=1)
    scene.command("a>", "SET k 7; INCR k")
    assert sorted(scene.command("c>", "FLUSHALL") + scene.command("tick", 100)) == ["a< 8", "c< OK"]


def test_with_key_events_a_locked_run_outlasts_the_first_owner(monkeypatch):
    """b takes the place of the first owner, and so holds its steps back behind the INCR that it has forwarded."""
    scene, pauses, check = Scene(3, FAST), [], UsedGroups.prepare

    def pause_and_check(used, *given, **named):
        if len(pauses) < 2:
            pauses.append(Future())
            pauses[-1].get()
        check(used, *given, **named)

    monkeypatch.setattr(UsedGroups, "prepare", pause_and_check)
    for line in ("a> CONFIG SET notify-keyspace-events KEA", "c> PSUBSCRIBE __key*nothing*", "tick 1500", "a> SET k 5"):
        scene.command(*line.split())
    assert scene.command("b>", script(SUM, "k", "z")) + scene.command("a>", "INCR k") == ["a< 6"]
    in_turn(scene, scene.node("b"), pauses[0].set)
    assert scene.command("b>", "INCR k") + scene.command("crash", "a") + scene.command("tick", 100) == []
    assert in_turn(scene, scene.node("b"), pauses[1].set) + scene.command("tick", 100) == ["b< 7", "b< 7"]


def transfers(cluster):
    """Returns the longest wait."""

    def client():
        for _ in range(5):
            assert isinstance((yield script(MOVE, *cluster.rng.sample(ACCOUNTS, 2))), int)
            assert (yield script(SUM, *cluster.rng.sample(ACCOUNTS, 8))) == 0

    history = cluster.race(client() for _ in range(12))
    cluster.until(lambda: is_idle(cluster))
    return max(each.ended - each.began for each in history)


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, 6))])
def test_transactions_on_few_keys_do_not_jam(nodes, seed):
    assert transfers(Racing(nodes, seed)) < TIMEOUT_MS / 2


def test_they_do_if_each_node_asks_itself_first(monkeypatch):
    monkeypatch.setattr("tests.server.racing.PATIENCE_MS", 2 * TIMEOUT_MS)
    monkeypatch.setattr(Locking, "_in_order", lambda own, owners: sorted(owners, key=own._peers.me.__ne__))
    with pytest.raises(AssertionError, match="it does not happen"):
        transfers(Racing(3))


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(("write", "runs_max"), [("INCRBY {} 0", 3), ("SET {} 1", 4)])
def test_a_reader_of_many_busy_groups_needs_few_runs(nodes, write, runs_max, monkeypatch):
    cluster, runs, check, keys = Racing(nodes), [], UsedGroups.prepare, [f"key{at}" for at in range(60)]
    cluster.client()("MSET " + " 1 ".join(keys) + " 1")

    def note_run(used, *given, **named):
        runs.append(used)
        check(used, *given, **named)

    def writer():
        while not history:
            assert (yield write.format(cluster.rng.choice(keys))) in (1, "OK")

    monkeypatch.setattr(UsedGroups, "prepare", note_run)
    history = []
    writers = cluster.start(writer() for _ in range(nodes))
    history += cluster.race([says(script(SUM, *keys))])
    cluster.finish(writers)
    assert history[0].reply == len(keys) and 2 <= len(runs) <= runs_max
