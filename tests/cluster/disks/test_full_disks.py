"""All disks of a cluster fill together (S12). Real nodes run on small file systems, with their default settings."""

from __future__ import annotations

import json
import random
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest
import redis
from checks.upgrades import releases
from harness.servers import disk_bytes
from redis.backoff import NoBackoff
from redis.exceptions import ClusterDownError, TryAgainError
from redis.retry import Retry
from tests.cluster.conftest import PATIENCE_S, RINGWISE, until
from tests.cluster.file_systems import MEBIBYTE, btrfs, memory_file_system, ramfs
from tests.cluster.served import Machine

ENGINES = ("lsm", "btree")
DISK_MB = 32
# A node takes a pipeline as a whole, so a batch has to be small beside these disks. Short values need four times their size.
BATCH_BYTES, BATCH_KEYS = 200_000, 100
FAULTS = "log_failed", "flush_failed", "space_kept", "Traceback"
BUSY = "TRYAGAIN", "NOQUORUM", "UNKNOWN", "TOOLATE", "CLUSTERDOWN"  # A loaded machine causes these.

long = pytest.mark.long


def is_purged(data: Path) -> bool:
    """Only tables count, because RocksDB's own log of many compactions can have a mebibyte."""
    with suppress(FileNotFoundError):  # A table that vanishes meanwhile shows that the purge goes on.
        table_bytes = sum(each.stat().st_size for each in data.glob("engine/*.sst"))
        return any(data.glob("flushed/*/*.note")) and table_bytes < MEBIBYTE
    return False


class Site:
    """A cluster with the bucket `data`. It knows which keys have to be there, and which must not."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self.stack = directory, stack
        self.nodes: list[Machine] = []
        self.clients: list[redis.Redis] = []
        self.kept: list[int] = []
        self.deleted: list[int] = []
        self.value_bytes, self.next_key = 20_000, 0

    def disk(self, megabytes: int = DISK_MB) -> Path:
        return self.stack.enter_context(memory_file_system(self.directory / f"disk{len(self.nodes)}", megabytes))

    def add(self, disk: Path, *options: str, prefix: tuple[str, ...] = ()) -> None:
        name = f"n{len(self.nodes) + 1}"
        joins = ("--join", f"127.0.0.1:{self.nodes[0].port + 2000}") if self.nodes else ()
        node = Machine(self.directory, name, "--name", name, *joins, *options)
        node.data = disk / name
        self.stack.callback(lambda: print(node.log.read_text()))
        self.stack.callback(node.kill)
        node.start(prefix=prefix)
        self.nodes.append(node)
        client = redis.Redis(port=node.port, socket_timeout=PATIENCE_S, retry=Retry(NoBackoff(), 0))
        self.clients.append(self.stack.enter_context(client))

    def start(self, engine: str, count: int = 3, shared: Path | None = None) -> None:
        for number in range(count):
            self.add(shared or self.disk(), *(() if number else ("--expect", str(count))))
        self.create(engine)

    def create(self, engine: str) -> None:
        until(lambda: self.serves("RW.AT", "all", "SET", "first", "v", bucket="0"), "the cluster to form")
        self.ask("RW.BUCKET", "CREATE", "data", "ENGINE", engine, bucket="0")
        for at in range(len(self.nodes)):
            until(partial(self.serves, "SELECT", "data", at=at, bucket="0"), "each node to know the bucket")

    def run(self, commands: list[tuple], at: int = 0, bucket: str = "data") -> list:
        """Returns the replies, with errors among them."""
        pipeline = self.clients[at].pipeline(transaction=False)
        for command in ("SELECT", bucket), *commands:
            pipeline.execute_command(*command)
        return pipeline.execute(raise_on_error=False)[1:]

    def run_patiently(self, commands: list[tuple], at: int = 0, bucket: str = "data") -> list:
        """Repeats the commands until none meets a passing error."""
        replies = []

        def is_done() -> bool:
            replies[:] = self.run(commands, at, bucket)
            return not any(map(is_passing, replies))

        until(is_done, f"{commands[0][0]} to be served")
        return replies

    def ask(self, *command, at: int = 0, bucket: str = "data"):
        [reply] = self.run_patiently([command], at, bucket)
        return reply

    def serves(self, *command, at: int = 0, bucket: str = "data") -> bool:
        return not isinstance(self.run([command], at, bucket)[0], Exception)

    def conditions(self, at: int) -> set[str]:
        info = self.ask("INFO", "ringwise", at=at, bucket="0")
        return {name.removeprefix("condition_") for name in info if name.startswith("condition_")}

    def value(self, key: int) -> bytes:
        return random.Random(key).randbytes(self.value_bytes)

    @property
    def batch_keys(self) -> int:
        return min(BATCH_KEYS, BATCH_BYTES // self.value_bytes)

    def batches(self, keys: list[int]) -> Iterator[list[int]]:
        size = self.batch_keys
        return (keys[at : at + size] for at in range(0, len(keys), size))

    def write_batch(self) -> bool:
        """Returns whether all of its writes were taken. Any error but OOM fails the test."""
        keys = range(self.next_key, self.next_key + self.batch_keys)
        self.next_key = keys.stop
        replies = self.run(
            [("SET", key, self.value(key)) for key in keys], at=keys.start // len(keys) % len(self.nodes)
        )
        for key, reply in zip(keys, replies, strict=True):
            if not is_passing(reply):
                assert reply is True or isinstance(reply, redis.OutOfMemoryError), reply
                (self.kept if reply is True else self.deleted).append(key)
        return not any(isinstance(reply, redis.OutOfMemoryError) for reply in replies)

    def fill(self) -> None:
        """Writes until the nodes refuse it, although they have flushed and compacted all that they have."""
        while True:
            while self.write_batch():
                pass
            self.compact()
            if not any(self.write_batch() for _ in range(10)):
                break
        assert len(self.kept) * self.value_bytes > DISK_MB * MEBIBYTE / 8

    def reports_refusal(self) -> bool:
        """Returns whether HTTP, the metrics and `ringwise status` all say that growth is refused."""
        return (
            http(self.nodes[0], "PUT", "/api/v1/buckets/data/kv/k")[0] == 507
            and all("\nringwise_growth_refused 1.0\n" in http(node, "GET", "/metrics")[1] for node in self.nodes)
            and "refused with OOM" in self.ringwise("status").stdout
            and all(
                "growth_refused" in member["conditions"]
                for member in json.loads(self.ringwise("status", "--json").stdout)["members"]
            )
        )

    def remove_half(self, *command) -> int:
        """Sends this command for every other key. Returns their number."""
        gone, self.kept = self.kept[::2], self.kept[1::2]
        for keys in self.batches(gone):
            assert set(self.run_patiently([(command[0], key, *command[1:]) for key in keys])) <= {0, 1}
        self.deleted += gone
        return len(gone)

    def write_again(self, count: int) -> None:
        wanted = len(self.kept) + count
        while len(self.kept) < wanted:
            if not self.write_batch():
                until(partial(self.serves, "SET", "probe", "v"), "room for more keys", 2 * PATIENCE_S)

    def check(self) -> None:
        """No disk has run out of space, and a crash of all nodes loses nothing."""
        for node in self.nodes:
            assert not [fault for fault in FAULTS if fault in node.log.read_text()]
            node.kill()
        for node, client in zip(self.nodes, self.clients, strict=True):
            client.connection_pool.disconnect()
            node.launch()
        for node in self.nodes:
            node.wait_for(" ready ")
        for keys in self.batches(self.kept):
            assert self.ask("MGET", *keys) == list(map(self.value, keys))
        for keys in self.batches(self.deleted):
            assert self.ask("EXISTS", *keys) == 0

    def compact(self, *names: str) -> None:
        done = self.ringwise("compact", *names)
        assert done.returncode == 0, done

    def ringwise(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [RINGWISE, *words, "--port", str(self.nodes[0].port)]
        return subprocess.run(command, capture_output=True, text=True, check=False)


def is_passing(reply: object) -> bool:
    return isinstance(reply, TryAgainError | ClusterDownError) or (
        isinstance(reply, Exception) and str(reply).startswith(BUSY)
    )


def used_share(disk: Path) -> float:
    usage = shutil.disk_usage(disk)
    return usage.used / usage.total


def http(node: Machine, method: str, path: str) -> tuple[int, str]:
    with closing(HTTPConnection("127.0.0.1", node.port + 1000, timeout=PATIENCE_S)) as connection:
        connection.request(method, path, b"v" if method == "PUT" else None)
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.mark.parametrize("engine", ENGINES)
def test_full_disks_refuse_growth_until_keys_are_deleted(site: Site, engine: str) -> None:
    site.start(engine)
    site.fill()
    assert len(site.kept) * site.value_bytes > {"lsm": 0.45, "btree": 0.25}[engine] * DISK_MB * MEBIBYTE
    until(lambda: not site.write_batch() and site.reports_refusal(), "all reports to name the refusal")
    site.write_again(site.remove_half("DEL") // 4)
    site.check()


def test_an_option_sets_the_reserve(site: Site) -> None:
    site.add(disk := site.disk(), "--reserve-mb", "24")
    site.create("lsm")
    site.fill()
    assert 23 * MEBIBYTE < shutil.disk_usage(disk).free < 28 * MEBIBYTE


@long
@pytest.mark.skipif(not releases.has_history(), reason="needs the history of the clone")
@pytest.mark.parametrize("engine", ENGINES)
def test_a_volume_that_an_earlier_release_has_half_filled_takes_writes_until_it_is_four_fifths_full(
    site: Site, engine: str
) -> None:
    """Release 0.7.0 has no reserve, and writes SSTables of 32 MiB."""
    earlier = releases.check_out("ceef6845")
    site.add(disk := site.disk(400), "--memtable-mb", "16", prefix=earlier)
    site.create(engine)
    site.value_bytes = 50_000
    while used_share(disk) < 0.55 or len(site.kept) * site.value_bytes < 140 * MEBIBYTE:
        assert site.write_batch()
    assert site.nodes[0].end() == 0
    site.clients[0].connection_pool.disconnect()
    site.nodes[0].start()
    site.fill()
    assert 0.75 < used_share(disk) < 0.87
    site.write_again(site.remove_half("DEL") // 2)
    site.check()


@long
@pytest.mark.skipif(not releases.has_history(), reason="needs the history of the clone")
def test_a_log_of_an_earlier_release_that_is_larger_than_the_free_space_is_flushed(site: Site) -> None:
    """This memtable is the default from 16 GiB of memory on. Release 0.7.0 then keeps all data in its log."""
    earlier = releases.check_out("ceef6845")
    site.add(disk := site.disk(400), "--memtable-mb", "512", prefix=earlier)
    site.create("lsm")
    site.value_bytes = 100_000
    while used_share(disk) < 0.55:
        assert site.write_batch()
    site.nodes[0].kill()
    site.clients[0].connection_pool.disconnect()
    site.nodes[0].start()
    assert disk_bytes(site.nodes[0].data / "engine") > 150 * MEBIBYTE
    site.write_again(290 * MEBIBYTE // site.value_bytes - len(site.kept))
    site.check()


def test_a_file_system_without_a_size_takes_writes_and_keeps_flushes(site: Site) -> None:
    site.add(site.stack.enter_context(ramfs(site.directory / "disk")))
    node = site.nodes[0]
    until(lambda: site.ask("SET", "k", "v", bucket="0") is True, "the first write")
    site.ask("FLUSHDB", bucket="0")
    assert site.ringwise("undo", "--yes").returncode == 0 and site.ask("GET", "k", bucket="0") == b"v"
    assert "ringwise_disk_free_bytes" not in http(node, "GET", "/metrics")[1], "a zero would raise an alert"


@pytest.mark.parametrize("engine", ENGINES)
@long
def test_btrfs_refuses_growth_while_it_can_still_flush(site: Site, engine: str) -> None:
    site.add(site.stack.enter_context(btrfs(site.directory / "disk", 240)))
    site.create(engine)
    site.value_bytes = 100_000
    site.fill()
    site.write_again(site.remove_half("DEL") // 4)
    site.check()


def test_members_on_subvolumes_add_up_their_reserves_and_see_space_return(site: Site) -> None:
    """The free space is more than one reserve, and less than two."""
    disk = site.stack.enter_context(btrfs(site.directory / "disk", 160, subvolumes=("n1", "n2")))
    site.add(disk, "--expect", "2")
    site.add(disk)
    site.create("lsm")
    subprocess.run(["sync", "--file-system", disk], check=True)
    subprocess.run(["fallocate", "-l", str(shutil.disk_usage(disk).free - 12 * MEBIBYTE), disk / "filler"], check=True)
    until(lambda: not site.serves("SET", "k", "v"), "the refusal")
    assert "growth_refused" in site.conditions(0)
    (disk / "filler").unlink()
    until(lambda: site.serves("SET", "k", "v"), "the space to count as free")


def test_status_says_beforehand_that_a_flush_would_not_be_kept(site: Site) -> None:
    """The disk of n3 is as short as that of n2, but its operator has turned undo off."""

    def status() -> str:
        done = site.ringwise("status")
        return done.stdout if done.returncode == 0 else ""

    disks = []
    for options in ("--expect", "3"), (), ("--undo-minutes", "0"):
        disks.append(site.disk(100))
        site.add(disks[-1], *options)
    site.create("lsm")
    assert site.write_batch()
    until(status, "status to be content")
    assert "undo" not in site.ringwise("status").stdout
    for disk in reversed(disks[1:]):
        (disk / "filler").write_bytes(bytes(64 * MEBIBYTE))
    until(lambda: "note: n2: the disk has too little room to keep a flushed" in status(), "the note")
    site.ask("FLUSHDB")
    until(lambda: "flush_not_kept" in site.nodes[1].log.read_text(), "n2 to do as it has said")
    (disks[1] / "filler").unlink()
    until(lambda: (text := status()) and "undo" not in text, "the note to go")


def test_flushed_data_give_way_before_any_write_is_refused(site: Site) -> None:
    """Another program suddenly leaves less than the reserve. Without the flushed data, there is room."""
    site.add(disk := site.disk(200))
    site.create("lsm")
    site.value_bytes, data = 100_000, site.nodes[0].data
    assert all(site.write_batch() for _ in range(140))
    site.ask("FLUSHDB")
    until(lambda: is_purged(data), "the purge")
    (disk / "filler").write_bytes(bytes(shutil.disk_usage(disk).free - 6 * MEBIBYTE))
    until(lambda: site.ask("SET", "probe", "v") is not True or not any(data.glob("flushed/*")), "the erasure")
    assert all(site.write_batch() for _ in range(10)) and not any(data.glob("flushed/*"))
    assert not [fault for fault in (*FAULTS, "disk_full") if fault in site.nodes[0].log.read_text()]


@long
@pytest.mark.parametrize("options", [(), ("--merge",)], ids=["plain", "merge"])
def test_an_undo_finishes_on_a_disk_without_room_for_both_the_flush_and_its_keys(site: Site, options) -> None:
    site.add(site.disk(400))
    site.create("lsm")
    site.value_bytes = 100_000
    while len(site.kept) < 1_550:
        assert site.write_batch()
    site.compact()
    site.ask("FLUSHDB")
    data = site.nodes[0].data
    until(lambda: is_purged(data), "the purge")
    done = site.ringwise("undo", "--yes", *options)
    assert done.returncode == 0 and "goes on from a download" in done.stderr, done
    assert f"{len(site.kept):,} keys" in done.stdout
    site.check()


@long
def test_short_values_of_a_btree_make_room_although_they_free_no_page(site: Site) -> None:
    site.value_bytes = 600
    site.start("btree", count=1)
    site.fill()
    site.write_again(site.remove_half("DEL") // 4)
    site.check()


@long
@pytest.mark.parametrize("engine", ENGINES)
def test_keys_that_expire_make_room(site: Site, engine: str) -> None:
    site.start(engine)
    site.fill()
    site.write_again(site.remove_half("PEXPIRE", 1_000) // 4)
    site.check()


@long
@pytest.mark.parametrize("engine", ENGINES)
def test_nodes_that_join_make_room(site: Site, engine: str) -> None:
    site.start(engine)
    site.fill()
    site.add(site.disk())
    site.add(site.disk())
    site.write_again(len(site.kept) // 8)
    site.check()


@long
@pytest.mark.parametrize("engine", ENGINES)
def test_processes_that_share_a_file_system_can_all_compact(site: Site, engine: str) -> None:
    disk = site.disk(4 * DISK_MB)
    site.start(engine, shared=disk)
    site.fill()
    free = shutil.disk_usage(disk).free
    assert free > 3 * min(len(site.kept) * site.value_bytes, 4 * DISK_MB * MEBIBYTE / 6)
    gone = site.remove_half("DEL") + site.remove_half("DEL")

    def gives_space_back() -> bool:
        with ThreadPoolExecutor() as pool:
            list(pool.map(site.compact, ("n1", "n2", "n3")))
        return shutil.disk_usage(disk).free > free + gone * site.value_bytes

    until(gives_space_back, "the space of the deleted keys")
    site.write_again(gone // 4)
    site.check()


@long
def test_a_small_volume_takes_overwrites_for_ever(site: Site) -> None:
    site.start("lsm", count=1)
    keys, site.kept = range(10), list(range(10))
    for _ in range(3 * DISK_MB * MEBIBYTE // BATCH_BYTES):
        writes = [("SET", key, site.value(key)) for key in keys]
        until(lambda: all(reply is True for reply in site.run(writes)), "the writes")  # noqa: B023
    site.check()


def test_one_full_disk_refuses_nobody(site: Site) -> None:
    site.add(site.disk(), "--expect", "3")
    site.add(site.disk())
    site.add(disk := site.disk())
    site.create("lsm")
    (disk / "filler").write_bytes(bytes((DISK_MB - 7) * MEBIBYTE))
    until(lambda: "disk_full" in site.conditions(2), "the condition")
    assert all(site.write_batch() for _ in range(6))
    assert not any("growth_refused" in site.conditions(at) for at in range(3))
    (disk / "filler").unlink()
    until(lambda: "disk_full" not in site.conditions(2), "the condition to end")
