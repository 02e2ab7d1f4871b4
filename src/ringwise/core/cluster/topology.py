"""The present topology document as arrays by slot, so that a request only looks its owners up.

    document 7 ── join(member) ──▶ document 8 ── decided (paxos.py) ──▶ Topology.install() ──▶ owners[slot], changed[slot]

Gossip knows which members are up (core/gossip). This module knows what the members have decided.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import cache
from operator import itemgetter
from typing import Generic, TypeVar

import msgspec

from ringwise.core.cluster.document import (
    COPYING,
    PLANNED,
    REPLACED,
    Changes,
    Document,
    Former,
    Member,
    NodeId,
    PreferenceList,
    Route,
)
from ringwise.core.cluster.formats import FORMAT_BEFORE, Format
from ringwise.core.cluster.machines import FAR, distance, machine_of
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS, SLOTS
from ringwise.core.consistency import EACH, EVERYWHERE, LOCAL
from ringwise.core.errors import NotReady, Replaced

T = TypeVar("T")


class BySlot(Generic[T]):
    """A value for each slot. It is stored once for all slots with the same route, so that a new document costs little."""

    def __init__(self, value: T) -> None:
        self.replace([value], bytes(ALL_SLOTS))

    def replace(self, values: Sequence[T], numbers: Sequence[int]) -> None:
        """`numbers`: by slot, the index of its value."""
        self._values = values
        self._numbers = numbers

    def derive(self, source: BySlot[T], change: Callable[[T], T] | None) -> None:
        self.replace([*map(change, source._values)] if change else source._values, source._numbers)

    def __getitem__(self, slot: int) -> T:
        return self._values[self._numbers[slot]]

    def __iter__(self) -> Iterator[T]:
        return map(self._values.__getitem__, self._numbers)

    def where(self, chosen: Callable[[T], bool]) -> bytes:
        """A byte for each slot: 1 if `chosen` accepts its value, else 0."""
        return _slot_mask(bytes(map(chosen, self._values)), self._numbers)


def _slot_mask(accepted: bytes, numbers: Sequence[int]) -> bytes:
    """For each slot, the byte of `accepted` that its number names."""
    if len(set(accepted)) == 1:
        return accepted[:1] * len(numbers)
    if len(accepted) <= 256:  # as in all small clusters
        return bytes(bytearray(numbers).translate(accepted.ljust(256)))
    return bytes(map(accepted.__getitem__, numbers))


def _standing(document: Document) -> object:
    """All that the replicas of a route depend on. Its owners are members, unless they are former ones."""
    return document.former, document.bootstrapping, bool(document.survivors)


class Topology:
    """The arrays are changed in place, so references to them stay valid."""

    def __init__(self) -> None:
        self.epoch = 0  # 0: no document yet
        self.saved_epoch = 0  # of the newest document that is on this node's disk
        self.document: Document | None = None
        self.format = 0  # of the document: all members know what came with it (T6)
        self.formed = False
        self.owners = BySlot[PreferenceList](())  # by slot: its preference list
        self.serving = BySlot[PreferenceList](())  # those of them that have all data
        self.sets: list[Replicas] = [Replicas((), ())]  # the distinct sets of nodes that store a slot
        self.owner_set: list[int] = [0] * ALL_SLOTS  # by slot: index into `sets`
        self.slots = SLOTS  # so many are in use; the others, behind them, are for buckets with an N of their own
        self.changed = Changes([(ALL_SLOTS, 0)])
        self.changed_max = 0
        self.members: dict[NodeId, Member] = {}
        self.bootstrapping: frozenset[NodeId] = frozenset()
        self.former: dict[NodeId, Former] = {}
        self.formats: dict[NodeId, int] = {}  # the newest that each node can read, by its Hello (T6)
        self.me: NodeId = b""  # the node that has this topology. It is set before the first document
        self.datacenter = ""  # of that node
        self.rank = 0  # its place among the members of its data centre
        self.datacenter_of: dict[NodeId, str] = {}  # of members, and of removed ones that still are owners
        self.distant: set[NodeId] = set()  # those of them in other data centres; changed in place
        self.spans_datacenters = False
        self.local = BySlot[PreferenceList](())  # by slot: the serving owners that local levels count
        # These other members are slow, and the slowest has the highest grade (R6).
        self.slow: dict[NodeId, int] = {}
        self.distances: dict[NodeId, int] = {}  # of the other members from this one; empty if all are equally far
        self.nearest = BySlot[PreferenceList](())  # by slot: the serving owners, by `nearest_first`
        self._scopes: dict[tuple[int, int], Replicas] = {}  # by index into `sets`, and scope
        self._kinds: dict[Route, tuple[PreferenceList, Replicas]] = {}  # the next document mostly has the same
        self._layout: tuple[bytes, list[int]] = (
            b"",
            [],
        )  # `owner_set` was made of this table, and of the sets of its routes.
        self._set_sizes: dict[range, Counter[int]] = {}

    def set_sizes(self, slots: range) -> Counter[int]:
        """Returns how many of a bucket's slots each of the `sets` has, by its index. The caller must not change it."""
        if slots not in self._set_sizes:
            self._set_sizes[slots] = Counter(self.owner_set[slots.start : slots.stop])
        return self._set_sizes[slots]

    def in_scope(self, number: int, scope: int) -> Replicas:
        """The nodes of `sets[number]`, with votes for those that count in this scope (R10)."""
        replicas = self.sets[number]
        if scope == EVERYWHERE or not self.spans_datacenters:
            return replicas
        scoped = self._scopes.get((number, scope))
        if scoped is None:
            if scope == LOCAL:
                scoped = self.part(replicas, self._local_datacenter(replicas.serving or replicas.owners))
            else:
                scoped = msgspec.structs.replace(replicas, parts=tuple(self._parts(replicas)))
            self._scopes[number, scope] = scoped
        return scoped

    def reachable(self, number: int, scope: int, is_up: Callable[[NodeId], bool]) -> Replicas:
        """As `in_scope`, for sloppy levels: a node without owners nearby skips data centres in which no owner is up (R10)."""
        replicas = self.in_scope(number, scope)
        if replicas.datacenter in (None, self.datacenter) or any(map(is_up, replicas.serving)):
            return replicas
        return next((part for part in self._parts(self.sets[number]) if any(map(is_up, part.serving))), replicas)

    def _parts(self, replicas: Replicas) -> list[Replicas]:
        """The replicas in each data centre that has owners."""
        return [self.part(replicas, name) for name in sorted({self.datacenter_of[owner] for owner in replicas.owners})]

    def may_be_alone(self, slot: int, nodes: Collection[NodeId]) -> bool:
        """Whether these nodes are a majority of the owners in a data centre, so that no other one need have a write."""
        scope = self.in_scope(self.owner_set[slot], EACH)
        return any(part.is_majority(nodes) for part in scope.groups)

    def part(self, replicas: Replicas, datacenter: str) -> Replicas:
        """The replicas in one data centre. A slot never moves from one data centre to another in one step (T7)."""
        here = {node for node in replicas.writers if self.datacenter_of[node] == datacenter}
        return Replicas(
            tuple(node for node in replicas.owners if node in here),
            tuple(node for node in replicas.serving if node in here),
            replicas.extra if replicas.extra in here else None,
            replicas.partner if replicas.partner in here else None,
            replicas.filling if replicas.filling in here else None,
            datacenter,
            tuple(node for node in replicas.writers if node not in here),
            removed=tuple(node for node in replicas.removed if node in here),
        )

    def _local_datacenter(self, owners: PreferenceList) -> str:
        """That of this node. If it has none of the owners, all its nodes use the same other one."""
        names = {self.datacenter_of[owner] for owner in owners}
        return self.datacenter if self.datacenter in names else min(names, default="")

    def _local(self, serving: PreferenceList) -> PreferenceList:
        datacenter = self._local_datacenter(serving)
        return tuple(owner for owner in serving if self.datacenter_of[owner] == datacenter)

    def moved_last(self, slots: Sequence[int], epoch: int) -> int:
        """Returns one of these slots whose owners have changed after the epoch, or else any of them."""
        # hot path
        return slots[0] if epoch >= self.changed_max else max(slots, key=self.changed.__getitem__)

    def stores(self, node: NodeId, slot: int) -> bool:
        """Whether the node gets the writes of this slot."""
        return node in self.sets[self.owner_set[slot]].writers

    def slots_where(self, chosen: Callable[[Replicas], bool]) -> bytes:
        """A byte for each slot: 1 if `chosen` accepts the nodes that store it, else 0."""
        return _slot_mask(bytes(map(chosen, self.sets)), self.owner_set)

    def current_member(self, node: NodeId) -> NodeId | None:
        """The member that has this node's place now: itself, or the node that replaced it. None if no member has.

        A newcomer with the name of a member that has left, or was removed, has another place.
        """
        if node in self.members or node not in self.former:
            return node if node in self.members else None
        name = self.former[node].name
        epoch = self.former[node].epoch
        if any(each.how != REPLACED for each in self.former.values() if each.name == name and each.epoch >= epoch):
            return None
        return next((member.id for member in self.members.values() if member.name == name), None)

    def name_of(self, node: NodeId) -> str:
        """The name of a member, or the id of another node."""
        return self.members[node].name if node in self.members else node.hex()

    def check_member(self, node: NodeId) -> None:
        """Raises NotReady before the first document and in a restore (S8), and Replaced for a former member (T4)."""
        if not self.epoch:
            raise NotReady("this node is in no cluster yet")
        if not self.formed and self.document is not None and self.document.restoring:
            raise NotReady(f"the restore of backup {self.document.restoring} is not finished")
        former = self.former.get(node)
        if former is not None:
            raise Replaced(former.story)

    def allows(self, feature: Format) -> bool:
        """Whether all members know the feature (T6). False without a document."""
        return self.format >= feature

    def older_members(self, document: Document, needed: int) -> list[str]:
        """The names of the document's members that may be unable to read this format (T6).

        A member that was down since this node started is assumed to read the present document and `FORMAT_BEFORE`, and no more.
        """
        known = max(self.format, FORMAT_BEFORE)
        members = [member for member in document.members if member.id not in document.former_ids]
        return [member.name for member in members if self.formats.get(member.id, known) < needed]

    def install(self, document: Document) -> bool:
        """Puts a decided document in force. False if it is not newer, or belongs to another cluster."""
        if self.document is not None and (document.cluster != self.document.cluster or document.epoch <= self.epoch):
            return False
        is_alike = self.document is not None and _standing(self.document) == _standing(document)
        self.document = document
        self.epoch = document.epoch
        self.format = document.format
        self.formed = document.formed
        self.former = {former.id: former for former in document.former}
        self.members.clear()
        self.members.update((member.id, member) for member in document.members if member.id not in self.former)
        self.bootstrapping = frozenset(document.bootstrapping)
        self.datacenter_of = {member.id: member.dc for member in document.members}
        self.datacenter = self.datacenter_of.get(self.me, "")
        self.rank = sum(node < self.me and name == self.datacenter for node, name in self.datacenter_of.items())
        self.spans_datacenters = len(document.datacenters) > 1
        self.distant.clear()
        self.distant.update(node for node, name in self.datacenter_of.items() if name != self.datacenter)
        self._scopes.clear()
        self.changed = Changes([*document.table.changed, (ALL_SLOTS - len(document.numbers), 0)])
        self.changed_max = max([epoch for _, epoch in document.table.changed])

        # Slots with the same number are alike, and so are routes with the same present step.
        self.slots = len(document.numbers)
        numbers = document.numbers + (0,) * (ALL_SLOTS - self.slots)
        steps = [route.present for route in document.routes]
        known = self._kinds if is_alike else {}
        distinct = {each: each for each in self.sets}  # equal ones become one object, which dictionaries find faster

        def add(step: Route) -> tuple[PreferenceList, Replicas]:
            owners, replicas = self._kind(step)
            kind = known[step] = owners, distinct.setdefault(replicas, replicas)
            return kind

        kinds = [known.get(step) or add(step) for step in steps]
        self._kinds = dict(zip(steps, kinds, strict=True))
        # The sort keeps ties in this order, which must be the same in every process. So this is a dict, and not a set.
        used = dict.fromkeys(kinds[number][1] for number in document.used_numbers)
        self.sets[:] = sorted(used, key=lambda each: (each.owners, each.writers))
        index_of = {replicas: index for index, replicas in enumerate(self.sets)}
        sets = [index_of.get(replicas, 0) for _, replicas in kinds]
        self.owners.replace([owners for owners, _ in kinds], numbers)
        serving = [self._serving(owners) for owners, _ in kinds]
        self.serving.replace(serving, numbers)
        self.local.replace(list(map(self._local, serving)) if self.spans_datacenters else serving, numbers)
        self.set_slow(self.slow)
        if self._layout != (layout := (document.table.slots, sets)):  # A FLUSHDB, for one, moves no slot.
            self._layout = layout
            self._set_sizes = {}
            self.owner_set[:] = itemgetter(*numbers)(sets)  # faster than a loop
        return True

    def set_slow(self, slow: dict[NodeId, int]) -> None:
        self.slow = slow
        self.distances = self._distances(self.document) if self.document else {}
        self.nearest.derive(self.serving, cache(self.nearest_first) if self.distances else None)

    def _distances(self, document: Document) -> dict[NodeId, int]:
        """A slow member is the farthest one of this data centre, because a distant one may not take its place (R12)."""
        machines = {member.id: machine_of(member) for member in document.members}
        own = machines.pop(self.me, None)
        distances = {node: distance(own, machine) for node, machine in machines.items()} if own else {}
        for node in distances if self.slow else ():
            grade = self.slow.get(node, 0) + (1 + max(self.slow.values())) * (node in self.distant)
            distances[node] += grade * (FAR + 1)
        return distances if len({far for node, far in distances.items() if node not in self.distant}) > 1 else {}

    def nearest_first(self, owners: PreferenceList) -> PreferenceList:
        """Returns the owners with those on this machine first, and then those in its rack (R1). If this node is one of them,
        their order stays, because an owner forwards only in order to reach the first one."""
        if not self.distances or self.me in owners:
            return owners
        return tuple(sorted(owners, key=self.distances.__getitem__))

    def _serving(self, owners: PreferenceList) -> PreferenceList:
        if not (self.bootstrapping or self.former):
            return owners  # the same object, which dictionaries find faster
        return tuple(owner for owner in owners if owner in self.members and owner not in self.bootstrapping)

    def _replicas(self, owners: PreferenceList) -> Replicas:
        owners = tuple(sorted(owners))
        filling = next((owner for owner in owners if owner in self.bootstrapping), None)
        is_sharing = self.document is not None and self.document.survivors
        removed = tuple(owner for owner in owners if owner in self.former) if is_sharing else ()
        return Replicas(owners, self._serving(owners), filling=filling, removed=removed)

    def _kind(self, route: Route) -> tuple[PreferenceList, Replicas]:
        """The preference list and the replicas of a slot with this route."""
        lists, phase = route
        present = lists[0]
        if phase == PLANNED:
            return present, self._replicas(present)
        following = lists[1]
        # One that was removed takes no part, although it may not know it yet.
        leaving = next((owner for owner in present if owner not in following and owner in self.members), None)
        arriving = next((owner for owner in following if owner not in present), None)
        if phase == COPYING:
            replicas = msgspec.structs.replace(
                self._replicas(present), extra=arriving, partner=leaving, filling=arriving
            )
            return present, replicas
        return following, msgspec.structs.replace(self._replicas(following), extra=leaving, partner=arriving)
