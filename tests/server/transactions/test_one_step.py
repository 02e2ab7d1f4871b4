"""MULTI on one key is one step, and WATCH guards it (R11): through owners and other nodes, on both kinds of keys."""

from __future__ import annotations

import pytest
from tests.server.racing import Racing, says

from ringwise.server.execute import group_step


@pytest.fixture
def cluster():
    return Racing(5)


@pytest.fixture(params=["ordinary", "linearizable"])
def kind(request, cluster):
    """The key "k" is 0."""
    assert cluster.client()("SET k 0" + " NX" * (request.param == "linearizable")) == "OK"
    return request.param


@pytest.fixture(params=["owners", "others"])
def ask(request, cluster):
    return cluster.client(getattr(cluster, request.param)[-1])


@pytest.mark.usefixtures("kind")
def test_nobody_sees_a_half_or_comes_in_between(cluster):
    lines = "MULTI; INCR k; PING; INCR k; EXEC", "MULTI; GET k; GET k; EXEC", "GET k"
    history = cluster.race(says(*[line] * 5) for line in lines * 5)
    written, pairs, read = ([each.reply for each in history if each.line == line] for line in lines)
    assert sorted(written) == [[number, "PONG", number + 1] for number in range(1, 50, 2)]
    assert all(first == second for first, second in pairs)
    assert {int(each) % 2 for each in read + [first for first, _ in pairs]} == {0}


@pytest.mark.usefixtures("kind")
def test_all_commands_have_one_time(ask):
    assert ask("MULTI; SET k 1 PX 1;" + "INCRBY k 0; PTTL k;" * 100 + "EXEC") == ["OK", *[1] * 200]


@pytest.mark.parametrize("line", ["SET k 0 PX 1 NX; INCR k", "SET k 0 PX 15 NX; INCR k", "INCR k; PEXPIRE k 15 NX"])
def test_the_counter_of_a_rate_limiter_always_expires(cluster, line):
    history = cluster.race(says(*[f"MULTI; {line}; PEXPIRETIME k; EXEC"] * 60) for _ in range(5))
    windows = {}
    for each in history:
        windows.setdefault(each.reply[2], []).append(each.reply[line.startswith("SET")])
    assert len(windows) > 1 and min(windows) > 0
    assert all(sorted(counts) == [*range(1, len(counts) + 1)] for counts in windows.values())
    cluster.pass_time(100)
    assert cluster.client()("EXISTS k") == 0


@pytest.mark.parametrize("first", ["SET k 0", "SET k 0 NX"])
def test_all_or_nothing_whenever_its_node_dies(first):
    outcomes = set()
    for turns in range(12):
        cluster = Racing(3, turns)
        assert cluster.client()(first) == "OK"
        [client] = cluster.start([says("MULTI; APPEND k a; APPEND k b; APPEND k c; EXEC")], cluster.owners)
        for _ in range(turns):
            cluster.advance()
        cluster.die(cluster.nodes.index(client.node))
        outcomes.add((any(each.reply for each in client.history), cluster.client()("GET k")))
    assert outcomes - {(False, "0abc")} == {(False, "0"), (True, "0abc")}


@pytest.mark.usefixtures("kind")
def test_a_command_that_fails_undoes_no_other(ask):
    first, failed, last = ask("MULTI; INCR k; SADD k m; INCR k; EXEC")
    assert (first, failed[:10], last, ask("GET k")) == (1, "-WRONGTYPE", 2, "2")


@pytest.mark.usefixtures("kind")
def test_too_long_replies_undo_all(ask, monkeypatch):
    monkeypatch.setattr(group_step, "REPLIES_BYTES_MAX", 100)
    assert ask("MULTI;" + "INCR k;" * 50 + "EXEC").startswith("-EXECABORT")
    assert ask("GET k") == "0"


@pytest.mark.usefixtures("kind")
def test_large_steps_run(ask):
    assert ask("WATCH k; MULTI;" + "INCR k;" * 300 + "EXEC")[-1] == 300
    assert ask(f"WATCH k; MULTI; DEL k; SADD k {' '.join(map(str, range(2_100)))}; EXEC") == [1, 2_100]
    value = "x" * 2**20
    assert ask("WATCH k; MULTI; DEL k;" + f"GETSET k {value};" * 9 + "EXEC") == [1, None, *[value] * 8]


def test_what_is_no_step_is_refused_after_watch_and_a_batch_otherwise(ask):
    assert ask("WATCH k; MULTI; INCR k; SELECT 1; EXEC").startswith("-EXECABORT")
    assert ask("MULTI; INCR k; SELECT 1; EXEC")[0] == 1


@pytest.mark.usefixtures("kind")
def test_watch_loses_no_update(cluster):
    def add_three():
        added = 0
        while added < 3:
            number = int((yield "WATCH k; GET k"))
            added += (yield f"MULTI; SET k {number + 1}; EXEC") == ["OK"]

    history = cluster.race(add_three() for _ in range(12))
    assert cluster.client()("GET k") == "36" and None in [each.reply for each in history]


LARGE = "SADD k " + " ".join(f"m{number}" for number in range(400))


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
@pytest.mark.parametrize(
    ("before", "between", "runs"),
    [
        *[("SET k 0", each, False) for each in ("SET k 0", "INCR k; DECR k", "DEL k", "EXPIRE k 99", "FLUSHDB")],
        *[("SET k 0", each, True) for each in ("GET k", "SET j 1", "SETNX k 1", "SADD k m", "SELECT 1; FLUSHDB")],
        *[("PING", each, False) for each in ("SET k 0", "SET k 0; DEL k", "SET k 0; FLUSHDB")],
        *[("PING", each, True) for each in ("GET k", "GETDEL k", "SET k 1 XX")],
        ("SET k 0", "FLUSHDB; SET k 0", False),
        ("PING", "DEL k", False),  # unlike in Redis: it writes a tombstone, for values that a partition may hide
        ("INCR k", "INCR k", False),
        ("SET k 0 PX 300", "PING", False),
        ("SET k 0 PXAT 1", "PING", True),
        pytest.param(LARGE, "SREM k m7", False, id="large-changed"),
        pytest.param(LARGE, "SADD k m7", True, id="large"),
    ],
)
def test_exec_runs_unless_the_key_has_changed(cluster, level, before, between, runs):
    watcher, other = cluster.client(cluster.others[0]), cluster.client(cluster.owners[1])
    other(f"RW.CONSISTENCY {level}; {before}")
    assert watcher("WATCH k") == "OK"
    other(between)
    cluster.run()
    cluster.pass_time(400)
    assert watcher("MULTI; SET k mine; EXEC") == (["OK"] if runs else None)
    assert (watcher("GET k") == "mine") == runs


@pytest.mark.parametrize("end", ["UNWATCH", "MULTI; DISCARD", "MULTI; EXEC", "RESET"])
def test_a_watch_ends(ask, end):
    assert ask(f"WATCH k; INCR k; {end}; MULTI; INCR k; EXEC") == [2]


@pytest.mark.parametrize("write", ["SET k 1", "INCR k", "SETNX k 1"])
def test_watch_keeps_its_place_in_a_pipeline(ask, write):
    assert ask(f"{write}; WATCH k; MULTI; INCR k; EXEC") == [2]
    assert ask(f"DEL k; WATCH k; {write}; WATCH k; MULTI; INCR k; EXEC") is None
