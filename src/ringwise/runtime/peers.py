"""Connections between nodes. Each node dials all others, so there are two links between any two of them.

    n1 ──dialled──▶ n2     n1's requests, n2's answers
    n1 ◀──dialled── n2     n2's requests, n1's answers

If the cluster has credentials, both ends first prove that they have them (peer_authentication.py). A peer that cannot gets no
answer, and becomes a condition for the operator. Then each end sends a Hello. After it, the node that dialled may use the link
(`link_up`); the other node learns of it by the messages that arrive.

A link is closed if its Hello is late, or shows another member or another cluster than expected. The address is dialled again
after a pause. The pause grows, and is random, so that many nodes do not dial at one moment. A Hello from a member ends the
pause, because a node that dials is up. It also tells where that member is now, so members may swap their addresses.

The seeds (`--join`) are dialled, too. If the node there is this one, or has another link, the dialer only notes who it is.

The send buffer of a link is limited (B3). When it is full, `flush` refuses frames, and their requests count as unanswered.
"""

from __future__ import annotations

import asyncio
import errno
import os
import random
import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Protocol, cast

import msgspec

from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Hello, Message, NodeId, decode, encode
from ringwise.core.status_conditions import Conditions
from ringwise.runtime import log
from ringwise.runtime.datagram_encryption import DatagramCipher
from ringwise.runtime.peer_authentication import PREFIX, Authenticator, NotAMember
from ringwise.runtime.sockets import address_text, connect_unix_socket, keep_alive, send_at_once, unix_socket_name
from ringwise.runtime.turn import Turn
from ringwise.wire.frame import FrameDamaged, FrameReader

# A fast network sends this in a tenth of a second. Requests behind more data would miss their deadlines.
SEND_BUFFER_BYTES_MAX = 8 * 1024 * 1024
DIAL_TIMEOUT_S = 1.0
HELLO_TIMEOUT_S = 2.0  # a node that accepts connections has recovered its log, and has no reason to be late
PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 1.0
SILENCE_MS_MAX = 10_000  # without acknowledgements, before TCP ends a connection; requests miss their deadlines earlier
STRANGER_SHOWN_S = 600  # how long the last stranger that was refused stays a condition
CALLER_S = 10.0  # for so long after its last Hello, a member that has dialled this empty node is remembered
CALLERS_MAX = 3
FOREIGN_PAUSE_S = 60.0  # a member dials a seed that belongs to another cluster so seldom
FULL_S = 2.0  # a buffer that is full for so long has more than a burst

Address = tuple[str, int]
# What a partition cuts off: all frames of this node, those that it receives, or those that it sends.
DIRECTIONS = ("both", "in", "out")


class LocalNode(Protocol):
    """What links need of the node in this process."""

    id: NodeId
    topology: Topology
    conditions: Conditions

    def addresses(self) -> Mapping[NodeId, Address]: ...
    def hello(self) -> Hello: ...
    def check_hello(self, hello: Hello) -> str | None: ...
    def set_dialing(self, is_dialing: bool) -> None: ...
    def link_up(self, link: Link) -> None: ...
    def link_down(self, link: Link) -> None: ...
    def receive(self, link: Link, message: Message) -> None: ...


class PeerLink(asyncio.Protocol):
    """One connection. `dialer` is None if the peer has dialled."""

    def __init__(self, peers: Peers, dialer: Dialer | None) -> None:
        self.peer: NodeId = b""
        self.outbox: list[bytes] = []
        self.hello: Hello | None = None  # of the peer
        self.closed = asyncio.Event()
        self.close_reason = ""
        self.is_probe = False  # it was closed after the Hello, which is all that was needed
        self.has_gap = False  # a partition has dropped frames, so the rest of the stream is useless
        self._peers = peers
        self._dialer = dialer
        self._authenticator = peers.authenticator(dialer is not None) if peers.authenticator is not None else None
        self._frames = FrameReader(decode)
        self._transport: asyncio.Transport | None = None
        self._file = -1  # of the connected socket
        self._is_full = False
        self._full_timer: asyncio.TimerHandle
        self._hello_timer: asyncio.TimerHandle

    # -- called by the node

    def flush(self) -> bool:
        """Sends all frames of the outbox with one write; False if the link is broken or its buffer full."""
        frames, self.outbox = self.outbox, []
        transport = self._transport
        if transport is None or self._is_full or transport.is_closing():  # `connection_lost` follows later
            return False
        if frames:
            if self._peers.partition == "out":
                self.has_gap = True
                return True  # in a real partition, the sender does not notice either
            try:
                transport.write(b"")  # before its file is used, whose number may be that of another file by now
            except RuntimeError as error:  # uvloop can close a transport without `is_closing` and `connection_lost`
                self._peers.loop.call_soon(self.connection_lost, error)
                return False
            data = b"".join(frames)
            if self._authenticator is not None:
                data = self._authenticator.wrap(data)
            if not transport.get_write_buffer_size():
                # The transport would wait for the end of the loop's iteration, but a long turn sends in between (`cut_turn`).
                with suppress(OSError):  # if the socket is full or broken, the transport finds out
                    data = data[os.write(self._file, data) :]
            if data:
                transport.write(data)
        return True

    def connected(self) -> bool:
        transport = self._transport
        return self.hello is not None and transport is not None and not transport.is_closing()

    def ready(self) -> bool:
        return not self._is_full and self.connected()

    # -- called by the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast(asyncio.Transport, transport)  # uvloop's transports are no subclass
        # The names are equal if TCP has connected the socket to itself: nobody listens there, and this port was free.
        if self._peers.partition or transport.get_extra_info("sockname") == transport.get_extra_info("peername"):
            transport.abort()
            self.closed.set()
            return
        self._transport = transport
        transport.set_write_buffer_limits(high=SEND_BUFFER_BYTES_MAX, low=SEND_BUFFER_BYTES_MAX // 2)
        sock = transport.get_extra_info("socket")
        self._file = sock.fileno()
        if sock.family in (socket.AF_INET, socket.AF_INET6):
            send_at_once(sock)
            keep_alive(sock, 2, 2)
            if hasattr(socket, "TCP_USER_TIMEOUT"):  # Linux
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, SILENCE_MS_MAX)
        self._peers.links.add(self)
        self._hello_timer = self._peers.loop.call_later(HELLO_TIMEOUT_S, self._close, "no Hello in time")
        authenticator = self._authenticator
        transport.write(self._peers.hello() if authenticator is None else authenticator.data_to_send())

    def data_received(self, data: bytes) -> None:
        if self._peers.partition == "in":
            self.has_gap = True
            return
        if self._authenticator is not None:
            data = self._authenticate(self._authenticator, data)
            if not data:
                return
        try:
            messages = self._frames.feed(data)
        except FrameDamaged as damage:
            wants_proof = self.hello is None and data.startswith(PREFIX)
            self._close(
                "it wants proof of a password: give this node its --password-file" if wants_proof else str(damage)
            )
            return
        self._peers.turn.enter()
        node = self._peers.node
        try:
            for message in messages:
                if self.hello is not None:
                    node.receive(self, message)
                elif not self.close_reason:
                    self._receive_hello(message)
        except Exception as error:
            # A message that this version cannot handle must not stop every node that gets it.
            log.error("message_failed", error, peer=self._name())
            self._close("a message could not be handled")

    def pause_writing(self) -> None:
        self._is_full = True
        self._full_timer = self._peers.loop.call_later(FULL_S, self._report_full)

    def resume_writing(self) -> None:
        self._is_full = False
        self._full_timer.cancel()
        self._peers.node.conditions.clear(f"send_buffer_full_{self.peer.hex()}")

    def connection_lost(self, exc: Exception | None) -> None:
        if self._transport is None:
            return
        self._transport = None
        self.outbox = []
        if self._is_full:
            self.resume_writing()
        self._peers.links.discard(self)
        self._hello_timer.cancel()
        if self._dialer is not None and self.hello is not None:
            log.info("link_down", peer=self._name(), reason=self.close_reason or exc or "closed by the peer")
            self._peers.turn.enter()
            self._peers.node.link_down(self)
        self.closed.set()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _authenticate(self, authenticator: Authenticator, data: bytes) -> bytes:
        """Returns the frames in `data`. Sends the Hello as soon as the peer has proved itself."""
        transport, was_authenticated = self._transport, authenticator.authenticated
        if transport is None or transport.is_closing():
            return b""
        try:
            frames = authenticator.receive(data)
        except NotAMember as error:
            self.close_reason = str(error)
            self._peers.report_stranger(self._name(), self.close_reason)
            transport.write(authenticator.data_to_send())
            transport.close()  # not `abort`, because the data tell the peer the reason
            return b""
        reply = authenticator.data_to_send()
        if authenticator.authenticated and not was_authenticated:
            reply += authenticator.wrap(self._peers.hello())
        if reply:
            transport.write(reply)
        return frames

    def _receive_hello(self, hello: Message) -> None:
        if not isinstance(hello, Hello):
            self._close("the first frame is no Hello")
            return
        peers, dialer = self._peers, self._dialer
        reason = peers.node.check_hello(hello)
        if reason is None:
            peers.heard(hello, is_incoming=dialer is None)
            if dialer is not None and dialer.expected is None:
                dialer.note(hello)
                self.is_probe = not peers.needs_link(hello)
            elif dialer is not None and dialer.expected != hello.node:
                reason = f"another node answers there: {hello.name} {hello.node.hex()}"
            else:
                self.is_probe = hello.node == peers.node.id
        if self.is_probe:
            self.close_reason = "it has told who it is"
            self.abort()
            return
        if reason is not None:
            self._close(reason)
            if dialer is not None:
                peers.report_refused(dialer, hello, reason)
            return
        if peers.cipher is not None:
            peers.cipher.add_sender(hello.node, hello.datagram_key)
        self.hello = hello
        self.peer = hello.node
        self._hello_timer.cancel()
        if dialer is not None:
            dialer.link_up()
            log.info("link_up", peer=hello.name, address=address_text((hello.host, hello.peer_port)))
            peers.node.link_up(self)
            peers.check_tried()

    def _report_full(self) -> None:
        name = self._name()
        self._peers.node.conditions.set(
            f"send_buffer_full_{self.peer.hex()}",
            f"{name} receives more slowly than this node sends to it",
            f"look at the load of {name}, and at the network between the two",
        )

    def _close(self, reason: str) -> None:
        self.close_reason = reason
        if self._transport is not None:
            if self.hello is not None or self._dialer is None:
                log.warning("link_closed", peer=self._name(), reason=reason)
            self._transport.abort()

    def _name(self) -> str:
        if self.hello is not None:
            return self.hello.name
        address = self._transport.get_extra_info("peername") if self._transport is not None else None
        if not isinstance(address, tuple):  # a Unix socket has no address
            address = self._dialer.address if self._dialer is not None else None
        return address_text(address) if address is not None else "a process on this machine"


class Dialer:
    """Keeps a link to one address: dials, waits until the link ends, pauses, and dials again."""

    def __init__(self, peers: Peers, address: Address, expected: NodeId | None, rng: random.Random) -> None:
        self.address = address
        self.expected = expected  # None: any node, at a seed
        self.found: NodeId = b""  # the node that answers at a seed, as far as this one knows
        self.found_member = False  # it belonged to a cluster when it last said Hello
        self.failure = ""  # the last one; it is logged once, however often it repeats
        self._was_turned_away = False  # since the last link, as by a node with other credentials
        self.refusal = ""  # why this node has refused the node at that address
        self._peers = peers
        self._rng = rng
        self._pause_s = PAUSE_MIN_S
        self._wake = asyncio.Event()
        self._detour: Address | None = None  # for the next attempt
        self._link: PeerLink | None = None
        self._newest_link: PeerLink | None = None  # may be connected before `_connect` returns it as `_link`
        self._task = peers.loop.create_task(self._run())

    def link_up(self) -> None:
        """The peer has accepted the link, and was accepted."""
        self._pause_s = PAUSE_MIN_S
        self.failure = ""
        if self._was_turned_away:  # the credentials fit now. Another stranger brings the condition back
            self._was_turned_away = False
            self._peers.node.conditions.clear("peer_refused")
        self._peers.clear_refused(self)

    def note(self, hello: Hello) -> None:
        """This node answers at the seed."""
        self.found, self.found_member = hello.node, bool(hello.cluster)
        self.failure = self.refusal = ""

    def peer(self) -> NodeId:
        """The node at the other end, or b"" without a link."""
        link = self._newest_link
        return link.peer if link is not None and link.ready() else b""

    def dial_now(self, detour: Address | None = None) -> None:
        """Ends the pause. With `detour`, the next attempt goes there, if there is no link."""
        if not self.peer():
            self._detour = detour
        self._wake.set()

    def fail(self, reason: str) -> None:
        self.found = b""
        if reason != self.failure:
            self.failure, self.refusal = reason, ""
            self._peers.check_tried()
            self._peers.clear_refused(self)
            log.warning("peer_unreachable", address=address_text(self.address), reason=reason)

    def stop(self) -> None:
        """From now on, the node gets no link of this dialer, not even one that waits for its Hello."""
        self._task.cancel()
        if self._newest_link is not None:
            self._newest_link.abort()

    async def stopped(self) -> None:
        """Returns after `stop`, when the link is closed."""
        await asyncio.gather(self._task, return_exceptions=True)
        self._end_unreturned()
        if self._link is not None:
            await self._link.closed.wait()

    def _end_unreturned(self) -> None:
        """Ends a link that was connected, but not returned by `_connect`, because the task was cancelled just then. uvloop closes
        such a connection without a call of `connection_lost`."""
        if self._newest_link is not None and self._newest_link is not self._link:
            self._newest_link.abort()
            self._newest_link.connection_lost(None)

    async def _run(self) -> None:
        while True:
            address, self._detour = self._detour or self.address, None
            if self.expected is not None or not self._peers.is_settled(self.found):
                await self._keep_link(address)
            self._wake.clear()
            pause_s = self._pause_s * self._rng.uniform(0.5, 1.0)
            self._pause_s = min(PAUSE_MAX_S, self._pause_s * 2)
            if self.expected is None and self.refusal and self._peers.is_member:
                pause_s = FOREIGN_PAUSE_S
            if self._detour in (None, address):
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await self._wake.wait()

    async def _keep_link(self, address: Address) -> None:
        """Dials, and waits until the link ends."""
        try:
            async with asyncio.timeout(DIAL_TIMEOUT_S):
                self._link = await self._connect(address)
            await self._link.closed.wait()
            if self._link.hello is not None:
                self.found = b""
            elif not self._link.is_probe:
                self._was_turned_away = True
                self.fail(self._link.close_reason or "closed before its Hello; does it want credentials?")
        except OSError as error:  # or TimeoutError, which is a subclass
            self._end_unreturned()
            self.fail(error.strerror or "no answer")
        except ValueError as error:  # gossip has brought an impossible host
            self.fail(str(error))

    async def _connect(self, address: Address) -> PeerLink:
        if self._peers.partition:
            raise ConnectionError(errno.ENETUNREACH, "cut off by 'ringwise dev partition'")
        loop, name = self._peers.loop, unix_socket_name(*address)
        sock = connect_unix_socket(name) if name is not None else None
        if sock is None:
            return (await loop.create_connection(self._make_link, *address))[1]
        # If the connection ends at once, uvloop closes the file but leaves the socket object open. The object would later
        # close the same file number again, which may belong to a client by then. So it is detached.
        try:
            transport, link = await loop.create_unix_connection(self._make_link, sock=sock)
        except BaseException:
            sock.detach()
            raise
        if transport.is_closing():
            sock.detach()
        return link

    def _make_link(self) -> PeerLink:
        self._newest_link = PeerLink(self._peers, self)
        return self._newest_link


class Peers:
    """The peer port, and a dialer for each other member of the topology."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node: LocalNode,
        turn: Turn,
        rng: random.Random,
        authenticator: Callable[[bool], Authenticator] | None = None,
        cipher: DatagramCipher | None = None,
        port_offset: Callable[[NodeId], int] = lambda _: 0,
    ) -> None:
        """`authenticator` makes that of a new link, and gets whether this node dials. In a cluster without credentials, it and
        `cipher` are None. `port_offset` is added to the peer port of a member."""
        self._port_offset = port_offset
        self.loop = loop
        self.node = node
        self.turn = turn
        self.authenticator = authenticator
        self.cipher = cipher
        self.links: set[PeerLink] = set()
        self.partition = ""  # one of DIRECTIONS while `ringwise dev partition` cuts off this node
        self._silence_timer: asyncio.TimerHandle | None = None
        self._strangers = log.LimitedWarning("peer_refused")
        self._stranger_timer: asyncio.TimerHandle | None = None
        self._rng = rng
        self._dialers: dict[NodeId, Dialer] = {}
        self.seeds: list[Dialer] = []  # for the addresses of --join
        self._callers: dict[
            Address, tuple[Dialer, float]
        ] = {}  # of an empty node, each with the time of its last Hello
        self._refused_dialer: Dialer | None = None  # that of the condition `member_refused`
        self._stopping: set[asyncio.Task[None]] = set()
        self._servers: list[asyncio.AbstractServer] = []
        self._closed = False
        self._is_dialing = True  # the first attempts to reach the members have not ended
        self._dialing_timer: asyncio.TimerHandle | None = None
        node.set_dialing(True)

    async def listen(self, address: Address) -> None:
        """Opens the peer port; raises OSError."""
        self._servers.append(await self.loop.create_server(lambda: PeerLink(self, None), *address, backlog=128))
        name = unix_socket_name(*address)
        if name is not None:
            self._servers.append(await self.loop.create_unix_server(lambda: PeerLink(self, None), name, backlog=128))

    @property
    def is_member(self) -> bool:
        return self.node.topology.document is not None

    def dial_seeds(self, addresses: Iterable[Address]) -> None:
        """Dials the addresses of --join, where any node may be."""
        self.seeds = [Dialer(self, address, None, self._rng) for address in addresses]

    def callers(self) -> list[Dialer]:
        """For the members of a cluster that have lately dialled this node, which is empty (core/cluster/joining.py)."""
        for address, (dialer, heard_s) in list(self._callers.items()):
            if self.is_member or self.loop.time() - heard_s > CALLER_S:
                del self._callers[address]
                self._drop(dialer)
        return [dialer for dialer, _ in self._callers.values()]

    def heard(self, hello: Hello, *, is_incoming: bool) -> None:
        """A node is up, at the address in its Hello."""
        dialer = self._dialers.get(hello.node)
        address = hello.host, hello.peer_port + self._port_offset(hello.node)
        if dialer is not None:
            dialer.dial_now(address if address != dialer.address else None)
        elif is_incoming and not self.is_member and not self._closed:
            if hello.cluster and address in self._callers:
                self._callers[address] = self._callers[address][0], self.loop.time()
            elif hello.cluster and len(self._callers) < CALLERS_MAX:
                self._callers[address] = Dialer(self, address, None, self._rng), self.loop.time()

    def needs_link(self, hello: Hello) -> bool:
        """Whether a link to the node at a seed is of use. A node must not have two, because it would use only the newer one."""
        if hello.node == self.node.id or hello.node in self._dialers or (self.is_member and not hello.cluster):
            return False
        return all(dialer.peer() != hello.node for dialer in self._open_dialers())

    def is_settled(self, found: NodeId) -> bool:
        """Whether a member can learn nothing at a seed where it has found this node."""
        dialer = self._dialers.get(found)
        return self.is_member and (found == self.node.id or (dialer is not None and bool(dialer.peer())))

    def update_dialers(self) -> None:
        """Dials the members of the topology at their present addresses. Called when either has changed, which may still happen
        while the node stops: it then dials nobody."""
        document = self.node.topology.document
        if document is None or self._closed:
            return
        addresses = {
            node: (host, port + self._port_offset(node)) for node, (host, port) in self.node.addresses().items()
        }
        for node, dialer in list(self._dialers.items()):
            if addresses.get(node) != dialer.address:
                self._drop(self._dialers.pop(node))
        self.callers()
        for index, seed in enumerate(self.seeds):
            peer = seed.peer()
            if peer in addresses:  # its link becomes that of the member, or makes room for it
                if addresses[peer] == seed.address:
                    seed.expected, self._dialers[peer] = peer, seed
                else:
                    self._drop(seed)
                self.seeds[index] = Dialer(self, seed.address, None, self._rng)
        for node, address in sorted(addresses.items()):
            if node not in self._dialers:
                self._dialers[node] = Dialer(self, address, node, self._rng)
        if self._dialing_timer is None:
            self._dialing_timer = self.loop.call_later(DIAL_TIMEOUT_S, self._end_dialing)
            self.check_tried()

    def check_tried(self) -> None:
        """After a start, operations wait until the node has tried to reach each member (R2)."""
        has_begun = self._is_dialing and self._dialing_timer is not None
        if has_begun and all(each.failure or each.peer() for each in self._dialers.values()):
            self._end_dialing()

    def _end_dialing(self) -> None:
        if self._is_dialing:
            self._is_dialing = False
            self.turn.enter()
            self.node.set_dialing(False)

    def distrust(self) -> None:
        """A credential is gone, so all peers have to prove themselves again."""
        assert self.cipher is not None
        self.cipher.renew()
        self._abort_links()

    def hello(self) -> bytes:
        """The first frame of a link."""
        hello = self.node.hello()
        return encode(hello if self.cipher is None else msgspec.structs.replace(hello, datagram_key=self.cipher.key))

    def report_stranger(self, name: str, reason: str) -> None:
        """A peer without the cluster's credentials was refused."""
        self._strangers.log(peer=name, reason=reason)
        self.node.conditions.set(
            "peer_refused",
            f"a peer without the cluster's credentials was refused: {name}: {reason}",
            "a member needs the same credentials as the others (docs/operate/security.md); keep all else off the peer port",
        )
        if self._stranger_timer is not None:
            self._stranger_timer.cancel()
        self._stranger_timer = self.loop.call_later(STRANGER_SHOWN_S, self.node.conditions.clear, "peer_refused")

    def report_refused(self, dialer: Dialer, hello: Hello, reason: str) -> None:
        """A node that this one has dialled was refused."""
        dialer.fail(reason)
        dialer.refusal = reason
        if dialer.expected is None:  # a seed need not be a member
            return
        self._refused_dialer = dialer
        self.node.conditions.set(
            "member_refused",
            f"the node at {address_text(dialer.address)}, {hello.name}, is refused: {reason}",
            "see which node, of which cluster and version, runs there",
        )

    def clear_refused(self, dialer: Dialer) -> None:
        """This dialer is refused no more."""
        if self._refused_dialer is dialer:
            self._refused_dialer = None
            self.node.conditions.clear("member_refused")

    def set_partition(self, direction: str) -> None:
        """Cuts this node off from its peers in one of DIRECTIONS, until the next call with "". Clients are not affected.

        "both" breaks all links at once. "in" and "out" drop the frames of that direction, and the links stand until TCP would
        give them up for want of acknowledgements. Meanwhile there are no new links, because a handshake needs both
        directions. Links that have lost frames end with the partition.
        """
        if direction == self.partition:
            return
        self.partition = direction
        if self._silence_timer is not None:
            self._silence_timer.cancel()
        for link in list(self.links):
            if direction == "both" or link.has_gap:
                link.abort()
        if direction:
            if direction != "both":
                self._silence_timer = self.loop.call_later(SILENCE_MS_MAX / 1000, self._abort_links)
            log.warning("isolated", direction=direction)
        else:
            for dialer in self._dialers.values():
                dialer.dial_now()
            log.warning("healed")

    def stop_listening(self) -> None:
        for server in self._servers:
            server.close()

    async def close(self) -> None:
        """Closes the port and all links. The node learns of each link that goes down."""
        self._closed = True
        self.stop_listening()
        for timer in (self._silence_timer, self._stranger_timer, self._dialing_timer):
            if timer is not None:
                timer.cancel()
        dialers = [*self._dialers.values(), *self._open_dialers()]
        self._dialers.clear()
        for dialer in dialers:
            dialer.stop()
        await asyncio.gather(*(dialer.stopped() for dialer in dialers))
        self._abort_links()

    def _open_dialers(self) -> list[Dialer]:
        """Those that take any node."""
        return [*self.seeds, *(dialer for dialer, _ in self._callers.values())]

    def _abort_links(self) -> None:
        for link in list(self.links):
            link.abort()

    def _drop(self, dialer: Dialer) -> None:
        self.clear_refused(dialer)
        dialer.stop()
        stopping = self.loop.create_task(dialer.stopped())
        self._stopping.add(stopping)
        stopping.add_done_callback(self._stopping.discard)
