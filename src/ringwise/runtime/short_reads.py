"""Limits the size of the reads of an asyncio protocol, for which uvloop would take 250 KiB at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class ShortReads(asyncio.BufferedProtocol):
    """Wraps `protocol`, so that each read of its transport fills at most the buffer that `next_buffer` returns.

    Connections may share that buffer, because the data are copied out at once. If a read fills the buffer, the loop reads
    again immediately, unless `protocol` pauses the transport.
    """

    __slots__ = ("_buffer", "_next_buffer", "_protocol")

    def __init__(self, protocol: asyncio.Protocol, next_buffer: Callable[[], memoryview]) -> None:
        self._protocol = protocol
        self._next_buffer = next_buffer
        self._buffer = memoryview(b"")

    def get_buffer(self, sizehint: int) -> memoryview:
        self._buffer = self._next_buffer()
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._protocol.data_received(self._buffer[:nbytes].tobytes())

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._protocol.connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._protocol.connection_lost(exc)

    def eof_received(self) -> bool | None:
        return self._protocol.eof_received()

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()
