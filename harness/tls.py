"""TLS for the clients of a check. Like the `ringwise` commands, they use TLS if RINGWISE_TLS_CA names an authority.

Client processes and commands inherit the variable, so one call of `trust` switches all clients of a check.
"""

import os
import socket
import ssl
from pathlib import Path
from typing import Any

VARIABLE = "RINGWISE_TLS_CA"


def trust(authority: Path) -> None:
    """Makes all later clients of this process and its children use TLS, and trust this certificate authority."""
    os.environ[VARIABLE] = str(authority)
    # redis-py would load all public authorities for each connection. That takes 20 ms, and would spread out clients that race.
    os.environ["SSL_CERT_FILE"] = str(authority)


def redis_options() -> dict[str, Any]:
    """Returns the options of `redis.Redis` for TLS, or none without TLS."""
    authority = os.environ.get(VARIABLE)
    return {"ssl": True, "ssl_ca_certs": authority} if authority else {}


def context() -> ssl.SSLContext | None:
    """Returns the TLS context of a client, or None without TLS."""
    authority = os.environ.get(VARIABLE)
    return ssl.create_default_context(cafile=authority) if authority else None


def connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Opens a connection, with TLS if that is in use. Raises OSError."""
    connection, secure = socket.create_connection((host, port), timeout_s), context()
    return secure.wrap_socket(connection, server_hostname=host) if secure else connection
