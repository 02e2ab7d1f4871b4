"""Many clients, each with one write under way. They note the outcomes in a ledger (harness/ledger.py)."""

from __future__ import annotations

import re
import socket
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from harness.ledger import Key
from harness.load import Load
from harness.servers import exchange

ANSWER_S = 10.0  # a client that waits longer gives the write up
AFTER_ERROR_S = 0.1
RECONNECT_S = 1.0


class Write(NamedTuple):
    """A command, and what its acknowledgement means."""

    words: Sequence[bytes]
    note: Key
    value: str | None


def without_numbers(text: str) -> str:
    """So that errors of one kind are counted together."""
    return re.sub(r"\d+", "#", text)[:200]


class Crowd:
    """Clients that write, each with one command under way, until the time is over."""

    def __init__(
        self, ports: Sequence[int], works: Iterable[Iterator[Write]], pause_s: float = 0.0, answer_s: float = ANSWER_S
    ) -> None:
        self._pause_s = pause_s  # of a client between two writes
        self._clients = [_Client(ports[number % len(ports)], work, answer_s) for number, work in enumerate(works)]
        self.answered = 0
        self.slowest_s = 0.0
        self.errors: Counter[str] = Counter()  # by text, with # for numbers

    def run(self, seconds: float) -> None:
        with Load([client.step for client in self._clients], pause_s=self._pause_s):
            time.sleep(seconds)
        for client in self._clients:
            client.close()
            self.answered += client.answered
            self.slowest_s = max(self.slowest_s, client.slowest_s)
            self.errors.update(map(without_numbers, client.errors))


class _Client:
    """It has a bare socket, because redis-py would take more processor time than the nodes."""

    def __init__(self, port: int, work: Iterator[Write], answer_s: float) -> None:
        self.answered, self.slowest_s = 0, 0.0
        self.errors: list[str] = []
        self._port, self._work, self._answer_s = port, work, answer_s
        self._connection: socket.socket | None = None

    def step(self) -> None:
        try:
            self._connection = self._connection or socket.create_connection(("127.0.0.1", self._port), self._answer_s)
        except OSError as error:
            self._give_up(f"cannot connect: {type(error).__name__}")
            return
        write, sent_s = next(self._work), time.monotonic()
        try:
            answer = exchange(self._connection, *write.words)
        except OSError as error:
            write.note.doubt(write.value, sent_s)
            self._give_up(f"no answer: {type(error).__name__}")
            return
        self.slowest_s = max(self.slowest_s, time.monotonic() - sent_s)
        text = str(answer) if isinstance(answer, Exception) else ""
        write.note.note(write.value, sent_s, text.partition(" ")[0])
        if text.startswith("ERR max number of clients"):  # said once, to a connection that is no use
            self._give_up(text)
        elif text:
            self.errors.append(text)
            time.sleep(AFTER_ERROR_S)
        else:
            self.answered += 1

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _give_up(self, error: str) -> None:
        self.errors.append(error)
        self.close()
        time.sleep(RECONNECT_S)
