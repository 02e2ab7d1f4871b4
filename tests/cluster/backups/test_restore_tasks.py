"""A restore goes on where it has stopped, is shared among commands, and needs room for only a part of the backup (S8)."""

import json
import shutil
import tarfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from importlib import import_module
from threading import Barrier

import pytest
from checks.durability.backup import connect, value_of
from tests.admin.mock_s3 import mock_s3
from tests.cluster.backup_commands import ringwise, running

from ringwise.admin.incremental import IncrementalUpload, Summary
from ringwise.admin.object_store import ObjectStore
from ringwise.cli import cli, restore_tasks
from ringwise.cli.restore_tasks import NewCluster, progress_text
from ringwise.storage.backups import tasks
from ringwise.storage.backups.backup import snapshots_in
from ringwise.storage.backups.catalog import State
from ringwise.storage.backups.fetched_files import FetchedFiles
from ringwise.storage.backups.snapshot_files import describe, files_in, pieces_of
from ringwise.storage.engine import SUMMARY_KEYS
from ringwise.storage.engines.engines import Engines
from ringwise.storage.integrity.verification import open_to_read

VALUES = {f"k{number}": value_of(number) for number in range(600)}
RANKS = {f"player{number}".encode(): float(number) for number in range(1_500)}


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """Has `backups` and `backup.tar` of three nodes with both engines on disk, and earlier backups with only `lsm`."""
    directory = tmp_path_factory.mktemp("source")
    with running(directory, 3) as cluster:
        at = "--port", cluster.port
        fill(cluster, 0)
        ringwise("backup", directory / "lsm", "--download", *at)
        ringwise("bucket", "create", "pages", "--engine", "btree", *at)
        fill(cluster, "pages")
        ringwise("backup", directory / "backups", "--download", *at)
    archive_of(directory / "backups", directory / "backup.tar")
    return directory


@pytest.fixture(scope="module")
def places(source):
    """Has the earlier backup as an archive and in both forms in S3, with SSTables that each have a range of slots."""
    snapshots = snapshots_in(source / "lsm")
    name = snapshots[0].parent.name
    for snapshot in snapshots:
        divide_into_tables(snapshot)
    archive_of(source / "lsm", source / "lsm.tar")
    files = {each.name: [describe(each, path) for path in files_in(each)] for each in snapshots}
    with mock_s3() as s3:
        s3.upload_file(source / "lsm.tar", "vault", f"ranges/archive/{name}.tar")
        upload = IncrementalUpload(ObjectStore("s3://vault/ranges/incremental", print), name, files, print)
        for snapshot in snapshots:
            for file in files[snapshot.name]:
                upload.add(file, partial(pieces_of, snapshot / file.name))
        upload.finish(Summary(State.COMPLETE, 1, 1, list(files)))
        yield {
            "file": source / "lsm.tar",
            "archive": "s3://vault/ranges/archive",
            "incremental": "s3://vault/ranges/incremental",
        }


def archive_of(backups, path):
    (backup,) = backups.iterdir()
    with tarfile.open(path, "w", dereference=True) as archive:
        archive.add(backup, backup.name)


def divide_into_tables(snapshot):
    """Stores the rows as a large node has them after its compactions."""
    with closing(open_to_read(snapshot)) as engine:
        ranges = [engine.scan(bytes([first]), bytes([first + 4]), 10_000) for first in range(0, 64, 4)]
    shutil.rmtree(snapshot / "engine")
    with pytest.MonkeyPatch.context() as patch, closing(Engines(snapshot.with_name("new"))) as engine:
        patch.setattr("ringwise.storage.engines.lsm_writers._RANGE_BYTES_MIN", 0)
        for offset, rows in enumerate(ranges, 1):
            writer = engine.flush()
            writer.add(rows)
            writer.add([(SUMMARY_KEYS + bytes(8), b"summary")])
            writer.finish(offset, 0)
        engine.begin_snapshot(snapshot)()
    shutil.rmtree(snapshot.with_name("new"))


@pytest.fixture(autouse=True)
def small_tasks(monkeypatch):
    monkeypatch.setattr(tasks, "TASK_RECORDS", 1_000)
    monkeypatch.setattr(restore_tasks, "usable_cores", lambda: 1)
    monkeypatch.setattr("ringwise.cli.jobs.POLL_S", 0.005)


def fill(cluster, bucket):
    with connect(cluster.port, bucket) as client:
        client.set("gone", 1)
        client.mset(VALUES)
        client.delete("gone")
        client.zadd("ranks", RANKS)
        client.hset("profile", mapping=VALUES)
        client.sadd("tags", *VALUES)
        client.rpush("jobs", "a", "b")
        client.xadd("log", {"f": "v"}, id="5-0")
        client.incrby("visits", 7)
        client.set("lock", "mine", nx=True, ex=9_000)


def expect_whole(cluster, buckets=(0, "pages")):
    for bucket in buckets:
        with connect(cluster.port, bucket) as client:
            assert client.dbsize() == len(VALUES) + 7 and client.mget(list(VALUES)) == list(VALUES.values())
            assert dict(client.zrange("ranks", 0, -1, withscores=True)) == RANKS
            assert client.hmget("profile", list(VALUES)) == list(VALUES.values()) and client.scard("tags") == len(
                VALUES
            )
            assert client.lrange("jobs", 0, -1) == [b"a", b"b"] and client.xlen("log") == 1
            assert client.get("visits") == b"7" and client.ttl("lock") > 8_000 and not client.set("lock", 1, nx=True)


def size_of(directory):
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


@pytest.mark.parametrize("place", ["file", "archive", "incremental"])
def test_the_command_needs_room_for_a_part_of_the_backup(source, places, tmp_path, monkeypatch, place):
    fetch, sizes = FetchedFiles.fetch, []

    def fetch_and_measure(files, path):
        fetch(files, path)
        sizes.append(size_of(path.parents[2]))

    monkeypatch.setattr(tasks, "TASK_RECORDS", 250)
    monkeypatch.setattr(FetchedFiles, "fetch", fetch_and_measure)
    monkeypatch.setattr("ringwise.admin.backup_donor.FETCHED_AT_ONCE", 1)
    with running(tmp_path, 1) as new:
        ringwise("restore", places[place], "--port", new.port)
        expect_whole(new, [0])
    assert 0 < max(sizes) < size_of(source / "lsm") / 2


def test_a_second_run_goes_on_after_the_command_and_a_receiver_have_died(source, tmp_path, monkeypatch):
    commit, committed = NewCluster.commit, []

    def commit_and_kill(cluster, member, stream, offset, note):
        commit(cluster, member, stream, offset, note)
        committed.append((member, note.task))
        if len(committed) == 4:
            new.kill(2)

    monkeypatch.setattr(NewCluster, "commit", commit_and_kill)
    with running(tmp_path, 2) as new:
        words = "restore", source / "backups", "--port", new.port
        assert "run this command again" in ringwise(*words, code=1)
        new.kill(1)
        new.start_again(1, 2)
        assert "% was restored before" in ringwise(*words)
        assert len(committed) == len(set(committed)) > 8
        expect_whole(new)


def test_two_commands_share_the_work(source, tmp_path):
    with running(tmp_path, 2) as new:
        words = "restore", source / "backup.tar", "--json", "--port", new.port
        assert json.loads(ringwise(*words, "--share", "2/2"))["records"] is None
        assert "not finished" in ringwise("status", "--port", new.port, code=3)
        assert json.loads(ringwise(*words, "--share", "1/2"))["records"] >= 2 * (len(VALUES) + 7)
        expect_whole(new)
        assert "second of four machines" in ringwise(*words, "--share", "3/2", code=2)


def test_commands_that_finish_together_all_succeed(source, tmp_path, monkeypatch, capsys):
    module, together = import_module("ringwise.cli.restore"), Barrier(2, timeout=60)
    verify = module._verify

    def verify_together(*arguments):
        together.wait()
        return verify(*arguments)

    def restore(share):
        words = ["restore", str(source / "backup.tar"), "--port", str(new.port), "--share", share]
        return cli.main(words, standalone_mode=False)

    monkeypatch.setattr(module, "_verify", verify_together)
    with running(tmp_path, 2) as new, ThreadPoolExecutor() as pool:
        assert list(pool.map(restore, ["1/2", "2/2"])) == [0, 0]
        assert "hash tree equals" in capsys.readouterr().out
        expect_whole(new)


def test_the_progress_has_the_time_that_is_left():
    assert progress_text(1_000, 400, 0, 5.0) == "restoring: 40%"
    assert progress_text(1_000, 400, 100, 120.0) == "restoring: 50%, about 10 min left"
