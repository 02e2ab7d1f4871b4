"""Connections, locks and pauses on asyncio. A connection is one protocol object, without a task, thread or stream of its own."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import time
from typing import Any, Self, cast

import hiredis

from ringwise.client.connection import ConnectionState
from ringwise.client.routing import Address

MAX_CONNECTIONS = 128

Lock = asyncio.Lock
sleep = asyncio.sleep


def current_owner() -> object:
    """Returns the running event loop, or None outside of any. Only the loop that opened a connection can use it."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


class Semaphore(asyncio.Semaphore):
    async def acquire_until(self, deadline: float) -> bool:
        """Tries to acquire the semaphore until the deadline, in monotonic seconds, and returns whether it succeeded."""
        if not self.locked():
            return await self.acquire()
        try:
            async with asyncio.timeout(deadline - time.monotonic()):
                return await self.acquire()
        except TimeoutError:
            return False


class Connection(ConnectionState, asyncio.Protocol):
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._loop = loop
        self._waiter: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle  # ends the present exchange
        self._transport: asyncio.Transport | None = None
        self._closed: asyncio.Future[None] = loop.create_future()

    @classmethod
    async def open(cls, address: Address, deadline: float, tls: ssl.SSLContext | None) -> Self:
        """Connects before the deadline, in monotonic seconds. Raises OSError."""
        loop = asyncio.get_running_loop()
        connection = cls(loop)
        try:
            async with asyncio.timeout(deadline - time.monotonic()):
                await loop.create_connection(lambda: connection, *address, ssl=tls)
        except BaseException:
            connection.close()
            raise
        return connection

    async def exchange(self, payload: bytes, count: int, deadline: float, patience: float = 0.0) -> list[Any]:
        """Sends the `count` requests in `payload`, and returns their replies. Each reply that is no error leaves at least
        `patience` seconds until the deadline. Raises OSError, also at the deadline, and HiredisError for an invalid reply.
        """
        left = deadline - time.monotonic()
        if left <= 0:
            raise TimeoutError("timed out")
        if self._transport is None or self._transport.is_closing():
            raise ConnectionResetError("closed the connection")
        self._begin(count)
        waiter = self._waiter = self._loop.create_future()
        self._transport.write(payload)
        self._timer = self._loop.call_later(left, self._expire, waiter, patience)
        try:
            await waiter
            return self.replies
        finally:
            self._timer.cancel()

    def reusable(self) -> bool:
        """Returns whether this idle connection is still open."""
        return self.usable

    def close(self) -> None:
        """Closes the connection at once. Bytes that are not sent yet are dropped, since nobody waits for their reply."""
        self.usable = False
        if self._transport is not None:
            with contextlib.suppress(RuntimeError):  # its event loop was closed before it
                self._transport.abort()

    async def wait_closed(self) -> None:
        """Waits until the socket of this closed connection is gone, unless another event loop has opened it."""
        if self._loop is asyncio.get_running_loop():
            await self._closed

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports are no subclass

    def data_received(self, data: bytes) -> None:
        waiter = self._waiter
        if waiter is None or waiter.done():  # an abandoned call's reply, or one too many
            self.close()
            return
        try:
            complete = self._feed(data)
        except (hiredis.HiredisError, ConnectionAbortedError) as error:
            self._fail(error)
            return
        if complete:
            self._waiter = None
            waiter.set_result(None)

    def connection_lost(self, error: Exception | None) -> None:
        self._fail(error if isinstance(error, OSError) else ConnectionResetError("closed the connection"))
        if not self._closed.done():
            self._closed.set_result(None)

    def _expire(self, waiter: asyncio.Future[None], patience: float) -> None:
        if (left := self._progress_at + patience - time.monotonic()) > 0:
            self._timer = self._loop.call_later(left, self._expire, waiter, patience)
        elif not waiter.done():
            waiter.set_exception(TimeoutError("timed out"))

    def _fail(self, error: Exception) -> None:
        waiter = self._waiter
        self._waiter = None
        self.close()
        if waiter is not None and not waiter.done():
            waiter.set_exception(error)
