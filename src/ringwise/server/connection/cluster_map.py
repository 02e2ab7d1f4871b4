"""The map that a node gives to clients in cluster mode: one node for each slot, and one node that counts the keys.

Ringwise has no primaries, but these clients want one for each slot. They get the most preferred owner that is up and does not
leave. The map has only owners in the data centre of the node (R10).

A primary answers SCAN with the keys of its slots. It is told of each map that a client gets (core/keyspace/named_slots.py).

KEYS and DBSIZE are not divided, because some clients ask only the first node of their map, and others add up the replies of all.
The *lister* answers them for all keys. That is the oldest member, on its cluster port.

Invariant: every map has an address that lists all keys, however the cluster changes later. It is the cluster port of the oldest
member of the data centre, which stays the oldest for as long as it is a member. A map without that member has the ordinary port
of another one.
"""

from __future__ import annotations

from functools import cached_property
from itertools import groupby, islice
from math import inf

from ringwise.core.cluster.document import Member, NodeId, PreferenceList
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.keyspace.named_slots import slots_between
from ringwise.server.node_interface import Node, document_of, is_up, members_up

NAME_AGAIN_MS = 1_000.0  # A map that clients keep asking for is told to its primaries once in this time.

Range = tuple[int, int, PreferenceList]


def view_of(node: Node) -> object:
    """Returns the epoch and the liveness of each member. A cached map is valid while this value stays equal."""
    state = node.liveness.state
    return node.topology.epoch, [(is_up(node, member), state(member)) for member in node.topology.members]


def cluster_port(member: Member) -> int:
    return member.cluster_port or member.port


class ClusterMap:
    """The map for one `view_of(node)`. The constructor raises NotReady if the node is in no cluster."""

    def __init__(self, node: Node) -> None:
        document_of(node)  # raises NotReady
        topology = node.topology
        self.view = view_of(node)
        self.members = members = topology.members  # the oldest first
        self._local = topology.local
        up = members_up(node)
        rank = {each.id: (each.id not in up, not each.weight) for each in members.values()}
        anyone = (min(members, key=rank.__getitem__),)  # clients refuse a map in which a slot has no node
        self._ordered = {
            owners: tuple(sorted(filter(rank.__contains__, owners), key=rank.__getitem__)) or anyone
            for owners in set(islice(self._local, SLOTS))
        }
        self.primaries = {owners[0] for owners in self._ordered.values()}
        self._live = self.primaries & up
        self.lister = next(filter((self._live or self.primaries).__contains__, members))
        self._stand_in = self.lister if self.elders(self.lister) else None
        self._named_ms = -inf

    def name_primaries(self, node: Node) -> None:
        """Tells each primary which slots this map gives it, at most once in `NAME_AGAIN_MS`."""
        if node.now.now_ms >= self._named_ms + NAME_AGAIN_MS:
            self._named_ms = node.now.now_ms
            node.keyspace.named_slots.name(self.slots_by_primary)

    @cached_property
    def slots_by_primary(self) -> dict[NodeId, int]:
        """Returns the slots of each primary, as an integer with a bit for each slot."""
        slots = dict.fromkeys((member for member in self.members if member in self.primaries), 0)
        for first, last, owners in self.ranges():
            slots[owners[0]] |= slots_between(first, last)
        return slots

    def elders(self, member: NodeId) -> list[NodeId]:
        """Returns the members in the data centre of `member` that have joined before it, the oldest first."""
        if member not in self.members:
            return []
        neighbours = [each.id for each in self.members.values() if each.dc == self.members[member].dc]
        return neighbours[: neighbours.index(member)]

    def listers_before(self, member: NodeId) -> list[NodeId]:
        """Returns the live primaries in the data centre of `member` that are older than it. Without any, it is the lister."""
        return [each for each in self.elders(member) if each in self._live]

    def primary(self, slot: int) -> NodeId:
        return self._ordered[self._local[slot]][0]

    def listing_port(self, member: NodeId) -> int:
        """Returns the port under which the map has to name a member at least once, so that some address lists all keys. That
        is the cluster port, or the ordinary port for a member that lists the keys in place of an older member.
        """
        return self.members[member].port if member == self._stand_in else cluster_port(self.members[member])

    def port(self, member: NodeId) -> int:
        """Returns the port that the map gives for a member's slots, which is normally its `listing_port`. A sole primary
        always gets its cluster port, because no other node could tell clients of a change.
        """
        return self.listing_port(member) if len(self.primaries) > 1 else cluster_port(self.members[member])

    def ranges(self) -> list[Range]:
        """Returns (first slot, last slot, owners) for each run of slots, with the primary first and without joining nodes."""
        result: list[Range] = []
        start = 0
        for owners, run in groupby(islice(self._local, SLOTS), key=self._ordered.__getitem__):
            count = sum(1 for _ in run)
            result.append((start, start + count - 1, owners))
            start += count
        return result
