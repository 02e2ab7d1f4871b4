"""With default settings, a MULTI is one transaction, and a pipeline keeps the order on which task queues rely."""

import re
from hashlib import sha1
from itertools import count
from random import Random

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.fake import Connection, FakeNode
from tests.server.racing import Racing, encoded, parsed, says, script

from ringwise.server.connection.clients import Clients
from ringwise.server.connection.session import Session
from ringwise.server.connection.waves import Waves

FORMS = {
    "a MULTI": "MULTI; {}; EXEC",
    "a pipeline": "PING; {}",
    "a MULTI in pieces": "RW.CONSISTENCY local_quorum; MULTI; {}; GET a; GET b; EXEC",
}


def early_reads(form, writes, seen, implied):
    """Counts how often a client finds the effect of the last write, and then misses that of the first. One link is slow."""
    scene, rng, early = Scene(5, FAST), Random(0), 0
    for job in map(str, range(30)):
        scene.command("a>", f"SET claim{job} 1")
        name = "abcde"[int(job) % 5]
        scene.command("hold", f"{name}>{rng.choice('abcde'.replace(name, ''))}")
        scene.command(f"{name}>", FORMS[form].format(writes.replace("#", job)))
        if scene.command("e>", seen.replace("#", job)) == ["e< 1"]:
            early += scene.command("e>", implied.replace("#", job)) in (["e< 0"], ["e< nil"])
        scene.command("deliver")
        assert scene.command("e>", implied.replace("#", job)) in (["e< 1"], ["e< v"])
    return early


HANDOVERS = [
    ("HSET job# f v; RPUSH queue# job", "LLEN queue#", "HGET job# f"),
    ("SET job# v; ZADD queue# 1 job", "ZCARD queue#", "GET job#"),
    ("RPUSH queue# job; DEL claim#", "SETNX claim# 1", "LLEN queue#"),
    ("SET claim# 2; RPUSH queue# job; DEL claim# other", "SETNX claim# 1", "LLEN queue#"),
    ("HSET {j#}h f v; SADD {j#}s m; RPUSH queue# job; EXPIRE queue# 9", "LLEN queue#", "HGET {j#}h f"),
]


@pytest.mark.parametrize("handover", HANDOVERS, ids=lambda each: each[0])
@pytest.mark.parametrize("form", FORMS)
def test_a_worker_finds_what_it_was_handed(form, handover):
    assert not early_reads(form, *handover)


@pytest.mark.parametrize("handover", HANDOVERS, ids=lambda each: each[0])
def test_it_does_not_without_the_waves(handover, monkeypatch):
    monkeypatch.setattr(Waves, "must_wait", lambda *_: False)
    assert early_reads("a pipeline", *handover)


@pytest.mark.parametrize(
    "pair", ["HSET job# f v; RPUSH queue job#", "DEL old# older#; HSET job# f v", "SET job# v; SADD s# m; EXPIRE s# 9"]
)
def test_a_bulk_load_runs_in_a_few_waves(pair):
    scene = Scene(3, FAST)
    scene.send("b", "; ".join(pair.replace("#", str(at)) for at in range(60)))
    for _ in range(60):
        scene.hop()
    assert scene.output in (["b< 60"], ["b< 1"])


def test_queued_writes_run_after_their_client_has_gone():
    cluster = Racing(5)
    leaving = cluster.client().start(says("SET job v; RPUSH queue job"))
    cluster.until(lambda: leaving.session.client.activity.last_command == b"RPUSH")
    leaving.session.closed()
    assert cluster.client()("BLPOP queue 0") == ["queue", "job"]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("on_cluster_port", [False, True])
@pytest.mark.parametrize("line", ["MULTI; SET a{0} {1}; SET b{0} {1}; EXEC", "MSET a{0} {1} b{0} {1}"])
def test_racing_multis_leave_no_mixture(seed, on_cluster_port, line, monkeypatch):
    monkeypatch.setattr(Session, "on_cluster_port", on_cluster_port)
    cluster = Racing(5, seed)
    if line.startswith("MSET"):
        cluster.client()("RW.BUCKET SET 0 ATOMIC yes")
        cluster.until(lambda: all(node.bucket.rules.atomic for node in cluster.nodes))
    for at in range(15):
        cluster.race(says(line.format(at, value)) for value in "xy")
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


@pytest.mark.parametrize("seed", range(20))
def test_a_pipeline_has_the_replies_of_its_commands_one_by_one(seed):
    cluster = Racing(5, seed)
    forms = (
        "INCR #, SET # 1, DEL #, DEL # #, RPUSH # 1, LPOP #, HINCRBY # f 1, TYPE #, PING, SELECT 1, SELECT 0, SADD # 1"
    )
    keys, rng = ["a", "b", "c", "{a}d"], cluster.rng
    lines = [re.sub("#", lambda _: rng.choice(keys), each) for each in rng.choices(forms.split(", "), k=60)]
    cluster.client()("SELECT 1; DEL a")
    alone, piped = Connection(FakeNode()), Connection(node := cluster.nodes[0])
    piped._later = cluster.due.setdefault(node.id, [])
    piped._later.append(lambda: piped.session.receive(encoded(";".join(lines))))
    cluster.until(lambda: len(parsed(piped.output)) == len(lines))
    assert piped.output == b"".join(alone.send(encoded(line)) for line in lines)


@pytest.mark.parametrize(("conditions", "is_whole"), [("agreed", True), ("ordered", False)])
def test_a_linearizable_command_marks_another_key_only_to_keep_its_multi_whole(conditions, is_whole):
    cluster = Racing()
    cluster.client()(f"RW.BUCKET SET 0 CONDITIONS {conditions}")
    assert cluster.client()("MULTI; RW.AT linearizable SET x 1; SET y 1; EXEC") == ["OK", "OK"]
    assert [*map(cluster.is_linearizable, "xy")] == [True, is_whole]


def test_a_script_can_be_loaded_and_called():
    name = sha1(b"return 7").hexdigest()
    replies = Racing().client()(f"MULTI; INCR x; INCR y; SCRIPT LOAD return%207; EVALSHA {name} 1 z; EXEC")
    assert replies == [1, 1, name, 7]


def test_its_reads_count_as_hits_and_misses():
    info = Racing().client()("SET x 1; MULTI; GET x; GET y; GET z; EXEC; INFO stats")
    assert "keyspace_hits:1\r" in info and "keyspace_misses:2\r" in info


@pytest.mark.parametrize(
    "line",
    [
        "MSETNX x 1 y 1",
        script("redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1)", "x", "y"),
        script("redis.call('SET', KEYS[1], 1) redis.pcall('GET', 'y')", "x"),
        script("redis.call('SET', KEYS[1], 1) redis.call('KEYS', '*')", "x"),
        script("redis.call('MSET', 'x', 1, 'y', 1)"),
        script("redis.call('SET', 'x', 1)", "y", "z"),
    ],
)
@pytest.mark.parametrize("others", ["INCR a; INCR b", "INCR {x}a; INCR {x}b"])
def test_the_cluster_port_refuses_in_a_multi_what_it_refuses_alone(line, others, monkeypatch):
    monkeypatch.setattr(Session, "on_cluster_port", True)
    ask = Racing(5).client()
    assert ask(line).startswith("-CROSSSLOT")
    assert ask(f"MULTI; {others}; {line}; EXEC").startswith("-CROSSSLOT")
    *counts, refusal = ask(f"RW.BUCKET SET 0 CONDITIONS ordered; MULTI; {others}; {line}; EXEC")
    assert counts == [1, 1] and str(refusal).startswith("-CROSSSLOT")
    assert ask("EXISTS x y") == 0


def test_an_atomic_bucket_refuses_a_whole_multi_with_a_command_across_slots(monkeypatch):
    monkeypatch.setattr(Session, "on_cluster_port", True)
    ask = (cluster := Racing(5)).client()
    ask("RW.BUCKET SET 0 ATOMIC yes")
    cluster.until(lambda: all(node.bucket.rules.atomic for node in cluster.nodes))
    assert ask("MULTI; INCR a; INCR b; MSETNX x 1 y 1; EXEC").startswith("-CROSSSLOT")
    assert ask("EXISTS a b x y") == 0


def test_a_cut_for_a_command_across_slots_is_not_blamed_on_a_limit(monkeypatch):
    monkeypatch.setattr(Session, "on_cluster_port", True)
    reasons = []
    monkeypatch.setattr(Clients, "note_cut", lambda _self, _address, reason: reasons.append(reason))
    Racing(5).client()("RW.BUCKET SET 0 CONDITIONS ordered; MULTI; INCR a; INCR b; MSETNX x 1 y 1; EXEC")
    assert reasons == ["a command cannot be in a transaction"]


def test_scripts_on_a_group_each_are_one_transaction_on_the_cluster_port(monkeypatch):
    monkeypatch.setattr(Session, "on_cluster_port", True)
    ask, source = Racing(5).client(), "return redis.call('INCR', KEYS[1])"
    lines = f"{script(source, 'x', 'unused')}; {script(source, 'y')}; MSET a 1 b 2; MSETNX {{z}}a 1 {{z}}b 1"
    assert ask(f"MULTI; {lines}; EXEC") == [1, 1, "OK", 1]
    assert "transactions_in_parts:0" in ask("INFO ringwise")


def tagged_multi(tag):
    return f"MULTI; SET {{k}}{tag} 1 NX; INCR {tag}; EXEC"


@pytest.mark.parametrize(("name", "paths"), [("a", "*>*"), ("d", "*>*"), ("d", "abc>abc")])
def test_a_reset_of_links_cuts_no_multi(name, paths):
    scene = Scene(5, FAST)
    scene.command("tick", 2 * FAST.request_timeout_ms)
    scene.command("cut", paths)
    assert scene.command(f"{name}>", tagged_multi("x")) + scene.command("tick", 80) == []
    assert scene.command("heal") + scene.command("tick", 40) == [f"{name}< [OK, 1]"]
    assert scene.command("info", name, "transactions_in_parts") == ["transactions_in_parts:0"]


@pytest.mark.parametrize(("name", "paths"), [("a", "bc"), ("d", "abc>abc")])
def test_only_the_first_multis_of_a_partition_wait_for_their_majority(name, paths):
    scene = Scene(5, FAST)
    scene.command("cut", paths)
    assert scene.command(f"{name}>", tagged_multi("x")) + scene.command("tick", FAST.request_timeout_ms - 50) == []
    assert scene.command("tick", 150) == [f"{name}< -NOQUORUM"]
    assert scene.command(f"{name}>", tagged_multi("y")) == [f"{name}< -NOQUORUM"]
