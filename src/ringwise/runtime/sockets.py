"""Listeners, options of TCP connections, and Unix sockets in their place between nodes on one machine.

The processes of `--processes`, and nodes that reach each other over 127.0.0.0/8, use a Unix socket, which costs half the
system time of TCP.
Its name contains the peer address. It is in Linux's abstract name space, which belongs to the network name space. So nodes in
different network name spaces do not find each other there, and use TCP.
"""

from __future__ import annotations

import errno
import select
import socket
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from functools import cache
from math import inf
from typing import Any, NamedTuple

from xxhash import xxh3_64_hexdigest

from ringwise.runtime import log
from ringwise.runtime.resolver import family_of, look_up
from ringwise.runtime.settings import StartError, hosts_in
from ringwise.server.connection.transport import OPEN, RESET, SHUT

BACKLOG = 1024
ACCEPTS_MAX = 64  # in one turn, so that many new connections do not hold up the others
ACCEPT_PAUSE_S = 0.1  # after `accept` has failed for want of files; to repeat it at once would use all processor time
# The first size is enough for most pipelines. A connection that fills its reads gets larger ones.
READ_BYTES_MIN = 16 * 1024
TURN_READ_BYTES_MAX = 256 * 1024  # from all clients that send much, and as much from the others


@cache
def listening_addresses(host: str) -> list[str]:
    """Returns the IP addresses for `--host`. Raises OSError or ValueError. Only the first call blocks, before the node serves."""
    return list(dict.fromkeys(address for each in hosts_in(host) for address in look_up(each)))


def socket_address(address: str, port: int) -> tuple[Any, ...]:
    """Returns the tuple that `bind` or `connect` needs for a numeric IP address, which may have an IPv6 scope."""
    return socket.getaddrinfo(address, port, flags=socket.AI_NUMERICHOST)[0][4]


def open_listeners(host: str, port: int, *, shared: bool) -> list[socket.socket]:
    """Listens on each address of the host, or raises OSError. A `shared` port may be open in other processes, too."""
    listeners = []
    with ExitStack() as on_failure:
        for address in listening_addresses(host):
            family = family_of(address)
            listeners.append(listener := on_failure.enter_context(socket.socket(family, socket.SOCK_STREAM)))
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if shared:
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            if family == socket.AF_INET6:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            listener.setblocking(False)
            listener.bind(socket_address(address, port))
            listener.listen(BACKLOG)
        on_failure.pop_all()
    return listeners


class Accepted(NamedTuple):
    socket: socket.socket
    address: Any
    opened_ms: float  # The client has connected at this time or later.


class Acceptor:
    """Accepts the connections of listeners. It calls `pause` if a listener should rest for `ACCEPT_PAUSE_S`.

    It notes when each listener's queue was last empty, which tells how long a connection may have waited (R22). So call
    `accept_some` whenever the process has stood still, or later connections would seem to have waited through that time.
    """

    def __init__(self, pause: Callable[[socket.socket], None]) -> None:
        self._pause = pause
        self._empty_ms: dict[socket.socket, float] = {}  # The queue of each listener was last empty at this time.

    def accept_some(self, listener: socket.socket, now_ms: float) -> Iterator[Accepted]:
        """Yields up to ACCEPTS_MAX waiting connections. If accepting fails, as for lack of files, the listener is paused."""
        for _ in range(ACCEPTS_MAX):
            try:
                sock, address = listener.accept()
            except BlockingIOError:
                self._empty_ms[listener] = now_ms
                return
            except InterruptedError, ConnectionAbortedError:
                continue
            except OSError as error:
                log.warning("accept_failed", reason=error)
                self._pause(listener)
                return
            sock.setblocking(False)
            yield Accepted(sock, address, self._empty_ms.get(listener, -inf))


def client_end(file_number: int) -> int:
    """Returns whether the other end of a socket is OPEN, SHUT or RESET. On Linux, that shows even behind unread data."""
    poll = select.poll()
    poll.register(file_number, getattr(select, "POLLRDHUP", select.POLLHUP))
    if not (ready := poll.poll(0)):
        return OPEN
    return RESET if ready[0][1] & (select.POLLHUP | select.POLLERR) else SHUT


def send_at_once(sock: socket.socket) -> None:
    """Sets TCP_NODELAY. On loopback, it also replaces a congestion control that paces, such as BBR, which costs a timer."""
    with suppress(OSError):  # the peer is gone already, or the system has no other congestion control
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        is_loopback = sock.family == socket.AF_INET and sock.getpeername()[0].startswith("127.")
        if is_loopback and hasattr(socket, "TCP_CONGESTION"):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")


def keep_alive(sock: socket.socket, idle_s: int, interval_s: int) -> None:
    """Has the system probe a silent peer after `idle_s`, then every `interval_s`, and give up after three probes."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if idle := getattr(socket, "TCP_KEEPIDLE", None) or getattr(socket, "TCP_KEEPALIVE", None):  # Linux, or macOS
        sock.setsockopt(socket.IPPROTO_TCP, idle, idle_s)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_s)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


def address_text(address: tuple[str, int] | tuple[str, int, int, int]) -> str:
    """Formats a host and a port as 127.0.0.1:7379, or for IPv6 as [::1]:7379."""
    return f"[{address[0]}]:{address[1]}" if ":" in address[0] else f"{address[0]}:{address[1]}"


def unix_socket_name(host: str, port: int, own_host: str = "") -> str | None:
    """Returns the name of the Unix socket for a peer address in 127.0.0.0/8 or on `own_host`, or None if it needs TCP."""
    if sys.platform != "linux":
        return None
    if host.startswith("127."):
        return f"\0ringwise {host}:{port}"
    # The name of a host may be longer than that of a socket.
    return f"\0ringwise {xxh3_64_hexdigest(host.encode())}:{port}" if host == own_host else None


def connect_unix_socket(name: str) -> socket.socket | None:
    """Returns a socket that is connected to the named Unix socket, or None if nobody listens or the queue is full.

    The caller then tries TCP, which tells the reason. uvloop cannot make this connection, because it takes a name that begins
    with a zero byte for an empty name. A Unix socket connects at once or not at all.
    """
    sock = socket.socket(socket.AF_UNIX)
    sock.setblocking(False)
    try:
        sock.connect(name)
    except OSError:
        sock.close()
        return None
    return sock


def check_ports(host: str, ports: Iterable[tuple[str, int, socket.SocketKind]]) -> None:
    """Tries to bind each (option, port, kind of socket) on the host, and raises StartError with a remedy if one fails."""
    try:
        addresses = listening_addresses(host)
    except (OSError, ValueError) as error:
        raise StartError(f"cannot listen on --host {host}: {getattr(error, 'strerror', error)}") from error
    for option, port, kind in ports:
        try:
            if kind == socket.SOCK_STREAM:
                for listener in open_listeners(host, port, shared=False):
                    listener.close()
            else:  # Gossip uses only the first address.
                with socket.socket(family_of(addresses[0]), kind) as sock:
                    sock.bind(socket_address(addresses[0], port))
        except OSError as error:
            hosts = hosts_in(host)
            places = " and ".join(address_text((each, port)) for each in hosts)
            purpose = " for datagrams" if kind == socket.SOCK_DGRAM else ""
            remedy = f"choose another --{option}"
            if len(hosts) > 1:
                remedy = f"each address of --host must be one of this machine's, and include no other; or {remedy}"
            elif error.errno == errno.EADDRNOTAVAIL:
                remedy = f"if others reach this machine there, say --host 0.0.0.0 --advertise {host}"
            raise StartError(f"cannot listen on {places}{purpose}: {error.strerror}; {remedy}") from error
