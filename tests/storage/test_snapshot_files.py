"""Copies of the files of a snapshot (S8)."""

import errno
import io
import os
import sys
import tarfile

import pytest

from ringwise.storage.backups.backup_archive import is_uncompressed, unpack
from ringwise.storage.backups.snapshot_files import can_link, copy_file, describe, pieces_of
from ringwise.storage.errors import BackupUnusable

SNAPSHOT = "20260101-000000.000/n1-000000000000"


@pytest.fixture
def places(tmp_path):
    for name in ("node", "previous", "next"):
        (tmp_path / name / "engine").mkdir(parents=True)
    (tmp_path / "node/engine/1.sst").write_bytes(b"records")
    return tmp_path / "node", tmp_path / "previous", tmp_path / "next"


def no_links(*_):
    raise OSError(errno.EPERM, "Operation not permitted")


@pytest.mark.parametrize(
    ("earlier", "link", "is_shared"),
    [(b"records", os.link, True), (b"damaged", os.link, False), (b"records", no_links, False)],
)
def test_only_the_same_file_is_shared(places, monkeypatch, earlier, link, is_shared):
    node, previous, snapshot = places
    monkeypatch.setattr(os, "link", link)
    (previous / "engine/1.sst").write_bytes(earlier)
    source, copy = node / "engine/1.sst", snapshot / "engine/1.sst"
    assert can_link(source, snapshot) == (link is not no_links)
    copy_file(describe(node, source), pieces_of(source), snapshot, previous)
    assert copy.read_bytes() == b"records" and copy.samefile(previous / "engine/1.sst") == is_shared


@pytest.mark.parametrize("name", ["../x", "engine/../../x", "engine/..", "a/b/c", ""])
def test_no_name_leads_out_of_a_snapshot(places, name):
    node, _, snapshot = places
    with pytest.raises(BackupUnusable, match="no file of"):
        copy_file(describe(node, node / "engine/1.sst")._replace(name=name), [b"records"], snapshot, None)
    with pytest.raises(BackupUnusable, match="no file of"):
        unpack(io.BytesIO(tarfile.TarInfo(f"{SNAPSHOT}/{name}").tobuf() + bytes(1024)), snapshot)


@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
@pytest.mark.parametrize(("length", "limit"), [(300, "255"), (70_000, "65,536")])
def test_too_long_a_name_in_an_archive_is_refused(tmp_path, form, length, limit):
    header = tarfile.TarInfo(f"{SNAPSHOT}/{'a' * length}").tobuf(form)
    (path := tmp_path / "backup.tar").write_bytes(header[:4096])  # So the longer name cannot be read to its end.
    with path.open("rb") as stream, pytest.raises(BackupUnusable, match=f"the limit is {limit}$"):
        unpack(stream, tmp_path)
    with pytest.raises(BackupUnusable, match=f"the limit is {limit}$"):
        is_uncompressed(path)


def test_an_endless_chain_of_long_names_is_refused(tmp_path):
    long_name = tarfile.TarInfo("a" * 200).tobuf(tarfile.GNU_FORMAT)[:1024]
    with pytest.raises(BackupUnusable, match="no whole archive"):
        unpack(io.BytesIO(long_name * sys.getrecursionlimit()), tmp_path)


def test_an_archive_brings_no_links(tmp_path):
    entry = tarfile.TarInfo(f"{SNAPSHOT}/engine")
    entry.type, entry.linkname = tarfile.SYMTYPE, str(tmp_path)
    with pytest.raises(BackupUnusable, match="no file of"):
        unpack(io.BytesIO(entry.tobuf() + bytes(1024)), tmp_path)
