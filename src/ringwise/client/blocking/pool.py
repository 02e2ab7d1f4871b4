# Generated from ../asynchronous/pool.py by scripts/generate_blocking_client.py: change that file.
"""The connections of a client: idle ones by address, and a bound on those in use."""

from __future__ import annotations

import ssl
import threading

from ringwise.client.backends.blocking import Connection, Semaphore, current_owner
from ringwise.client.errors import TimedOut
from ringwise.client.routing import Address


class Pool:
    """All belong to one owner, the event loop or the process that opened them; for another one the client makes a new pool."""

    def __init__(self, size: int, tls: ssl.SSLContext | None) -> None:
        self.owner = current_owner()
        self.closed = False
        self._size = size
        self._tls = tls
        self._idle: dict[Address, list[Connection]] = {}
        self._lock = threading.Lock()  # never held while anything is waited for
        self._free = Semaphore(size)

    def acquire(self, address: Address, deadline: float, connect_deadline: float) -> Connection:
        """A connection for one call, which releases it. Deadlines are monotonic seconds.

        Raises OSError, TimedOut where all connections stay in use, or ValueError once the pool is closed.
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
        """Keeps the connection for the next call; closes it where this call ended before its last reply."""
        with self._lock:
            if connection.usable and not self.closed:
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
        """Closes the idle connections, and returns them; those in use are closed when their calls end.

        Takes no lock: after a fork, it may be held by a thread that only the parent has.
        """
        self.closed = True
        idle = self._idle
        self._idle = {}
        closed = [connection for connections in idle.values() for connection in connections]
        for connection in closed:
            connection.close()
        return closed

    def close(self) -> None:
        """As `abandon`, and returns when their sockets are closed."""
        with self._lock:
            closed = self.abandon()
        for connection in closed:
            connection.wait_closed()
