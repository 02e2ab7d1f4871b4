"""Tells systemd the state of a unit of `Type=notify`, by the protocol of sd_notify(3)."""

from __future__ import annotations

import os
import socket

from ringwise.runtime import log


def notify(status: str, *, ready: bool = False) -> None:
    """`systemctl status` shows `status`. `ready` ends `systemctl start`. Does nothing outside such a unit."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path.startswith(("/", "@")):
        return
    message = f"STATUS={' '.join(status.split())}\n" + ("READY=1\n" if ready else "")
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.settimeout(1.0)
            sock.sendto(message.encode(), "\0" + path[1:] if path.startswith("@") else path)
    except OSError as error:
        log.warning("not_notified", socket=path, reason=error)
