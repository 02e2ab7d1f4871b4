"""What people use a key-value store for, as requests, and a client that sends each to the first owner of its key."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, cast

from harness import generator, servers
from harness.generator import command
from harness.repetitions import Load, Result
from harness.servers import BenchmarkError, System

from ringwise.core.cluster.ring import slot_of

SESSION, PAGE = b"s" * 100, b"p" * 1000
PLAYERS = 1_000  # on each leaderboard
CLUSTER_PORT_OFFSET = 3000


@dataclass(frozen=True)
class Use:
    title: str
    keys: list[bytes]
    fill: Callable[[bytes], bytes]  # the request that makes a key
    request: Callable[[bytes], bytes]


def uses(keys: int) -> list[Use]:
    rng = random.Random(1)

    def named(prefix: bytes, count: int = keys) -> list[bytes]:
        return [b"%b:%012d" % (prefix, number) for number in range(count)]

    def expiring(title: str, value: bytes, write_share: float) -> Use:
        def write(key: bytes) -> bytes:
            return command(b"SET", key, value, b"EX", b"3600")

        def request(key: bytes) -> bytes:
            return write(key) if rng.random() < write_share else command(b"GET", key)

        return Use(title, named(title.encode()), write, request)

    def count(key: bytes) -> bytes:
        return command(b"INCR", key)

    def fill_board(key: bytes) -> bytes:
        return command(b"ZADD", key, *(word for each in range(PLAYERS) for word in (b"%d" % each, b"player:%d" % each)))

    def play(key: bytes) -> bytes:
        if rng.random() < 0.5:
            return command(b"ZREVRANGE", key, b"0", b"9", b"WITHSCORES")
        return command(b"ZINCRBY", key, b"10", b"player:%d" % rng.randrange(PLAYERS))

    return [
        expiring("sessions", SESSION, 1 / 3),
        expiring("cache", PAGE, 1 / 10),
        Use("counters", named(b"counter"), count, count),
        Use("leaderboard", named(b"board", 30), fill_board, play),
    ]


def first_owners(system: System) -> list[int]:
    """By slot: the port to which a cluster client sends its requests."""
    ranges = servers.ask(system.ports[0] + CLUSTER_PORT_OFFSET, "CLUSTER", "SLOTS", timeout_seconds=60)
    if not isinstance(ranges, list):
        raise BenchmarkError(f"CLUSTER SLOTS: {ranges}")
    return [owner[1] for first, last, owner, *_ in sorted(cast("list[Any]", ranges)) for _ in range(first, last + 1)]


class Client:
    """A cluster client with one use; for Redis, a client of the primary. It makes the keys first."""

    def __init__(self, system: System, use: Use) -> None:
        owners = first_owners(system) if system.key.startswith("ringwise") else None
        self._use = use
        self._ports = {key: owners[slot_of(key)] if owners else system.ports[0] for key in use.keys}
        filled = self._send(use.keys, use.fill, 4 * len(system.ports))
        if filled.failures:
            raise BenchmarkError(f"{system.title} refused the keys of {use.title}: {filled.first_failure}")

    def load(self, connections: int) -> Load:
        """With fewer connections than nodes, only the keys of so many nodes are used."""
        ports = sorted(set(self._ports.values()))[:connections]
        keys = [key for key, port in self._ports.items() if port in ports]
        return lambda count: Result.of(self._send(random.choices(keys, k=count), self._use.request, connections))

    def _send(self, keys: list[bytes], request: Callable[[bytes], bytes], connections: int) -> generator.Measured:
        commands: dict[int, list[bytes]] = {}
        for key in keys:
            commands.setdefault(self._ports[key], []).append(request(key))
        return generator.measure_routed(commands, connections)
