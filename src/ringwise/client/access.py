"""The password and the TLS settings of a client, with the options of redis-py.

Client("10.0.0.1", password="…", ssl=True, ssl_ca_certs="ca.pem")
Client("rediss://default:…@10.0.0.1:7379", ssl_ca_certs="ca.pem")
"""

from __future__ import annotations

import ssl as tls
from collections.abc import Iterable
from typing import TypedDict
from urllib.parse import unquote, urlsplit

from ringwise.client import commands
from ringwise.client.commands import Command


class AccessOptions(TypedDict, total=False):
    """Options of `Client` and `AsyncClient`. An `ssl_…` option without `ssl=True` does nothing, as in redis-py."""

    username: str
    password: str | None
    ssl: bool | tls.SSLContext
    ssl_ca_certs: str | None  # file of the authority that signed the nodes' certificates; else the system's authorities
    ssl_certfile: str | None
    ssl_keyfile: str | None
    ssl_check_hostname: bool


class Access:
    """The options in force, and the commands that a new connection sends first.

    Raises TypeError or ValueError for a bad option, and OSError for a bad file.
    """

    def __init__(self, addresses: str | Iterable[str], options: AccessOptions, bucket: str | int) -> None:
        unknown = options.keys() - AccessOptions.__annotations__.keys()
        if unknown:
            raise TypeError(f"unknown option {min(unknown)!r}")
        self.options = options
        self.addresses = [
            self._without_credentials(address) for address in ([addresses] if isinstance(addresses, str) else addresses)
        ]
        self.greeting: list[Command[None]] = []
        password = self.options.get("password")
        if password is not None:
            self.greeting.append(commands.auth(self.options.get("username", "default"), password))
        if bucket != 0:
            self.greeting.append(commands.select(bucket))
        use_tls = self.options.get("ssl", False)
        self.tls = use_tls if isinstance(use_tls, tls.SSLContext) else self._tls_context() if use_tls else None

    def _without_credentials(self, address: str) -> str:
        """Returns the host and port of an address. The user, password and scheme of a URL are added to `options`."""
        if not isinstance(address, str) or "://" not in address:
            return address
        url = urlsplit(address)
        if url.scheme not in ("redis", "rediss") or url.path not in ("", "/") or url.query:
            raise ValueError("a URL is redis://[user:password@]host:port, or rediss://… for TLS, and no more")
        from_url: AccessOptions = {}
        if url.scheme == "rediss":
            from_url["ssl"] = self.options.get("ssl") or True
        if url.username:
            from_url["username"] = unquote(url.username)
        if url.password:
            from_url["password"] = unquote(url.password)
        self.options = {**self.options, **from_url}
        return url.netloc.rpartition("@")[2]

    def _tls_context(self) -> tls.SSLContext:
        options = self.options
        context = tls.create_default_context(cafile=options.get("ssl_ca_certs"))
        context.check_hostname = options.get("ssl_check_hostname", True)
        certificate = options.get("ssl_certfile")
        if certificate is not None:
            context.load_cert_chain(certificate, options.get("ssl_keyfile"))
        return context
