"""`lsm` and `btree` with ten times more data than memory, beside a Redis that has all in memory: `python -m bench.ycsb`.

The workloads are those of YCSB (Cooper et al. 2010): values of 1,000 bytes, and keys by a Zipfian distribution with 0.99. The
values are random, so nothing compresses them. A control group limits the node together with its page cache.

Read amplification is the bytes from the disk, divided by the bytes of the values that clients have read. Write amplification is
the same for writes. It includes the commit log and a last flush, but not compactions that become due later: the row `load` has
these. Space is the size of the engine's files, divided by the bytes of all values.
"""

from __future__ import annotations

import random
import selectors
import socket
import sys
import time
from array import array
from bisect import bisect
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path

import hiredis
from harness import servers
from harness.generator import command, key_of
from harness.latency import Histogram
from harness.trials import Parser, Trial

from bench.one_node import BUCKET, OneNode, memory_limit, send_all

VALUE_BYTES = 1000
CONNECTIONS = 16
READ_SHARES = {"C": 1.0, "B": 0.95, "D": 0.95, "A": 0.5, "F": 0.5}
HEADINGS = "workload", "engine", "reads/s", "writes/s", "p50 ms", "p99 ms", "read amp.", "write amp.", "space", "errors"
COLOURS = {"lsm": "#d9822b", "btree": "#2b6cb0", "Redis": "#999999"}


@dataclass
class Result:
    system: str
    workload: str
    reads: int = 0
    writes: int = 0
    seconds: float = 0.0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    errors: int = 0
    read_amplification: float = 0.0
    write_amplification: float = 0.0
    space: float = 0.0

    def row(self) -> list[object]:
        rates = [f"{count / self.seconds:,.0f}" if count else "-" for count in (self.reads, self.writes)]
        figures = (self.p50_ms, self.p99_ms, self.read_amplification, self.write_amplification, self.space)
        return [self.workload, self.system, *rates, *(f"{each:.2f}" if each else "-" for each in figures), self.errors]


class Workloads:
    """A, B and C read or update. D reads the newest keys most, or inserts. F reads, or reads and then updates."""

    def __init__(self, keys: int) -> None:
        self.keys = keys
        self._rng = random.Random(1)
        self._weights = array("d", accumulate(rank**-0.99 for rank in range(1, keys + 1)))

    def write(self, number: int) -> bytes:
        return command(b"SET", key_of(number), self._rng.randbytes(VALUE_BYTES))

    def requests(self, result: Result, latencies: Histogram) -> Iterator[bytes]:
        """Those of one connection. Each is answered before the next is drawn."""
        name = result.workload
        while True:
            rank = bisect(self._weights, self._rng.random() * self._weights[-1])
            # Neither the newest nor the oldest keys of the load are the popular ones.
            number = self.keys - 1 - rank if name == "D" else rank * 2_654_435_761 % len(self._weights)
            is_read, began = self._rng.random() < READ_SHARES[name], time.perf_counter()
            if is_read or name == "F":
                yield command(b"GET", key_of(number))
                result.reads += 1
            if not is_read:
                if name == "D":
                    number, self.keys = self.keys, self.keys + 1
                yield self.write(number)
                result.writes += 1
            latencies.add(time.perf_counter() - began)

    def run(self, result: Result, port: int, bucket: str, seconds: float) -> None:
        latencies = Histogram()
        with ExitStack() as stack, selectors.DefaultSelector() as selector:
            for _ in range(CONNECTIONS):
                connection = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
                connection.sendall(command(b"SELECT", bucket.encode()))
                state = connection, hiredis.Reader(), self.requests(result, latencies)
                selector.register(connection, selectors.EVENT_READ, state)
            began = time.perf_counter()
            while time.perf_counter() < began + seconds:
                for key, _ in selector.select(1):
                    connection, reader, requests = key.data
                    if not (data := connection.recv(65536)):
                        raise servers.BenchmarkError(f"{result.system} has closed the connection")
                    reader.feed(data)
                    if (answer := reader.gets()) is not False:
                        # In D, the insert of the key may still be under way.
                        result.errors += isinstance(answer, Exception) or (answer is None and result.workload != "D")
                        connection.sendall(next(requests))
        result.seconds, result.p50_ms, result.p99_ms = seconds, latencies.percentile_ms(50), latencies.percentile_ms(99)


def measure(system: str, port: int, node: OneNode | None, keys: int, seconds: float) -> Iterator[Result]:
    workloads, bucket = Workloads(keys), BUCKET if node else "0"
    for name in ("load", *READ_SHARES):
        result = Result(system, name)
        if name == "C":
            workloads.run(Result(system, name), port, bucket, seconds)  # fills the caches
        before = node.disk_io() if node else (0, 0)
        if name == "load":
            began = time.perf_counter()
            send_all(port, bucket, map(workloads.write, range(keys)))
            result.writes, result.seconds = keys, time.perf_counter() - began
        else:
            workloads.run(result, port, bucket, seconds)
        if node:
            result.read_amplification = result.reads and (node.disk_io()[0] - before[0]) / result.reads / VALUE_BYTES
            node.flush()
            node.settle()
            result.write_amplification = result.writes and (node.disk_io()[1] - before[1]) / result.writes / VALUE_BYTES
            result.space = node.engine_bytes() / workloads.keys / VALUE_BYTES
        print(*result.row(), file=sys.stderr, flush=True)
        yield result


def as_svg(results: list[Result]) -> str:
    """Bars for each workload, as SVG."""
    panels: dict[str, Callable[[Result], float]] = {
        "reads a second, in thousands": lambda each: each.reads / each.seconds / 1000,
        "p99 in ms": lambda each: each.p99_ms,
        "write amplification": lambda each: each.write_amplification,
    }
    tops = [34 + 17 * at + 12 * sorted(READ_SHARES).index(each.workload) for at, each in enumerate(results)]
    parts = [
        f'<text x="8" y="{y + 12}">{each.workload} {each.system}</text>' for each, y in zip(results, tops, strict=True)
    ]
    for x, (title, figure) in zip(range(80, 800, 240), panels.items(), strict=True):
        parts.append(f'<text x="{x}" y="20" font-weight="bold">{title}</text>')
        for each, y in zip(results, tops, strict=True):
            if width := 180 * figure(each) / max(map(figure, results)):
                parts.append(f'<rect x="{x}" y="{y}" width="{width:.0f}" height="14" fill="{COLOURS[each.system]}"/>')
                parts.append(f'<text x="{x + width + 4:.0f}" y="{y + 12}">{figure(each):.1f}</text>')
    head = '<svg xmlns="http://www.w3.org/2000/svg" width="800" height="345" font-family="sans-serif" font-size="12">'
    return "\n".join([head, '<rect width="800" height="345" fill="white"/>', *parts, "</svg>\n"])


def run(
    trial: Trial, memory_mb: int, times: float, seconds: float, systems: list[str], plot: Path | None, no_limit: bool
) -> None:
    keys = int(times * (memory_mb << 20) / VALUE_BYTES)
    results: list[Result] = []
    for system in systems:
        with trial.part(system) as part:
            node = None
            if system != "Redis":
                behind = () if no_limit else part.enter_context(memory_limit(memory_mb << 20))
                node = part.enter_context(closing(OneNode(part.directory, behind=behind)))
                node.start()
                node.create(system)
            port = node.port if node else servers.redis_alone(part, part.directory / "redis").ports[0]
            results += measure(system, port, node, keys, seconds)
    results.sort(key=lambda each: each.workload)
    memory = "no limit" if no_limit else f"{memory_mb} MiB"
    title = f"{keys:,} keys, {memory} of memory, {CONNECTIONS} connections, {seconds:g} s each"
    trial.table(title, HEADINGS, [each.row() for each in results], 2)
    trial.expect_none([f"{each.workload} on {each.system}" for each in results if each.errors], "runs had errors")
    if plot:
        plot.write_text(as_svg([each for each in results if each.workload in READ_SHARES]))


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--memory-mb", type=int, default=256)
    parser.add_argument("--times", type=float, default=10, help="the values have so many times these bytes")
    parser.add_argument("--seconds", type=float, default=15)
    parser.add_some_of("--systems", COLOURS)
    parser.add_argument("--plot", type=Path, metavar="FILE.svg")
    parser.add_argument("--no-limit", action="store_true", help="do not limit the memory, which needs root")
    parser.run(run)
