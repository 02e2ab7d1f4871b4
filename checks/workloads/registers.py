"""Clients that use a few linearizable keys through all nodes while one fails, and a check that one order explains all replies.

Each client sends GET, SET, SET NX, SET IFEQ, GETSET and DELEX, and waits for the reply before it sends the next command.
"""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from functools import partial
from itertools import count

import redis
from harness.clients import client_of
from harness.ledger import UNCONNECTED, code_of
from sim.checks.linearizability import Call, Command, Register, Reply, check
from sim.history import Outcome

KEYS = 8
CLIENTS_FOR_EACH_NODE = 2
TIMEOUT_S = 5.0
CONFIGURATIONS_MAX = 2_000_000
UNCHANGED = ("NOQUORUM", "CLUSTERDOWN", "TRYAGAIN", "READONLYNODE", UNCONNECTED)  # then a command has no effect


class Registers:
    """`roles` are the clients, and `calls` has by key what they have seen."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._began_s, self._numbers = time.monotonic(), count()
        self.calls: dict[bytes, list[Call]] = {b"register:%d" % number: [] for number in range(KEYS)}
        self.roles = [
            partial(self._step, client_of(port, TIMEOUT_S, decode_responses=False), number, {})
            for number, port in enumerate([*ports] * CLIENTS_FOR_EACH_NODE)
        ]

    def _step(self, client: redis.Redis, number: int, seen: dict[bytes, bytes]) -> None:
        key, value = random.choice(list(self.calls)), b"%d.%d" % (number, next(self._numbers))
        command: Command = random.choice(
            [
                (b"GET",),
                (b"GET",),
                (b"SET", value),
                (b"SET", value, b"NX"),
                (b"SET", value, b"IFEQ", seen.get(key, b"nothing")),
                (b"GETSET", value),
                (b"DELEX", b"IFEQ", seen.get(key, b"nothing")),
            ]
        )
        call = self._call(client, number, key, command)
        self.calls[key].append(call)
        if isinstance(call.reply, bytes) and command[0] == b"GET":
            seen[key] = call.reply

    def _call(self, client: redis.Redis, number: int, key: bytes, command: Command) -> Call:
        name, *rest = command
        reply: Reply = None
        outcome: Outcome = "ok"
        began_ms = self._now_ms()
        try:
            reply = client.execute_command("RW.AT", "linearizable", name, key, *rest)  # type: ignore[no-untyped-call]
        except redis.RedisError as error:
            outcome = "refused" if code_of(error) in UNCHANGED else "unknown"
        return Call(number, began_ms, self._now_ms(), command, reply, outcome)

    def _now_ms(self) -> float:
        return (time.monotonic() - self._began_s) * 1000


def explain(calls: dict[bytes, list[Call]]) -> list[str]:
    """A text for each key whose replies no order explains."""
    found = {key: check(each, Register(), limit=CONFIGURATIONS_MAX) for key, each in calls.items()}
    return [f"{key.decode()}: {explanation}" for key, explanation in found.items() if explanation is not None]
