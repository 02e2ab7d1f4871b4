"""The commit log survives crashes, lost ends and damage (S2, S3)."""

from __future__ import annotations

import copy

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.storage.fakes import ManualWorker, MemoryDisk, MemoryFile

from ringwise.storage.errors import LogDamaged, UnknownFormat, WritingEnded
from ringwise.storage.log.commitlog import CommitLog
from ringwise.storage.log.entries import HEADER_BYTES, header, read_entries

SEGMENT = 200


def open_log(disk: MemoryDisk, flushed: int = 0) -> tuple[CommitLog, ManualWorker, list[bytes]]:
    replayed: list[bytes] = []
    worker = ManualWorker()
    log = CommitLog(disk, worker, flushed, replayed.append, lambda _: None, SEGMENT)
    return log, worker, replayed


def test_appended_chunks_are_replayed_in_order() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    payloads = [b"%d" % n * n for n in range(40)]
    for at in range(0, len(payloads), 2):
        log.append(payloads[at : at + 2])
        worker.drain()
    assert len([name for name in disk.names() if disk.files[name]]) > 3
    again, _, replayed = open_log(disk)
    assert replayed == payloads
    assert again.offset == log.offset


def test_an_append_is_one_write() -> None:
    disk = MemoryDisk()
    log, _, _ = open_log(disk)
    appends: list[int] = []
    log._file.append = lambda parts: appends.append(len(parts))  # type: ignore[method-assign]
    log.append([b"a", b"b", b"c"])
    assert appends == [6]


def test_a_restart_replays_only_what_the_engine_lacks() -> None:
    disk = MemoryDisk()
    log, _, _ = open_log(disk)
    first = log.append([b"first"])
    log.append([b"second"])
    again, _, replayed = open_log(disk, flushed=first)
    assert replayed == [b"second"]
    third = again.append([b"third"])
    assert third > log.offset
    _, _, replayed = open_log(disk, flushed=first)
    assert replayed == [b"second", b"third"]


def test_a_lost_log_continues_at_the_offset_of_the_engine() -> None:
    """In sync mode `off`, a flush may be durable before the log below it. Then the power fails."""
    disk = MemoryDisk()
    log, _, _ = open_log(disk)
    log.append([b"a"])
    flushed = log.append([b"b"])
    disk.lose_power(dict.fromkeys(disk.files, 0))
    again, worker, replayed = open_log(disk, flushed)
    assert (replayed, again.offset) == ([], flushed)
    again.append([b"c"])
    worker.drain()
    third, _, replayed = open_log(disk, flushed)
    assert replayed == [b"c"]
    assert third.offset == again.offset


@given(st.data())
def test_after_a_power_failure_the_log_has_all_synced_writes(data: st.DataObject) -> None:
    """Each file keeps any part of its unsynced bytes, over several starts. The model is a list of payloads."""
    disk = MemoryDisk()
    expected: list[bytes] = []
    ends: list[int] = [0]
    flushed = 0
    for _life in range(data.draw(st.integers(1, 4))):
        log, worker, replayed = open_log(disk, flushed)
        assert replayed == [p for p, end in zip(expected, ends[1:], strict=True) if end > flushed]
        durable = log.synced
        for step in data.draw(st.lists(st.sampled_from("aaaassrdc"), max_size=25)):
            if step == "a":
                payloads = data.draw(st.lists(st.binary(max_size=90), min_size=1, max_size=3))
                for payload in payloads:
                    expected.append(payload)
                    ends.append(ends[-1] + HEADER_BYTES + len(payload))
                assert log.append(payloads) == ends[-1]
            elif step == "s":
                log.sync()
            elif step == "r" and worker.jobs:
                worker.run(data.draw(st.integers(0, len(worker.jobs) - 1)))
            elif step == "d" and worker.results:
                worker.deliver(data.draw(st.integers(0, len(worker.results) - 1)))
            elif step == "c":
                flushed = data.draw(st.sampled_from([end for end in ends if flushed <= end <= log.synced] or [flushed]))
                log.cut(flushed)
            assert durable <= log.synced <= log.offset
            durable = log.synced
        unsynced = {name: data.draw(st.integers(0, size), label=name) for name, size in disk.unsynced().items()}
        disk.lose_power(unsynced)
        log, _, replayed = open_log(disk, flushed)
        assert log.offset >= durable
        kept_ends = [end for end in ends if end <= log.offset]
        assert kept_ends[-1] == log.offset
        assert replayed == [p for p, end in zip(expected, ends[1:], strict=True) if flushed < end <= log.offset]
        del ends[len(kept_ends) :], expected[len(kept_ends) - 1 :]


@given(st.binary(max_size=300), st.data())
def test_garbage_behind_the_end_is_cut(garbage: bytes, data: st.DataObject) -> None:
    disk = MemoryDisk()
    log, _, _ = open_log(disk)
    log.append([b"kept"])
    last = header(b"torn off", log.offset, 0) + b"torn off"
    name = disk.names()[0]
    disk.files[name] += last[: data.draw(st.integers(0, len(last) - 1))] + garbage
    written = len(disk.files[name])
    again, _, replayed = open_log(disk)
    assert replayed == [b"kept"]
    assert again.recovery.torn_bytes == written - log.offset
    assert len(disk.files[name]) == log.offset


@pytest.mark.parametrize("offset", [0, 5, 12, 20, HEADER_BYTES, HEADER_BYTES + 3])
def test_damage_with_synced_writes_behind_it_stops_the_start(offset: int) -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    first = log.append([b"first"])
    log.append([b"second"])
    log.sync()
    worker.drain()
    log.append([b"third"])
    name = disk.names()[0]
    disk.files[name][first + offset] ^= 0x40
    before = {name: bytes(data) for name, data in disk.files.items()}
    with pytest.raises(LogDamaged, match=f"{name} is damaged at offset {first}"):
        open_log(disk)
    assert before == disk.files, "a failed start changes nothing"


def test_damage_in_an_older_segment_stops_the_start() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    for number in range(20):
        log.append([b"%d" % number * 40])
        worker.drain()
    disk.files[disk.names()[1]][50] ^= 1
    with pytest.raises(LogDamaged, match=disk.names()[1]):
        open_log(disk)


def test_a_missing_segment_stops_the_start() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    for number in range(20):
        log.append([b"%d" % number * 40])
        worker.drain()
    disk.remove(disk.names()[1])
    with pytest.raises(LogDamaged):
        open_log(disk)


def test_damage_below_the_offset_of_the_engine_is_ignored() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    flushed = log.append([b"first"])
    log.append([b"second"])
    log.sync()
    worker.drain()
    log.append([b"third"])
    disk.files[disk.names()[0]][3] ^= 1
    assert open_log(disk, flushed)[2] == [b"second", b"third"]


def test_a_payload_that_looks_like_an_entry_is_not_one() -> None:
    inner = header(b"inner", 0, 0) + b"inner"
    data = header(inner, 0, 0) + inner
    assert [entry.payload for entry in read_entries(data, "x")] == [inner]


def test_a_newer_format_is_refused() -> None:
    disk = MemoryDisk()
    disk.open_append("commit-0000000001.log").append([b"RWL2" + bytes(60)])
    with pytest.raises(UnknownFormat, match=r"commit-0000000001\.log has format 2, written by a newer version"):
        open_log(disk)


@pytest.mark.parametrize("written", [0, 7, HEADER_BYTES + 5 + 7])
def test_a_full_disk_stops_writing_until_there_is_room_and_nothing_is_missing_then(written: int) -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    log.append([b"first"])
    disk.fail_append_after = written
    with pytest.raises(WritingEnded, match="no space left"):
        log.append([b"whole", b"in part"])
    with pytest.raises(WritingEnded, match="no space left"):
        log.append([b"meanwhile"])
    assert not log.resume(), "there is no room yet"
    assert open_log(copy.deepcopy(disk))[2] == [b"first"]
    disk.fail_append_after = None
    assert log.resume()
    log.append([b"after"])
    log.sync()
    worker.drain()
    assert log.synced == log.offset
    assert open_log(disk)[2] == [b"first", b"whole", b"in part", b"meanwhile", b"after"]


def test_a_segment_that_cannot_be_made_is_made_later() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    worker.drain()

    def full(name: str) -> MemoryFile:
        raise OSError(24, "too many open files", name)

    open_append, disk.open_append = disk.open_append, full  # type: ignore[method-assign]
    for _ in range(4):
        log.append([bytes(SEGMENT)])
        worker.drain()
    disk.open_append = open_append  # type: ignore[method-assign]
    assert log.failed is None and len(disk.files) == 2
    for _ in range(2):
        log.append([bytes(SEGMENT)])
        worker.drain()
    assert len(disk.files) == 4
    assert len(open_log(disk)[2]) == 6


def test_a_failed_append_ends_writing_for_good() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    log.append([b"kept"])
    disk.fail_append_after, disk.error = 7, 5
    with pytest.raises(WritingEnded, match="input/output error"):
        log.append([b"lost"])
    disk.fail_append_after = None
    with pytest.raises(WritingEnded):
        log.append([b"lost too"])
    assert not log.resume()
    log.sync()
    worker.drain()
    assert log.synced == 0
    with pytest.raises(WritingEnded):
        log.close()
    assert open_log(disk)[2] == [b"kept"]


def test_a_failed_sync_ends_writing_and_is_not_tried_again() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    log.append([b"a"])
    disk.fail_sync = True
    log.sync()
    worker.drain()
    disk.fail_sync = False
    log.sync()
    worker.drain()
    assert isinstance(log.failed, OSError)
    assert (log.synced, disk.syncs) == (0, 0)
    with pytest.raises(WritingEnded):
        log.append([b"b"])


def test_a_sync_covers_the_writes_before_its_beginning() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    first = log.append([b"a"])
    log.sync()
    second = log.append([b"b"])
    log.sync()  # one at a time
    worker.drain()
    assert (log.synced, disk.syncs) == (first, 1)
    log.sync()
    worker.drain()
    assert (log.synced, disk.syncs) == (second, 2)


def test_a_full_segment_is_synced_in_every_mode() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    worker.drain()
    end = log.append([bytes(SEGMENT)])
    assert log.synced == 0
    log.append([b"in the next"])
    assert [bool(disk.files[name]) for name in disk.names()] == [True, True]
    worker.drain()
    assert log.synced == end


def test_whole_segments_below_the_flushed_offset_are_removed() -> None:
    disk = MemoryDisk()
    log, worker, _ = open_log(disk)
    worker.drain()
    ends = []
    for number in range(8):
        ends.append(log.append([b"%d" % number * SEGMENT]))
        worker.drain()
    log.cut(ends[2] + 1)
    worker.drain()
    assert disk.names()[0] == "commit-0000000004.log"
    assert len(open_log(disk, ends[3])[2]) == 4


@pytest.mark.parametrize(("offset", "synced"), [(0, 0), (HEADER_BYTES + 3, 0), (9_000, 9_000)])
def test_an_entry_in_the_value_of_a_torn_write_is_ignored(offset: int, synced: int) -> None:
    disk = MemoryDisk()
    log, _, _ = open_log(disk)
    end = log.append([b"one"])
    log.append([header(b"forged", offset, synced) + b"forged, and more"])
    del disk.files["commit-0000000001.log"][-1]
    log, _, replayed = open_log(disk)
    assert replayed == [b"one"] and log.offset == end
