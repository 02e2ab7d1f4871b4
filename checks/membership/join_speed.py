"""Measures what a join or a refill costs, and the deletion of the moved copies afterwards, beside the last release (T4).

    python -m checks.membership.join_speed [--megabytes 40] [--data small,large,hashes,expiring]
        [--engines lsm,btree] [--writes 0] [--refill]

Three nodes of the release get the data. Each version then starts on a copy of their directories, and a fourth node joins. With
--refill, an empty node takes the place of the third one instead.

The copying counts until the last slot has moved, and the deletion until the copies are gone and the files have stopped
shrinking. The processor time that the nodes use afterwards in as many seconds is taken off, so the writes of --writes and the
idle work do not count. That makes small figures uncertain.
"""

from __future__ import annotations

import random
import shutil
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import product
from pathlib import Path

from bench.one_node import send_all
from harness import generator, servers
from harness.clients import total
from harness.latency import Histogram
from harness.trials import Parser, Trial

from checks.upgrades import releases

VALUE_BYTES = {"small": 100, "large": 1000, "hashes": 100, "expiring": 100}
FIELDS = 2000  # Each hash has so many.
FIELDS_AT_ONCE = 100
WAIT_S_MAX = 3600.0
LOOK_S = 0.25
SPACE_S = 3.0  # The nodes begin to rewrite their files within this time.
USUAL_S = 3.0  # The usual processor time of the nodes is measured for so long.
BURST_S = 0.01
HEADINGS = "data", "version", "donors, µs", "new node, µs", "deletion, µs", "seconds", "p99, ms", "memory, MiB"


@dataclass(frozen=True)
class Data:
    """Describes what the nodes have. An *item* is a key, or a field of a hash."""

    kind: str
    engine: str
    items: int
    buckets: int

    @property
    def items_of_key(self) -> int:
        return FIELDS if self.kind == "hashes" else 1

    def write(self, number: int, chance: random.Random) -> bytes:
        """Returns a command that writes the item with this number."""
        value = chance.randbytes(VALUE_BYTES[self.kind])
        if self.kind == "hashes":
            return generator.command(b"HSET", generator.key_of(number // FIELDS), b"%d" % number, value)
        expiry = (b"EX", b"%d" % chance.randrange(86_400, 172_800)) if self.kind == "expiring" else ()
        return generator.command(b"SET", generator.key_of(number), value, *expiry)

    def load(self) -> Iterator[bytes]:
        """Yields the commands that fill one bucket."""
        chance = random.Random(1)
        if self.kind != "hashes":
            yield from (self.write(number, chance) for number in range(self.items // self.buckets))
            return
        for first in range(0, self.items // self.buckets, FIELDS_AT_ONCE):
            numbers = range(first, first + FIELDS_AT_ONCE)
            pairs = [word for number in numbers for word in (b"%d" % number, chance.randbytes(VALUE_BYTES[self.kind]))]
            yield generator.command(b"HSET", generator.key_of(first // FIELDS), *pairs)


@dataclass(frozen=True)
class Cost:
    """Has the processor time for each item that has moved, and what else was seen while the new node copied."""

    donors_us: float
    new_node_us: float
    deletion_us: float | None
    seconds: float
    p99_ms: float | None
    memory_bytes: int  # This is the peak of the largest node.

    def cells(self) -> list[str]:
        figures = self.donors_us, self.new_node_us, self.deletion_us, self.seconds, self.p99_ms
        return [*("" if each is None else f"{each:.1f}" for each in figures), f"{self.memory_bytes / 2**20:.0f}"]


class Writer(threading.Thread):
    """Overwrites random items at a fixed rate, and notes how long the replies take."""

    def __init__(self, port: int, data: Data, per_s: int) -> None:
        super().__init__()
        self.latencies = Histogram()
        self._port = port
        self._data = data
        self._per_s = per_s
        self._is_over = threading.Event()

    def run(self) -> None:
        chance = random.Random(2)
        began = time.monotonic()
        sent = 0
        with socket.create_connection(("127.0.0.1", self._port), 120) as connection:
            servers.exchange(connection, b"SELECT", b"b0")
            replies = connection.makefile("rb")
            while not self._is_over.wait(BURST_S):
                sent_at = time.monotonic()
                due = min(self._per_s, int((sent_at - began) * self._per_s) - sent)
                numbers = [chance.randrange(self._data.items // self._data.buckets) for _ in range(due)]
                connection.sendall(b"".join(self._data.write(number, chance) for number in numbers))
                for _ in range(due):
                    replies.readline()
                    self.latencies.add(time.monotonic() - sent_at)
                sent += due

    def stop(self) -> None:
        self._is_over.set()
        self.join()


class Stopwatch:
    """Measures the time that passes, and the processor time of each node."""

    def __init__(self, nodes: Sequence[servers.Node]) -> None:
        self._pids = [node.pid for node in nodes]
        self._last = self._read()

    def lap(self) -> tuple[float, list[float]]:
        """Returns both times, in seconds since the last call."""
        before = self._last
        self._last = self._read()
        seconds, *processor_s = (now - then for now, then in zip(self._last, before, strict=True))
        return seconds, processor_s

    def _read(self) -> list[float]:
        return [time.monotonic(), *map(servers.processor_seconds, self._pids)]


def load(directory: Path, release: Sequence[str], data: Data, options: Sequence[str]) -> tuple[list[servers.Node], int]:
    """Gives three nodes the data, and stops them. Returns the nodes, and the number of keys that each one has."""
    with ExitStack() as stack:
        nodes = servers.serve(stack, directory, *options, behind=release)
        port = nodes[0].port
        keys = data.items // data.items_of_key + int(str(servers.ask(port, "DBSIZE")))  # The start has written some.
        for bucket in (f"b{number}" for number in range(data.buckets)):
            create = generator.command(b"RW.BUCKET", b"CREATE", bucket.encode(), b"ENGINE", data.engine.encode())
            send_all(port, "0", [create])
            send_all(port, bucket, data.load())
        _wait_for_keys(nodes, keys)
    return nodes, keys


def measure(
    old: list[servers.Node], new: servers.Node, behind: Sequence[str], data: Data, keys: int, writes: int
) -> Cost:
    """Starts the old nodes and then the new one. If there are only two old ones, the new one takes the place of n3."""
    is_refill = len(old) == 2
    with ExitStack() as stack:
        for node in old:
            stack.callback(node.stop)
            node.start(behind)
        for node in old:
            servers.until(node.takes_writes, f"{node.name} takes writes", WAIT_S_MAX)
        if is_refill:
            _wait(lambda: not isinstance(servers.ask(old[0].port, "RW.REPLACE", "n3"), Exception), "n3 is given up")
        servers.running("donors", "the donors", [node.port for node in old]).settle()
        writer = Writer(old[0].port, data, writes)
        if writes:
            writer.start()
            stack.callback(writer.stop)

        stack.callback(new.stop)
        new.start(behind)
        servers.until(new.answers, "the new node answers")
        nodes = [*old, new]
        watch = Stopwatch(nodes)
        _wait(lambda: _has_joined(new.port), "all slots have moved")
        seconds, copying_s = watch.lap()
        p99_ms = writer.latencies.percentile_ms(99) if writes else None
        moved = total([new.port], "stored_keys") * data.items_of_key
        memory_bytes = max(_peak_bytes(node.pid) for node in nodes)

        _wait_for_keys(nodes, keys)
        time.sleep(SPACE_S)
        _wait_for_files(nodes)
        later_seconds, later_s = watch.lap()
        time.sleep(USUAL_S)
        usual_seconds, usual_s = watch.lap()

    def us_for_each(spent_s: list[float], within_seconds: float, which: slice) -> float:
        return 1e6 * (sum(spent_s[which]) - sum(usual_s[which]) * within_seconds / usual_seconds) / moved

    donors_us = us_for_each(copying_s, seconds, slice(-1))
    new_node_us = us_for_each(copying_s, seconds, slice(-1, None))
    later_us = us_for_each(later_s, later_seconds, slice(None))
    if is_refill:  # Nothing is deleted, so the later work is that of the new node's compactions.
        return Cost(donors_us, new_node_us + later_us, None, seconds, p99_ms, memory_bytes)
    return Cost(donors_us, new_node_us, later_us, seconds, p99_ms, memory_bytes)


def _wait(is_done: Callable[[], bool], what: str) -> None:
    """Asks rarely, because the questions cost the nodes processor time."""
    servers.until(lambda: is_done() or bool(time.sleep(LOOK_S)), what, WAIT_S_MAX)


def _wait_for_keys(nodes: Sequence[servers.Node], keys: int) -> None:
    _wait(lambda: total([node.port for node in nodes], "stored_keys") == 3 * keys, "each key has three copies")


def _has_joined(port: int) -> bool:
    return not total([port], "slot_moves_left", "filling") and total([port], "stored_keys") > 0


def _wait_for_files(nodes: Sequence[servers.Node]) -> None:
    """Returns when the size of the files has changed by less than a megabyte and a percent within two seconds."""
    before = -1
    size = sum(servers.disk_bytes(node.data) for node in nodes)
    while abs(size - before) > min(size / 100, 1e7) + 1e6:
        time.sleep(2.0)
        before = size
        size = sum(servers.disk_bytes(node.data) for node in nodes)


def _peak_bytes(pid: int) -> int:
    return 1024 * int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0])


def check(
    trial: Trial,
    megabytes: int,
    data: list[str],
    engines: list[str],
    writes: int,
    refill: bool,
    buckets: int,
    memtable_mb: int,
) -> None:
    release = releases.check_out(releases.RELEASES[-1])
    options = f"--memtable-mb={memtable_mb}", f"--cache-mb={2 * memtable_mb}"
    rows = []
    for kind, engine in product(data, engines):
        unit = buckets * FIELDS
        each = Data(kind, engine, max(1, megabytes * 1_000_000 // VALUE_BYTES[kind] // unit) * unit, buckets)
        with trial.part(f"{kind}-{engine}") as part:
            directory = part.directory / "nodes"
            nodes, keys = load(directory, release, each, options)
            loaded = directory.rename(part.directory / "loaded")
            for title, behind in ("release", release), ("now", ()):
                shutil.rmtree(directory, ignore_errors=True)
                shutil.copytree(loaded, directory)
                joining = "--join", nodes[0].seed, "--membership=local", *options
                if refill:
                    shutil.rmtree(nodes[2].data)
                    cost = measure(nodes[:2], nodes[2], behind, each, keys, writes)
                else:
                    cost = measure(nodes, servers.Node.at(directory, "n4", *joining), behind, each, keys, writes)
                part.expect_clean_logs()
                trial.figures[f"{kind} {engine} {title}"] = cost
                rows.append([f"{kind}, {engine}", title, *cost.cells()])
    trial.table("Processor time for each key or field that has moved", HEADINGS, rows, left=2)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--megabytes", type=int, default=40, help="of values; each of the three nodes has all")
    parser.add_some_of("--data", VALUE_BYTES)
    parser.add_some_of("--engines", ("lsm", "btree"))
    parser.add_argument("--writes", type=int, default=0, help="so many keys are overwritten in a second meanwhile")
    parser.add_argument("--refill", action="store_true", help="an empty node replaces one, instead of a join")
    parser.add_argument("--buckets", type=int, default=1, help="the keys are spread over so many")
    parser.add_argument("--memtable-mb", type=int, default=64, help="the cache is twice as large")
    parser.run(check)
