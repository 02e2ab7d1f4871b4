"""Bytes that were removed from a commit log, or inserted into it, count as damage. A torn end does not (S3)."""

import random
from itertools import accumulate

import pytest
from tests.storage.fakes import ManualWorker, MemoryDisk

from ringwise.storage.errors import LogDamaged
from ringwise.storage.log.commitlog import CommitLog, cut_at_gap, read_log, segments_of
from ringwise.storage.log.entries import HEADER_BYTES, header, read_entries

SECTOR = 512
FIRST = "commit-0000000001.log"


def written(payloads, segment_bytes=1 << 20, synced=None):
    """Returns the disk of a killed node. A sync follows each of the first `synced` entries."""
    disk, worker = MemoryDisk(), ManualWorker()
    log = CommitLog(disk, worker, 0, lambda _: None, lambda _: None, segment_bytes)
    worker.drain()
    for number, payload in enumerate(payloads):
        log.append([payload])
        if synced is None or number < synced:
            log.sync()
            worker.drain()
    return disk


def replayed(disk, flushed=0, repair=True):
    payloads = []
    read_log(disk, segments_of(disk), flushed, payloads.append, repair=repair)
    return payloads


def assert_reported(disk, payloads, flushed=0):
    """`check` and a start refuse the log and change nothing. After `recover`, it has the writes before the damage."""
    before = {name: bytes(data) for name, data in disk.files.items()}
    for repair in (False, True):
        with pytest.raises(LogDamaged):
            replayed(disk, flushed, repair)
    assert disk.files == before
    cut_at_gap(disk, flushed)
    left = replayed(disk, flushed)
    assert left == payloads[: len(left)]


def random_payloads(rng):
    """Some are larger than all later ones together, and some consist of zeros."""
    sizes = rng.choices((0, 9, 60, 150, 3_000), (1, 5, 5, 5, 1), k=rng.randint(6, 30))
    return [rng.choice((rng.randbytes, rng.randbytes, bytes))(size) + b"%d" % at for at, size in enumerate(sizes)]


def shift(rng, data, last):
    """Removes or inserts bytes before the offset `last`, often at the borders of entries."""
    borders = [entry.file_offset for entry in read_entries(bytes(data), "") if entry.file_offset < last] + [last]
    start = rng.choice((rng.choice(borders[:-1]), rng.randrange(last)))
    end = rng.choice((start + 1, rng.randint(start + 1, last), rng.choice([at for at in borders if at > start])))
    inserted = rng.choice((rng.randbytes(end - start), bytes(end - start), data[start:end]))
    if rng.random() < 0.5:
        del data[start:end]
    else:
        data[start:start] = inserted


def test_a_sector_that_is_cut_out_of_500_writes_is_reported():
    payloads = [b"%0160d" % number for number in range(500)]
    disk = written(payloads)
    del disk.files[FIRST][4096 : 4096 + SECTOR]
    assert_reported(disk, payloads)
    assert replayed(disk) == payloads[:21]


@pytest.mark.parametrize("seed", range(4))
def test_no_shift_loses_a_write_in_silence_while_an_entry_follows_it(seed):
    rng, reported = random.Random(seed), 0
    for _ in range(500):
        payloads = random_payloads(rng)
        disk = written(payloads, rng.choice((400, 2_000, 1 << 20)))
        in_engine = rng.choice((0, 0, rng.randrange(len(payloads))))
        flushed = [0, *accumulate(HEADER_BYTES + len(each) for each in payloads)][in_engine]
        files = [data for _, data in sorted(disk.files.items()) if data]
        ends = [len(data) for data in files]
        ends[-1] -= HEADER_BYTES + len(payloads[-1])
        shift(rng, *rng.choice([(data, end) for data, end in zip(files, ends, strict=True) if end]))
        try:
            assert replayed(disk, flushed, repair=False) == payloads[in_engine:]
        except LogDamaged:
            assert_reported(disk, payloads[in_engine:], flushed)
            reported += 1
        else:
            assert replayed(disk, flushed) == replayed(disk, flushed) == payloads[in_engine:]
    assert reported > 300


@pytest.mark.parametrize("synced", [None, 1])
@pytest.mark.parametrize("seed", range(2))
def test_a_shift_is_reported_before_a_torn_end_and_within_the_last_sync(seed, synced):
    rng = random.Random(seed)
    for _ in range(300):
        payloads = [rng.randbytes(100) for _ in range(12)]
        disk = written(payloads, synced=synced)
        data, entry_bytes = disk.files[FIRST], HEADER_BYTES + 100
        damaged = data[entry_bytes:]
        shift(rng, damaged, len(damaged) - 2 * entry_bytes)
        data[entry_bytes:] = damaged[: -rng.randrange(1, entry_bytes)]
        assert_reported(disk, payloads)


def test_a_cut_within_a_large_entry_is_reported_although_the_rest_of_the_log_would_fit_into_it():
    payloads = [b"first", b"x" * 5_000, b"third", b"fourth", b"torn"]
    disk = written(payloads)
    del disk.files[FIRST][-1]
    del disk.files[FIRST][100:4_000]
    assert_reported(disk, payloads)


@pytest.mark.parametrize("size", [7, HEADER_BYTES + 20])
def test_a_cut_that_is_below_the_offset_of_the_engine_loses_nothing(size):
    payloads = [b"%020d" % number for number in range(8)]
    disk = written(payloads)
    del disk.files[FIRST][HEADER_BYTES + 20 : HEADER_BYTES + 20 + size]
    assert replayed(disk, 4 * (HEADER_BYTES + 20)) == payloads[4:]


@pytest.mark.parametrize("seed", range(4))
def test_a_power_cut_is_no_damage_even_if_a_value_is_the_log_of_another_node(seed):
    """Any unsynced sector may be lost, and the file may end at any of them."""
    rng, torn = random.Random(seed), 0
    foreign = b"".join(header(b"y" * 101, at, at) + b"y" * 101 for at in range(10**6, 10**6 + 1_330, 133))
    for _ in range(500):
        payloads = [rng.choice((each, each, b"key" + foreign + b"rest")) for each in random_payloads(rng)]
        synced = rng.randrange(1, len(payloads))
        disk = written(payloads, synced=synced)
        data, durable = disk.files[FIRST], disk.synced[FIRST]
        sectors = range(durable - durable % SECTOR, len(data), SECTOR)
        for at in rng.sample(sectors, rng.randint(0, min(3, len(sectors)))):
            start, end = max(at, durable), min(at + SECTOR, len(data))
            data[start:end] = bytes(end - start)
        end = max(durable, rng.choice([*sectors, len(data)]))
        if not data[:end].endswith(b"y") or data.startswith(b"y", end):  # The file does not end with a foreign entry.
            del data[end:]
        left = replayed(disk)
        assert len(left) >= synced and left == payloads[: len(left)]
        torn += len(left) < len(payloads)
    assert torn > 300


def test_an_old_entry_that_a_power_cut_shows_behind_the_end_is_cut_off():
    payloads = [b"first", b"second", b"third"]
    disk = written(payloads)
    disk.files[FIRST] += b"rubbish" + disk.files[FIRST][: HEADER_BYTES + len(b"first")]
    assert replayed(disk) == payloads
