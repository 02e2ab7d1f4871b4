"""The HTTP port: requests over real sockets, and clients that misbehave."""

from __future__ import annotations

import asyncio
import random
import socket
import struct
from base64 import b64encode
from collections.abc import Callable
from dataclasses import replace
from itertools import pairwise

import pytest
from tests.runtime.helpers import until
from tests.runtime.http_server import GET, PUT, Port, answer, run

from ringwise.core.consistency import Level
from ringwise.core.data.merging.versions import Write
from ringwise.core.sink import NULL_SINK
from ringwise.runtime.http import LIMITS
from ringwise.runtime.sockets import READ_BYTES_MIN, TURN_READ_BYTES_MAX
from ringwise.runtime.turn import Turn
from ringwise.server.connection.patience import WAITING_MS


def test_keep_alive_pipelining_and_chunks() -> None:
    async def test(port: Port) -> None:
        reader, writer = await port.open()
        writer.write(PUT + b"Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n" + GET + GET)
        statuses = [await answer(reader) for _ in range(3)]
        assert [status for status, _, _ in statuses] == [200, 200, 200]
        assert statuses[2][2]["value"] == "abc"
        writer.write(b"HEAD /api/v1/kv/k HTTP/1.1\r\nHost: x\r\n\r\n")
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200")
        writer.write(PUT + b"Expect: 100-continue\r\nContent-Length: 3\r\n\r\n")
        assert (await answer(reader))[0] == 100
        writer.write(b"xyz")
        assert (await answer(reader))[0] == 200
        writer.close()

    run(test)


class Secret:
    """Accepts one password, in a later turn."""

    def check(self, user: bytes, password: bytes, address: str, done: Callable[[str], None]) -> None:
        assert address.startswith("127.0.0.1:")
        right = (user, password) == (b"default", b"a:b c")
        busy = "TRYAGAIN too many" if password == b"busy" else "WRONGPASS"
        asyncio.get_running_loop().call_soon(done, "" if right else busy)


@pytest.mark.parametrize(
    ("header", "status"),
    [
        (b"", 401),
        (b"Authorization: Basic " + b64encode(b"default:a:b c") + b"\r\n", 200),
        (b"authorization: bearer a:b c\r\n", 200),
        (b"Authorization: Basic " + b64encode(b"default:wrong") + b"\r\n", 401),
        (b"Authorization: Basic " + b64encode(b"root:a:b c") + b"\r\n", 401),
        (b"Authorization: Basic no base64\r\n", 401),
        (b"Authorization: Digest x\r\n", 401),
        (b"Authorization: Bearer busy\r\n", 503),
    ],
)
def test_every_path_needs_the_password_but_probes_get_the_status_without_it(header: bytes, status: int) -> None:
    async def test(port: Port) -> None:
        for path in (b"/api/v1/kv/k", b"/api/v1/openapi.json", b"/nothing"):
            actual, headers, body = await port.request(b"GET " + path + b" HTTP/1.1\r\nHost: x\r\n" + header + b"\r\n")
            assert actual == (404 if status == 200 and path != b"/api/v1/openapi.json" else status)
            assert ("www-authenticate" in headers) == (status == 401)
        actual, _, body = await port.request(b"GET /health HTTP/1.1\r\nHost: x\r\n" + header + b"\r\n")
        assert actual == (status if header else 200) and bool(body) == bool(header)

    run(test, passwords=Secret())


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"\x00\xff\x16\x03 garbage\r\n\r\n", 400),
        (b"*1\r\n$4\r\nPING\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nBad Header\r\n\r\n", 400),
        (PUT + b"Content-Length: 3\r\nContent-Length: 4\r\n\r\nabcd", 400),
        (PUT + b"Content-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\nabc", 400),
        (PUT + b"Content-Length: x\r\n\r\n", 400),
        (PUT + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n", 400),
        (PUT + b"Content-Length: 600000000\r\n\r\nabc", 413),
        (PUT + b"Content-Length: 600000000\r\nExpect: 100-continue\r\n\r\n", 413),
        (PUT + b"Content-Length: 3\r\nExpect: miracles\r\n\r\n", 417),
        (PUT + b"\r\n", 411),
        (b"GET /" + b"x" * 70_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n", 431),
        (b"GET / HTTP/1.1\r\nX: " + b"x" * 9000 + b"\r\n\r\n", 431),
        (b"GET / HTTP/1.1\r\n" + b"X: y\r\n" * 100 + b"\r\n", 431),
        (b"GET / HTTP/1.1\r\n" + b"".join(b"X%d: %s\r\n" % (n, b"y" * 4000) for n in range(30)), 431),
        (b"GET / HTTP/1.1\r\n" + b"".join(b"X%d: %s\r\n" % (n, b"y" * 8000) for n in range(60)), 431),
    ],
)
def test_a_malformed_request_gets_an_error_in_json_and_ends_its_connection(sent: bytes, status: int) -> None:
    async def test(port: Port) -> None:
        reader, writer = await port.open()
        writer.write(sent)
        actual, headers, body = await answer(reader)
        assert actual == status
        assert body["error"] and body["message"]
        assert headers["content-type"] == "application/json"
        if status not in (411, 417):
            assert await reader.read() == b""
        writer.close()
        await port.check_works()

    run(test, replace(LIMITS, linger_s=0.1))


def test_a_body_that_does_not_end_times_out() -> None:
    async def test(port: Port) -> None:
        status, headers, body = await port.request(PUT + b"Content-Length: 10\r\n\r\nabc")
        assert (status, headers["connection"], body["error"]) == (408, "close", "body_timeout")
        assert not port.node.records

    run(test, replace(LIMITS, body_timeout_s=0.1, linger_s=0.1))


def test_a_chunked_body_without_end_is_cut_at_the_limit() -> None:
    async def test(port: Port) -> None:
        reader, writer = await port.open()
        writer.write(PUT + b"Transfer-Encoding: chunked\r\n\r\n")

        async def flood() -> None:
            try:
                while True:
                    writer.write(b"10000\r\n" + b"x" * 65536 + b"\r\n")
                    await writer.drain()
            except OSError:
                return

        flooding = asyncio.create_task(flood())
        status, _, body = await answer(reader)
        assert (status, body["limit"]) == (413, port.node.config.value_bytes_max)
        await until(lambda: not port.server.connections)
        await flooding
        await port.check_works()

    run(test, replace(LIMITS, linger_s=0.1))


def test_bodies_together_have_a_limit() -> None:
    async def test(port: Port) -> None:
        first = await port.open()
        first[1].write(PUT + b"Content-Length: 90000\r\n\r\n" + b"x" * 80_000)
        await until(lambda: port.server._memory_bytes == 80_000)
        status, headers, body = await port.request(PUT + b"Content-Length: 30000\r\n\r\n" + b"y" * 30_000)
        assert (status, headers["retry-after"], body["error"]) == (503, "1", "overloaded")
        first[1].write(b"x" * 10_000)
        assert (await answer(first[0]))[0] == 200
        first[1].close()

    run(test, replace(LIMITS, memory_bytes_max=100_000))


def test_a_slow_body_gives_way_to_others() -> None:
    async def test(port: Port) -> None:
        slow, slow_writer = await port.open()
        slow_writer.write(PUT + b"Content-Length: 90000\r\n\r\n" + b"x" * 80_000)
        await until(lambda: port.server._memory_bytes == 80_000)
        status, _, _ = await port.request(PUT + b"Content-Length: 30000\r\n\r\n" + b"y" * 30_000)
        assert status == 200
        assert (await answer(slow))[0] == 408

    run(test, replace(LIMITS, memory_bytes_max=100_000, body_yields_s=0.0, linger_s=0.1))


@pytest.mark.parametrize("senders", [1, 40])
def test_one_round_of_the_loop_reads_little_of_large_bodies(senders: int) -> None:
    body = b"x" * 900_000

    async def test(port: Port) -> None:
        connections = [await port.open() for _ in range(senders)]
        await until(lambda: len(port.server.connections) == senders)
        for _, writer in connections:
            writer.write(PUT + b"Content-Length: %d\r\n\r\n" % (len(body) + 1) + body)
        read_bytes = [0]
        while read_bytes[-1] < senders * len(body):
            await asyncio.sleep(0)
            read_bytes.append(port.server._memory_bytes)
        most = max(after - before for before, after in pairwise(read_bytes))
        assert READ_BYTES_MIN < most <= max(TURN_READ_BYTES_MAX, senders * READ_BYTES_MIN)
        for reader, writer in connections:
            writer.write(b"!")
            assert (await answer(reader))[0] == 200

    run(test)


@pytest.mark.parametrize("has_tls", [False, True])
def test_pipelined_bodies_of_any_size_arrive_whole(has_tls: bool) -> None:
    chance = random.Random(1)
    edges = [size + off for size in (READ_BYTES_MIN // 2, READ_BYTES_MIN, TURN_READ_BYTES_MAX) for off in (-1, 0, 1)]
    bodies = [chance.randbytes(size) for size in [*edges, *(int(2 ** chance.uniform(0, 20)) for _ in range(60))]]
    put = PUT.replace(b"text/plain", b"application/octet-stream").replace(b"/k ", b"/%d ")

    def framed(body: bytes) -> bytes:
        if chance.random() < 0.5:
            return b"Content-Length: %d\r\n\r\n%s" % (len(body), body)
        size = chance.randint(1 + len(body) // 1000, len(body))
        chunks = [*(body[at : at + size] for at in range(0, len(body), size)), b""]
        return b"Transfer-Encoding: chunked\r\n\r\n" + b"".join(b"%x\r\n%s\r\n" % (len(each), each) for each in chunks)

    async def test(port: Port) -> None:
        reader, writer = await port.open()
        writer.writelines(put % number + framed(body) for number, body in enumerate(bodies))
        for number, body in enumerate(bodies):
            assert (await answer(reader))[0] == 200
            assert body in port.node.records[b"%d" % number]

    run(test, has_tls=has_tls)


@pytest.mark.parametrize("closes", [False, True])
def test_a_write_is_dropped_if_its_client_has_given_up_while_the_node_read_the_body(closes: bool) -> None:
    async def test(port: Port) -> None:
        with socket.create_connection(port.address) as client:
            client.sendall(PUT + b"Content-Length: 3\r\n\r\na")
            await until(lambda: port.server._memory_bytes == 1)
            port.node.pass_time(WAITING_MS)
            client.sendall(b"b")
            await until(lambda: port.server._memory_bytes == 2)
            client.sendall(b"c")
            if closes:
                client.close()
            await until(lambda: not port.server._memory_bytes)
        assert (b"k" in port.node.records) != closes

    run(test)


BATCH = b'{"items": [{"key": "k", "value": "old"}]}'
WRITES = {
    "put": PUT + b"Content-Length: 3\r\n\r\nold",
    "delete": b"DELETE /api/v1/kv/k HTTP/1.1\r\nHost: x\r\n\r\n",
    "batch": b"POST /api/v1/batch/put HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
    b"Content-Length: %d\r\n\r\n%s" % (len(BATCH), BATCH),
}


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("closes", [False, True])
def test_a_write_waits_for_a_lost_close_if_its_node_is_frozen_just_before_it_begins(write, closes, monkeypatch):
    def thaw_and_enter(turn, enter=Turn.enter_clients):
        now = turn._node.now
        now.now_ms += 2_000
        now.note_standstill(now.now_ms, 2_000)
        enter(turn)

    async def test(port: Port) -> None:
        node = port.node
        before = node._write(b"k", Write(b"before"))
        reader, writer = await port.open()
        writer.write(WRITES[write])
        await until(lambda: node.now.closes_until_ms > node.now.now_ms)
        assert node.records[b"k"] == before
        if closes:
            writer.close()
            await until(lambda: not port.server.connections)
        node.now.now_ms = node.peers.now.now_ms = node.now.closes_until_ms
        node.timers.run()
        assert (node.records[b"k"] == before) == closes
        assert closes or (await answer(reader))[0] in (200, 204)

    monkeypatch.setattr(Turn, "enter_clients", thaw_and_enter)
    run(test)


def test_connections_have_a_limit() -> None:
    async def test(port: Port) -> None:
        connections = [await port.open() for _ in range(3)]
        await until(lambda: len(port.server.connections) == 3)
        status, headers, body = await port.request(b"")
        assert (status, headers["retry-after"], body["error"]) == (503, "1", "overloaded")
        connections[0][1].close()
        await until(lambda: len(port.server.connections) == 2)
        await port.check_works()
        for _, writer in connections:
            writer.close()

    run(test, replace(LIMITS, connections_max=3))


def test_a_silent_client_loses_its_connection() -> None:
    async def test(port: Port) -> None:
        silent, halting = await port.open(), await port.open()
        halting[1].write(b"GET /health HT")
        for reader, writer in (silent, halting):
            assert await reader.read() == b""
            writer.close()

    run(test, replace(LIMITS, idle_timeout_s=0.2))


def test_a_client_that_does_not_read_loses_its_connection() -> None:
    async def test(port: Port) -> None:
        port.node.put(b"k", b"x" * 1_000_000, Level.parse(b"one"), NULL_SINK, 0)
        reader, writer = await port.open()
        writer.transport.pause_reading()  # type: ignore[attr-defined]
        writer.write(GET.replace(b"/k ", b"/k?raw ") * 30)
        await until(lambda: bool(port.server._memory_bytes))
        await until(lambda: not port.server.connections)
        await port.check_works()
        writer.close()
        del reader

    run(test, replace(LIMITS, send_timeout_s=0.1))


def test_a_client_that_sends_too_much_without_waiting_loses_its_connection() -> None:
    async def test(port: Port) -> None:
        _, writer = await port.open()
        writer.write(GET)
        await until(lambda: bool(port.node.waiting))
        writer.write((b"GET / HTTP/1.1\r\nX: " + b"x" * 4000 + b"\r\n\r\n") * 31)
        await until(lambda: not port.server.connections)
        port.node.release()
        writer.close()
        await port.check_works()

    run(test, replace(LIMITS, pipelined_bytes_max=50_000), delay=True)


def test_a_client_that_disconnects_leaves_nothing_behind() -> None:
    async def test(port: Port) -> None:
        for sent in (GET, PUT + b"Content-Length: 3\r\n\r\nabc"):
            _, writer = await port.open()
            writer.write(sent)
            await until(lambda: bool(port.node.waiting))
            writer.close()
            await until(lambda: not port.server.connections)
            port.node.release()  # the request is carried out, though nobody gets the answer
        assert b"k" in port.node.records
        await port.check_works()

    run(test, delay=True)


@pytest.mark.parametrize("is_dropped", [False, True])
def test_a_write_whose_client_has_left_is_dropped_only_after_a_long_wait_for_its_place(is_dropped) -> None:
    async def test(port: Port) -> None:
        admission = port.server._admission
        port.node.store.budget.load = 1.0
        while not admission.waiting:
            taken = len(admission.holders)
            _, writer = await port.open()
            writer.write(PUT + b"Content-Length: 3\r\n\r\nabc")
            await until(lambda taken=taken: len(admission.holders) + len(admission.waiting) > taken)
        writer.close()
        await until(lambda: bool(admission._abandoned))
        for _ in range(40 if is_dropped else 20):
            port.node.pass_time(50)
        port.node.release()
        await until(lambda: not admission.waiting and len(admission.holders) == (not is_dropped))
        await until(lambda: len(port.node.log) == taken + (not is_dropped))
        assert admission.dropped_total == is_dropped
        port.node.release()
        await until(lambda: not admission.holders)

    run(test, delay=True)


def test_requests_in_flight_are_answered_before_the_end() -> None:
    async def test(port: Port) -> None:
        reader, writer = await port.open()
        idle, idle_writer = await port.open()
        writer.write(PUT + b"Content-Length: 3\r\n\r\nabc")
        await until(lambda: bool(port.node.waiting))
        draining = asyncio.create_task(port.server.drain(5.0))
        assert await idle.read() == b""
        idle_writer.close()
        with pytest.raises(OSError):
            await port.open()
        port.node.release()
        status, headers, _ = await answer(reader)
        assert (status, headers["connection"]) == (200, "close")
        await draining
        writer.close()

    run(test, delay=True)


def test_a_mistake_in_a_handler_costs_one_request(caplog: pytest.LogCaptureFixture) -> None:
    async def test(port: Port) -> None:
        port.node.broken = True
        status, _, body = await port.request(GET)
        assert (status, body["error"]) == (500, "internal_error")
        port.node.broken = False
        await port.check_works()

    run(test)
    assert "request_failed" in caplog.text


def test_requests_that_come_together_share_a_turn() -> None:
    async def test(port: Port) -> None:
        connections = [await port.open() for _ in range(20)]
        await until(lambda: len(port.server.connections) == 20)
        before = port.node.turns
        for _, writer in connections:
            writer.write(GET)
        for reader, _ in connections:
            assert (await answer(reader))[0] == 404
        assert port.node.turns - before < 20

    run(test)


@pytest.mark.parametrize(
    "sent",
    [
        b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n",
        GET * 3,
        PUT + b"Content-Length: 3\r\n\r\na",
        PUT + b"Content-Length: 3\r\nExpect: 100-continue\r\n\r\n",
    ],
    ids=["probe", "pipeline", "body", "continue"],
)
def test_a_client_that_hangs_up_early_is_not_logged(sent: bytes, caplog: pytest.LogCaptureFixture) -> None:
    async def test(port: Port) -> None:
        for resets in (False, True):
            with socket.create_connection(port.address) as client:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
                client.sendall(sent)
        await port.check_works()
        await until(lambda: not port.server.connections)

    run(test)
    assert not caplog.text
