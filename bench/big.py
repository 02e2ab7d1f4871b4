"""What a node costs with more keys than memory: `make big`.

For each number of keys, three new nodes take them, and go through the steps below. The table has a column for each number, so a
figure that grows with the data stands out. Processor time is that of all nodes, until their flushes and compactions have ended.
Values are random bytes that follow from their key, so a sample can be checked at the end.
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
from functools import partial
from hashlib import shake_128
from itertools import accumulate
from pathlib import Path

import redis
from harness import report, servers
from harness.generator import ANY, command, key_of, measure_all
from harness.servers import BenchmarkError, ask, until

from bench.one_node import memory_limit, send_all

SOURCE = Path(__file__).parent.parent / "src"
BATCH = 10_000  # requests between two looks at the clock
YCSB_READS = {"A": 0.5, "B": 0.95, "C": 1.0}
MISSED = 1_000
SAMPLE = 2_000
PATIENCE_S = 3_600
STEPS = ("requests", "ycsb", "keyspace", "restart", "expiry", "backup", "join")

Figures = Iterator[tuple[str, float]]


class Trial:
    """Three nodes with so many keys."""

    def __init__(self, stack: ExitStack, directory: Path, keys: int, options: argparse.Namespace) -> None:
        self.stack, self.directory, self.keys, self.options = stack, directory, keys, options
        self.chance = random.Random(1)
        self.rewritten: set[int] = set()
        self.expired = range(0)
        paths = [str(options.source), sysconfig.get_path("purelib")]
        self.python = ["env", f"PYTHONPATH={os.pathsep.join(paths)}", options.python]
        self.settings = ["--memtable-mb=16", "--cache-mb=32", "--hints-max=1", "--repair-interval-s=0"]
        self.nodes = servers.serve(stack, directory, *self.settings, behind=self.python)
        self.ports = [node.port for node in self.nodes]
        self.behind = [[*self._cap(number), *self.python] for number in range(len(self.nodes) + 1)]
        for node, behind in zip(self.nodes, self.behind, strict=False):
            if options.cap_mb:
                node.stop()
                node.start(behind)
                until(node.takes_writes, f"{node.name} takes writes")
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

    def run_load(self, name: str, request: Callable[[], bytes]) -> Figures:
        before, seconds, runs = self.system.cpu_seconds(), 0.0, []
        while seconds < self.options.seconds:
            runs.append(measure_all(self.ports[:1], ANY, [request() for _ in range(BATCH)]))
            seconds += runs[-1].seconds
            if runs[-1].failures:
                raise BenchmarkError(f"{name}: {runs[-1].first_failure}")
        self.settle()
        yield f"{name}, a second", BATCH * len(runs) / seconds
        yield f"{name}, µs of all nodes", 1e6 * (self.system.cpu_seconds() - before) / BATCH / len(runs)

    # -- the steps

    def fill(self) -> Figures:
        began = time.monotonic()
        send_all(self.ports[0], "0", map(self.write, range(self.keys)))
        yield "fill, keys a second", self.keys / (time.monotonic() - began)
        self.settle()

    def requests(self) -> Figures:
        any_key = partial(self.chance.randrange, self.keys)
        yield from self.run_load("GET", lambda: command(b"GET", key_of(any_key())))
        yield from self.run_load("SET", lambda: self.write(any_key()))
        yield from self.run_load("absent key", lambda: command(b"EXISTS", key_of(self.keys + any_key())))
        yield from self.run_load("EXPIRE", lambda: command(b"EXPIRE", key_of(any_key()), b"864000"))
        yield "memory of a node, MB", self.system.rss_bytes() / len(self.nodes) / 1e6

    def ycsb(self) -> Figures:
        weights = array("d", accumulate(rank**-0.99 for rank in range(1, self.keys + 1)))

        def request(reads: float) -> bytes:
            number = bisect(weights, self.chance.random() * weights[-1]) * 2_654_435_761 % self.keys
            return command(b"GET", key_of(number)) if self.chance.random() < reads else self.write(number)

        for name, reads in YCSB_READS.items():
            yield from self.run_load(f"YCSB {name}", partial(request, reads))

    def keyspace(self) -> Figures:
        with (
            redis.Redis(port=self.ports[0], socket_timeout=PATIENCE_S) as large,
            redis.Redis(port=self.ports[0], db=1) as small,
        ):
            began = time.monotonic()
            if (counted := large.dbsize()) != self.keys + len(self.nodes):  # each node has written a probe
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
        port = servers.free_ports([0, 1, 2, 3])
        given = [f"--{name}port={port + at}" for at, name in enumerate(("", "http-", "peer-", "cluster-"))]
        given += ["--name=n4", f"--data-dir={self.directory / 'n4'}", f"--join=127.0.0.1:{self.ports[0] + 2000}"]
        node = servers.Node("n4", port, self.directory / "n4", self.directory / "n4.log", [*given, *self.settings])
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


def run(options: argparse.Namespace) -> None:
    # Four nodes, a backup that is linked to their files, and room for compactions.
    needed = 7 * max(options.keys) * (options.value_bytes + 80) + (1 << 30)
    report.say(f"This needs {needed / 1e9:.0f} GB in {tempfile.gettempdir()}.")
    if shutil.disk_usage(tempfile.gettempdir()).free < needed:
        raise BenchmarkError("there is too little free space; name another directory in TMPDIR")
    columns: list[dict[str, float]] = []
    for keys in options.keys:
        with ExitStack() as stack:
            trial = Trial(stack, Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="big-"))), keys, options)
            columns.append({})
            for step in ("fill", *(step for step in STEPS if step in options.steps)):
                for name, figure in getattr(trial, step)():
                    columns[-1][name] = figure
                    report.say(f"{keys:,} keys: {name}: {figure:,.1f}")
            trial.check(trial.ports[-1], trial.chance.sample(range(keys), SAMPLE), "quorum")
    body = [[name, *(f"{each[name]:,.{int(each[name] < 100)}f}" for each in columns)] for name in columns[0]]
    print(report.markdown_table(["", *(f"{keys:,} keys" for keys in options.keys)], body))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, nargs="+", default=[1_000_000, 10_000_000])
    parser.add_argument("--value-bytes", type=int, default=300)
    parser.add_argument(
        "--cap-mb", type=int, default=512, help="for each node with its page cache; needs root. 0: none"
    )
    parser.add_argument("--seconds", type=float, default=60, help="of each load")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS)
    parser.add_argument("--python", default=sys.executable, help="for the nodes, of the same minor version")
    parser.add_argument("--source", type=Path, default=SOURCE, help="the folder src of the version that the nodes run")
    return servers.run_to_the_end(partial(run, parser.parse_args()))


if __name__ == "__main__":
    sys.exit(main())
