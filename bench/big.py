"""What a node costs with more keys than memory, beside Cassandra: `make big`.

For each number of keys, three new nodes take them, and go through the steps below. The table has a column for each number, so a
figure that grows with the data stands out. Fifty connections talk to one node. Processor time is that of all nodes, until their
flushes and compactions have ended. Values are random bytes that follow from their key, so a sample can be checked at the end.

Then Cassandra gets the same YCSB loads, without a limit of memory, and so does Redis if the keys fit into a node's cache.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
import time
from array import array
from bisect import bisect
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import cache, partial
from hashlib import shake_128
from itertools import accumulate
from pathlib import Path

import redis
import uvloop
from harness import report, servers
from harness.generator import ANY, command, key_of, measure_all, preload
from harness.repetitions import Result
from harness.servers import BenchmarkError, ask, until

from bench.cassandra import Cassandra, warm_up
from bench.cassandra import install as install_cassandra
from bench.one_node import memory_limit, send_all
from bench.openloop import Load, drive

SOURCE = Path(__file__).parent.parent / "src"
BATCH = 10_000  # requests between two looks at the clock
YCSB_READS = {"A": 0.5, "B": 0.95, "C": 1.0}
MISSED = 1_000
SAMPLE = 2_000
PATIENCE_S = 3_600
CONNECTIONS = 50
STEPS = ("requests", "ycsb", "keyspace", "restart", "expiry", "backup", "join")
PEERS = ("redis", "cassandra")

Figures = Iterator[tuple[str, float]]


@cache
def _zipfian(keys: int) -> Sequence[float]:
    return array("d", accumulate(rank**-0.99 for rank in range(1, keys + 1)))


def ycsb(keys: int, reads: float, count: int = BATCH) -> list[int]:
    """The numbers of keys to read, and the complements of those to write."""
    weights = _zipfian(keys)
    numbers = (bisect(weights, random.random() * weights[-1]) * 2_654_435_761 % keys for _ in range(count))
    return [number if random.random() < reads else ~number for number in numbers]


def sustain(batch: Callable[[], Result], seconds_min: float) -> tuple[int, float]:
    """Runs batches of requests for so long. Returns the number of requests, and their rate."""
    requests, seconds = 0, 0.0
    while seconds < seconds_min:
        if (run := batch()).failures:
            raise BenchmarkError(f"{run.failures:,} requests failed")
        requests, seconds = requests + run.requests, seconds + run.requests / run.rate
    return requests, requests / seconds


def send(port: int, requests: Sequence[bytes]) -> Result:
    return Result.of(measure_all([port], ANY, requests, CONNECTIONS))


def copy_data(source: Path, target: Path) -> None:
    """Of stopped nodes. SSTables never change, so they are linked."""

    def copy(file: str, to: str) -> None:
        (os.link if file.endswith(".sst") else shutil.copy2)(file, to)

    shutil.copytree(source, target, copy_function=copy, dirs_exist_ok=True)


class Trial:
    """Three nodes with so many keys."""

    def __init__(self, stack: ExitStack, directory: Path, keys: int, options: argparse.Namespace) -> None:
        self.stack, self.directory, self.keys, self.options = stack, directory, keys, options
        self.chance = random.Random(1)
        self.rewritten: set[int] = set()
        self.expired = range(0)
        paths = [str(options.source), sysconfig.get_path("purelib")]
        self.python = ["env", f"PYTHONPATH={os.pathsep.join(paths)}", options.python]
        self.settings = [f"--memtable-mb={options.memtable_mb}", f"--cache-mb={options.cache_mb}"]
        self.settings += ["--hints-max=1", "--repair-interval-s=0"]
        # Before the nodes, because a control group can be removed only after they have ended.
        self.behind = [[*self._cap(number), *self.python] for number in range(servers.NODES + 1)]
        self.nodes = servers.serve(stack, directory, *self.settings, behind=self.python)
        self.ports = [node.port for node in self.nodes]
        self.stop()
        self.start()

    def stop(self) -> None:
        for node in self.nodes:
            node.stop()

    def start(self) -> None:
        for table in self.directory.rglob("*.sst"):
            with table.open("rb") as file:
                if self.options.cap_mb:  # pages that another process has read would not count for the cap
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                while not self.options.cap_mb and file.read(1 << 20):
                    pass
        for node, behind in zip(self.nodes, self.behind, strict=False):
            node.start(behind)
        for node in self.nodes:
            until(node.takes_writes, f"{node.name} takes writes", PATIENCE_S)
        ask(self.ports[0], "DEL", *(f"probe:{port}" for port in self.ports))
        self.system = servers.running("ringwise", "Ringwise", self.ports)

    def _cap(self, number: int) -> Sequence[str]:
        cap_mb = self.options.cap_mb
        return self.stack.enter_context(memory_limit(cap_mb << 20, f"n{number}")) if cap_mb else ()

    def value(self, number: int) -> bytes:
        return shake_128(b"%d %d" % (number, number in self.rewritten)).digest(self.options.value_bytes)

    def write(self, number: int, *more: bytes) -> bytes:
        return command(b"SET", key_of(number), self.value(number), *more)

    def info(self, name: str, node: int = 0) -> str:
        return str(ask(self.ports[node], "INFO", "ringwise")).split(f"\n{name}:")[1].split("\r")[0]

    def ringwise(self, *words: str) -> float:
        """The seconds that a command takes."""
        began = time.monotonic()
        line = [*self.python, "-m", "ringwise.cli", *words, f"--port={self.ports[0]}"]
        if (done := subprocess.run(line, capture_output=True, text=True, check=False)).returncode:
            raise BenchmarkError(f"ringwise {words[0]}: {done.stdout}{done.stderr}")
        return time.monotonic() - began

    def settle(self) -> None:
        for node in range(len(self.ports)):
            until(lambda node=node: int(self.info("repair_ready", node)) >= 16384, "the trees are ready", PATIENCE_S)
        self.system.settle()

    def run_load(self, name: str, requests: Callable[[], Sequence[bytes]], seconds: float) -> Figures:
        before = self.system.cpu_seconds()
        count, self.rate = sustain(lambda: send(self.ports[0], requests()), seconds)
        self.settle()
        yield f"{name}, a second", self.rate
        yield f"{name}, µs of all nodes", 1e6 * (self.system.cpu_seconds() - before) / count

    def commands(self, numbers: Sequence[int]) -> list[bytes]:
        return [self.write(~number) if number < 0 else command(b"GET", key_of(number)) for number in numbers]

    # -- the steps

    def fill(self) -> Figures:
        began = time.monotonic()
        send_all(self.ports[0], "0", map(self.write, range(self.keys)))
        yield "fill, keys a second", self.keys / (time.monotonic() - began)
        self.settle()

    def requests(self) -> Figures:
        def uniform(request: Callable[[int], bytes]) -> list[bytes]:
            return [request(self.chance.randrange(self.keys)) for _ in range(BATCH)]

        for name, request in {
            "GET": lambda number: command(b"GET", key_of(number)),
            "SET": self.write,
            "absent key": lambda number: command(b"EXISTS", key_of(self.keys + number)),
            "EXPIRE": lambda number: command(b"EXPIRE", key_of(number), b"864000"),
        }.items():
            yield from self.run_load(name, partial(uniform, request), self.options.seconds / 3)
        yield "memory of a node, MB", self.system.rss_bytes() / len(self.nodes) / 1e6

    def ycsb(self) -> Figures:
        seconds = self.options.seconds
        for name, reads in YCSB_READS.items():
            yield from self.run_load(f"YCSB {name}", lambda reads=reads: self.commands(ycsb(self.keys, reads)), seconds)
            commands = self.commands(ycsb(self.keys, reads, int(self.rate * seconds / 6)))
            load = Load(commands, self.rate / 2, seconds / 3, waits=True)
            is_answered, _ = uvloop.run(drive(load, self.ports[:1], CONNECTIONS))
            if load.failures or not is_answered:
                raise BenchmarkError(f"YCSB {name} at half load: {load.first_failure or 'replies are missing'}")
            yield f"YCSB {name}, p99 at half load, ms", load.latencies.percentile_ms(99)

    def keyspace(self) -> Figures:
        with (
            redis.Redis(port=self.ports[0], socket_timeout=PATIENCE_S) as large,
            redis.Redis(port=self.ports[0], db=1) as small,
        ):
            began = time.monotonic()
            if (counted := large.dbsize()) != self.keys:
                raise BenchmarkError(f"DBSIZE is {counted}")
            yield "DBSIZE, ms", 1000 * (time.monotonic() - began)
            began, cursor, found = time.monotonic(), 0, 0
            while not found or (cursor and time.monotonic() < began + 5):
                cursor, keys = large.scan(cursor, count=1000)
                found += len(keys)
            yield "SCAN, keys a second", found / (time.monotonic() - began)
            small.mset({f"small:{number}": "v" for number in range(10)})
            began = time.monotonic()
            if small.dbsize() != 10 or not small.flushdb():
                raise BenchmarkError("the small bucket does not have its ten keys")
            for node in range(len(self.ports)):
                until(lambda node=node: int(self.info("repair_ready", node)) >= 16384, "trees", PATIENCE_S)
            yield "DBSIZE and FLUSHDB of ten keys until the trees are ready, ms", 1000 * (time.monotonic() - began)
        self.settle()

    def restart(self) -> Figures:
        node = self.nodes[2]
        os.kill(servers.pids_listening([node.port])[0], signal.SIGKILL)
        node.stop()
        self.rewritten = set(self.chance.sample(range(self.keys), MISSED))
        send_all(self.ports[0], "0", map(self.write, self.rewritten))
        node.start(self.behind[2])
        yield "kill -9: until the first answer, s", until(node.answers, "n3 answers", PATIENCE_S)
        ready = until(lambda: int(self.info("repair_ready", 2)) >= 16384, "its trees are ready", PATIENCE_S)
        yield "and from then until the trees are ready, s", ready
        until(lambda: self.info("members_up") == "3", "n3 is up")
        yield f"repair of {MISSED:,} missed keys, s", self.ringwise("repair", "--watch")
        self.system.refresh()
        self.check(node.port, sorted(self.rewritten), "one")

    def expiry(self) -> Figures:
        def collected() -> int:
            return sum(int(self.info("reaped", node)) for node in range(len(self.ports)))

        self.expired, before = range(0, self.keys, 10), collected()
        send_all(self.ports[0], "0", (self.write(number, b"EX", b"1") for number in self.expired))
        done = until(lambda: collected() - before >= len(self.expired), "the expired keys are collected", PATIENCE_S)
        yield "a tenth expires: until it is collected, s", done
        self.settle()

    def backup(self) -> Figures:
        yield "backup, s", self.ringwise("backup", str(self.directory / "backup"))
        shutil.rmtree(self.directory / "backup")

    def join(self) -> Figures:
        node = servers.Node.at(self.directory, "n4", f"--join=127.0.0.1:{self.ports[0] + 2000}", *self.settings)
        port = node.port
        self.stack.callback(node.stop)
        node.start(self.behind[3])
        self.ports.append(port)
        until(lambda: node.answers() and self.info("slot_moves_left") != "0", "slots begin to move")
        seconds = until(lambda: self.info("slot_moves_left") == "0", "n4 has joined", PATIENCE_S)
        yield "join, keys a second", int(self.info("fill_received", 3)) / seconds

    def check(self, port: int, numbers: Sequence[int], level: str) -> None:
        with redis.Redis(port=port) as client:
            for number in numbers:
                expected = None if number in self.expired else self.value(number)
                if client.execute_command("RW.AT", level, "GET", key_of(number)) != expected:
                    raise BenchmarkError(f"{key_of(number)!r} is wrong at port {port}")


def ringwise(directory: Path, keys: int, options: argparse.Namespace) -> Figures:
    kept = options.keep and options.keep / f"{keys}x{options.value_bytes}"
    is_filled = kept and kept.exists()
    if is_filled:
        copy_data(kept, directory)
    with ExitStack() as stack:
        trial = Trial(stack, directory, keys, options)
        if not is_filled:
            yield from trial.fill()
            if kept:
                trial.stop()
                copy_data(directory, kept)
                trial.start()
        trial.settle()
        for step in (step for step in STEPS if step in options.steps):
            yield from getattr(trial, step)()
        trial.check(trial.ports[-1], trial.chance.sample(range(keys), SAMPLE), "quorum")
        yield "sampled keys, all of them right", SAMPLE


def beside(name: str, batch: Callable[[list[int]], Result], keys: int, seconds: float) -> Figures:
    for load, reads in YCSB_READS.items():
        yield f"YCSB {load}, a second: {name}", sustain(lambda reads=reads: batch(ycsb(keys, reads)), seconds)[1]


def beside_redis(directory: Path, keys: int, options: argparse.Namespace) -> Figures:
    def batch(numbers: list[int]) -> Result:
        value = os.urandom(options.value_bytes)
        words = ((b"SET", key_of(~number), value) if number < 0 else (b"GET", key_of(number)) for number in numbers)
        return send(system.ports[0], [command(*each) for each in words])

    with ExitStack() as stack:
        system = servers.redis_replicated(stack, directory)
        preload(system.ports[0], keys, options.value_bytes)
        yield from beside(system.title, batch, keys, options.seconds)


def beside_cassandra(cassandra: Cassandra, keys: int, seconds: float) -> Figures:
    batch = partial(cassandra.client(keys), CONNECTIONS)
    warm_up(lambda: sustain(lambda: batch(ycsb(keys, YCSB_READS["A"])), seconds / 4)[1])
    yield from beside(cassandra.system.title, batch, keys, seconds)
    yield "memory of a node, MB: Cassandra", cassandra.system.rss_bytes() / 3e6


def run(options: argparse.Namespace) -> None:
    # Four nodes, a backup that is linked to their files, and room for compactions.
    needed = 7 * max(options.keys) * (options.value_bytes + 80) + (1 << 30)
    report.say(f"This needs {needed / 1e9:.0f} GB in {tempfile.gettempdir()}.")
    if shutil.disk_usage(tempfile.gettempdir()).free < needed:
        raise BenchmarkError("there is too little free space; name another directory in TMPDIR")
    peers = [peer for peer in PEERS if peer in options.steps]
    if "redis" in peers:
        subprocess.run([Path(__file__).parents[1] / "scripts" / "debian-packages", "redis-server"], check=True)
    if "cassandra" in peers:
        install_cassandra()
    table: dict[str, dict[int, str]] = {}

    def note(keys: int, figures: Figures) -> None:
        for name, figure in figures:
            table.setdefault(name, {})[keys] = text = f"{figure:,.{int(figure < 100)}f}"
            report.say(f"{keys:,} keys: {name}: {text}")

    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="big-")))
        for keys in options.keys:
            with tempfile.TemporaryDirectory(dir=directory) as own:
                if set(STEPS) & set(options.steps):
                    note(keys, ringwise(Path(own), keys, options))
                if "redis" in peers and keys * options.value_bytes < options.cache_mb << 20:
                    note(keys, beside_redis(Path(own, "redis"), keys, options))
        if "cassandra" in peers:
            cassandra = Cassandra(stack, directory / "cassandra", options.keys, options.value_bytes)
            for keys in options.keys:
                note(keys, beside_cassandra(cassandra, keys, options.seconds))
    body = [[name, *(row.get(keys, "") for keys in options.keys)] for name, row in table.items()]
    print(report.markdown_table(["", *(f"{keys:,} keys" for keys in options.keys)], body))
    print(report.machine_text(report.machine()))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, nargs="+", default=[20_000, 1_000_000, 10_000_000])
    parser.add_argument("--value-bytes", type=int, default=300)
    parser.add_argument(
        "--cap-mb",
        type=int,
        default=512,
        help="for each node with its page cache; needs root. 0: none, and all files begin in it",
    )
    parser.add_argument("--seconds", type=float, default=60, help="of a YCSB load; others take a third")
    parser.add_argument("--memtable-mb", type=int, default=32)
    parser.add_argument("--cache-mb", type=int, default=128)
    parser.add_argument("--keep", type=Path, help="filled nodes stay here for later runs; on the disk of TMPDIR")
    parser.add_argument("--steps", nargs="+", choices=STEPS + PEERS, default=STEPS + PEERS)
    parser.add_argument("--python", default=sys.executable, help="for the nodes, of the same minor version")
    parser.add_argument("--source", type=Path, default=SOURCE, help="the folder src of the version that the nodes run")
    return servers.run_to_the_end(partial(run, parser.parse_args()))


if __name__ == "__main__":
    sys.exit(main())
