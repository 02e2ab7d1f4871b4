"""RocksDB, LMDB and the simulator's model engine behave the same."""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from sim.engine import Medium, ModelEngine
from tests.storage.fakes import BUCKET, row
from tests.storage.flushing import flush

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.data.keys import POSITION_BITS, BucketIncarnation, key_of, position_of, storage_key
from ringwise.storage.engine import Engine
from ringwise.storage.engines import lsm_writers
from ringwise.storage.engines.engines import Engines
from ringwise.storage.engines.lsm import _META_KEY, LsmEngine, _meta
from ringwise.storage.errors import EngineDamaged, FlushFailed, ForeignDirectory, ReadFailed, UnknownFormat
from ringwise.storage.walks.walk import Rows

Open = Callable[[], Engine]
END = SLOTS << POSITION_BITS


@pytest.fixture(params=["lsm", "btree", "both", "both, with slow syncs", "model"])
def reopen(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Open]:
    """Closes the engine, and opens it again on the same disk."""
    opened: list[Engine] = []
    medium = Medium()

    def is_btree_row(row_key: bytes) -> bool:
        return bool(request.param == "btree" or (request.param.startswith("both") and sum(row_key[:6]) % 3))

    monkeypatch.setattr("ringwise.storage.engines.engines.is_btree_row", is_btree_row)
    if request.param.endswith("slow syncs"):
        monkeypatch.setattr(LsmEngine, "flush", lambda engine: lsm_writers.BatchWriter(engine))

    def open_() -> Engine:
        if opened:
            opened.pop().close()
        opened.append(Engines(tmp_path, 1 << 20) if request.param != "model" else ModelEngine(medium))
        return opened[-1]

    yield open_
    opened.pop().close()


def now_and_reopened(engine: Engine, reopen: Open) -> Iterator[Engine]:
    yield engine
    yield reopen()


def test_an_engine_begins_empty_at_offset_0(reopen: Open) -> None:
    engine = reopen()
    assert (engine.empty(), engine.log_offset, engine.stamp) == (True, 0, 0)
    assert engine.get_many([b"a", b"b"]) == [b"", b""]
    assert engine.get_many([]) == []
    assert reopen().empty()


def test_a_flush_is_durable_with_its_offset(reopen: Open) -> None:
    engine = reopen()
    records = {storage_key(*row(n)): b"record %d" % n for n in range(100)}
    flush(engine, records, log_offset=77, stamp=1 << 63)
    for current in now_and_reopened(engine, reopen):
        assert current.get_many([*records, b"no"]) == [*records.values(), b""]
        assert (current.log_offset, current.stamp, current.empty(), current.busy()) == (77, 1 << 63, False, False)


def test_later_flushes_win_key_by_key(reopen: Open) -> None:
    engine = reopen()
    flush(engine, {b"\x00a": b"1", b"\x00b": b"1", b"\x00c": b"1"}, 1)
    flush(engine, {b"\x00b": b"2"}, 2)
    flush(engine, {b"\x00c": b"3", b"\x00d": b"3"}, 3)
    for current in now_and_reopened(engine, reopen):
        assert current.get_many([b"\x00a", b"\x00b", b"\x00c", b"\x00d"]) == [b"1", b"2", b"3", b"3"]
        assert current.log_offset == 3


def test_an_empty_record_removes_the_key(reopen: Open) -> None:
    engine = reopen()
    flush(engine, {b"\x00a": b"1", b"\x00b": b"1"}, 1)
    flush(engine, {b"\x00a": b"", b"\x00never": b""}, 2)
    for current in now_and_reopened(engine, reopen):
        assert current.get_many([b"\x00a", b"\x00b"]) == [b"", b"1"]
        assert current.scan(b"", b"\x01", 9) == [(b"\x00b", b"1")]
    flush(reopen(), {b"\x00b": b""}, 3)
    engine = reopen()
    assert (engine.empty(), engine.log_offset) == (True, 3)


def test_an_unfinished_flush_leaves_no_trace(reopen: Open) -> None:
    engine = reopen()
    flush(engine, {b"\x00a": b"1"}, 1)
    writer = engine.flush()
    writer.add([(b"\x00a", b"2"), (b"\x00b", b"2")])
    assert engine.get_many([b"\x00a", b"\x00b"]) == [b"1", b""]
    writer.abort()
    writer = engine.flush()
    writer.add([(b"\x00a", b"3")])  # never finished: the process dies
    for current in now_and_reopened(engine, reopen):
        assert current.get_many([b"\x00a", b"\x00b"]) == [b"1", b""]
        assert current.log_offset == 1
    engine = reopen()
    flush(engine, {b"\x00a": b"4"}, 4)
    assert engine.get_many([b"\x00a"]) == [b"4"]


def test_a_flush_of_nothing_moves_the_offset(reopen: Open) -> None:
    engine = reopen()
    flush(engine, {}, 5, 6)
    engine = reopen()
    assert (engine.log_offset, engine.stamp, engine.empty()) == (5, 6, True)


def test_a_scan_is_ordered_half_open_and_limited(reopen: Open) -> None:
    engine = reopen()
    records = {bytes([0, n]): b"%d" % n for n in range(10)}
    flush(engine, dict(list(records.items())[::2]), 1)
    flush(engine, dict(list(records.items())[1::2]), 2)
    assert engine.scan(b"\x00\x03", b"\x00\x07", 100) == list(records.items())[3:7]
    assert engine.scan(b"\x00\x03", b"\x00\x07", 2) == list(records.items())[3:5]
    assert engine.scan(b"", b"\xff\xff", 100) == list(records.items())
    assert engine.scan(b"\x00\x20", b"\x00\x30", 100) == []


def rows_of(keys: list[bytes], *buckets: BucketIncarnation) -> Rows:
    return sorted((position_of(slot_of(key), key), bucket.row_key(key)) for key in keys for bucket in buckets)


def pages(engine: Engine, live: frozenset[bytes], limit: int) -> Iterator[Rows]:
    """All rows, page by page."""
    start = 0
    while start < END:
        page, upto = engine.rows(live, start, END, limit)
        assert upto > start and all(start <= position < upto for position, _ in page)
        yield page
        start = upto


def test_rows_come_in_the_order_of_positions_page_by_page(reopen: Open) -> None:
    engine = reopen()
    keys = [b"key:%d" % n for n in range(300)] + [b"{one}%d" % n for n in range(50)]
    for part in (keys[::2], keys[1::2]):
        flush(engine, {storage_key(slot_of(key), BUCKET.row_key(key)): b"r" for key in part}, 1)
    rows = rows_of(keys, BUCKET)
    live = frozenset([BUCKET.prefix])
    assert engine.rows(live, 0, END, 1_000) == (rows, END)
    for limit in (1, 7, 349, 350, 351):
        all_pages = list(pages(engine, live, limit))
        assert [row for page in all_pages for row in page] == rows and max(map(len, all_pages)) <= limit
    start, end = rows[100][0], rows[110][0]
    assert engine.rows(live, start, end, 1_000) == (rows[100:110], end)
    slot = slot_of(b"{one}") << POSITION_BITS
    assert engine.rows(live, slot, slot + (1 << POSITION_BITS), 99)[0] == rows_of(keys[300:], BUCKET)


def test_rows_of_several_buckets_come_in_the_order_of_positions(reopen: Open) -> None:
    engine = reopen()
    live = [BucketIncarnation(number, 2) for number in (0, 1, 7)]
    void = [BucketIncarnation(0, 1), BucketIncarnation(1, 1), BucketIncarnation(3, 1), BucketIncarnation(0xFFFF, 0)]
    keys = [b"{t%d}k%d" % (n % 5, n) for n in range(200)] + [b"k%d" % n for n in range(100)]
    records = {storage_key(slot_of(key), bucket.row_key(key)): b"r" for key in keys for bucket in (*live, *void)}
    flush(engine, records, 1)
    prefixes = frozenset(bucket.prefix for bucket in live)
    rows = rows_of(keys, *live)
    assert engine.rows(prefixes, 0, END, 10_000) == (rows, END)
    assert engine.rows(frozenset(), 0, END, 10) == ([], END)
    for limit in (1, 2, 7, 100):
        listed = [row for page in pages(engine, prefixes, limit) for row in page]
        assert listed == rows, "pages are complete, and never divide rows of one position"
    start, end = rows[100][0], rows[400][0]
    assert engine.rows(prefixes, start, end, 10_000) == ([row for row in rows if start <= row[0] < end], end)


def test_a_walk_has_the_wanted_slots_alone(reopen: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = reopen()
    keys = [b"{t%d}k%d" % (n % 40, n) for n in range(400)]
    others = BucketIncarnation(0, 2)
    flush(engine, {storage_key(slot_of(key), each.row_key(key)): b"r" for key in keys for each in (BUCKET, others)}, 1)
    slots = sorted({slot_of(key) for key in keys})
    live = {BUCKET.prefix}
    for chosen in (slots[::2], slots[1::2], slots[:1], slots[-1:], [slots[0] + 1], slots):
        wanted = bytearray(SLOTS)
        for slot in chosen:
            wanted[slot] = 1
        expected = rows_of([key for key in keys if slot_of(key) in chosen], BUCKET)
        assert engine.rows(live, 0, END, 1_000, bytes(wanted)) == (expected, END)
        with monkeypatch.context() as patch:
            patch.setattr("ringwise.storage.walks.walk.JUMPS_MAX", 3)
            start, listed = 0, Rows()
            while start < END:
                page, upto = engine.rows(live, start, END, 7, bytes(wanted))
                assert upto > start
                listed, start = listed + page, upto
        assert listed == expected


def test_a_walk_jumps_over_other_buckets(reopen: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = reopen()
    keys = [b"key:%d" % n for n in range(100)]
    buckets = (BucketIncarnation(0, 0), BUCKET, BucketIncarnation(0, 2))
    records = {storage_key(slot_of(key), bucket.row_key(key)): b"r" for key in keys for bucket in buckets}
    del records[storage_key(slot_of(keys[0]), BUCKET.row_key(keys[0]))]
    flush(engine, records, 1)
    assert engine.rows({BUCKET.prefix}, 0, END, 1_000) == (rows_of(keys[1:], BUCKET), END)
    absent = {BucketIncarnation(0, 1 << 20).prefix}
    assert engine.rows(absent, 0, END, 10) == ([], END)
    monkeypatch.setattr("ringwise.storage.walks.walk.JUMPS_MAX", 10)
    rows, upto = engine.rows(absent, 0, END, 10)
    assert rows == [] and 0 < upto < END, "a page ends after so many jumps"
    listed = [row for page in pages(engine, frozenset([BUCKET.prefix]), 10) for row in page]
    assert listed == rows_of(keys[1:], BUCKET)


def test_rows_of_one_position_are_on_one_page(reopen: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    # A position lacks the last bits.
    monkeypatch.setattr("ringwise.core.data.keys.xxh3_64_digest", lambda key: key[-1:] + b"same" + key[3:4])
    engine = reopen()
    keys = [b"{s}%d-%d" % (n, m) for m in range(2) for n in range(4)]
    flush(engine, {storage_key(slot_of(key), BUCKET.row_key(key)): b"r" for key in sorted(keys)}, 1)
    rows, upto = engine.rows({BUCKET.prefix}, 0, END, 2)
    assert sorted(key_of(row_key) for _, row_key in rows) == keys[:4]
    rows, upto = engine.rows({BUCKET.prefix}, upto, END, 2)
    assert sorted(key_of(row_key) for _, row_key in rows) == keys[4:]


def test_t5_drop_removes_void_rows_and_no_others(reopen: Open) -> None:
    engine = reopen()
    other = BucketIncarnation(1, 1)
    keys = [b"key:%d" % n for n in range(300)]
    records = {
        storage_key(slot_of(key), bucket.row_key(key)): b"%d" % bucket.incarnation
        for n, key in enumerate(keys)
        for bucket in (BucketIncarnation(0, 1), BucketIncarnation(0, 2), BucketIncarnation(0, 3), other)
        if n % 3 or bucket == BucketIncarnation(0, 1)  # some slots have void rows only
    }
    flush(engine, records, 5, stamp=6)
    low, live = b"\0" * 6, BucketIncarnation(0, 3).prefix
    remaining = {key: record for key, record in records.items() if not low <= key[2:8] < live}
    middle = sorted({slot_of(key) for key in keys})[100]
    ranges = engine.drop([(low, live)], 0, middle)
    assert ranges == len({slot_of(key) for key in keys if slot_of(key) < middle})
    assert engine.scan(b"", middle.to_bytes(2, "big"), 9_999) == sorted(
        (key, record) for key, record in remaining.items() if key < middle.to_bytes(2, "big")
    )
    assert engine.drop([(low, live)], middle, SLOTS) == len({slot_of(key) for key in keys if slot_of(key) >= middle})
    assert engine.drop([(low, live)], 0, SLOTS) == 0, "nothing is left to drop"
    later = {storage_key(slot_of(key), BucketIncarnation(0, 3).row_key(key)): b"later" for key in keys}
    flush(engine, later, 7, stamp=8)
    engine.reclaim()
    for current in now_and_reopened(engine, reopen):
        assert current.scan(b"", b"\xff", 9_999) == sorted((remaining | later).items())
        assert current.get_many(list(records)) == [(remaining | later).get(key, b"") for key in records]
        assert (current.log_offset, current.stamp) == (7, 8)


# RocksDB alone.


def size_of(path: Path) -> int:
    return sum(file.stat().st_size for file in path.rglob("*") if file.is_file())


def test_a_flush_that_cannot_make_its_file_fails_by_name_and_can_be_made_later(tmp_path: Path) -> None:
    engine = LsmEngine(tmp_path, 1 << 20)
    staging = tmp_path / "staging"
    staging.rmdir()
    with pytest.raises(FlushFailed, match=r"No such file.*staging"):
        engine.flush()
    staging.mkdir()
    flush(engine, {b"\x00a": b"1"}, 1)
    assert engine.get_many([b"\x00a"]) == [b"1"]
    engine.close()


def test_t5_the_space_of_dropped_rows_comes_back(tmp_path: Path) -> None:
    noise = random.Random(1)
    engine = LsmEngine(tmp_path)
    for part in range(3):
        flush(
            engine, {storage_key(*row(n)): noise.randbytes(2_000) for n in range(part, 3_000, 3)}, part + 1, slice_=100
        )
    before = size_of(tmp_path)
    assert before > 6_000_000
    engine.drop([(b"\0" * 6, BucketIncarnation(0, 2).prefix)], 0, SLOTS)
    engine.reclaim()
    assert size_of(tmp_path) < before // 20 and engine.empty()
    engine.close()


def test_t5_damaged_rows_can_be_dropped(tmp_path: Path) -> None:
    engine = LsmEngine(tmp_path, 1 << 20)
    flush(engine, {storage_key(*row(n)): b"%d" % n * 100 for n in range(2_000)}, 1, slice_=100)
    engine.close()
    [file] = tmp_path.glob("*.sst")
    data = bytearray(file.read_bytes())
    data[2_000:12_000] = bytes(10_000)
    file.write_bytes(data)
    engine = LsmEngine(tmp_path, 1 << 20)
    assert engine.drop([(b"\0" * 6, BucketIncarnation(0, 2).prefix)], 0, SLOTS) == SLOTS
    engine.reclaim()  # without compaction, after which RocksDB would take in nothing
    flush(engine, {b"\x00a": b"1"}, 2)
    assert engine.get_many([b"\x00a"]) == [b"1"]
    engine.close()


def test_s4_damaged_rows_are_not_compacted(tmp_path: Path) -> None:
    """After the compaction, RocksDB would take in nothing, and the node would have to stop writing."""
    engine = LsmEngine(tmp_path, 1 << 20)
    records = {storage_key(*row(n)): b"%d" % n * 100 for n in range(2_000)}
    flush(engine, records, 1, slice_=100)
    flush(engine, dict.fromkeys(list(records)[:1500], b""), 2, slice_=100)
    engine.close()
    file = max(tmp_path.glob("*.sst"), key=lambda file: file.stat().st_size)
    data = bytearray(file.read_bytes())
    data[2_000:12_000] = bytes(10_000)
    file.write_bytes(data)
    engine = LsmEngine(tmp_path, 1 << 20)
    with pytest.raises(ReadFailed):
        engine.get_many(list(records))
    for first in range(0, SLOTS, 4096):
        engine.reclaim(first, first + 4096)
    flush(engine, {b"\x00a": b"1"}, 3)
    assert engine.get_many([b"\x00a"]) == [b"1"]
    engine.close()


def test_the_space_of_removed_rows_comes_back_in_parts(tmp_path: Path) -> None:
    noise = random.Random(1)
    engine = LsmEngine(tmp_path)
    records = {storage_key(*row(n)): noise.randbytes(2_000) for n in range(3_000)}
    flush(engine, records, 1, slice_=100)
    before = size_of(tmp_path)
    flush(engine, dict.fromkeys(list(records)[:2900], b""), 2, slice_=100)
    assert 100 <= engine.count() <= 3_000
    for first in range(0, SLOTS, 1024):
        engine.reclaim(first, first + 1024)
    assert size_of(tmp_path) < before // 10
    assert {key for key, _ in engine.scan(b"", b"\xff", 9_999)} == set(list(records)[2_900:])
    engine.close()


def test_no_call_waits_for_compactions_that_are_far_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """By default, RocksDB stalls from 20 files in level 0 on, and rocksdict holds the interpreter lock meanwhile."""
    monkeypatch.setattr("ringwise.storage.engines.lsm._COMPACTION_BYTES_PER_S", 300_000)
    noise, void = random.Random(1), BucketIncarnation(0, 0)
    records = {storage_key(*row(n)): noise.randbytes(20_000) for n in range(200)}
    with closing(LsmEngine(tmp_path / "engine")) as engine:
        flush(engine, {}, 1)
        flush(engine, records, 1)
        for log_offset in range(2, 42):
            flush(engine, {storage_key(log_offset, void.row_key(b"k")): b"void"}, log_offset)
        assert engine.drop([(void.prefix, BUCKET.prefix)], 0, SLOTS) == 40
        engine.snapshot(tmp_path / "snapshot")
        assert engine._db.property_int_value("rocksdb.num-files-at-level0") > 20, "the compaction has ended"
    with closing(LsmEngine(tmp_path / "snapshot", read_only=True)) as snapshot:
        assert (snapshot.scan(b"", b"\xff", 999), snapshot.log_offset) == (sorted(records.items()), 41)
        assert len(list(tmp_path.glob("snapshot/*.sst"))) == len(snapshot._db.live_files())


@pytest.mark.parametrize("has_links", [True, False])
def test_a_snapshot_is_whole_although_a_compaction_ends_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_links: bool
) -> None:
    link, records = os.link, {storage_key(*row(n)): b"%d" % n for n in range(30)}

    def link_and_compact(source: Path, target: Path) -> None:
        engine.reclaim()
        if not has_links:
            raise OSError(errno.EXDEV, "no links")
        link(source, target)

    with closing(LsmEngine(tmp_path / "engine")) as engine:
        for part in range(3):
            flush(engine, dict(list(records.items())[part::3]), part + 1)
        monkeypatch.setattr(os, "link", link_and_compact)
        engine.snapshot(tmp_path / "snapshot")
    with closing(LsmEngine(tmp_path / "snapshot", read_only=True)) as snapshot:
        assert (snapshot.scan(b"", b"\xff", 999), snapshot.log_offset) == (sorted(records.items()), 3)


def test_a_walk_does_not_fill_the_block_cache(tmp_path: Path) -> None:
    """Walks read all records again and again. The cache is for those that clients read."""
    noise = random.Random(1)
    engine = LsmEngine(tmp_path)
    records = {storage_key(*row(n)): noise.randbytes(2_000) for n in range(3_000)}
    flush(engine, records, 1, slice_=100)
    live = frozenset([BUCKET.prefix])

    def cached() -> int:
        return engine._db.property_int_value("rocksdb.block-cache-usage") or 0

    engine.get_many(list(records)[:10])
    before = cached()
    assert sum(map(len, pages(engine, live, 100))) == 3_000
    assert len(engine.scan(b"", b"\xff", 9_999)) == 3_000
    assert cached() - before < 500_000
    engine.get_many(list(records))
    assert cached() - before > 5_000_000
    engine.close()


def test_a_large_flush_has_several_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.storage.engines.lsm_writers._FILE_BYTES", 2_000)
    engine = LsmEngine(tmp_path)
    records = {storage_key(*row(n)): (b"%d" % n) * 20 for n in range(2_000)}
    flush(engine, records, 9, slice_=100)
    assert len(list(tmp_path.glob("*.sst"))) > 5
    assert list(tmp_path.glob("staging/*")) == []
    assert engine.get_many(list(records)) == list(records.values())
    engine.close()


def test_a_crash_while_rocksdict_writes_its_options_does_no_harm(tmp_path: Path) -> None:
    engine = LsmEngine(tmp_path)
    flush(engine, {b"\x00a": b"1"}, 1)
    engine.close()
    (tmp_path / "rocksdict-config.json").write_bytes(b"")
    (tmp_path / "staging" / "1-0.sst").write_bytes(b"half a flush")
    engine = LsmEngine(tmp_path)
    assert engine.get_many([b"\x00a"]) == [b"1"]
    assert list(tmp_path.glob("staging/*")) == []
    engine.close()


def test_a_directory_of_another_program_is_refused(tmp_path: Path) -> None:
    (tmp_path / "foreign").mkdir()
    (tmp_path / "foreign" / "photo.jpg").write_bytes(b"")
    with pytest.raises(ForeignDirectory, match=r"photo\.jpg"):
        LsmEngine(tmp_path / "foreign")
    (tmp_path / "broken").mkdir()
    (tmp_path / "broken" / "CURRENT").write_bytes(b"MANIFEST-000001\n")
    with pytest.raises(EngineDamaged, match="does not open"):
        LsmEngine(tmp_path / "broken")


def test_a_newer_format_is_refused(tmp_path: Path) -> None:
    engine = LsmEngine(tmp_path)
    engine._db[_META_KEY] = _meta.pack(3, 0, 0)
    engine.close()
    with pytest.raises(UnknownFormat, match="has format 3"):
        LsmEngine(tmp_path)


def test_a_rocksdb_of_another_program_is_refused(tmp_path: Path) -> None:
    engine = LsmEngine(tmp_path)
    engine._db[b"theirs"] = b"1"
    engine.close()
    with pytest.raises(ForeignDirectory, match="another program"):
        LsmEngine(tmp_path)


def test_the_blocks_of_deleted_sstables_leave_the_cache(tmp_path):
    engine, sizes = LsmEngine(tmp_path / "engine"), []
    for log_offset in range(1, 6):
        writer = engine.flush()
        writer.add([(b"\0\0key%06d" % number, b"v" * 100) for number in range(4_000)])
        writer.finish(log_offset, log_offset)
        engine.reclaim()
        sizes.append(engine.cache_bytes)
    engine.close()
    assert sizes[-1] < 2 * sizes[1]


def test_an_engine_that_is_opened_again_has_its_filters_and_its_cache(tmp_path: Path) -> None:
    def keys(first):
        return [storage_key(1, BUCKET.row_key(b"%d" % number)) for number in range(first, first + 2_000)]

    with closing(LsmEngine(tmp_path)) as engine:
        flush(engine, dict.fromkeys(keys(0), b"v" * 1_000), 1, slice_=100)
    with closing(LsmEngine(tmp_path, 3 << 20)) as engine:
        assert engine._db.property_int_value("rocksdb.block-cache-capacity") == 3 << 20
        assert engine.get_many(keys(2_000)[:500]) == [b""] * 500
        assert engine.cache_bytes < 100_000, "blocks of records were read for absent keys"
