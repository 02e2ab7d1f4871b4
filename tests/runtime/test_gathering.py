"""Connections move to the front of their processes and back, and their clients cannot tell. Both nodes run in this process."""

import asyncio
import os
import sys
from contextlib import AsyncExitStack
from math import inf

import hiredis
import pytest
import uvloop
from harness.ports import free_base
from tests.runtime.helpers import PATIENCE_S, until
from tests.runtime.own_node import running
from tests.server.racing import encoded

from ringwise.runtime import gathering
from ringwise.runtime.settings import Settings
from ringwise.sim.small_ring import small_ring

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux spreads connections")


class Client:
    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.address = "{}:{}".format(*writer.get_extra_info("sockname"))
        self._parser = hiredis.Reader(encoding="ascii", replyError=lambda text: f"-{text}", notEnoughData=...)

    async def reply(self):
        while (reply := self._parser.gets()) is ...:
            data = await self.reader.read(65536)
            assert data, "the connection has ended"
            self._parser.feed(data)
        return reply

    async def __call__(self, line):
        self.writer.write(encoded(line))
        return [await self.reply() for _ in line.split(";")][-1]

    def is_at(self, process):
        return any(each.address == self.address for each in process._server.connections)

    async def move_to(self, process, *others):
        """The other clients are as active meanwhile."""
        while not self.is_at(process):
            await asyncio.gather(*(each("PING") for each in (self, *others)))


class Pair(AsyncExitStack):
    """Each process has a client port of its own, so that a test can choose where a connection begins."""

    async def start(self, directory):
        base = free_base(4)

        def process(port, **options):
            ports = {"port": port, "http_port": port + 1000, "own_http_port": port + 1002, "peer_port": port + 2000}
            settings = Settings(
                directory / str(port), "", cluster_port=port + 3000, front_port=base + 2000, **ports, **options
            )
            return self.enter_async_context(running(settings))

        self.front = await process(base)
        self.home = await process(base + 1, join=("127.0.0.1", base + 2000))
        self.admin = await self.connect("SET formed yes", self.front)

    async def connect(self, line="PING", process=None):
        client = Client(*await asyncio.open_connection("127.0.0.1", (process or self.home)._settings.port))
        self.callback(client.writer.close)
        client.first_reply = await client(line)
        assert not str(client.first_reply).startswith("-")
        return client

    def set_busy(self, is_busy):
        self.front._gathering._rests_until_ms = inf if is_busy else 0.0


@pytest.fixture
def run(tmp_path, monkeypatch):
    for name, value in {
        "PERIOD_MS": 30,
        "AGE_MS_MIN": 0,
        "COMMANDS_MIN": 1,
        "CALM_LOAD": inf,
        "BUSY_LOAD": inf,
    }.items():
        monkeypatch.setattr(gathering, name, value)

    async def with_pair(scenario):
        async with Pair() as pair, asyncio.timeout(PATIENCE_S):
            await pair.start(tmp_path)
            await scenario(pair)

    with small_ring():
        yield lambda scenario: uvloop.run(with_pair(scenario))


def test_a_connection_keeps_its_state_and_goes_home_when_the_front_is_busy(run, monkeypatch):
    async def scenario(pair):
        assert await pair.admin("ACL SETUSER shop on >secret ~cart* +@all") == "OK"
        await until(lambda: pair.home._node.topology.epoch == pair.front._node.topology.epoch)
        client = await pair.connect("HELLO 3 AUTH shop secret SETNAME till")
        assert await client("CLIENT SETINFO lib-name mine;SELECT 2;RW.CONSISTENCY strong;SET cart 1") == "OK"
        await client.move_to(pair.front)
        assert (await client("GET other")).startswith("-NOPERM")
        monkeypatch.setattr(gathering, "BUSY_LOAD", 0)
        await client.move_to(pair.home)
        assert list(pair.home._server.clients.sessions[client.first_reply["id"]].written) == [b"cart"]
        assert await client("GET cart") == "1"
        told = set((await client("CLIENT INFO")).split())
        assert told >= {"name=till", "db=2", "user=shop", "resp=3", "lib-name=mine", "level=strong"}

    run(scenario)


def test_a_pipeline_that_never_pauses_moves_with_all_its_replies_and_messages_in_order(run):
    async def scenario(pair):
        client, listener, sent = await pair.connect(), await pair.connect("SUBSCRIBE news"), 0
        for target in [pair.front, pair.home] * 3:
            pair.set_busy(target is pair.home)
            while not client.is_at(target):
                data = encoded(f"SET k {sent};GET k;PUBLISH news {sent};MULTI;INCR n;EXEC")
                for part in data[: sent * 7 % len(data)], data[sent * 7 % len(data) :]:
                    client.writer.write(part)
                    await asyncio.sleep(0.002)
                if sent:
                    assert [await client.reply() for _ in range(6)] == ["OK", str(sent - 1), 1, "OK", "QUEUED", [sent]]
                sent += 1
        assert [int((await listener.reply())[2]) for _ in range(sent)] == list(range(sent))

    run(scenario)


def test_a_connection_stays_while_something_ties_it_to_its_node(run, monkeypatch):
    async def scenario(pair):
        pair.set_busy(True)
        await until(lambda: not pair.front._gathering._is_calm)
        lines = (
            "WATCH k",
            "MULTI",
            "INFO",
            "CLIENT ID",
            "SUBSCRIBE a",
            "HELLO 3;CLIENT TRACKING ON",
            "RW.CONSISTENCY one",
        )
        tied = [await pair.connect(line) for line in lines]
        pair.set_busy(False)
        for _ in range(2):
            await (await pair.connect()).move_to(pair.front, *tied)
        assert all(each.is_at(pair.home) for each in tied)

        deliveries = []
        monkeypatch.setattr(pair.home._node.pubsub, "after_all_deliveries", deliveries.append)
        while len(deliveries) < 2:
            assert await tied[0]("UNWATCH") == "OK" and tied[0].is_at(pair.home)
        monkeypatch.setattr(pair.home._node.pubsub, "after_all_deliveries", lambda done: done())
        await tied[0].move_to(pair.front)

    run(scenario)


def test_a_crowded_front_gives_connections_back_and_takes_none_from_another_user(run, monkeypatch):
    async def scenario(pair):
        client, front = await pair.connect(), pair.front._gathering
        await client.move_to(pair.front)
        pair.front._server.clients.connections_max = 2
        await until(lambda: client.is_at(pair.home))

        reasons, other = [], os.geteuid() + 1
        monkeypatch.setattr(os, "geteuid", lambda: other)
        monkeypatch.setattr(front._failures, "log", lambda reason: reasons.append(reason))
        front._drop(front._channels[0])
        await until(lambda: reasons)
        assert "belongs to user" in reasons[0] and not (front._channels or pair.home._gathering._channels)
        assert await client("PING") == "PONG"

    run(scenario)
