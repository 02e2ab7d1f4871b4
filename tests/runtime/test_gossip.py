"""Gossip over real sockets: datagrams that are lost or malformed do no harm, and links replace a blocked UDP port (R6)."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import msgspec
import pytest
import uvloop
from sim.nodes import build_node
from tests.core.nodes import DictStore
from tests.runtime.helpers import IdleNode, free_ports, until

from ringwise.core.cluster.document import Document, Member
from ringwise.core.cluster.document_changes import first_document, join
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.gossip.packets import DATAGRAM_BYTES_MAX, Address, Outgoing, State
from ringwise.core.gossip.presets import LOCAL, PRESETS
from ringwise.core.node import Node
from ringwise.core.peers.messages import NodeId
from ringwise.runtime.gossip import GossipSocket
from ringwise.runtime.peers import Peers
from ringwise.runtime.resolver import Resolver
from ringwise.runtime.turn import Turn

HOST = "127.0.0.1"


@dataclass
class Handler(IdleNode):
    """Keeps the payloads that arrive."""

    datagrams: list[Outgoing] = field(default_factory=list)
    received: list[bytes] = field(default_factory=list)
    turns: int = 0
    refused: int = 0
    partition: str = ""

    def receive(self, payload: bytes, now_ms: float) -> None:
        assert self.turns and payload != b"poison"
        self.received.append(payload)

    def send(self, host: str, port: int, payload: bytes) -> None:
        self.datagrams.append(Outgoing(b"", Address(host, port, 1, 2, 3), payload, False))

    def advance(self, past_ms): ...
    def begin(self, wall_ms: int, now_ms: float, past_ms: float = 0.0) -> None:
        self.turns += 1


def with_socket(scenario: Callable[[Handler, GossipSocket, int], Awaitable[None]]) -> None:
    async def run() -> None:
        loop, handler = asyncio.get_running_loop(), Handler()
        turn = Turn(loop, handler, handler, lambda: None, lambda _: None)
        datagrams = GossipSocket(loop, handler, turn, Resolver(loop), lambda: handler.partition)
        (port,) = free_ports(1)
        await datagrams.listen((HOST, port))
        try:
            await scenario(handler, datagrams, port)
        finally:
            datagrams.close()
            await turn.ended()

    uvloop.run(run())


def test_any_datagram_reaches_the_handler_and_long_ones_are_cut() -> None:
    async def scenario(handler: Handler, _: GossipSocket, port: int) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for payload in (b"", b"\x00", b"x" * 60_000, b"last"):
                sender.sendto(payload, (HOST, port))
        await until(lambda: len(handler.received) == 4)
        assert [len(payload) for payload in handler.received] == [0, 1, DATAGRAM_BYTES_MAX + 1, 4]

    with_socket(scenario)


def test_a_datagram_that_the_handler_cannot_process_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(handler: Handler, datagrams: GossipSocket, port: int) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for payload in (b"poison", b"poison", b"food"):
                sender.sendto(payload, (HOST, port))
        await until(lambda: handler.received == [b"food"])
        assert datagrams.failed == 2 and caplog.text.count("datagram_failed") <= 1, "logged once"

    with_socket(scenario)


def test_a_datagram_that_cannot_be_sent_is_lost_and_others_are_sent() -> None:
    async def scenario(handler: Handler, datagrams: GossipSocket, port: int) -> None:
        (nobody,) = free_ports(1)
        for _ in range(3):
            handler.send(HOST, nobody, b"to nobody")
            handler.send("no-such-host.invalid", port, b"to a name that is none")
            handler.send("::1", port, b"to another family")
            for impossible in ("a\0b", "x" * 100, "..", ""):
                handler.send(impossible, port, b"to no name at all")
            handler.send(HOST, port, b"to itself")
            datagrams.flush()
        await until(lambda: handler.received == [b"to itself"] * 3)
        datagrams.close()
        handler.send(HOST, port, b"too late")
        datagrams.flush()
        assert handler.datagrams == []

    with_socket(scenario)


def test_datagrams_are_lost_until_the_name_of_their_host_is_looked_up() -> None:
    async def scenario(handler: Handler, datagrams: GossipSocket, port: int) -> None:
        def heard() -> bool:
            handler.send("localhost", port, b"hello")
            datagrams.flush()
            return bool(handler.received)

        assert not heard()
        await until(heard)

    with_socket(scenario)


@pytest.mark.parametrize(("cut", "sends", "hears"), [("both", 0, 0), ("out", 0, 1), ("in", 1, 0), ("", 1, 1)])
def test_a_partition_drops_the_datagrams_of_its_direction(cut: str, sends: int, hears: int) -> None:
    async def scenario(handler: Handler, datagrams: GossipSocket, port: int) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
            other.bind((HOST, 0))
            other.setblocking(False)
            handler.partition = cut
            handler.send(HOST, other.getsockname()[1], b"from here")
            datagrams.flush()
            other.sendto(b"from there", (HOST, port))
            if hears:
                await until(lambda: handler.received == [b"from there"])
            else:
                before = len(handler.received)
                for _ in range(20):
                    await asyncio.sleep(0)
                assert len(handler.received) == before == 0
            assert datagrams.sent == sends

    with_socket(scenario)


@dataclass
class Running:
    """A node with real sockets and no clients."""

    node: Node
    peers: Peers
    datagrams: GossipSocket
    turn: Turn

    def state(self, other: Running) -> State:
        return self.node.liveness.state(other.node.id)


async def start(member: Member, document: Document) -> Running:
    loop, rng, store = asyncio.get_running_loop(), random.Random(member.name), DictStore()
    topology = Topology()
    topology.install(document)
    config = NodeConfig(membership="fast", repair_interval_ms=0)
    node = build_node(Node, member, topology, store, config, rng=rng)
    datagrams: GossipSocket

    def fail(error: BaseException) -> None:
        raise error

    turn = Turn(loop, node, Handler(), lambda: datagrams.flush(), fail)
    peers = Peers(loop, node, turn, rng)
    datagrams = GossipSocket(loop, node.liveness, turn, peers.resolver, lambda: peers.partition)
    await peers.listen((HOST, member.peer_port))
    await datagrams.listen((HOST, member.peer_port))
    turn.enter()
    turn.start()
    peers.update_dialers()
    return Running(node, peers, datagrams, turn)


def with_cluster(
    monkeypatch: pytest.MonkeyPatch, scenario: Callable[[list[Running]], Awaitable[None]], times: float = 5
) -> None:
    """Three nodes that run gossip `times` as fast as real ones. If none may be called dead, they need time to answer on a busy
    machine."""
    slow = (name for name in LOCAL.__struct_fields__ if name.endswith("_ms"))
    fast = msgspec.structs.replace(LOCAL, name="fast", **{name: getattr(LOCAL, name) / times for name in slow})
    monkeypatch.setitem(PRESETS, "fast", fast)

    async def run() -> None:
        ports = free_ports(3)
        members = [Member(f"n{i}", bytes([i] * 6), HOST, port, 1, 2) for i, port in enumerate(ports, 1)]
        document = first_document(bytes(16), members[0])
        for member in members[1:]:
            joined = join(document, member)
            assert joined is not None
            document = joined
        running = [await start(member, document) for member in members]
        try:
            await until(lambda: all(len(each.node.peers.links) == 2 for each in running))
            # Until its first tick, a node takes all others for dead.
            await until(lambda: all(one.state(other) == State.ALIVE for one in running for other in running))
            await scenario(running)
        finally:
            for each in running:
                each.turn.stop()
                await each.peers.close()
                each.datagrams.close()
                await each.turn.ended()
            await until(lambda: not any(each.peers.links for each in running))

    uvloop.run(run())


def test_a_member_with_a_blocked_udp_port_lives_and_a_stopped_one_is_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(running: list[Running]) -> None:
        a, b, c = running
        deaths: list[NodeId] = []
        for each in running:
            each.node.liveness.watchers.append(lambda node, _, after: deaths.extend([node] * (after == State.DEAD)))
        c.datagrams.close()
        rounds = LOCAL.suspicion_min_ms / LOCAL.probe_interval_ms
        probes = [each.datagrams.sent for each in (a, b)]
        await until(
            lambda: all(each.datagrams.sent - before > 5 * rounds for each, before in zip((a, b), probes, strict=True))
        )
        assert deaths == [] and a.node.is_up(c.node.id) and c.node.is_up(a.node.id)
        c.turn.stop()  # it runs no more timers
        await c.peers.close()
        await until(lambda: a.state(c) == b.state(c) == State.DEAD)
        assert set(deaths) == {c.node.id} and a.state(b) == State.ALIVE

    with_cluster(monkeypatch, scenario, times=2)


def test_malformed_datagrams_are_counted_and_do_no_harm(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(running: list[Running]) -> None:
        a, b, _ = running
        rng = random.Random(1)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for _ in range(50):
                sender.sendto(rng.randbytes(rng.randint(0, 1_500)), (HOST, a.node.member.peer_port))
                await asyncio.sleep(0)
        await until(lambda: a.node.liveness.counters()["garbage"] >= 50)
        assert a.state(b) == b.state(a) == State.ALIVE and a.node.liveness.counters()["deaths"] == 0

    with_cluster(monkeypatch, scenario, times=1)


def test_a_member_that_stops_cleanly_has_left_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(running: list[Running]) -> None:
        a, b, c = running
        c.turn.enter()
        c.node.leave()
        await until(lambda: a.state(c) == b.state(c) == State.LEFT)

    with_cluster(monkeypatch, scenario)
