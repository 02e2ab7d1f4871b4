"""Each fault of docs/operate/disk-faults.md, with real nodes on real file systems.

n3 has the faults, and a bucket of each engine on its disk. It begins each test with a copy of its directory after a `kill -9`.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import os
import random
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.cluster.conftest import PATIENCE_S, RINGWISE, until
from tests.cluster.file_systems import MEBIBYTE, FileSystem, file_system
from tests.cluster.served import Machine

from ringwise.core.cluster.lineage import DiskMark, Lineage
from ringwise.runtime.kernel_sync import KernelSync
from ringwise.storage.disk import SLOW_SYNC_S, OsDisk
from ringwise.storage.disk_mark_file import DiskMarkFile
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.errors import FlushFailed

ENGINES = ("lsm", "btree")
FILES = {"lsm": "engine/*.sst", "btree": "btree/data.mdb"}
VALUES = {f"key:{number}": random.Random(number).randbytes(20_000) for number in range(40)}
LARGE = random.Random(0).randbytes(500_000)[::-1]
LATER_COUNTERS = itertools.count(1_000_000, 1_000_000)
FORCED_SET = "#!lua flags=allow-oom\nreturn redis.call('set', KEYS[1], ARGV[1])"
WITHOUT_PRIVILEGES = "setpriv", "--bounding-set=-all", "--inh-caps=-all"
REPLACE = "'ringwise replace n3'"

long = pytest.mark.long


def first_and_long(first: str, *others: str) -> list[object]:
    return [first, *(pytest.param(each, marks=long) for each in others)]


class Node(Machine):
    def __init__(self, directory: Path, name: str, *options: str) -> None:
        super().__init__(directory, name, "--name", name, "--memtable-mb", "1", "--sync", "batch", *options)

    def start(self, members: int = 3, prefix=()) -> None:
        super().start(prefix=prefix)
        if members:
            until(lambda: self.info()["members_up"] == members, "all members to be up")
            until(lambda: not self.refusal_of("RW.AT", "all", "GET", "nothing"), "links to all members")

    def ask(self, *command: str | bytes, bucket: str = "0") -> Any:
        with redis.Redis(port=self.port, socket_timeout=PATIENCE_S, retry=Retry(NoBackoff(), 0)) as client:
            execute: Callable[..., Any] = client.execute_command
            execute("SELECT", bucket)
            return execute(*command)

    def refusal_of(self, *command: str | bytes, bucket: str = "0") -> str:
        """The error; empty if there is none."""
        try:
            self.ask(*command, bucket=bucket)
        except redis.ResponseError as error:
            return str(error)
        return ""

    def write(self, key: str, value: bytes, bucket: str, level: str = "all") -> None:
        until(lambda: not self.refusal_of("RW.AT", level, "SET", key, value, bucket=bucket), f"a write of {key}")

    def info(self) -> Any:
        return self.ask("INFO", "ringwise")

    def has(self, condition: str) -> bool:
        return f"condition_{condition}" in self.info()

    def has_ended(self, job: bytes) -> bool:
        return not self.ask("RW.JOB", job)[b"running"]

    def force(self, key: str, bucket: str = "0") -> str:
        """Writes a large value even into the reserve of the disk. Returns the error, if there is one."""
        return self.refusal_of("EVAL", FORCED_SET, "1", key, LARGE, bucket=bucket)

    def write_until(self, condition: str, bucket: str = "lsm") -> str:
        """Returns the text of the condition."""

        def write() -> bool:
            self.force(f"large:{random.random()}", bucket)
            return self.has(condition)

        until(write, condition)
        return str(self.info()[f"condition_{condition}"])

    def check_values(self, *buckets: str) -> None:
        """At the level `one`, the node answers from its own copies."""
        for bucket in buckets or ENGINES:
            until(lambda: not self.refusal_of("RW.AT", "one", "MGET", *VALUES, bucket=bucket), "a read")  # noqa: B023
            values = self.ask("RW.AT", "one", "MGET", *VALUES, bucket=bucket)
            assert not [key for key, value in zip(VALUES, values, strict=True) if value != VALUES[key]]

    def wait_for_reserve(self) -> None:
        reserve = self.data / "reserve.tmp"
        until(lambda: reserve.exists() and reserve.stat().st_size == 8 * MEBIBYTE, "the reserve")

    def last_segment(self) -> Path:
        return max(file for file in self.data.glob("commit-*.log") if file.stat().st_size)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    directory = tmp_path_factory.mktemp("nodes")
    n1 = Node(directory, "n1", "--expect", "3")
    n2, n3 = (Node(directory, name, "--join", f"127.0.0.1:{n1.port + 2000}") for name in ("n2", "n3"))
    with ExitStack() as stack:
        for node in (n1, n2, n3):
            stack.callback(node.kill)
            node.start(0)
        n3.write("first", b"forms the cluster", "0")
        for engine in ENGINES:
            n3.ask("RW.BUCKET", "CREATE", engine, "ENGINE", engine)
            for key, value in VALUES.items():
                n3.write(key, value, engine)
        for number in range(12):  # more than two memtables can take, so the values are flushed
            n3.write(f"large:{number}", LARGE, "0")
        assert n3.end(signal.SIGTERM) == 0
        n3.start()
        for engine in ENGINES * 2:
            n3.write("last", b"only in the log", engine)
        n3.kill()
        (n3.data / "reserve.tmp").unlink(missing_ok=True)
        yield [n1, n2, n3]


@pytest.fixture
def n1(nodes: list[Node]) -> Node:
    return nodes[0]


@pytest.fixture
def n3(nodes: list[Node], tmp_path: Path) -> Iterator[Node]:
    node = nodes[2]
    node.data = shutil.copytree(node.log.with_name("n3"), tmp_path / "n3")
    with closing(OsDisk(node.data)) as copy:  # The peers would refuse it for lack of the marks of earlier tests (T9).
        marks, counter = DiskMarkFile(copy), next(LATER_COUNTERS)
        marks.save(Lineage((DiskMark(b"later", counter),), counter, marks.lineage.known))
    yield node
    node.kill()
    print(node.log.read_text())
    shutil.rmtree(tmp_path / "n3")


@pytest.fixture
def disk(n3: Node, tmp_path: Path) -> Iterator[FileSystem]:
    """n3's directory is on it."""
    with file_system(tmp_path) as disk:
        disk.format()
        n3.data = shutil.copytree(n3.data, disk.path / "n3")
        disk.sync()
        yield disk
        n3.kill()


def flip_bit(file: Path, at: int, bit: int = 1) -> None:
    with file.open("r+b") as stream:
        os.pwrite(stream.fileno(), bytes([os.pread(stream.fileno(), 1, at)[0] ^ bit]), at)


def flush(engine: LsmEngine) -> FlushFailed | None:
    writer, log_offset = engine.flush(), engine.log_offset + 1
    writer.add([(bytes([0, slot, log_offset]) + bytes(16), LARGE) for slot in (1, 2)])
    try:
        writer.finish(log_offset, 0)
    except FlushFailed as error:
        writer.abort()
        return error
    return None


def flush_and_wait(engine: LsmEngine, times: int) -> None:
    """A compaction that ends later would free room on a disk that was filled."""
    assert not any(flush(engine) for _ in range(times))
    busy = "rocksdb.compaction-pending", "rocksdb.num-running-compactions"
    until(lambda: not any(map(engine._number, busy)), "the end of the compactions")


def check_contained(n1: Node, n3: Node, reason: str) -> None:
    """n3 refuses writes and says why. The cluster takes them."""
    assert reason in n3.write_until("log_failed")
    for engine in ENGINES:
        assert reason in n3.refusal_of("SET", "refused", "v", bucket=engine)
        n1.write("meanwhile", reason.encode(), engine, "quorum")


def check_mended(n3: Node) -> None:
    n3.check_values()
    for engine in ENGINES:
        assert n3.ask("RW.AT", "one", "GET", "last", bucket=engine) == b"only in the log"
        n3.write("afterwards", b"v", engine)


# -- the disk


def test_a_full_disk(n1: Node, n3: Node, disk: FileSystem) -> None:
    n3.start()
    n3.wait_for_reserve()
    filler = disk.fill()
    check_contained(n1, n3, "No space left")
    n3.check_values()
    status = subprocess.run([RINGWISE, "status", "--port", str(n3.port)], capture_output=True, text=True, check=False)
    assert "free at least 64 MiB" in status.stdout, status
    filler.unlink()
    check_mended(n3)
    until(lambda: not n3.has("log_failed") and not n3.has("flush_failed"), "the conditions to end")


@long
def test_a_start_on_a_full_disk(n3: Node, disk: FileSystem) -> None:
    filler = disk.fill()
    line = n3.refusal()
    assert "No space left" in line and "free some space" in line and REPLACE not in line
    filler.unlink()
    n3.start()
    check_mended(n3)


@pytest.fixture
def alone(disk: FileSystem, tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path, "alone", "--memtable-mb", "16")
    node.data = disk.path / "alone"
    try:
        node.start(1)
        node.wait_for_reserve()
        yield node
    finally:
        node.kill()
        print(node.log.read_text())


@pytest.mark.parametrize("engine", ENGINES)
@long
def test_a_flush_that_finds_no_room(alone: Node, disk: FileSystem, engine: str) -> None:
    alone.ask("RW.BUCKET", "CREATE", engine, "ENGINE", engine)
    for key, value in VALUES.items():
        alone.write(key, value, engine)
    (alone.data / "reserve.tmp").unlink()  # if the log fails first, this would make room for the flush

    def flush_fails() -> bool:
        disk.fill(leave_bytes=3 * len(LARGE) // 2)  # The log takes more than half of it.
        alone.force("large", engine)
        alone.refusal_of("SAVE")
        return alone.has("flush_failed")

    until(flush_fails, "a flush to fail")  # An early one may free the log while the disk fills.
    assert "No space left" in str(alone.info()["condition_flush_failed"])
    alone.check_values(engine)
    (disk.path / "filler").unlink()
    until(lambda: not alone.has("flush_failed") and not alone.has("log_failed"), "the conditions to end")
    alone.kill()
    alone.start(1)
    alone.check_values(engine)


@long
def test_flushall_makes_room_on_a_disk_that_the_node_has_filled(alone: Node, disk: FileSystem) -> None:
    for number in range(200):
        if alone.force(f"key:{number}") and alone.has("log_failed"):  # a compaction may fill it, too
            break
    else:
        disk.fill(leave_bytes=4 * MEBIBYTE)
    until(lambda: bool(alone.force(f"key:{random.random()}")), "a refusal")
    until(lambda: not alone.refusal_of("FLUSHALL"), "FLUSHALL")
    for number in range(40):
        alone.write(f"new:{number}", LARGE, "0")


@long
def test_rocksdb_goes_on_after_a_compaction_without_room(disk: FileSystem) -> None:
    with closing(LsmEngine(disk.path / "engine")) as engine:
        flush_and_wait(engine, 4)
        filler = disk.fill(leave_bytes=MEBIBYTE)
        with pytest.raises(FlushFailed, match="compaction"):
            engine.reclaim()
        filler.unlink()
        until(lambda: not flush(engine), "a flush")
        assert len(engine.scan(b"", b"\x80", 100)) == 10


@pytest.mark.long
@pytest.mark.parametrize("room", [MEBIBYTE, 0], ids=["a compaction has failed", "a purge has failed"])
def test_rocksdb_frees_void_rows_after_it_has_found_no_room(tmp_path, room):
    void = [(bytes(6), b"\xff" * 6)]
    with file_system(tmp_path) as disk:
        disk.format()
        with closing(LsmEngine(disk.path / "engine")) as engine:
            flush_and_wait(engine, 12)
            (disk.path / "reserve").write_bytes(bytes(4 * MEBIBYTE))
            disk.sync()
            disk.fill(leave_bytes=room)
            assert room or engine.drop(void, 0, 128)
            with pytest.raises(Exception, match=r"compaction has failed|No space left"):
                engine.reclaim()
            (disk.path / "reserve").unlink()
            assert engine.drop(void, 0, 128)
            engine.reclaim()
            assert shutil.disk_usage(disk.path).free > 14 * MEBIBYTE
            assert not flush(engine) and len(engine.scan(b"", b"\x80", 100)) == 2


def test_a_compaction_that_meets_damage_is_named(tmp_path: Path) -> None:
    with closing(LsmEngine(tmp_path)) as engine:
        assert not any(flush(engine) for _ in range(4))
    flip_bit(max(tmp_path.glob("*.sst")), 500)
    engine = LsmEngine(tmp_path)
    with pytest.raises(FlushFailed, match="compaction"):
        engine.reclaim()
    error = flush(engine)
    assert error is not None and error.is_damage
    with pytest.raises(FlushFailed, match="Corruption"):
        engine.close()


def test_a_disk_that_becomes_read_only(n1: Node, n3: Node, disk: FileSystem) -> None:
    n3.start()
    disk.make_read_only()
    check_contained(n1, n3, "Read-only file system")
    n3.check_values()
    assert n3.end(signal.SIGTERM) == 1 and "Traceback" not in n3.log.read_text()
    line = n3.refusal()
    assert "Read-only file system" in line and "mount it for writing" in line
    disk.mend()
    n3.start()
    check_mended(n3)


def test_a_sync_in_the_kernel_reports_that_the_disk_has_failed(disk: FileSystem) -> None:
    async def sync(file):
        syncs, results = KernelSync(asyncio.get_running_loop(), lambda: None, pytest.fail), []
        file.append([b"entry"])
        assert syncs.start(file, results.append)
        await syncs.close()
        return results.pop()

    with closing(OsDisk(disk.path / "data")) as directory, closing(directory.open_append("log")) as file:
        assert asyncio.run(sync(file)) is None
        disk.fail([])
        assert asyncio.run(sync(file)).errno in (errno.EIO, errno.EROFS)


def test_a_disk_that_fails(n1: Node, n3: Node, disk: FileSystem) -> None:
    n3.start()
    until(partial(n3.has_ended, n3.ask("RW.COMPACT")), "a compaction, so that no other one replaces the files")
    disk.fail(n3.data.glob(FILES["lsm"]))
    check_contained(n1, n3, "look at the disk")
    n3.check_values("lsm")
    assert n3.has("records_damaged")
    n3.kill()
    disk.mend()
    n3.start()
    check_mended(n3)


@long
def test_a_disk_that_fails_under_a_btree_ends_the_process(n1: Node, n3: Node, disk: FileSystem) -> None:
    """The system cannot return an error to a read of a mapped file."""
    n3.start()
    assert n3.process is not None
    n3.send_signal(signal.SIGSTOP)  # so that it does not read the file into the cache again
    disk.fail([n3.data / FILES["btree"]])
    n3.send_signal(signal.SIGCONT)
    with pytest.raises(redis.ConnectionError):
        n3.check_values("btree")
    assert n3.process.popen.wait(PATIENCE_S) == -signal.SIGBUS
    assert "Bus error" in n3.log.read_text() and "btree.py" in n3.log.read_text()
    n1.write("meanwhile", b"v", "btree", "quorum")
    disk.mend()
    n3.start()
    check_mended(n3)


def test_a_slow_disk(n1: Node, n3: Node, disk: FileSystem) -> None:
    n3.start()
    n3.wait_for_reserve()
    n1.write("slow", b"before", "0")
    with disk.stalled():  # ext4 may block any append on n3 during a sync, and with it the event loop
        assert n1.refusal_of("RW.AT", "all", "SET", "slow", "v"), "n3 has not synced the write"
        time.sleep(SLOW_SYNC_S)  # the length of the fault
        for engine in ENGINES:
            n1.write("slow", b"v", engine, "quorum")
    until(lambda: n3.has("disk_slow"), "the condition")
    check_mended(n3)
    until(lambda: not n3.has("disk_slow"), "the condition to end")


# -- the files


def test_a_torn_tail_is_cut_off(n3: Node) -> None:
    segment = n3.last_segment()
    segment.write_bytes(segment.read_bytes() + segment.read_bytes()[:50])
    n3.start()
    assert "torn_bytes=50" in n3.log.read_text()
    check_mended(n3)


@pytest.mark.parametrize("engine", ENGINES)
def test_a_record_with_a_flipped_bit_is_fetched_from_the_other_owners(n3: Node, engine: str) -> None:
    for file in n3.data.glob(FILES[engine]):
        if (at := file.read_bytes().find(VALUES["key:7"][100:120])) >= 0:
            flip_bit(file, at)
    n3.start()
    check_mended(n3)
    assert n3.has("records_damaged")


@long
def test_a_btree_that_is_cut_short_stops_the_start(n3: Node) -> None:
    os.truncate(n3.data / FILES["btree"], 8192)
    line = n3.refusal()
    assert "btree" in line and REPLACE in line


@pytest.mark.parametrize("pattern", first_and_long("log", "identity", "topology", "engine/MANIFEST-*"))
def test_a_flipped_bit_in_another_file_stops_the_start(n3: Node, pattern: str) -> None:
    file = n3.last_segment() if pattern == "log" else max(n3.data.glob(pattern))
    if "MANIFEST" in pattern:  # the type of the second record: RocksDB itself would hang
        flip_bit(file, 7 + int.from_bytes(file.read_bytes()[4:6], "little") + 6, 4)
    else:
        flip_bit(file, file.read_bytes().index(b"only in the log") if pattern == "log" else 25)
    line = n3.refusal()
    assert file.name in line and REPLACE in line


@pytest.mark.parametrize(
    "pattern", first_and_long("engine", "log", "identity", "topology", "engine/CURRENT", *FILES.values())
)
def test_a_missing_file_stops_the_start_until_it_is_back(n3: Node, pattern: str, tmp_path: Path) -> None:
    file = n3.last_segment() if pattern == "log" else min(n3.data.glob(pattern))
    file.rename(tmp_path / "away")
    line = n3.refusal()
    assert file.name in line and REPLACE in line and not file.exists()
    (tmp_path / "away").rename(file)
    n3.start()
    check_mended(n3)


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("setpriv"), reason="this needs root and setpriv")
@pytest.mark.parametrize("pattern", first_and_long(*FILES.values(), "lock"))
def test_a_file_of_another_user(n3: Node, pattern: str) -> None:
    file = min(n3.data.glob(pattern))
    os.chown(file, 65534, 65534)
    file.chmod(0o600)
    line = n3.refusal(prefix=WITHOUT_PRIVILEGES)
    assert "Permission denied" in line and f"chown -R USER {n3.data}" in line and REPLACE not in line
    subprocess.run(["chown", "-R", "0", n3.data], check=True)
    n3.start(prefix=WITHOUT_PRIVILEGES)
    check_mended(n3)


def test_a_second_process_is_refused_even_if_the_lock_file_is_deleted(n1: Node, tmp_path: Path) -> None:
    second = Node(tmp_path, "n1", "--join", f"127.0.0.1:{n1.port + 2000}")  # Otherwise its new address is refused.
    second.data = n1.data
    try:
        (n1.data / "lock").unlink()
        line = second.refusal()
    finally:
        second.kill()
    assert "in use by another process" in line and "replace" not in line
    n1.check_values()


@pytest.mark.long
@pytest.mark.parametrize("is_flushed", [False, True], ids=["in the log", "after a failed compaction"])
def test_flushall_frees_a_nearly_full_disk_without_a_restart(tmp_path, is_flushed):
    with file_system(tmp_path) as disk, ExitStack() as stack:
        disk.format()
        node = Node(tmp_path, "alone", "--memtable-mb", "256")
        node.data = disk.path / "alone"
        stack.callback(node.kill)
        node.start(1)
        node.wait_for_reserve()
        for number in range(1, 121):
            node.write(f"key:{number}", LARGE, "0")
            if is_flushed and number == 70:  # To compact the other keys takes more room than the node has kept free.
                until(partial(node.has_ended, node.ask("RW.COMPACT")), "the first compaction")
        if is_flushed:
            node.ask("SAVE")
            node.kill()  # A compaction would first free the log, and so make room for itself.
            node.start(1)
            node.ask("SAVE")
            node.wait_for_reserve()
        disk.sync()
        disk.fill(leave_bytes=2 * MEBIBYTE)
        if is_flushed:
            job = node.ask("RW.COMPACT")
            until(lambda: "compaction has failed" in node.refusal_of("RW.JOB", job), "the compaction to fail")
        else:
            node.write_until("log_failed", "0")
        until(lambda: not node.refusal_of("FLUSHALL"), "FLUSHALL")
        until(lambda: shutil.disk_usage(disk.path).free > 50 * MEBIBYTE, "the space to come back", 30)
        node.write("afterwards", LARGE, "0")
        node.kill()
        node.start(1)
        assert node.ask("KEYS", "*") == [b"afterwards"]
