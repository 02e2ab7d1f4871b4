"""Clients that use a few linearizable keys through all nodes while one fails, and a check that one order explains all replies.

Each client sends GET, SET, SET NX, SET IFEQ, GETSET and DELEX, and waits for the reply before it sends the next command.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Sequence

import redis
from harness.clients import client_of
from harness.ledger import UNCONNECTED, code_of

from ringwise.sim.checks.linearizability import Call, Command, Register, Reply, check
from ringwise.sim.history import Outcome

KEYS = 8
CLIENTS_FOR_EACH_NODE = 2
PAUSE_S = 0.04
TIMEOUT_S = 5.0
CONFIGURATIONS_MAX = 2_000_000
UNCHANGED = ("NOQUORUM", "CLUSTERDOWN", "TRYAGAIN", "READONLYNODE", UNCONNECTED)  # then a command has no effect


class RegisterLoad:
    """The clients. `stop` ends them, and returns what they have seen."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._began_s = time.monotonic()
        self._over = threading.Event()
        self._calls: dict[bytes, list[Call]] = {b"register:%d" % number: [] for number in range(KEYS)}
        each = enumerate(port for port in ports for _ in range(CLIENTS_FOR_EACH_NODE))
        self._threads = [threading.Thread(target=self._run, args=(number, port)) for number, port in each]
        for thread in self._threads:
            thread.start()

    def stop(self) -> dict[bytes, list[Call]]:
        """The calls by key."""
        self._over.set()
        for thread in self._threads:
            thread.join()
        return self._calls

    def _run(self, number: int, port: int) -> None:
        rng, written, seen = random.Random(number), 0, dict.fromkeys(self._calls, b"nothing")
        with client_of(port, TIMEOUT_S, decode_responses=False) as client:
            while not self._over.wait(PAUSE_S * rng.uniform(0.5, 1.5)):
                key, written = rng.choice(list(self._calls)), written + 1
                value = b"%d.%d" % (number, written)
                command: Command = rng.choice(
                    [
                        (b"GET",),
                        (b"GET",),
                        (b"SET", value),
                        (b"SET", value, b"NX"),
                        (b"SET", value, b"IFEQ", seen[key]),
                        (b"GETSET", value),
                        (b"DELEX", b"IFEQ", seen[key]),
                    ]
                )
                call = self._call(client, number, key, command)
                self._calls[key].append(call)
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
