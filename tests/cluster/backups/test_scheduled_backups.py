"""What a schedule of backups leaves after a mistake or an outage, and how an operator finds the right one (S8)."""

import json
import re
import shlex
import time
from datetime import UTC, datetime
from pathlib import Path
from string import Template
from urllib.request import urlopen

import pytest
from checks.durability.backup import connect
from harness.s3_server import WEED
from tests.admin.mock_s3 import mock_s3
from tests.cluster.backup_commands import ringwise, running
from tests.cluster.conftest import run_program

from ringwise.admin.download import Download
from ringwise.admin.node_client import UnreachableError

UNIT = Path(__file__).parents[3] / "deploy" / "ringwise-backup.service"
KINDS = {"directory": ["--download"], "archives": [], "incremental": ["--incremental"]}


@pytest.fixture(scope="module", autouse=True)
def s3():
    with mock_s3() as client:
        yield client


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with running(tmp_path_factory.mktemp("source"), 1) as cluster:
        yield cluster


def place_of(kind, directory):
    return directory / kind if kind == "directory" else f"s3://vault/{directory.name}/{kind}"


def saved(*words):
    return json.loads(ringwise(*words, "--json"))


def listed(place):
    return saved("backups", place)["backups"]


def scheduled(place, *options):
    """Returns the words of the command that the timer starts."""
    unit = UNIT.read_text()
    values = dict(re.findall(r"(?m)^Environment=(\w+)=(.*)$", unit)) | {"BACKUP_KEEP": 2, "BACKUP_URL": place}
    line = Template(re.search(r"(?m)^ExecStart=\S+ (.*)$", unit)[1])
    return shlex.split(line.substitute(values, BACKUP_OPTIONS=" ".join(options)))


@pytest.mark.parametrize("kind", KINDS)
def test_the_backup_from_before_a_mistake_is_named_and_found_by_its_time(source, tmp_path, kind):
    place, at = place_of(kind, tmp_path), ("--port", source.port)
    restore = "restore", place, "--bucket", kind, *at

    def back_up():
        return saved("backup", place, *KINDS[kind], *at)["backup"]

    ringwise("bucket", "create", kind, *at)
    with connect(source.port, kind) as client:
        client.set("k", "good")
        good = back_up()
        mistake = datetime.now(UTC).isoformat()
        client.set("k", "nonsense")
        bad = back_up()
        client.delete("k")  # The next backup has a record of the bucket, and no key.
        deleted = back_up()
        client.flushdb()
        flushed = back_up()
        assert [each["backup"] for each in listed(place)] == [good, bad, deleted, flushed]
        assert re.search(rf"{Path(good).name} +\d{{4}}-\S+ \S+ [+-]\d\d:\d\d .* complete", ringwise("backups", place))
        told = ringwise(*restore)
        assert "0 keys of backup" in told and f"to restore that one, name {bad}\n" in told
        assert f"name {bad}\n" in ringwise("restore", flushed, *restore[2:])
        assert "no backup that ended before" in ringwise(*restore, "--before", "1w ago", code=1)
        assert "is one backup" in ringwise("restore", good, "--before", mistake, *at, code=2)
        told = ringwise(*restore, "--before", mistake)
        assert f"taking {good}" in told and "has no keys" not in told and client.get("k") == b"good"
    ringwise("bucket", "drop", kind, "--yes", *at)
    back_up()
    told = ringwise(*restore, code=1)
    assert "has no bucket" in told and "'ringwise undo' first" in told and f"name {bad}\n" in told
    assert "No other backup" in ringwise(*restore[:3], 9, *at)


@pytest.mark.long
def test_the_schedule_goes_on_while_a_machine_is_dead(cluster, tmp_path, monkeypatch):
    places = {kind: place_of(kind, tmp_path) for kind in KINDS}

    def back_up(kind, node, *options):
        return saved(*scheduled(places[kind], *KINDS[kind], "--if-first", *options), "--port", cluster.ports[node])

    def states(kind):
        return [each["state"] for each in listed(places[kind])]

    def status():
        return cluster.command("status", "--port", cluster.ports[3], code=None)

    def times():
        with urlopen(f"http://127.0.0.1:{cluster.ports[3] + 1000}/metrics") as reply:
            found = re.findall(r'ringwise_backup_timestamp_seconds\{kind="(\w+)"\} (\S+)', reply.read().decode())
        return {kind: float(value) for kind, value in found}

    with connect(cluster.ports[3]) as client:
        client.set("friday", 1)
        assert "last good backup: none is known" in status() and times() == {"good": 0, "complete": 0}
        assert back_up("directory", 2) == {"backup": None, "left_to": "n1"}
        began_s = time.time()
        for kind in KINDS:
            assert back_up(kind, 1)["state"] == "complete"
        friday = times()
        assert began_s - 1 < friday["good"] == friday["complete"] < time.time()
        assert re.search(r"last good backup: \d+ \w+ ago\n", status())
        cluster.kill(1)
        client.set("saturday", 1)
        for kind in KINDS:
            for _ in range(3):
                assert back_up(kind, 2)["missing"] == ["n1"]
            assert states(kind) == ["complete", "partial-all-writes", "partial-all-writes"]
        assert "ago, without some members; last complete one: " in status()
        now = datetime.now(UTC).isoformat()
        for number, place in enumerate(places.values(), 1):
            restore = "restore", place, "--bucket", 0, "--as", number, "--port", cluster.ports[3]
            assert "has all writes): say --partial" in ringwise(*restore, "--before", now, code=1)
            assert "2 keys" in ringwise(*restore, "--before", now, "--partial")
        assert "lacks the snapshot of n1" in ringwise(*restore, code=1)
    saturday, read = times(), Download._read
    assert saturday["good"] > saturday["complete"] == friday["complete"]

    def breaking(self, client, name, offset):
        if client.port % 1000 == cluster.ports[2] % 1000:
            raise UnreachableError("the connection broke")
        return read(self, client, name, offset)

    monkeypatch.setattr(Download, "_read", breaking)
    for _ in range(2):
        assert "may lack keys" in ringwise(
            *scheduled(places["incremental"], "--incremental"), "--port", cluster.ports[3]
        )
    assert states("incremental") == ["complete", "partial-all-writes", "partial", "partial"]
    assert "lacks the snapshot of n1, n2" in ringwise("check", listed(places["incremental"])[-1]["backup"], code=3)
    cluster.kill(3)
    cluster.start_again(3)
    assert times() == saturday


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (["s3://vault/x", "--keep-daily", 7], "--keep-daily needs --keep"),
        (["-", "--incremental"], "one whole archive"),
        (["s3://vault/x/20260101-000000.000.json", "--incremental"], "names one backup"),
    ],
)
def test_options_that_do_not_fit_are_refused(source, words, cause):
    assert cause in ringwise("backup", *words, "--port", source.port, code=2)


@pytest.mark.long
@pytest.mark.skipif(not WEED.exists(), reason="SeaweedFS is not installed; see scripts/install-seaweedfs")
def test_a_real_store_gets_only_new_files_and_survives_kills_and_overlaps(tmp_path):
    options = "--mb", "5", "--backups", "2", "--keep", "2"
    figures, _ = run_program("checks.durability.incremental_backups", tmp_path / "figures.json", *options)
    (size, first, _), (_, second, _) = figures["backups"]
    assert first > size > 10 * second
    assert [left == equal >= 2 for _, left, equal in figures["restores"]] == [True] * 3
