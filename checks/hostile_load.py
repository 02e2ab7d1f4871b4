"""Many clients in one event loop, each with one write under way. They note the outcomes in a ledger (harness/ledger.py)."""

from __future__ import annotations

import asyncio
import re
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple, cast

import hiredis
from harness.generator import command
from harness.ledger import Key

ANSWER_S = 10.0  # a client that waits longer gives the write up
AFTER_ERROR_S = 0.1
RECONNECT_S = 1.0
SWEEP_S = 0.25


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
        self.answer_s = answer_s
        self.pause_s = pause_s  # of a client between two writes
        self.answered = 0
        self.slowest_s = 0.0
        self.errors: Counter[str] = Counter()  # by text, with # for numbers
        self.over = False
        self._clients = [_Client(self, ports[number % len(ports)], work) for number, work in enumerate(works)]

    async def run(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        connecting = [client.connect() for client in self._clients]
        while time.monotonic() < deadline:
            await asyncio.sleep(SWEEP_S)
            self._sweep()
        self.over = True
        while any(client.pending for client in self._clients):
            await asyncio.sleep(SWEEP_S)
            self._sweep()
        for client in self._clients:
            client.end()
        await asyncio.gather(*connecting, return_exceptions=True)

    def failed(self, text: str) -> None:
        self.errors[without_numbers(text)] += 1

    def _sweep(self) -> None:
        now = time.monotonic()
        for client in self._clients:
            if client.pending and now - client.sent_s > self.answer_s:
                client.give_up()


class _Client(asyncio.Protocol):
    def __init__(self, crowd: Crowd, port: int, work: Iterator[Write]) -> None:
        self.crowd = crowd
        self.port = port
        self.work = work
        self.pending: Write | None = None
        self.sent_s = 0.0
        self.transport: asyncio.Transport | None = None
        self.reader = hiredis.Reader(encoding="utf-8", errors="replace")

    def connect(self) -> asyncio.Task[None]:
        return asyncio.get_running_loop().create_task(self._connect())

    async def _connect(self) -> None:
        loop = asyncio.get_running_loop()
        while not self.crowd.over:
            try:
                await asyncio.wait_for(loop.create_connection(lambda: self, "127.0.0.1", self.port), ANSWER_S)
                return
            except OSError as error:
                self.crowd.failed(f"cannot connect: {type(error).__name__}")
                await asyncio.sleep(RECONNECT_S)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's is one in all but name
        self.reader = hiredis.Reader(encoding="utf-8", errors="replace")
        self._send()

    def _send(self) -> None:
        if self.crowd.over or self.transport is None or self.pending:
            return
        self.pending = next(self.work)
        self.sent_s = time.monotonic()
        self.transport.write(command(*self.pending.words))

    def data_received(self, data: bytes) -> None:
        self.reader.feed(data)
        while (answer := self.reader.gets()) is not False:
            self._answered(answer)

    def _answered(self, answer: object) -> None:
        crowd, write = self.crowd, self.pending
        self.pending = None
        crowd.slowest_s = max(crowd.slowest_s, time.monotonic() - self.sent_s)
        pause_s = crowd.pause_s
        if isinstance(answer, Exception):
            text, pause_s = str(answer), max(pause_s, AFTER_ERROR_S)
            crowd.failed(text)
            if write and text.startswith("UNKNOWN"):
                write.note.doubt(write.value, self.sent_s)
            if text.startswith("ERR max number of clients"):  # said once, to a connection that is no use
                if self.transport is not None:
                    self.transport.abort()
                return
        elif write:
            crowd.answered += 1
            write.note.acknowledge(write.value, self.sent_s)
        if pause_s:
            asyncio.get_running_loop().call_later(pause_s, self._send)
        else:
            self._send()

    def give_up(self) -> None:
        self._doubt(f"no answer within {self.crowd.answer_s:g} s")
        if self.transport is not None:
            self.transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self.transport = None
        if self.pending:
            self._doubt(f"connection lost before the answer: {type(error).__name__ if error else 'closed by the node'}")
        if not self.crowd.over:
            asyncio.get_running_loop().call_later(RECONNECT_S, self.connect)

    def _doubt(self, text: str) -> None:
        self.crowd.failed(text)
        if self.pending:
            self.pending.note.doubt(self.pending.value, self.sent_s)
        self.pending = None

    def end(self) -> None:
        if self.transport is not None:
            self.transport.abort()
