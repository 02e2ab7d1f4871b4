"""`ringwise undo` on real nodes (S13)."""

import json
import re
import shlex
import shutil
import subprocess
from functools import partial
from unittest.mock import Mock

import pytest
import redis
from checks.durability.undo import check_mistake, fill_strings, has_notes, patiently, undo, value_of
from click.testing import CliRunner
from harness.clients import call, client_of
from harness.servers import takes_writes
from harness.trials import Trial
from tests.cluster.conftest import RINGWISE, until

from ringwise.cli import cli
from ringwise.runtime.flushed_data import MARGIN_BYTES
from ringwise.storage.backups.backup import Backup, Snapshot, snapshots_in


def test_one_command_undoes_a_flushall(cluster, tmp_path):
    def run(*words, code=0):
        return cluster.command(*words, "--port", cluster.port, code=code)

    def ask(bucket, *words):
        return patiently(lambda: call(cluster.port, *words, db=bucket))

    assert "no flush is kept" in run("undo", code=1)
    ask(0, "RW.BUCKET", "CREATE", "shop", "ENGINE", "btree", "GROUPED", "yes")
    ask(0, "RW.BUCKET", "CREATE", "cache", "ENGINE", "memory")
    ask(0, "RW.BUCKET", "SET", "3", "W", "one")
    for bucket in (0, 3, "shop", "cache"):
        ask(bucket, "RW.AT", "all", "SET", "k", str(bucket))
    ask(0, "FLUSHALL")
    ask(0, "FLUSHALL")
    ask(0, "SET", "newer", "1")
    listed = undo(cluster, "--list")
    assert [each["bucket"] for each in listed] == ["0", "3", "shop"]

    (tmp_path / "backups").mkdir()
    run("backup", tmp_path / "backups")
    backup = Backup([Snapshot(path) for path in snapshots_in(tmp_path / "backups")])
    assert {row_key[8:] for each in backup.snapshots.values() for _, _, row_key, _ in each.rows()} & {
        b"k",
        b"newer",
    } == {b"newer"}

    line = [RINGWISE, "undo", "--port", str(cluster.port)]
    done = subprocess.run(line, input="y\n", capture_output=True, text=True, check=True)
    assert "bring back bucket 0 (about 1 key), bucket 3" in done.stderr and "its 1 other key stayed" in done.stdout
    assert [ask(bucket, "GET", "k") for bucket in (0, 3, "shop", "cache")] == ["0", "3", "shop", None]
    logs = (cluster.data / "n1.log").read_text()
    assert "command='RW.UNDO STAGE" in logs and "command='RW.RESTORE BUCKET flush-" in logs

    cluster.kill(3)
    # The second flush seems empty, but the member that is down may have had keys of bucket 3 by itself.
    first, words = listed[0]["flush"], ("--bucket", 3, "--as", 4, "--yes")
    last = json.loads(ask(0, "RW.UNDO", "LIST"))[-1]["epoch"]
    for number in ([], [first], [last]):
        assert "say --partial" in run("undo", *number, *words, code=1)
    assert f"'ringwise undo {first}'" in run("undo", *words, "--partial") and ask(4, "GET", "k") is None
    assert "may lack" in run("undo", first, *words, "--partial") and ask(4, "GET", "k") == "3"
    assert "n3: " in run("undo", "--erase", "--yes", code=1)
    cluster.start_again(3)
    assert "n1, n2: it does not keep this flush" in run("undo", "--yes", code=1)
    run("compact", "n3")
    assert not [*cluster.data.glob("n*/flushed/*")]


@pytest.mark.parametrize("source", ["flush", "backup"])
def test_a_merge_keeps_both_after_the_run_that_has_named_it(cluster, tmp_path, source):
    def ask(*words):
        return call(cluster.port, *words)

    def run(*words, code=0):
        command = ["undo", "--yes"] if source == "flush" else ["restore", tmp_path / "backups", "--bucket", 0]
        return cluster.command(*command, *words, "--port", cluster.port, code=code)

    players = [word for number in range(5_000) for word in (number, f"player {number:0>40}")]
    jobs = [f"job {number:0>400}" for number in range(1_400)]
    queues = {"short queue": jobs[:3], "queue": jobs[:600], "long queue": jobs}
    patiently(lambda: ask("MSET", "visits", 100, "motto", "old", "other type", "text"))
    ask("SET", "lock", "first", "NX")
    for name in ("board", "quiet board"):
        ask("ZADD", name, *players)
    for name, elements in queues.items():
        ask("RPUSH", name, *elements)
    if source == "backup":
        (tmp_path / "backups").mkdir()
        cluster.command("backup", tmp_path / "backups", "--port", cluster.port)
    ask("FLUSHALL")
    for line in ("INCR visits", "SET motto new", "SET lock second NX", "ZADD board 1 newcomer", "SADD other%type a"):
        ask(*(word.replace("%", " ") for word in line.split()))

    assert "different: visits (bucket 0): it was written in the cluster; --merge keeps both" in run(code=4)
    assert (ask("ZCARD", "board"), ask("ZCARD", "quiet board")) == (1, 5_000)
    for name in queues:
        ask("RPUSH", name, "new job")
    said = run("--merge", code=4)
    assert "2 of them merged; 2 newer strings stayed" in said and "another type" in said
    assert "exclude each other" in run("--merge", "--replace", code=2)
    ask("DEL", "other type")
    for written in (1, 0):
        result = json.loads(run("--merge", "--json"))
        counts = result["buckets"][0] if source == "flush" else result
        assert (counts["keys"], counts["written"], counts["merged"], counts["newer"]) == (7, written, 0, 2)
    assert ask("MGET", "visits", "motto", "lock") == ["101", "new", "second"] and ask("ZCARD", "board") == 5_001
    assert all(ask("LRANGE", name, 0, -1) == [*elements, "new job"] for name, elements in queues.items())
    if source == "flush":  # The keys of a grouped bucket have another slot.
        ask("RW.BUCKET", "CREATE", "grouped", "GROUPED", "yes")
        assert "9 keys" in run("--bucket", 0, "--as", "grouped")
        assert call(cluster.port, "LRANGE", "long queue", 0, -1, db="grouped") == jobs
    run("--replace")
    assert ask("GET", "visits") == "100" and ask("ZCARD", "board") == 5_000


def test_a_merge_adds_nothing_to_values_that_were_made_anew_since_the_backup(cluster, tmp_path):
    def run(*words):
        return cluster.command(*words, "--port", cluster.port)

    def contents():
        return {key: client.xrange(key) if "stream" in key else client.lrange(key, 0, -1) for key in keys}

    move = "RW.AT", "local_quorum", "MOVE"
    ways = "renamed", "moved", "restored", "imported"
    keys = [f"{way} {kind}" for way in ways for kind in ("short", "long", "stream")]
    with redis.Redis(port=cluster.port) as client, redis.Redis(port=cluster.port, db=1) as other:
        for way in ways:
            patiently(partial(client.rpush, f"{way} short", *"abac"))
            client.rpush(f"{way} long", *(f"job {number % 700:0>400}" for number in range(1_400)))
            client.xadd(f"{way} stream", {"f": "v"})
        before = contents()
        (tmp_path / "backups").mkdir()
        run("backup", tmp_path / "backups")
        run("export", tmp_path / "all.jsonl")
        client.delete(*keys[9:])
        run("import", tmp_path / "all.jsonl")
        for renamed, moved, restored in zip(keys[:3], keys[3:6], keys[6:9], strict=True):
            assert client.rename(renamed, "other") and client.rename("other", renamed)
            assert client.execute_command(*move, moved, 1) and other.execute_command(*move, moved, 0)
            client.restore(restored, 0, client.dump(restored), replace=True)
        assert json.loads(run("restore", tmp_path / "backups", "--bucket", 0, "--merge", "--json"))["merged"] == 0
        assert contents() == before
        client.flushall()
        run("restore", tmp_path / "backups", "--bucket", 0)
        run("undo", "--yes", "--merge")
        assert contents() == before


def test_an_undo_stops_for_a_member_that_dies_and_its_flush_stays_until_it_is_finished(cluster, monkeypatch):
    def undo_with(fault, code, *options):
        """The fault comes when the members have got their orders."""
        faults = [fault]
        with monkeypatch.context() as patch:
            patch.setattr("ringwise.cli.undo_orders.time", Mock(sleep=lambda _: faults and faults.pop()()))
            result = CliRunner().invoke(cli, ["undo", "--yes", *options, "--port", str(cluster.port)])
        assert result.exit_code == code, result.output
        return result.output

    def pins():
        return {each.parents[2].name for each in cluster.data.glob("n*/flushed/*/*.pin")}

    with client_of(cluster.port) as client:
        fill_strings(client, 2_000)
        cluster.kill(2)
        fill_strings(client, 3_000)
        patiently(partial(client.delete, "key:0"))
        patiently(client.flushdb)
    cluster.start_again(2)
    until(lambda: all(patiently(partial(has_notes, port)) for port in cluster.ports.values()), "the notes of all")
    undo_with(Mock(side_effect=KeyboardInterrupt), 1)
    assert pins() == {"n1", "n2", "n3"}
    assert "The undo is unfinished" in undo_with(partial(cluster.kill, 2), 1)
    cluster.start_again(2)
    until(lambda: all(map(takes_writes, cluster.ports.values())), "all to serve")
    said = undo_with(partial(cluster.kill, 3), 0, "--partial")
    assert "n3: " in said and "2,999 keys" in said and pins() == {"n3"}
    assert call(cluster.port, "MGET", "key:0", "key:2999") == [None, value_of(2_999)]


def test_the_download_never_destroys_the_last_copy(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr("ringwise.cli.undo.undo_at_nodes", lambda undo, _: undo.flush.buckets)  # as on a full disk

    def ask(*words):
        return patiently(lambda: call(cluster.port, *words))

    def failed_undo():
        result = CliRunner().invoke(cli, ["undo", "--yes", "--port", str(cluster.port)])
        assert result.exit_code == 1, result.output
        return result.output

    cluster.kill(3)  # It returns with an older topology than that of the flush.
    ask("SET", "k", "v")
    ask("RW.BUCKET", "CREATE", "shop")
    ask("FLUSHDB")
    cluster.start_again(3)
    until(lambda: all(patiently(partial(has_notes, port)) for port in cluster.ports.values()), "the notes of all")
    (downloads := tmp_path / "downloads").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(downloads))
    with monkeypatch.context() as patch:  # The download would fit, but the nodes on this file system would erase.
        usage = shutil.disk_usage(downloads)._replace(free=MARGIN_BYTES)
        patch.setattr("shutil.disk_usage", lambda _: usage)
        assert "set TMPDIR" in failed_undo() and not [*downloads.iterdir()]

    monkeypatch.setattr("ringwise.cli.undo_download.write_bucket", Mock(side_effect=KeyboardInterrupt))
    [command] = re.findall(r"^ +ringwise (restore .*)$", failed_undo(), re.MULTILINE)
    undo(cluster, "--erase", "--yes")
    cluster.command(*shlex.split(command))
    assert ask("GET", "k") == "v"


@pytest.mark.long
@pytest.mark.parametrize("mistake", ["flush", "drop"])
def test_all_comes_back_after_crashes_under_load(mistake):
    with Trial() as trial:
        *_, kept_as = check_mistake(trial, keys=100, members=500, drops=mistake == "drop")
    assert not trial.failures and kept_as == {"flush": "links", "drop": "a copy"}[mistake]
