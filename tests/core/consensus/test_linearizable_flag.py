"""V10: a linearizable key is an ordinary record with a linearizable flag, so it shares steps with the other keys of its group."""

from urllib.parse import quote

import pytest
from tests.core.consensus.registers import ballot_at, turn_into_registers
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.racing import Racing, says

from ringwise.core.data.merging.linearizable import has_linearizable_flag, is_linearizable
from ringwise.core.data.merging.register import is_register

TRANSFER = "EVAL " + quote("redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])") + " 2 {k}a {k}b"


def records(cluster, key):
    cluster.run()
    return [node.store.records.get(node.bucket.row_key(key), b"") for node in cluster.owners]


def marked(cluster, *keys):
    return [key.decode() for key in keys if any(map(is_linearizable, records(cluster, key)))]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("transfer", ["MULTI; DECR {k}a; INCR {k}b; EXEC", TRANSFER], ids=["MULTI", "script"])
def test_no_reader_sees_half_a_transfer_from_a_linearizable_key(transfer, seed):
    cluster = Racing(5, seed)
    assert cluster.client()("SETNX {k}a 0; SET {k}b 0") == "OK"
    reading = "MULTI; GET {k}a; GET {k}b; EXEC"
    history = cluster.race([says(*[line] * 10) for line in (transfer, reading, transfer, reading, "MGET {k}a {k}b")])
    assert {
        sum(map(int, each.reply)) for each in history if each.line != transfer and isinstance(each.reply, list)
    } == {0}
    assert cluster.client()("MGET {k}a {k}b") == ["-20", "20"]
    assert marked(cluster, b"{k}a", b"{k}b") == ["{k}a"]


@pytest.mark.parametrize(
    ("lines", "reply", "keys"),
    [
        ("SET {k}a 1; SETNX {k}a 2", 0, []),
        ("SET {k}a 1 XX", None, []),
        ("HSET {k}a f 1; HSETNX {k}a f 2", 0, []),
        ("SET {k}a 1; RW.AT linearizable GET {k}a", "1", []),
        ("EVAL " + quote("return redis.call('SETNX', KEYS[1], 1)") + " 1 {k}a", 1, ["{k}a"]),
        ("SETNX {k}a 1; MSETNX {k}a 2 {k}b 2", 0, ["{k}a"]),
        ("SETNX {k}a 1; RENAME {k}a {k}b; GET {k}b", "1", ["{k}a"]),
        ("SETNX {k}a 1; WATCH {k}a {k}b; MULTI; INCR {k}a; INCR {k}b; EXEC", [2, 1], ["{k}a"]),
        ("RW.AT linearizable MSET {k}a 1 {k}b 2; MGET {k}a {k}b", ["1", "2"], ["{k}a", "{k}b"]),
        ("SETNX {k}a 1; COPY {k}a b REPLACE; SET {k}a 2; DEL {k}a", 1, ["{k}a"]),
    ],
)
def test_only_a_change_under_a_condition_or_at_the_level_leaves_a_mark(lines, reply, keys):
    cluster = Racing(5)
    assert cluster.client()(lines) == reply
    assert marked(cluster, b"{k}a", b"{k}b") == keys


@pytest.mark.parametrize("line", ["SET k 1", "SET k 1 EX 100", "INCR k", "SADD k a", "SETRANGE k 5000 x", "PFADD k a"])
def test_the_mark_shows_in_every_form_of_record(line):
    cluster = Racing(3)
    for _ in range(20):  # more actors than a short array of msgpack has
        cluster.owners[0].shared.dots.renew(cluster.owners[0].rng.randbytes(4))
        cluster.client(cluster.owners[0])(line.replace("k a", f"k {_}"))
        assert marked(cluster, b"k") == ["k"] * (_ > 1)
        if _ == 1:
            assert cluster.client()("RW.AT linearizable EXPIRE k 1000") == 1


@pytest.mark.parametrize("away", [None, 0, 1, 2])
@pytest.mark.parametrize("fast", [True, False], ids=["fast ballot", "ordinary ballot"])
def test_a_lock_in_a_stored_register_stays_held(fast, away):
    cluster = Racing(5)
    assert cluster.client()("RW.AT all SET k mine PX 30000") == "OK"
    turn_into_registers(cluster.owners, b"k", ballot_at(cluster.owners[0], fast))
    assert all(map(is_register, records(cluster, b"k")))
    if away is not None:
        cluster.split(cluster.owners[away])
    for node in [each for each in cluster.nodes if away is None or each is not cluster.owners[away]]:
        ask = cluster.client(node)
        assert (ask("SET k yours NX"), ask("GET k"), 20_000 < ask("PTTL k") <= 30_000) == (None, "mine", True)
    cluster.heal()
    cluster.until(lambda: all(map(has_linearizable_flag, records(cluster, b"k"))))
    assert (cluster.client()("DELIFEQ k mine"), cluster.client()("SET k yours NX")) == (1, "OK")


@pytest.mark.parametrize("first", ["HLEN k", "HINCRBY k lock 0"])
def test_a_large_register_is_converted(first):
    cluster = Racing(5)
    assert cluster.client()("HSET k " + " ".join(f"f{each} {'x' * 200}" for each in range(200))) == 200
    assert cluster.client()("RW.AT all HINCRBY k lock 201") == 201
    turn_into_registers(cluster.owners, b"k", ballot_at(cluster.owners[0]))
    cluster.split(cluster.owners[2])
    assert cluster.client(cluster.owners[0])(first) == 201
    assert cluster.client(cluster.owners[0])("HINCRBY k lock 1") == 202
    cluster.heal()
    assert [cluster.client(node)("HINCRBY k lock 1") for node in cluster.nodes] == [203, 204, 205, 206, 207]
    cluster.until(lambda: all(map(has_linearizable_flag, records(cluster, b"k"))))


@pytest.mark.parametrize("has_set", [False, True])
def test_an_owner_that_has_not_compared_takes_no_mark_in_the_place_of_a_set(has_set):
    """That SET could reach a majority at the granter, which forgets its guard when the step has ended."""
    scene = Scene(3, FAST)
    lines = [
        "drop a>b AcceptStep",
        "drop c>ab Write",
        "a> SET k condition NX",
        *["c> SET k plain"] * has_set,
        "tick 100",
    ]
    replies = [each for line in lines for each in scene.command(*line.split())]
    third = scene.node("c")
    assert (
        has_linearizable_flag(third.store.records[third.bucket.row_key(b"k")]) == ("a< OK" in replies) == (not has_set)
    )


def test_a_node_without_a_copy_reads_a_lock_that_has_expired():
    cluster = Racing(5)
    ask = cluster.client(cluster.others[0])
    assert ask("SET k mine NX PX 50") == "OK"
    end_ms = cluster.now_ms + 200
    cluster.until(lambda: cluster.now_ms > end_ms)
    assert ask("GET k") is None
