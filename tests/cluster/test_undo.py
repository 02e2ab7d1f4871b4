"""`ringwise undo` on real nodes (S13)."""

import subprocess

import pytest
from checks.undo import check_mistake, patiently, undo
from harness.clients import call
from harness.trials import Trial

from ringwise.storage.backups.backup import Backup, Snapshot, snapshots_in

from .conftest import RINGWISE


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
    assert [each["bucket"] for each in undo(cluster, "--list")] == ["0", "3", "shop"]

    (tmp_path / "backups").mkdir()
    run("backup", tmp_path / "backups")
    backup = Backup([Snapshot(path) for path in snapshots_in(tmp_path / "backups")])
    assert {rkey[8:] for each in backup.snapshots.values() for _, _, rkey, _ in each.rows()} & {b"k", b"newer"} == {
        b"newer"
    }

    line = [RINGWISE, "undo", "--port", str(cluster.port)]
    done = subprocess.run(line, input="y\n", capture_output=True, text=True, check=True)
    assert "bring back bucket 0 (about 1 key), bucket 3" in done.stderr and "its 1 other key stayed" in done.stdout
    assert [ask(bucket, "GET", "k") for bucket in (0, 3, "shop", "cache")] == ["0", "3", "shop", None]
    logs = (cluster.data / "n1.log").read_text()
    assert "command='RW.UNDO STAGE" in logs and "command='RW.RESTORE BUCKET flush-" in logs

    cluster.kill(3)
    assert "say --partial" in run("undo", "--bucket", 3, "--as", 4, "--yes", code=1) and ask(4, "GET", "k") is None
    assert "may lack" in run("undo", "--bucket", 3, "--as", 4, "--yes", "--partial") and ask(4, "GET", "k") == "3"
    assert "n3: " in run("undo", "--erase", "--yes", code=1)
    cluster.start_again(3)
    assert "n1, n2: it does not keep this flush" in run("undo", "--yes", code=1)
    run("compact", "n3")
    assert not [*cluster.data.glob("n*/flushed/*")]


@pytest.mark.long
@pytest.mark.parametrize("mistake", ["flush", "drop"])
def test_all_comes_back_after_crashes_under_load(mistake):
    with Trial() as trial:
        *_, kept_as = check_mistake(trial, keys=100, members=500, drops=mistake == "drop")
    assert not trial.failures and kept_as == {"flush": "links", "drop": "a copy"}[mistake]
