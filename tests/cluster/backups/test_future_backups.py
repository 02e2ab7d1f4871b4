"""A backup that is dated in the future is named, does not count as the newest, and is never removed (S8)."""

import json
import re
from contextlib import ExitStack
from datetime import timedelta
from importlib import import_module
from urllib.request import urlopen

import pytest
from checks.durability.backup import connect
from harness import servers
from tests.admin.mock_s3 import mock_s3
from tests.cluster.backup_commands import ringwise, running
from tests.cluster.conftest import behind_a_false_clock, until

from ringwise.storage.backups.backup import begin_snapshot, snapshot_name

KINDS = {"directory": ["--download"], "archives": [], "incremental": ["--incremental"]}
YEAR = timedelta(days=365)


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with mock_s3(), running(tmp_path_factory.mktemp("source"), 1) as cluster:
        yield cluster


class Series:
    """The backups of one key in one place."""

    def __init__(self, port, kind, directory):
        self.place = directory / kind if kind == "directory" else f"s3://vault/{directory.name}"
        self._port, self._options = port, KINDS[kind]

    def back_up(self, value, *options, ahead=timedelta()):
        """Returns the output of a command whose clock is so far ahead."""
        with connect(self._port) as client:
            client.set("k", value)
        command = import_module("ringwise.cli.backup")
        name_at = command.name_at
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(command, "name_at", lambda moment: name_at(moment + ahead))
            return ringwise("backup", self.place, *self._options, *options, "--port", self._port)

    def listed(self, field):
        return [each[field] for each in json.loads(ringwise("backups", self.place, "--json"))["backups"]]

    def restore(self, place=None, *options):
        """Returns the restored value, and the output."""
        told = ringwise("restore", place or self.place, "--bucket", 0, "--replace", *options, "--port", self._port)
        with connect(self._port) as client:
            return client.get("k").decode(), told


@pytest.fixture(params=KINDS)
def series(request, source, tmp_path):
    return Series(source.port, request.param, tmp_path)


def test_a_backup_from_a_clock_that_was_ahead_is_named_and_is_not_the_newest(series):
    series.back_up("stale", ahead=YEAR)
    warning = f"backup {series.listed('name')[0]} is dated in the future"
    series.back_up("older")
    told = series.back_up("newest", "--keep", 1)
    value, restored = series.restore()
    assert value == "newest" and "was not finished" not in restored
    for output in (told, restored, ringwise("backups", series.place), ringwise("check", series.place)):
        assert output.count(warning) == 1
    assert series.listed("in_future") == [False, True]
    assert warning in series.restore(None, "--before", "0s ago")[1]
    assert series.restore(series.listed("backup")[1])[0] == "stale"


def test_a_clock_that_is_behind_restores_the_newest_backup_and_removes_none(series):
    for value in ("monday", "tuesday"):
        series.back_up(value, ahead=YEAR)
    good = series.listed("name")
    value, told = series.restore()
    assert value == "tuesday" and "If this clock is behind, set it" in told
    for value in ("wednesday", "thursday"):
        assert "2 backups, " in series.back_up(value, "--keep", 1, "--keep-daily", 1)
    assert series.listed("name")[1:] == good
    assert series.restore()[0] == "thursday"


def test_clocks_that_differ_by_a_minute_are_no_fault(source, tmp_path):
    series = Series(source.port, "directory", tmp_path)
    series.back_up("older")
    series.back_up("newest", ahead=timedelta(minutes=1))
    value, told = series.restore()
    assert value == "newest" and "future" not in told


def test_a_backup_shares_its_files_with_the_last_one_and_not_with_one_from_the_future(tmp_path):
    own = snapshot_name("n1", bytes(6))
    for name in ("20250101-000000.000", "20250102-000000.000", "20990101-000000.000"):
        (tmp_path / name / own).mkdir(parents=True)
    assert begin_snapshot(tmp_path, "20250103-000000.000", "n1", bytes(6))[1] == tmp_path / "20250102-000000.000" / own


@pytest.mark.long
def test_a_node_whose_clock_was_ahead_does_not_report_that_backup_as_recent(tmp_path):
    (offset := tmp_path / "offset").write_text("+365d")
    with ExitStack() as stack:
        (node,) = servers.serve(
            stack, tmp_path / "data", "--replicas", "1", behind=behind_a_false_clock(offset), count=1
        )
        series = Series(node.port, "directory", tmp_path)
        series.back_up("stale")
        assert "ends in the future" in ringwise("backups", series.place)
        node.stop()
        node.start()
        until(node.answers, "the node to answer")
        told = ringwise("status", "--port", node.port)
        assert "last good backup: none is known; a backup that is dated 364 d in the future does not count" in told
        with urlopen(f"http://127.0.0.1:{node.port + 1000}/metrics") as reply:
            times = re.findall(r"ringwise_backup_timestamp_seconds\{.*\} (\S+)", reply.read().decode())
        assert list(map(float, times)) == [0, 0]
