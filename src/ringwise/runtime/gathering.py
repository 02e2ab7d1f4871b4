"""Gathers the connections of several processes at one of them, their *front*, for as long as that has time to spare.

The system spreads connections evenly over the processes of `--processes`. Each then has few requests in a turn, and sends frames
that are nearly empty. A pool connects before its load is known, so connections have to move later:

    a process with active clients ─ Offer ─▶ its front ─ Room ─▶ the process ─ Moved, with the socket ─▶ the front

A front that gets busy gives all of them back in the same way, and takes none for a while. So under full load, the connections are
where the system has put them. The messages go over a Unix socket, between processes of the same user.

Invariant: a connection moves only when all that was read from it is answered, and its published messages are delivered.
What its client sends meanwhile waits in the socket.
"""

from __future__ import annotations

import os
import socket
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from msgspec import DecodeError, Struct, msgpack

from ringwise.runtime import log
from ringwise.runtime.server import ClientServer, Connection
from ringwise.server.connection.movable_session import MovableSession, SessionState

if TYPE_CHECKING:
    from ringwise.core.node import Node

PERIOD_MS = 250.0  # over which the load is measured. A connection that has not got away in this time stays
CALM_LOAD, BUSY_LOAD = 0.5, 0.85  # shares of a core that the event loop takes
REST_MS = 30_000.0  # after a process was busy, so that connections do not move back and forth
COMMANDS_MIN = 10  # in a period; fewer would not share a turn anyway
AGE_MS_MIN = 500  # A move costs as much as some requests, so short connections stay.
MOVES_MAX = 64  # for one offer, which take a few milliseconds
ROOMY_SHARE, CROWDED_SHARE = 0.5, 0.75  # of a front's limit of connections, since it needs room for new ones
MESSAGE_BYTES_MAX = 128 * 1024


class Offer(Struct, tag=True):
    """The sender would like to hand over connections."""


class Room(Struct, tag=True):
    """The sender takes so many, from a node whose users and buckets are those of this epoch."""

    connections: int
    epoch: int


class Moved(Struct, tag=True):
    """Comes with the socket. Later writes of the connection get greater stamps than `stamp` (V5)."""

    address: str
    state: SessionState
    stamp: int


_decode = msgpack.Decoder(Offer | Room | Moved).decode


@dataclass(eq=False)
class _Departure:
    channel: socket.socket
    session: MovableSession
    is_answered: bool = False
    is_delivered: bool = False


class Gathering:
    """The part of one process. `front` is the peer address of its front. `is_ready` says whether it can serve clients."""

    def __init__(
        self, server: ClientServer, node: Node, front: str, is_front: bool, is_ready: Callable[[], bool]
    ) -> None:
        """Raises OSError if another process is that front."""
        self._server, self._node, self._is_ready = server, node, is_ready
        self._name, self._is_front = f"\0ringwise clients {front}", is_front
        self._channels: list[socket.socket] = []  # to the other processes, or to the front
        self._guests = WeakKeyDictionary[Connection, socket.socket]()  # of a front, with the channel that brought each
        self._departures: dict[Connection, _Departure] = {}
        self._epoch = 0  # for which these were accepted
        self._measured_ms, self._used_s, self._commands = node.now.now_ms, time.thread_time(), 0
        self._is_calm, self._rests_until_ms = False, 0.0
        self._failures = log.LimitedWarning("gathering_failed")
        self._listener = _new_socket() if is_front else None
        if self._listener is not None:
            self._listener.bind(self._name)
            self._listener.listen()

    def close(self) -> None:
        for channel in self._channels.copy():
            self._drop(channel)
        if self._listener is not None:
            self._listener.close()

    def after_turn(self) -> None:
        """HOT"""
        if self._departures:
            self._send_idle()
        if self._node.now.now_ms >= self._measured_ms + PERIOD_MS:
            self._review()

    # -- which connections move

    def _review(self) -> None:
        self._call_off()
        now_ms, used_s, clients = self._node.now.now_ms, time.thread_time(), self._server.clients
        load = (used_s - self._used_s) * 1000 / (now_ms - self._measured_ms)
        is_active = clients.commands_total - self._commands >= COMMANDS_MIN
        self._measured_ms, self._used_s, self._commands = now_ms, used_s, clients.commands_total
        if (is_active and load > BUSY_LOAD) or (self._is_front and self._places(CROWDED_SHARE) < 0):
            self._rests_until_ms = now_ms + REST_MS
        is_resting = now_ms < self._rests_until_ms
        self._is_calm = load < CALM_LOAD and not is_resting
        if self._listener is not None:
            self._accept(self._listener)
        elif not self._channels:
            self._dial()
        if (is_resting and self._guests) if self._is_front else (is_active and self._is_calm):
            for channel in self._channels.copy():
                self._send(channel, Offer())

    def _places(self, share: float) -> int:
        return int(share * self._server.clients.connections_max) - len(self._server.connections)

    def _room(self) -> int:
        if not self._is_ready():
            return 0
        if self._is_front:
            return self._places(ROOMY_SHARE) // len(self._channels) if self._is_calm else 0
        return self._places(1.0)

    def _choose(self, channel: socket.socket, count: int) -> None:
        wall_ms = self._node.now.wall_ms
        for connection in self._server.connections:
            if count <= 0:
                return
            if not isinstance(session := connection.session, MovableSession) or session.is_blocked:
                continue
            if self._is_front:  # The guests of a process that has ended go to any other one.
                home = self._guests.get(connection)
                is_wanted = home is channel or (home is not None and home not in self._channels)
            else:
                is_wanted = (
                    session.connected_ms <= wall_ms - AGE_MS_MIN and session.last_active_ms >= wall_ms - PERIOD_MS
                )
            if is_wanted and connection not in self._departures and session.may_move():
                self._departures[connection] = _Departure(channel, session)
                count -= 1

    # -- how they move

    def _send_idle(self) -> None:
        if self._node.topology.epoch != self._epoch:
            self._call_off()
        for connection, departure in list(self._departures.items()):
            session = departure.session
            needs_input = session.needs_input()
            connection.hold(not needs_input)
            if needs_input or session.busy() or (sock := connection.idle_socket()) is None:
                continue
            if not departure.is_answered:
                departure.is_answered = True
                self._node.pubsub.after_all_deliveries(partial(setattr, departure, "is_delivered", True))
            if departure.is_delivered:
                del self._departures[connection]
                moved = Moved(connection.address, session.state(), self._node.clock.last)
                if session.may_move() and self._send(departure.channel, moved, sock.fileno()):
                    self._guests.pop(connection, None)
                    connection.end()
                else:
                    connection.hold(False)

    def _call_off(self) -> None:
        while self._departures:
            self._departures.popitem()[0].hold(False)

    def _adopt(self, channel: socket.socket, moved: Moved, sock: socket.socket) -> None:
        sock.setblocking(False)
        sock.set_inheritable(False)
        self._node.clock.follow(moved.stamp, self._node.now.wall_ms)
        connection = Connection(self._server, sock, moved.address, MovableSession)
        self._server.connections.add(connection)
        assert isinstance(connection.session, MovableSession)
        if not connection.session.restore(moved.state):
            connection.end()
        elif self._is_front:
            self._guests[connection] = channel

    # -- channels

    def _accept(self, listener: socket.socket) -> None:
        try:
            for _ in range(MOVES_MAX):
                self._add(listener.accept()[0])
        except BlockingIOError:
            return
        except OSError as error:
            self._failures.log(reason=error)

    def _dial(self) -> None:
        try:
            with _new_socket() as channel:
                if not channel.connect_ex(self._name):  # Otherwise the front is down.
                    self._add(channel.dup())
        except OSError as error:
            self._failures.log(reason=error)

    def _add(self, channel: socket.socket) -> None:
        """Any user of the machine can reach the name, but a connection that moves is logged in already."""
        _, user, _ = struct.unpack("iII", channel.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
        if user != os.geteuid():
            self._failures.log(reason=f"the other process belongs to user {user}")
            channel.close()
            return
        channel.setblocking(False)
        self._channels.append(channel)
        self._server.loop.add_reader(channel.fileno(), self._receive, channel)

    def _drop(self, channel: socket.socket) -> None:
        self._call_off()
        self._channels.remove(channel)
        self._server.loop.remove_reader(channel.fileno())
        channel.close()

    def _send(self, channel: socket.socket, message: Offer | Room | Moved, *files: int) -> bool:
        """Returns False if it was not sent. `_receive` finds out whether the other process has ended."""
        data = msgpack.encode(message)
        try:
            return len(data) <= MESSAGE_BYTES_MAX and socket.send_fds(channel, [data], files) > 0
        except OSError:
            return False

    def _receive(self, channel: socket.socket) -> None:
        self._server.turn.enter()
        for _ in range(MOVES_MAX):
            try:
                data, files, _, _ = socket.recv_fds(channel, MESSAGE_BYTES_MAX, 1)
            except BlockingIOError:
                return
            except ConnectionError:
                data, files = b"", []
            if not (data and self._handle(channel, data, [socket.socket(fileno=each) for each in files])):
                self._drop(channel)
                return

    def _handle(self, channel: socket.socket, data: bytes, sockets: list[socket.socket]) -> bool:
        """Returns False if the message makes no sense, as one of another version may."""
        try:
            message = _decode(data)
        except DecodeError as error:
            self._failures.log(reason=error)
            for sock in sockets:
                sock.close()
            return False
        epoch = self._node.topology.epoch
        match message:
            case Offer() if (room := min(MOVES_MAX, self._room())) > 0:
                self._send(channel, Room(room, epoch))
            case Room() if message.epoch == epoch:
                if self._epoch != epoch:
                    self._call_off()
                self._epoch = epoch
                self._choose(channel, message.connections)
            case Moved() if sockets:
                self._adopt(channel, message, sockets[0])
            case Moved():
                self._failures.log(reason="a connection was lost, because this process can open no more files")
        return True


def _new_socket() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
