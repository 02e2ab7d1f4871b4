"""Tells systemd the state of a unit of `Type=notify`, by the protocol of sd_notify(3)."""

from __future__ import annotations

import os
import socket

from ringwise.runtime import log


def notify_address() -> str:
    """Returns the address of systemd's notification socket, or "" if the process does not run in a unit of `Type=notify`."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    return "\0" + path[1:] if path.startswith("@") else path if path.startswith("/") else ""


def watchdog_timeout_s() -> float:
    """Returns the unit's `WatchdogSec=`, or 0 if systemd does not watch this process."""
    microseconds = os.environ.get("WATCHDOG_USEC", "")
    own = str(os.getpid())
    return int(microseconds) / 1e6 if microseconds.isdecimal() and os.environ.get("WATCHDOG_PID", own) == own else 0.0


def notify(status: str, *, ready: bool = False) -> None:
    """Sends systemd the line that `systemctl status` shows, if it listens. `ready` reports that the start is complete."""
    if not (address := notify_address()):
        return
    message = f"STATUS={' '.join(status.split())}\n" + ("READY=1\n" if ready else "")
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.settimeout(1.0)
            sock.sendto(message.encode(), address)
    except OSError as error:
        log.warning("not_notified", socket=os.environ["NOTIFY_SOCKET"], reason=error)


def report_wait(reason: str) -> None:
    """Tells the log and systemd why the start of the node waits."""
    log.warning("waiting", reason=reason)
    notify(f"waiting: {reason}")
