"""`ringwise import --follow`, from real servers."""

import json
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click
import pytest
import redis
from checks.compatibility import following
from checks.compatibility.moving_in import contents, differences
from click.testing import CliRunner
from harness.redis_sources import RedisCluster, Server
from harness.trials import Trial
from tests.cluster.conftest import until

from ringwise.admin.transfer import redis_server, redis_source
from ringwise.admin.transfer.cluster import BucketClient
from ringwise.admin.transfer.entry import TransferError
from ringwise.admin.transfer.following import follower as follower_module
from ringwise.admin.transfer.following.change_feed import ChangeFeed
from ringwise.admin.transfer.redis_router import RedisRouter
from ringwise.admin.transfer.redis_server import Login
from ringwise.cli import cli, export_import
from ringwise.cli.import_follow import _describe

REDIS_8 = Path(__file__).parents[3] / "build" / "redis" / "bin"
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
DATA = "SET n 1 EX 9000; HSET h f 1 g 2; RPUSH l a b; SADD s a b; ZADD z 1 a 2 b; PFADD p a; XADD x 1 f v; XADD x 2 f v"
DATA += "; XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 1 STREAMS x >"
TRACKED = """
    APPEND n 0; SETBIT n 20 1; BITFIELD n SET u4 0 1; BITOP NOT new n; GETEX n PERSIST; GETDEL n; EXPIRE h 9000; EXPIRE h -1;
    PERSIST n; RENAME h l; COPY h new DB 2; MOVE h 2; HINCRBY h f 1; HDEL h f g; LMOVE l new LEFT LEFT; LSET l 0 c; BLPOP l 1;
    LTRIM l 0 0; SMOVE s new a; SPOP s 2; SINTERSTORE z s none; ZPOPMIN z; ZRANGESTORE s z 0 0; SORT l ALPHA STORE new;
    GEOADD z 1 1 c; PFADD p b; PFMERGE new p; XADD x 3 f v; XDEL x 2; XTRIM x MAXLEN 0; XGROUP CREATE new g $ MKSTREAM"""
TRACKED_BY_8 = "HEXPIRE h 9000 FIELDS 1 f; HGETEX h EX 9000 FIELDS 1 g; HGETDEL h FIELDS 1 f; XACKDEL x g IDS 1 1"
UNTRACKED = """
    XACK x g 1; XREADGROUP GROUP g c STREAMS x >; XREADGROUP GROUP g c STREAMS x 0; XCLAIM x g c 0 1; XAUTOCLAIM x g d 0 0;
    XGROUP CREATE x other 0; XGROUP DESTROY x g; XGROUP SETID x g 0; XGROUP CREATECONSUMER x g d; XGROUP DELCONSUMER x g c;
    XSETID x 9; EVAL redis.call('xack','x','g','1') 0"""


@pytest.fixture
def trial():
    with Trial() as trial:
        yield trial


@pytest.fixture
def source(trial):
    server = Server(trial, trial.directory)
    server.set("k", "first")
    return server


@pytest.fixture
def target(shared, trial):
    client = trial.enter_context(redis.Redis(port=shared.port))
    client.flushall()
    return client


@pytest.fixture
def follow(target, trial, monkeypatch):
    """Runs the command with a test's own rounds, which get the follower after its first one. Returns the report."""
    monkeypatch.chdir(trial.directory)
    monkeypatch.setattr(follower_module, "QUIET_S", 0.0)

    def run(source, rounds, *options, code=0):
        def follow_until_stopped(follower, _warnings):
            follower.catch_up()
            rounds(follower)
            follower.finish()

        monkeypatch.setattr(export_import, "follow_until_stopped", follow_until_stopped)
        port = target.get_connection_kwargs()["port"]
        words = ["import", source.url, "--follow", "--json", "--port", str(port), *options]
        result = CliRunner().invoke(cli, words, catch_exceptions=False, standalone_mode=False)
        assert result.return_value == code, result.output
        return json.loads(result.stdout)

    return run


def send(server, lines):
    with redis.Redis(port=server.port) as client:
        client.response_callbacks.clear()
        for line in lines.split(";"):
            client.execute_command(*line.split())


def equal_keys(source, shared):
    """By a full comparison of its own, which has to find no other keys."""
    words = ["import", source.url, "--compare-only", "--json", "--journal", "other.db", "--port", str(shared.port)]
    report = json.loads(CliRunner().invoke(cli, words, catch_exceptions=False, standalone_mode=False).stdout)
    assert not report["keys"]
    return report["equal"]


@pytest.mark.parametrize("scenario", following.SCENARIOS)
@pytest.mark.usefixtures("target")
def test_all_keys_are_equal_when_it_says_that_nothing_is_left(trial, shared, scenario):
    following.move(trial, scenario, [shared.port], keys=1000, rate=100, members=100, seconds=1, behind=60)
    assert not trial.failures


def test_tracking_misses_only_the_writes_that_the_counters_show(trial, source):
    router = RedisRouter(("127.0.0.1", source.port), Login(None, None, None, None), None)
    trial.callback(router.close)
    router.open()
    feed = ChangeFeed(router)
    trial.callback(feed.close)
    for line in f"{TRACKED};{UNTRACKED}".split(";"):
        send(source, f"DEL n h l s z p x new; {DATA}")
        feed.synchronize()
        feed.take_keys()
        send(source, line)
        untracked, keys = feed.synchronize(), feed.take_keys()
        assert keys if line in TRACKED else untracked.streams and not keys, line


@pytest.mark.parametrize("version", [7, 8])
def test_one_round_copies_any_write(follow, trial, shared, monkeypatch, version):
    if version == 8:
        if not REDIS_8.exists():
            pytest.skip("Redis 8 is not installed; see scripts/install-redis")
        monkeypatch.setenv("PATH", str(REDIS_8), prepend=":")
    source = Server(trial, trial.directory)

    def rounds(follower):
        for line in f"{UNTRACKED};{TRACKED_BY_8 if version == 8 else TRACKED}".split(";"):
            for lines in (f"DEL n h l s z p x new; {DATA}", line):
                send(source, lines)
                follower.catch_up()
            assert not follower.status().is_caught_up, line
            assert equal_keys(source, shared) == follower.status().compared, line

    follow(source, rounds)


@pytest.mark.parametrize(
    "lines",
    [
        "SWAPDB 0 1",
        "SWAPDB 0 1; CONFIG RESETSTAT",
        "FLUSHDB",
        "FLUSHALL; SET other 1",
        "CLIENT KILL TYPE normal; DEL k",
    ],
)
def test_all_keys_are_compared_when_changes_were_lost(follow, source, target, shared, lines):
    send(source, "SELECT 1; SET second 2")
    report = follow(source, lambda _: send(source, lines))
    assert report["equal"] == equal_keys(source, shared) and not target.exists("k")


def test_a_bucket_that_is_flushed_is_filled_again(follow, source, target):
    assert follow(source, lambda _: target.flushdb())["written"] == 2 and target.get("k") == b"first"


@pytest.mark.parametrize("reason", ["is empty", "has restarted"])
def test_a_redis_that_loses_its_data_deletes_nothing(follow, source, target, reason):
    with pytest.raises(TransferError, match=reason):
        follow(source, lambda _: source.flushall() if reason == "is empty" else (source.kill(), source.start()))
    assert target.get("k") == b"first"


def test_a_replica_takes_over_the_address(follow, trial, source, target):
    replica = Server(trial, trial.directory, f"replicaof 127.0.0.1 {source.port}")
    until(lambda: replica.get("k") and replica.info()["uptime_in_seconds"] > 2, "the replica has run for a while")

    def fail_over(_):
        source.kill()
        send(replica, f"REPLICAOF NO ONE; SET k second; CONFIG SET port {source.port}")

    follow(source, fail_over)
    assert target.get("k") == b"second"


def test_a_slot_moves_and_a_primary_hands_over(follow, trial, target):
    shards = RedisCluster(trial, trial.directory)
    first, second, third = shards.nodes
    shards.client.mset_nonatomic({number: number for number in range(30)})
    replica = shards.add_replica(first)

    def rounds(follower):
        shards.migrate(moved := third.randomkey(), third, second)
        second.set(moved, "moved")
        follower.catch_up()
        assert target.get(moved) == b"moved"
        replica.do("CLUSTER", "FAILOVER", "TAKEOVER")
        until(lambda: first.info()["role"] == "slave", "the failover")
        first.kill()
        replica.delete(replica.randomkey())

    assert follow(first, rounds)["equal"] == 29
    assert not differences(contents(replica) | contents(second) | contents(third), contents(target))


def test_libraries_follow(follow, source, target):
    def rounds(follower):
        source.function_load(LIBRARY)
        follower.catch_up()
        assert target.fcall("one", 0) == 1
        source.function_delete("lib")

    counts = follow(source, rounds)["libraries"]
    assert (counts["written"], counts["deleted"]) == (1, 1)


def test_the_report_has_the_findings_that_still_hold(follow, source, target):
    target.mset({"theirs": 1, "both": 1})
    source.mset({"both": 2, "": 1})

    def rounds(follower):
        assert (follower.status().different, follower.status().left_out) == (1, 1)
        source.delete("both", "")
        target.set("k", "of a client")
        source.set("k", "second")

    findings = {each["key"]: each["finding"] for each in follow(source, rounds, code=4)["keys"]}
    assert findings == {"theirs": "only_in_cluster", "both": "only_in_cluster", "k": "different"}
    assert target.get("k") == b"of a client"


def test_keys_that_expire_leave_nothing_to_do_but_a_silent_redis_does(follow, source, monkeypatch):
    def rounds(follower):
        source.set("brief", 1, px=200)
        follower.catch_up()
        until(lambda: not source.exists("brief"), "the expiry")
        follower.catch_up()
        assert follower.status().is_caught_up
        monkeypatch.setattr(follower_module, "STALE_S", 0.1)
        until(lambda: not follower.status().is_caught_up, "the last round is too old")

    assert follow(source, rounds)["equal"] == 1


def test_it_ends_badly_while_a_writer_goes_on(follow, source, monkeypatch):
    write = BucketClient.write

    def write_and_change(*given, **named):
        source.append("k", "+")
        return write(*given, **named)

    monkeypatch.setattr(BucketClient, "write", write_and_change)
    assert "stop all writers" in follow(source, lambda _: None, code=4)["keys"][0]["reason"]


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_it_after_a_last_round(trial, source, shared, target, how):
    run = following.Import(trial, source.url, shared.port)
    run.process.wait_for("nothing is left")
    source.set("k", "last")
    assert run.process.end(how) == 0 and target.get("k") == b"last"
    assert "keys: 2 written, 0 deleted, 1 equal, 0 different" in run.process.said()


def test_what_cannot_be_followed_is_named(follow, source):
    with pytest.raises(click.UsageError, match="--compare-only"):
        follow(source, None, "--compare-only")
    send(source, "ACL SETUSER default -client")
    with pytest.raises(TransferError, match=r"the rights .*\+client\|tracking"):
        follow(source, None)


@pytest.mark.parametrize("command", ["CLIENT", "HELLO"])
def test_a_service_without_tracking_gets_the_ways_that_remain(follow, trial, command):
    with pytest.raises(TransferError, match=r"hosted services.*without --follow.*RDB file") as error:
        follow(Server(trial, trial.directory, f'rename-command {command} ""'), None)
    assert "rights" not in str(error.value)


def test_a_redis_without_memory_and_disk_is_read(follow, trial, source):
    send(source, DATA)
    shutil.rmtree(trial.directory / str(source.port))
    source.config_set("save", "9000 1", "maxmemory", 1)
    source.bgsave()
    until(lambda: source.info()["rdb_last_bgsave_status"] == "err", "the snapshot fails")
    assert follow(source, lambda _: None)["equal"] == 8


@pytest.mark.parametrize("is_long", [False, True])
def test_it_waits_for_a_busy_redis(follow, source, target, monkeypatch, is_long):
    is_busy, refusals = redis_server._is_busy, []
    monkeypatch.setattr(follower_module, "PATIENCE_S", 0.0)
    monkeypatch.setattr(
        redis_server, "_is_busy", lambda reply: is_busy(reply) and not (refusals.append(reply) or is_long)
    )

    monkeypatch.setattr(follower_module, "STALE_S", 0.0)

    def end_script(follower):
        try:
            until(lambda: len(refusals) > 3, "it tries again")
            return _describe(follower.status())[0]
        finally:
            source.script_kill()

    def rounds(follower):
        send(source, "CONFIG SET lua-time-limit 1; SET k second")
        with ThreadPoolExecutor() as pool:
            pool.submit(source.eval, "while true do end", 0)
            phase = pool.submit(end_script, follower)
            until(lambda: refusals, "the feed is refused")
            follower.catch_up()
        assert phase.result() == ("waiting" if is_long else "following")
        assert target.get("k") == b"second" and not follower.status().refusal

    follow(source, rounds)


@pytest.mark.parametrize("loss", ["closed", "silent"])
def test_a_replica_that_has_lost_its_primary_is_behind(follow, trial, source, target, monkeypatch, loss):
    source.config_set("repl-ping-replica-period", 1)
    replica = Server(trial, trial.directory, f"replicaof 127.0.0.1 {source.port}")
    until(lambda: replica.info()["master_link_status"] == "up", "the replica's copy")

    def phase(follower):
        follower.catch_up()
        return _describe(follower.status())[0]

    def closed(follower):
        send(source, "ACL SETUSER default -psync -sync; CLIENT KILL TYPE replica; SET k second")
        until(lambda: phase(follower) == "the source is behind", "it notices the loss")
        send(source, "ACL SETUSER default +@all")
        until(lambda: phase(follower) == "nothing is left", "the link is back")
        assert target.get("k") == b"second"

    def silent(follower):
        assert phase(follower) == "following"
        monkeypatch.setattr(redis_source, "SILENCE_S_MAX", 1)

    if loss == "closed":
        follow(replica, closed)
    else:
        source.send_signal(signal.SIGSTOP)
        assert "primary is silent" in follow(replica, silent, code=3)["warnings"][0]
