"""Syncs and writes of the engines fail (S3)."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from checks.durability.failing_calls import MOMENTS
from tests.storage.flushing import flush

from ringwise.storage.engines import lsm
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.errors import EngineDamaged, FlushFailed
from ringwise.storage.integrity.manifest import manifest_in

KEPT, DELETED = (bytes([0, slot]) + bytes(16) for slot in (1, 2))


@pytest.mark.cluster
@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")
@pytest.mark.long
@pytest.mark.parametrize("moment", MOMENTS)
def test_each_call_of_a_moment_may_fail(moment: str) -> None:
    program = [sys.executable, "-m", "checks.durability.failing_calls", "--moments", moment, "--share", "6"]
    done = subprocess.run(program, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.fixture
def removed(tmp_path: Path) -> Path:
    """Makes a database whose newest SSTable deletes a key, and moves that file out of it."""
    with closing(LsmEngine(tmp_path / "engine")) as engine:
        flush(engine, {KEPT: b"old", DELETED: b"old"}, 1)
        flush(engine, {KEPT: b"new", DELETED: b""}, 2)
    return max(tmp_path.glob("engine/*.sst")).rename(tmp_path / "removed")


@pytest.mark.parametrize("torn_end", [b"", b"\1\2\3", b"\1\2\3\4\x40\0\1\x67"], ids=["whole", "header", "edit"])
def test_a_start_takes_a_removed_sstable_from_the_staged_files(tmp_path: Path, removed: Path, torn_end: bytes) -> None:
    path = tmp_path / "engine"
    removed.rename(path / "staging" / "2-0.sst")
    (path / "staging" / "3-0.sst").write_bytes(b"of an unfinished flush")
    manifest_in(path).write_bytes(manifest_in(path).read_bytes() + torn_end)
    for read_only in True, False:
        with closing(LsmEngine(path, read_only=read_only)) as engine:
            assert engine.log_offset == 2 and engine.get_many([KEPT, DELETED]) == [b"new", b""]
        assert len(list(path.glob("staging/*"))) == (2 if read_only else 0)


@pytest.mark.parametrize("read_only", [True, False])
def test_no_other_staged_file_stands_in_for_a_lost_sstable(tmp_path: Path, removed: Path, read_only: bool) -> None:
    with closing(LsmEngine(tmp_path / "other")) as other:
        flush(other, {KEPT: b"bad", DELETED: b""}, 2)
    alike = max(tmp_path.glob("other/*.sst")).rename(tmp_path / "engine" / "staging" / "2-0.sst")
    assert alike.stat().st_size == removed.stat().st_size
    with pytest.raises(EngineDamaged, match=r"No such file.*\.sst"):
        LsmEngine(tmp_path / "engine", read_only=read_only)


def test_a_stopped_rocksdb_holds_no_flush_back_and_keeps_its_dropped_ranges(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(lsm, "_BUSY_FILES", 1)
    void = [(bytes(6), bytes(5) + b"\1")]
    other = bytes([0, 3]) + b"\1" * 16
    with closing(LsmEngine(tmp_path)) as engine:
        for log_offset in 1, 2:
            flush(engine, {DELETED: b"void"}, log_offset)
        assert engine.busy() and engine.drop(void, 0, 128)
        # RocksDB stops because it cannot create its next SSTable.
        last = max(int(file.stem) for file in tmp_path.glob("[0-9]*"))
        obstacles = [tmp_path / f"{number:06}.sst" for number in range(last + 1, last + 20)]
        for obstacle in obstacles:
            obstacle.mkdir()
        with pytest.raises(FlushFailed, match="Is a directory"):
            flush(engine, {other: b"value"}, 3)
        for obstacle in filter(Path.exists, obstacles):
            obstacle.rmdir()
        assert not engine.busy()
        flush(engine, {other: b"value"}, 3)
        assert engine.get_many([DELETED, other]) == [b"", b"value"]
