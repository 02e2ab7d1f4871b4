"""`backup` and `restore` on real nodes, refused or interrupted at each of their stages: no good backup is lost (S8)."""

import json
from contextlib import contextmanager
from importlib import import_module

import pytest
from checks.durability.backup import connect
from click.testing import CliRunner
from tests.admin.mock_s3 import mock_s3
from tests.cluster.backup_commands import ringwise, running, set_each
from tests.cluster.conftest import until

from ringwise.admin.node_client import NodeClient, NodeError
from ringwise.admin.object_store import ObjectStore, StoreError
from ringwise.admin.s3_backups import S3Backups
from ringwise.cli import cli
from ringwise.cli.archives import unpacked
from ringwise.storage.backups.backup import UNFINISHED, Backup, Snapshot, snapshots_in
from ringwise.storage.backups.reader import records_in

VALUES = {f"k{number}": b"v%d" % number for number in range(20)}
FIRST_STAGES = "TOPOLOGY", "HOLD", "PAUSE", "RESUME", "RW.JOB"
# A word of a request to a node, or a function of the command.
STAGES = {
    "nodes": [*FIRST_STAGES, "PREPARE", "FINISH"],
    "download": [
        *("STAGE", "READ", "DISCARD", "storage.backups.retention.discard_snapshot"),
        *(f"admin.download.{name}" for name in ("begin_snapshot", "copy_file", "make_durable", "finish_snapshot")),
    ],
    "s3": [
        *("STAGE", "READ", "DISCARD", "cli.backup.end_archive"),
        *(f"admin.object_store.ObjectStore.{name}" for name in ("objects", "upload", "head", "remove")),
    ],
    "incremental": [
        "READ",
        "SAVED",
        *(f"admin.object_store.ObjectStore.{name}" for name in ("write", "upload", "read")),
    ],
}


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with mock_s3(), running(tmp_path_factory.mktemp("source"), 2) as cluster, connect(cluster.port) as client:
        set_each(client, VALUES)
        yield cluster


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr("ringwise.cli.jobs.POLL_S", 0.005)


@contextmanager
def failing(stage, interrupts):
    """A request fails once, so only at one of the nodes. One that is interrupted has arrived."""
    call, met = NodeClient.call, []

    def fail(refusal):
        met.append(stage)
        raise KeyboardInterrupt if interrupts else refusal

    def request(client, *words, **options):
        is_due = stage in words[:2] and unused and unused.pop()
        reply = call(client, *words, **options) if interrupts or not is_due else None
        return fail(NodeError("ERR refused")) if is_due else reply

    unused = [True]
    with pytest.MonkeyPatch.context() as patch:
        if stage.isupper():
            patch.setattr(NodeClient, "call", request)
        else:
            owner, _, name = stage.rpartition(".")
            if owner.endswith("ObjectStore"):
                patch.setattr(ObjectStore, name, lambda *_: fail(StoreError("refused")))
            else:
                patch.setattr(import_module(f"ringwise.{owner}"), name, lambda *_: fail(OSError("no space")))
        yield
    assert met, f"there is no stage {stage}"


def place_of(kind, directory):
    """The place, and the options that save there."""
    if kind in ("s3", "incremental"):
        return f"s3://vault/{directory.name}", ["--keep", "1", *["--incremental"] * (kind == "incremental")]
    return directory / "backups", ["--download", "--keep", "1"] if kind == "download" else []


def names_in(place):
    return {each.name for each in (S3Backups(place, print).listed() if isinstance(place, str) else place.iterdir())}


def restorable(place):
    """The name of the backup that a restore would take, and the number of its records."""
    with unpacked(place) as directory:
        backup = Backup([Snapshot(path) for path in snapshots_in(directory)])
        assert not backup.missing
        return backup.name, len(list(records_in(backup)))


@pytest.mark.parametrize("interrupts", [False, True], ids=["refused", "interrupted"])
@pytest.mark.parametrize("kind", STAGES)
def test_a_good_backup_is_left_whichever_stage_fails(source, tmp_path, kind, interrupts):
    place, options = place_of(kind, tmp_path)
    words = ["backup", str(place), *options, "--json", "--port", str(source.port)]
    ringwise(*words)
    for stage in STAGES[kind]:
        before = names_in(place)
        with failing(stage, interrupts):
            result = CliRunner().invoke(cli, words)
        if stage == "FINISH":  # Each node goes on with this job after the command has ended.
            until(lambda: not any(place.glob(f"*/*{UNFINISHED}")), "the nodes to finish their snapshots")
        name, records = restorable(place)
        assert records == len(VALUES), stage
        if result.exit_code:
            assert isinstance(result.exception, SystemExit | NodeError | StoreError) and not result.stdout.strip(), (
                stage
            )
        else:
            printed = json.loads(result.stdout)
            assert name in printed["backup"] and set(printed["removed"]) == before - names_in(place), stage
    printed = json.loads(ringwise(*words))
    assert [each["records"] for each in printed["members"].values()] == [len(VALUES)] * 2
    assert restorable(place)[0] in printed["backup"] and (not options or len(names_in(place)) == 1)


def test_after_a_total_loss_neither_new_backups_nor_broken_restores_lose_a_key(source, tmp_path):
    with running(tmp_path, 1) as new, connect(new.port) as client:
        for kind in ("s3", "download"):
            place, options = place_of(kind, tmp_path)
            ringwise("backup", place, *options, "--port", source.port)
            (only,) = names_in(place)
            for _ in range(2):
                ringwise("backup", place, *options, "--port", new.port)
            assert only in names_in(place) and len(names_in(place)) == 2
        words = "restore", place / only, "--port", new.port
        requests = "BEGIN", "NOTES", "ROWS", "COMMIT", "VERIFY", "RW.JOB"
        stages = [(stage, interrupts) for stage in requests for interrupts in (False, True)]
        for stage, interrupts in (*stages, ("END", False)):
            with failing(stage, interrupts):
                assert "records of backup" not in ringwise(*words, code=1)
        assert f"restored {len(VALUES)} records" in ringwise(*words)
        assert client.mget(list(VALUES)) == list(VALUES.values())


@pytest.mark.parametrize("kind", ["nodes", "download"])
def test_another_team_flushes_its_bucket_before_each_request(source, tmp_path, monkeypatch, kind):
    call, (place, options) = NodeClient.call, place_of(kind, tmp_path)

    def flush_first(client, *words, **options):
        if words[0] == "RW.BACKUP" and words[1] != "READ":
            team.set("theirs", 1)
            team.flushdb()
        return call(client, *words, **options)

    with connect(source.port, 1) as team:
        monkeypatch.setattr("ringwise.cli.jobs.THREADS", 1)  # so the snapshots have different documents
        monkeypatch.setattr(NodeClient, "call", flush_first)
        ringwise("backup", place, *options, "--port", source.port)
    assert restorable(place)[1] == len(VALUES)
