"""Steps on the keys of one hash tag, or of a grouped bucket, are isolated and atomic (R12)."""

from __future__ import annotations

import pytest
from tests.core.nodes import Heard
from tests.server.fake import Connection, FakeNode, request
from tests.server.racing import Grouped, Racing, says

from ringwise.core.consensus import read_set
from ringwise.core.keyspace import key_counts
from ringwise.core.peers.chunks import decode_chunk
from ringwise.server.execute import key_step
from ringwise.wire.refusals import reason_in

PAIR = "{k}a {k}b"


@pytest.fixture(params=["tagged", "grouped"])
def kind(request):
    return request.param


@pytest.fixture
def cluster(kind):
    return Grouped(kind)


def totals(cluster):
    cluster.ask("MSET {k}a 100 {k}b 100")
    lines = [
        "MULTI; DECRBY {k}a 3; INCRBY {k}b 3; EXEC",
        "MULTI; DECR {k}b; INCR {k}a; EXEC",
        "MULTI; GET {k}a; GET {k}b; EXEC",
        f"MGET {PAIR}",
    ]
    return {sum(map(int, reply)) for replies in cluster.racing(lines * 3, 4) for reply in replies}


@pytest.mark.parametrize("seed", [0, *[pytest.param(each, marks=pytest.mark.long) for each in range(1, 10)]])
def test_transfers_keep_the_total(kind, seed):
    cluster = Grouped(kind, seed=seed)
    assert totals(cluster) == {200}
    assert cluster.ask(f"MGET {PAIR}") == ["76", "124"]


def test_steps_on_one_key_are_ordered_with_those_on_several(cluster):
    alone, both = cluster.racing(["INCR {k}a", "MULTI; INCR {k}a; INCR {k}b; EXEC"] * 5, 4)
    assert sorted(alone + [first for first, _ in both]) == [*range(1, 41)]


def test_a_key_is_in_the_group_of_its_name():
    alone, both = Grouped("tagged").racing(["INCR k", "MULTI; INCR k; INCR {k}b; EXEC"] * 5, 4)
    assert sorted(alone + [first for first, _ in both]) == [*range(1, 41)]


def test_a_command_is_one_step_wherever_its_first_tag_comes():
    cluster = Grouped("tagged", 3)
    adding = [says(*(f"MULTI; SADD k {n}{m}; SADD {{k}}b {n}{m}; EXEC" for m in range(5))) for n in range(3)]
    cluster.race([*adding, *(says(*["SINTERSTORE k k {k}b"] * 5) for _ in range(3))])
    assert cluster.ask("SCARD k") == 15


def stranger(cluster):
    """A node that owns none of the keys."""
    slot = cluster.nodes[0].buckets.find("1" if cluster.selects else "0").slot_of(b"k")
    return next(node for node in cluster.nodes if node.id not in node.topology.owners[slot])


@pytest.mark.parametrize(
    "line",
    [
        "SET {k}b 1; EVAL return(redis.call('get','{k}b')) 1 {k}a",
        "PING; EVAL redis.call('set','{k}a',1) 1 {k}b; GET {k}a",
    ],
)
def test_a_pipeline_keeps_its_order_in_a_group_while_another_client_reads(cluster, line):
    node = stranger(cluster)
    client = cluster.client(node)
    slow_read = node.forwarding.order.read(
        cluster.line("{k}b").encode(), client.session.client.node.bucket, Heard(), None
    )
    node.after(50, lambda: slow_read.found(0, b""))
    assert client(cluster.line(line)) == "1"


def test_a_step_does_not_pass_a_large_write_of_its_group(cluster):
    node = stranger(cluster)
    client = cluster.client(node)
    line = "".join(f"SET {{k}}{n} {'x' * node.config.frame_bytes_max};" for n in range(12)) + "EXISTS {k}a {k}11"
    assert client(cluster.line(line)) == 1


def test_mset_is_seen_whole(cluster):
    *_, read = cluster.racing(["MSET {k}a 1 {k}b 1", "MSET {k}a 2 {k}b 2", f"DEL {PAIR}", f"MGET {PAIR}"] * 3, 4)
    assert all(first == second for first, second in read) and len(set(map(tuple, read))) > 1


def test_a_plain_set_that_a_step_has_not_seen_comes_after_its_deletion():
    cluster, unseen = Racing(3), 0
    for key in (f"{{k}}{number}" for number in range(120)):
        cluster.client()(f"RW.AT all SET {key} old")
        programs = says(f"SET {key} new"), says(f"MULTI; GET {key}; DEL {key}; EXEC")
        if cluster.race(programs, cluster.rng.sample(cluster.nodes, 2))[1].reply[0] == "old":
            unseen += 1
            assert cluster.client()(f"RW.AT all GET {key}") == "new"
    assert unseen


def test_one_msetnx_wins(cluster):
    lines = [f"MSETNX {{k}}{n} {n} {{k}}shared {n}" for n in range(8)]
    [winner] = [n for n, [reply] in enumerate(cluster.racing(lines, 1)) if reply == 1]
    assert cluster.ask("MGET {k}shared " + " ".join(f"{{k}}{n}" for n in range(8))) == [
        str(winner),
        *[str(n) if n == winner else None for n in range(8)],
    ]


@pytest.mark.parametrize("move", ["RENAME {k}%s {k}%s", "SMOVE {k}%s {k}%s m"])
def test_what_moves_is_in_exactly_one_place(cluster, move):
    cluster.ask("SADD {k}a m")
    *_, counts = cluster.racing([move % ("a", "b"), move % ("b", "a"), f"EXISTS {PAIR}"] * 3, 4)
    assert set(counts) == {1}


def test_rename_and_del_do_not_both_take_a_key(kind):
    for seed in range(4):
        cluster = Grouped(kind, 3, seed)
        cluster.ask("SET {k}a 1")
        [renamed], [deleted] = cluster.racing([f"RENAME {PAIR}", "DEL {k}a"], 1)
        assert (renamed == "OK") + deleted == 1


def test_watch_guards_several_keys(cluster):
    def move_twice():
        moved = 0
        while moved < 2:
            a, b = map(int, (yield cluster.line(f"WATCH {{k}}a; WATCH {{k}}b {{k}}c; MGET {PAIR}")))
            moved += (yield cluster.line(f"MULTI; SET {{k}}a {a - 1}; SET {{k}}b {b + 1}; EXEC")) is not None

    cluster.ask("MSET {k}a 16 {k}b 0")
    history = cluster.race(move_twice() for _ in range(8))
    assert cluster.ask(f"MGET {PAIR}") == ["0", "16"] and None in [each.reply for each in history]


def test_a_plain_set_leases_its_group_in_a_grouped_bucket():
    cluster = Grouped("grouped")
    cluster.ask("SET a 0")
    _, pairs = cluster.racing(["SET a 0", "MULTI; INCR a; GET a; EXEC"] * 4, 4)
    assert all(str(number) == text for number, text in pairs)
    assert cluster.ask("SET a 1; SET a 2; GET a; SET a 3 EX 9; GET a") == "3"


def test_all_or_nothing_whenever_the_coordinator_dies(kind):
    outcomes = set()
    for turns in (1, 4, 7, 10, 13, 40):
        cluster = Grouped(kind, 3, turns)
        client = cluster.client().start(says(cluster.line("MSET {k}a 1 {k}b 1")))
        for _ in range(turns):
            cluster.advance()
        cluster.die(cluster.nodes.index(client.node))
        cluster.busy.discard(client)
        outcomes.add((any(each.reply for each in client.history), *cluster.ask(f"MGET {PAIR}")))
    assert outcomes - {(False, "1", "1")} == {(False, None, None), (True, "1", "1")}


def test_the_changes_of_a_step_are_one_frame(monkeypatch):
    cluster, sizes = Grouped("tagged", 3), []

    def decode(data):
        sizes.append(len(decode_chunk(data).row_keys))
        return decode_chunk(data)

    for receiver in ("replication.replica", "consensus.acceptor"):
        monkeypatch.setattr(f"ringwise.core.{receiver}.decode_chunk", decode)
    assert cluster.ask("MSET " + " ".join(f"{{k}}{n} {'x' * 100_000}" for n in range(6))) == "OK"
    assert set(sizes) == {6}


def test_keys_on_disk_take_one_round(cluster):
    assert cluster.ask("MSET " + " ".join(f"{{k}}{n} {n}" for n in range(20))) == "OK"
    cluster.run()
    for node in cluster.nodes:
        node.store.cold.update(node.store.records)
    line = cluster.line("MULTI;" + "".join(f"INCR {{k}}{n};" for n in range(20)) + "EXEC")
    client, rounds = cluster.client().start(says(line)), 0
    while client in cluster.busy:
        cluster.advance()
        for node in [each for each in cluster.nodes if each.store.waiting]:
            rounds += 1
            cluster.due.setdefault(node.id, []).append(node.store.loaded)
            cluster.until(lambda node=node: not node.store.waiting)
    assert client.history[-1].reply == [*range(1, 21)] and rounds < 10


def test_a_cache_has_groups_too(kind):
    assert totals(Grouped(kind, rules="ENGINE memory")) == {200}


@pytest.mark.parametrize(
    "line",
    [
        *("WATCH a b", "WATCH a; WATCH b", "MSETNX a 1 b 1", "WATCH a; MULTI; INCR b; EXEC"),
        "EVAL return%20redis.call('mget','a','b') 2 a b",
    ],
)
@pytest.mark.usefixtures("no_steps_across_groups")
def test_the_refusal_names_the_remedy(line):
    remedy = "grouped bucket, with /1 at the end of the client's URL: ringwise bucket set 1 --grouped"
    assert Racing(3).client()(line).endswith(remedy)


@pytest.mark.long
def test_what_is_too_large_for_a_step(cluster, monkeypatch):
    monkeypatch.setattr(read_set, "CHANGES_BYTES_MAX", 300)
    assert cluster.ask(f"SET {{k}}a {'x' * 200}; SET {{k}}b {'y' * 200}; STRLEN {{k}}b") == 200
    assert "may change 300 bytes" in cluster.ask("WATCH {k}a; MULTI; APPEND {k}a x; APPEND {k}b y; EXEC")
    assert cluster.ask("STRLEN {k}a") == 200
    assert cluster.ask("DEL " + " ".join(f"{{k}}{n}" for n in [*range(key_step.ARGUMENTS_MAX), "a", "b"])) == 2


def test_a_bucket_is_grouped_while_it_is_empty():
    cluster = Racing(5)
    ask = cluster.client()
    assert "has keys" in ask("SELECT 1; SET a 1; RW.BUCKET SET 1 GROUPED yes")
    rules = ask("FLUSHDB; RW.BUCKET SET 1 GROUPED yes")
    assert {"grouped": "yes", "r": "strong"}.items() <= dict(zip(rules[::2], rules[1::2], strict=True)).items()
    assert ask("MSETNX a 1 b 2; DBSIZE") == 2  # the connection has followed its bucket
    assert sorted(ask("KEYS *")) == ["a", "b"]
    assert "cannot be linearizable" in ask("RW.BUCKET SET 1 LEVEL linearizable")
    assert "grouped" not in ask("FLUSHDB; RW.BUCKET SET 1 GROUPED no")
    assert ask("MSET a 1 b 2; EVAL return%20redis.call('dbsize') 0") == 2
    assert "bucket 0" in ask("RW.BUCKET SET 0 GROUPED yes")
    assert ask("RW.BUCKET CREATE jobs GROUPED yes; SELECT jobs; MSETNX a 1 b 2") == 1
    assert ask("COPY a a DB 2; SELECT 2; GET a") == "1"


def test_every_node_counts_the_keys_of_a_grouped_bucket():
    cluster = Grouped("grouped")
    cluster.ask("MSET a 1 b 2; SET c 3 EX 100")
    cluster.run()
    for node in cluster.nodes:
        info = cluster.ask("INFO keyspace ringwise", node)
        assert "db1:keys=3,expires=1," in info and "named_buckets:0\r" in info
    cluster.ask("DEL a b c")
    cluster.run()
    cluster.now_ms += key_counts.FRESH_MS
    assert not any("db1" in cluster.ask("INFO keyspace", node) for node in cluster.nodes)


def test_no_command_leaves_its_connection_waiting():
    ask = Racing(3).client()
    assert ask("SET m 1; MOVE m 1; MOVE nothing 2; GET 2; MULTI; INCR a; INCR a; EXEC") == [1, 2]
    client = Connection(FakeNode())
    assert client.send(request("MULTI") + request("EXISTS", "a", "") + request("EXEC")).endswith(b"*1\r\n:0\r\n")


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        ("WATCH k; MULTI; INCR j; EXEC", "across_keys"),
        ("WATCH k; WATCH j", "across_keys"),
        ("WATCH k; MULTI; SELECT 1; EXEC", "one_step"),
        ("WATCH k; SELECT 1; WATCH k", "one_step"),
    ],
    ids=["keys", "watched keys", "buckets", "watched buckets"],
)
@pytest.mark.usefixtures("no_steps_across_groups")
def test_after_watch_a_grouped_bucket_is_advised_only_for_keys_of_different_groups(lines, reason):
    reply = Grouped("tagged", 3).client()(lines)
    assert (reason_in(reply.encode()), "--grouped" in reply) == (reason, reason == "across_keys")


@pytest.mark.parametrize(("before", "writes"), [("", 1), ("PING; ", 2)])
def test_the_replies_to_a_whole_transaction_are_one_write_and_no_other_waits_for_it(cluster, before, writes):
    client, written = cluster.client(), []
    client.session.client.transport.write = lambda data, write=client.session.client.transport.write: (
        written.append(data),
        write(data),
    )
    assert client(f"{before}MULTI; INCR {{k}}a; INCR {{k}}b; EXEC") == [1, 1]
    assert len(written) == writes
