# Generated from ../asynchronous/pool.py by scripts/generate_blocking_client.py: change that file.
"""The connections of a client: idle ones by address, and a bound on those in use."""

from __future__ import annotations

import ssl
import threading

from ringwise.client.backends.blocking import Connection, Semaphore, current_owner
from ringwise.client.errors import TimedOut
from ringwise.client.routing import Address


class Pool:
    """The connections of one client. They belong to the `owner`, the event loop or process that has opened them."""

    def __init__(self, size: int, tls: ssl.SSLContext | None) -> None:
        self.owner = current_owner()
        self.closed = False
        self._size = size
        self._tls = tls
        self._idle: dict[Address, list[Connection]] = {}
        self._lock = threading.Lock()  # never held while anything is waited for
        self._free = Semaphore(size)

    def acquire(self, address: Address, deadline: float, connect_deadline: float) -> Connection:
        """Returns an idle or a new connection, which the caller must `release`. The deadlines are monotonic seconds. Raises
        OSError if it cannot connect, TimedOut if all connections stay in use, and ValueError if the pool is closed.
        """
        if self.closed:
            raise ValueError("the client is closed")
        if not self._free.acquire_until(deadline):
            raise TimedOut(f"none of the {self._size} connections became free; nothing was sent")
        try:
            while True:
                with self._lock:
                    idle = self._idle.get(address)
                    connection = idle.pop() if idle else None
                if connection is None:
                    return Connection.open(address, min(deadline, connect_deadline), self._tls)
                if connection.reusable():
                    return connection
                connection.close()
        except BaseException:
            self._free.release()
            raise

    def release(self, address: Address, connection: Connection) -> None:
        """Takes a connection back, or closes it if its call has ended before the last reply or inside a MULTI."""
        with self._lock:
            if connection.usable and not connection.in_multi and not self.closed:
                self._idle.setdefault(address, []).append(connection)
            else:
                connection.close()
        self._free.release()

    def drop(self, address: Address) -> None:
        """Closes the idle connections to a node that has failed."""
        with self._lock:
            connections = self._idle.pop(address, [])
        for connection in connections:
            connection.close()

    def abandon(self) -> list[Connection]:
        """Closes the pool, and closes and returns its idle connections. The others are closed when their calls end. It takes no
        lock, because after a fork the lock may be held by a thread that only the parent has.
        """
        self.closed = True
        idle = self._idle
        self._idle = {}
        closed = [connection for connections in idle.values() for connection in connections]
        for connection in closed:
            connection.close()
        return closed

    def close(self) -> None:
        """Does what `abandon` does, and waits until the sockets of the idle connections are closed."""
        with self._lock:
            closed = self.abandon()
        for connection in closed:
            connection.wait_closed()
