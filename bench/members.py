"""What one member costs in a collection of ten and of a hundred thousand, beside Redis with two replicas (V3, V4).

    python -m bench.members [--pairs 3] [--sizes 10,1000,100000] [--requests 20000] [--connections 50] [--only HSET,ZADD]
                            [--alone] [--json FILE]

Each command goes to one key, unpipelined, from 50 connections of the unmodified `redis-benchmark`; Ringwise reads and writes at
`quorum`. Fifty writers of ten members are often at the same member, which a node then writes once for all of them; with
`--connections 1` each write is made by itself, and what remains of the difference is that of the size. Writes are measured once
more, beside Redis with `WAIT 1` behind each, which then knows as much of a second copy; there both are driven by
harness/generator.py. Systems and sizes alternate, and a ratio is taken inside a pair. *CPU* is the processor time of a command,
of all servers of a system together, until they are quiet again. *Growth* is that time beside the smallest collection's (1:
nothing more). Bytes are what one SADD adds to the commit log of each node. `--alone` leaves Redis out.

XADD trims its stream to its size. XACK needs an entry that was added and delivered, so its row is the mean of these three
commands, from one connection.
"""

from __future__ import annotations

import random
import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from statistics import median

import redis
from harness import generator, redis_benchmark, repetitions, report, servers
from harness.dev_cluster import DevCluster
from harness.latency import Histogram
from harness.repetitions import Result
from harness.trials import Parser, Trial, numbers

CONNECTIONS = 50
BATCH = 500  # members of a command that fills a collection
FILL_S_MAX = 30.0  # for one such command
NAME = b"m:%012d"  # as redis-benchmark writes its numbers
NEW = 1_000_000_000  # numbers that are drawn for new members

# By title. __rand_int__ is a member that is there, but for SADD.
COMMANDS = {
    "HGET": ("HGET", "hash:{size}", "m:__rand_int__"),
    "HSET": ("HSET", "hash:{size}", "m:__rand_int__", "a value of some length"),
    "SADD": ("SADD", "set:{size}", "n:__rand_int__"),
    "ZADD": ("ZADD", "sorted:{size}", "__rand_int__", "m:__rand_int__"),
    "ZINCRBY": ("ZINCRBY", "sorted:{size}", "1", "m:__rand_int__"),
    "ZRANGE 0 9": ("ZRANGE", "sorted:{size}", "0", "9"),
    "ZRANK": ("ZRANK", "sorted:{size}", "m:__rand_int__"),
    "XADD": ("XADD", "XADD:{size}", "MAXLEN", "{size}", "*", "field", "a value of some length"),
    "XACK": ("XADD", "XACK:{size}", "MAXLEN", "{size}", "*", "field", "a value of some length"),
}
STREAMS = ("XADD", "XACK")
WAITING = ("HSET", "SADD", "ZADD")  # what ZINCRBY answers is no count, so our generator cannot judge it
BESIDE_WAIT = "+wait"


@dataclass
class Run:
    """One command on one size and system."""

    command: str
    size: int
    system: str  # "redis…+wait" and "ringwise+wait": the second comparison of writes
    pair: int
    rps: float
    p99_ms: float
    cpu_us: float = 0.0  # of one command, all servers of the system


def fill(port: int, size: int) -> None:
    """A hash, a set and a sorted set of that size."""
    with socket.create_connection(("127.0.0.1", port), timeout=120) as connection:
        for kind, words in (
            (b"HSET", lambda i: (NAME % i, b"a value of some length")),
            (b"SADD", lambda i: (NAME % i,)),
            (b"ZADD", lambda i: (b"%d" % i, NAME % i)),
        ):
            key = {b"HSET": b"hash:%d", b"SADD": b"set:%d", b"ZADD": b"sorted:%d"}[kind] % size
            for start in range(0, size, BATCH):
                parts = [word for i in range(start, min(size, start + BATCH)) for word in words(i)]
                deadline = time.monotonic() + FILL_S_MAX
                answer = b""
                while not answer.startswith(b":"):  # it is tried again on a machine that is busy; that changes nothing
                    if time.monotonic() > deadline:
                        raise servers.BenchmarkError(f"{kind.decode()}: {answer[:200]!r}")
                    connection.sendall(generator.command(kind, key, *parts))
                    answer = connection.recv(4096)


def fill_stream(port: int, key: str, size: int) -> None:
    """It gets a group that has read everything."""
    script = "for _ = 1, ARGV[1] do redis.call('xadd', KEYS[1], '*', 'field', 'a value of some length') end"
    with redis.Redis(port=port, socket_timeout=FILL_S_MAX) as client:
        for start in range(0, size, BATCH):
            client.eval(script, 1, key, min(BATCH, size - start))
        client.xgroup_create(key, "group", "$")


def acknowledging(port: int, addition: Sequence[str], count: int) -> Result:
    """About so many commands: each entry is added, delivered and acknowledged."""
    key, latencies, began_s = addition[1], Histogram(), time.monotonic()
    with redis.Redis(port=port) as client:
        for _ in range(entries := max(1, count // 3)):
            id_ = client.execute_command(*addition)
            client.xreadgroup("group", "consumer", {key: ">"}, count=1)
            sent_s = time.monotonic()
            if client.xack(key, "group", id_) != 1:
                raise servers.BenchmarkError(f"entry {id_!r} of {key} was not pending")
            latencies.add(time.monotonic() - sent_s)
    rate = 3 * entries / (time.monotonic() - began_s)
    return Result(3 * entries, rate, latencies.percentile_ms(50), latencies.percentile_ms(99), 0)


def logged(directory: Path, port: int, size: int, count: int = 100) -> float:
    """Bytes that one SADD to a set of that size adds to the commit logs of all nodes."""

    def total() -> int:
        return sum(file.stat().st_size for file in directory.rglob("commit-*.log"))

    before = total()
    for number in range(count):
        servers.ask(port, "SADD", f"set:{size}", f"logged:{number}")
    return (total() - before) / count / servers.NODES


def once(system: servers.System, title: str, size: int, pair: int, requests: int, connections: int) -> Run:
    words = [word.format(size=size) for word in COMMANDS[title]]

    def load(count: int) -> Result:
        if title == "XACK":
            return acknowledging(system.ports[0], words, count)
        drawn = NEW if title == "SADD" else size
        return redis_benchmark.run_command(
            system.ports[0], words, requests=count, numbers=drawn, connections=connections
        )

    result = repetitions.run(system, load, requests, until_quiet=True)
    return Run(title, size, system.key, pair, result.rate, result.p99_ms, result.cpu_us)


def once_waiting(system: servers.System, title: str, size: int, pair: int, requests: int) -> Run:
    """With WAIT 1 behind each write to Redis, both by our generator."""
    kind = generator.ADD_WAIT if system.key.startswith("redis") else generator.ADD
    commands = spelled(COMMANDS[title], size, NEW if title == "SADD" else size, requests, pair)
    measured = generator.measure_all(system.ports[:1], kind, commands, CONNECTIONS)
    if measured.failures:
        raise servers.BenchmarkError(f"{title}: {measured.first_failure}")
    return Run(title, size, system.key + BESIDE_WAIT, pair, measured.rps, measured.p99_ms)


def spelled(words: Sequence[str], size: int, numbers: int, count: int, seed: int) -> list[bytes]:
    """A command so many times, as redis-benchmark sends it."""
    chance = random.Random(seed)
    text = [word.format(size=size) for word in words]
    return [
        generator.command(*(word.replace("__rand_int__", f"{chance.randrange(numbers):012}").encode() for word in text))
        for _ in range(count)
    ]


def ratio(runs: Sequence[Run], command: str, size: int, *, waiting: bool = False) -> float:
    """Requests a second beside Redis, pair by pair, the median; beside it without or with WAIT."""
    chosen = [each for each in runs if (each.command, each.size) == (command, size)]
    chosen = [each for each in chosen if each.system.endswith(BESIDE_WAIT) == waiting]
    by_pair: dict[int, dict[bool, float]] = {}
    for each in chosen:
        by_pair.setdefault(each.pair, {})[each.system.startswith("redis")] = each.rps
    return median(pair[False] / pair[True] for pair in by_pair.values())


def growth(runs: Sequence[Run], command: str, system: str, size: int) -> float:
    """Processor time beside the smallest collection, pair by pair, the median."""
    chosen = [each for each in runs if (each.command, each.system) == (command, system)]
    least = {each.pair: each.cpu_us for each in chosen if each.size == min(other.size for other in chosen)}
    return median(each.cpu_us / least[each.pair] for each in chosen if each.size == size)


HEADINGS = ("command", "members", "system", "requests/s", "p99 ms", "CPU us", "growth", "÷ Redis", "÷ WAIT 1")


def rows(runs: Sequence[Run]) -> list[list[str]]:
    """A line for each command, size and system; the command stands in its first."""
    plain = [each for each in runs if not each.system.endswith(BESIDE_WAIT)]
    systems = sorted({each.system for each in plain})
    made = []
    for command in dict.fromkeys(each.command for each in plain):
        lines = [(size, system) for size in sorted({each.size for each in plain}) for system in systems]
        for number, (size, system) in enumerate(lines):
            chosen = [each for each in plain if (each.command, each.size, each.system) == (command, size, system)]
            beside = len(systems) > 1 and system.startswith("ringwise")
            made.append(
                [
                    "" if number else command,
                    f"{size:,}",
                    system.partition("_")[0],
                    f"{median(each.rps for each in chosen):,.0f}",
                    f"{median(each.p99_ms for each in chosen):.2f}",
                    f"{median(each.cpu_us for each in chosen):.0f}",
                    f"{growth(runs, command, system, size):.2f}",
                    f"{ratio(runs, command, size):.2f}" if beside else "",
                    f"{ratio(runs, command, size, waiting=True):.2f}" if beside and command in WAITING else "",
                ]
            )
    return made


def measure(
    trial: Trial, pairs: int, sizes: list[int], requests: int, connections: int, only: list[str], alone: bool
) -> None:
    ringwise, runs = DevCluster.of(trial).system, list[Run]()
    systems = [ringwise] if alone else [ringwise, servers.redis_replicated(trial, trial.directory / "redis")]
    for system, size in product(systems, sizes):
        report.say(f"{system.title}: filling collections of {size:,}")
        fill(system.ports[0], size)
        for title in filter(only.__contains__, STREAMS):
            fill_stream(system.ports[0], f"{title}:{size}", size)
    bytes_logged = {size: logged(trial.directory, ringwise.ports[0], size) for size in sizes}
    for title in only:
        for pair, (size, system) in repetitions.alternating(pairs, list(product(sizes, systems))):
            runs.append(once(system, title, size, pair, requests, connections))
            report.say(f"{title:10} {size:>7,} {system.title}: {runs[-1].rps:,.0f}/s, {runs[-1].cpu_us:.0f} us")
            if title in WAITING and not alone:
                runs.append(once_waiting(system, title, size, pair, requests))
    trial.table("What a member costs", HEADINGS, rows(runs), left=2)
    for size, count in bytes_logged.items():
        trial.note(f"SADD to a set of {size:,}: {count:,.0f} bytes in the log of a node")
    trial.figures = {"runs": runs, "logged": bytes_logged}


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--sizes", type=numbers, default=[10, 1000, 100_000])
    parser.add_argument("--requests", type=int, default=20_000)
    parser.add_argument("--connections", type=int, default=CONNECTIONS)
    parser.add_some_of("--only", COMMANDS)
    parser.add_argument("--alone", action="store_true", help="without Redis")
    parser.run(measure)
