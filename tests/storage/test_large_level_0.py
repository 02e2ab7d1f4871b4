"""A start shrinks a level 0 that is larger than the free space (S12)."""

import os
import random
import re
import shutil
from contextlib import closing, suppress

import pytest
from tests.storage.flushing import flush

from ringwise.storage.disk import sync_path
from ringwise.storage.engines import compactions, levels
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.errors import BlockDamaged
from ringwise.storage.integrity.manifest import BLOCK_BYTES, manifest_in, with_oldest_in_level_1, without_tables

ROOM_BYTES, FREE_BYTES = 350_000, 450_000
FLUSHES = 6


class Volume:
    """An engine with 500 KB in level 0, whose flushes overwrite and delete each other's rows. It has FREE_BYTES beside it."""

    def __init__(self, path, monkeypatch):
        self.path, self.rows = path, {}
        self._outputs = set()
        self._write()
        usage, total = shutil.disk_usage(path), self._used_bytes() + FREE_BYTES

        def disk_usage(_):
            self.largest_output()  # RocksDB keeps only the logs of its last few openings.
            return usage._replace(free=total - self._used_bytes())

        monkeypatch.setattr(shutil, "disk_usage", disk_usage)
        monkeypatch.setattr(levels, "_FITTED_FILES_OF_A_COMPACTION", 1)  # Fewer files need fewer syncs.

    def _write(self):
        rng, keys = random.Random(0), []
        with closing(LsmEngine(self.path)) as engine:
            for log_offset in range(1, FLUSHES + 1):
                rows = {key: rng.choice([b"", b"%d" % log_offset]) for key in rng.sample(keys, min(len(keys), 10))}
                rows |= {b"\0" + rng.randbytes(15): rng.randbytes(4_000) for _ in range(25)}
                flush(engine, rows, log_offset, slice_=99)
                self.rows |= rows
                keys = list(self.rows)
                if log_offset == 2:  # A flush of RocksDB's own writes this deletion of a range.
                    assert engine.drop([(b"", b"\xff")], 10, 30)
                    self.rows |= {key: b"" for key in keys if 10 <= key[1] < 30}

    def _used_bytes(self):
        sizes = {}
        for table in self.path.parent.glob("**/*.sst"):
            with suppress(FileNotFoundError):  # It has been compacted meanwhile.
                status = table.stat()
                sizes[status.st_ino] = status.st_size
        return sum(sizes.values())

    def largest_output(self):
        """Returns the most bytes that one compaction has written, by RocksDB's own log."""
        for log in self.path.glob("LOG*"):
            self._outputs |= set(map(int, re.findall(r'"total_output_size": (\d+)', log.read_text())))
        return max(self._outputs, default=0)

    def open(self):
        return closing(LsmEngine(self.path, room_bytes=ROOM_BYTES))

    def check(self, engine):
        assert engine.scan(b"", b"\xff", 9999) == sorted((key, row) for key, row in self.rows.items() if row)
        assert engine.get_many(list(self.rows)) == list(self.rows.values())
        assert engine.log_offset == FLUSHES


@pytest.fixture
def volume(tmp_path, monkeypatch):
    return Volume(tmp_path / "engine", monkeypatch)


def test_a_start_compacts_it_in_steps_that_fit(volume):
    with volume.open() as engine:
        assert engine.table_bytes > FREE_BYTES > engine.reserve_bytes
        volume.check(engine)
    assert 0 < volume.largest_output() < FREE_BYTES


class Crash(BaseException):
    pass


def test_a_start_goes_on_after_a_crash_before_or_after_each_edit(volume, monkeypatch):
    crashes = []

    def sync_or_crash(path):
        """Every other working copy of a manifest is left behind, and the start ends after each rename."""
        sync_path(path)
        if path.is_dir() or len(crashes) % 2 == 0:
            crashes.append(path)
            raise Crash

    monkeypatch.setattr(compactions, "sync_path", sync_or_crash)
    while True:
        with suppress(Crash), volume.open() as engine:
            engine.wait_for_compactions()
            assert engine.reserve_bytes < FREE_BYTES
            volume.check(engine)
            break
        with closing(LsmEngine(volume.path, read_only=True)) as engine:
            volume.check(engine)
    assert len(crashes) > 4


def test_files_that_a_backup_shares_are_left_alone_because_a_compaction_would_not_free_them(volume, tmp_path):
    for table in volume.path.glob("*.sst"):
        os.link(table, tmp_path / table.name)
    with volume.open() as engine:
        volume.check(engine)
        assert shutil.disk_usage(volume.path).free == FREE_BYTES


def test_a_damaged_file_ends_the_shrinking_but_not_the_start(volume):
    oldest_in_level_0 = sorted(volume.path.glob("*.sst"))[1]
    with oldest_in_level_0.open("r+b") as file:
        file.seek(50_000)
        file.write(bytes(100))
    with volume.open() as engine:
        with pytest.raises(BlockDamaged):
            engine.scan(b"", b"\xff", 9999)
        assert engine.damage.tables == {int(oldest_in_level_0.stem)}
        flush(engine, {bytes(16): b"new"}, FLUSHES + 1)
        assert engine.get_many([bytes(16)]) == [b"new"]


def test_a_manifest_of_several_blocks_is_edited_unless_it_has_an_unknown_tag(volume):
    file = manifest_in(volume.path)
    manifest = padded = file.read_bytes()
    while len(padded) < BLOCK_BYTES - 30:
        padded = without_tables(padded, {}, 1000)
    assert with_oldest_in_level_1(manifest + b"\0\0\0\0\1\0\1" + bytes([99])) is None
    short, long = with_oldest_in_level_1(manifest), with_oldest_in_level_1(padded)  # The second edit spans two blocks.
    assert with_oldest_in_level_1(short)[len(short) :] == with_oldest_in_level_1(long)[len(long) :]
    file.write_bytes(long)
    with closing(LsmEngine(volume.path, read_only=True)) as engine:
        volume.check(engine)
