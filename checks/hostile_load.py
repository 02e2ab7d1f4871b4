"""Many clients in one event loop, each with one write under way, and a ledger of what was acknowledged.

A member or key has one writer, so the ledger knows what a read may show at the end: the last value acknowledged, or one whose
outcome is unknown since. A refused write was not applied, and must not be seen either.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple, cast

import hiredis
import redis
from harness.generator import command

from checks.chaos_load import Key

ANSWER_S = 10.0  # a client that waits longer gives the write up
AFTER_ERROR_S = 0.1
RECONNECT_S = 1.0
SWEEP_S = 0.25
MEMBERS_AT_ONCE = 500
PATIENCE_S = 30.0  # for a node that cannot be read from at the end


class Write(NamedTuple):
    """A command, and what its acknowledgement means."""

    words: Sequence[bytes]
    note: Key
    value: str | None


class Ledger:
    """What should be there, by the command that reads it: `MGET` of keys, `HMGET`, `SMISMEMBER` or `ZMSCORE` of a collection."""

    def __init__(self, value_bytes: int = 0) -> None:
        self.value_bytes = value_bytes  # of strings, which are filled up with x
        self.notes: dict[tuple[str, ...], dict[str, Key]] = {}

    def of(self, *words: str) -> dict[str, Key]:
        return self.notes.setdefault(words, {})

    def lost(self, client: redis.Redis) -> list[str]:
        """Everything that one node shows otherwise than it was acknowledged."""
        found = []
        at_once = max(1, min(MEMBERS_AT_ONCE, (4 << 20) // max(1, self.value_bytes)))
        for words, notes in self.notes.items():
            names = list(notes)
            for start in range(0, len(names), at_once):
                part = names[start : start + at_once]
                answers = _patiently(client, *words, *part)
                for name, answer in zip(part, answers, strict=True):
                    shown = self._shown(words[0], answer)
                    if not notes[name].allows(shown):
                        found.append(f"{' '.join(words)} {name}: {shown!r}, written {notes[name].acknowledged!r}")
        return found

    def acknowledged(self) -> int:
        return sum(note.written_s > 0 and not note.unknown for notes in self.notes.values() for note in notes.values())

    def _shown(self, reader: str, answer: Any) -> str | None:
        if reader == "SMISMEMBER":
            return "1" if answer else None
        if answer is None or reader == "HMGET":
            return cast("str | None", answer)
        if reader == "ZMSCORE":
            return str(int(answer))
        value = answer.rstrip("x")
        return value if len(answer) == self.value_bytes else f"{len(answer)} bytes of {value[:40]}"


def without_numbers(text: str) -> str:
    """So that errors of one kind are counted together."""
    return re.sub(r"\d+", "#", text)[:200]


def _patiently(client: redis.Redis, *words: str) -> Any:
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return client.execute_command(*words)  # type: ignore[no-untyped-call]
        except redis.RedisError:
            if time.monotonic() > deadline:
                raise
            time.sleep(AFTER_ERROR_S)


class Crowd:
    """Clients that write, each with one command under way, until the time is over."""

    def __init__(self, ports: Sequence[int], works: Iterable[Iterator[Write]], pause_s: float = 0.0) -> None:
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
            if client.pending and now - client.sent_s > ANSWER_S:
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
        self._doubt(f"no answer within {ANSWER_S:g} s")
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
