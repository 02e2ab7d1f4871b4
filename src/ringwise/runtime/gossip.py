"""Sends and receives the datagrams of gossip (R6), on one UDP socket at the peer port.

Any datagram may be lost, so errors of the socket are ignored. The socket has no transport: that of a connectionless socket
reports errors of earlier sends at odd times.
"""

from __future__ import annotations

import asyncio
import fcntl
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from struct import Struct

from ringwise.core.gossip.liveness import Liveness
from ringwise.core.gossip.packets import DATAGRAM_BYTES_MAX
from ringwise.runtime import log
from ringwise.runtime.datagram_encryption import OVERHEAD_BYTES, DatagramCipher
from ringwise.runtime.resolver import Resolver, family_of
from ringwise.runtime.sockets import listening_addresses, socket_address
from ringwise.runtime.turn import Turn

READS_MAX = 64  # in one event; the other datagrams wait in the socket's buffer, while requests are served
SIOCGSTAMP = 0x8906  # Linux then tells when the socket's last datagram has arrived.
_timeval = Struct("ll")


def _age_ms(sock: socket.socket) -> float:
    """Returns how long ago the datagram that was read last has arrived, or 0 if the system does not know."""
    try:
        seconds, microseconds = _timeval.unpack(fcntl.ioctl(sock, SIOCGSTAMP, bytes(_timeval.size)))
    except OSError:
        return 0.0
    return float(1000 * (time.time() - seconds) - microseconds / 1000)


class GossipSocket:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        handler: Liveness,
        turn: Turn,
        resolver: Resolver,
        partition: Callable[[], str],
        cipher: DatagramCipher | None = None,
        port_offset: Callable[[bytes], int] = lambda _: 0,
    ) -> None:
        """Prepares the socket, without binding it. Two functions serve `ringwise dev`: `partition` returns the direction that
        is cut off (one of `peers.DIRECTIONS`, or ""), and `port_offset` returns what to add to a member's peer port.
        """
        self._port_offset = port_offset
        self.failed = 0  # datagrams that made the handler fail
        self.sent = 0
        self._loop = loop
        self._handler = handler
        self._turn = turn
        self._resolver = resolver
        self._partition = partition
        self._cipher = cipher
        self._bytes_max = DATAGRAM_BYTES_MAX + (OVERHEAD_BYTES if cipher is not None else 0)
        self._socket: socket.socket | None = None

    async def listen(self, address: tuple[str, int]) -> None:
        """Binds the UDP socket to the address, and starts to read datagrams. Raises OSError if that fails."""
        host, port = address
        first = listening_addresses(host)[0]
        self._socket = sock = socket.socket(family_of(first), socket.SOCK_DGRAM)
        sock.setblocking(False)
        try:
            sock.bind(socket_address(first, port))
        except OSError:
            self.close()
            raise
        _age_ms(sock)  # From now on, the system notes the times.
        self._loop.add_reader(sock.fileno(), self._read)

    def close(self) -> None:
        sock = self._socket
        self._socket = None
        if sock is not None:
            self._loop.remove_reader(sock.fileno())
            sock.close()

    def flush(self) -> None:
        """Sends the datagrams that gossip has queued, and drops those that cannot be sent."""
        if not self._handler.datagrams:
            return
        datagrams = self._handler.datagrams[:]
        self._handler.datagrams.clear()
        sock = self._socket
        if sock is None or self._partition() in ("both", "out"):
            return
        for datagram in datagrams:
            assert datagram.address is not None
            address = self._address_of(datagram.address.host, sock.family)
            if address is not None:
                payload = datagram.payload
                if self._cipher is not None:
                    payload = self._cipher.encrypt(payload, datagram.to)
                with suppress(OSError):  # no route, a full buffer, or a port that refused the last datagram
                    sock.sendto(payload, (address, datagram.address.peer_port + self._port_offset(datagram.to)))
                    self.sent += 1

    def _read(self) -> None:
        sock = self._socket
        if sock is None:
            return
        for _ in range(READS_MAX):
            try:
                datagram = sock.recv(self._bytes_max + 1)  # a longer one arrives cut, so the handler drops it
            except BlockingIOError:
                return
            except OSError:  # of an earlier send
                continue
            if self._partition() in ("both", "in"):
                continue
            payload = datagram if self._cipher is None else self._cipher.decrypt(datagram)
            if payload is None:
                self._handler.refused += 1
                continue
            self._turn.enter()
            self._turn.note_arrival(partial(_age_ms, sock))
            try:
                self._handler.receive(payload, self._turn.began_ms)
            except Exception as error:
                # A datagram that this version cannot handle must not stop every node that gets it, nor fill its log.
                if not self.failed:
                    log.error("datagram_failed", error)
                self.failed += 1

    def _address_of(self, host: str, family: socket.AddressFamily) -> str | None:
        """Returns a cached IP address of the host in this family, or None. It never waits for DNS."""
        return next((each for each in self._resolver.known(host) if family_of(each) == family), None)
