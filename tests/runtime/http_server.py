"""An HTTP server on a real socket, and requests for it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import uvloop
from prometheus_client import CollectorRegistry
from tests.runtime.certificates import certificates, trusting
from tests.runtime.helpers import PATIENCE_S, IdleNode, until
from tests.server.fake import FakeNode

from ringwise.core.consistency import Level
from ringwise.core.replication.reads.batch import About
from ringwise.core.sink import Sink
from ringwise.runtime.http import LIMITS, HttpServer, Limits
from ringwise.runtime.turn import Turn
from ringwise.server.connection.clients import Clients, Passwords


class Node(FakeNode, IdleNode):
    broken = False
    turns = 0
    timers = property(lambda self: self.peers.timers)

    def advance(self, past_ms): ...
    def begin(self, wall_ms: int, now_ms: float, past_ms: float = 0.0) -> None:
        self.turns += 1

    def get(self, key: bytes, level: Level, sink: Sink, index: int, *, about: About | None = None) -> None:
        if self.broken:
            raise RuntimeError("as a mistake in the program would")
        super().get(key, level, sink, index)


class Port:
    """A listening server, and bare sockets to it."""

    def __init__(self, server: HttpServer, node: Node) -> None:
        self.server = server
        self.node = node
        self.address = server._listeners[0].getsockname()
        self.writers: list[asyncio.StreamWriter] = []

    async def open(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection(*self.address, ssl=trusting() if self.server._tls else None)
        self.writers.append(writer)
        return reader, writer

    async def request(self, sent: bytes) -> tuple[int, dict[str, str], Any]:
        """Sends these bytes on a new connection; returns the first answer."""
        reader, writer = await self.open()
        try:
            writer.write(sent)
            return await answer(reader)
        finally:
            writer.close()

    async def check_works(self) -> None:
        """Other clients are served."""
        status, _, _ = await self.request(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        assert status == 200


async def answer(reader: asyncio.StreamReader) -> tuple[int, dict[str, str], Any]:
    head = await reader.readuntil(b"\r\n\r\n")
    first, *lines = head.decode().strip().split("\r\n")
    headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
    body = await reader.readexactly(int(headers.get("content-length", 0)))
    return int(first.split()[1]), headers, json.loads(body) if body else None


def run(
    test: Callable[[Port], Awaitable[None]],
    limits: Limits = LIMITS,
    *,
    delay: bool = False,
    passwords: Passwords | None = None,
    has_tls: bool = False,
) -> None:
    async def main() -> None:
        async with opened(limits, delay=delay, passwords=passwords, has_tls=has_tls) as port:
            await asyncio.wait_for(test(port), PATIENCE_S)

    uvloop.run(main())


@asynccontextmanager
async def opened(limits: Limits, *, delay: bool, passwords: Passwords | None, has_tls: bool) -> AsyncIterator[Port]:
    loop = asyncio.get_running_loop()
    unexpected: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _, context: unexpected.append(context))
    node = Node(delay=delay)

    def fail(error: BaseException) -> None:
        unexpected.append({"exception": error})

    turn = Turn(loop, node, node, lambda: None, fail)
    tls = certificates().clients if has_tls else None
    server = HttpServer(loop, turn, node, CollectorRegistry(), limits, Clients(passwords=passwords), tls)
    await server.listen("127.0.0.1", 0)
    port = Port(server, node)
    try:
        yield port
    finally:
        for writer in port.writers:
            writer.transport.abort()
        await server.drain(1.0)
    await until(lambda: not server.connections)
    assert server._memory_bytes == 0
    assert not unexpected  # it would end the process of a node


PUT = b"PUT /api/v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Type: text/plain\r\n"
GET = b"GET /api/v1/kv/k HTTP/1.1\r\nHost: x\r\n\r\n"
