"""Fields that expire, where they meet other features: collection (V8), key events (R13), clocks (R7), scripts and upgrades."""

from dataclasses import replace
from urllib.parse import quote

import pytest
from tests.core.forms import ALWAYS, NEVER, opening
from tests.core.rebalancing.moves import Moves
from tests.core.replacing import FAST
from tests.server.key_events import Listener, rest, with_events
from tests.server.racing import Grouped, Racing
from tests.server.redis_client import Client

from ringwise.core.data.record import size_of

COLLECTING = replace(FAST, collect_after_ms=100, collect_interval_ms=50)


def many(count, value=" 1"):
    return f"FIELDS {count} " + " ".join(f"f{number}{value}" for number in range(count))


def sizes(cluster):
    return [
        size_of(each) for store in cluster.stores for row_key, each in store.records.items() if row_key.endswith(b"h")
    ]


@pytest.fixture
def collecting(monkeypatch):
    start = Moves.__init__
    monkeypatch.setattr(Moves, "__init__", lambda self, count: start(self, count, COLLECTING))


@pytest.mark.usefixtures("collecting")
@pytest.mark.parametrize("kind", ["plain", "tagged", "grouped", "linearizable", "memory"])
def test_the_space_comes_back_and_the_key_ends_with_its_last_field(kind):
    cluster = Grouped(kind, rules="ENGINE memory MAX_MB 8" * (kind == "memory"))
    clients, key = [cluster.client(node) for node in cluster.nodes], "{k}h" if kind == "tagged" else "h"
    assert clients[0](f"HSETEX {key} {'FNX' * (kind == 'linearizable')} EX 99 {many(400)}") == 1
    assert clients[1](f"HINCRBY {key} f1 1; HPEXPIRE {key} 50 {many(399, '')}") == [1] * 399
    rest(cluster, 60)
    for client in clients:
        assert [client(f"HLEN {key}"), client(f"HMGET {key} f1 f399"), client(f"EXISTS {key}")] == [1, [None, "1"], 1]
        assert client(f"SISMEMBER {key} f1").startswith("-WRONGTYPE")
    cluster.until(lambda: max(sizes(cluster)) < 600)
    assert [clients[2]("DBSIZE"), clients[3](f"HGETEX {key} PX 20 FIELDS 1 f399")] == [1, ["1"]]
    rest(cluster, 40)
    assert [client(f"EXISTS {key}") for client in clients] == [0] * 5 and clients[4]("KEYS *") == []
    cluster.until(lambda: not any(sizes(cluster)))
    assert clients[0]("DBSIZE") == 0


@pytest.mark.usefixtures("collecting")
def test_an_owner_that_is_cut_off_keeps_a_field_alive():
    cluster = Racing()
    first, alone = cluster.client(cluster.owners[0]), cluster.client(cluster.owners[2])
    first("HSET k other 1; RW.AT all HSETEX k PX 200 FIELDS 2 f 1 g 1")
    cluster.split(cluster.owners[2])
    assert alone("RW.AT one HPERSIST k FIELDS 1 f") == [1]
    rest(cluster, 700)
    assert first("HKEYS k") == ["other"]
    cluster.heal()
    cluster.until(lambda: b"\1g\0001" not in cluster.owners[0].store.records[cluster.nodes[0].bucket.row_key(b"k")])
    assert first("HKEYS k") == ["f", "other"]


@pytest.mark.parametrize("count", [1, 400])
def test_a_linearizable_field_ends_once_and_on_the_slowest_clock(count):
    cluster = Racing(4)
    slow = cluster.owners[2]
    cluster.begin = lambda node: node.begin(cluster.wall_ms + 500 * (node is not slow), cluster.now_ms)
    cluster.until(
        lambda: all(
            node.now.certain_ms <= cluster.wall_ms < node.now.wall_ms for node in cluster.nodes if node is not slow
        )
    )
    clients = [cluster.client(node) for node in cluster.nodes]
    assert clients[0](f"HSETEX k FNX PX 30 {many(count)}") == 1
    rest(cluster, 100)
    assert [(client("HGET k f0"), client("EXISTS k")) for client in clients] == [("1", 1)] * 4
    assert clients[1]("HSET k other 1; HSETEX k FNX FIELDS 1 f0 2") == 0
    seen = []
    for number in range(70):
        seen += [client("HLEN k") for client in (clients[number % 4], cluster.client(slow))]
        rest(cluster, 10)
    assert seen == sorted(seen, reverse=True) and set(seen) == {count + 1, 1}
    assert clients[1]("HSETEX k FNX FIELDS 1 f0 2") == 1


@pytest.mark.parametrize("condition", ["", "FNX"])
def test_the_events_of_expiries(condition):
    cluster = with_events("KA", 3)
    listener, client = Listener(cluster, cluster.owners[2]), cluster.client(cluster.owners[2])

    def events_after(line, ms):
        client(line)
        rest(cluster, ms)
        return " ".join(each.removeprefix("k ") for each in listener.events())

    assert events_after(f"HSETEX k {condition} {many(4)}; HPEXPIRE k 10 FIELDS 1 f0", 1100) == "hset hexpire hexpired"
    assert (
        events_after("HPEXPIRE k 10 FIELDS 1 f1", 40) + " " + events_after("HSET k f1 1", 0) == "hexpire hexpired hset"
    )
    assert events_after("HPEXPIRE k 100 FIELDS 1 f1", 0) == "hexpire"
    cluster.die(cluster.nodes.index(cluster.owners[0]))
    assert events_after("PING", 1600) == "hexpired"
    assert events_after(f"HPEXPIRE k 10 {many(4, '')}", 1600) == "hexpire hexpired del"


@pytest.mark.parametrize("count", [3, 3000])
def test_copies_keep_the_expiries(count):
    cluster = Racing(5)
    client = cluster.client()
    client(f"HSETEX a EXAT 4000000000 {many(count)}; HPERSIST a FIELDS 1 f0; HPEXPIRE a 1 FIELDS 1 f1")
    rest(cluster, 20)
    assert [client("RENAME a b"), client("COPY b c"), client("RW.AT local_quorum MOVE c 1")] == ["OK", 1, 1]
    assert client(f"SELECT 1; HEXPIRETIME c {many(3, '')}") == [-1, -2, 4000000000]
    assert client("HPEXPIRE c 1 FIELDS 1 f2") == [1]
    rest(cluster, 20)
    assert client("HLEN c") == count - 2


def test_a_script_limits_a_rate_by_field():
    cluster = Racing(5)
    script = (
        "local n = redis.call('hincrby', KEYS[1], 'u', 1) redis.call('hpexpire', KEYS[1], 200, 'NX', 'FIELDS', 1, 'u')"
    )
    for _ in range(2):
        assert [cluster.client(node)(f"EVAL {quote(script + ' return n')} 1 k") for node in cluster.nodes] == [
            1,
            2,
            3,
            4,
            5,
        ]
        rest(cluster, 210)


@pytest.mark.parametrize("indexed_bytes", [NEVER, ALWAYS])
@pytest.mark.parametrize(
    "line",
    [
        *(
            "HSET k f 1",
            "HINCRBY k f 1",
            "HSETEX k KEEPTTL FIELDS 1 f 1",
            "INCR k",
            "PFADD k e",
            "SADD k f",
            "ZINCRBY k 1 f",
        ),
        *("LPUSH k e", "XADD k 1 f v", "APPEND k v", "SET k v KEEPTTL", "SETBIT k 1 1", "RW.INCR k 1 SESSION s SEQ 1"),
    ],
)
def test_nothing_is_left_of_a_hash_whose_fields_have_expired(line, indexed_bytes):
    client, fresh = Client(), Client()
    with opening(indexed_bytes):
        assert [client("HSETEX k PX 10 FIELDS 1 f 5"), client("EXPIRE k 100")] == [1, 1]
        client.node.now.wall_ms += 10
        for each in ("TTL k", line, "TTL k", "TYPE k", "HTTL k FIELDS 1 f"):
            assert client(each) == fresh(each), each


def test_times_to_live_count_from_now_and_seconds_are_rounded_up():
    client = Client()
    for line in (
        f"HSETEX k EX 5 {many(4)}",
        "HEXPIRE k 6 FIELDS 1 f1",
        "HPEXPIRE k 1 FIELDS 1 f2",
        "HGETEX k PX 1001 FIELDS 1 f3",
    ):
        client(line)
    assert [client(f"{name} k {many(4, '')}") for name in ("HPTTL", "HTTL")] == [[5000, 6000, 1, 1001], [5, 6, 1, 2]]


def test_one_field_is_found_among_thousands_that_have_expired():
    cluster = Racing(1)
    client = cluster.client()
    client(f"HSET k last 1; HSETEX k PX 500 {many(2500)}")
    rest(cluster, 510)
    assert [client("HRANDFIELD k"), client("HGETALL k"), client("MULTI; HKEYS k; EXEC")] == [
        "last",
        ["last", "1"],
        [["last"]],
    ]
    assert client("HSCAN k 0") == ["0", ["last", "1"]]
