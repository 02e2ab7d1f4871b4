"""V10: in a MULTI on several groups, a condition makes its key linearizable, and no other one."""

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.fake import Connection
from tests.server.racing import Racing, encoded, script

from ringwise.core.data.merging.linearizable import is_linearizable

TAKE = "redis.call('SET', KEYS[1], 0, 'NX')"
TICKET = "MULTI; SET k 0 NX; SET title x; EXEC"
MARKING = [
    "SET k 0 NX",
    "RW.AT strong SET k 0 NX",
    "SETNX k 0",
    "MSETNX k 0",
    "HSETNX k f 0",
    "HSETEX k FNX FIELDS 1 f 0",
    "SET k 1; SET k 0 XX",
    "SET k 1; SET k 0 IFEQ 1",
    "SET k 1; DELIFEQ k 1",
    "SET k 1; DELEX k IFNE 0",
    "SET {k}old 0; COPY {k}old k",
    "SET {k}old 0; RENAMENX {k}old k",
    "SET other 0; COPY other k",
    "SET other 0; RENAMENX other k",
    script(TAKE, "k"),
]
NOT_MARKING = [
    "SET k 0",
    "SET k 0 XX",
    "SET k 0 NX XX",
    "MSETNX k 0 other 0",
    "SET other 0; COPY other k REPLACE",
    script(TAKE, "k", "other"),
    script(f"{TAKE} redis.call('GET', 'other')", "k"),
]


def test_a_condition_marks_its_key_within_the_one_transaction():
    cluster = Racing(5)
    for number, line in enumerate(MARKING + NOT_MARKING):
        for node in cluster.owners[0], cluster.others[0]:
            ask = cluster.client(node)
            assert ask(f"FLUSHDB; MULTI; {line}; SET title {number}; EXEC")[-1] == "OK"
            cluster.run()
            marked = [key for key in ("k", "{k}old", "other", "title") if cluster.is_linearizable(key)]
            assert marked == ["k"] * (line in MARKING), line
            assert "transactions_in_parts:0" in ask("INFO ringwise")


@pytest.mark.parametrize("first", ["RW.BUCKET SET 0 CONDITIONS ordered", "WATCH k"])
def test_it_marks_none_with_ordered_conditions_or_after_watch(first):
    ask = (cluster := Racing()).client()
    ask(first)
    assert ask(TICKET) == ["OK", "OK"] and not cluster.is_linearizable("k")


@pytest.mark.parametrize("name", "ad")
def test_only_one_side_of_a_partition_gives_out_tickets(name):
    scene = Scene(5, FAST)
    assert scene.command(f"{name}>", TICKET) == [f"{name}< [OK, OK]"]
    scene.command("cut", "cd")
    assert scene.command("a>", "INCR k") == ["a< 1"]
    assert scene.command("c>", "INCR k") + scene.command("tick", 3 * FAST.request_timeout_ms) == ["c< -NOQUORUM"]


@pytest.mark.parametrize("slow", ["a", "bc"])
def test_the_reply_waits_for_the_disks_of_a_majority(slow, monkeypatch):
    scene = Scene(3, FAST)
    for name in slow:
        scene.node(name).store.sync_mode = "periodic"
        monkeypatch.setattr(scene.node(name).store, "sync_soon", lambda: None)
    assert scene.command("a>", "MULTI; SET x 0; SET title x; EXEC") == ["a< [OK, OK]"]
    assert scene.command("a>", TICKET) == []
    assert [line for name in slow for line in scene.command("disk", name, "ok")] == ["a< [OK, OK]"]


def test_the_mark_needs_a_majority_in_each_data_centre():
    scene = Scene(3, FAST, ("east", "east", "west"))
    node, line = scene.node("a"), "RW.CONSISTENCY strong; " + TICKET
    assert scene.command("a>", line) == ["a< [OK, OK]"]
    assert is_linearizable(node.store.records[node.bucket.row_key(b"k")])
    scene.command("cut", "c")
    assert scene.command("a>", line.replace("NX", "XX")) == ["a< [OK, OK]"]
    scene.command("tick", 2 * FAST.request_timeout_ms)
    assert scene.command("a>", line.replace(" k ", " {k}new ")) == ["a< -NOQUORUM"]


@pytest.mark.parametrize("line", ["SET k 0 NX", script(TAKE, "k")], ids=["command", "script"])
def test_without_one_data_centre_it_is_refused_whole(line):
    scene = Scene(3, FAST, ("x", "y", "z"))
    scene.command("cut", "c")
    scene.command("tick", 2 * FAST.request_timeout_ms)
    replies = scene.command("a>", f"RW.CONSISTENCY quorum; MULTI; {line}; SET title x; EXEC")
    assert replies + scene.command("tick", 3 * FAST.request_timeout_ms) == ["a< -NOQUORUM"]
    assert scene.node("a").bucket.row_key(b"title") not in scene.node("a").store.records


def test_a_refused_condition_does_not_mark_what_another_client_writes():
    cluster = Racing()
    node = cluster.owners[0]
    cluster.client(node)("SET k 1")
    first, second = Connection(node), Connection(node)
    first._later = second._later = cluster.due.setdefault(node.id, [])
    first.session.receive(encoded(TICKET))
    second.session.receive(encoded("MULTI; INCR k; SET other x; EXEC"))
    cluster.until(lambda: not (first.session.busy() or second.session.busy()))
    assert cluster.client(node)("GET k") == "2"
    assert not is_linearizable(node.store.records[node.bucket.row_key(b"k")])
