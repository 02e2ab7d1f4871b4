"""Connections, locks and pauses for threads, on blocking sockets."""

from __future__ import annotations

import os
import select
import socket
import ssl
import threading
import time
from typing import Any, Self

from ringwise.client.connection import ConnectionState
from ringwise.client.routing import Address

MAX_CONNECTIONS = 64
READ_BYTES = 64 * 1024

Lock = threading.Lock
sleep = time.sleep


def current_owner() -> object:
    """Returns the id of this process. After a fork, the open connections belong to the parent, which goes on using them."""
    return os.getpid()


class Semaphore(threading.BoundedSemaphore):
    def acquire_until(self, deadline: float) -> bool:
        """Tries to acquire the semaphore until the deadline, in monotonic seconds, and returns whether it succeeded."""
        return self.acquire(timeout=max(0.0, deadline - time.monotonic()))


class Connection(ConnectionState):
    def __init__(self, opened: socket.socket) -> None:
        super().__init__()
        self._socket = opened

    @classmethod
    def open(cls, address: Address, deadline: float, tls: ssl.SSLContext | None) -> Self:
        """Connects before the deadline, in monotonic seconds. Raises OSError."""
        opened = socket.create_connection(address, _left(deadline))
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return cls(opened if tls is None else tls.wrap_socket(opened, server_hostname=address[0]))

    def exchange(self, payload: bytes, count: int, deadline: float, patience: float = 0.0) -> list[Any]:
        """Sends the `count` requests in `payload`, and returns their replies. Each reply that is no error leaves at least
        `patience` seconds until the deadline. Raises OSError, also at the deadline, and HiredisError for an invalid reply.
        """
        self._socket.settimeout(_left(deadline))
        self._begin(count)
        self._socket.sendall(payload)
        while not self._feed(self._receive(max(deadline, self._progress_at + patience))):
            pass
        return self.replies

    def _receive(self, deadline: float) -> bytes:
        self._socket.settimeout(_left(deadline))
        data = self._socket.recv(READ_BYTES)
        if not data:
            raise ConnectionResetError("closed the connection")
        return data

    def reusable(self) -> bool:
        """Returns whether the node has neither closed this idle connection, nor sent unexpected bytes."""
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return not poll.poll(0)

    def close(self) -> None:
        self.usable = False
        self._socket.close()

    def wait_closed(self) -> None:
        """Returns at once: `close` has closed the socket."""


def _left(deadline: float) -> float:
    """Returns the seconds until the deadline. Raises TimeoutError if it has passed."""
    left = deadline - time.monotonic()
    if left <= 0:
        raise TimeoutError("timed out")
    return left
