"""`ringwise import` and `ringwise export`, with real nodes and a real Redis. redis-py checks the results."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from math import inf
from pathlib import Path
from typing import Any

import pytest
import redis
from checks.compatibility import moving_in
from checks.compatibility.moving_in import contents, differences
from click.testing import CliRunner
from harness import servers
from harness.clients import total
from tests.cluster.conftest import Cluster, until
from tests.runtime import certificates

from ringwise import Client
from ringwise.admin.transfer import members
from ringwise.admin.transfer.cluster import BucketClient
from ringwise.admin.transfer.entry import TransferError, Words
from ringwise.admin.transfer.journal import Journal
from ringwise.admin.transfer.redis_source import RedisSource
from ringwise.cli import cli


class Move:
    """An empty Redis, and an empty cluster."""

    def __init__(self, stack: ExitStack, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.port = servers.free_ports([0, 1])
        self.url = f"redis://127.0.0.1:{self.port}"
        servers._redis_server(stack, directory / "redis", self.port, ["--databases", "20"])
        self.source: Any = stack.enter_context(redis.Redis(port=self.port))
        self.target: Any = stack.enter_context(redis.Redis(port=cluster.port + 1))
        self.flush()

    def flush(self) -> None:
        self.target.flushall()
        epoch = self.target.info("ringwise")["epoch"]
        until(lambda: total([self.cluster.port], "epoch") >= epoch, "n1 to know of the flush")

    def command(self, *words: str, code: int = 0, stdin: str | None = None) -> str:
        arguments = [*words, "--port", str(self.cluster.port)]
        result = CliRunner().invoke(cli, arguments, stdin, catch_exceptions=False, standalone_mode=False)
        assert (result.return_value or 0) == code, result.output
        return result.stdout

    def run(self, *options: str, code: int = 0) -> Any:
        return json.loads(self.command("import", self.url, "--json", *options, code=code))

    def differences(self) -> set[bytes]:
        return differences(contents(self.source), contents(self.target))


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Four nodes, so that some requests are forwarded."""
    cluster = Cluster(tmp_path_factory.mktemp("nodes"), "--collection-bytes-max", "200000", nodes=4)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.abandon()


@pytest.fixture
def move(nodes: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Move]:
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield Move(stack, nodes, tmp_path)


def values(salt: int) -> list[tuple[Any, ...]]:
    """Commands that make a key of each type, without the key."""
    return [
        ("SET", b"\xff\r\n" * salt),
        ("INCRBY", 7 + salt),
        ("SADD", b"", b"\xfe", salt),
        ("HSET", b"\xfe", b"", "same", salt, salt, "x"),
        ("ZADD", inf, "top", -inf, b"\xfe", 0.1 + salt, "a", -0.0, salt),
        ("ZADD", *(part for number in range(salt, 150) for part in (number / 7e20, number))),
        ("RPUSH", b"", salt, b"\xfe", salt),
        ("RPUSH", *range(salt, 501)),
        ("PFADD", *range(50 - 20 * salt)),
        ("XADD", "*", b"\xfe", salt),
    ]


def test_a_redis_moves_in_while_it_is_written_to(move: Move, tmp_path: Path) -> None:
    moving_in.run(tmp_path, move.port, [move.cluster.port, move.cluster.port + 1], 1500)


def test_a_catch_up_follows_every_change_of_type_and_expiry(move: Move) -> None:
    count = len(values(0)) + 2
    for step in range(3):
        move.source.flushall()
        commands = [*values(step), ("SADD", *(bytes([at]) * 101_000 for at in range(2))), ("DEL",)]
        for number in range(2 * count * count):
            name, *arguments = commands[(number // count if step == 1 else number) % count]
            move.source.execute_command(name, number, *arguments)
            if (number // count**2 + step) % 2:
                move.source.expire(number, 5000)
        assert move.run(code=3)["left_out"] == 2 * count
        assert len(move.differences()) == 2 * count
    assert move.run(code=3)["written"] == 0


@pytest.fixture
def little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """Collections wait in files, and have several lines."""
    for name in ("MEMORY_BYTES_MAX", "WHOLE_BYTES"):
        monkeypatch.setattr(members, name, 10_000)


@pytest.mark.usefixtures("little_memory")
def test_large_collections_move_in_and_out_by_pages(move: Move) -> None:
    source, numbers = move.source, {b"\xff%d" % number: number for number in range(1100)}
    source.sadd("set", *numbers)
    source.hset("hash", mapping=numbers)
    source.zadd("zset", numbers)
    source.rpush("list", *numbers)
    source.expire("list", 5000)
    assert move.run()["written"] == 4
    source.srem("set", b"\xff7")
    source.zincrby("zset", 0.5, b"\xff7")
    assert move.run()["written"] == 2
    move.target.hpexpireat("hash", 4102444800123, *list(numbers)[::2])
    exported = move.command("export", "--bucket", "0")
    assert exported.count('"part":3,"more":false') == 4
    move.flush()
    move.command("import", "-", stdin=exported)
    assert not move.differences()
    assert move.target.hpexpiretime("hash", *numbers) == [4102444800123, -1] * 550


def test_a_list_that_rotates_during_its_export_keeps_all_elements(move: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    dump = BucketClient._dump

    def rotating(*arguments: Any, **options: Any) -> list[Any]:
        move.target.rpoplpush("ring", "ring")
        return dump(*arguments, **options)

    move.target.rpush("ring", *range(700))
    monkeypatch.setattr(BucketClient, "_dump", rotating)
    line = move.command("export", "--bucket", "0").splitlines()[1]
    assert sorted(map(int, json.loads(line)["value"])) == list(range(700))


@pytest.mark.usefixtures("little_memory")
def test_a_stream_moves_in_and_out_with_its_groups(move: Move) -> None:
    source = move.source
    ids = [source.xadd("log", {"n": number, b"\xfe": b""}) for number in range(620)]
    source.xgroup_create("log", b"\xff", "0")
    source.xgroup_create("empty", "g", "$", mkstream=True)
    source.xreadgroup(b"\xff", "ann", {"log": ">"}, count=510)
    source.xgroup_createconsumer("log", b"\xff", "idle")
    source.xdel("log", ids[0], ids[-1])
    assert (move.run()["written"], move.run()["written"]) == (2, 0)
    exported = move.command("export")
    move.flush()
    move.command("import", "-", stdin=exported)
    assert not move.differences()
    for ask in (
        lambda client: client.xpending("log", b"\xff"),
        lambda client: [client.xinfo_stream("log")[name] for name in ("last-generated-id", "entries-added")],
        lambda client: [each["name"] for each in client.xinfo_consumers("log", b"\xff")],
        lambda client: client.xreadgroup(b"\xff", "ben", {"log": ">"}),
        lambda client: client.xautoclaim("log", b"\xff", "ben", 0, count=3),
    ):
        assert ask(move.target) == ask(source)


def test_changes_in_the_cluster_survive_a_catch_up(move: Move) -> None:
    move.source.mset(dict.fromkeys(["both", "changed", "deleted", "extended", "changed here, deleted there"], "redis"))
    move.source.sadd("too large", "x" * 200_001)
    move.target.mset(dict.fromkeys(["both", "unrelated", "too large"], "ours"))
    assert move.run(code=4)["different"] == 1
    move.target.mset({"changed": "ours", "changed here, deleted there": "ours"})
    move.target.delete("deleted")
    move.target.expire("extended", 5000)
    move.source.delete("extended", "changed here, deleted there")
    before = contents(move.target)
    assert move.run(code=4)["different"] == move.run("--replace", "--compare-only", code=4)["different"] == 5
    assert contents(move.target) == before and move.target.get("both") == b"ours"
    assert move.run("--replace", code=3)["only_in_cluster"] == 1
    assert move.differences() == {b"unrelated", b"too large"}


def test_a_key_that_expired_in_the_cluster_comes_again(move: Move) -> None:
    move.source.set("session", "a", px=1000)
    move.run()
    move.source.set("session", "a")
    until(lambda: not move.target.exists("session"), "the expiry")
    move.run()
    assert not move.differences()


def test_a_flushed_cluster_is_filled_again_but_an_empty_redis_deletes_nothing(move: Move) -> None:
    move.source.set("k", "v")
    move.run()
    move.flush()
    move.run()
    move.source.flushall()
    with pytest.raises(TransferError, match="is empty"):
        move.run()
    move.command("import", f"redis://localhost:{move.port}", "--replace")  # another source, as far as the journal knows
    assert move.target.get("k") == b"v"
    assert move.run("--replace")["deleted"] == 1 and not move.target.exists("k")


def test_databases_become_buckets(move: Move) -> None:
    move.source.set("k", "v")
    for database in (2, 17):
        move.source.copy("k", "k", database)
    assert move.run("--compare-only", code=4)["different"] == 3
    assert "1 written" in move.command("import", f"{move.url}/17")
    assert move.run()["written"] == 2
    assert "0 deleted, 1 equal" in move.command("import", f"{move.url}/2")
    assert move.command("get", "k", "--bucket", "db17").strip() == "v"


def test_keys_over_limits_are_listed_and_stay_as_they_are(move: Move) -> None:
    move.source.mset({"value": "small", "fits": bytes(2**24), "no estimate": b"HYLL\1"})
    move.run()
    move.source.mset({"": "v", "k" * 16385: "v", "value": bytes(2**24 + 1)})
    move.source.sadd("huge", *(b"%0300d" % number for number in range(2000)))
    move.source.sadd("huge with its versions", *(b"%090d" % number for number in range(2000)))
    reasons = {each["key"]: each["reason"] for each in move.run(code=3)["keys"]}
    assert "--key-bytes-max" in reasons["k" * 16385] and "--value-bytes-max" in reasons["value"]
    assert "--collection-bytes-max" in reasons["huge"] and "200000" in reasons["huge with its versions"]
    assert move.differences() == {key.encode() for key in reasons}
    assert sorted(move.target.keys()) == [b"fits", b"no estimate", b"value"] and move.target.get("value") == b"small"


def test_an_interrupted_import_goes_on(move: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    ask = BucketClient._ask

    def interrupted(client: BucketClient, requests: list[Words], **options: Any) -> list[Any]:
        replies = ask(client, requests, **options)
        if requests and requests[0][0] == b"SADD":
            raise TransferError("interrupted")
        return replies

    move.source.sadd("set", *range(700))
    with monkeypatch.context() as patch, pytest.raises(TransferError, match="interrupted"):
        patch.setattr(BucketClient, "_ask", interrupted)
        move.run()
    assert move.target.scard("set") == 0
    with closing(Journal(Path("ringwise-import.db"))), pytest.raises(TransferError, match="locked"):
        move.run()
    move.run()
    assert not move.differences()


def test_a_push_that_is_sent_twice_leaves_its_elements_once(move: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    ask = BucketClient._ask

    def repeated(client: BucketClient, requests: list[Words], **options: Any) -> list[Any]:
        ask(client, [words for words in requests if words[0] == b"RW.MERGE"])
        return ask(client, requests, **options)

    move.source.rpush("list", *range(700))
    monkeypatch.setattr(BucketClient, "_ask", repeated)
    move.run()
    assert not move.differences()


@pytest.mark.parametrize("first_page", [True, False])
def test_a_key_changes_its_type_while_it_is_read(move: Move, monkeypatch: pytest.MonkeyPatch, first_page: bool) -> None:
    ask = RedisSource._ask

    def racing(source: RedisSource, requests: list[Words], bucket: str = "") -> list[Any]:
        if any(words[0] == b"SSCAN" and (words[2] == b"0") == first_page for words in requests):
            move.source.set("k", "string")
        return ask(source, requests, bucket)

    move.source.sadd("k", *range(700))
    monkeypatch.setattr(RedisSource, "_ask", racing)
    move.run()
    assert move.target.get("k") == b"string"


def test_password_and_tls(move: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    files = certificates.directory("ours")
    move.source.set("k", "v")
    rights = "~* +@read +info +time +select"  # as docs/operate/moving-in.md names them
    move.source.execute_command("ACL", "SETUSER", "mover", "on", ">p@ss", *rights.split())
    move.source.config_set("tls-cert-file", str(files / "node.pem"), "tls-key-file", str(files / "node-key.pem"))
    move.source.config_set("tls-auth-clients", "no", "tls-port", move.port + 1, "requirepass", "secret")
    secure = f"rediss://mover:p%40ss@127.0.0.1:{move.port + 1}"
    for url, reason in {
        move.url: "REDISCLI_AUTH",
        secure: "certificate verify failed",
        f"redis://:hush@127.0.0.1:{move.port}": "WRONGPASS",
        "redis://user:hush/@host": "a URL is",
        f"redis://127.0.0.1:{move.cluster.port}": "is a Ringwise node",
    }.items():
        with pytest.raises(TransferError, match=reason) as error:
            move.command("import", url)
        assert "hush" not in str(error.value)
    assert "1 written" in move.command("import", secure, "--source-tls-ca", str(files / "ca.pem"))
    monkeypatch.setenv("REDISCLI_AUTH", "secret")
    assert move.run()["equal"] == 1


@pytest.mark.parametrize(
    "rules",
    ["--n 2 --ttl 9000 --engine btree", "--engine memory --max-mb 9 --eviction lfu --log off", "--level linearizable"],
)
def test_an_export_comes_back_with_its_bucket(move: Move, rules: str) -> None:
    table = move.command("bucket", "create", "named", *rules.split())
    name: Any = "named"
    client: Any
    with redis.Redis(port=move.cluster.port, db=name) as client:
        for number, (command, *arguments) in enumerate(values(1) * 2):
            key = b"\xff%d" % number
            client.execute_command(command, key, *arguments)
            client.execute_command(*(("EXPIRE", key, 5000) if number % 2 else ("PERSIST", key)))
        before = contents(client)
    move.command("export", "file")
    move.command("bucket", "drop", "named", "--yes")
    with pytest.raises(TransferError, match="no bucket"):
        move.command("export", "file", "--bucket", "named")  # must leave the file as it is
    assert f"{len(before)} written" in move.command("import", "file")
    with redis.Redis(port=move.cluster.port, db=name) as client:
        assert contents(client) == before
    shown = move.command("bucket", "show", "named").splitlines()  # its use follows the rules
    assert all(line.startswith(rules) for line, rules in zip(shown, table.splitlines(), strict=True))
    move.command("bucket", "set", "named", "--cache-ms", "5")
    assert "keeps its own rules; the file has --cache-ms 0" in move.command("import", "file", code=3)
    move.command("bucket", "drop", "named", "--yes")


def test_siblings_come_back_through_a_pipe(move: Move) -> None:
    with Client(f"127.0.0.1:{move.cluster.port}") as kv:
        keys = [f"cart:{number}" for number in range(12)]
        for key in keys:
            context = kv.put(key, "empty").context
            kv.put(key, "apples", context=context, ttl=5000, flags=3)
            kv.put(key, "pears", context=context, content_type="text/plain")
        lines = move.command("export", "--bucket", "0")
        move.flush()
        with pytest.raises(TransferError, match="line 15"):
            move.command("import", "-", stdin=lines + "oops\n")
        assert not move.target.keys()
        move.command("import", "-", stdin=lines)
        for reply in kv.get_many(keys).values():
            assert reply is not None
            siblings = [(each.value, each.content_type, each.flags, bool(each.ttl)) for each in reply.siblings]
            assert siblings == [(b"pears", "text/plain", 0, False), (b"apples", "", 3, True)]
    assert sorted(move.command("export", "--bucket", "0").split()) == sorted(lines.split())


def test_siblings_that_a_bucket_cannot_keep_are_listed(move: Move) -> None:
    lines = '{"bucket":"9","rules":{"policy":"lww"}}\n{"bucket":"9","key":"k","value":"a","siblings":[{"value":"b"}]}'
    assert "not the same siblings" in move.command("import", "-", stdin=lines, code=4)


def test_an_import_outlives_its_node(move: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    write = BucketClient.write

    def killing(client: BucketClient, changes: Any, **options: Any) -> dict[bytes, str]:
        monkeypatch.setattr(BucketClient, "write", write)
        move.cluster.kill(1)
        return write(client, changes, **options)

    move.source.mset({number: number for number in range(300)})
    move.source.copy(0, 0, 1)
    monkeypatch.setattr(BucketClient, "write", killing)
    assert move.run()["equal"] == 301 and not move.differences()
    move.cluster.command("dev", "start", "1")
