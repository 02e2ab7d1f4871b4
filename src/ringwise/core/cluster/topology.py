"""The present topology document as arrays by slot, so that a request only looks its owners up.

    document 7 ── join(member) ──▶ document 8 ── decided (paxos.py) ──▶ Topology.install() ──▶ owners[slot], changed[slot]

Gossip knows which members are up (core/gossip). This module knows what the members have decided.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import cache
from operator import itemgetter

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
from ringwise.core.consistency import EACH, EVERYWHERE, LOCAL, NEAR
from ringwise.core.errors import NotReady, Replaced


class BySlot[T]:
    """A value for each slot. Many slots refer to the same stored value, so that replacing all values costs little."""

    def __init__(self, value: T) -> None:
        self.replace([value], bytes(ALL_SLOTS))

    def replace(self, values: Sequence[T], numbers: Sequence[int]) -> None:
        """Replaces all values: each slot now has `values[numbers[slot]]`."""
        self._values = values
        self._numbers = numbers

    def derive(self, source: BySlot[T], change: Callable[[T], T] | None) -> None:
        self.replace([*map(change, source._values)] if change else source._values, source._numbers)

    def __getitem__(self, slot: int) -> T:
        return self._values[self._numbers[slot]]

    def __iter__(self) -> Iterator[T]:
        return map(self._values.__getitem__, self._numbers)

    def where(self, chosen: Callable[[T], bool]) -> bytes:
        """Returns one byte for each slot: 1 if `chosen` is true for the slot's value, and otherwise 0."""
        return _slot_mask(bytes(map(chosen, self._values)), self._numbers)


def _slot_mask(accepted: bytes, numbers: Sequence[int]) -> bytes:
    """Returns one byte for each slot: `accepted[numbers[slot]]`."""
    if len(set(accepted)) == 1:
        return accepted[:1] * len(numbers)
    if len(accepted) <= 256:  # as in all small clusters
        return bytes(bytearray(numbers).translate(accepted.ljust(256)))
    return bytes(map(accepted.__getitem__, numbers))


def _standing(document: Document) -> object:
    """Returns the fields that affect every slot's `Replicas`. While they stay equal, cached `Replicas` stay valid."""
    return document.former, document.bootstrapping, bool(document.survivors)


class Topology:
    """The tables in which a request looks up the owners of a slot. They are changed in place, so
    references to them stay valid.
    """

    def __init__(self) -> None:
        self.epoch = 0  # 0: no document yet
        self.saved_epoch = 0  # of the newest document that is on this node's disk
        self.document: Document | None = None
        self.format = 0  # of the document: all members know what came with it (T6)
        self.formed = False
        self.owners = BySlot[PreferenceList](())  # by slot: its preference list
        self.serving = BySlot[PreferenceList](())  # by slot: the owners that have all data
        self.sets: list[Replicas] = [Replicas((), ())]  # the distinct sets of nodes that store a slot
        self.owner_set: list[int] = [0] * ALL_SLOTS  # by slot: index into `sets`
        self.slots = SLOTS  # so many are in use; the others, behind them, are for buckets with an N of their own
        self.changed = Changes([(ALL_SLOTS, 0)])
        self.changed_max = 0
        self.members: dict[NodeId, Member] = {}
        self.bootstrapping: frozenset[NodeId] = frozenset()
        self.former: dict[NodeId, Former] = {}
        self.formats: dict[NodeId, int] = {}  # the newest format that each node can read, from its Hello (T6)
        self.unproved: frozenset[NodeId] = frozenset()  # members that have yet to prove a common password (P1)
        self.me: NodeId = b""  # the node that has this topology. It is set before the first document
        self.datacenter = ""  # the data centre of this node
        self.rank = 0  # the index of this node among the members of its data centre, sorted by id
        self.datacenter_of: dict[NodeId, str] = {}  # of members, and of removed ones that still are owners
        self.distant: set[NodeId] = set()  # the members in other data centres; changed in place
        self.spans_datacenters = False
        self.local = BySlot[PreferenceList](())  # by slot: the serving owners that local levels count
        # These other members are slow, and the slowest has the highest grade (R6).
        self.slow: dict[NodeId, int] = {}
        self.distances: dict[NodeId, int] = {}  # of the other members from this one; empty if all are equally far
        self.nearest = BySlot[PreferenceList](())  # by slot: the serving owners, by `nearest_first`
        self._scopes: dict[tuple[int, int], Replicas] = {}  # by index into `sets`, and scope
        self._kinds: dict[Route, tuple[PreferenceList, Replicas]] = {}  # the next document mostly has the same
        # `owner_set` was made of this table, and of the sets of its routes.
        self._layout: tuple[bytes, list[int]] = (b"", [])
        self._set_sizes: dict[range, Counter[int]] = {}

    def set_sizes(self, slots: range) -> Counter[int]:
        """Returns how many of the `slots` each set of owners has, by the set's index in `sets`. The caller must not change
        the result, which is cached.
        """
        if slots not in self._set_sizes:
            self._set_sizes[slots] = Counter(self.owner_set[slots.start : slots.stop])
        return self._set_sizes[slots]

    def in_scope(self, number: int, scope: int) -> Replicas:
        """Returns the `Replicas` of the set of owners with this `number`, adapted to the `scope` of a consistency level
        (R10). With a local scope, for example, only the owners in one data centre have votes.
        """
        replicas = self.sets[number]
        if scope == EVERYWHERE or not self.spans_datacenters:
            return replicas
        scoped = self._scopes.get((number, scope))
        if scoped is None:
            if scope == LOCAL:
                scoped = self.part(replicas, self._local_datacenter(replicas.serving or replicas.owners))
            elif scope == NEAR:
                near = self.part(replicas, self.datacenter)
                is_needed = near.serving and near.distant and not replicas.removed
                scoped = msgspec.structs.replace(replicas, near=near) if is_needed else replicas
            else:
                scoped = msgspec.structs.replace(replicas, parts=tuple(self._parts(replicas)))
            self._scopes[number, scope] = scoped
        return scoped

    def needs_near_leaseholder(self, slot: int, scope: int) -> bool:
        """Returns whether a step on this slot needs a leaseholder in this node's data centre. That is so if the `scope` of
        its level asks for a quorum among the owners here, as well as for owners in other data centres.
        """
        return scope == EACH or self.in_scope(self.owner_set[slot], scope).near is not None

    def reachable(self, number: int, scope: int, is_up: Callable[[NodeId], bool]) -> Replicas:
        """Returns the `Replicas` that a sloppy quorum uses, which are usually those of `in_scope` (R10).

        If those lie in another data centre and are all down, it returns the replicas of the first data centre with a live
        owner.
        """
        replicas = self.in_scope(number, scope)
        if replicas.datacenter in (None, self.datacenter) or any(map(is_up, replicas.serving)):
            return replicas
        return next((part for part in self._parts(self.sets[number]) if any(map(is_up, part.serving))), replicas)

    def _parts(self, replicas: Replicas) -> list[Replicas]:
        """Splits a slot's replicas into one `Replicas` for each data centre that has owners, sorted by name."""
        return [self.part(replicas, name) for name in sorted({self.datacenter_of[owner] for owner in replicas.owners})]

    def may_be_alone(self, slot: int, nodes: Collection[NodeId]) -> bool:
        """Returns whether these nodes are a majority in some data centre, and so may have a write that no other owner has."""
        scope = self.in_scope(self.owner_set[slot], EACH)
        return any(part.is_majority(nodes) for part in scope.groups)

    def part(self, replicas: Replicas, datacenter: str) -> Replicas:
        """Returns a copy of `replicas` in which only the nodes in `datacenter` have votes. The others still get the writes."""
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
        """Returns the data centre in which a local level counts answers: this node's if it has one of the `owners`, and
        otherwise the first by name that has one, so that all nodes choose alike.
        """
        names = {self.datacenter_of[owner] for owner in owners}
        return self.datacenter if self.datacenter in names else min(names, default="")

    def _local(self, serving: PreferenceList) -> PreferenceList:
        datacenter = self._local_datacenter(serving)
        return tuple(owner for owner in serving if self.datacenter_of[owner] == datacenter)

    def moved_last(self, slots: Sequence[int], epoch: int) -> int:
        """Returns a slot among `slots` whose owners have changed after `epoch`. If there is none, it returns any of the slots."""
        # hot path
        return slots[0] if epoch >= self.changed_max else max(slots, key=self.changed.__getitem__)

    def stores(self, node: NodeId, slot: int) -> bool:
        """Returns whether the node gets the writes of this slot, as an owner or during a move."""
        return node in self.sets[self.owner_set[slot]].writers

    def slots_where(self, chosen: Callable[[Replicas], bool]) -> bytes:
        """Returns one byte for each slot: 1 if `chosen` is true for the slot's replicas, and otherwise 0."""
        return _slot_mask(bytes(map(chosen, self.sets)), self.owner_set)

    def current_member(self, node: NodeId) -> NodeId | None:
        """Returns `node` if it is a member, or the member that has replaced it. One that has left or was removed has no
        replacement, even if a newcomer has its name.
        """
        if node in self.members or node not in self.former:
            return node if node in self.members else None
        name = self.former[node].name
        epoch = self.former[node].epoch
        if any(each.how != REPLACED for each in self.former.values() if each.name == name and each.epoch >= epoch):
            return None
        return next((member.id for member in self.members.values() if member.name == name), None)

    def name_of(self, node: NodeId) -> str:
        """Returns the name of a member, or the id in hex of a node that is no member."""
        return self.members[node].name if node in self.members else node.hex()

    def check_member(self, node: NodeId) -> None:
        """Raises NotReady before the first document and during a restore (S8), and Replaced if the node
        is a former member (T4).
        """
        if not self.epoch:
            raise NotReady("this node is in no cluster yet")
        if not self.formed and self.document is not None and self.document.restoring:
            raise NotReady(f"the restore of backup {self.document.restoring} is not finished")
        former = self.former.get(node)
        if former is not None:
            raise Replaced(former.story)

    def allows(self, feature: Format) -> bool:
        """Returns whether all members know the feature, so that it may be used (T6)."""
        return self.format >= feature

    def older_members(self, document: Document, needed: int) -> list[str]:
        """Returns the names of the members that keep the cluster from using the format `needed` (T6): they may be unable to
        read it, or have yet to prove a password that it requires.

        A member that has not connected since this node started is taken to read only the present format and FORMAT_BEFORE.
        """
        known = max(self.format, FORMAT_BEFORE)
        members = [member for member in document.members if member.id not in document.former_ids]
        unproved = self.unproved if self.format < Format.PROVED_PASSWORDS <= needed else ()
        return [each.name for each in members if self.formats.get(each.id, known) < needed or each.id in unproved]

    def install(self, document: Document) -> bool:
        """Rebuilds all tables from a decided document. Returns False instead if it is not newer, or
        belongs to another cluster.
        """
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
        """Returns each other member's distance from this node, by machine and rack, or {} if all in this data centre are
        equal.

        A slow member ranks behind the rest of this data centre, but before other data centres, which may not act for it
        (R12).
        """
        machines = {member.id: machine_of(member) for member in document.members}
        own = machines.pop(self.me, None)
        distances = {node: distance(own, machine) for node, machine in machines.items()} if own else {}
        for node in distances if self.slow else ():
            grade = self.slow.get(node, 0) + (1 + max(self.slow.values())) * (node in self.distant)
            distances[node] += grade * (FAR + 1)
        return distances if len({far for node, far in distances.items() if node not in self.distant}) > 1 else {}

    def nearest_first(self, owners: PreferenceList) -> PreferenceList:
        """Returns the owners sorted by their distance from this node (R1). If this node is an owner itself, the order is
        kept, because an owner forwards only requests that have to go to the first owner.
        """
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
        """Returns the preference list and the `Replicas` that a slot on this route has now. During a move, the `Replicas`
        include both the arriving and the leaving node, and the list has only one of them.
        """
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
