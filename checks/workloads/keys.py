"""Clients of plain keys, with redis-py. Each has a connection, keys and a ledger of its own (harness/ledger.py).

A `ClientProcess` keeps them apart from the other threads of a check, which would show in their latencies.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import random
import time
from collections.abc import Callable, Iterator, Sequence
from multiprocessing.connection import Connection
from typing import Any, Literal

from harness.clients import client_of
from harness.ledger import UNCONNECTED, Kind, Ledger, NotingClient
from harness.load import Load

Role = Literal["plain", "rmw", "victim", "bystander", "mixed"]

HEALTHY_TIMEOUT_S = 30.0
VICTIM_TIMEOUT_S = 2.0
PAUSE_S = 0.05  # after an error of the node that fails: a client would pause, too
HOT_KEYS = 8
RECENT_KEYS = 32
APPENDS_PER_KEY = 10
MIXED_KEYS = 1000  # of each thread
COUNTERS = 50  # of all threads together
THREADS: dict[Role, int] = {"plain": 4, "rmw": 4, "victim": 2, "bystander": 3, "mixed": 6}  # spread over the ports
VALUE_BYTES: dict[Role, int] = {"bystander": 100, "mixed": 100}  # the others write short values
_SPAWN = multiprocessing.get_context("spawn")


class KeyClient(NotingClient):
    """One connection and its keys."""

    def __init__(
        self, role: Role, port: int, name: str, count: Callable[[], None] = lambda: None, appends: bool = False
    ) -> None:
        self._timeout_s = VICTIM_TIMEOUT_S if role == "victim" else HEALTHY_TIMEOUT_S
        super().__init__(Ledger(), client_of(port, self._timeout_s), port)
        self.next_port = port  # another thread may change it
        self.next_generation = 0  # and this
        self._role = role
        self._name = name
        self._appends = appends
        self._count = count
        self._rng = random.Random(name)
        self._number = 0
        self._generation = 0
        self._recent: list[str] = []

    def step(self) -> None:
        """Keys of an earlier generation are left alone, even by reads, which would repair them."""
        if self._generation != self.next_generation:
            self._generation = self.next_generation
            self._recent.clear()
        if self.port != self.next_port:
            self.client.close()
            self.port = self.next_port
            self.client = client_of(self.port, self._timeout_s)
        if self._role == "mixed":
            self._mixed()
        elif self._role != "rmw":
            self._plain()
        elif self._appends:
            self._append()
        else:
            self._replace()

    def send(self, kind: Kind, *words: str) -> tuple[Any, str]:
        reply, error = super().send(kind, *words)
        if not error:
            self._count()
        elif self._role == "victim" or error == UNCONNECTED:
            time.sleep(PAUSE_S)
        return reply, error

    def _plain(self) -> None:
        chance = self._rng.random()
        if chance < 0.35 and self._recent:
            self.read(self._rng.choice(self._recent))
        elif chance < 0.45 and self._recent:
            key = self._rng.choice(self._recent)
            self.write("write", None, "DEL", key)
        else:
            hot = chance > 0.85
            key = self._key("hot", self._rng.randrange(HOT_KEYS)) if hot else self._key("new", self._number)
            value = self._value()
            self.write("write", value, "SET", key, value)
            self._remember(key)

    def _mixed(self) -> None:
        """Four reads to one write."""
        chance = self._rng.random()
        key = self._key("mixed", self._rng.randrange(MIXED_KEYS))
        if chance < 0.8:
            self.read(key)
        elif chance < 0.96:
            value = self._value()
            self.write("write", value, "SET", key, value)
        elif chance < 0.98:
            self.write("write", None, "DEL", key)
        else:
            self.increment(f"counter:{self._rng.randrange(COUNTERS)}")

    def _append(self) -> None:
        key, token = self._key("appended", self._number // APPENDS_PER_KEY), self._value() + ","
        self.ledger.key(key).appended = True
        self.write("rmw", token, "APPEND", key, token)
        if not self._number % APPENDS_PER_KEY:
            self.read(key)

    def _replace(self) -> None:
        """Read with context, replaced with it: as a client with data of its own to merge does."""
        hot = self._rng.random() < 0.5
        key = self._key("hot", self._rng.randrange(HOT_KEYS)) if hot else self._key("put", self._number)
        reply, error = self.send("read", "RW.GET", key)
        if not error:
            self.judge(key, *(sibling["value"] for sibling in reply["siblings"]))
            value = self._value()
            self.write("rmw", value, "RW.PUT", key, value, "CONTEXT", reply["context"])

    def _value(self) -> str:
        self._number += 1
        return f"{self._name}.{self._number}".ljust(VALUE_BYTES.get(self._role, 0), "x")

    def _key(self, what: str, number: int) -> str:
        return f"{self._name}:{self._generation}:{what}:{number}"

    def _remember(self, key: str) -> None:
        if key not in self._recent:
            self._recent = [*self._recent[-RECENT_KEYS + 1 :], key]


@contextlib.contextmanager
def using_keys(ports: Sequence[int], rate: float = 200) -> Iterator[Ledger]:
    """Meanwhile, a client in this process uses each port, at this rate. The ledger has their notes afterwards."""
    whole, clients = Ledger(), [KeyClient("plain", port, f"client{number}") for number, port in enumerate(ports)]
    try:
        with Load([client.step for client in clients], rate=rate):
            yield whole
    finally:
        for client in clients:
            client.client.close()
            whole.add(client.ledger)


def _serve(channel: Connection, counter: Any, role: Role, name: str, ports: Sequence[int], rate: float) -> None:
    """The process: runs its threads, and answers the parent until that says stop, or is gone."""

    def count() -> None:
        with counter.get_lock():
            counter.value += 1

    clients = [
        KeyClient(role, ports[number % len(ports)], f"{name}{number}", count, appends=number % 2 == 0)
        for number in range(THREADS[role])
    ]
    with Load([client.step for client in clients], rate=rate / len(clients)), contextlib.suppress(EOFError):
        while (since_s := channel.recv()) is not None:
            if isinstance(since_s, list):
                for number, client in enumerate(clients):
                    client.next_port = since_s[number % len(since_s)]
                continue
            for client in clients:
                client.next_generation += 1
            noted = [pair for client in clients for pair in list(client.ledger.keys.items())]
            channel.send([key for key, note in noted if note.written_s >= since_s])
    whole = Ledger()
    for client in clients:
        whole.add(client.ledger)
    channel.send(whole)


class ClientProcess:
    """A client process, seen from the one that started it. Its keys begin with `name`."""

    def __init__(self, role: Role, ports: Sequence[int], rate: float, name: str = "") -> None:
        self.role = role
        self._counter = _SPAWN.Value("Q", 0)
        self._channel, other = _SPAWN.Pipe()
        self._process = _SPAWN.Process(
            target=_serve, args=(other, self._counter, role, name or role, ports, rate), daemon=True
        )
        self._process.start()
        other.close()

    def answered(self) -> int:
        """Operations answered without an error so far."""
        return int(self._counter.value)

    def connect(self, ports: Sequence[int]) -> None:
        """The threads go on through these nodes."""
        self._channel.send(list(ports))

    def written_since(self, since_s: float) -> list[str]:
        """Keys written since then; from now on the process leaves them alone."""
        self._channel.send(since_s)
        keys: list[str] = self._channel.recv()
        return keys

    def stop(self) -> Ledger:
        self._channel.send(None)
        ledger: Ledger = self._channel.recv()
        self._process.join()
        return ledger

    def abandon(self) -> None:
        """However the scenario ended."""
        if self._process.is_alive():
            self._process.kill()
            self._process.join()
