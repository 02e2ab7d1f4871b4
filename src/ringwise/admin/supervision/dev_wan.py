"""The long-distance network of `ringwise dev --datacenters`: it delays what crosses it, counts the bytes, and can be cut.

    n1 in eu ─▶ the WAN port of n4 ─▶ this module, after the latency ─▶ the peer port of n4 in us

A cut behaves as a real one: nothing arrives, and connections end only when TCP would give them up.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import cast

from ringwise.admin.supervision.dev_layout import HOST, NodeLayout
from ringwise.runtime.peer_link import SILENCE_MS_MAX
from ringwise.runtime.settings import StartError

UNDER_WAY_MAX = 4 * 1024 * 1024  # bytes in one direction of a connection, as a window of TCP


class Wan:
    """Listens on a WAN port for each node, and forwards to that node after a delay."""

    def __init__(self, latency_ms: float) -> None:
        self.latency_ms = latency_ms  # each way
        self.bytes = 0  # the bytes that have crossed, in both directions together
        self.is_cut = False
        self.ends: set[_End] = set()
        self._ports: dict[int, tuple[asyncio.Server, asyncio.DatagramTransport]] = {}

    async def listen(self, node: NodeLayout) -> None:
        """Opens the WAN port of a node, unless it is open or the cluster has one data centre. Raises StartError."""
        if not node.datacenter or node.wan_port in self._ports:
            return
        loop = asyncio.get_running_loop()
        port = node.wan_port
        try:
            server = await loop.create_server(lambda: _End(self, node.peer_port), HOST, port)
            datagrams, _ = await loop.create_datagram_endpoint(lambda: _Datagrams(self, node.peer_port), (HOST, port))
        except (OSError, OverflowError) as error:
            raise StartError(f"port {port}, for {node.name}, cannot be used; choose others with --port") from error
        self._ports[port] = server, datagrams

    def change(self, cut: bool, latency_ms: float | None) -> dict[str, object]:
        """Cuts the network or sets its latency, and returns its state. Raises StartError if there is only one data centre."""
        if not self._ports:
            raise StartError("this cluster has one data centre; start another one with --datacenters 2")
        if latency_ms is not None:
            self.latency_ms = latency_ms
        if cut:
            self.is_cut = True
            for end in self.ends:
                asyncio.get_running_loop().call_later(SILENCE_MS_MAX / 1000, end.transport.abort)
        state = "is cut" if self.is_cut else f"takes {self.latency_ms:g} ms each way"
        text = f"the network between the data centres {state}; {self.bytes:,} bytes have crossed it"
        return {"text": text, "cut": self.is_cut, "latency_ms": self.latency_ms, "bytes": self.bytes}

    def heal(self) -> None:
        """Ends a cut of the network, and aborts the connections from before the cut, because they have lost data."""
        if self.is_cut:
            self.is_cut = False
            self._abort()

    def close(self) -> None:
        for server, datagrams in self._ports.values():
            server.close()
            datagrams.close()
        self._abort()

    def _abort(self) -> None:
        for end in list(self.ends):
            end.transport.abort()


class _End(asyncio.Protocol):
    """A connection to one of two nodes. What arrives here leaves at the other end, after the latency."""

    def __init__(self, wan: Wan, port: int, other: _End | None = None) -> None:
        """Creates one end of a relayed connection. An end without `other` has accepted a node's connection, and itself opens
        the second end, to the other node's peer `port`.
        """
        self._wan = wan
        self._port = port
        self._other = other
        self._loop = asyncio.get_running_loop()
        self._under_way: deque[tuple[float, bytes]] = deque()  # when to deliver which bytes; b"" ends the connection
        self._size = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._wan.ends.add(self)
        if self._wan.is_cut:
            self.transport.abort()
        elif self._other is None:
            self._dialling = self._loop.create_task(self._dial())

    async def _dial(self) -> None:
        try:
            _, self._other = await self._loop.create_connection(lambda: _End(self._wan, 0, self), HOST, self._port)
        except OSError:
            self.transport.abort()
        else:
            self._deliver()

    def data_received(self, data: bytes) -> None:
        if self._wan.is_cut:
            return
        self._wan.bytes += len(data)
        self._size += len(data)
        if data and self._size > UNDER_WAY_MAX:
            self.transport.pause_reading()
        self._under_way.append((self._loop.time() + self._wan.latency_ms / 1000, data))
        if len(self._under_way) == 1:
            self._deliver()

    def connection_lost(self, exc: Exception | None) -> None:
        self._wan.ends.discard(self)
        self.data_received(b"")

    def _deliver(self) -> None:
        if self._other is None:
            return
        receiver = self._other.transport
        under_way = self._under_way
        while under_way and not receiver.is_closing():
            wait_s = under_way[0][0] - self._loop.time()
            if wait_s > 0 or receiver.get_write_buffer_size() > UNDER_WAY_MAX:
                self._loop.call_later(max(wait_s, 0.001), self._deliver)
                break
            _, data = under_way.popleft()
            self._size -= len(data)
            if data:
                receiver.write(data)
            else:
                receiver.close()
        if self._size <= UNDER_WAY_MAX:
            self.transport.resume_reading()


class _Datagrams(asyncio.DatagramProtocol):
    """Forwards the datagrams of gossip to one node, after the latency."""

    def __init__(self, wan: Wan, port: int) -> None:
        self._wan = wan
        self._port = port

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, addr: object) -> None:
        if not self._wan.is_cut:
            self._wan.bytes += len(data)
            asyncio.get_running_loop().call_later(self._wan.latency_ms / 1000, self._deliver, data)

    def _deliver(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.sendto(data, (HOST, self._port))
