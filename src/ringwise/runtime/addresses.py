"""The addresses on which a node listens, and those that it tells to its peers and clients."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from contextlib import suppress
from dataclasses import replace
from itertools import chain

from ringwise.core.cluster.copies import datacenter_named
from ringwise.core.cluster.document import Member, NodeId
from ringwise.core.gossip.packets import HOST_BYTES_MAX
from ringwise.runtime import systemd
from ringwise.runtime.resolver import Resolver, family_of
from ringwise.runtime.settings import Settings, StartError, hosts_in
from ringwise.runtime.sockets import check_ports, listening_addresses, socket_address
from ringwise.storage.identity import TOPOLOGY_FILE

ROUTE_PAUSE_S = 0.5
MEMBER_WAIT_S = 10.0  # after a boot, the network may take so long
NO_ROUTE = "no seed has an address of the family of --host with a route yet, which would tell this node its own; see --advertise"


def check_addresses(settings: Settings) -> None:
    """Raises StartError if a host is invalid or a port is in use, before the start changes anything."""
    told = {"advertise": settings.advertise, "advertise-clients": settings.advertise_clients}
    for option, host in {"host": settings.host, **{option: each[0] for option, each in told.items() if each}}.items():
        if len(host) > HOST_BYTES_MAX or not host.isascii():  # gossip sends it to the other members
            raise StartError(f"--{option} {host[:80]!r} is no address, nor a name in ASCII")
        if option in told and is_wildcard(host):
            raise StartError(f"--{option} {host} is no address that others could reach; to listen there, say --host")
    _check_protection(settings)
    ports = [
        ("peer-port", settings.peer_port, socket.SOCK_STREAM),
        ("peer-port", settings.peer_port, socket.SOCK_DGRAM),
        ("http-port", settings.own_http_port or settings.http_port, socket.SOCK_STREAM),
        ("cluster-port", settings.cluster_port, socket.SOCK_STREAM),
    ]
    if not settings.shares_ports:  # otherwise, the supervisor has checked it
        ports.insert(0, ("port", settings.port, socket.SOCK_STREAM))
    if settings.sentinel_port and not settings.shares_ports:
        ports.append(("sentinel-port", settings.sentinel_port, socket.SOCK_STREAM))
    check_ports(settings.host, ports)


def is_wildcard(host: str) -> bool:
    """Returns whether the host is 0.0.0.0 or ::, on which a listener gets the connections to all addresses of the machine."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


async def wait_for_own_host(settings: Settings, stop: asyncio.Event) -> str | None:
    """Waits until the host at which peers reach this node is known, and returns it. Returns None if `stop` is set first."""
    resolver = Resolver(asyncio.get_running_loop())
    search = asyncio.create_task(_search_own_host(settings, resolver))
    stopping = asyncio.create_task(stop.wait())
    await asyncio.wait([search, stopping], return_when=asyncio.FIRST_COMPLETED)
    stopping.cancel()
    search.cancel()
    resolver.close()
    return search.result() if search.done() else None


async def _search_own_host(settings: Settings, resolver: Resolver) -> str:
    """Calls `own_host` until it finds this node's host, which may need a route to a seed, and returns the host. A node that
    is a member already searches without its seeds after MEMBER_WAIT_S, because they may be gone for good, and only a running
    node can recover the cluster (T8).
    """
    loop = asyncio.get_running_loop()
    is_told = False
    is_member = (settings.data_dir / TOPOLOGY_FILE).exists()
    deadline_s = loop.time() + MEMBER_WAIT_S
    while (host := await own_host(settings, resolver)) is None:
        if not is_told:
            systemd.report_wait(NO_ROUTE)
        is_told = True
        await asyncio.sleep(ROUTE_PAUSE_S)
        if is_member and loop.time() >= deadline_s:
            settings = replace(settings, join=None, more_seeds=())
    return host


async def own_host(settings: Settings, resolver: Resolver) -> str | None:
    """Returns the host at which peers reach this node: that of `--advertise`, or else the first of `--host`.

    A wildcard such as 0.0.0.0 is replaced by the local address that has a route to a seed, or else by the address of the
    machine's name. With a wildcard, the result is None while there are seeds, but no route to any of them.
    """
    if settings.advertise is not None:
        return settings.advertise[0]
    host = hosts_in(settings.host)[0]
    if not is_wildcard(host):
        return host
    family = family_of(host)
    of_seeds = await asyncio.gather(*(_sources(seed, family, resolver) for seed in settings.seeds))
    sources = list(chain.from_iterable(of_seeds))
    if settings.seeds and not sources:
        return None
    if outer := _outer(sources):
        return outer[0]
    name = socket.gethostname()
    named = await _sources((name, settings.peer_port), family, resolver)
    # Debian gives the machine's own name a loopback address, but other machines may know better.
    return [*_outer(named), *([name] if named else []), "::1" if family == socket.AF_INET6 else "127.0.0.1"][0]


def peer_address(settings: Settings, host: str) -> tuple[str, int]:
    """Returns the address that this node tells its peers. `host` is the result of `own_host`."""
    return host, (settings.advertise and settings.advertise[1]) or settings.peer_port


def member_of(settings: Settings, node: NodeId, host: str) -> Member:
    """Describes this node for the topology document. Raises StartError if an advertised port would be out of range."""
    client_host, port = settings.advertise_clients or ("", None)
    shift = (port or settings.port) - settings.port
    http_port = settings.advertise_http_port or settings.http_port + shift
    cluster_port = settings.advertise_cluster_port or settings.cluster_port + shift
    for option, each in (("http", http_port), ("cluster", cluster_port)):
        if not 0 < each < 65536:
            raise StartError(f"there is no port {each} to advertise: choose one with --advertise-{option}-port")
    return Member(
        settings.name,
        node,
        *peer_address(settings, host),
        settings.port + shift,
        http_port,
        settings.weight,
        settings.rack,
        datacenter_named(settings.datacenter),
        cluster_port,
        client_host,
        settings.cluster_port if client_host or cluster_port != settings.cluster_port else 0,
    )


async def _sources(address: tuple[str, int], family: socket.AddressFamily, resolver: Resolver) -> list[str]:
    """Returns the local addresses from which this machine would send to `address`. It sends nothing to find them."""
    host, port = address
    try:
        targets = [each for each in await resolver.resolve(host) if family_of(each) == family]
    except OSError:  # the name is unknown
        return []
    sources = []
    for target in targets:
        with socket.socket(family, socket.SOCK_DGRAM) as sock, suppress(OSError):  # there is no route
            sock.connect(socket_address(target, port))
            sources.append(sock.getsockname()[0])
    return sources


def _outer(addresses: list[str]) -> list[str]:
    return [each for each in addresses if not _is_loopback(each)]


def _is_loopback(address: str) -> bool:
    return ipaddress.ip_address(address.partition("%")[0]).is_loopback


def _check_protection(settings: Settings) -> None:
    """Raises StartError if a node without a password would be open to other machines."""
    if settings.password_file is not None or settings.insecure:
        return
    try:
        addresses = listening_addresses(settings.host)
    except OSError, ValueError:
        return  # `check_ports` fails with the reason
    if not all(map(_is_loopback, addresses)):
        raise StartError(
            f"--host {settings.host} can be reached from other machines, and anybody there could read, write and delete: "
            "set a password with --password-file FILE, and TLS with --tls-cert, --tls-key and --tls-ca "
            "(docs/operate/security.md); or, on a network where everybody is trusted, say --insecure"
        )
