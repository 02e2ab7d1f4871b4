"""The topology document: the members, the owners of each slot, and the rules of the buckets (T2, T3, T5).

A document is immutable. Functions in document_changes.py make the next one, and the voters decide on it (paxos.py).

Invariants
- Nodes look owners up in the table and never compute them, so two versions of the program cannot disagree about them (T2).
- A preference list has N nodes of each data centre, or as many as there are members. N is that of the default bucket. A bucket
  with another N has slots of its own (bucket_slots.py).
- `changed()[slot]` is the epoch that last changed or reordered the owners of the slot (T4, T5). A flush changes no slot: the new
  incarnation is in the row keys, so other buckets are not disturbed (bucket_catalog.py).
- Every member can read the `format` of the document (T6). A field that came with a later format keeps its default until
  then, because older versions drop it.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property, lru_cache
from itertools import accumulate, chain, pairwise, repeat
from typing import Any, NamedTuple

import msgspec

from ringwise.core.cluster.copies import Copies, copies_in
from ringwise.core.cluster.formats import FORMAT, FORMAT_BEFORE, Format
from ringwise.core.cluster.ring import ALL_SLOTS, OWN_SLOTS, SLOTS
from ringwise.core.data.keys import FLUSHES_MASK, MEMORY, BucketIncarnation
from ringwise.wire.frame import MALFORMED

NodeId = bytes  # six random bytes: the identity of a data directory (T3)
PreferenceList = tuple[NodeId, ...]  # the owners of a slot
NODE_ID_BYTES = 6
PLANNED, COPYING, SWITCHED = range(3)  # the phases of a move (slot_moves.py)
REPLACED, REMOVED, LEFT, GIVEN_UP = range(4)  # how a node has ceased to be a member
NUMBERED_BUCKETS = 16  # these always exist, because clients SELECT them by number; 0 is the default bucket


class TopologyTooNew(Exception):
    """A newer version of the program wrote the document, and this version cannot read it."""

    def __init__(self, document_format: int) -> None:
        super().__init__(
            f"the topology has format {document_format}, this version knows up to {FORMAT}: use a newer ringwise"
        )


class TopologyDamaged(Exception):
    """The bytes are no topology document."""


class Member(msgspec.Struct, array_like=True, frozen=True):
    """A node of the cluster, with its addresses, weight and location. Its name is tied to the id of its data directory (T3)."""

    name: str  # empty in the request of a node that has no name yet: join() gives it one
    id: NodeId
    host: str  # also tells its machine (machines.py)
    peer_port: int
    port: int
    http_port: int
    weight: float = 1.0
    rack: str = ""
    dc: str = ""  # its data centre (copies.py)
    cluster_port: int = 0  # for clients in cluster mode; 0: they use `port`
    client_host: str = ""  # where clients reach its three ports, if not at `host`
    inner_port: int = 0  # its cluster port at `host`, if clients come through a port mapping

    @property
    def public_host(self) -> str:
        return self.client_host or self.host

    @property
    def address(self) -> tuple[str, int]:
        return self.host, self.peer_port


class BucketRules(msgspec.Struct, array_like=True, frozen=True):
    """The rules of a bucket. All nodes need the same ones, so the topology document has them (T2)."""

    number: int = 0
    name: str = ""
    n: Copies = 3
    policy: str = "siblings"
    engine: str = "lsm"
    incarnation: int = 1
    r: str = ""  # the default R and W of requests (R2): the name of a level, or a number
    w: str = ""
    ttl_s: int = 0  # default time to live; 0: for ever
    cache_ms: int = 0  # for so long, a node answers reads again by itself (core/replication/reads/recent.py)
    # Of the engine `memory` (S7).
    max_mb: int = 0  # on each node
    eviction: str = ""
    log: bool = True  # the commit log gets the values
    conditions: str = "agreed"  # SET NX and its kin: by Paxos (R7), or "ordered" (R11)
    remade: bool = False  # earlier incarnations may have had other engines
    atomic: bool = False  # a plain MULTI, MSET, DEL or MGET is a step across groups, too (R17)
    quota_mb: int = 0  # of one copy of its records; 0: none (S11)

    @property
    def evicts(self) -> bool:
        """Returns whether the owners may drop keys to stay within `max_mb` (S7)."""
        return self.engine == MEMORY

    @property
    def flushes(self) -> int:
        return (self.incarnation & FLUSHES_MASK) - 1

    @property
    def is_numbered(self) -> bool:
        """Returns whether clients know the bucket by a number from 0 to 15, and not by a name."""
        return self.label.isdigit()

    @property
    def label(self) -> str:
        return self.name or str(self.number)


class Route(NamedTuple):
    """The preference lists through which a slot passes on its way to its planned owners (T4). A *move* takes the slot from
    one list to the next.
    """

    lists: tuple[PreferenceList, ...]  # the present one, and then those that follow one after another
    phase: int = PLANNED  # of the next move

    @property
    def present(self) -> Route:
        """Returns the route without its future moves: only the present list, and the next list if a move is under way."""
        count = 1 if self.phase == PLANNED else 2
        return self if len(self.lists) == count else Route(self.lists[:count], self.phase)


class PackedRoute(msgspec.Struct, array_like=True, frozen=True):
    """A `Route` as the document stores it, with an index in place of each preference list."""

    lists: list[int]  # indexes into `Table.lists`
    phase: int


class Table(msgspec.Struct, array_like=True, frozen=True):
    """The owners of each slot, as the document stores them. Slots with equal owners refer to one stored list or route."""

    lists: list[bytes]  # preference lists: u16 indexes into the document's members
    slots: bytes  # for each slot the u16 index of its list; the numbers behind the last list are those of routes
    changed: list[tuple[int, int]]  # (number of slots, epoch of their last change), in slot order
    routes: list[PackedRoute] = []


class Changes:
    """The epoch in which each slot's owners last changed, stored as pairs of (number of adjacent slots, their epoch)."""

    def __init__(self, runs: Sequence[tuple[int, int]]) -> None:
        self._runs = runs

    def __getitem__(self, slot: int) -> int:
        return self._runs[bisect_right(self._ends, slot)][1]

    def __iter__(self) -> Iterator[int]:
        return chain.from_iterable([repeat(epoch, count) for count, epoch in self._runs])

    @cached_property
    def _ends(self) -> list[int]:
        return list(accumulate([count for count, _ in self._runs]))


class Former(msgspec.Struct, array_like=True, frozen=True):
    """A node that was a member: it was replaced, was removed, or has left. If it comes back, it has to learn that."""

    id: NodeId
    name: str
    epoch: int  # of the document that ended its membership
    how: int = REPLACED

    @property
    def story(self) -> str:
        """Returns a sentence for people that says how and at which epoch this node ceased to be a member."""
        ends = {
            REPLACED: "was replaced by another data directory",
            REMOVED: "was removed from the cluster",
            GIVEN_UP: "was down for so long that healing has given it up",
            LEFT: "has handed over its data and left the cluster",
        }
        return f"{self.name} {ends[self.how]}, at epoch {self.epoch} of the topology"


class Library(msgspec.Struct, array_like=True, frozen=True):
    """A library of Lua functions, as FUNCTION LOAD stores it (server/commands/functions.py)."""

    name: bytes
    code: bytes
    functions: list[tuple[bytes, bytes, list[bytes]]]  # each with its name, description and flags


class User(msgspec.Struct, array_like=True, frozen=True):
    """An ACL user, with its rules (server/access/)."""

    name: bytes
    rules: tuple[bytes, ...]  # as ACL LIST shows them
    since: int = 0  # the epoch that has created it, which tells it from a removed one of the same name


class Document(msgspec.Struct, array_like=True, frozen=True, dict=True):
    """One epoch of the topology. `dict=True` makes room for the cached properties."""

    format: int
    cluster: bytes
    epoch: int
    formed: bool
    members: list[Member]  # in the order they joined
    voters: list[NodeId]  # the members that decide on the next document (T3)
    buckets: list[BucketRules]  # by number; 0 is the default bucket
    table: Table
    lost: list[NodeId] = []  # an operator has declared their data lost, so an empty node may take their place
    bootstrapping: list[NodeId] = []  # members that took such a place, and do not have all data yet (T4)
    former: list[Former] = []
    named: int = 0  # how many buckets with a name were ever created: gives the next one a number that none had before
    # While a change of the members is under way: the members and weights from before, to which `abort` returns (slot_moves.py).
    settled: list[tuple[NodeId, float]] = []
    unplanned: bool = False  # members or weights have changed since the last plan
    planned_moves: int = 0  # in the last plan; `moves_left` counts those that are left
    copy_keys_per_s: int = 0  # how fast a node copies when slots move; 0: as its settings say
    # How many buckets have had each range of own slots: gives the next one a number that none had before.
    own_named: list[int] = []
    # While N changes: the number of each bucket with an N of its own, and this N before, to which `abort` returns.
    settled_copies: list[tuple[int, Copies]] = []
    restoring: str = ""  # the backup from which this cluster is being filled (restoring.py)
    # After the removal of a data centre: the owners that may have writes which too few of the others have (T7).
    survivors: list[NodeId] = []
    libraries: list[Library] = []  # by name
    key_events: str = ""  # as `notify-keyspace-events` shows it (core/events/setting.py)
    users: list[User] = []  # by name
    heal_after_s: int = 0  # This is the delay of healing (T10), which is off with 0.

    def encode(self) -> bytes:
        return _encoder.encode(self)

    @staticmethod
    def decode(data: bytes) -> Document:
        """Decodes and checks a document. Raises TopologyTooNew for an unknown format, and TopologyDamaged for invalid bytes."""
        try:
            document_format = _head_decoder.decode(data).format
            if document_format > FORMAT:
                raise TopologyTooNew(document_format)
            document = _decoder.decode(data)
        except MALFORMED as error:
            raise TopologyDamaged(f"not a topology document: {error}") from error
        table = document.table
        has_all_slots = len(document.numbers) in range(SLOTS, ALL_SLOTS + 1, OWN_SLOTS)
        if not has_all_slots or max(document.used_numbers) >= len(table.lists) + len(table.routes):
            raise TopologyDamaged("the topology's table does not name a list for each slot")
        is_odd = any(size % 2 for size in set(map(len, table.lists)))
        if is_odd or max(indexes(b"".join(table.lists)), default=0) >= len(document.members):
            raise TopologyDamaged("the topology's table names owners that are no members")
        counts = [count for count, _ in table.changed]
        if sum(counts) != len(document.numbers) or min(counts) < 0:
            raise TopologyDamaged("the topology's table does not name an epoch for each slot")
        if any(len(route.lists) < 2 or max(route.lists) >= len(table.lists) for route in table.routes):
            raise TopologyDamaged("the topology's table does not name the lists of each route")
        if {*document.lost, *document.bootstrapping, *document.voters}.difference(each.id for each in document.members):
            raise TopologyDamaged("the topology calls a node lost, bootstrapping or a voter that is no member")
        return document

    def successor(self, **changes: Any) -> Document:
        """Returns the next document: a copy with the next epoch and with `changes` applied to its fields. A format below
        FORMAT_BEFORE is raised to that, unless `changes` sets the format.
        """
        changes.setdefault("format", max(self.format, FORMAT_BEFORE))
        return msgspec.structs.replace(self, epoch=self.epoch + 1, **changes)

    @property
    def takes_writes(self) -> bool:
        """Returns whether nodes may apply writes. Under an older format, a member might misread what this release stores (T6)."""
        return self.formed and self.format >= FORMAT_BEFORE

    def allows(self, feature: Format) -> bool:
        """Returns whether all members know the feature, so that it may be used (T6)."""
        return self.format >= feature

    @property
    def replicas(self) -> Copies:
        """Returns N, the number of copies, of bucket 0 and of all buckets that have no N of their own."""
        return self.buckets[0].n

    @cached_property
    def datacenters(self) -> set[str]:
        return {member.dc for member in self.members}

    @cached_property
    def present_datacenters(self) -> set[str]:
        """Returns the names of the data centres that have at least one member which has not been removed."""
        return {member.dc for member in self.members if member.id not in self.former_ids}

    @cached_property
    def users_by_name(self) -> dict[bytes, User]:
        return {user.name: user for user in self.users}

    @cached_property
    def former_ids(self) -> set[NodeId]:
        return {each.id for each in self.former}

    @cached_property
    def empty_joiners(self) -> set[NodeId]:
        """Returns the joining members that answer reads for no slot yet. No acknowledged write depends on them (T4)."""
        before = dict(self.settled)
        joining = {each.id for each in self.members if before and each.weight and each.id not in before}
        for number in self.used_numbers if joining else ():
            lists, phase = self.routes[number]
            joining.difference_update(*lists[: 2 if phase == SWITCHED else 1])
        return joining

    def may_be_fallback(self, member: Member) -> bool:
        """Returns whether the member may take writes in place of an owner that is down (R2)."""
        return member.weight > 0 and member.id not in self.empty_joiners

    @property
    def waits_for_survivors(self) -> list[Member]:
        """Returns the members that, after a removal, still have to send their records to the other owners of their slots (T7)."""
        waiting = set(self.survivors) - self.former_ids
        return [member for member in self.members if member.id in waiting]

    def copies(self, n: Copies) -> int:
        """Returns how many copies of a key the setting `n` asks for, summed over all data centres that have members."""
        return sum(copies_in(n, datacenter) for datacenter in self.datacenters)

    def member(self, node: NodeId) -> Member | None:
        return next((member for member in self.members if member.id == node), None)

    def majority(self) -> int:
        return len(self.voters) // 2 + 1

    def lists(self) -> list[PreferenceList]:
        """Returns the distinct preference lists of the table."""
        ids = [member.id for member in self.members]
        owners = tuple(map(ids.__getitem__, indexes(b"".join(self.table.lists))))
        ends = accumulate([len(raw) // 2 for raw in self.table.lists], initial=0)
        return [owners[start:end] for start, end in pairwise(ends)]

    @cached_property
    def routes(self) -> tuple[Route, ...]:
        """Returns the distinct routes of all slots: first a route without moves for each of the `lists`, then those with
        moves.
        """
        lists = self.lists()
        moving = [Route(tuple(map(lists.__getitem__, each.lists)), each.phase) for each in self.table.routes]
        return (*(Route((nodes,)) for nodes in lists), *moving)

    @cached_property
    def numbers(self) -> tuple[int, ...]:
        """Returns, for each slot, the index of its route in `routes`."""
        return _route_numbers(self.table.slots)[0]

    @cached_property
    def used_numbers(self) -> set[int]:
        """Returns the indexes into `routes` that at least one slot uses."""
        return _route_numbers(self.table.slots)[1]

    @cached_property
    def route_sizes(self) -> Counter[int]:
        return Counter(self.numbers)

    def owners(self) -> list[PreferenceList]:
        """Returns the current preference list of each slot. Equal lists are the same tuple object."""
        present = [route.lists[0] for route in self.routes]
        return list(map(present.__getitem__, self.numbers))

    def moves_left(self) -> int:
        """Returns how many moves remain until every slot has its planned owners. A move is one change of one slot's owners."""
        if not self.table.routes:
            return 0
        return sum(count * (len(self.routes[number].lists) - 1) for number, count in self.route_sizes.items())

    def all_buckets(self) -> list[BucketRules]:
        """Returns the rules of all buckets by number, with those of the buckets 0 to 15 that the document does not store."""
        replicas = self.replicas
        names = {stored.name for stored in self.buckets}
        rules = {
            number: BucketRules(number, n=replicas) for number in range(NUMBERED_BUCKETS) if str(number) not in names
        }
        rules.update((stored.number, stored) for stored in self.buckets)
        return [rules[number] for number in sorted(rules)]

    def rules(self, number: int) -> BucketRules | None:
        return next((rules for rules in self.all_buckets() if rules.number == number), None)

    def bucket(self, number: int) -> BucketIncarnation:
        """Returns the number and the incarnation of a bucket, which must exist."""
        rules = self.rules(number)
        assert rules is not None
        return BucketIncarnation(number, rules.incarnation)

    @cached_property
    def changes(self) -> Changes:
        return Changes(self.table.changed)

    def changed(self) -> list[int]:
        """Returns, for each slot, the epoch in which its owners last changed."""
        return list(self.changes)


def names_of(members: Iterable[Member]) -> str:
    return ", ".join(member.name for member in members)


def indexes(raw: bytes) -> tuple[int, ...]:
    """Decodes a sequence of big-endian 16-bit unsigned integers."""
    return struct.unpack(f">{len(raw) // 2}H", raw)


@lru_cache(maxsize=2)  # Most documents have the table of the one before.
def _route_numbers(raw: bytes) -> tuple[tuple[int, ...], set[int]]:
    numbers = indexes(raw)
    return numbers, set(numbers)


def pack_numbers(numbers: Sequence[int]) -> bytes:
    return struct.pack(f">{len(numbers)}H", *numbers)


def epoch_of(data: bytes) -> int:
    """Returns the epoch of an encoded document without decoding the rest. Raises TopologyDamaged for invalid bytes."""
    try:
        return _head_decoder.decode(data).epoch
    except MALFORMED as error:
        raise TopologyDamaged(f"not a topology document: {error}") from error


class _Head(msgspec.Struct, array_like=True):
    format: int
    cluster: bytes
    epoch: int


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Document)
_head_decoder = msgspec.msgpack.Decoder(_Head)
