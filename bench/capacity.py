"""The highest rate at which 99% of the requests take under 10 ms, with data beyond memory, beside Kvrocks and Redis.

    python -m bench.capacity [--seconds 60] [--uses sessions,cache,counters,leaderboard,queue] [--only ringwise,kvrocks,redis]
                             [--read-ms 1]

Each use gets three new nodes, with a memtable of 16 MiB and caches of 12 MiB; Redis has all data in memory. The load is an open
loop (openloop.py), so a latency counts from when its request was due. It goes to all nodes of Ringwise, and to the primary of the
others. After a warm-up, short probes find a rate, which is then lowered until it holds for the whole time.
With `--read-ms`, each read of a file takes so long, as on a cloud volume (harness/network_disk.py).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from random import Random
from typing import NamedTuple

from harness import report, servers
from harness.generator import command, key_of
from harness.kvrocks import kvrocks
from harness.network_disk import NetworkDisk
from harness.servers import System
from harness.trials import Parser, Trial

from bench import openloop, pages
from ringwise.runtime.settings import block_cache_mb

MEMTABLE_MB, CACHE_MB, LIMIT_MS = 16, 4, 10.0
RATE_MIN, STEP, WARM_UP_S = 100, 1.4, 10.0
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
SYSTEMS: dict[str, Callable[[Trial], System]] = {
    "ringwise": lambda trial: pages.ringwise(trial, MEMTABLE_MB, CACHE_MB, pages.PYTHON),
    "kvrocks": lambda trial: kvrocks(trial, trial.directory, MEMTABLE_MB, CACHE_MB + block_cache_mb(CACHE_MB)),
    "redis": lambda trial: servers.redis_replicated(trial, trial.directory),
}


def fill(system: System, use: Use) -> None:
    pages.send(system, [use.fill(range(at, at + FILLED_AT_ONCE)) for at in range(0, use.items, FILLED_AT_ONCE)], 4)


def filled(trial: Trial, key: str, use: Use, read_ms: float) -> System:
    disk = NetworkDisk(trial.directory) if read_ms else None
    with disk.attached() if disk else nullcontext():
        system = SYSTEMS[key](trial)
    fill(system, use)
    if disk:
        disk.set_delay(read_ms)
    return system


def highest(system: System, use: Use, seconds: float) -> str:
    is_ours = system.key == "ringwise"
    requests = [use.request(rng.randrange(use.items)) for _ in range(openloop.PREPARED)]
    bench = openloop.Bench(system if is_ours else replace(system, ports=system.ports[:1]), requests, report.say)
    first_rate = 500 if is_ours else 8_000
    bench.probe(first_rate, WARM_UP_S)
    found = bench.highest(LIMIT_MS, seconds, first_rate=first_rate, least_rate=RATE_MIN, step=STEP)
    return f"{found.offered:,.0f} ({found.p99_ms:.1f})" if found else f"below {RATE_MIN}"


def measure(trial: Trial, seconds: float, uses: list[str], only: list[str], read_ms: float = 0.0) -> None:
    rows = [[name] for name in uses]
    for row in rows:
        for key in only:
            with trial.part(f"{row[0]}-{key}") as part:
                row.append(highest(filled(part, key, USES[row[0]], read_ms), USES[row[0]], seconds))
            report.say(f"{row[0]}, {key}: {row[-1]}")
    trial.table(f"Requests a second for {seconds:.0f} s (p99 in ms)", ["use", *map(str.capitalize, only)], rows)


def main() -> None:
    parser = Parser(__doc__)
    parser.add_argument("--seconds", type=float, default=60.0, help="how long a rate must hold")
    parser.add_argument("--read-ms", type=float, default=0.0, help="of a slow disk (default: the page cache)")
    parser.add_some_of("--uses", USES)
    parser.add_some_of("--only", SYSTEMS)
    parser.run(measure)


if __name__ == "__main__":
    main()
