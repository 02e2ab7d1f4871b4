"""Tells the program that watches this process that its event loop still runs.

    a single node ── WATCHDOG=1 ──▶ systemd
    a process of --processes ── a byte ──▶ its supervisor (admin/supervision/watchdog.py) ── WATCHDOG=1 ──▶ systemd

The heartbeats come from a timer of the event loop, and depend on no peer, client or worker. So they go on under any load.
"""

from __future__ import annotations

import asyncio
import os
import socket
import stat
import sys
from contextlib import suppress

from ringwise.runtime import systemd

SUPERVISOR_INTERVAL_S = 0.5
BEATS_PER_TIMEOUT = 4  # systemd's watchdog then tolerates a few that are late or lost.


def beat_for_systemd() -> None:
    """Starts to send heartbeats to systemd from the event loop, if the unit has `WatchdogSec=` and this is its main process."""
    address = systemd.notify_address()
    timeout_s = systemd.watchdog_timeout_s()
    if address and timeout_s:
        # The socket stays open, because a node that has run out of file descriptors does not hang.
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        _beat(sock, b"WATCHDOG=1\n", address, timeout_s / BEATS_PER_TIMEOUT)


def beat_for_supervisor() -> None:
    """Starts to send heartbeats to the supervisor, if that asks for them by making stdin a socket."""
    stdin = sys.stdin.fileno()
    if stat.S_ISSOCK(os.fstat(stdin).st_mode):
        _beat(socket.socket(fileno=os.dup(stdin)), b".", "", SUPERVISOR_INTERVAL_S)


def _beat(sock: socket.socket, message: bytes, address: str, interval_s: float) -> None:
    """Sends the message now, and then after each interval. An empty address means the peer of the socket."""
    asyncio.get_running_loop().call_later(interval_s, _beat, sock, message, address, interval_s)
    # The receiver may be stopped, or gone. Neither is a fault of this process.
    with suppress(BlockingIOError, ConnectionError, FileNotFoundError):
        if address:
            sock.sendto(message, socket.MSG_DONTWAIT, address)
        else:
            sock.send(message, socket.MSG_DONTWAIT)
