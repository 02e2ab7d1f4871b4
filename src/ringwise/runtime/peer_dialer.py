"""Keeps a link to one address.

When a link ends or fails, the address is dialled again after a pause. The pause grows, and is random, so that many nodes do not
dial at one moment. The lookup of a name (resolver.py) does not count against the time for a connection.
"""

from __future__ import annotations

import asyncio
import errno
import os
import random
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from aiohappyeyeballs import start_connection

from ringwise.core.peers.messages import Hello, NodeId
from ringwise.runtime import log
from ringwise.runtime.peer_link import Address, PeerLink
from ringwise.runtime.resolver import Resolver, family_of
from ringwise.runtime.sockets import address_text, connect_unix_socket, unix_socket_name

if TYPE_CHECKING:
    from ringwise.core.node import Node

DIAL_TIMEOUT_S = 1.0
PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 1.0
FOREIGN_PAUSE_S = 60.0  # a member dials a seed that belongs to another cluster so seldom


class DialerOwner(Protocol):
    """What a dialer needs of `Peers`."""

    loop: asyncio.AbstractEventLoop
    node: Node
    resolver: Resolver
    partition: str

    @property
    def is_member(self) -> bool: ...
    def is_settled(self, found: NodeId) -> bool: ...
    def make_link(self, dialer: Dialer) -> PeerLink: ...
    def check_tried(self) -> None: ...
    def note_stopped(self, peer: NodeId) -> None: ...
    def clear_refused(self, dialer: Dialer) -> None: ...


class Dialer:
    def __init__(self, peers: DialerOwner, address: Address, expected: NodeId | None, rng: random.Random) -> None:
        self.address = address
        self.expected = expected  # None: any node, at a seed
        self.found: NodeId = b""  # the node that answers at a seed, as far as this one knows
        self.hello: Hello | None = None  # the last Hello of the node `found`
        self.failure = ""  # the reason of the last failure; it is logged once, however often it repeats
        self.is_port_closed = False  # the last attempt was refused: no node runs there, or a firewall rejects (R16)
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
        """Resets the pause, and clears earlier failures and their warnings, because both nodes have accepted the link."""
        self._pause_s = PAUSE_MIN_S
        self.failure = ""
        if self._was_turned_away:  # the credentials fit now. Another stranger brings the condition back
            self._was_turned_away = False
            self._peers.node.conditions.clear("peer_refused")
        self._peers.clear_refused(self)

    def note(self, hello: Hello) -> None:
        self.found = hello.node
        self.hello = hello
        self.failure = self.refusal = ""

    def peer(self) -> NodeId:
        """Returns the id of the node at the other end, or b"" if there is no link that is ready to send."""
        link = self._newest_link
        return link.peer if link is not None and link.ready() else b""

    def dial_now(self, detour: Address | None = None) -> None:
        """Makes the dialer try again at once. If there is no link, and a `detour` is given, the next attempt dials that
        address instead of the usual one.
        """
        if not self.peer():
            self._detour = detour
        self._wake.set()

    def fail(self, reason: str) -> None:
        """Records why the last attempt has failed. The reason is logged only if it differs from the previous reason."""
        self.found = b""
        self.hello = None
        if reason != self.failure:
            self.failure = reason
            self.refusal = ""
            self._peers.check_tried()
            self._peers.clear_refused(self)
            log.warning("peer_unreachable", address=address_text(self.address), reason=reason)

    def stop(self) -> None:
        """Stops dialling, and aborts the current link, even if that still waits for its Hello."""
        self._task.cancel()
        if self._newest_link is not None:
            self._newest_link.abort()

    async def stopped(self) -> None:
        """Waits, after `stop`, until the dialer's task has ended and its link is closed."""
        await asyncio.gather(self._task, return_exceptions=True)
        if self._link is not None:
            await self._link.closed.wait()

    def _end_unreturned(self) -> None:
        """Closes a link that was connected, but never returned by `_connect`, because the dialer's task was cancelled.

        uvloop closes such a connection without telling the link, and a write to the link would raise. So call this before the
        next turn.
        """
        if self._newest_link is not None and self._newest_link is not self._link:
            self._newest_link.abort()
            self._newest_link.connection_lost(None)

    async def _run(self) -> None:
        while True:
            address = self._detour or self.address
            self._detour = None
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
        """Dials the address once, and waits until the link ends. A failure is recorded, and not raised."""
        try:
            way = await self._find_way(address)
            async with asyncio.timeout(DIAL_TIMEOUT_S * self._peers.node.now.slowness):  # B3
                sock = await self._connect_tcp(way, address[1]) if isinstance(way, list) else way
                try:
                    self._link = await self._connect(sock)
                finally:
                    self._end_unreturned()
            self.is_port_closed = False
            await self._link.closed.wait()
            if self._link.hello is not None:
                self.found = b""
                self.hello = None
            elif not self._link.is_probe:
                self._was_turned_away = True
                self.fail(self._link.close_reason or "closed before its Hello; does it want credentials?")
        except OSError as error:  # or TimeoutError, which is a subclass
            self.is_port_closed = isinstance(error, ConnectionRefusedError)
            if self.is_port_closed and self.expected is not None and address == self.address:
                self._peers.note_stopped(self.expected)
            self.fail(error.strerror or "no answer")
        except ValueError as error:  # gossip has brought an impossible address
            self.fail(str(error))

    async def _find_way(self, address: Address) -> socket.socket | list[str]:
        """Returns a connected Unix socket if the peer has one on this machine, or else its IP addresses. Raises OSError."""
        if self._peers.partition:
            raise ConnectionError(errno.ENETUNREACH, "cut off by 'ringwise dev partition'")
        host, port = address
        name = unix_socket_name(host, port, self._peers.node.member.host)
        sock = connect_unix_socket(name) if name is not None else None
        return sock or await self._peers.resolver.resolve(host)

    async def _connect_tcp(self, hosts: list[str], port: int) -> socket.socket:
        """Connects to the first of the IP addresses that accepts, by overlapping attempts (Happy Eyeballs, RFC 8305). If all
        fail, it raises an OSError, which is ConnectionRefusedError only if all have refused.
        """
        targets = [(family_of(host), socket.SOCK_STREAM, 0, "", (host, port)) for host in hosts]
        delay_s = DIAL_TIMEOUT_S / 2 / len(hosts)
        try:
            return await start_connection(targets, happy_eyeballs_delay=delay_s)
        except OSError as error:  # its text may list the addresses in any order, and each new text would be logged
            number = error.errno or errno.EHOSTUNREACH
            raise OSError(number, os.strerror(number)) from error

    async def _connect(self, sock: socket.socket) -> PeerLink:
        # If the connection ends at once, uvloop closes the file but leaves the socket object open. The object would later
        # close the same file number again, which may belong to a client by then. So it is detached.
        loop = self._peers.loop
        create = loop.create_unix_connection if sock.family == socket.AF_UNIX else loop.create_connection
        try:
            transport, link = await create(self._make_link, sock=sock)
        except BaseException:
            sock.detach()
            raise
        if transport.is_closing():
            sock.detach()
        return link

    def _make_link(self) -> PeerLink:
        self._newest_link = self._peers.make_link(self)
        return self._newest_link
