"""Finds out that a process of `--processes` hangs: its heartbeats (runtime/heartbeat.py) have ended.

* The watch begins with the first heartbeat, which comes after the replay of the log. So a start may take any time.
* The watchdog counts its own checks, and not the time. So a pause that also stops the supervisor counts as one check.
"""

from __future__ import annotations

import asyncio
import socket

CHECK_S = 1.0
HEARTBEATS_MAX = 65_536  # One read takes all that the socket can hold.


async def until_hung(heartbeats: socket.socket, checks: int) -> None:
    """Waits until the process counts as hung: after its first heartbeat, `checks` checks in a row have found no new heartbeat."""
    has_started = False
    missed = 0
    while missed < checks:
        await asyncio.sleep(CHECK_S)
        if _has_beaten(heartbeats):
            has_started = True
            missed = 0
        elif has_started:
            missed += 1


def _has_beaten(heartbeats: socket.socket) -> bool:
    try:
        return bool(heartbeats.recv(HEARTBEATS_MAX, socket.MSG_DONTWAIT))
    except BlockingIOError:
        return False
