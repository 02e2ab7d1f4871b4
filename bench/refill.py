"""A node back with an empty disk while the cluster serves: how long until every key is on all N again, what requests notice (T4).

    python -m bench.refill [--keys 1000000] [--share 0.3] [--capacity REQUESTS/S] [--json FILE]

The capacity is the highest rate at which the 99th percentile stays below 10 ms (bench/openloop.py), with two reads to one write.
At `share` of it, open loop, over the nodes that stay: some seconds with all nodes up, then one is killed, its directory removed,
`ringwise replace` said and `ringwise dev start`, and the load goes on until it is filled.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass

import uvloop
from harness import generator, report, servers
from harness.clients import info_if_up, total
from harness.dev_cluster import DevCluster
from harness.latency import Histogram
from harness.trials import Parser, Trial

from bench.openloop import Bench, Load, drive, reads_and_writes

CHUNK_S = 2.0
BEFORE_S = 10.0
FILLED_S_MAX = 600.0
CAPACITY_LIMIT_MS = 10.0


@dataclass
class Phase:
    """The load of one phase."""

    seconds: float
    p50_ms: float
    p99_ms: float
    p999_ms: float
    failures: int
    first_failure: str
    idle: float  # share of the machine's processors that nobody used


@dataclass
class Refill:
    keys: int
    capacity: float
    rate: float
    seconds: float  # from the start of the empty node until it counts as an owner again
    keys_per_s: float
    received: int
    before: Phase
    filling: Phase


def load(bench: Bench, ports: list[int], rate: float, is_over: Callable[[float], bool]) -> Phase:
    """Chunks of the same schedule. `is_over` gets the seconds so far."""
    latencies, failures, first = Histogram(), 0, ""
    began, cpu = time.monotonic(), servers.machine_cpu_seconds()
    while not is_over(time.monotonic() - began):
        chunk = Load(bench.requests, rate, CHUNK_S)
        chunk.latencies = latencies
        uvloop.run(drive(chunk, ports))
        failures += chunk.failures
        first = first or chunk.first_failure
    took = time.monotonic() - began
    used = (servers.machine_cpu_seconds() - cpu) / took / (os.cpu_count() or 1)
    p50, p99, p999 = (latencies.percentile_ms(percent) for percent in (50, 99, 99.9))
    return Phase(took, p50, p99, p999, failures, first, max(0.0, 1 - used))


def run(trial: Trial, keys: int, share: float, capacity: float | None, before_s: float = BEFORE_S) -> Refill:
    cluster = DevCluster.of(trial)
    system, (*staying, victim) = cluster.system, cluster.system.ports
    generator.preload(staying[0], keys, 100)
    bench = Bench(system, reads_and_writes(keys, 100), report.say)
    if capacity is None:
        best = bench.highest(CAPACITY_LIMIT_MS, 10.0)
        if best is None:
            raise servers.BenchmarkError("the cluster holds no rate")
        capacity = best.offered
    rate = capacity * share
    system.settle()
    before = load(bench, staying, rate, lambda seconds: seconds > before_s)
    cluster.kill(3)
    time.sleep(1.0)
    cluster.replace_disk(3)
    starting = trial.enter_context(ThreadPoolExecutor(1)).submit(cluster.start, 3)
    servers.until(lambda: bool(info_if_up(victim).get("epoch")), "the empty node is a member")

    def is_filled(seconds: float) -> bool:
        if seconds > FILLED_S_MAX:
            raise servers.BenchmarkError(f"not filled after {FILLED_S_MAX:.0f} s: {info_if_up(victim)}")
        return info_if_up(victim).get("filling") == 0

    filling = load(bench, staying, rate, is_filled)
    starting.result()
    received = total([victim], "fill_received")
    return Refill(keys, capacity, rate, filling.seconds, keys / filling.seconds, received, before, filling)


def measure(trial: Trial, keys: int, share: float, capacity: float | None) -> None:
    found = run(trial, keys, share, capacity)
    title = (
        f"{found.keys:,} keys on all copies again after {found.seconds:.1f} s, {found.keys_per_s:,.0f} keys/s, at "
        f"{found.rate:,.0f} requests/s ({found.rate / found.capacity:.0%} of {found.capacity:,.0f}); p99 "
        f"{found.filling.p99_ms / found.before.p99_ms:.1f} times"
    )
    headings = "", "seconds", "p50 ms", "p99 ms", "p99.9 ms", "failures", "idle"
    rows = [
        [name, round(each.seconds), each.p50_ms, each.p99_ms, each.p999_ms, each.failures, f"{each.idle:.0%}"]
        for name, each in (("before", found.before), ("while filling", found.filling))
    ]
    trial.table(title, headings, rows)
    trial.figures = asdict(found)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--share", type=float, default=0.3)
    parser.add_argument("--capacity", type=float, help="requests a second, where it was measured before")
    parser.run(measure)
