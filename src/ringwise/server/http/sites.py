"""Keeps web pages of other sites out of a node that has no password (P4).

A page can make a browser send requests to this port. If its owner points its name at this machine (DNS rebinding), the browser
even takes the node for the page's own server. But the page cannot forge `Host` and `Origin`, which then have that name.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from urllib.parse import urlsplit

from ringwise.server.http.message import Refusal

_REMEDY = "if the name is yours, start the node with --allow-host NAME"


class Sites:
    """Checks requests against localhost and `names`. With `insecure`, any Host is allowed, and any Origin may read."""

    def __init__(self, names: Iterable[str], *, insecure: bool) -> None:
        self._names = {"localhost", *(name.lower().removesuffix(".") for name in names if name)}
        self._insecure = insecure

    def check(self, method: str, headers: Mapping[str, str]) -> None:
        """Raises Refusal if Host or Origin shows that a web page of another site may have sent the request."""
        host = headers.get("Host", "")
        origin = headers.get("Origin")
        if host and not self._insecure:
            name, address = _name_and_address(host)
            if address is None and not self._is_own(name):  # nobody can rebind an address
                raise Refusal(403, "foreign_host", f"this node has no password, and another name than Host; {_REMEDY}")
        if origin is not None and not (self._insecure and method in ("GET", "HEAD")):
            site = origin.partition("://")[2]
            name, address = _name_and_address(site)
            is_own_address = address is not None and (address.is_loopback or site == host)
            if not (self._is_own(name) or is_own_address):
                raise Refusal(403, "foreign_origin", f"this node has no password, and Origin is foreign; {_REMEDY}")

    def _is_own(self, name: str) -> bool:
        return name in self._names or name.endswith(".localhost")  # browsers never look these up


@lru_cache(maxsize=64)
def _name_and_address(site: str) -> tuple[str, IPv4Address | IPv6Address | None]:
    """Parses HOST[:PORT] into the host as text ("" if malformed), and the host as an IP address (None if it is a name)."""
    name = ""
    try:
        name = (urlsplit(f"//{site}").hostname or "").removesuffix(".")
        return name, ip_address(name)
    except ValueError:
        return name, None
