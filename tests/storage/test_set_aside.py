"""Old data are set aside whole, even across a crash (T10)."""

import random
import shutil
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from ringwise.storage.disk import OsDisk
from ringwise.storage.set_aside import finish_setting_aside, lacking_bytes, last_set_aside, set_aside

NAMES = ["identity", "lsm", "topology"]


@pytest.mark.parametrize("renames", range(len(NAMES) + 1))
def test_the_next_start_ends_a_move_that_a_crash_has_cut_short(tmp_path, monkeypatch, renames):
    (tmp_path / "lost+found").mkdir()
    with closing(OsDisk(tmp_path)) as disk:
        assert not last_set_aside(tmp_path)
        disk.replace("identity", b"first")
        first = set_aside(disk)
        (tmp_path / "lsm").mkdir()
        for name in ("identity", "topology"):
            disk.replace(name, b"second")
        rename, left = Path.rename, iter(range(renames))
        with monkeypatch.context() as patch, pytest.raises(StopIteration):
            patch.setattr(Path, "rename", lambda *paths: (next(left), rename(*paths))[1])
            set_aside(disk)
        finish_setting_aside(disk)
        assert disk.names() == [] and last_set_aside(tmp_path) and (tmp_path / "lost+found").exists()
    (second,) = set(tmp_path.glob("set-aside-*Z")) - {first}
    assert sorted(each.name for each in second.iterdir()) == NAMES
    assert [(each / "identity").read_bytes() for each in (first, second)] == [b"first", b"second"]


def test_a_refill_needs_as_much_free_space_as_the_old_data_take(tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=50_000, total=10**6))
    with closing(OsDisk(tmp_path)) as disk:
        disk.replace("log", random.randbytes(100_000))
        assert not lacking_bytes([tmp_path])
        folder = set_aside(disk)
    assert lacking_bytes([tmp_path]) >= 50_000
    shutil.rmtree(folder)
    assert not lacking_bytes([tmp_path])


def test_the_processes_of_a_machine_need_room_for_what_they_still_lack_together(tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=150_000, total=10**6))
    first, second = directories = [tmp_path / "p1", tmp_path / "p2"]
    for directory in directories:
        with closing(OsDisk(directory)) as disk:
            disk.replace("log", random.randbytes(100_000))
            set_aside(disk)
    assert lacking_bytes(directories) and not lacking_bytes([second])
    (first / "log").write_bytes(random.randbytes(100_000))
    assert not lacking_bytes(directories)
