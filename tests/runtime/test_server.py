"""The client port: many kinds of clients, none of which disturbs the others."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, ClassVar, cast

import pytest
import uvloop
from tests.runtime.certificates import certificates, trusting
from tests.runtime.helpers import IdleNode, until

from ringwise.core.status_conditions import Conditions
from ringwise.core.turn_clock import TurnClock
from ringwise.runtime import server as server_module
from ringwise.runtime.server import READ_BYTES_MIN, ClientServer
from ringwise.runtime.turn import Turn
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.idleness import Idleness


class FakeNode(IdleNode):
    def __init__(self) -> None:
        self.conditions = Conditions()
        self.now = TurnClock()


class Echo:
    """In place of a session: it repeats its input a thousand times, and is not read while the client does not read that."""

    created: ClassVar[list[Echo]] = []

    def __init__(
        self,
        _node: object,
        _table: object,
        write: Callable[[bytes], None],
        _close: Callable[[], None],
        *,
        later: Callable[[Callable[[], None]], None],
        pause_reading: Callable[[], None],
        resume_reading: Callable[[], None],
        **_: object,
    ) -> None:
        self.received_bytes = 0
        self.gone = False
        self.pending = False
        self.later = later
        self.pause_writing = pause_reading
        self.resume_writing = resume_reading
        self._write = write
        self.created.append(self)

    def hung_up(self) -> bool:
        return False

    def receive(self, data: bytes, _has_waited: bool) -> None:
        if data.startswith(b"crash"):
            raise RuntimeError("as a mistake in a command would")
        self.received_bytes += len(data)
        if not data.strip(b"-"):
            return
        if data == b"later":
            self.later(lambda: self._write(b"now"))
        else:
            self._write(data * 1000)

    def closed(self) -> None:
        self.gone = True

    def busy(self) -> bool:
        return self.pending

    def is_idle(self) -> bool:
        return not self.pending


@pytest.fixture(autouse=True)
def sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Echo, "created", [])


@dataclass
class Served:
    """A client port that listens."""

    server: ClientServer
    sessions: list[Echo]
    port: int
    conditions: Conditions


def serving(
    scenario: Callable[[Served], Awaitable[None]],
    clients: Clients | None = None,
    congested: Callable[[], bool] = lambda: False,
    tls: ssl.SSLContext | None = None,
) -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        node = FakeNode()
        turn = Turn(loop, node, node, lambda: None, lambda _: None)
        server = ClientServer(loop, turn, cast(Any, node), clients or Clients(), congested, tls)
        await server.listen("127.0.0.1", 0, kind=Echo)
        (listener,) = server._listeners
        try:
            await scenario(Served(server, Echo.created, listener.getsockname()[1], node.conditions))
        finally:
            await server.drain(0)
            server.close()
            await until(lambda: not server.connections)

    uvloop.run(run())


def test_a_client_that_does_not_read_its_replies_is_not_read_until_it_does() -> None:
    async def scenario(it: Served) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", it.port, limit=2**16)
        total = 64 * 1024 * 1024
        writer.transport.set_write_buffer_limits(high=2 * total)
        # Each byte asks for a thousand; unread, that would be 64 GB in the node's memory.
        writer.write(bytes(total))
        await until(lambda: bool(it.sessions) and it.sessions[0].received_bytes > 0)
        settled = -1
        while settled != it.sessions[0].received_bytes:
            settled = it.sessions[0].received_bytes
            for _ in range(20):
                await asyncio.sleep(0)
        assert settled < 2 * 1024 * 1024
        while it.sessions[0].received_bytes == settled:
            await reader.read(2**16)
        writer.transport.abort()
        await until(lambda: it.sessions[0].gone)

    serving(scenario)


def test_a_slow_node_reads_less_in_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = []
    monkeypatch.setattr(Echo, "receive", lambda _, data, _has_waited: sizes.append(len(data)))

    async def scenario(it: Served) -> None:
        it.server.node.now.slowness = 8.0
        _, writer = await asyncio.open_connection("127.0.0.1", it.port)
        writer.write(bytes(2**21))
        await until(lambda: sum(sizes) == 2**21)
        writer.close()

    serving(scenario)
    assert max(sizes) == server_module.TURN_READ_BYTES_MAX // 8


def test_clients_take_turns_if_together_they_send_more_than_a_turn_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each client sends again as soon as it is read, so all are always ready."""
    size, clients, turns = 8_192, {}, {}
    monkeypatch.setattr(server_module, "TURN_READ_BYTES_MAX", 4 * size)

    async def scenario(it: Served) -> None:
        def receive(session, _data, _has_waited):
            turns.setdefault(it.server.turn.began_ms, []).append(it.sessions.index(session))
            if len(turns) < 6:
                clients[session].sendall(bytes(size))

        monkeypatch.setattr(Echo, "receive", receive)
        with contextlib.ExitStack() as stack:
            for count in range(12):
                client = stack.enter_context(socket.create_connection(("127.0.0.1", it.port)))
                await until(lambda count=count: len(it.sessions) > count)
                clients[it.sessions[-1]] = client
            for client in clients.values():
                client.sendall(bytes(size))
            await until(lambda: len(turns) >= 6)

    serving(scenario)
    first = list(turns.values())[:6]
    assert list(map(len, first)) == [4] * 6
    assert sorted(number for turn in first for number in turn) == sorted([*range(12)] * 2)


def test_tls_works_like_a_plain_socket() -> None:
    """Requests longer than a record and than a read; replies longer than the client's buffer; one after another, and at once."""

    async def scenario(it: Served) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", it.port, ssl=trusting(), limit=2**16)
        for size in (1, 16_384, 16_385, 40_000):
            before = it.sessions[0].received_bytes if it.sessions else 0
            writer.write(b"a" * size)
            await reader.readexactly(1000 * size)
            assert it.sessions[0].received_bytes == before + size
        writer.write(b"later")
        assert await reader.readexactly(3) == b"now"
        writer.close()
        await until(lambda: it.sessions[0].gone)

    serving(scenario, tls=certificates().clients)


def test_a_handshake_that_takes_too_long_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "HANDSHAKE_TIMEOUT_S", 0.05)

    async def scenario(it: Served) -> None:
        silent_reader, silent = await asyncio.open_connection("127.0.0.1", it.port)
        plain_reader, plain = await asyncio.open_connection("127.0.0.1", it.port)
        plain.write(b"*1\r\n$4\r\nPING\r\n")
        for reader in (silent_reader, plain_reader):
            with contextlib.suppress(ConnectionResetError):
                assert b"PONG" not in await reader.read()
        await until(lambda: not it.server.handshakes)
        assert not it.sessions
        for writer in (silent, plain):
            writer.close()

    serving(scenario, tls=certificates().clients)


def test_an_unfinished_handshake_makes_room_for_the_next_client() -> None:

    async def scenario(it: Served) -> None:
        silent_reader, silent = await asyncio.open_connection("127.0.0.1", it.port)
        await until(lambda: len(it.server.handshakes) == 1)
        (handshake,) = it.server.handshakes
        reader, writer = await asyncio.open_connection("127.0.0.1", it.port, ssl=trusting())
        writer.write(b"a")
        assert await reader.readexactly(1000) == b"a" * 1000
        assert await silent_reader.read() == b""
        handshake.on_readable()  # the selector may have named it in the event that ended it
        for each in (silent, writer):
            each.close()
        await until(lambda: it.sessions[0].gone)

    serving(scenario, Clients(connections_max=1), tls=certificates().clients)


def test_silent_clients_are_probed() -> None:
    async def scenario(it: Served) -> None:
        with socket.create_connection(("127.0.0.1", it.port)):
            await until(lambda: len(it.server.connections) == 1)
            (connection,) = it.server.connections
            accepted = connection._socket
            assert accepted is not None
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            if hasattr(socket, "TCP_KEEPIDLE"):
                assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 300

    serving(scenario)


def test_a_mistake_in_one_request_closes_only_that_connection() -> None:
    async def scenario(it: Served) -> None:
        bad_reader, bad_writer = await asyncio.open_connection("127.0.0.1", it.port)
        good_reader, good_writer = await asyncio.open_connection("127.0.0.1", it.port)
        bad_writer.write(b"crash")
        with pytest.raises((asyncio.IncompleteReadError, ConnectionResetError)):
            await bad_reader.readexactly(1)
        good_writer.write(b"a")
        assert await good_reader.readexactly(1000) == b"a" * 1000
        for writer in (bad_writer, good_writer):
            writer.close()
        await until(lambda: all(session.gone for session in it.sessions))

    serving(scenario)


def test_a_session_can_run_a_callback_in_a_later_turn() -> None:
    async def scenario(it: Served) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", it.port)
        writer.write(b"later")
        assert await reader.readexactly(3) == b"now"
        writer.close()
        await until(lambda: it.sessions[0].gone)

    serving(scenario)


def test_clients_beyond_the_limit_are_refused_with_the_reason() -> None:
    async def scenario(it: Served) -> None:
        _, first = await asyncio.open_connection("127.0.0.1", it.port)
        await until(lambda: len(it.sessions) == 1)
        reader, second = await asyncio.open_connection("127.0.0.1", it.port)
        assert await reader.read() == b"-ERR max number of clients reached\r\n"
        assert "1 clients are connected, which is the limit" in it.conditions.all()[0].message
        for writer in (first, second):
            writer.close()
        await until(lambda: it.sessions[0].gone)
        assert len(it.sessions) == 1 and not it.conditions.all()

    serving(scenario, Clients(connections_max=1))


def test_while_the_node_is_congested_only_clients_that_send_much_wait() -> None:
    full = [True]

    async def scenario(it: Served) -> None:
        _, large = await asyncio.open_connection("127.0.0.1", it.port)
        large.write(b"-" * 200_000)
        await until(lambda: bool(it.sessions) and it.sessions[0].received_bytes > 0)
        reader, small = await asyncio.open_connection("127.0.0.1", it.port)
        for _ in range(3):
            small.write(b"a")
            assert await reader.readexactly(1000) == b"a" * 1000
        assert it.sessions[0].received_bytes == READ_BYTES_MIN
        it.server.resume_suspended()
        full.clear()
        it.server.resume_suspended()
        await until(lambda: it.sessions[0].received_bytes == 200_000)
        for writer in (large, small):
            writer.close()

    serving(scenario, congested=lambda: bool(full))


def test_drain_accepts_no_new_requests_and_waits_for_the_open_ones() -> None:
    async def scenario(it: Served) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", it.port)
        writer.write(b"a")
        await reader.readexactly(1000)
        it.sessions[0].pending = True
        draining = asyncio.create_task(it.server.drain(5))
        await until(lambda: it.server.stopping)
        writer.write(b"b")
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", it.port)
        assert not draining.done() and it.sessions[0].received_bytes == 1
        it.sessions[0].pending = False
        await draining
        it.server.close()
        with pytest.raises(ConnectionResetError):  # a request that was not read is certain not to have been applied
            await reader.read()
        writer.close()

    serving(scenario)


def test_a_turn_takes_up_only_so_many_commands_that_have_waited():
    """Else hundreds of pipelines would make a turn longer than the deadline of its commands."""

    async def scenario(it):
        _, writer = await asyncio.open_connection("127.0.0.1", it.port)
        await until(lambda: bool(it.sessions))
        turns = []

        def commands():
            it.server.clients.commands_total += server_module.TURN_COMMANDS_MAX // 2
            turns.append(it.server.turn.began_ms)

        for _ in range(5):
            it.sessions[0].later(commands)
        await until(lambda: len(turns) == 5)
        assert turns[0] == turns[1] < turns[2] == turns[3] < turns[4]
        writer.close()

    serving(scenario)


def test_the_keepalive_can_be_changed_and_turned_off() -> None:
    async def scenario(it: Served) -> None:
        for idle_s in (1, 0):
            it.server.clients.idleness.set_keepalive(idle_s)
            with socket.create_connection(("127.0.0.1", it.port)):
                await until(lambda: len(it.server.connections) == 1)
                (connection,) = it.server.connections
                assert bool(connection._socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)) == bool(idle_s)
                if idle_s and hasattr(socket, "TCP_KEEPIDLE"):
                    assert connection._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == idle_s
            await until(lambda: not it.server.connections)

    serving(scenario)


def test_only_a_client_that_neither_sends_nor_waits_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "TICK_S", 3_600)  # The test makes the ticks.

    async def scenario(it: Served) -> None:
        address = ("127.0.0.1", it.port)
        with contextlib.ExitStack() as stack:
            sockets = [stack.enter_context(socket.create_connection(address)) for _ in range(3)]
            await until(lambda: len(it.sessions) == 3)
            idle, waiting, sending = it.sessions
            waiting.pending = True
            for tick in range(1, 4):
                assert not idle.gone
                sockets[2].send(b"-")
                await until(lambda tick=tick: sending.received_bytes == tick)
                it.server._tick(it.server.loop.time() - 1)
            assert (idle.gone, waiting.gone, sending.gone) == (True, False, False)
            waiting.pending = False
            it.server._tick(it.server.loop.time() - 1)
            assert not waiting.gone, "its idle time begins with the reply"

    serving(scenario, Clients(idleness=Idleness(timeout_s=2)))
