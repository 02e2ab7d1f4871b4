"""The identity of a data directory, and when its incarnation goes on (V2, T3)."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

import pytest
from tests.storage.fakes import ManualWorker, MemoryDisk

from ringwise.core.data.merging.dots import DotSource
from ringwise.storage.disk import OsDisk
from ringwise.storage.errors import ForeignDirectory, LogMissing, UnknownFormat
from ringwise.storage.identity import Identity, open_identity
from ringwise.storage.log.commitlog import CommitLog, segments_of

draw = random.Random(1).randbytes


def identity_of(disk: MemoryDisk, name: str = "n1") -> Identity:
    return open_identity(disk, name, draw)


def test_an_empty_directory_gets_an_identity_for_good() -> None:
    disk = MemoryDisk()
    first = identity_of(disk)
    assert (len(first.node), first.name, first.cluster) == (6, "n1", b"")
    first.begin(0, draw)
    first.joined(b"c" * 16, "n1")
    again = identity_of(disk)
    assert (again.node, again.cluster) == (first.node, b"c" * 16)
    assert identity_of(MemoryDisk()).node != first.node


def test_a_directory_without_a_name_keeps_the_one_that_its_cluster_gives_it() -> None:
    disk = MemoryDisk()
    assert identity_of(disk, "").name == ""
    assert identity_of(disk, "n7").name == "", "a name counts when the cluster has accepted it"
    identity_of(disk, "").joined(b"c" * 16, "n2")
    assert identity_of(disk, "").name == identity_of(disk, "n2").name == "n2"
    with pytest.raises(ForeignDirectory, match="belongs to node n2, not to n3"):
        identity_of(disk, "n3")


def test_v2_an_incarnation_goes_on_after_a_clean_stop_only() -> None:
    disk = MemoryDisk()
    run = identity_of(disk)
    assert not run.begin(0, draw)
    incarnation = run.incarnation
    assert (len(incarnation), run.next_epoch) == (4, 1)
    run.stopped(700, run.incarnation, next_epoch=9)

    run = identity_of(disk)
    assert run.begin(700, draw)
    assert (run.incarnation, run.next_epoch) == (incarnation, 9)

    run = identity_of(disk)  # kill -9: no mark
    assert not run.begin(900, draw)
    assert run.incarnation != incarnation
    assert run.next_epoch == 1


def test_v2_a_copy_of_a_cleanly_stopped_directory_goes_on_under_another_incarnation(tmp_path: Path) -> None:
    disk = OsDisk(tmp_path / "n1")
    run = open_identity(disk, "n1", draw)
    run.begin(0, draw)
    run.stopped(700, run.incarnation, next_epoch=9)
    disk.close()
    shutil.copytree(tmp_path / "n1", tmp_path / "copy")  # with times, as cp -a

    disk = OsDisk(tmp_path / "n1")
    original = open_identity(disk, "n1", draw)
    assert original.begin(700, draw) and original.next_epoch == 9
    original.stopped(800, original.incarnation, next_epoch=20)
    disk.close()

    shutil.rmtree(tmp_path / "n1")
    shutil.copytree(tmp_path / "copy", tmp_path / "n1")
    disk = OsDisk(tmp_path / "n1")
    restored = open_identity(disk, "n1", draw)
    assert not restored.begin(700, draw)
    assert restored.incarnation != original.incarnation
    disk.close()


@pytest.mark.found_a_bug  # seed 970038
def test_v2_a_start_goes_on_with_the_incarnation_that_the_node_has_drawn_while_it_ran() -> None:
    disk = MemoryDisk()
    run = identity_of(disk)
    run.begin(0, draw)
    dots = DotSource(run.node, run.incarnation, run.next_epoch)
    used = {dots.single_use_actor() for _ in range(3)}
    dots.renew(b"new!")
    used.add(dots.single_use_actor())
    run.stopped(700, dots.incarnation, dots.next_epoch)

    run = identity_of(disk)
    assert run.begin(700, draw)
    assert DotSource(run.node, run.incarnation, run.next_epoch).next_actor not in used


def test_v2_an_interrupted_stop_is_not_clean() -> None:
    disk = MemoryDisk()
    run = identity_of(disk)
    run.begin(0, draw)
    run.stopped(700, run.incarnation, next_epoch=9)
    disk.remove("original")
    assert not identity_of(disk).begin(700, draw)


def test_v2_a_log_that_does_not_end_where_the_mark_says_is_not_complete() -> None:
    disk = MemoryDisk()
    run = identity_of(disk)
    run.begin(0, draw)
    incarnation = run.incarnation
    run.stopped(700, run.incarnation, next_epoch=9)
    with pytest.raises(LogMissing, match="ends at position 699; at the last stop that was 700"):
        identity_of(disk).begin(699, draw)
    run = identity_of(disk)
    assert not run.begin(701, draw)
    assert run.incarnation != incarnation


@pytest.mark.parametrize("cleanly", [True, False])
def test_a_log_that_was_deleted_is_told_from_one_that_is_empty(cleanly: bool) -> None:
    disk, worker = MemoryDisk(), ManualWorker()
    for life in range(4):  # a node without writes can start again and again
        run = identity_of(disk)
        run.check_log()
        log = CommitLog(disk, worker, 0, lambda _: None, lambda _: None, 1_000)
        worker.drain()
        run.begin(log.offset, draw)
        if life == 3:
            log.append([b"a write"])
        if cleanly:
            run.stopped(log.close(), run.incarnation, next_epoch=1)
    for name in segments_of(disk):
        disk.remove(name)
    with pytest.raises(LogMissing, match=r"commit-\*\.log.* is missing"):
        identity_of(disk).check_log()


def test_v2_a_start_removes_the_mark_of_the_clean_stop() -> None:
    disk = MemoryDisk()
    run = identity_of(disk)
    run.begin(0, draw)
    run.stopped(700, run.incarnation, next_epoch=9)
    identity_of(disk).begin(700, draw)
    assert not identity_of(disk).begin(700, draw), "the run before has crashed at once"


def test_another_name_program_or_format_is_refused() -> None:
    disk = MemoryDisk()
    identity_of(disk)
    with pytest.raises(ForeignDirectory, match="belongs to node n1, not to n2"):
        identity_of(disk, "n2")
    disk.replace("identity", b'{"format": 1, "more": true}')
    with pytest.raises(
        UnknownFormat,
        match=r"has format 1.* start it with the version that wrote it.* Keep",
    ):
        identity_of(disk)
    disk.replace("identity", b'{"format": 3, "more": true}')
    with pytest.raises(UnknownFormat, match="has format 3"):
        identity_of(disk)
    disk.replace("identity", b"PNG")
    with pytest.raises(ForeignDirectory, match="not from Ringwise"):
        identity_of(disk)
    disk.remove("identity")
    disk.replace("holiday.jpg", b"PNG")
    with pytest.raises(ForeignDirectory, match=r"holds holiday\.jpg"):
        identity_of(disk)


@pytest.mark.parametrize("idle_starts", [0, 1, 3])
def test_the_newest_segment_with_writes_is_missed_after_a_crash(idle_starts: int) -> None:
    disk = MemoryDisk()

    def start() -> CommitLog:
        run, worker = identity_of(disk), ManualWorker()
        run.check_log()
        log = CommitLog(disk, worker, 0, lambda _: None, lambda _: None, 1_000)
        worker.drain()
        run.begin(log.offset, draw)
        return log

    start().append([b"one"])
    start().append([b"two"])
    for _ in range(idle_starts):
        start()
    disk.remove(max(name for name in segments_of(disk) if disk.files[name]))
    with pytest.raises(LogMissing):
        start()


def test_the_identity_of_an_earlier_version_has_no_checksum() -> None:
    disk = MemoryDisk()
    disk.replace("identity", b'{"format": 2, "node": "010203040506", "name": "n1", "clean": 7}')
    assert identity_of(disk).node == bytes(range(1, 7))
