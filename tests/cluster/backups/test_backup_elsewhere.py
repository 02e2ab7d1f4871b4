"""Backups that no hard link reaches: on another file system, on the machine of the command, and in a stream (S8)."""

import gzip
import json
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from checks.durability.backup import connect, value_of
from tests.cluster.backup_commands import ringwise, running, set_each
from tests.cluster.conftest import RINGWISE, until

from ringwise.admin.download import Download

pytestmark = pytest.mark.long

VALUES = {f"k{number}": value_of(number) for number in range(12_000)}  # files of several pieces


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with running(tmp_path_factory.mktemp("source"), 2) as cluster:
        ringwise("bucket", "create", "pages", "--engine", "btree", "--port", cluster.port)
        for bucket in (0, "pages"):
            with connect(cluster.port, bucket) as client:
                client.set("k0", "forms the cluster")
                set_each(client, VALUES)
        yield cluster


def back_up(source, *arguments):
    return json.loads(ringwise("backup", *arguments, "--json", "--port", source.port))["members"]


def expect_nothing_kept(source):
    until(lambda: not list(source.directory.glob("data/*/outgoing")), "the nodes to remove their links")


def expect_values(cluster):
    for bucket in (0, "pages"):
        with connect(cluster.port, bucket) as client:
            assert client.mget(list(VALUES)) == list(VALUES.values())


def test_another_file_system_gets_copies(source):
    if not Path("/dev/shm").is_dir() or Path("/dev/shm").stat().st_dev == source.directory.stat().st_dev:
        pytest.skip("needs a second file system")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as volume:
        first, second = back_up(source, volume), back_up(source, volume)
        assert first["n1"]["new_bytes"] == first["n1"]["bytes"] > 10 * second["n1"]["new_bytes"]
        shutil.rmtree(min(Path(volume).iterdir()))
        assert "has the snapshots of all members" in ringwise("check", volume)
    expect_nothing_kept(source)


def test_a_download_fetches_only_what_is_new(source, tmp_path):
    vault = tmp_path / "not/yet/there"
    first, second = back_up(source, "--download", vault), back_up(source, "--download", vault)
    assert first["n2"]["new_bytes"] == first["n2"]["bytes"] > 10 * second["n2"]["new_bytes"]
    expect_nothing_kept(source)
    with running(tmp_path, 1) as new:
        assert "24,000 records" in ringwise("restore", vault, "--port", new.port)
        expect_values(new)


def test_a_download_that_is_damaged_on_its_way_does_not_count(source, tmp_path, monkeypatch):
    read = Download._read

    def damaged(self, client, name, offset):
        piece = read(self, client, name, offset)
        return piece[::-1] if name == "manifest" and self._snapshots else piece

    monkeypatch.setattr(Download, "_read", damaged)
    at = "--download", tmp_path, "--port", source.port
    assert "n2: manifest was damaged" in ringwise("backup", *at, code=1)
    assert not list(tmp_path.iterdir())
    expect_nothing_kept(source)
    assert "every write" in ringwise("backup", "--partial", *at)
    assert "lacks the snapshot of n2" in ringwise("check", tmp_path, code=3)


def test_a_stream_is_restored_only_if_it_is_whole(source, tmp_path):
    archive = subprocess.run([RINGWISE, "backup", "-", "--port", str(source.port)], capture_output=True, check=True)
    assert b"saved and verified" in archive.stderr
    with running(tmp_path, 1) as new:
        for size in (0, 700, len(archive.stdout) // 2, len(archive.stdout) - 2_000):
            (tmp_path / "cut.tar").write_bytes(archive.stdout[:size])
            told = ringwise("restore", tmp_path / "cut.tar", "--port", new.port, code=1)
            assert "Nothing was restored" in told or "lacks the snapshot" in told
        whole = gzip.compress(archive.stdout, 1)
        subprocess.run([RINGWISE, "restore", "-", "--port", str(new.port)], input=whole, check=True)
        expect_values(new)
