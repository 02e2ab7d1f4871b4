"""A client's connection to a simulated node: bytes arrive in order, a little later, until one of the two ends it."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any, Protocol

from ringwise.server.commands.table import TABLE
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.session import Session
from ringwise.server.connection.transport import OPEN, RESET, SHUT
from sim.history import Operation
from sim.scheduler import Scheduler
from sim.witnessed_node import WitnessedNode

CLIENT_LATENCY_MS = 0.2


class Client(Protocol):
    """What a connection needs of the simulated client at its end."""

    number: int
    open: deque[list[Operation]]

    def received(self, connection: Connection, data: bytes) -> None: ...
    def disconnected(self, connection: Connection, reason: str) -> None: ...


class Process(Protocol):
    """The machine at the other end (sim/machine.py)."""

    life: int
    clients: Clients
    connections: list[Connection]

    @property
    def node(self) -> WitnessedNode | None: ...
    def input(self, call: Callable[..., None], *arguments: Any) -> None: ...
    def output(self, call: Callable[..., None], *arguments: Any) -> None: ...
    def later(self, delay_ms: float, call: Callable[..., None], *arguments: Any) -> None: ...
    def count_down(self, event: str) -> None: ...


class Connection:
    """Carries bytes between a simulated client and a real `Session` on a node, with a small delay in each direction."""

    def __init__(self, machine: Process, scheduler: Scheduler, client: Client, kind: type[Session] = Session) -> None:
        self._kind = kind
        self._machine = machine
        self._scheduler = scheduler
        self._client = client
        self._open = True
        self._deletes: deque[Operation] = deque()  # sent, and not yet begun by the node
        self._life = machine.life
        self._unread: list[bytes] | None = None  # data that wait while the session does not read
        self._last_ms = 0.0  # when the last data for the client arrive
        self._session: Session | None = None
        self._opened_ms = scheduler.now_ms
        self._closed_ms = inf  # From then on, the node can find out that the client has closed.
        self._reset_ms = inf  # From then on, it can find out that a reply has met the closed connection.
        machine.connections.append(self)
        machine.input(self._accept)

    # The client's end.

    def send(self, data: bytes) -> None:
        self._deletes += [
            op for ops in self._client.open for op in ops if op.kind == "delete" and op not in self._deletes
        ]
        self._scheduler.after(CLIENT_LATENCY_MS, self._input, self._receive, data)

    def close(self) -> None:
        if self._open:
            self._open = False
            self._closed_ms = self._scheduler.now_ms + CLIENT_LATENCY_MS
            self._scheduler.after(CLIENT_LATENCY_MS, self._input, self._receive, b"")

    # The node's end.

    def _input(self, call: Callable[..., None], *arguments: Any) -> None:
        """Runs a call in the process that accepted the connection. Drops the call if that process has ended since."""
        if self._machine.life == self._life:
            self._machine.input(call, *arguments)

    def _accept(self) -> None:
        machine = self._machine
        assert machine.node is not None
        self._session = self._kind(
            machine.node,
            TABLE,
            self._write,
            self._close_socket,
            later=lambda call: machine.later(0.0, machine.input, self._serve, call),
            pause_reading=self._pause,
            resume_reading=self._resume,
            clients=machine.clients,
            address=f"client:{self._client.number}",
            client_end=self._client_end,
            opened_ms=self._opened_ms,
        )

    def _client_end(self) -> int:
        now_ms = self._scheduler.now_ms
        return RESET if self._reset_ms <= now_ms else SHUT if self._closed_ms <= now_ms else OPEN

    def _receive(self, data: bytes) -> None:
        """Passes bytes to the session, unless it does not read. The client's close is an empty piece."""
        if self._unread is not None:
            self._unread.append(data)
        elif self._session is not None and data:
            self._serve(self._session.receive, data)
        elif self._session is not None and self._session.hung_up():
            self._unread = [data]  # The session finds the end again when it goes on reading.
        else:
            self._closed()

    def _serve(self, call: Callable[..., None], *arguments: Any) -> None:
        """Runs a call of the session. Meanwhile the node sees this client's pending deletes, so that it can record their dots."""
        node = self._machine.node
        if node is not None:
            node.deletes = self._deletes
            try:
                call(*arguments)
            finally:
                node.deletes = None

    def _pause(self) -> None:
        self._unread = self._unread or []

    def _resume(self) -> None:
        unread = self._unread
        self._unread = None
        for data in unread or ():
            self._machine.later(0.0, self._machine.input, self._receive, data)

    def _write(self, data: bytes) -> None:
        self._machine.output(self._deliver, self._arrive, data)
        self._machine.count_down("reply")

    def _arrive(self, data: bytes) -> None:
        if self._closed_ms == inf:
            self._client.received(self, data)
        else:
            self._reset_ms = min(self._reset_ms, self._scheduler.now_ms + CLIENT_LATENCY_MS)

    def _close_socket(self) -> None:
        self.end("closed by the node")
        self._scheduler.after(0.0, self._input, self._closed)

    def _closed(self) -> None:
        session = self._session
        self._session = None
        if session is not None:
            session.closed()
            self._machine.connections.remove(self)

    def end(self, reason: str) -> None:
        """Ends the connection from the node's side. The data that the node has already written still reach the client."""
        self._deliver(self._disconnect, reason)

    def _disconnect(self, reason: str) -> None:
        if self._open:
            self._open = False
            self._client.disconnected(self, reason)

    def _deliver(self, call: Callable[..., None], *arguments: Any) -> None:
        """Schedules a call on the client's side, after the latency and after all calls that were scheduled earlier."""
        self._last_ms = max(self._last_ms, self._scheduler.now_ms + CLIENT_LATENCY_MS)
        self._scheduler.at(self._last_ms, call, *arguments)
