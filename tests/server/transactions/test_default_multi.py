"""With default settings, a MULTI is one transaction, and a pipeline keeps the order on which task queues rely."""

from itertools import count

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.racing import Racing, says

from ringwise.server.connection.waves import Waves

FORMS = {
    "a MULTI": "MULTI; {}; EXEC",
    "a pipeline": "{}",
    "a MULTI in pieces": "MULTI; {}; SELECT 0; GET a; GET b; EXEC",
}


def early_reads(form, writes, seen, implied, seeds=range(3)):
    """Counts how often a client finds the effect of the last write, and then misses that of the first."""
    early = []

    def worker(job):
        while not (yield seen.replace("#", job)):
            pass
        early.append(not (yield implied.replace("#", job)))

    for seed in seeds:
        cluster = Racing(5, seed)
        for job in map(str, range(12)):
            cluster.client()(f"SET claim{job} 1")
            nodes = cluster.rng.sample(cluster.nodes, 2)
            cluster.race([says(FORMS[form].format(writes.replace("#", job))), worker(job)], nodes)
    return sum(early)


HANDOVERS = [
    ("HSET job# f v; RPUSH queue# job", "LLEN queue#", "HGET job# f"),
    ("SET job# v; ZADD queue# 1 job", "ZCARD queue#", "GET job#"),
    ("RPUSH queue# job; DEL claim#", "SETNX claim# 1", "LLEN queue#"),
]


@pytest.mark.parametrize("handover", HANDOVERS, ids=lambda each: each[0])
@pytest.mark.parametrize("form", FORMS)
def test_a_worker_finds_what_it_was_handed(form, handover):
    assert not early_reads(form, *handover)


def test_it_does_not_without_the_waves(monkeypatch):
    monkeypatch.setattr(Waves, "must_wait", lambda *_: False)
    assert early_reads("a pipeline", *HANDOVERS[0])


@pytest.mark.parametrize("pair", ["HSET job# f v; RPUSH queue job#", "DEL job#; HSET job# f v"])
def test_a_bulk_load_runs_in_a_few_waves(pair):
    scene = Scene(3, FAST)
    scene.send("b", "; ".join(pair.replace("#", str(at)) for at in range(60)))
    for _ in range(30):
        scene.hop()
    assert scene.output in (["b< 60"], ["b< 1"])


@pytest.mark.parametrize("seed", range(3))
def test_racing_multis_leave_no_mixture(seed):
    cluster = Racing(5, seed)
    for at in range(15):
        cluster.race(says(f"MULTI; SET a{at} {value}; SET b{at} {value}; EXEC") for value in "xy")
        assert cluster.client()(f"MGET a{at} b{at}") in (["x", "x"], ["y", "y"])


def crashes(nodes, first, name, line, victim):
    """Yields a scene and its output for each message after which the victim can die."""
    for hops in count():
        scene = Scene(nodes, FAST)
        scene.command("c>", first)
        scene.send(name, line)
        for _ in range(hops):
            scene.hop()
        if scene.output:
            assert hops > 3
            return
        yield scene, scene.command("crash", victim) + scene.command("tick", 3 * FAST.request_timeout_ms)


@pytest.mark.parametrize("victim", "ab")
def test_a_kill_leaves_no_half(victim):
    for scene, output in crashes(3, "PING", "b", "MULTI; SET x 1; INCR y; EXEC", victim):
        found = scene.command("c>", "MGET x y")
        if victim == "b":
            assert found in (["c< [1, 1]"], ["c< [nil, nil]"])
        else:
            assert output + found == ["b< [OK, 1]", "c< [1, 1]"]


@pytest.mark.parametrize("victim", "ab")
@pytest.mark.parametrize("line", ["MULTI; LRANGE k 0 59; LTRIM k 60 -1; EXEC", "RPOP k 60"])
@pytest.mark.parametrize("size", [1, pytest.param(20_000, marks=pytest.mark.long)])
def test_a_batch_of_jobs_survives_the_death_of_its_owner(size, line, victim):
    for scene, output in crashes(5, "; ".join([f"RPUSH k {'j' * size}"] * 70), "d", line, victim):
        assert "".join(output).count("j") == 60 * size
        assert scene.command("c>", "LLEN k") == ["c< 10"]
