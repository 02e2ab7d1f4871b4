"""A start flushes a long log one segment at a time (S12)."""

import random
from contextlib import closing
from functools import partial

import pytest
from tests.storage.fakes import ManualWorker, chunk, record, row

from ringwise.core.data.keys import storage_key
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines.engines import Engines
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.errors import FlushFailed, LogDamaged
from ringwise.storage.log.commitlog import check_segments, segments_of
from ringwise.storage.long_log import shorten_log
from ringwise.storage.store import Store, StoreConfig

KEYS = 30


@pytest.fixture
def disk(tmp_path, monkeypatch):
    """It reports next to no free space."""
    monkeypatch.setattr(OsDisk, "free_bytes", lambda _: 1_000)
    with closing(OsDisk(tmp_path)) as disk:
        yield disk


def write_segments(disk):
    """Writes, overwrites and removes keys in four segments. Returns their last records."""
    worker, rng, records = ManualWorker(), random.Random(1), dict.fromkeys(range(KEYS), b"")
    with closing(Store(disk, Engines(disk.path), worker, StoreConfig())) as store:
        for _ in range(4):
            worker.drain()
            store.end_segment()
            for number in rng.choices(range(KEYS), k=KEYS):
                old = records[number]
                records[number] = new = b"" if old and rng.random() < 0.3 else record(rng.randbytes(50), old)
                store.put(*row(number), old[:8], new)
                store.append([chunk((*row(number), old, new))])
        worker.drain()
    return records


def after_a_start(disk):
    """Returns the records, and the number of those that came from the log."""
    check_segments(disk)
    engine = Engines(disk.path)
    with closing(Store(disk, engine, ManualWorker())) as store:
        stored = engine.get_many([storage_key(*row(number)) for number in range(KEYS)])
        records = [
            store.tables[slot].get(row_key, stored[at]) for at, (slot, row_key) in enumerate(map(row, range(KEYS)))
        ]
        return dict(enumerate(records)), store.replayed


def shorten(disk):
    shorten_log(disk, partial(Engines, disk.path), writes_pages=True)


def test_only_the_last_segment_stays(disk):
    records = write_segments(disk)
    shorten(disk)
    assert len(segments_of(disk)) == 2
    assert after_a_start(disk) == (records, KEYS)


def test_a_log_that_fits_stays_as_it_is(disk, monkeypatch):
    records = write_segments(disk)
    monkeypatch.setattr(OsDisk, "free_bytes", lambda _: 1_000_000)
    shorten(disk)
    assert after_a_start(disk) == (records, 4 * KEYS)


@pytest.mark.parametrize(
    ("owner", "step", "error", "left"), [(LsmEngine, "ingest", FlushFailed, 4), (OsDisk, "remove", OSError, 3)]
)
def test_a_step_that_fails_loses_nothing_and_the_next_start_goes_on(disk, monkeypatch, owner, step, error, left):
    def fail(*_):
        raise OSError("the disk is broken")

    records = write_segments(disk)
    with monkeypatch.context() as patch, pytest.raises(error, match="broken"):
        patch.setattr(owner, step, fail)
        patch.setattr(LsmEngine, "write", fail)
        shorten(disk)
    assert after_a_start(disk) == (records, left * KEYS)
    shorten(disk)
    assert after_a_start(disk)[0] == records


def test_a_damaged_log_is_refused_before_any_segment_goes(disk):
    write_segments(disk)
    names = segments_of(disk)
    disk.truncate(names[1], 100)
    with pytest.raises(LogDamaged):
        shorten(disk)
    assert segments_of(disk) == names
