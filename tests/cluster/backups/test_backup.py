"""`ringwise backup`, `restore`, `check` and `compact` on real nodes and files (S8)."""

from __future__ import annotations

import asyncio
import functools
import json
import os
import shutil
from collections.abc import Callable
from contextlib import closing
from importlib import import_module
from pathlib import Path
from unittest.mock import Mock

import pytest
import redis
from checks.durability.backup import connect, run, value_of
from tests.cluster.backup_commands import ringwise, running, set_each

from ringwise.cli import restore_tasks
from ringwise.core.errors import Refused
from ringwise.runtime.jobs import NodeJobs
from ringwise.runtime.worker import ThreadWorker
from ringwise.storage.backups import tasks
from ringwise.storage.backups.backup import begin_snapshot, snapshots_in
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import BackupUnusable
from ringwise.storage.log.entries import header

VALUES = {f"k{number}": value_of(number) for number in range(1500)}
LIBRARY = "#!lua name=pages\nredis.register_function('read', function(keys) return redis.call('get', keys[1]) end)"
NAME = "20260101-000000.000"


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Has `data` of two stopped nodes, their `backups`, and a `partial` backup without n2."""
    directory = tmp_path_factory.mktemp("source")
    with running(directory, 2) as cluster:
        ringwise("bucket", "create", "pages", "--engine", "btree", "--port", cluster.port)
        ringwise("bucket", "create", "cache", "--engine", "memory", "--port", cluster.port)
        for bucket in (0, "pages", "cache"):
            with connect(cluster.port, bucket) as client:
                set_each(client, VALUES)
        with connect(cluster.port) as client:
            client.function_load(LIBRARY)
        ringwise("backup", directory / "backups", "--port", cluster.port)
        cluster.kill(2)
        assert "--partial" in ringwise("backup", directory / "partial", "--port", cluster.port, code=1)
        assert "every write" in ringwise("backup", directory / "partial", "--partial", "--port", cluster.port)
        cluster.stop()
    return directory


def test_a_backup_under_load_is_restored_into_another_size(tmp_path: Path) -> None:
    figures = run(tmp_path, keys=2_000, nodes=3, new_nodes=4)
    assert figures["records"] > 2_000 and figures["writes_during"]
    assert figures["backup_new_bytes"] < figures["backup_bytes"] / 2


def test_a_restore_that_fails_is_run_again(source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    damaged = Path(shutil.copytree(source / "backups", tmp_path / "damaged"))
    cut("engine/*.sst")(snapshots_in(damaged)[1])
    with running(tmp_path, 1) as cluster:
        at = "--port", cluster.port
        assert "Nothing was restored" in ringwise("restore", damaged, *at, code=1)
        assert "lacks the snapshot of n2" in ringwise("restore", source / "partial", *at, code=1)

        terms_of = tasks._terms_of
        with monkeypatch.context() as patch:  # as if the node had other records than it has got
            patch.setattr(tasks, "_terms_of", lambda batch: [term >> 1 for term in terms_of(batch)])
            assert "records differ" in ringwise("restore", source / "partial", "--partial", *at, code=1)
        cluster.kill(1)
        cluster.command("dev", "start", "n1")
        assert "run it again" in ringwise("status", *at, code=3)
        with connect(cluster.port) as client, pytest.raises(redis.ResponseError, match="not finished"):
            client.set("k1", "too early")
        assert "has a part of backup" in ringwise("restore", source / "backups", *at, code=1)

        assert "4,500 records" in ringwise("restore", source / "partial", "--partial", *at)
        for bucket in (0, "pages", "cache"):
            with connect(cluster.port, bucket) as client:
                assert client.mget(list(VALUES)) == list(VALUES.values())
                assert client.fcall("read", 1, "k1") == VALUES["k1"]
        assert "start a new one" in ringwise("restore", source / "partial", "--partial", *at, code=1)


def test_several_processes_restore_around_damage(source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tasks, "TASK_RECORDS", 2_000)
    monkeypatch.setattr(restore_tasks, "usable_cores", lambda: 2)
    for name, count in (("one", 1), ("both", 2)):
        for snapshot in snapshots_in(Path(shutil.copytree(source / "backups", tmp_path / name)))[:count]:
            flip("btree/*", b"k777")(snapshot)
    with running(tmp_path, 1) as cluster:
        at = "--port", cluster.port
        assert "serves no keys" in ringwise("restore", tmp_path / "both", *at, code=1)
        assert "not finished" in ringwise("status", *at, code=3)
        said = ringwise("restore", tmp_path / "one", *at)
        assert "is damaged" in said and "4,500 records" in said
        with connect(cluster.port, "pages") as client:
            assert client.mget(list(VALUES)) == list(VALUES.values())


def test_a_cluster_serves_nothing_of_a_damaged_backup(source, tmp_path, monkeypatch):
    monkeypatch.setattr(tasks, "TASK_RECORDS", 2_000)  # some tasks precede the damage
    monkeypatch.setattr(restore_tasks, "usable_cores", lambda: 1)
    for snapshot in snapshots_in(Path(shutil.copytree(source / "backups", tmp_path / "damaged"))):
        flip("btree/*", b"k777")(snapshot)
    commands = "GET k1", "MGET k1 k2", "EXISTS k1", "HGETALL h", "SCAN 0", "KEYS *", "RANDOMKEY", "DUMP k1"
    commands += "RW.AT one GET k1", "FCALL read 1 k1", "SET k1 v", "SET k1 v NX", "INCR n"

    def served(port):
        with connect(port) as client, client.pipeline(transaction=False) as pipe:
            replies = {each: pipe.execute_command(*each.split()).execute(raise_on_error=False) for each in commands}
        return [command for command, (reply,) in replies.items() if "is not finished" not in str(reply)]

    with running(tmp_path, 2) as cluster:
        assert "is damaged" in ringwise("restore", tmp_path / "damaged", "--port", cluster.port, code=1)
        assert served(cluster.port) == served(cluster.port + 1) == []
        cluster.kill(1)
        cluster.command("dev", "start", "n1")
        assert served(cluster.port) == []


def test_compact_gives_space_back_and_leaves_backups_alone(tmp_path: Path) -> None:
    with running(tmp_path, 1) as cluster, connect(cluster.port) as client:
        at = "--port", cluster.port
        set_each(client, VALUES)
        ringwise("backup", tmp_path / "backups", *at)
        set_each(client, dict.fromkeys(VALUES, "short"))
        sizes = json.loads(ringwise("compact", "--json", *at))["n1"]
        assert sizes["bytes"] < sizes["bytes_before"] - 100 * len(VALUES)
        assert "1,500 records" in ringwise("check", tmp_path / "backups")
        assert "stop it first" in ringwise("check", tmp_path / "data/n1", code=1)
        assert "the members are n1" in ringwise("compact", "n9", *at, code=1)


def test_a_backup_that_cannot_be_trusted_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    module, backups = import_module("ringwise.cli.backup"), tmp_path / "backups"
    with running(tmp_path, 1) as cluster, connect(cluster.port) as client:
        at = "--port", cluster.port
        with pytest.raises(redis.ResponseError, match="has restarted"):
            client.execute_command("RW.BACKUP", "PREPARE", NAME, str(backups))
        make = module._make_snapshots
        with monkeypatch.context() as patch:
            add_slots = functools.partial(client.execute_command, "RW.BUCKET CREATE queues GROUPED yes")
            patch.setattr(module, "_make_snapshots", lambda *arguments: add_slots() and make(*arguments))
            assert "changed during the snapshots" in ringwise("backup", backups, *at, code=1)
        assert "no finished backup" in ringwise("check", backups, code=1)
        set_each(client, VALUES)
        ringwise("backup", backups, *at)
        assert not list(backups.glob("*/*.unfinished"))
        flip("engine/*.sst")(tmp_path / "data/n1")
        assert "ringwise check" in ringwise("backup", backups, *at, code=1)


def test_an_interrupted_backup_is_passed_over_and_removed(tmp_path, monkeypatch):
    module, backups = import_module("ringwise.cli.backup"), tmp_path / "backups"
    run_jobs, make_snapshots = module.run_jobs, module._make_snapshots

    def only_n1_saves(clients, *arguments):
        make_snapshots(dict(list(clients.items())[:1]), *arguments)
        raise KeyboardInterrupt

    def n2_dies(clients, failures, task, *command):
        if task == "finishing":
            cluster.kill(2)
        return run_jobs(clients, failures, task, *command)

    def back_up(jobs, code, *options, snapshots=make_snapshots):
        monkeypatch.setattr(module, "run_jobs", jobs)
        monkeypatch.setattr(module, "_make_snapshots", snapshots)
        ringwise("backup", backups, *options, "--port", cluster.port, code=code)
        return max(backups.iterdir())

    with running(tmp_path, 2) as cluster, connect(cluster.port) as client:
        client.set("k", "saved")
        whole = back_up(run_jobs, 0)
        client.set("k", "later")
        interrupted = back_up(run_jobs, 1, snapshots=only_n1_saves)
        assert f"{whole.name} has the snapshots of all" in ringwise("check", backups)
        (tmp_path / "new").mkdir()
        with running(tmp_path / "new", 1) as new, connect(new.port) as restored:
            assert f"{interrupted.name} was not finished" in ringwise("restore", backups, "--port", new.port)
            assert restored.get("k") == b"saved"
        failed = back_up(n2_dies, 1)
        assert not interrupted.exists() and [each.name[:2] for each in failed.iterdir()] == ["n2"]
        partial = back_up(run_jobs, 0, "--partial")
        assert sorted(backups.iterdir()) == [whole, partial]


@pytest.mark.parametrize(
    ("newest", "is_chosen"),
    [
        ([], False),
        (["n1-{}.unfinished"], False),
        (["n1-{}", "n2-{}.unfinished"], True),
        (["n1-{}", "n1-{}.unfinished"], True),
        (["n1-{}"], True),
    ],
)
def test_which_of_two_backups_is_restored(tmp_path, newest, is_chosen):
    (tmp_path / NAME / f"n1-{bytes(6).hex()}").mkdir(parents=True)
    (newer := tmp_path / "20260102-000000.000").mkdir()
    for name in newest:
        (newer / name.format(bytes(6).hex())).mkdir()
    assert snapshots_in(tmp_path)[0].parent == (newer if is_chosen else tmp_path / NAME)


def test_the_hold_lasts_until_the_snapshot_has_ended(tmp_path: Path) -> None:
    node, store = Mock(id=bytes(6)), Mock()
    node.name = "n1"
    for name in ("data", "backups", "elsewhere"):
        (tmp_path / name).mkdir()

    async def scene() -> None:
        worker = ThreadWorker(asyncio.get_running_loop(), Mock(), Mock(), threads=1)
        jobs = NodeJobs(node, store, Mock(), tmp_path / "data", worker, Mock(), Mock())
        jobs.hold(NAME, Mock())
        unpaused = jobs.back_up(NAME, str(tmp_path / "elsewhere"))
        while unpaused.running:
            await asyncio.sleep(0)
        assert "have not all begun" in unpaused.error and not store.checkpoint.called
        jobs.hold(NAME, Mock())
        jobs.pause_steps(NAME, Mock())
        job = jobs.back_up(NAME, str(tmp_path / "backups"))
        while job.running and not store.checkpoint.called:
            await asyncio.sleep(0)
        node.keep_records.assert_called_with(True)
        store.checkpoint.call_args.args[1](OSError("the disk is full"))
        while job.running:
            await asyncio.sleep(0)
        node.keep_records.assert_called_with(False)
        assert job.error == "the disk is full"
        await jobs.close()

    asyncio.run(scene())


def test_paused_steps_wait_for_no_flush_and_go_on_if_the_command_has_died(tmp_path, monkeypatch):
    monkeypatch.setattr("ringwise.runtime.jobs.PAUSE_S", 0)
    node, store, flushed = Mock(), Mock(is_flushing=True), Mock()

    async def scene():
        worker = ThreadWorker(asyncio.get_running_loop(), Mock(), Mock(), threads=1)
        jobs = NodeJobs(node, store, Mock(), tmp_path, worker, Mock(), Mock(is_in_a_hurry=False))
        jobs.hold(NAME, Mock())
        jobs.await_flush(flushed)
        assert not flushed.called
        store.is_flushing = False
        jobs.pause_steps(NAME, Mock())
        while not (flushed.called and node.steps.keys.pause.end.called):
            await asyncio.sleep(0)
        with pytest.raises(Refused, match="have not all begun"):
            jobs.resume_steps(NAME)
        await jobs.close()

    asyncio.run(asyncio.wait_for(scene(), 60))


def files_of(directory: Path) -> dict[Path, tuple[int, bytes]]:
    return {
        path: (path.stat().st_mtime_ns, path.read_bytes() if path.is_file() else b"") for path in directory.rglob("*")
    }


def test_a_client_cannot_choose_where_a_node_writes(tmp_path: Path) -> None:
    for name in ("data/inside", "empty", "linked", f"used/{NAME}/n1-{bytes(6).hex()}"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "linked" / NAME).symlink_to(tmp_path / "data")
    before = files_of(tmp_path)
    attempts = [(each, NAME) for each in (".", "absent", "empty/../data/inside", "linked", "used")]
    for directory, backup in (*attempts, ("empty", "../data")):
        with pytest.raises(BackupUnusable):
            begin_snapshot(tmp_path / directory, backup, "n1", bytes(6), tmp_path / "data")
    assert files_of(tmp_path) == before
    snapshot, _ = begin_snapshot(tmp_path / "empty", NAME, "../../n1", bytes(6), tmp_path / "data")
    assert snapshot.resolve().parent == tmp_path / "empty" / NAME


Damage = Callable[[Path], object]


def largest(directory: Path, pattern: str) -> Path:
    return max(directory.glob(pattern), key=lambda path: path.stat().st_size)


def flip(pattern: str, within: bytes = b"") -> Damage:
    def damage(directory: Path) -> None:
        path = largest(directory, pattern)
        data = path.read_bytes()
        at = data.rindex(within) if within else len(data) // 2
        with path.open("r+b") as file:
            file.seek(at)
            file.write(bytes([data[at] ^ 1]))

    return damage


def remove(pattern: str) -> Damage:
    return lambda directory: largest(directory, pattern).unlink()


def cut(pattern: str) -> Damage:
    return lambda directory: os.truncate(path := largest(directory, pattern), path.stat().st_size // 2)


def leave_a_gap(directory: Path) -> None:
    """An entry of the log says that earlier ones were synced, which are not there."""
    max(directory.glob("commit-*")).write_bytes(header(b"chunk", 1 << 30, 1 << 30) + b"chunk")


def lose_a_record(directory: Path) -> None:
    with closing(Engines(directory)) as engine:
        writer = engine.flush()
        writer.add([(engine.scan(b"", b"\x40", 1)[0][0], b"")])
        writer.finish(engine.log_offset, engine.stamp)


IN_ENGINES = [
    *(damage(pattern) for damage in (remove, cut) for pattern in ("engine/*.sst", "btree/*")),
    flip("engine/*.sst"),
    flip("btree/*", b"k777"),
]


@pytest.mark.parametrize(
    ("part", "damage"),
    [
        ("identity", remove("identity")),
        ("identity", cut("identity")),
        ("topology", flip("topology")),
        ("topology", remove("topology")),
        ("commit log", leave_a_gap),
        ("commit log", lambda directory: [path.unlink() for path in directory.glob("commit-*")]),
        *(("records", damage) for damage in IN_ENGINES),
    ],
)
def test_check_names_damage_and_changes_nothing(source: Path, tmp_path: Path, part: str, damage: Damage) -> None:
    directory = Path(shutil.copytree(source / "data/n1", tmp_path / "n1"))
    damage(directory)
    before = files_of(directory)
    findings = json.loads(ringwise("check", directory, "--json", code=3))["findings"]
    first = next(each for each in findings if each["remedy"])
    assert first["part"] == part and "ringwise replace" in first["remedy"]
    assert files_of(directory) == before


def test_a_torn_end_is_no_damage(source: Path, tmp_path: Path) -> None:
    ringwise("check", source / "data/n1")
    directory = Path(shutil.copytree(source / "data/n2", tmp_path / "n2"))
    with largest(directory, "commit-*").open("ab") as file:
        file.write(b"RWL1 torn")
    before = files_of(directory)
    assert "torn end of 9 bytes" in ringwise("check", directory)
    assert files_of(directory) == before


@pytest.mark.parametrize("damage", [*IN_ENGINES, flip("manifest"), remove("manifest"), lose_a_record, shutil.rmtree])
def test_check_finds_damage_in_a_backup(source: Path, tmp_path: Path, damage: Damage) -> None:
    directory = Path(shutil.copytree(source / "backups", tmp_path / "backups"))
    damage(snapshots_in(directory)[1])
    before = files_of(directory)
    intact, damaged, *_ = ringwise("check", directory, code=3).splitlines()
    assert "4,501 records" in intact and "DAMAGED" in damaged and "n2" in damaged  # One has the marks of the cache.
    assert files_of(directory) == before
