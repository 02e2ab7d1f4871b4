"""Finds the servers that have the keys of a source: one Redis, the primaries of a Redis Cluster, or a Sentinel's master."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from ringwise.admin.transfer.entry import TransferError
from ringwise.admin.transfer.redis_server import RedisServer, Unavailable
from ringwise.client.routing import Address
from ringwise.core.cluster.ring import SLOTS

Connect = Callable[[Address], RedisServer]


class Primary(NamedTuple):
    server: RedisServer
    slots: frozenset[int] = frozenset(range(SLOTS))
    epoch: str = ""  # shows that a slot has moved away and back
    outgoing: tuple[str, ...] = ()  # slots whose keys are on their way
    incoming: tuple[str, ...] = ()


@dataclass
class Layout:
    name: str
    primaries: list[Primary]  # those that receive keys come last, so a scan in this order meets a key that moves
    seeds: list[Address] = field(default_factory=list)  # the servers that can tell the next layout
    members: list[Address] = field(default_factory=list)  # primaries and replicas
    ids: list[str] = field(default_factory=list)  # each of them identifies the source, whatever its addresses are

    def is_scannable(self) -> bool:
        """Returns whether a scan of the primaries in their order finds every key, as long as the layout stays as it is."""
        slots = {slot for primary in self.primaries for slot in primary.slots}
        return len(slots) == SLOTS and not any(primary.outgoing and primary.incoming for primary in self.primaries)


class _ClusterNode(NamedTuple):
    id: str
    address: Address
    flags: set[str]
    epoch: str
    slots: list[str]  # such as 0-99, 100, [7->-ID] and [8-<-ID]


def cluster_layout(seed: RedisServer, connect: Connect) -> Layout:
    """Returns the layout of the Redis Cluster of `seed`. Each primary is asked for its own slots, because only the giver and
    the receiver of a slot know that it is moving. Raises TransferError if the nodes cannot be asked or disagree.
    """
    nodes = [node for node in _cluster_nodes(seed) if not node.flags & {"handshake", "noaddr"}]
    primaries = []
    for node in nodes:
        if "master" in node.flags and (node.slots or not node.flags & {"fail", "fail?"}):
            server = seed if "myself" in node.flags else connect(node.address)
            own = next(each for each in _cluster_nodes(server) if "myself" in each.flags)
            if own.id != node.id or (node.slots and "master" not in own.flags):
                raise Unavailable(f"Redis at {server.name} is not the primary that {seed.name} takes it for")
            spans = [text.split("-") for text in own.slots if not text.startswith("[")]
            slots = frozenset(slot for span in spans for slot in range(int(span[0]), int(span[-1]) + 1))
            outgoing, incoming = (tuple(text for text in own.slots if arrow in text) for arrow in ("->-", "-<-"))
            primaries.append(Primary(server, slots, own.epoch, outgoing, incoming))
    if not any(primary.slots for primary in primaries):
        raise TransferError(f"Redis at {seed.name} is in cluster mode, but knows no primary that has slots")
    primaries.sort(key=lambda primary: (bool(primary.incoming), primary.server.address))
    addresses = [node.address for node in nodes]
    return Layout(seed.name, primaries, addresses, addresses, [node.id for node in nodes])


def _cluster_nodes(server: RedisServer) -> list[_ClusterNode]:
    # Only CLUSTER SLOTS tells whether clients are to use a node's host name.
    hosts = {each[2].decode(): each[0] for span in server.call(b"CLUSTER", b"SLOTS") for each in span[2:]}
    nodes = []
    for line in server.call(b"CLUSTER", b"NODES").decode().splitlines():
        node_id, endpoint, flags, _, _, _, epoch, _, *slots = line.split()
        host, _, port = endpoint.partition("@")[0].rpartition(":")
        if node_id in hosts and hosts[node_id] != b"?":
            host = (hosts[node_id] or b"").decode()
        address = host or server.address[0], int(port)
        nodes.append(_ClusterNode(node_id, address, set(flags.split(",")), epoch, slots))
    return nodes


def master_name(sentinel: RedisServer, wanted: str | None) -> str:
    """Returns the master to import: `wanted`, or else the only one that the Sentinel watches. Raises TransferError."""
    names = sorted(master["name"] for master in _instances(sentinel, "MASTERS"))
    if wanted in names or (wanted is None and len(names) == 1):
        return wanted or names[0]
    watched = f"{', '.join(names)}; choose with --source-master" if names else "no master"
    raise TransferError(f"the Sentinel at {sentinel.name} watches {watched}")


def sentinel_layout(sentinel: RedisServer, connect: Connect, name: str) -> Layout:
    """Returns the layout of the master that a Sentinel watches under `name`. Raises TransferError if the Sentinel watches no
    such master, or names a server that is no master.
    """
    address = sentinel.call(b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name.encode())
    if not address:
        raise Unavailable(f"the Sentinel at {sentinel.name} no longer watches {name}")
    master = connect((address[0].decode(), int(address[1])))
    if master.info().get("role") != "master":
        raise Unavailable(f"Redis at {master.name} is not the master that the Sentinel at {sentinel.name} takes it for")
    others = _instances(sentinel, "SENTINELS", name)
    replicas = _instances(sentinel, "REPLICAS", name)
    seeds = [sentinel.address, *((each["ip"], int(each["port"])) for each in others)]
    members = [master.address, *((each["ip"], int(each["port"])) for each in replicas)]
    ids = [f"{name} at {host}:{port}" for host, port in seeds] + [f"{name} at {each['runid']}" for each in others]
    return Layout(ids[0], [Primary(master)], seeds, members, ids)


def _instances(sentinel: RedisServer, *words: str) -> list[dict[str, str]]:
    replies = sentinel.call(b"SENTINEL", *(word.encode() for word in words))
    return [{reply[at].decode(): reply[at + 1].decode() for at in range(0, len(reply), 2)} for reply in replies]
