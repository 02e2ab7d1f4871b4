"""One key gets 90% of the requests: the throughput beside that of a uniform load, and beside Redis.

    .venv/bin/python -m bench.hot_keys [--nodes 3,6]
    .venv/bin/python -m bench.hot_keys --counter --nodes 3,5 [--beside OTHER/.venv/bin/ringwise]

Fifty connections are spread over all nodes, at level `quorum`, without `cache_ms`. Uniform and hot runs alternate. The table has
their medians. The processor time of the busiest node shows what would limit a cluster with one machine for each node. At the end,
the hot counter and the hot set must have every write.

With --counter, all fifty increment one key as fast as they can. It fails if a number is repeated.
The runs of the two versions alternate.
"""

from __future__ import annotations

import random
import selectors
import socket
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from harness import generator, servers
from harness.dev_cluster import DevCluster
from harness.generator import Kind, command, key_of
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial, numbers

KEYS = 10_000
MEMBERS = 1_000_000  # so most SADDs add a new member
VALUE_BYTES = 100
HOT_SHARE = 0.9
CLIENTS = 50


class _Integers:
    """All replies that are a number."""

    def __contains__(self, reply: object) -> bool:
        return isinstance(reply, bytes) and reply[:1] == b":" and reply[-1:] == b"\n"


KINDS = {
    "GET": Kind(b"", 2, {b"$%d\r\n%b\r\n" % (VALUE_BYTES, b"x" * VALUE_BYTES)}),
    "INCR": Kind(b"", 1, _Integers()),
    "SADD": generator.ADD,
}


def request(name: str, number: int, rng: random.Random) -> bytes:
    key = key_of(number) if name == "GET" else f"{name}:{number}".encode()
    return command(name.encode(), key, *([b"%d" % rng.randrange(MEMBERS)] if name == "SADD" else []))


def measure(system: System, name: str, commands: Sequence[bytes]) -> tuple[float, float]:
    """Requests a second, and the microseconds of processor time that the busiest node spends on each."""
    before = {pid: servers.cpu_seconds([pid]) for pid in system.pids}
    measured = generator.measure_all(system.ports, KINDS[name], commands)
    if measured.failures:
        raise BenchmarkError(f"{measured.failures} requests failed: {measured.first_failure}")
    busiest_s = max(servers.cpu_seconds([pid]) - seconds for pid, seconds in before.items())
    return measured.rps, 1e6 * busiest_s / len(commands)


def compare(system: System, name: str, requests: int, rounds: int) -> list[object]:
    """The figures of one row. Key 0 is the hot one."""
    rng, hot_commands = random.Random(1), list[bytes]()
    runs: dict[float, list[tuple[float, float]]] = {0.0: [], HOT_SHARE: []}
    for share in [*runs] * rounds:
        drawn = [0 if rng.random() < share else rng.randrange(1, KEYS) for _ in range(requests)]
        commands = [request(name, number, rng) for number in drawn]
        hot_commands += [each for each, number in zip(commands, drawn, strict=True) if not number]
        runs[share].append(measure(system, name, commands))
    if name != "GET":
        read, expected = ("GET", len(hot_commands)) if name == "INCR" else ("SCARD", len({*hot_commands}))
        if str(reply := servers.ask(system.ports[0], read, f"{name}:0")) != str(expected):
            raise BenchmarkError(f"{read} of the hot key gives {reply}, not {expected}")
    (uniform, uniform_us), (hot, hot_us) = (map(median, zip(*each, strict=True)) for each in runs.values())
    return [round(uniform), round(hot), f"{hot / uniform:.2f}", round(uniform_us), round(hot_us)]


def run_hot(trial: Trial, sizes: list[int], requests: int, rounds: int) -> None:
    rows = []
    for nodes in (0, *sizes):
        title = f"Ringwise, {nodes} nodes" if nodes else "Redis alone"
        with trial.part(title) as part:
            system = (
                DevCluster.of(part, nodes=nodes).system
                if nodes
                else servers.redis_alone(part, part.directory / "redis")
            )
            generator.preload(system.ports[0], KEYS, VALUE_BYTES)
            rows += [[title, f"`{name}`", *compare(system, name, requests, rounds)] for name in KINDS]
    headings = (
        "system",
        "command",
        "uniform, a second",
        "hot, a second",
        "ratio",
        "busiest node: uniform, µs",
        "hot, µs",
    )
    trial.table("One hot key", headings, rows, 2)


def count_up(system: System, key: bytes, requests: int) -> tuple[float, float, float, int]:
    """Increments a second, processor µs for each, the busiest client's share over the least busy's, repeated numbers."""
    line, numbers, counts = command(b"INCR", key), set[bytes](), [0] * CLIENTS
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for client in range(CLIENTS):
            port = system.ports[client % len(system.ports)]
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", port), 10))
            selector.register(
                stack.enter_context(connection.makefile("rb")), selectors.EVENT_READ, (client, connection)
            )
        began, cpu_s, done = time.perf_counter(), system.cpu_seconds(), 0
        for each in selector.get_map().values():
            each.data[1].sendall(line)
        while done < requests:
            if not (ready := selector.select(10)):
                raise BenchmarkError("no reply to INCR for 10 s")
            for (replies, _, _, (client, connection)), _ in ready:
                if (reply := replies.readline())[:1] != b":":
                    raise BenchmarkError(f"INCR has failed: {reply!r}")
                numbers.add(reply)
                counts[client] += 1
                done += 1
                if done + CLIENTS <= requests:
                    connection.sendall(line)
        rate, cpu_us = done / (time.perf_counter() - began), 1e6 * (system.cpu_seconds() - cpu_s) / done
    return rate, cpu_us, max(counts) / max(1, min(counts)), done - len(numbers)


def run_counter(trial: Trial, sizes: list[int], requests: int, rounds: int, beside: Path | None) -> None:
    binaries, rows = {"this": servers.RINGWISE, **({"other": beside} if beside else {})}, []
    for nodes in sizes:
        with trial.part(f"{nodes} nodes") as part:
            systems = [
                DevCluster.of(part, name=name, nodes=nodes, program=binary).system for name, binary in binaries.items()
            ]
            pairs = [[count_up(each, b"counter:%d" % at, requests) for each in systems] for at in range(rounds)]
            for name, runs in zip(binaries, zip(*pairs, strict=True), strict=True):
                rates, cpu_us, shares, repeated = zip(*runs, strict=True)
                rows.append(
                    [nodes, name, round(median(rates)), round(median(cpu_us)), f"{max(shares):.2f}", sum(repeated)]
                )
                if name == "this":
                    part.expect(not any(repeated), "numbers repeat")
            if beside:
                ratio = median(ours[0] / theirs[0] for ours, theirs in pairs)
                trial.note(f"On {nodes} nodes, the rate is {ratio:.2f} of the other version's.")
    headings = "nodes", "version", "a second", "all nodes, µs", "busiest / least busy client", "repeated numbers"
    trial.table("One counter", headings, rows, 2)


def run(trial: Trial, nodes: list[int], requests: int, rounds: int, counter: bool, beside: Path | None) -> None:
    if counter:
        run_counter(trial, nodes, requests, rounds, beside)
    else:
        run_hot(trial, nodes, requests, rounds)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--nodes", type=numbers, default="3,6", help="sizes of clusters, with commas between them")
    parser.add_argument("--requests", type=int, default=10_000, help="of each run")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--counter", action="store_true", help="all clients increment one key")
    parser.add_argument("--beside", type=Path, help="with --counter: the `ringwise` program of another version")
    parser.run(run)
