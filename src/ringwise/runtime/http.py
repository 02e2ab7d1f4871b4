"""The HTTP port: aiohttp's server protocol on the node's own loop, and its limits.

    aiohttp (parser, keep-alive, chunks) ─▶ App.match ─▶ body, within its limit and time ─▶ App.answer ─▶ sent, within its time

Every request is one task of the loop, and enters the turn like any other input, so simultaneous requests share it. `Limits`
protects the node and other clients from clients that misbehave: slow ones lose the connection, and the memory for all requests is
bounded.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from math import inf
from typing import Any, cast

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError, LineTooLong
from prometheus_client import CollectorRegistry, generate_latest

from ringwise.runtime import log
from ringwise.runtime.histogram import Histogram
from ringwise.runtime.short_reads import ShortReads
from ringwise.runtime.sockets import (
    ACCEPT_PAUSE_S,
    READ_BYTES_MIN,
    TURN_READ_BYTES_MAX,
    Accepted,
    Acceptor,
    address_text,
    client_end,
    open_listeners,
)
from ringwise.runtime.turn import Turn
from ringwise.server.access.login import log_in
from ringwise.server.access.rights import OF_NOBODY, Rights, default_rights
from ringwise.server.connection.admission_control import Label
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.patience import Patience
from ringwise.server.connection.transport import OPEN, SHUT
from ringwise.server.http.app import App, Match, body_too_large
from ringwise.server.http.live import Overview
from ringwise.server.http.login import OPEN_PATHS, credentials_of, unauthorized
from ringwise.server.http.message import RETRY_SOON_S, Answer, Refusal
from ringwise.server.http.operations import Operations
from ringwise.server.http.routes import ABOUT_KEYS
from ringwise.server.http.sites import Sites
from ringwise.server.node_interface import Node

# Bodies of this size wait while the node's queues to its peers are full, as large senders do at the Redis port.
LARGE_BODY_BYTES = 64 * 1024
SMALL_BODY_BYTES = 8 * 1024  # less than its connection takes
CONGESTED_PAUSE_S = 0.01


@dataclass(frozen=True, slots=True)
class Limits:
    connections_max: int = 1000  # some 20 KiB each; HTTP clients pool connections, and the Redis port allows more
    head_bytes_max: int = 96 * 1024  # one request's line and headers; a context may take 8 KiB of it
    line_bytes_max: int = 64 * 1024  # the longest key, with three bytes for each of its own, and a context
    header_bytes_max: int = 8190  # as Apache and nginx
    headers_max: int = 64
    # What a client may send behind an unanswered request. For honest clients aiohttp stops reading earlier: at 32 requests, or
    # while a body is not consumed.
    pipelined_bytes_max: int = 1024 * 1024
    # For the bodies and answers of all connections. Beyond it requests are refused, not queued; but first the node cuts off
    # bodies that have been arriving for longer than `body_yields_s`, so that slow senders do not keep out the others.
    memory_bytes_max: int = 64 * 1024 * 1024
    body_yields_s: float = 2.0
    body_timeout_s: float = 20.0  # the largest body in that time is 2 MiB a second
    send_timeout_s: float = 20.0
    handshake_timeout_s: float = 10.0  # of TLS
    idle_timeout_s: float = 75.0  # between requests, and until the head of the first is complete; as nginx
    # A refused client may still be sending. Reading on for a while lets it see the answer instead of a reset.
    linger_s: float = 2.0


LIMITS = Limits()


class _Connection(web.RequestHandler):
    """One HTTP connection: aiohttp's protocol, with JSON bodies for its own errors, and with further limits."""

    __slots__ = ("_pending_bytes", "_server", "patience")

    def __init__(self, server: HttpServer, manager: web.Server, opened_ms: float, **options: Any) -> None:
        super().__init__(manager, **options)
        self._server = server
        self.patience = Patience(server._node, opened_ms, self._client_end)
        self._pending_bytes = 0  # since the last request that was complete

    # Errors in these three methods must end this connection. If they reached the loop's handler, it would stop the node.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        wire = cast(asyncio.Transport, transport)  # uvloop's transports are no subclass
        if len(self._server.connections) < self._server.limits.connections_max:
            self._server.connections.add(self)
            super().connection_made(wire)
        else:
            wire.write(_TOO_MANY)
            wire.close()

    def data_received(self, data: bytes) -> None:
        if self.transport is None or self._close:  # refused
            return
        try:
            super().data_received(data)
            self._check_pending(len(data))
        except Exception as error:
            log.error("request_failed", error)
            self.force_close()

    async def start(self) -> None:
        try:
            await super().start()
        except Exception as error:
            log.error("request_failed", error)
            self.force_close()

    def connection_lost(self, exc: BaseException | None) -> None:
        self._server.connections.discard(self)
        super().connection_lost(exc)

    def has_closed(self) -> bool:
        return self.transport is None or self.transport.is_closing()

    def _client_end(self) -> int:
        """Returns SHUT if the client has closed the connection, even if aiohttp has not noticed that yet, and otherwise OPEN.
        A reset also counts as SHUT.
        """
        if self.transport is None or self.transport.is_closing():
            return SHUT
        return SHUT if client_end(self.transport.get_extra_info("socket").fileno()) != OPEN else OPEN

    def _check_pending(self, size: int) -> None:
        """Counts `size` received bytes against two limits, and closes the connection if one is exceeded: the size of a
        request's headers, and the size of what is pipelined behind a running request.
        """
        waits = not self._request_count or (self._waiter is not None and not self._waiter.done())
        request = self._current_request
        busy = not waits and request is not None and request.content.is_eof()
        if self.transport is None or not (waits or busy):
            self._pending_bytes = 0
            return
        self._pending_bytes += size
        limits = self._server.limits
        if waits and self._pending_bytes > limits.head_bytes_max:
            self.transport.write(_HEAD_TOO_LARGE)
            self.close()  # aiohttp discards further input
            self._loop.call_later(limits.linger_s, self.force_close)
        elif busy and self._pending_bytes > limits.pipelined_bytes_max:
            self.force_close()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Returns a JSON error that closes the connection: 400 or 431 for malformed HTTP, and 500 for a bug, which is logged.
        Raises ConnectionError instead if the client is gone, or part of an answer has been sent.
        """
        if isinstance(exc, ConnectionError) and self.has_closed():
            raise exc  # The client is gone, and aiohttp ends its connection without a word.
        if isinstance(exc, HttpProcessingError):
            refusal = _malformed(exc)
        else:
            log.error("request_failed", exc, client=request.remote)
            refusal = Refusal(500, "internal_error", "a mistake in this program; see the log of the node")
        if request.writer.output_size > 0:
            raise ConnectionError("part of an answer is sent already")
        return _response(refusal.answer(), close=True)


def _malformed(error: HttpProcessingError) -> Refusal:
    if isinstance(error, LineTooLong) or "many headers" in error.message.lower():
        return Refusal(431, "head_too_large", "the request line or a header is too long, or there are too many headers")
    first = error.message.strip().splitlines()[0] if error.message.strip() else "it cannot be read"
    return Refusal(400, "malformed_request", f"this is no HTTP request ({first.rstrip(':')})")


class _Server(web.Server):
    def __init__(self, server: HttpServer) -> None:
        super().__init__(server.handle, handler_cancellation=True)
        self._http = server

    def __call__(self, opened_ms: float = -inf) -> _Connection:
        limits = self._http.limits
        return _Connection(
            self._http,
            self,
            opened_ms,
            loop=self._http.loop,
            access_log=None,
            logger=logging.getLogger("ringwise.http"),
            keepalive_timeout=limits.idle_timeout_s,
            lingering_time=limits.linger_s,
            max_line_size=limits.line_bytes_max,
            max_field_size=limits.header_bytes_max,
            max_headers=limits.headers_max,
            # aiohttp pauses a connection at twice this size. So one read of a body ends its round of the loop.
            read_bufsize=READ_BYTES_MIN // 4,
            auto_decompress=False,  # values are stored as they were sent
        )


class HttpServer:
    """Serves the HTTP API of a node. `registry` has the metrics, and `clients` has the passwords."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        turn: Turn,
        node: Node,
        registry: CollectorRegistry,
        limits: Limits = LIMITS,
        clients: Clients | None = None,
        tls: ssl.SSLContext | None = None,
        congested: Callable[[], bool] = lambda: False,
        overview: Overview | None = None,
        sites: Sites | None = None,
    ) -> None:
        self._sites = sites
        self._congested = congested
        self.loop = loop
        self._node = node
        self._clients = clients or Clients()
        self._turn = turn
        self._admission = self._clients.admission_at(node)
        self._tls = tls
        self.limits = limits
        self.connections: set[_Connection] = set()
        self.app = App(
            Operations(node, turn.enter_clients, loop.create_future),
            self._why_not,
            lambda: generate_latest(registry),
            overview,
        )
        self.answers: Counter[int] = Counter()  # by status
        self.durations = Histogram()  # from the head of a request to the last byte of its answer
        self._memory_bytes = 0
        self._arriving_bodies: dict[_Connection, _Memory] = {}  # the oldest first
        self._read_buffer = memoryview(bytearray(TURN_READ_BYTES_MAX))
        self._failed_handshakes = log.LimitedWarning("tls_failed")
        self._stopping = False
        self._server = _Server(self)
        self._listeners: list[socket.socket] = []
        self._handshakes: set[asyncio.Task[None]] = set()
        self._acceptor = Acceptor(self._pause_accepting)
        turn.call_after_pauses(self._accept_waiting)

    async def listen(self, host: str, port: int, *, shared: bool = False) -> None:
        """Starts to accept HTTP connections on a port, or raises OSError. A `shared` port may be open in other processes too."""
        for listener in open_listeners(host, port, shared=shared):
            self._listeners.append(listener)
            self._resume_accepting(listener)

    def _accept_waiting(self) -> None:
        for listener in self._listeners:
            self._accept(listener)

    def _accept(self, listener: socket.socket) -> None:
        """Accepts many connections at once. A server of the event loop would accept one in each turn, which may be long."""
        self._turn.enter()
        for accepted in self._acceptor.accept_some(listener, self._node.now.now_ms):
            self._handshakes.add(task := self.loop.create_task(self._connect(accepted)))
            task.add_done_callback(self._handshakes.discard)

    async def _connect(self, accepted: Accepted) -> None:
        def protocol() -> ShortReads:
            connection = self._server(accepted.opened_ms)
            return ShortReads(connection, partial(self._read_buffer_of, connection))

        sock = accepted.socket
        timeout_s = self.limits.handshake_timeout_s if self._tls is not None else None
        try:
            await self.loop.connect_accepted_socket(protocol, sock, ssl=self._tls, ssl_handshake_timeout=timeout_s)
        except OSError as error:
            self._failed_handshakes.log(reason=error)

    def _read_buffer_of(self, connection: _Connection) -> memoryview:
        """Returns the buffer for a connection's next read. Its size limits the read: the connections that are receiving a
        body divide among them the bytes that one turn may read (B3).
        """
        share = TURN_READ_BYTES_MAX // len(self._arriving_bodies) if connection in self._arriving_bodies else 0
        return self._read_buffer[: max(READ_BYTES_MIN, share)]

    def _pause_accepting(self, listener: socket.socket) -> None:
        self.loop.remove_reader(listener)
        self.loop.call_later(ACCEPT_PAUSE_S, self._resume_accepting, listener)

    def _resume_accepting(self, listener: socket.socket) -> None:
        if not self._stopping:
            self.loop.add_reader(listener, self._accept, listener)

    async def drain(self, timeout_s: float) -> None:
        """Refuses new connections and requests, and waits at most `timeout_s` until the running requests are answered."""
        self._stopping = True
        while self._listeners:
            self.loop.remove_reader(listener := self._listeners.pop())
            listener.close()
        for handshake in self._handshakes:
            handshake.cancel()
        self._server.pre_shutdown()
        await self._server.shutdown(timeout_s)

    def _why_not(self) -> str | None:
        return "this node is stopping" if self._stopping else None

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Serves one request. If the client does not read the answer in time, its connection is aborted."""
        connection = cast(_Connection, request.protocol)
        memory = _Memory(self, connection)
        began_s = time.monotonic()
        try:
            close = False
            try:
                if self._sites is not None:
                    self._sites.check(request.method, request.headers)
                rights = await self._log_in(request)
                match = self.app.match(request.method, request.raw_path, request.headers)
                if match.body_bytes_max is not None:
                    match.request.body = body = await self._body(request, match.body_bytes_max, memory)
                    while len(body) >= LARGE_BODY_BYTES and self._congested():
                        await asyncio.sleep(CONGESTED_PAUSE_S)
                if match.route.path.startswith(ABOUT_KEYS):
                    answer = await self._answer_about_keys(connection, match, rights)
                else:
                    answer = await self.app.answer(match, rights)
                if rights is OF_NOBODY:
                    answer = Answer(answer.status)
                memory.reserve(len(answer.body), may_refuse=not match.route.writes)
            except Refusal as refusal:
                answer = refusal.answer()
                close = not request.content.is_eof()  # nobody reads the rest of the body
            response = _response(answer, close=close or self._stopping)
            async with asyncio.timeout(self.limits.send_timeout_s):
                await response.prepare(request)
                await response.write_eof()
            self.answers[answer.status] += 1
            self.durations.add(time.monotonic() - began_s)
            return response
        except TimeoutError as error:
            if request.transport is not None:
                request.transport.abort()  # a normal close would wait until the client reads
            raise ConnectionResetError("the client does not read") from error
        finally:
            memory.release()

    async def _answer_about_keys(self, connection: _Connection, match: Match, rights: Rights) -> Answer:
        """Runs a request on keys when admission control permits it (B7). If the client has given up its write by then, it closes
        the connection and raises ConnectionResetError instead (R22).
        """
        patience = connection.patience
        permit = _Permit(self, match, patience)
        try:
            if not permit.enter():
                await permit.wait()
                self._turn.enter()
            while match.route.writes and (delay_ms := patience.delay_ms()):
                await asyncio.sleep(delay_ms / 1000)
                self._turn.enter()
            if match.route.writes and patience.has_left:
                connection.force_close()
                raise ConnectionResetError("the client has given up its write")
            return await self.app.answer(match, rights, partial(patience.has_given_up, self._node.now.now_ms))
        finally:
            permit.leave()

    async def _log_in(self, request: web.BaseRequest) -> Rights:
        """Returns the rights of the request's user. Raises Refusal if a needed password is missing or wrong, or cannot be checked
        now. Paths that are open to load balancers need no password, and then get the rights OF_NOBODY.
        """
        node = self._node
        clients = self._clients
        document = self._node.topology.document
        needs_no_login = clients.needs_no_login(node)
        login = None if needs_no_login and not (document and document.users) else credentials_of(request.headers)
        if login is None:
            if needs_no_login or request.path in OPEN_PATHS:
                return default_rights(document) if needs_no_login else OF_NOBODY
            raise unauthorized(
                "this node needs a password: HTTP Basic with the user 'default' or another one, or a bearer token"
            )
        checked: asyncio.Future[Rights | str] = self.loop.create_future()

        def done(outcome: Rights | str) -> None:
            if not checked.done():  # otherwise the client has closed the connection
                checked.set_result(outcome)

        peer = request.transport.get_extra_info("peername") if request.transport is not None else None
        log_in(node, clients, *login, address_text(peer) if peer else "", done)
        if not isinstance(outcome := await checked, str):
            return outcome
        if outcome.startswith("TRYAGAIN"):
            raise _overloaded(outcome.partition(" ")[2])
        raise unauthorized("the user or the password is wrong")

    async def _body(self, request: web.BaseRequest, limit: int, memory: _Memory) -> bytes:
        """Reads the whole body, and charges it to `memory`. The client may give up meanwhile (R22). Raises Refusal if the body
        has more than `limit` bytes, arrives too slowly, is malformed, or does not fit into the memory for requests.
        """
        connection = memory.connection
        self._turn.enter()
        began_ms = self._node.now.now_ms
        expects = request.headers.get("Expect", "").strip().lower()
        if expects == "100-continue":
            await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            request.writer.output_size = 0  # so that `handle_error` does not take it for the answer
        elif expects:
            raise Refusal(417, "unknown_expectation", "100-continue is the only supported expectation")
        chunks: list[bytes] = []
        size = 0
        try:
            async with asyncio.timeout(self.limits.body_timeout_s) as memory.deadline:
                self._arriving_bodies[connection] = memory
                while chunk := await request.content.readany():
                    size += len(chunk)
                    if size > limit:
                        raise body_too_large(limit)
                    memory.reserve(len(chunk))
                    chunks.append(chunk)
                    self._turn.enter()
                    connection.patience.watch(began_ms)
        except TimeoutError as error:
            message = "the body did not end in time; send it faster, or in smaller pieces"
            raise Refusal(408, "body_timeout", message, limit_s=self.limits.body_timeout_s) from error
        except web.RequestPayloadError as error:
            raise Refusal(400, "malformed_body", "the body's chunks or length are wrong") from error
        finally:
            self._arriving_bodies.pop(connection, None)
            connection.patience.end_wait()
        return b"".join(chunks)


class _Permit:
    """One HTTP request as admission control sees it, which lets the request run, wait or be dropped (B7)."""

    __slots__ = ("_admitted", "_match", "_server", "patience")

    def __init__(self, server: HttpServer, match: Match, patience: Patience) -> None:
        self._server = server
        self._match = match
        self.patience = patience
        self._admitted: asyncio.Future[None] | None = None

    def enter(self) -> bool:
        self._server._turn.enter()
        self.patience.note_input()
        return self._server._admission.enter(self)

    async def wait(self) -> None:
        """Waits until admission control admits or drops the request. If the client disconnects, aiohttp cancels the wait. The
        request then goes on waiting, as the commands of a Redis connection do.
        """
        self._admitted = self._server.loop.create_future()
        try:
            await asyncio.shield(self._admitted)
        except asyncio.CancelledError:
            self._server._turn.enter()
            self._server._admission.note_hang_up(self)
            await self._admitted

    def leave(self) -> None:
        self.patience.end_wait()
        self._server._admission.withdraw(self)
        self._server._admission.leave(self)

    def label(self) -> Label:
        return f"http {self._match.route.name}", self._match.request.key.encode(errors="replace")

    def admit(self) -> None:
        self.patience.end_wait()
        if self._admitted is not None and not self._admitted.done():
            self._admitted.set_result(None)

    def drop(self) -> None:
        if self._admitted is not None:
            self._admitted.cancel()


class _Memory:
    """Accounts for one HTTP request's share of the memory that all requests may use."""

    __slots__ = ("_bytes", "_server", "_since_s", "connection", "deadline")

    def __init__(self, server: HttpServer, connection: _Connection) -> None:
        self._server = server
        self.connection = connection
        self._bytes = 0
        self._since_s = server.loop.time()
        self.deadline: asyncio.Timeout | None = None  # of the body

    def reserve(self, size: int, *, may_refuse: bool = True) -> None:
        """Charges `size` more bytes to this request. If the memory is full, it first times out other requests whose bodies
        arrive slowly. If that is not enough, it raises Refusal (503), or without `may_refuse` exceeds the limit.

        The answer to a write must not be refused, because 503 says that nothing was applied.
        """
        server = self._server
        while not self._has_room(size):
            slowest = next(iter(server._arriving_bodies.values()), self)
            if slowest is not self and slowest._cut_off():
                continue
            if not may_refuse:
                break
            raise _overloaded("the memory for requests is full; try again after a pause")
        server._memory_bytes += size
        self._bytes += size

    def _has_room(self, size: int) -> bool:
        """Returns whether this request may take `size` more bytes.

        Two kinds of request may exceed the shared limit. A small one may, so that large ones cannot keep it out. Any request
        may while the others use little memory, because a key with many siblings can have an answer of any size.
        """
        taken = self._server._memory_bytes
        limit = self._server.limits.memory_bytes_max
        return taken + size <= limit or self._bytes + size <= SMALL_BODY_BYTES or taken - self._bytes <= limit // 16

    def _cut_off(self) -> bool:
        """Times this request's body out and frees its memory, if it has been arriving for `body_yields_s`. Returns whether it
        did.
        """
        server = self._server
        now_s = server.loop.time()
        if self.deadline is None or now_s - self._since_s < server.limits.body_yields_s:
            return False
        del server._arriving_bodies[self.connection]
        self.release()
        self.deadline.reschedule(now_s)
        return True

    def release(self) -> None:
        self._server._memory_bytes -= self._bytes
        self._bytes = 0


def _response(answer: Answer, *, close: bool = False) -> web.Response:
    headers = dict(answer.headers)
    if answer.status not in (204, 304):
        headers["Content-Type"] = answer.content_type
    headers["Server"] = "Ringwise"
    headers.setdefault("Cache-Control", "no-cache")  # clients ask again each time, with the ETag
    response = web.Response(status=answer.status, body=answer.body or None, headers=headers)
    if close:
        response.force_close()
    return response


def _overloaded(message: str) -> Refusal:
    return Refusal(503, "overloaded", message, {"Retry-After": str(RETRY_SOON_S)})


def _bare(refusal: Refusal) -> bytes:
    """Returns a refusal as the raw bytes of an HTTP response, for connections that aiohttp does not handle."""
    answer = refusal.answer()
    headers = {**answer.headers, "Content-Type": answer.content_type, "Connection": "close"}
    lines = [f"HTTP/1.1 {answer.status} {HTTPStatus(answer.status).phrase}", f"Content-Length: {len(answer.body)}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return "\r\n".join([*lines, "", ""]).encode("ascii") + answer.body


_TOO_MANY = _bare(_overloaded("this node has its maximum of HTTP connections; keep fewer open, or use another node"))
_HEAD_TOO_LARGE = _bare(Refusal(431, "head_too_large", "the head of a request has at most 96 KiB"))
