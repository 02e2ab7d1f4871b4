"""`ringwise import` from several sources, from a Redis Cluster and through Sentinels, all of them real."""

import json
import random
import sqlite3
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest
import redis
from checks.compatibility.moving_in import contents, differences
from click.testing import CliRunner
from harness.redis_sources import RedisCluster, Server
from tests.cluster.conftest import Cluster, until

from ringwise.admin.transfer.entry import Entry, TransferError, Version
from ringwise.admin.transfer.redis_server import RedisServer
from ringwise.cli import cli
from ringwise.client.backends.blocking import Connection

REDIS_8 = Path(__file__).parents[3] / "build" / "redis" / "bin"
RELEASED_SCHEMA = """
CREATE TABLE buckets (id INTEGER PRIMARY KEY, route, label, incarnation, UNIQUE (route, label, incarnation));
CREATE TABLE keys (bucket, key, digest, expiry_ms, PRIMARY KEY (bucket, key)) WITHOUT ROWID;
"""


class Target(redis.Redis):
    def run(self, source, *options, codes=(0,)):
        port = str(self.get_connection_kwargs()["port"])
        arguments = ["import", source.url, "--json", "--port", port, *options]
        result = CliRunner().invoke(cli, arguments, catch_exceptions=False, standalone_mode=False)
        assert result.return_value in codes, result.output
        return json.loads(result.stdout)

    def differences(self, *sources):
        return differences({key: each for source in sources for key, each in contents(source).items()}, contents(self))

    def import_as_released(self, *sources):
        """Copies strings, and leaves the journal as release 10cd5ed did: with one route for each server."""
        bucket = self.execute_command("RW.BUCKET", "LIST")[0]
        incarnation = f"{bucket[b'number']}.{bucket[b'flushes']}"
        with closing(sqlite3.connect("ringwise-import.db")) as journal, journal:
            journal.executescript(RELEASED_SCHEMA)
            info = self.execute_command("INFO", "ringwise")
            for number, source in enumerate(sources, 1):
                route = f"127.0.0.1:{source.port} to {info['cluster_id']}"
                journal.execute("INSERT INTO buckets VALUES (?, ?, '0', ?)", (number, route, incarnation))
                for key, (_, value, _) in contents(source).items():
                    self.set(key, value)
                    fingerprint = Entry(key, [Version("string", value)]).fingerprint()
                    journal.execute("INSERT INTO keys VALUES (?, ?, ?, ?)", (number, key, *fingerprint))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("node"), nodes=1)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.abandon()


@pytest.fixture
def target(node, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Target(port=node.port, protocol=3) as client:
        client.flushall()
        yield client


@pytest.fixture
def server(tmp_path):
    with ExitStack() as stack:
        yield partial(Server, stack, tmp_path)


@pytest.fixture
def pair(server):
    """Two servers; the second one has `k`."""
    a, b = server(), server()
    a.set("a", 1)
    b.mset({"b": 1, "k": "old"})
    return a, b


@pytest.fixture(scope="module")
def shared_shards(tmp_path_factory):
    with ExitStack() as stack:
        yield RedisCluster(stack, tmp_path_factory.mktemp("shards"))


@pytest.fixture
def shards(shared_shards):
    return filled(shared_shards)


@pytest.fixture
def own_shards(tmp_path):
    with ExitStack() as stack:
        yield filled(RedisCluster(stack, tmp_path))


def filled(shards):
    shards.client.flushall()
    for number in range(400):
        shards.client.set(number, number)
    return shards


@pytest.fixture
def before(monkeypatch):
    """Does something just before the import sends a command for the nth time."""
    exchange, waiting = Connection.exchange, {}

    def watched(connection, payload, *rest):
        for command, (nth, action) in list(waiting.items()):
            if f"\n{command}\r".encode() in payload:
                waiting[command] = nth - 1, action
                if nth == 1:
                    del waiting[command]
                    action()
        return exchange(connection, payload, *rest)

    monkeypatch.setattr(Connection, "exchange", watched)
    yield lambda command, nth, action: waiting.update({command: (nth, action)})
    assert not waiting


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("released", [False, True])
def test_a_key_moves_to_another_source(target, pair, order, released):
    a, b = pair
    if released:
        target.import_as_released(a, b)
    else:
        target.run(a)
        target.run(b)
    b.migrate("127.0.0.1", a.port, "k", 0, 30_000)
    for source in pair[::order]:
        target.run(source)
    assert target.get("k") == b"old"
    a.delete("k")
    assert target.run(a)["deleted"] == 1


def test_two_sources_have_different_values(target, pair):
    a, b = pair
    target.run(b)
    a.set("k", "new")
    assert f":{b.port} had another value" in target.run(a, codes=[4])["keys"][0]["reason"]
    b.delete("k")
    assert f":{a.port} had it" in target.run(b, codes=[4])["keys"][0]["reason"]
    assert target.get("k") == b"old"
    target.run(a)
    target.run(b)
    assert target.get("k") == b"new"


def test_a_source_that_is_no_longer_imported_keeps_no_key_in_silence(target, pair):
    a, b = pair
    a.set("k", "old")
    target.run(b)
    target.run(a)
    a.delete("k")
    for _ in range(2):
        assert target.run(a, codes=[4])["deleted"] == 0
    assert target.run(a, "--replace")["deleted"] == 1
    assert target.run(b)["written"] == 1


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 8))])
def test_keys_move_change_and_vanish_in_any_order(target, server, seed):
    chance, sources = random.Random(seed), [server() for _ in range(3)]

    def scatter(copies_max):
        places = {key: chance.sample(sources, chance.randint(0, copies_max)) for key in range(200)}
        for source in sources:
            source.flushall()
            source.mset({key: chance.randrange(2) for key in places if source in places[key]})

    for _ in range(8):
        scatter(3)
        target.run(chance.choice(sources), *["--replace"] * (chance.random() < 0.2), codes=[0, 4])
    scatter(1)
    reports = [target.run(source, "--list-all", codes=[0, 4]) for source in chance.sample(sources, 3)]
    listed = {each["key"].encode() for report in reports for each in report["keys"] if each["finding"] == "different"}
    assert target.differences(*sources) <= listed
    assert {key for source in sources for key in source.scan_iter()} <= set(target.keys())
    for source in chance.sample(sources, 3):
        target.run(source, codes=[0, 4])
    assert not target.differences(*sources)
    assert not any(target.run(source)["written"] for source in sources)


def test_any_node_stands_for_the_whole_cluster(target, shards):
    first, second, third = shards.nodes
    assert target.run(second)["equal"] == 400
    moved, deleted = third.keys()[:2]
    shards.migrate(moved, third, first)
    first.set(moved, "new")
    third.delete(deleted)
    report = target.run(third)
    assert (report["written"], report["deleted"]) == (1, 1) and not target.differences(*shards.nodes)


def test_a_journal_of_single_primaries_serves_the_whole_cluster(target, shards):
    target.import_as_released(*shards.nodes)
    for node in shards.nodes:
        node.delete(node.randomkey())
        node.set(node.randomkey(), "new")
    target.run(shards.nodes[1])
    assert not target.differences(*shards.nodes)


def test_a_user_with_few_rights_reads_a_half_moved_slot(target, shards, monkeypatch):
    first, _, third = shards.nodes
    rights = "~* +@read +info +time +select +cluster|nodes +cluster|slots +asking"  # as in the docs
    for node in shards.nodes:
        node.do("ACL", "SETUSER", "mover", "on", ">secret", *rights.split())
        monkeypatch.setattr(node, "url", node.url.replace("//", "//mover:secret@"))
    key = third.randomkey()
    third.sadd(b"{%s}set" % key, *range(2000))
    shards.migrate(b"{%s}set" % key, third, first, finish=False)
    assert target.run(first)["equal"] == target.run(third)["equal"] == 401
    shards.migrate(key, third, first)
    assert not target.differences(*shards.nodes)


@pytest.mark.parametrize(("command", "nth"), [("SCAN", 2), ("SSCAN", 1), ("SSCAN", 3)])
def test_a_slot_moves_behind_the_scan(target, shards, before, command, nth):
    first, _, third = shards.nodes
    key = third.randomkey()
    third.sadd(b"{%s}set" % key, *range(2000))
    before(command, nth, lambda: shards.migrate(key, third, first))
    assert target.run(first)["equal"] == 401 and not target.differences(*shards.nodes)


def test_a_primary_that_is_suddenly_empty_deletes_nothing(target, shards):
    first, second, _ = shards.nodes
    target.run(first)
    count = second.dbsize()
    second.flushall()
    with pytest.raises(TransferError, match=f":{second.port} is empty"):
        target.run(first)
    assert target.run(first, "--replace")["deleted"] == count


@pytest.mark.long
def test_slots_that_never_rest_give_a_warning(target, own_shards):
    first, second, _ = own_shards.nodes
    one, other = first.randomkey(), second.randomkey()
    own_shards.migrate(one, first, second, finish=False)
    own_shards.migrate(other, second, first, finish=False)
    assert "keys may be missing" in target.run(first, codes=[3])["warnings"][0]


@pytest.mark.long
@pytest.mark.parametrize("command", ["SCAN", "GETRANGE"])
def test_the_named_primary_dies_during_an_import(target, own_shards, before, command):
    first, *others = own_shards.nodes
    replica = own_shards.add_replica(first)
    before(command, 1, first.kill)
    assert target.run(first)["equal"] == 400
    replica.delete(replica.randomkey())
    assert target.run(replica)["deleted"] == 1 and not target.differences(replica, *others)


@pytest.mark.parametrize("password", [None, "master", "sentinel"])
def test_a_sentinel_stands_for_its_master(target, server, monkeypatch, password):
    master = server(password="master")
    master.mset({"k": 1, "gone": 1})
    target.import_as_released(master)
    master.delete("gone")
    sentinel = server(f"sentinel monitor main 127.0.0.1 {master.port} 1", sentinel=True, password=password)
    monkeypatch.setenv("REDISCLI_AUTH", "master")
    if password == "sentinel":
        with pytest.raises(TransferError, match="RINGWISE_SENTINEL_PASSWORD"):
            target.run(sentinel)
        monkeypatch.setenv("RINGWISE_SENTINEL_PASSWORD", password)
    assert target.run(sentinel)["deleted"] == 1 and not target.differences(master)


def test_a_sentinel_has_several_masters(target, server, pair):
    a, b = pair
    monitors = f"sentinel monitor a 127.0.0.1 {a.port} 1", f"sentinel monitor b 127.0.0.1 {b.port} 1"
    sentinel = server(*monitors, sentinel=True)
    for options in ((), ("--source-master", "c")):
        with pytest.raises(TransferError, match="watches a, b; choose with --source-master"):
            target.run(sentinel, *options)
    with pytest.raises(TransferError, match="needs the address of a Sentinel"):
        target.run(a, "--source-master", "a")
    for name in "ab":
        target.run(sentinel, "--source-master", name)
    assert not target.differences(a, b)


def test_a_master_that_restarts_empty_deletes_nothing(target, server, pair, before):
    _, master = pair
    sentinel = server(f"sentinel monitor main 127.0.0.1 {master.port} 1", sentinel=True)
    target.run(sentinel)
    before("TYPE", 1, lambda: (master.kill(), master.start()))
    for reason in ("has restarted", "is empty"):
        with pytest.raises(TransferError, match=reason):
            target.run(sentinel)
    assert target.get("k") == b"old"


@pytest.mark.long
def test_the_master_and_the_named_sentinel_die_during_an_import(target, server, before):
    master = server()
    master.mset({number: number for number in range(1000)})
    replica = server(f"replicaof 127.0.0.1 {master.port}")
    until(lambda: replica.info()["master_link_status"] == "up", "the replica's copy")
    lines = [
        f"monitor main 127.0.0.1 {master.port} 2",
        "down-after-milliseconds main 2000",
        "failover-timeout main 5000",
    ]
    sentinels = [server(*(f"sentinel {line}" for line in lines), sentinel=True) for _ in range(3)]
    until(lambda: all(each.info()["master0"]["sentinels"] == 3 for each in sentinels), "the Sentinels to meet")
    before("GETRANGE", 2, lambda: (master.kill(), sentinels[0].kill()))
    assert target.run(sentinels[0])["equal"] == 1000
    replica.delete(7)
    assert target.run(sentinels[1])["deleted"] == 1 and not target.differences(replica)


@pytest.mark.skipif(not REDIS_8.exists(), reason="Redis 8 is not installed; see scripts/install-redis")
def test_fields_keep_their_expiries_through_a_catch_up(target, server, monkeypatch):
    monkeypatch.setenv("PATH", str(REDIS_8), prepend=":")
    source, names = server(), range(700)
    source.hset("h", mapping=dict.fromkeys(names, "v"))
    for name in names[::7]:
        source.hexpire("h", 5000 + name // 20, name)
    source.hset("brief", mapping={"goes": 1, "stays": 1})
    source.hpexpire("brief", 2000, "goes")
    assert target.run(source)["written"] == 2
    until(lambda: source.hkeys("brief") == target.hkeys("brief") == [b"stays"], "the expiry")
    source.hset("brief", "stays", 2)
    source.hpersist("h", 7)
    source.hexpire("h", 9000, 8, 14)
    assert (target.run(source)["written"], target.run(source)["written"]) == (2, 0)
    assert target.hpexpiretime("h", *names) == source.hpexpiretime("h", *names) and not target.differences(source)


@pytest.mark.parametrize("command", ["SCAN", "GETRANGE"])
def test_a_single_redis_refuses_reads_for_a_while(target, pair, before, command):
    primary, source = pair
    primary.kill()
    source.config_set("replica-serve-stale-data", "no")

    def refuse():
        source.replicaof("127.0.0.1", primary.port)
        before("DBSIZE" if command == "SCAN" else command, 2, lambda: source.replicaof("NO", "ONE"))

    before(command, 1, refuse)
    assert target.run(source)["equal"] == 2


def test_databases_that_are_still_loading_are_not_missed(target, server):
    source = server("key-load-delay 20000", "loading-process-events-interval-bytes 1024", "rdbcompression no")
    source.mset(dict.fromkeys(range(30), "v" * 1024))
    source.move(0, 1)
    source.save()
    source.kill()
    source.start()
    assert target.run(source)["equal"] == 30


@pytest.mark.parametrize("write", ["DEL k", "SET k new", "SET k new EX 5000", "SUNIONSTORE k s"])
def test_a_write_between_the_commands_of_a_read_mixes_no_states(target, server, monkeypatch, write):
    source, exchange, gaps = server(), RedisServer.exchange, []
    source.sadd("s", "m")

    def interrupted(connection, requests, bucket=""):
        if not (gaps and (b"PTTL", b"k") in requests):
            return exchange(connection, requests, bucket)
        at = requests.index((b"PTTL", b"k")) + gaps.pop()
        replies = exchange(connection, requests[:at], bucket)
        source.do(*write.split())
        return replies + exchange(connection, requests[at:], bucket)

    monkeypatch.setattr(RedisServer, "exchange", interrupted)
    for gap in range(5):
        source.set("k", "old", ex=9000)
        gaps.append(gap)
        target.run(source)
        assert not gaps and not target.differences(source)


@pytest.mark.usefixtures("target")
def test_only_the_import_of_a_single_redis_suggests_to_hide_the_cluster(node, server, shards):
    for source, is_single in ((server(), True), (shards.nodes[1], False)):
        arguments = ["import", source.url, "--port", str(node.port)]
        result = CliRunner().invoke(cli, arguments, catch_exceptions=False, standalone_mode=False)
        assert (result.return_value, "--hide-cluster" in result.stderr) == (0, is_single)
