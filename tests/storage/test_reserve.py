"""What a store needs of its disk, and how it makes room there (S12)."""

import random
import re
import shutil
from contextlib import closing

import pytest
from sim.engine import ModelEngine
from tests.storage.flushing import flush
from tests.storage.machine import Machine

from ringwise.core.cluster.ring import SLOTS
from ringwise.core.keyspace.full_disks import AMPLE, FULL, Space
from ringwise.storage.engines import btree, levels
from ringwise.storage.engines.btree import BtreeEngine
from ringwise.storage.engines.compactions import Compactions
from ringwise.storage.engines.engines import Engines
from ringwise.storage.memtable.purge import PAUSE_MS
from ringwise.storage.reclaim import LOW_LOOK_MS
from ringwise.storage.store import StoreConfig

MEGABYTE = 1_000_000


@pytest.fixture
def machine():
    """Its store has 10 MB in the memtable."""
    machine = Machine(StoreConfig())
    for number in range(100):
        machine.write(number, bytes(100_000))
    return machine


def make_room(machine, room_bytes, level=AMPLE, compaction_bytes=0):
    machine.time_ms += LOW_LOOK_MS
    machine.store.make_room(Space(8 * MEGABYTE + room_bytes, 8 * MEGABYTE, 0), level, compaction_bytes)
    for _ in range(3):
        machine.flush()


def test_the_log_is_freed_before_it_takes_the_room(machine):
    make_room(machine, 50 * MEGABYTE)
    assert 10 * MEGABYTE < machine.store.flush_bytes < 11 * MEGABYTE
    make_room(machine, 30 * MEGABYTE)
    assert machine.store.flush_bytes == machine.store.log_bytes == 0


def test_a_flush_keeps_its_reserve_until_it_has_ended(machine, monkeypatch):
    """The engine has the new offset as soon as the journal is durable, while the B-tree has yet to grow."""
    store, flushed, seen = machine.store, machine.store._flushed, []
    monkeypatch.setattr(store, "_flushed", lambda *outcome: (seen.append(store.flush_bytes), flushed(*outcome)))
    before = store.flush_bytes
    make_room(machine, 0)
    assert seen == [before] and store.flush_bytes == 0


def test_a_full_disk_is_compacted_after_few_removals_if_the_result_fits(machine, monkeypatch):
    passes = []
    monkeypatch.setattr(ModelEngine, "reclaim", lambda _, first, _end: passes.append(first))
    make_room(machine, 0)
    make_room(machine, -1, level=FULL)
    assert len(passes) == 1, "the files may have overwritten values"
    make_room(machine, -1, level=FULL)
    assert len(passes) == 1, "nothing has changed"
    for number in range(15):
        machine.remove(number)
    make_room(machine, -1)
    make_room(machine, -1, level=FULL, compaction_bytes=10 * MEGABYTE)
    assert len(passes) == 1, "it lacks 2 MB"
    make_room(machine, -1, level=FULL, compaction_bytes=9 * MEGABYTE)
    assert len(passes) == 2


def test_rewrites_on_a_full_disk_wait_for_the_next_compaction(machine):
    store, space = machine.store, Space(7 * MEGABYTE, 8 * MEGABYTE, 0)

    def is_paced(refuses_growth=True, compaction_bytes=0):
        store.pace_rewrites(space, compaction_bytes, refuses_growth)
        assert store.is_paced == store.overloaded
        return store.is_paced

    assert not is_paced(refuses_growth=False)
    assert not is_paced(), "these values were written before the refusal"
    for number in range(100, 130):
        machine.write(number, bytes(100_000))
    assert is_paced()
    assert not is_paced(compaction_bytes=8 * MEGABYTE), "no compaction would come"
    make_room(machine, -1, level=FULL)
    assert is_paced(), "they are only flushed"
    make_room(machine, -1, level=FULL)
    assert not is_paced()


def test_a_compaction_that_has_failed_is_repeated_when_it_fits_and_that_ends_the_condition(machine, monkeypatch):
    passes = []

    def reclaim(_engine, first, _end):
        passes.append(first)
        if len(passes) == 1:
            raise OSError("the disk is full")

    monkeypatch.setattr(ModelEngine, "reclaim", reclaim)
    make_room(machine, 0)
    make_room(machine, -1, level=FULL)
    make_room(machine, 100 * MEGABYTE)
    assert len(passes) == 1, "it pauses"
    machine.time_ms += PAUSE_MS
    make_room(machine, -1, level=FULL, compaction_bytes=10 * MEGABYTE)
    assert len(passes) == 1 and [each.name for each in machine.conditions.all()] == ["space_kept"]
    for _ in range(2):
        make_room(machine, 100 * MEGABYTE, compaction_bytes=10 * MEGABYTE)
        assert len(passes) == 2 and not machine.conditions.all()


def test_the_reserve_follows_the_files_and_not_the_limit_of_the_memtable(tmp_path):
    with closing(Engines(tmp_path, memtable_bytes=512 * MEGABYTE)) as engine:
        assert engine.reserve_bytes == 0
        writer = engine.flush()
        writer.add([(bytes([0, slot]) + bytes(16), random.Random(slot).randbytes(100_000)) for slot in range(30)])
        assert engine.scratch_bytes() > 2 * MEGABYTE
        writer.finish(1, 0)
        assert engine.scratch_bytes() < MEGABYTE and 3 * MEGABYTE < engine.reserve_bytes < 4 * MEGABYTE


def test_files_that_a_snapshot_shares_count_until_they_are_rewritten(tmp_path):
    with closing(Engines(tmp_path / "data")) as engine:
        for log_offset in 1, 2:
            flush(engine, scattered(random.Random(log_offset), 10), log_offset)
        assert engine.linked_bytes() == 0
        engine.begin_snapshot(tmp_path / "snapshot")()
        assert engine.linked_bytes() == engine.table_bytes
        engine.reclaim()
        assert engine.linked_bytes() == 0


def scattered(rng, count):
    """Returns so many records of 10 KB, in all slots."""
    return {rng.randrange(SLOTS).to_bytes(2) + bytes(6) + rng.randbytes(8): rng.randbytes(10_000) for _ in range(count)}


def compaction_outputs(directory):
    """Returns the bytes that each compaction has written since the engine was opened, by RocksDB's own log."""
    return [int(size) for size in re.findall(r'"total_output_size": (\d+)', (directory / "engine/LOG").read_text())]


def test_compactions_stay_within_their_room(tmp_path):
    """A flush that follows a full compaction overlaps everything, and nothing lies between it and the last level."""
    rng, room_bytes, records = random.Random(0), 2 * MEGABYTE, {}
    with closing(Engines(tmp_path, room_bytes=room_bytes)) as engine:
        for log_offset in range(1, 15):
            records |= (written := scattered(rng, 25))
            flush(engine, written, log_offset)
            if log_offset % 2 == 0:
                engine.reclaim()
        assert engine.reserve_bytes == room_bytes < engine.table_bytes
        assert engine.get_many(list(records)) == list(records.values())
    assert room_bytes / 10 < max(compaction_outputs(tmp_path)) <= room_bytes / 2


def test_a_manual_compaction_of_keys_that_are_far_apart_stays_within_its_room(tmp_path, monkeypatch):
    """RocksDB would take both of their files at once, and with them all that lies between them in the last level."""
    monkeypatch.setattr(levels, "_FITTED_FILES_OF_A_COMPACTION", 4)  # Fewer files need fewer syncs.
    room_bytes, records = MEGABYTE, scattered(random.Random(0), 100)
    with closing(Engines(tmp_path, room_bytes=room_bytes)) as engine:
        flush(engine, records, 1)
        flush(engine, {min(records): b"again"}, 2)
        engine.reclaim()
    with closing(Engines(tmp_path, room_bytes=room_bytes)) as engine:
        flush(engine, deletions := {min(records): b"", max(records): b""}, 3)
        engine.reclaim()
        assert engine.scan(b"", b"\xff", 999) == sorted(row for row in records.items() if row[0] not in deletions)
    assert 0 < max(compaction_outputs(tmp_path)) <= room_bytes / 2


def test_a_start_divides_a_file_that_overlaps_more_than_the_disk_could_rewrite(tmp_path, monkeypatch):
    """Earlier releases let a flush land directly on the last level."""
    rng, room_bytes, usage = random.Random(0), 2 * MEGABYTE, shutil.disk_usage(tmp_path)
    records = scattered(rng, 300)
    with closing(Engines(tmp_path, room_bytes=room_bytes)) as engine, monkeypatch.context() as patch:
        patch.setattr(Compactions, "keep_in_level_0", lambda *_: None)
        flush(engine, records, 1)
        flush(engine, {min(records): b"again"}, 2)
        engine.reclaim()
        flush(engine, written := scattered(rng, 20), 3)
        records |= {min(records): b"again"} | written
        assert engine.reserve_bytes == engine.table_bytes
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=room_bytes))
    with closing(Engines(tmp_path, room_bytes=room_bytes)) as engine:
        assert engine.reserve_bytes == room_bytes
        assert engine.scan(b"", b"\xff", 999) == sorted(records.items())
    assert max(compaction_outputs(tmp_path)) <= room_bytes / 2


def test_a_compaction_first_divides_a_flush_that_has_landed_on_the_last_level(tmp_path, monkeypatch):
    rng, room_bytes, usage = random.Random(0), 2 * MEGABYTE, shutil.disk_usage(tmp_path)
    records = scattered(rng, 300)
    monkeypatch.setattr(Compactions, "keep_in_level_0", lambda *_: None)
    with closing(Engines(tmp_path, room_bytes=room_bytes)) as engine:
        flush(engine, records, 1)
        flush(engine, {min(records): b"again"}, 2)
        engine.reclaim()
    with closing(Engines(tmp_path, room_bytes=room_bytes)) as engine:
        flush(engine, written := scattered(rng, 20), 3)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=room_bytes))
        engine.reclaim()
        assert engine.scan(b"", b"\xff", 999) == sorted((records | {min(records): b"again"} | written).items())
    assert max(compaction_outputs(tmp_path)) <= room_bytes / 2


def test_large_files_from_before_raise_the_reserve_until_there_is_room_to_divide_them(tmp_path, monkeypatch):
    rng, room_bytes, usage = random.Random(0), MEGABYTE, shutil.disk_usage(tmp_path)
    with closing(Engines(tmp_path)) as engine:
        for log_offset in range(1, 4):
            flush(engine, scattered(rng, 100), log_offset)
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=MEGABYTE))
        engine = Engines(tmp_path, room_bytes=room_bytes)
    with closing(engine):
        flush_bytes = engine.table_bytes // 3
        assert engine.reserve_bytes >= 2 * flush_bytes and not compaction_outputs(tmp_path)
        engine.reclaim()
        assert engine.reserve_bytes == room_bytes


@pytest.mark.parametrize("limit", [btree.RESERVE_BYTES_MAX, MEGABYTE], ids=["a small file", "a large file"])
@pytest.mark.parametrize("value_bytes", [200, 10_000])
def test_removals_lower_the_reserve_of_a_btree_until_their_room_is_used_again(
    tmp_path, monkeypatch, value_bytes, limit
):
    rng, count = random.Random(value_bytes), 1_200_000 // value_bytes
    monkeypatch.setattr(btree, "TRANSACTION_ROWS", count // 20)

    def write(engine, keys, size):
        engine.write([(key, rng.randbytes(size)) for key in keys], engine.log_offset + 1)

    keys = [b"\0\0" + bytes(8) + rng.randbytes(8) for _ in range(count + count // 2)]
    with closing(BtreeEngine(tmp_path)) as engine:
        for part in range(3):
            write(engine, sorted(keys[part:count:3]), value_bytes)
        reserve, file_bytes = engine.reserve_bytes(limit), engine.file_bytes
        write(engine, sorted(keys[: count // 2]), 0)
    with closing(BtreeEngine(tmp_path)) as engine:
        assert engine.reserve_bytes(limit) < 0.6 * reserve
        write(engine, sorted(keys[count:]), value_bytes)
        assert engine.reserve_bytes(limit) > 0.7 * reserve and engine.file_bytes < 1.25 * file_bytes


def test_changes_all_over_a_small_btree_do_not_copy_it(tmp_path):
    rng = random.Random(0)
    keys = [rng.randrange(SLOTS).to_bytes(2) + bytes(8) + rng.randbytes(8) for _ in range(4_000)]
    with closing(BtreeEngine(tmp_path)) as engine:
        engine.write([(key, rng.randbytes(600)) for key in sorted(keys)], 1)
        file_bytes = engine.file_bytes
        for log_offset, record in enumerate((b"tombstone", b""), 2):
            engine.write([(key, record) for key in sorted(keys[::2])], log_offset)
        assert engine.file_bytes < 1.5 * file_bytes
