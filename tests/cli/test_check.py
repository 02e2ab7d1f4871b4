"""`ringwise check` takes a backup in each form that `ringwise restore` takes."""

import gzip
import tarfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from ringwise.cli import cli


@pytest.fixture(scope="module")
def archive():
    """As `ringwise backup -` of release 0.3.0 wrote it."""
    with tarfile.open(Path(__file__).parents[1] / "cluster/releases/3cb55b3.tar.xz") as release:
        return release.extractfile("backup.tar").read()


def check(tmp_path, content):
    (tmp_path / "backup.tar").write_bytes(content)
    return CliRunner().invoke(cli, ["check", str(tmp_path / "backup.tar")])


def test_an_archive_is_checked(archive, tmp_path):
    for told in (check(tmp_path, archive), CliRunner().invoke(cli, ["check", "-"], input=gzip.compress(archive, 1))):
        assert told.exit_code == 0 and "has the snapshots of all members" in told.stdout, told.output


@pytest.mark.parametrize("share", [0, 0.001, 0.5])
def test_an_archive_that_is_cut_off_is_damaged(archive, tmp_path, share):
    told = check(tmp_path, archive[: int(len(archive) * share)])
    assert told.exit_code == 3 and "DAMAGED" in told.stdout and "remedy: " in told.stdout, told.output


def test_damage_inside_an_archive_is_found(archive, tmp_path):
    (tmp_path / "whole.tar").write_bytes(archive)
    with tarfile.open(tmp_path / "whole.tar") as whole:
        at = next(each.offset_data + 20 for each in whole if each.name.endswith(".sst"))
    told = check(tmp_path, archive[:at] + bytes(byte ^ 255 for byte in archive[at : at + 8]) + archive[at + 8 :])
    assert told.exit_code == 3 and "DAMAGED" in told.stdout, told.output
