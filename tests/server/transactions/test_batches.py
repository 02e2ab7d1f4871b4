"""A MULTI is one step at any size. Where availability is chosen, it may be one step for each group."""

from unittest.mock import Mock

import pytest
from tests.server.fake import Connection, FakeNode, request
from tests.server.racing import Racing, encoded, parsed, says

from ringwise.core.consensus import read_set, short_cut
from ringwise.core.errors import QuorumNotReached
from ringwise.core.transactions.coordinator import Attempt
from ringwise.server.execute import used_groups


def seen_by_readers(cluster, transaction, read):
    """All that readers see while it runs again and again."""
    cluster.client()(transaction)
    writer = cluster.client(cluster.owners[0]).start(says(*[transaction] * 3))

    def reader():
        while writer in cluster.busy:
            yield read

    seen = {str(each.reply) for each in cluster.race(reader() for _ in range(3))}
    assert not any(str(each).startswith("-") for each in writer.history[-1].reply)
    return seen


@pytest.mark.parametrize(
    "fill",
    [
        "".join(f"HSET k f{number} v;" for number in range(300)),
        "HSET k " + " ".join(f"f{number % 300} v" for number in range(1_200)) + ";",
    ],
    ids=["commands", "arguments"],
)
def test_nobody_sees_a_part_of_a_large_one(fill):
    assert seen_by_readers(Racing(3), f"MULTI; DEL k; {fill} EXEC", "HLEN k") == {"300"}


@pytest.mark.parametrize(
    "commands",
    [
        "DEL k; HSET k f 1; SET other 1",
        "DEL k; SET other 1; MGET a b; PING; PUBLISH news x; HSET k f 1",
        "MGET k a; DEL k; HSET k f 1; EXISTS k a",
        "SELECT 0; DEL k; HSET k f 1; DBSIZE",
        "DEL k; WAIT 0 0; SET other 1; HSET k f 1",
    ],
)
def test_nor_of_the_commands_of_a_group_beside_others(commands):
    assert seen_by_readers(Racing(5), f"MULTI; {commands}; EXEC", "HGET k f") == {"1"}


@pytest.mark.parametrize(
    "commands",
    [
        "RW.AT one DEL k; RW.AT all HSET k f 1",
        "DEL k; RW.CONSISTENCY strong; HSET k f 1; RW.CONSISTENCY quorum",
    ],
)
def test_nor_of_one_with_several_levels(commands):
    assert seen_by_readers(Racing(3), f"MULTI; {commands}; EXEC", "HGET k f") == {"1"}


@pytest.mark.parametrize(
    ("levels", "chosen"),
    [
        ("one quorum", "quorum"),
        ("local_quorum local_one", "local_quorum"),
        ("local_strong quorum", "strong"),
        ("r=1,w=3 r=3,w=1", "all"),
        ("quorum each_quorum", "each_quorum"),
        ("linearizable all", "linearizable"),
    ],
)
def test_its_level_asks_for_no_less_than_that_of_any_command(levels, chosen):
    connection = Connection(node := FakeNode())
    connection.send(encoded("MULTI;" + "".join(f"RW.AT {level} INCR k;" for level in levels.split()) + "EXEC"))
    assert [entry[2] for entry in node.log] == [chosen]


def test_a_condition_beside_other_keys_is_part_of_their_step_and_needs_a_majority():
    cluster = Racing(5)
    ask = cluster.client(cluster.owners[0])
    assert ask("MULTI; SETNX {k}a 1; INCR {k}b; EXEC") == [1, 1] and not cluster.is_linearizable("{k}a")
    for owner in cluster.owners[1:]:
        cluster.die(cluster.nodes.index(owner))
    assert ask("RW.CONSISTENCY one; MULTI; SETNX {k}a 1; INCR {k}b; EXEC").startswith("-NOQUORUM")


@pytest.mark.parametrize("line", ["SADD k " + " ".join(map(str, range(1_100))), "LTRIM list 1 0", "LREM list 0 x"])
def test_a_single_large_command_is_one_step(line):
    connection = Connection(node := FakeNode())
    connection.run("RPUSH", "list", *"x" * 1_500)
    node.log.clear()
    connection.send(encoded(f"MULTI; {line}; EXEC"))
    assert len(node.log) == 1


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("level", "buckets"), [("quorum", "0"), ("local_quorum", "01")])
def test_the_replies_are_those_of_the_commands_in_their_order(seed, level, buckets):
    cluster, alone = Racing(5, seed), Connection(FakeNode())
    alone.run("RW.CONSISTENCY", "one")
    pick, lines = cluster.rng.choice, []
    for number in range(150):
        a, b = (pick(["a", "b", "c", "d"]) for _ in range(2))
        rare = [
            f"MGET {a} {b}",
            f"MSET {a} {number} {b} 0",
            f"COPY {a} {b} REPLACE",
            f"SELECT {pick(buckets)}",
            "DBSIZE",
        ]
        lines.append(pick([f"INCR {a}", f"GET {a}", f"SET {a} {number}", f"DEL {a}", "PING", pick(rare)]))
    expected = parsed(alone.send(encoded(";".join(lines))))
    assert cluster.client()(f"RW.CONSISTENCY {level}; MULTI; {';'.join(lines)}; EXEC") == expected


def hours(times):
    return says(*["MULTI; ZUNIONSTORE total 2 total hour; DEL hour; EXEC"] * times)


@pytest.mark.parametrize("count", [3, 5])
def test_a_command_that_reads_one_group_and_writes_another_makes_one_transaction(count):
    cluster = Racing(count)
    cluster.race([hours(10), *(says(*["ZINCRBY hour 1 ann"] * 25) for _ in range(4))])
    cluster.race([hours(1)])
    assert cluster.client()("ZSCORE total ann") == "100"


@pytest.mark.parametrize("obstacle", ["a limit", "one", "local_quorum", "no majority"])
def test_where_it_cannot_the_commands_run_group_by_group(obstacle, monkeypatch):
    cluster = Racing(3)
    ask = cluster.client(cluster.nodes[0])
    ask("ZADD hour 3 ann")
    if obstacle in ("a limit", "no majority"):
        assert isinstance(ask("RW.BUCKET SET 0 CONDITIONS ordered"), list)
        cluster.run()
    monkeypatch.setattr(Attempt, "commit", lambda *_: pytest.fail("it is one transaction"))
    if obstacle == "a limit":
        monkeypatch.setattr(used_groups, "GROUPS_MAX", 1)
    elif obstacle == "no majority":
        monkeypatch.setattr(Attempt, "prepare", Mock(side_effect=QuorumNotReached(2, 1)))
    else:
        ask(f"RW.CONSISTENCY {obstacle}")
    assert ask(next(hours(1))) == [1, 1] and ask("ZSCORE total ann") == "3"


def test_if_the_step_of_a_group_fails_each_of_its_commands_says_so():
    connection = Connection(node := FakeNode(ordered=True))
    node.fail[b"a"] = QuorumNotReached(2, 1)
    first, other, second = parsed(connection.send(encoded("MULTI; INCR a; INCR b; INCR a; EXEC")))[-1]
    assert first == second and first.startswith("-NOQUORUM") and other == 1
    assert connection.send(request("PING")) == b"+PONG\r\n"


@pytest.mark.parametrize(
    ("bucket", "lines", "count"),
    [
        (1, "DEL h; DBSIZE; HSET h f 1; KEYS *; HSET h g 1", 1),
        (1, "FLUSHDB; HSET h f 1", 1),
        (1, "HSET h f 1; DBSIZE", 1),
        (1, "DEL h; SELECT 1; HSET h f 1", 0),
        (1, "DEL h; SELECT 0; SELECT 1; HSET h f 1", 1),
        (0, "DEL h; EVAL return%201 0; SET other 1; HSET h f 1", 0),
        (0, "DEL h; WAIT 0 0; SET other 1; HSET h f 1", 0),
        (0, "DEL h; HSET h f 1; SELECT 1; DEL h; HSET h f 1", 1),
        (0, "DEL h; HSET h f 1; DBSIZE", 1),
        (0, "SELECT 0; MSET a 1 b 2", 0),
        (0, "DBSIZE; MSET a 1 b 2", 1),
    ],
)
def test_a_group_that_a_command_without_keys_divides_is_counted(bucket, lines, count):
    client = Racing(5).client()
    client("RW.BUCKET SET 0 CONDITIONS ordered; RW.BUCKET SET 1 GROUPED yes")
    assert isinstance(client(f"SELECT {bucket}; MULTI; {lines}; EXEC"), list)
    assert f"transactions_in_parts:{count}\r" in client("INFO ringwise")


@pytest.mark.parametrize(
    "commands",
    [
        "DEL {k}h; INCR {k}a; HSET {k}h f 1",
        "INCR {k}a; DEL {k}h; INCR x; INCR {k}b; HSET {k}h f 1; MGET {k}a {k}h",
        "DEL {k}h; RW.AT linearizable INCR {k}new; HSET {k}h f 1",
        "DEL {k}b; INCR {k}n; SET {k}b 1",
    ],
)
def test_beside_linearizable_keys_the_others_are_one_step_and_so_is_each_of_these(commands):
    cluster = Racing(5)
    cluster.client()("SET {k}a 1 NX; SET {k}b 1 NX; HSET {k}h f 1")
    read = "HGET {k}h f" if "{k}h" in commands else "GET {k}b"
    assert seen_by_readers(cluster, f"MULTI; {commands}; EXEC", read) == {"1"}


def test_commands_on_one_linearizable_key_that_are_no_step_are_not_divided_again():
    line = "RW.CONSISTENCY linearizable; MULTI; INCR {k}a; COPY {k}a {k}a DB 1; INCR {k}b; INCR {k}a; EXEC"
    client = Racing(3).client()
    assert client(line).startswith("-EXECABORT") and client("EXISTS {k}a {k}b") == 0
    assert isinstance(client("RW.BUCKET SET 0 CONDITIONS ordered"), list)
    client.cluster.run()
    assert client(line) == [1, 1, 1, 2]


def test_one_that_changes_too_much_is_refused(monkeypatch):
    for module in (short_cut, read_set):
        monkeypatch.setattr(module, "CHANGES_BYTES_MAX", 300)
    client = Racing(3).client()
    assert "may change 300 bytes" in client("MULTI; SETRANGE {k}a 200 x; SETRANGE {k}b 200 x; EXEC")
    assert client("EXISTS {k}a {k}b") == 0
