"""B4: iterators and flushes of RocksDB wait for the disk only without the interpreter lock."""

from __future__ import annotations

import ctypes
import multiprocessing
import random
from bisect import bisect_right
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from itertools import pairwise

import pytest
from rocksdict import Cache, DBCompressionType, SstFileWriter
from tests.storage import slow_disk
from tests.storage.fakes import BUCKET, row
from tests.storage.flushing import flush

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import POSITION_BITS, storage_key
from ringwise.storage.engines import lsm_iterator
from ringwise.storage.engines.lsm import LsmEngine, _options
from ringwise.storage.engines.sstable import read_blocks

KEYS = sorted(storage_key(*row(number)) for number in range(6_000))


def fill(engine):
    """Makes a last level and two files above it. Returns the records."""
    chance = random.Random(1)
    records = {key: chance.randbytes(400) for key in KEYS}
    flush(engine, records, 1, slice_=500)
    engine.reclaim()
    removed = dict.fromkeys(KEYS[1_000:3_000], b"")
    changed = {key: chance.randbytes(chance.choice([9, 900, 9_000])) for key in chance.sample(KEYS[500:], 500)}
    for log_offset, changes in enumerate([changed, removed], 2):
        flush(engine, changes, log_offset, slice_=500)
    return [pair for pair in (records | changed | removed).items() if pair[1]]


@pytest.mark.parametrize("size_bytes", [0, 512 * 1024])
def test_stretches_of_any_size_have_each_record_once(tmp_path, monkeypatch, size_bytes):
    monkeypatch.setattr(lsm_iterator, "FIRST_BYTES", size_bytes)
    with closing(LsmEngine(tmp_path)) as engine:
        records = fill(engine)
        assert engine.scan(b"", b"\xfe", len(KEYS)) == records
        for start, end in [(0, 1), (990, 3_010), (1_500, 2_500), (4_000, 4_000), (5_900, 5_999)]:
            expected = [pair for pair in records if KEYS[start] <= pair[0] < KEYS[end]]
            assert engine.scan(KEYS[start], KEYS[end], len(KEYS)) == expected


def table(path, compression):
    options = _options(Cache(1 << 20))
    options.set_compression_type(getattr(DBCompressionType, compression)())
    writer = SstFileWriter(options)
    writer.open(str(path))
    for key in KEYS:
        writer[key + bytes(40)] = bytes(1_000)
    writer.finish()
    return str(path)


def stretches(path, size_bytes):
    ends = [b""]
    while (upto := read_blocks(path, ends[-1], size_bytes)) is not None:
        assert upto > ends[-1]
        ends.append(upto)
    return ends


@pytest.mark.parametrize("compression", ["none", "lz4", "zstd"])
def test_the_index_names_each_block_with_any_compression(tmp_path, compression):
    ends = stretches(table(tmp_path / "table", compression), 0)
    passed = [bisect_right(KEYS, end) for end in ends]
    assert passed[-1] == len(KEYS)
    assert {after - before for before, after in pairwise(passed)} <= {4, 8}  # a block has four records


def test_a_damaged_or_missing_file_only_ends_the_reading_ahead(tmp_path):
    table(tmp_path / "whole", "lz4")
    whole, chance = (tmp_path / "whole").read_bytes(), random.Random(1)
    intact, changed = stretches(str(tmp_path / "whole"), 1 << 20), 0
    for number in range(60):
        damaged, path = bytearray(whole), tmp_path / str(number)
        for _ in range(8):
            damaged[-chance.randrange(1, chance.choice([60, 2_000, 30_000]))] = chance.randrange(256)
        path.write_bytes(damaged[: chance.choice([None, None, None, 10, -10])])
        changed += stretches(str(path), 1 << 20) != intact
        path.unlink()
    assert changed and read_blocks(str(tmp_path / "missing"), b"", 0) is None


def cold_reads(path):
    """In a process with the slow disk. By kind of work: its reads from the disk, and those with the interpreter lock."""
    disk, counts = ctypes.CDLL(None), {}
    with closing(LsmEngine(path)) as engine:
        fill(engine)
    sparse = bytes(slot % 500 == 0 for slot in range(ALL_SLOTS))
    for name, work in {
        "get": lambda: engine.get_many(KEYS[::100]),
        "scan": lambda: engine.scan(KEYS[10], b"\xfe", len(KEYS)),
        "summaries": lambda: engine.summaries(b"\xfe", b"\xff", 1),
        "walk": lambda: engine.rows({BUCKET.prefix}, 0, ALL_SLOTS << POSITION_BITS, len(KEYS)),
        "jumps": lambda: engine.rows({BUCKET.prefix}, 0, ALL_SLOTS << POSITION_BITS, len(KEYS), sparse),
        "drop": lambda: engine.drop([(b"\x7f" * 6, b"\x80" * 6)], 0, ALL_SLOTS),
        "flush": lambda: flush(engine, dict.fromkeys(KEYS[4_000:], b"new" * 100), 4, slice_=500),
    }.items():
        with closing(LsmEngine(path, cache_bytes=1 << 16)) as engine:
            disk.slow_disk_forget()
            work()
            counts[name] = [ctypes.c_int.in_dll(disk, f"slow_disk_{kind}").value for kind in ("reads", "locked_reads")]
    return counts


def reads_after_a_flush(path):
    """In a process with the slow disk."""
    disk, chance = ctypes.CDLL(None), random.Random(1)
    reads = ctypes.c_int.in_dll(disk, "slow_disk_reads")
    with closing(LsmEngine(path, cache_bytes=1 << 16)) as engine:
        disk.slow_disk_forget()
        flush(engine, {key: chance.randbytes(400) for key in KEYS}, 1, slice_=500)
        before = reads.value
        assert all(engine.get_many(KEYS[::10]))
        return reads.value - before


@slow_disk.needs_compiler
def test_no_work_reads_from_the_disk_with_the_interpreter_lock(tmp_path, monkeypatch):
    monkeypatch.setenv("LD_PRELOAD", str(slow_disk.build(tmp_path)))
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        counts = process.submit(cold_reads, tmp_path / "engine").result()
    assert all(reads and not locked for reads, locked in counts.values()), counts


@slow_disk.needs_compiler
def test_flushed_records_are_read_from_the_page_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("LD_PRELOAD", str(slow_disk.build(tmp_path)))
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        assert process.submit(reads_after_a_flush, tmp_path / "engine").result() == 0
