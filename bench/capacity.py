"""What three nodes serve, beside Kvrocks and Redis: the full rate, the rate with a p99 below 10 ms, and a lone client's latency.

    python -m bench.capacity [--seconds 60] [--uses sessions,cache,counters,leaderboard,queue] [--only ringwise,kvrocks,redis]
                             [--memory default,small] [--read-ms 1]

Each use gets three new nodes. With `small` memory, they have a memtable of 16 MiB and caches of 12 MiB, so the data do not fit.
Redis has all data in memory. The load goes to all nodes of Ringwise, and to the primary of the others.

Fifty connections that wait for each reply give the full rate. The rate at 10 ms is an open loop (openloop.py), so a latency
counts from when its request was due. It begins below the full rate, and is lowered until it holds for the whole time.
With `--read-ms`, each read of a file takes so long, as on a cloud volume (harness/network_disk.py).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from itertools import product
from math import ceil
from random import Random
from typing import NamedTuple

from harness import generator, report, servers
from harness.generator import command, key_of
from harness.kvrocks import kvrocks
from harness.network_disk import NetworkDisk
from harness.servers import System
from harness.trials import Parser, Trial

from bench import openloop, pages
from ringwise.runtime.settings import block_cache_mb, default_cache_mb, default_memtable_mb

MEMTABLE_MB, CACHE_MB, LIMIT_MS = 16, 4, 10.0
CONNECTIONS, WINDOWS, FEW_REQUESTS = 50, 5, 2_000
FILLED_AT_ONCE, PLAYERS, QUEUES = 200, 1_000, 10

rng = Random(1)


class Use(NamedTuple):
    items: int  # keys, players or jobs
    fill: Callable[[range], bytes]
    request: Callable[[int], bytes]  # for a random item


def text(size: int) -> bytes:
    return rng.randbytes(size // 2).hex().encode()


def strings(value: Callable[[], bytes]) -> Callable[[range], bytes]:
    return lambda items: command(b"MSET", *(word for item in items for word in (key_of(item), value())))


def expiring(items: int, size: int, write_share: float) -> Use:
    def request(item: int) -> bytes:
        words = (b"SET", key_of(item), text(size), b"EX", b"3600")
        return command(*words) if rng.random() < write_share else command(b"GET", key_of(item))

    return Use(items, strings(lambda: text(size)), request)


def fill_board(items: range) -> bytes:
    return command(
        b"ZADD", key_of(items[0] // PLAYERS), *(word for each in items for word in (pages.score(), key_of(each)))
    )


def play(item: int) -> bytes:
    if rng.random() < 0.5:
        return command(b"ZREVRANGE", key_of(item // PLAYERS), b"0", b"9", b"WITHSCORES")
    return command(b"ZINCRBY", key_of(item // PLAYERS), b"10", key_of(item))


def fill_queue(items: range) -> bytes:
    return command(b"LPUSH", key_of(items[0] // FILLED_AT_ONCE % QUEUES), *(text(1_000) for _ in items))


def work(item: int) -> bytes:
    queue = key_of(item % QUEUES)
    return command(b"LPUSH", queue, text(1_000)) if rng.random() < 0.5 else command(b"RPOP", queue)


USES = {
    "sessions": expiring(300_000, 300, 1 / 3),
    "cache": expiring(100_000, 1_000, 1 / 10),
    "counters": Use(500_000, strings(lambda: b"0"), lambda item: command(b"INCR", key_of(item))),
    "leaderboard": Use(500_000, fill_board, play),
    "queue": Use(100_000, fill_queue, work),
}
# These have small memory.
SYSTEMS: dict[str, Callable[[Trial], System]] = {
    "ringwise": lambda trial: pages.ringwise(trial, MEMTABLE_MB, CACHE_MB, pages.PYTHON),
    "kvrocks": lambda trial: kvrocks(trial, trial.directory, MEMTABLE_MB, CACHE_MB + block_cache_mb(CACHE_MB)),
    "redis": lambda trial: servers.redis_replicated(trial, trial.directory),
}
WITH_DEFAULTS: dict[str, Callable[[Trial], System]] = {
    "ringwise": lambda trial: pages.ringwise(trial, default_memtable_mb(), default_cache_mb(), pages.PYTHON),
    "kvrocks": lambda trial: kvrocks(trial, trial.directory),
    "redis": SYSTEMS["redis"],
}
MEMORIES = {"default": WITH_DEFAULTS, "small": SYSTEMS}


def fill(system: System, use: Use) -> None:
    pages.send(system, [use.fill(range(at, at + FILLED_AT_ONCE)) for at in range(0, use.items, FILLED_AT_ONCE)], 4)


def filled(trial: Trial, start: Callable[[Trial], System], use: Use, read_ms: float) -> System:
    """Returns the system with the ports that get the load."""
    disk = NetworkDisk(trial.directory) if read_ms else None
    with disk.attached() if disk else nullcontext():
        system = start(trial)
    fill(system, use)
    if disk:
        disk.set_delay(read_ms)
    return system if system.key == "ringwise" else replace(system, ports=system.ports[:1])


def requests_of(use: Use, count: int) -> list[bytes]:
    return [use.request(rng.randrange(use.items)) for _ in range(count)]


def closed_loop(system: System, requests: list[bytes], connections: int) -> generator.Measured:
    if (found := generator.measure_all(system.ports, generator.ANY, requests, connections)).failures:
        raise servers.BenchmarkError(f"{system.title}: {found.failures} requests have failed: {found.first_failure}")
    return found


def full_rate(system: System, use: Use, seconds: float) -> tuple[float, float]:
    """Returns the mean rate and that of the worst window."""
    system.settle()
    rate, windows = closed_loop(system, requests_of(use, FEW_REQUESTS), CONNECTIONS).rps, []
    for _ in range(WINDOWS):
        windows.append(closed_loop(system, requests_of(use, ceil(rate * seconds / WINDOWS)), CONNECTIONS))
        rate = windows[-1].rps
    mean = sum(each.requests for each in windows) / sum(each.seconds for each in windows)
    return mean, min(each.rps for each in windows)


def cells(system: System, use: Use, seconds: float) -> list[str]:
    mean, worst = full_rate(system, use, seconds)
    system.settle()
    alone = closed_loop(system, requests_of(use, FEW_REQUESTS), 1)
    bench = openloop.Bench(system, requests_of(use, openloop.PREPARED), report.say)
    found = bench.highest(LIMIT_MS, seconds, mean)
    limited = f"{found.offered:,.0f} ({found.p99_ms:.1f})" if found else f"below {openloop.RATE_MIN}"
    return [f"{mean:,.0f} ({worst:,.0f})", limited, f"{alone.p50_ms:.2f}"]


def measure(trial: Trial, seconds: float, uses: list[str], only: list[str], memory: list[str], read_ms: float) -> None:
    rows = []
    for size, name, key in product(memory, uses, only):
        with trial.part(f"{size}-{name}-{key}") as part:
            system = filled(part, MEMORIES[size][key], USES[name], read_ms)
            rows.append([size, name, key.capitalize(), *cells(system, USES[name], seconds)])
        report.say(", ".join(rows[-1]))
    headings = ["memory", "use", "system", "full rate (worst window)", "at 10 ms (p99)", "lone client, median ms"]
    trial.table(f"Requests a second for {seconds:.0f} s", headings, rows, left=3)


def main() -> None:
    parser = Parser(__doc__)
    parser.add_argument("--seconds", type=float, default=60.0, help="how long a rate must hold")
    parser.add_argument("--read-ms", type=float, default=0.0, help="of a slow disk (default: the page cache)")
    parser.add_some_of("--uses", USES)
    parser.add_some_of("--only", SYSTEMS)
    parser.add_some_of("--memory", MEMORIES)
    parser.run(measure)


if __name__ == "__main__":
    main()
