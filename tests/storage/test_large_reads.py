"""Reads of many large records from the disk hold only a few of them in memory (B4)."""

import tracemalloc
from contextlib import closing

import pytest

from ringwise.core.data.keys import BucketIncarnation, first_incarnation, storage_key
from ringwise.core.data.record import with_checksum
from ringwise.storage.engine import read_each
from ringwise.storage.engines.engines import Engines
from ringwise.storage.integrity.verification import Verification

MEBIBYTE = 1 << 20


def peak_of(work):
    tracemalloc.start()
    try:
        return work(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("large_in", ["lsm", "btree"])
def test_large_records_behind_small_ones_are_read_a_few_at_a_time(tmp_path, large_in):
    small, large = with_checksum(b"\1"), with_checksum(b"\1" * 4 * MEBIBYTE)
    rows = {
        storage_key(slot, BucketIncarnation(0, first_incarnation(name)).row_key(b"k")): (
            large if slot >= 64 and name == large_in else small
        )
        for slot in range(96)
        for name in ("lsm", "btree")
    }
    with closing(Engines(tmp_path)) as engine:
        writer = engine.flush()
        writer.add(list(rows.items()))
        writer.finish(1, 1)
    with closing(Engines(tmp_path, MEBIBYTE)) as engine:
        keys = sorted(rows, key=lambda key: len(rows[key]))
        sizes, peak = peak_of(lambda: list(map(len, read_each(engine, keys))))
        assert sizes == [len(rows[key]) for key in keys] and peak < 60 * MEBIBYTE
        scanned, peak = peak_of(lambda: [row[0] for page in Verification(engine).pages() for row in page])
        assert scanned == list(rows) and peak < 60 * MEBIBYTE
