"""Links between fake nodes, over real sockets."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import pytest
import uvloop
from tests.runtime.certificates import certificates
from tests.runtime.helpers import IdleNode, free_ports, until

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.document_changes import first_document, join
from ringwise.core.cluster.lineage import Overtaken
from ringwise.core.cluster.paxos_messages import EpochReport
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Hello, Message, encode
from ringwise.core.status_conditions import Conditions
from ringwise.runtime import peer_dialer, peer_link, resolver
from ringwise.runtime.datagram_encryption import DatagramCipher
from ringwise.runtime.peer_authentication import Authenticator, PasswordAuthenticator
from ringwise.runtime.peer_dialer import Dialer
from ringwise.runtime.peer_link import SEND_BUFFER_BYTES_MAX, PeerLink
from ringwise.runtime.peers import Peers
from ringwise.runtime.sockets import unix_socket_name
from ringwise.runtime.turn import Turn

CLUSTER = bytes(16)


class FakeNode(IdleNode):
    """Keeps its links and messages."""

    def __init__(self, number: int, port: int, cluster: bytes = CLUSTER) -> None:
        self.id = bytes([number] * 6)
        self.member = Member(f"n{number}", self.id, "127.0.0.1", port, port + 1, port + 2)
        self.cluster = cluster
        self.topology = Topology()
        self.links: list[Link] = []
        self.newest_link: Link | None = None
        self.ups = self.received_messages = 0
        self.received: list[tuple[bytes, Message]] = []
        self.answer = False
        self.moved_to: dict[bytes, tuple[str, int]] = {}
        self.conditions = Conditions()
        self.hellos = 0  # that it has sent
        self.membership = self.handshake = self.copy_guard = self.liveness = self  # It stands for these parts, too.

    def hello(self) -> Hello:
        self.hellos += 1
        return Hello(
            1, self.cluster, self.id, self.member.name, 7, self.topology.epoch, "127.0.0.1", self.member.peer_port
        )

    def addresses(self) -> dict[bytes, tuple[str, int]]:
        members = self.topology.members.values()
        listed = {member.id: (member.host, member.peer_port) for member in members if member.id != self.id}
        return listed | self.moved_to

    def check_hello(self, hello: Hello, link: Link) -> str | None:
        return None if not self.cluster or hello.cluster in (self.cluster, b"") else "another cluster"

    def set_dialing(self, is_dialing): ...
    def link_up(self, link: Link) -> None:
        self.links.append(link)
        self.newest_link = link
        self.ups += 1

    def link_down(self, link: Link) -> None:
        self.links.remove(link)

    def receive(self, link: Link, message: Message) -> None:
        self.received.append((link.peer, message))
        if self.answer:
            link.outbox.append(encode(EpochReport(99, False)))
            assert link.flush()


Authenticators = Callable[[bool], Authenticator] | None


def make_peers(node: FakeNode, authenticator: Authenticators) -> Peers:
    loop = asyncio.get_running_loop()
    turn = Turn(loop, node, node, lambda: None, lambda _: None)
    cipher = DatagramCipher(node.id) if authenticator is not None else None
    return Peers(loop, node, turn, random.Random(1), authenticator, cipher)


@dataclass
class Pair:
    """Two nodes and their connections."""

    first: FakeNode
    a: Peers
    second: FakeNode
    b: Peers


def with_pair(
    scenario: Callable[[Pair], Awaitable[None]],
    authenticators: tuple[Authenticators, Authenticators] = (None, None),
    **other: bytes,
) -> None:
    """Runs a scenario with two nodes that listen and are members of one document, and do not yet dial."""

    async def run() -> None:
        first_port, second_port = free_ports(2)
        first, second = FakeNode(1, first_port), FakeNode(2, second_port, **other)
        document = first_document(CLUSTER, first.member)
        both = join(document, second.member)
        assert both is not None
        shells = []
        for node, authenticator in zip((first, second), authenticators, strict=True):
            node.topology.install(both)
            peers = make_peers(node, authenticator)
            await peers.listen(("127.0.0.1", node.member.peer_port))
            shells.append(peers)
        try:
            await scenario(Pair(first, shells[0], second, shells[1]))
        finally:
            for peers in shells:
                await peers.close()
            await until(lambda: not any(peers.links for peers in shells))

    uvloop.run(run())


def test_each_node_dials_the_other_and_answers_use_the_link_of_the_request() -> None:
    async def scenario(pair: Pair) -> None:
        pair.second.answer = True
        pair.a.update_dialers()
        pair.b.update_dialers()
        await until(lambda: pair.first.ups == 1 and pair.second.ups == 1)
        assert pair.first.links[0].peer == pair.second.id
        assert len(pair.a.links) == len(pair.b.links) == 2
        pair.first.links[0].outbox.append(encode(EpochReport(1, True)))
        assert pair.first.links[0].flush()
        await until(lambda: bool(pair.first.received))
        assert pair.second.received == [(pair.first.id, EpochReport(1, True))]
        assert pair.first.received == [(pair.second.id, EpochReport(99, False))]

    with_pair(scenario)


@pytest.mark.skipif(sys.platform != "linux", reason="the abstract name space is Linux's")
def test_links_within_one_machine_are_unix_sockets() -> None:
    """TCP would work as well, but cost twice the system time."""

    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        pair.b.update_dialers()
        await until(lambda: pair.first.ups == 1 and pair.second.ups == 1)
        transports = [link._transport for link in (*pair.a.links, *pair.b.links)]
        families = [transport.get_extra_info("socket").family for transport in transports if transport is not None]
        assert families == [socket.AF_UNIX] * 4

    with_pair(scenario)


def test_a_broken_link_goes_down_once_and_is_dialled_again() -> None:
    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 1)
        lost = pair.first.links[0]
        for link in list(pair.b.links):
            link.abort()
            assert not link.ready() and not link.flush()  # even before `connection_lost`
        await until(lambda: not pair.first.links)
        assert not lost.ready()
        lost.outbox.append(encode(EpochReport(1, True)))
        assert not lost.flush()
        await until(lambda: pair.first.ups == 2)
        assert pair.first.links[0] is not lost

    with_pair(scenario)


@pytest.mark.skipif(sys.platform != "linux", reason="the abstract name space is Linux's")
def test_a_dialer_that_is_stopped_while_it_connects_gives_the_node_no_link(monkeypatch) -> None:
    """uvloop closes that connection in silence, one round of the loop later. A Hello can arrive in between."""
    make_link, dialers, failures = Dialer._make_link, [], []

    async def scenario(pair: Pair) -> None:
        def make_link_and_stop(dialer: Dialer) -> PeerLink:
            stack.enter_context(listener.accept()[0]).sendall(pair.b.hello())
            pair.a.loop.call_soon(dialer.stop)
            dialers.append(dialer)
            return make_link(dialer)

        def end_turn() -> None:
            for link in pair.first.links:
                link.outbox.append(encode(EpochReport(1, True)))
                link.flush()

        monkeypatch.setattr(Dialer, "_make_link", make_link_and_stop)
        pair.first.end_turn, pair.a.turn._fail = end_turn, failures.append
        address = pair.first.moved_to[pair.second.id] = "127.0.0.1", free_ports(1)[0]
        listener.bind(unix_socket_name(*address))
        listener.listen()
        pair.a.update_dialers()
        await until(lambda: bool(dialers))
        await dialers[0].stopped()
        assert (failures, pair.first.ups, pair.a.links) == ([], 0, set())

    with contextlib.ExitStack() as stack, socket.socket(socket.AF_UNIX) as listener:
        with_pair(scenario)


def test_the_processes_of_a_machine_link_by_unix_sockets_under_any_name():
    async def scenario():
        loop, (port,) = asyncio.get_running_loop(), free_ports(1)
        node = FakeNode(1, port)
        node.member = Member("n1", node.id, "pod." * 40 + "localhost", port, 0, 0)
        peers = Peers(loop, node, None, random.Random(1))
        await peers.listen(("localhost", port), shares_machine=True)
        with socket.socket(socket.AF_UNIX) as sock:
            assert sock.connect_ex(unix_socket_name(node.member.host, port, node.member.host)) == 0
        assert unix_socket_name("elsewhere", port, node.member.host) is None
        await peers.close()

    uvloop.run(scenario())


def test_a_change_of_the_topology_during_the_stop_dials_nobody() -> None:
    """The last turn of a node may bring one. A new link would be closed with the loop, while the node still writes to it."""

    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 1)
        await pair.a.close()
        pair.a.update_dialers()
        assert not pair.a._dialers

    with_pair(scenario)


def test_a_link_that_connects_after_the_timeout_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine the dialling task may learn of its link too late. The node must not use a closed one."""
    connect, dials = Dialer._connect, list[PeerLink]()

    async def late(self: Dialer, address) -> PeerLink:
        dials.append(await connect(self, address))
        if len(dials) == 1:
            await asyncio.Event().wait()
        return dials[-1]

    monkeypatch.setattr(Dialer, "_connect", late)
    monkeypatch.setattr(peer_dialer, "DIAL_TIMEOUT_S", 0.5)

    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        await until(lambda: len(dials) > 1 and bool(pair.first.links) and pair.first.links[-1] is dials[-1])
        assert len(pair.first.links) == 1 and not dials[0].ready()

    with_pair(scenario)


def test_a_slow_node_waits_longer_for_a_connection_and_its_hello(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_dialer, "DIAL_TIMEOUT_S", 1e-6)
    monkeypatch.setattr(peer_link, "HELLO_TIMEOUT_S", 1e-6)
    monkeypatch.setattr(FakeNode.now, "slowness", 1e7)

    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        await until(lambda: bool(pair.first.links))
        assert pair.first.hellos == 1

    with_pair(scenario)


def test_a_node_of_another_cluster_is_refused_on_both_sides() -> None:
    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        (dialer,) = pair.a._dialers.values()
        await until(lambda: bool(dialer.refusal))
        assert dialer.refusal == "another cluster"
        (condition,) = pair.first.conditions.all()
        assert condition.name == "member_refused" and "n2, is refused: another cluster" in condition.message
        assert pair.first.ups == 0 and not pair.first.received and not pair.second.received

    with_pair(scenario, cluster=b"x" * 16)


def test_a_link_whose_hello_was_overtaken_is_dialled_again_without_a_warning(caplog):
    async def scenario(pair):
        for node, other in ((pair.first, pair.second), (pair.second, pair.first)):
            verdicts = iter([Overtaken(other.id, other.member.name)])
            node.membership.handshake.check_hello = lambda _hello, _link, verdicts=verdicts: next(verdicts, None)
        pair.a.update_dialers()
        await until(lambda: pair.first.hellos > 1 and bool(pair.first.links))
        assert not [record.message for record in caplog.records if record.levelname == "WARNING"]

    with_pair(scenario)


def test_another_member_at_the_address_is_refused() -> None:
    async def scenario(pair: Pair) -> None:
        own_id, pair.second.id = pair.second.id, bytes([3] * 6)
        pair.a.update_dialers()
        (dialer,) = pair.a._dialers.values()
        await until(lambda: bool(dialer.refusal))
        assert dialer.refusal.startswith("another node answers there: n2")
        assert pair.first.ups == 0 and pair.first.conditions.all()
        pair.second.id = own_id
        await until(lambda: pair.first.ups == 1)
        assert not pair.first.conditions.all(), "the condition is cleared"

    with_pair(scenario)


def test_the_link_to_the_address_of_join_becomes_that_of_the_member_there() -> None:
    async def scenario(pair: Pair) -> None:
        documents = pair.first.topology
        pair.first.topology = Topology()
        pair.a.update_dialers()
        pair.a.dial_seeds([("127.0.0.1", pair.second.member.peer_port)])
        await until(lambda: pair.first.ups == 1)
        pair.first.topology = documents
        pair.a.update_dialers()
        assert [link.peer for link in pair.first.links] == [pair.second.id]
        assert len(pair.a.links) == 1 and pair.first.ups == 1

    with_pair(scenario)


def test_seeds_may_be_this_node_or_one_node_twice() -> None:
    async def scenario(pair: Pair) -> None:
        pair.first.topology = Topology()
        own, other = (("127.0.0.1", node.member.peer_port) for node in (pair.first, pair.second))
        pair.a.dial_seeds([own, other, other])
        await until(lambda: [seed.found for seed in pair.a.seeds] == [pair.first.id, pair.second.id, pair.second.id])
        assert [link.peer for link in pair.first.links] == [pair.second.id]
        assert not any(seed.failure for seed in pair.a.seeds) and not pair.first.conditions.all()
        await pair.b.close()
        await until(lambda: [seed.found for seed in pair.a.seeds] == [pair.first.id, b"", b""])

    with_pair(scenario)


def test_an_empty_node_dials_the_member_that_misses_it() -> None:
    async def scenario(pair: Pair) -> None:
        pair.second.topology, pair.second.cluster, pair.second.id = Topology(), b"", bytes([3] * 6)
        pair.a.update_dialers()
        await until(lambda: [caller.found for caller in pair.b.callers()] == [pair.first.id])
        assert pair.first.ups == 0

    with_pair(scenario)


def test_members_that_have_swapped_addresses_find_each_other() -> None:
    async def scenario(pair: Pair) -> None:
        own, other = (("127.0.0.1", node.member.peer_port) for node in (pair.first, pair.second))
        pair.first.moved_to[pair.second.id], pair.second.moved_to[pair.first.id] = own, other
        pair.a.dial_seeds([own, other])
        pair.a.update_dialers()
        pair.b.update_dialers()
        await until(lambda: pair.first.ups == 1 and pair.second.ups == 1)
        assert not pair.first.conditions.all() and not pair.second.conditions.all()

    with_pair(scenario)


def test_the_address_of_join_gives_no_second_link_to_a_member() -> None:
    """A node uses the newest link, and would have none when the second dialer ends."""

    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        pair.a.dial_seeds([("127.0.0.1", pair.second.member.peer_port)])
        await until(lambda: pair.first.ups > 0)
        for _ in range(100):
            await asyncio.sleep(0)
        await until(lambda: len(pair.first.links) == 1)
        assert pair.first.links == [pair.first.newest_link]

    with_pair(scenario)


def test_a_member_with_a_new_address_is_dialled_there() -> None:
    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 1)
        (port,) = free_ports(1)
        moved = Member("n2", pair.second.id, "127.0.0.1", port, 1, 2)
        assert pair.first.topology.document is not None
        document = join(pair.first.topology.document, moved)
        assert document is not None and pair.first.topology.install(document)
        pair.b.stop_listening()
        await pair.b.listen(("127.0.0.1", port))
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 2)
        await until(lambda: len(pair.first.links) == 1)
        assert pair.first.links[0].ready()

    with_pair(scenario)


def test_a_member_that_has_moved_is_dialled_at_the_address_from_gossip() -> None:
    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 1)
        (port,) = free_ports(1)
        pair.b.stop_listening()
        await pair.b.listen(("127.0.0.1", port))
        pair.first.moved_to[pair.second.id] = ("127.0.0.1", port)
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 2 and len(pair.first.links) == 1)
        assert pair.first.links[0].ready()

    with_pair(scenario)


@pytest.mark.skipif(sys.platform != "linux", reason="Linux drops the packets for a listener whose queue is full")
@pytest.mark.parametrize("silent", [1, 5])
def test_a_name_whose_first_addresses_drop_packets_is_reached_at_the_next(monkeypatch, silent: int) -> None:
    hosts = [f"127.0.0.{2 + number}" for number in range(silent)]
    monkeypatch.setattr(resolver, "look_up", lambda _: [*hosts, "127.0.0.1"])
    monkeypatch.setattr(peer_dialer, "DIAL_TIMEOUT_S", 0.3)

    async def scenario(pair: Pair) -> None:
        port = pair.second.member.peer_port
        for host in hosts:
            stack.enter_context(socket.create_server((host, port), backlog=0))
            stack.enter_context(socket.create_connection((host, port)))
        pair.first.moved_to[pair.second.id] = "n2.test", port
        pair.a.update_dialers()
        await until(lambda: bool(pair.first.links))
        assert pair.first.links[0].peer == pair.second.id

    with contextlib.ExitStack() as stack:
        with_pair(scenario)


def test_a_name_whose_addresses_all_refuse_has_a_closed_port(monkeypatch) -> None:
    monkeypatch.setattr(resolver, "look_up", lambda _: ["127.0.0.2", "127.0.0.3"])

    async def scenario(pair: Pair) -> None:
        pair.first.moved_to[pair.second.id] = "n2.test", pair.second.member.peer_port
        pair.a.update_dialers()
        (dialer,) = pair.a._dialers.values()
        await until(lambda: dialer.is_port_closed)
        assert dialer.failure == "Connection refused"

    with_pair(scenario)


@pytest.mark.parametrize("host", ["x" * 100, "a\0b", "", ".."])
def test_an_impossible_host_is_reported_and_does_no_harm(host: str) -> None:
    async def scenario(pair: Pair) -> None:
        home = pair.first.liveness.addresses()[pair.second.id]
        pair.first.moved_to[pair.second.id] = (host, home[1])
        pair.a.update_dialers()
        (dialer,) = pair.a._dialers.values()
        await until(lambda: bool(dialer.failure))
        pair.first.moved_to.clear()
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 1)

    with_pair(scenario)


def test_a_link_with_a_full_buffer_refuses_frames_until_it_has_drained() -> None:
    """A frame that is refused counts as no answer (B3)."""

    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 1)
        link = pair.first.links[0]
        frame = encode(Hello(1, b"", pair.second.id, "x" * 1_000_000, 1, 1, "", 1))
        sent = 0
        while link.ready():  # in one iteration of the loop, so that nothing drains meanwhile
            link.outbox.append(frame)
            assert link.flush()
            sent += 1
        assert sent * len(frame) > SEND_BUFFER_BYTES_MAX
        link.outbox.append(frame)
        assert not link.flush() and not link.outbox
        await until(link.ready)
        await until(lambda: len(pair.second.received) == sent)

    with_pair(scenario)


def test_a_peer_that_does_not_keep_up_is_a_condition_until_it_does(monkeypatch):
    monkeypatch.setattr(peer_link, "FULL_S", 0.0)

    async def scenario(pair):
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 1 and bool(pair.b.links))
        link, (other_end,) = pair.first.links[0], pair.b.links
        other_end._transport.pause_reading()
        while link.ready():
            link.outbox.append(encode(Hello(1, b"", pair.second.id, "x" * 1_000_000, 1, 1, "", 1)))
            link.flush()
        await until(lambda: "look at the load of n2" in str(pair.first.conditions.all()))
        other_end._transport.resume_reading()
        await until(lambda: link.ready() and not pair.first.conditions.all())

    with_pair(scenario)


def proof(secret: bytes) -> Callable[[bool], Authenticator]:
    return lambda dials: PasswordAuthenticator([secret], dials=dials)


@pytest.mark.parametrize("make", [lambda: proof(b"k" * 32), lambda: certificates().authenticator])
def test_members_with_the_same_credentials_connect_and_exchange_keys(
    make: Callable[[], Callable[[bool], Authenticator]],
) -> None:
    async def scenario(pair: Pair) -> None:
        pair.second.answer = True
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 1)
        large = Hello(1, b"", pair.second.id, "x" * 1_000_000, 1, 1, "", 1)
        pair.first.links[0].outbox.append(encode(large))
        assert pair.first.links[0].flush()
        await until(lambda: bool(pair.first.received))
        assert pair.second.received == [(pair.first.id, large)]
        assert pair.first.received == [(pair.second.id, EpochReport(99, False))]
        there, back = pair.a.cipher, pair.b.cipher
        assert there is not None and back is not None
        assert back.decrypt(there.encrypt(b"ping", pair.second.id)) == b"ping"
        assert there.decrypt(back.encrypt(b"ack", pair.first.id)) == b"ack"

    with_pair(scenario, (make(), make()))


@pytest.mark.parametrize(
    ("stranger", "reason"),
    [
        (lambda: None, "offers no proof"),
        (lambda: proof(b"guess".ljust(32)), "no line in common"),
        (lambda: certificates().authenticator, "offers no proof"),
    ],
)
def test_a_stranger_learns_nothing_and_becomes_a_condition(
    stranger: Callable[[], Authenticators], reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    """`first` is the stranger; both dial."""

    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        pair.b.update_dialers()
        await until(lambda: bool(pair.second.conditions.all()))
        (condition,) = pair.second.conditions.all()
        assert condition.name == "peer_refused" and reason in condition.message
        assert "peer_refused" in caplog.text
        await until(lambda: all(dialer.failure for dialer in pair.a._dialers.values()))
        assert pair.first.ups == pair.second.ups == 0
        assert pair.second.hellos == 0, "not even its name"
        assert not pair.first.received and not pair.second.received

    with_pair(scenario, (stranger(), proof(b"k" * 32)))


def test_a_stranger_with_a_certificate_of_another_authority_learns_nothing() -> None:
    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        await until(lambda: bool(pair.second.conditions.all()))
        assert "certificate" in pair.second.conditions.all()[0].message
        assert pair.first.ups == pair.second.hellos == 0

    with_pair(scenario, (certificates("theirs").authenticator, certificates().authenticator))


def test_a_link_closes_if_the_first_frame_is_no_hello() -> None:
    async def scenario(pair: Pair) -> None:
        for nonsense in (b"GET / HTTP/1.1\r\n\r\n", encode(EpochReport(1, True))):
            reader, writer = await asyncio.open_connection("127.0.0.1", pair.second.member.peer_port)
            writer.write(nonsense)
            with contextlib.suppress(ConnectionResetError):
                await reader.read()  # its Hello, then the end
            writer.close()
        await until(lambda: not pair.b.links)
        assert not pair.second.received

    with_pair(scenario)


def test_a_partition_in_one_direction_drops_frames_and_its_end_makes_new_links() -> None:
    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        pair.b.update_dialers()
        await until(lambda: pair.first.ups == 1 and pair.second.ups == 1)
        there, back = pair.first.links[0], pair.second.links[0]

        def send(link: Link, number: int) -> None:
            link.outbox.append(encode(EpochReport(number, True)))
            assert link.flush() and link.ready()

        pair.b.set_partition("in")
        send(there, 1)
        send(back, 2)
        await until(lambda: bool(pair.first.received))
        assert pair.first.received == [(pair.second.id, EpochReport(2, True))] and not pair.second.received
        pair.b.set_partition("")  # `there` has lost a frame, `back` has not
        await until(lambda: pair.first.ups == 2)
        assert pair.second.ups == 1 and back.ready() and not there.ready()
        pair.b.set_partition("out")
        send(back, 3)
        send(pair.first.links[0], 4)
        await until(lambda: bool(pair.second.received))
        assert pair.second.received == [(pair.first.id, EpochReport(4, True))]
        pair.b.set_partition("")
        await until(lambda: pair.second.ups == 2)
        send(pair.second.links[0], 5)
        await until(lambda: len(pair.first.received) == 2)
        assert pair.first.received[1] == (pair.second.id, EpochReport(5, True)) and pair.first.ups == 2

    with_pair(scenario)


def test_a_long_partition_in_one_direction_ends_the_links(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.runtime.peers.SILENCE_MS_MAX", 50)

    async def scenario(pair: Pair) -> None:
        pair.a.update_dialers()
        await until(lambda: pair.first.ups == 1)
        pair.b.set_partition("out")
        assert pair.first.links
        await until(lambda: not pair.first.links)
        pair.b.set_partition("both")
        pair.b.set_partition("")
        await until(lambda: pair.first.ups == 2)
        assert pair.first.links[0].ready()

    with_pair(scenario)
