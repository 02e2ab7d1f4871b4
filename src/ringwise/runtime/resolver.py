"""Looks up the names of members and seeds, so that a slow name service does not part nodes that can reach each other.

Each name keeps its last addresses, which serve while a lookup is slow or fails. They are forgotten only when the name service
says that the name has none.

Invariants
- A name has at most one lookup under way. It runs in a thread of its own, which no other work needs, and which no stop waits for.
- Each attempt to dial begins a lookup, unless one is under way. So a name that gets another address is followed as soon as the
  name service tells it.
"""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import socket
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from threading import Thread

from ringwise.runtime import log

PATIENCE_S = 0.1  # A dialer waits so long for a fresh address, and then takes the last one.
SLOW_S = 1.0  # A lookup that takes so long is logged.
FRESH_S = 5.0  # Datagrams begin a lookup when the last one is so old.
THREADS_MAX = 32  # Each lookup needs a file. Further ones wait.
NAMES_MAX = 2_048  # This is twice the greatest number of members.
_NO_SUCH_NAME = (socket.EAI_NONAME, socket.EAI_NODATA)


def look_up(host: str) -> list[str]:
    """Returns the IP addresses of a host, the preferred one first. It blocks, and raises OSError or ValueError."""
    addresses = []
    for *_, address in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM):
        scope = address[3] if len(address) == 4 else 0
        addresses.append(f"{address[0]}%{scope}" if scope else str(address[0]))
    return list(dict.fromkeys(addresses))


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


@dataclass(slots=True)
class _Name:
    addresses: list[str] = field(default_factory=list)
    failure: str = ""  # The last lookup has failed for this reason.
    lookup: asyncio.Task[None] | None = None  # It is under way.
    began_s: float = -inf  # The last lookup has begun at this time.
    is_troubled: bool = False  # The log has a warning, and no quick answer has come since.


class Resolver:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._names: dict[str, _Name] = {}
        self._threads = asyncio.Semaphore(THREADS_MAX)

    async def resolve(self, host: str) -> list[str]:
        """Returns the IP addresses of a host, or its previous ones if the lookup is slow. Raises OSError if none is known."""
        if _is_address(host):
            return [host]
        name = self._name(host)
        lookup = name.lookup or self._begin(host, name)
        patience_s = max(0.0, name.began_s + PATIENCE_S - self._loop.time())
        await asyncio.wait([lookup], timeout=patience_s if name.addresses else None)
        if not name.addresses:
            raise OSError(errno.EHOSTUNREACH, f"DNS has no address for it: {name.failure}")
        return name.addresses

    def known(self, host: str) -> list[str]:
        """Returns the cached IP addresses of a host, which may be none. Starts a lookup if the last is older than FRESH_S."""
        if _is_address(host):
            return [host]
        name = self._name(host)
        if name.lookup is None and self._loop.time() >= name.began_s + FRESH_S:
            self._begin(host, name)
        return name.addresses

    def is_overdue(self, host: str) -> bool:
        """Returns whether no address of the host is known, and its lookup has been running for at least SLOW_S."""
        name = self._names.get(host)
        if name is None or name.lookup is None or name.addresses:
            return False
        return self._loop.time() >= name.began_s + SLOW_S

    async def wait_for_first(self, hosts: list[str], timeout_s: float) -> None:
        """Waits until the lookups of those hosts that have no known address have ended, or until the timeout."""
        names = [self._names[host] for host in hosts if not self.known(host)]
        if lookups := [name.lookup for name in names if name.lookup is not None]:
            await asyncio.wait(lookups, timeout=timeout_s)

    def close(self) -> None:
        for name in self._names.values():
            if name.lookup is not None:
                name.lookup.cancel()

    def _name(self, host: str) -> _Name:
        """Returns the cache entry for a host, or a new one. A full cache drops its least recently used entry."""
        name = self._names.pop(host, None) or _Name()
        self._names[host] = name
        if len(self._names) > NAMES_MAX:
            del self._names[next(iter(self._names))]
        return name

    def _begin(self, host: str, name: _Name) -> asyncio.Task[None]:
        name.began_s = self._loop.time()
        name.lookup = self._loop.create_task(self._refresh(host, name))
        return name.lookup

    async def _refresh(self, host: str, name: _Name) -> None:
        warning = self._loop.call_later(SLOW_S, _warn, host, name, f"DNS has not answered within {SLOW_S:g} s")
        try:
            async with self._threads:
                result = await self._look_up_in_thread(host)
        finally:
            warning.cancel()
            name.lookup = None
        if isinstance(result, Exception):
            name.failure = getattr(result, "strerror", None) or str(result)
            if isinstance(result, socket.gaierror) and result.errno in _NO_SUCH_NAME:
                name.addresses = []  # Another machine may get them.
            elif name.addresses:  # Otherwise the dialer reports it.
                _warn(host, name, f"DNS has failed: {name.failure}")
            return
        name.addresses = result
        if name.is_troubled and self._loop.time() < name.began_s + PATIENCE_S:
            name.is_troubled = False
            log.info("dns_recovered", host=host)

    async def _look_up_in_thread(self, host: str) -> list[str] | OSError | ValueError:
        results: asyncio.Queue[list[str] | OSError | ValueError] = asyncio.Queue()

        def work() -> None:
            result: list[str] | OSError | ValueError
            try:
                result = look_up(host)
            except (OSError, ValueError) as error:
                result = error
            with suppress(RuntimeError):  # The node has stopped, and its loop is closed.
                self._loop.call_soon_threadsafe(results.put_nowait, result)

        Thread(target=work, name="ringwise_dns", daemon=True).start()
        return await results.get()


def _warn(host: str, name: _Name, reason: str) -> None:
    if not name.is_troubled:
        name.is_troubled = True
        log.warning("dns_trouble", host=host, reason=reason, last_address=", ".join(name.addresses) or "none")


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
