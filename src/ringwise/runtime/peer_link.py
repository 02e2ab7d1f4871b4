"""One connection between two nodes: its handshake, its frames and its send buffer.

If the cluster has credentials, both ends first prove that they have them (peer_authentication.py). A peer that cannot gets no
answer, and becomes a condition for the operator. Then each end sends a Hello, which peers.py judges. A link is closed if its
Hello is late.

The send buffer of a link is limited (B3). When it is full, `flush` refuses frames, and their requests count as unanswered.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Protocol, cast

from ringwise.core.peers.messages import Hello, NodeId, PasswordProofs, decode, encode
from ringwise.core.peers.window import HUGE_BYTES
from ringwise.runtime import log
from ringwise.runtime.peer_authentication import PREFIX, Authenticator, NotAMember, ProofExchange
from ringwise.runtime.peer_trust import PeerTrust
from ringwise.runtime.sockets import address_text, keep_alive, send_at_once
from ringwise.runtime.turn import Turn
from ringwise.wire.frame import MEMBER_FRAME_BYTES_MAX, FrameDamaged, FrameReader

if TYPE_CHECKING:
    from ringwise.core.node import Node

# Each of a peer's two windows may have sent one largest value (core/peers/window.py). If that filled the buffer, small requests
# would have to wait behind all large ones.
SEND_BUFFER_BYTES_MAX = 40 * 1024 * 1024
HELLO_TIMEOUT_S = 2.0  # a node that accepts connections has recovered its log, and has no reason to be late
SILENCE_MS_MAX = 10_000  # without acknowledgements, before TCP ends a connection; requests miss their deadlines earlier
FULL_S = 2.0  # a buffer that is full for so long has more than a burst

Address = tuple[str, int]


class LinkOwner(Protocol):
    """What a link needs of `Peers`."""

    loop: asyncio.AbstractEventLoop
    node: Node
    turn: Turn
    authenticator: Callable[[bool], Authenticator] | None
    trust: PeerTrust
    links: set[PeerLink]
    partition: str

    def hello(self) -> bytes: ...
    def report_stranger(self, name: str, reason: str, node: NodeId = b"") -> None: ...
    def review(self, links: Iterable[PeerLink]) -> None: ...


class PeerLink(asyncio.Protocol):
    """This node's end of a connection to another node.

    `dialled` is the address that this node has dialled, or None if the peer has dialled. `judge` gets the peer's Hello, and
    calls `accept`, `refuse` or `end_probe`. A link that `is_quiet` sends no Hello by itself, so `judge` can look at the peer
    while the peer learns nothing of this node.
    """

    def __init__(
        self,
        peers: LinkOwner,
        dialled: Address | None,
        judge: Callable[[PeerLink, Hello], None],
        is_quiet: bool = False,
    ) -> None:
        self.peer: NodeId = b""
        self.outbox: list[bytes] = []
        self.hello: Hello | None = None  # of the peer
        self.closed = asyncio.Event()
        self.close_reason = ""
        # The peer has proved these keys of this node inside TLS. It is None if the link has no exchange of proofs.
        self.proved: frozenset[bytes] | None = None
        self.is_probe = False  # it was closed after the Hello, which is all that was needed
        self.has_gap = False  # a partition has dropped frames, so the rest of the stream is useless
        self.is_incoming = dialled is None
        self.is_quiet = is_quiet
        self._peers = peers
        self._dialled = dialled
        self._judge = judge
        self._authenticator = peers.authenticator(dialled is not None) if peers.authenticator is not None else None
        self._exchange: ProofExchange | None = None
        self._frames = FrameReader(decode)
        self._transport: asyncio.Transport | None = None
        self._file = -1  # of the connected socket
        self._is_full = False
        self._is_aborted = False
        self._full_timer: asyncio.TimerHandle
        self._hello_timer: asyncio.TimerHandle

    # -- called by the node

    def flush(self) -> bool:
        """Sends the frames in the outbox. Returns False, and drops them, if the link is broken or its buffer is full."""
        frames = self.outbox
        self.outbox = []
        transport = self._transport
        if transport is None or self._is_full or transport.is_closing():  # `connection_lost` follows later
            return False
        if frames:
            if self._peers.partition == "out":
                self.has_gap = True
                return True  # in a real partition, the sender does not notice either
            if len(frames) > 1 and len(frames[-1]) >= HUGE_BYTES:  # it comes last, and is not worth a copy
                self._write(transport, b"".join(frames[:-1]))
                del frames[:-1]
                if transport.is_closing():
                    return False
            self._write(transport, b"".join(frames))
        return True

    def _write(self, transport: asyncio.Transport, data: bytes) -> None:
        sent = 0
        if self._authenticator is not None:
            data = self._authenticator.wrap(data)
        if not transport.get_write_buffer_size():
            # The transport would wait for the end of the loop's iteration, but a long turn sends in between (`cut_turn`).
            try:
                sent = os.write(self._file, data)
            except OSError:  # if the socket is full or broken, the transport finds out
                sent = 0
        if sent < len(data):
            transport.write(memoryview(data)[sent:])

    def connected(self) -> bool:
        transport = self._transport
        return self.hello is not None and transport is not None and not transport.is_closing()

    def ready(self) -> bool:
        return not self._is_full and self.connected()

    # -- called by the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast(asyncio.Transport, transport)  # uvloop's transports are no subclass
        # The names are equal if TCP has connected the socket to itself: nobody listens there, and this port was free.
        is_to_itself = transport.get_extra_info("sockname") == transport.get_extra_info("peername")
        if self._is_aborted or self._peers.partition or is_to_itself:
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
        timeout_s = HELLO_TIMEOUT_S * self._peers.node.now.slowness  # B3
        self._hello_timer = self._peers.loop.call_later(timeout_s, self.refuse, "no Hello in time")
        if self._authenticator is not None:
            transport.write(self._authenticator.data_to_send())
        elif not self.is_quiet:
            self.send_frame(self._peers.hello())

    def data_received(self, data: bytes) -> None:
        if self._peers.partition == "in":
            self.has_gap = True
            return
        if self._authenticator is not None:
            data = self._authenticate(self._authenticator, data)
            if not data:
                return
        self._peers.turn.enter()
        try:
            messages = self._frames.feed(data)
        except FrameDamaged as damage:
            wants_proof = self.hello is None and data.startswith(PREFIX)
            self.refuse(
                "it wants proof of a password: give this node its --password-file" if wants_proof else str(damage)
            )
            return
        node = self._peers.node
        node.received_messages += len(messages)
        try:
            for message in messages:
                if self.hello is not None and type(message) is not PasswordProofs:
                    node.receive(self, message)
                elif self.close_reason:
                    break
                elif isinstance(message, PasswordProofs) and self._exchange is not None:
                    self._receive_proofs(self._exchange, message)
                elif isinstance(message, Hello):
                    self._judge(self, message)
                else:
                    self.refuse("the first frame is no Hello")
        except Exception as error:
            # A message that this version cannot handle must not stop every node that gets it.
            log.error("message_failed", error, peer=self._name())
            self.refuse("a message could not be handled")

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
        if self._dialled is not None and self.hello is not None:
            log.info("link_down", peer=self._name(), reason=self.close_reason or exc or "closed by the peer")
            self._peers.turn.enter()
            self._peers.node.link_down(self)
        self.closed.set()

    # -- called by peers.py and the dialer

    def send_frame(self, frame: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(frame if self._authenticator is None else self._authenticator.wrap(frame))

    def renew_proofs(self) -> None:
        """Tells the peer that this node's keys have changed."""
        if self._exchange is not None and self._exchange.has_sent_proofs:
            self.proved = self._exchange.common(self._peers.trust.keys)
            self._send_proofs(self._exchange)

    def check_trust(self, hello: Hello | None) -> bool:
        """Returns whether peer_trust.py accepts the peer, by the passwords that it has proved, and otherwise closes the link.
        `hello` is the peer's Hello, or None before that has come.
        """
        reason = self._peers.trust.refusal(self.proved, hello)
        if reason and self._transport is not None and not self.close_reason:
            self.close_reason = reason
            if self._peers.node.topology.document is not None:  # An empty node tells why it waits.
                self._peers.report_stranger(self._name(), reason, hello.node if hello is not None else b"")
            if self.hello is None:
                self._transport.close()  # not `abort`, because the proofs tell the peer the reason
            else:
                self.abort()
        return not reason

    def accept(self, hello: Hello) -> None:
        self.hello = hello
        self.peer = hello.node
        self._frames.frame_bytes_max = MEMBER_FRAME_BYTES_MAX
        self._hello_timer.cancel()

    def refuse(self, reason: str) -> None:
        self.close_reason = reason
        if self._transport is not None and (self.hello is not None or self._dialled is None):
            log.warning("link_closed", peer=self._name(), reason=reason)
        if self.hello is None and self._transport is not None:
            self._transport.close()  # This sends the own Hello, from which the peer learns the reason (T9).
        else:
            self.abort()

    def end_probe(self) -> None:
        """Closes the link without a failure, because the peer's Hello was all that this node needed."""
        self.is_probe = True
        self.close_reason = "it has told who it is"
        self.abort()

    def abort(self) -> None:
        """Closes the connection at once, or as soon as it is made, and discards unsent data."""
        self._is_aborted = True
        if self._transport is not None:
            self._transport.abort()

    def _authenticate(self, authenticator: Authenticator, data: bytes) -> bytes:
        """Continues the handshake with received bytes, and returns the bytes of frames among them. After the handshake, it begins
        the exchange of proofs, or else sends the Hello. If the handshake fails, it closes the link and returns b"".
        """
        transport = self._transport
        was_authenticated = authenticator.authenticated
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
        if reply := authenticator.data_to_send():
            transport.write(reply)
        if authenticator.authenticated and not was_authenticated:
            if not authenticator.binding:
                self._greet()
            else:
                self._exchange = ProofExchange(authenticator.binding, dials=not self.is_incoming)
                if self.is_incoming:
                    self._send_proofs(self._exchange)
        return frames

    def _send_proofs(self, exchange: ProofExchange) -> None:
        self.send_frame(encode(exchange.message(self._peers.trust.keys)))

    def _receive_proofs(self, exchange: ProofExchange, message: PasswordProofs) -> None:
        had_proofs = exchange.has_proofs
        if exchange.receive(message):
            self._send_proofs(exchange)
        self.proved = exchange.common(self._peers.trust.keys)
        if self.hello is not None:
            self._peers.review([self])
        elif exchange.has_proofs and not had_proofs:
            self._greet()

    def _greet(self) -> None:
        if self.check_trust(None) and not self.is_quiet:
            self.send_frame(self._peers.hello())

    def _report_full(self) -> None:
        name = self._name()
        self._peers.node.conditions.set(
            f"send_buffer_full_{self.peer.hex()}",
            f"{name} receives more slowly than this node sends to it",
            f"look at the load of {name}, and at the network between the two",
        )

    def _name(self) -> str:
        if self.hello is not None:
            return self.hello.name
        address = self._transport.get_extra_info("peername") if self._transport is not None else None
        if not isinstance(address, tuple):  # a Unix socket has no address
            address = self._dialled
        return address_text(address) if address is not None else "a process on this machine"
