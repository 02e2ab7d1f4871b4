"""RocksDB goes on without a damaged SSTable, and shows no row that this file has hidden (S4)."""

import errno
import os
import random
import shutil
from contextlib import closing

import pytest
from harness.blocks import flip_bit, layout_of
from tests.storage.flushing import flush

from ringwise.core.cluster.ring import POSITIONS_END, slot_of
from ringwise.core.data.keys import HINTS, BucketIncarnation, storage_key
from ringwise.storage.engine import SUMMARY_KEYS, read_each
from ringwise.storage.engines import lsm
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.errors import BlockDamaged, FlushFailed, UnknownFormat
from ringwise.storage.integrity import manifest, salvage

BUCKET = BucketIncarnation(0, 1)
KEYS = sorted(storage_key(slot_of(b"%d" % number), BUCKET.row_key(b"%d" % number)) for number in range(2000))


class Levels:
    """Three SSTables. Each overwrites and removes rows of those before it."""

    def __init__(self, path, seed=0):
        self.path, self.rng, self.rows = path / "engine", random.Random(seed), dict.fromkeys(KEYS, b"")
        with closing(LsmEngine(self.path)) as engine:
            for log_offset in (1, 2, 3):
                rows = {key: self.rng.randbytes(self.rng.choice([0, 99, 99])) for key in self.rng.sample(KEYS, 1200)}
                flush(engine, rows, log_offset, slice_=500)
                self.rows |= rows
        self.tables = sorted(self.path.glob("*.sst"))

    def damage(self, number):
        flip_bit(self.tables[number], self.rng.choice(layout_of(self.tables[number]).data[:-1]).middle)

    def unknown(self, engine):
        """The keys that cannot be read. All others are right."""
        found = dict(zip(KEYS, read_each(engine, KEYS), strict=True))
        assert [key for key in KEYS if {found[key], engine.get_now(key)} - {None, self.rows[key]}] == []
        return {key for key in KEYS if found[key] is None}


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("damaged", [[0], [1], [2], [1, 1], [0, 1, 2]], ids=str)
def test_a_salvage_loses_only_what_cannot_be_read(tmp_path, damaged, seed):
    levels = Levels(tmp_path, seed)
    for number in damaged:
        levels.damage(number)
    with closing(LsmEngine(levels.path)) as engine:
        unreadable = levels.unknown(engine)
        engine.salvage()
        unknown = levels.unknown(engine)
        assert unreadable <= unknown
        if len(set(damaged)) == 1:  # else each file loses its rows in the damaged ranges of the others, too
            assert not any(levels.rows[key] for key in unknown - unreadable)
        assert len(unknown) < 150 * len(damaged)
        engine.reclaim()
        flush(engine, {}, 4)
    with closing(LsmEngine(levels.path)) as engine:
        assert (engine.log_offset, levels.unknown(engine), engine.damage.tables) == (4, unknown, frozenset())
        flush(engine, {key: levels.rows[key] for key in unknown}, 5)
        engine.damage.set_lost([])
        assert dict(engine.scan(b"", b"\x80", 9999)) == {key: row for key, row in levels.rows.items() if row}


def test_a_compaction_that_has_met_damage_goes_on_after_a_salvage(tmp_path):
    levels = Levels(tmp_path)
    levels.damage(1)
    with closing(LsmEngine(levels.path)) as engine:
        with pytest.raises(FlushFailed, match="compaction"):
            engine.reclaim()
        assert engine.damage.tables == {int(levels.tables[1].stem)}
        with pytest.raises(FlushFailed, match="Corruption"):
            flush(engine, {}, 4)
        engine.salvage()
        flush(engine, {}, 4)
        engine.reclaim()
        assert levels.unknown(engine) and not any(table.exists() for table in levels.tables)


def test_the_log_offset_outlasts_the_damage_of_its_block(tmp_path):
    levels = Levels(tmp_path)
    with closing(LsmEngine(levels.path, cache_bytes=0)) as engine:
        flip_bit(levels.tables[2], layout_of(levels.tables[2]).data[-1].middle)
        assert levels.unknown(engine)
        engine.salvage()
    with closing(LsmEngine(levels.path)) as engine:
        assert engine.log_offset == 3 and levels.unknown(engine) and engine.damage.lost[-1].end > SUMMARY_KEYS


@pytest.mark.parametrize("kind", ["index", "filter"])
def test_a_damaged_index_or_filter_gives_no_wrong_row(tmp_path, kind):
    levels = Levels(tmp_path)
    layout = layout_of(levels.tables[0])
    with closing(LsmEngine(levels.path, cache_bytes=0)) as engine:
        flip_bit(levels.tables[0], (layout.index[0] if kind == "index" else layout.filters).middle)
        assert bool(levels.unknown(engine)) == (kind == "index")
        engine.salvage()
        engine.reclaim()
        assert bool(levels.unknown(engine)) == (kind == "index") and not levels.tables[0].exists()


def test_a_lost_range_is_not_listed_except_for_hints_and_stops_an_older_version(tmp_path, monkeypatch):
    levels = Levels(tmp_path)
    levels.damage(1)
    with closing(LsmEngine(levels.path)) as engine:
        levels.unknown(engine)
        engine.salvage()
        with pytest.raises(BlockDamaged, match="were lost"):
            engine.rows({BUCKET.prefix}, 0, POSITIONS_END, 9999)
        with pytest.raises(BlockDamaged, match="were lost"):
            engine.scan(b"", b"\x80", 9999)
        assert engine.rows({HINTS.prefix}, 0, POSITIONS_END, 9999)[0] == []
    monkeypatch.setattr(lsm, "FORMAT", 1)
    with pytest.raises(UnknownFormat):
        LsmEngine(levels.path)


def test_a_crash_at_any_step_of_a_salvage_brings_no_old_row_back(tmp_path, monkeypatch):
    levels, crashes = Levels(tmp_path), []
    levels.damage(1)

    def after_a_copy(call):
        def step(*arguments):
            crashes.append(shutil.copytree(levels.path, tmp_path / f"crash-{len(crashes)}"))
            call(*arguments)

        return step

    with closing(LsmEngine(levels.path)) as engine, monkeypatch.context() as patch:
        unreadable = levels.unknown(engine)
        patch.setattr(salvage, "sync_path", after_a_copy(salvage.sync_path))
        patch.setattr(os, "link", after_a_copy(os.link))
        engine.salvage()
    is_salvaged = []
    for path in crashes:
        with closing(LsmEngine(path)) as engine:
            is_salvaged.append(bool(engine.damage.lost))
            assert levels.unknown(engine) >= unreadable
            engine.salvage()
            engine.reclaim()
            assert levels.unknown(engine) >= unreadable and engine.log_offset == 3
    assert len(crashes) > 6 and is_salvaged == [False] * (len(crashes) - 1) + [True]


@pytest.mark.parametrize("failing", range(4))
def test_a_salvage_that_finds_no_room_is_tried_again(tmp_path, monkeypatch, failing):
    levels, syncs = Levels(tmp_path), iter(range(99))
    levels.damage(1)

    def sync(_path):
        if next(syncs) == failing:
            raise OSError(errno.ENOSPC, "No space left")

    monkeypatch.setattr(salvage, "sync_path", sync)
    with closing(LsmEngine(levels.path)) as engine:
        unreadable = levels.unknown(engine)
        with pytest.raises(FlushFailed, match="No space"):
            engine.salvage()
        assert levels.unknown(engine) >= unreadable
        engine.salvage()
        engine.reclaim()
        assert levels.unknown(engine) >= unreadable


def test_void_rows_that_were_dropped_stay_away(tmp_path):
    levels = Levels(tmp_path)
    with closing(LsmEngine(levels.path)) as engine:
        engine.drop([(bytes(6), b"\xff" * 6)], 0, 1000)
        engine.salvage()
        assert engine.scan(b"", (1000).to_bytes(2), 10) == []


@pytest.mark.parametrize("room", [0, 3, 7, 9])
def test_rocksdb_reads_an_edit_at_the_end_of_a_block(tmp_path, room):
    levels = Levels(tmp_path)
    with closing(LsmEngine(levels.path)) as engine:
        newest = max(engine._db.live_files(), key=lambda each: each["name"])
    (file,) = levels.path.glob("MANIFEST-*")
    data = file.read_bytes()
    while left := manifest.BLOCK_BYTES - room - len(data):
        data = manifest.without_tables(data, {}, 100_000 if left % 10 else 1000)  # 11 or 10 bytes
    file.write_bytes(manifest.without_tables(data, {int(levels.tables[2].stem): newest["level"]}, 200_000))
    with closing(LsmEngine(levels.path)) as engine:
        assert engine.log_offset == 2
