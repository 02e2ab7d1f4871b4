"""Proposes the owners of each slot (T1).

This is consistent hashing with bounded loads (Dynamo 6.2, strategy 3; Mirrokni, Thorup, Zadimoghaddam 2018). It keeps copies on
different racks and hosts, and moves few slots.

    1. shares    how many slots each node should hold: in proportion to its weight, as far as racks and hosts allow
    2. keep      owners of the previous table stay, if they may
    3. walk      the first node clockwise that is not full and may hold the copy fills each gap
    4. even out  a node above its share hands slots to one below it, over other nodes if necessary
    5. order     the same for the first owners, then the first two, …, because clients prefer the first ones

Steps 3 to 5 decide once for a *segment* of adjacent slots with the same list (runs.py), and split it only where a node reaches
its share. So a change adds few ranges to the map of a cluster client.

A cluster that begins with many members plans a few *sets* of owners in this way, and gives each set a run of slots (Cidon et al.,
"Copysets", 2013). So a node shares its slots with about a dozen others: its frames are fuller, and three nodes that fail are
rarely the owners of a slot. One that has grown gets there by regrouping.py.

If machines run several members, the first plan and a regrouping are made for the machines, and alignment.py divides their slots.

Invariants
- The owners of a slot are distinct. Its copies are spread over racks, and in a rack over hosts, as evenly as possible
  (`copies_per_rack_and_host`).
- A node holds its share of slots, rounded down or up.
- The same members in the same order and the same previous table give the same table, in every process.

Each data centre is planned by itself (T7). A rack belongs to one data centre. A host is a machine (machines.py), and belongs to
one rack. Members without labels are all in one rack.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, islice
from math import ceil, floor

from msgspec import structs

from ringwise.core.cluster.alignment import Alignment
from ringwise.core.cluster.copies import Copies, copies_in
from ringwise.core.cluster.document import Member, NodeId
from ringwise.core.cluster.machines import machine_of
from ringwise.core.cluster.ring import CIRCLE_BITS, SLOTS, Ring, points_of
from ringwise.core.cluster.runs import segments_of

Owners = list[tuple[NodeId, ...]]
Bounds = tuple[list[int], list[int]]  # the least and the greatest load of each node

PARTNERS = 12  # of a node, with which it shares slots; also the donors from which it could get them back
SETS_FROM_MEMBERS = 16  # with fewer, a node has hardly more partners anyway

_GAP = -1  # in a list of owners
_ROUNDING = 1e-6
_ORDER_SLACK = 0.05  # loads of first owners may differ so much from even ones: reordering a list costs a move, too (T4)


def plan(
    members: Sequence[Member], replicas: Copies, previous: Sequence[tuple[NodeId, ...]] | None, slots: int = SLOTS
) -> Owners:
    """Returns a preference list for each slot, with as many owners in each data centre as `replicas` and its members allow.

    The `previous` owners stay as far as possible. They are None for a new cluster.
    """
    plans: list[Owners] = []
    datacenters = by_datacenter(members)
    for datacenter, local in datacenters.items():
        copies = min(copies_in(replicas, datacenter), len(local))
        if copies:
            # If a whole data centre was removed, the list may begin with its members.
            is_mixed = previous and (len(datacenters) > 1 or max(map(len, previous)) > copies)
            kept = owners_among(previous, local) if previous and is_mixed else previous
            plans.append(_plan_datacenter(local, copies, kept, slots))
    return plans[0] if len(plans) == 1 else [sum(lists, ()) for lists in zip(*plans, strict=True)]


def by_datacenter(members: Iterable[Member]) -> dict[str, list[Member]]:
    datacenters: dict[str, list[Member]] = {}
    for member in members:
        datacenters.setdefault(member.dc, []).append(member)
    return datacenters


def owners_among(owners: Sequence[tuple[NodeId, ...]], members: Sequence[Member]) -> Owners:
    ids = {member.id for member in members}
    lists = {nodes: tuple(node for node in nodes if node in ids) for nodes in set(owners)}
    return [lists[nodes] for nodes in owners]


def _plan_datacenter(
    members: Sequence[Member], copies: int, previous: Sequence[tuple[NodeId, ...]] | None, slots: int
) -> Owners:
    if previous is None:  # the simulator forms the same few clusters again and again
        planned = _first_plan(tuple(structs.replace(each, id=b"", port=0) for each in members), copies, slots)
    else:
        planned = _from_previous(members, copies, previous, slots)
    return _with_ids(members, planned)


def _with_ids(members: Sequence[Member], planned: Sequence[tuple[int, ...]]) -> Owners:
    lists = {nodes: tuple(members[node].id for node in nodes) for nodes in set(planned)}
    return [lists[nodes] for nodes in planned]


@lru_cache(maxsize=32)
def _first_plan(members: Sequence[Member], copies: int, slots: int) -> list[tuple[int, ...]]:
    wants_sets = len(members) >= SETS_FROM_MEMBERS
    if not can_align(members, copies):
        return _from_scratch(members, copies, slots, wants_sets)
    alignment = Alignment(members)
    return _evened(members, copies, alignment.divide(_from_scratch(alignment.machines, copies, slots, wants_sets)))


def _from_scratch(members: Sequence[Member], copies: int, slots: int, wants_sets: bool) -> list[tuple[int, ...]]:
    planner = _Planner(members, copies, slots)
    most = _rounded(members, planner.shares)
    if wants_sets and _has_room_for_sets(members, copies, slots):
        planner.fill_from(_from_scratch(members, copies, count_of_sets(members, copies), False), most)
    planner.walk(most)
    return planner.result()


def _from_previous(
    members: Sequence[Member], copies: int, previous: Sequence[tuple[NodeId, ...]], slots: int
) -> list[tuple[int, ...]]:
    planner = _Planner(members, copies, slots)
    planner.keep(previous)
    planner.walk(_bounds(planner.shares, 0)[1])
    return planner.result()


def _evened(members: Sequence[Member], copies: int, lists: Sequence[Sequence[int]]) -> list[tuple[int, ...]]:
    """Returns the preference `lists` with each member's number of slots evened out. The given lists are slightly uneven,
    because the shares were rounded for machines and again for their members.
    """
    planner = _Planner(members, copies, len(lists))
    for empty, nodes in zip(planner.lists, lists, strict=True):
        for position, node in enumerate(nodes):
            planner.place(empty, position, node)
    return planner.result()


def plan_in_sets(members: Sequence[Member], copies: int, present: Owners) -> Owners | None:
    """Returns preference lists with few sets of owners, in no order, or None if racks and hosts do not allow that. It prefers the
    sets that own the most slots at `present`.
    """
    if can_align(members, copies):
        alignment = Alignment(members)
        machines = alignment.machines
        held = alignment.of_machines(present)
        table = _from_largest_sets(machines, copies, held) or _from_previous(machines, copies, held, len(held))
        return _with_ids(members, _evened(members, copies, alignment.divide(table)))
    planned = _from_largest_sets(members, copies, present)
    return _with_ids(members, planned) if planned else None


def _from_largest_sets(members: Sequence[Member], copies: int, present: Owners) -> list[tuple[int, ...]] | None:
    if not _has_room_for_sets(members, copies, len(present)):
        return None
    count = count_of_sets(members, copies)
    largest = [nodes for nodes, _ in Counter(tuple(sorted(nodes)) for nodes in present).most_common(count)]
    planner = _Planner(members, copies, len(present))
    most = _rounded(members, planner.shares)
    planner.fill_from(_from_previous(members, copies, largest + [()] * (count - len(largest)), count), most)
    planner.walk(most)
    return planner.result()


def can_align(members: Sequence[Member], copies: int) -> bool:
    """Returns whether alignment.py applies: some machine runs several members, and each copy can have a machine of its own."""
    has_processes = len(set(_hosts(members))) < len(members)
    return copies > 1 and has_processes and copies_per_rack_and_host(members, copies)[1] == 1


def count_of_sets(members: Sequence[Member], copies: int) -> int:
    """Returns how many sets of owners a table needs so that each member shares slots with about PARTNERS other members."""
    return ceil(len(members) * PARTNERS / (copies * (copies - 1)))


def can_have_sets(members: Sequence[Member], copies: int) -> bool:
    """Returns whether the members' racks and hosts allow a table with few sets of owners. In other layouts, few sets would make
    each change of the members move a fifth more slots than necessary.
    """
    # In these layouts, each node can replace any other node of its rack, and needs no slots from other racks. In other layouts,
    # few sets leave the planner too little choice.
    racks = len(set(_racks(members)))
    hosts = len(set(_hosts(members)))
    return copies > 1 and (racks == copies or (racks == 1 and hosts in (1, copies, len(members))))


def _has_room_for_sets(members: Sequence[Member], copies: int, slots: int) -> bool:
    return can_have_sets(members, copies) and count_of_sets(members, copies) < slots // 2


def fair_shares(members: Sequence[Member], copies: int, slots: int = SLOTS) -> list[float]:
    """Returns how many slots each member should hold. That is proportional to its weight, except that what a member, host or rack
    may not hold goes to the others.
    """
    racks = _racks(members)
    hosts = _hosts(members)
    rack_max, host_max = copies_per_rack_and_host(members, copies)
    groups: dict[Hashable, tuple[list[int], float]] = {("all",): (list(range(len(members))), copies * slots)}
    for node in range(len(members)):
        groups["node", node] = ([node], slots)
        groups.setdefault(("rack", racks[node]), ([], rack_max * slots))[0].append(node)
        groups.setdefault(("host", hosts[node]), ([], host_max * slots))[0].append(node)
    shares = [0.0] * len(members)
    rising = set(range(len(members)))
    while rising:
        levels: list[tuple[float, list[int]]] = []
        for nodes, most in groups.values():
            weight = sum(members[node].weight for node in nodes if node in rising)
            if weight > 0:
                levels.append(((most - sum(shares[node] for node in nodes if node not in rising)) / weight, nodes))
        level = min(level for level, _ in levels)
        full = {node for limit, nodes in levels if limit <= level + _ROUNDING for node in nodes} & rising
        for node in full:
            shares[node] = max(0.0, level * members[node].weight)
        rising -= full
    return shares


def copies_per_rack_and_host(members: Sequence[Member], copies: int) -> tuple[int, int]:
    """Returns how many of a slot's `copies` one rack and one host may hold: the lowest limits under which all copies fit."""
    racks = _racks(members)
    hosts = _hosts(members)
    rack_of_host = dict(zip(hosts, racks, strict=True))
    in_host = Counter(hosts)

    def room(rack_max: int, host_max: int) -> int:
        in_rack: Counter[int] = Counter()
        for host, count in in_host.items():
            in_rack[rack_of_host[host]] += min(count, host_max)
        return sum(min(count, rack_max) for count in in_rack.values())

    rack_max = next(most for most in range(copies + 1) if room(most, copies) >= copies)
    host_max = next(most for most in range(copies + 1) if room(rack_max, most) >= copies)
    return rack_max, host_max


def _racks(members: Sequence[Member]) -> list[int]:
    return _numbered([(member.dc, member.rack) for member in members])


def _hosts(members: Sequence[Member]) -> list[int]:
    return _numbered(list(map(machine_of, members)))


def _numbered(labels: Sequence[Hashable]) -> list[int]:
    number: dict[Hashable, int] = {}
    return [number.setdefault(label, len(number)) for label in labels]


def _bounds(shares: Sequence[float], slack: float) -> Bounds:
    """Returns the least and the greatest load of each node, if it may deviate from its share by the fraction `slack`."""
    low = [floor(share * (1 - slack) + _ROUNDING) for share in shares]
    high = [ceil(share * (1 + slack) - _ROUNDING) for share in shares]
    return low, high


def _rounded(members: Sequence[Member], shares: Sequence[float]) -> list[int]:
    """Rounds the shares to whole slots, so that the total stays, and that of each rack and host changes by less than one."""
    racks, hosts = _racks(members), _hosts(members)
    whole = [0] * len(members)
    total = 0.0  # This running sum is what is rounded, with the members of a rack and of a host side by side.
    rounded_total = 0
    for node in sorted(range(len(members)), key=lambda node: (racks[node], hosts[node], node)):
        total += shares[node]
        whole[node] = floor(total + 0.5) - rounded_total
        rounded_total += whole[node]
    return whole


class _Planner:
    """Builds the table of one data centre.

    A node is named by its index in `members`, and its *load* is the number of slots that it holds. It *fits* into a list that
    lacks it if its rack and its host may hold another copy of that slot.
    """

    def __init__(self, members: Sequence[Member], copies: int, slots: int) -> None:
        self.members = members
        self.slots = slots
        self.copies = copies
        self.racks = _racks(members)
        self.hosts = _hosts(members)
        self.rack_max, self.host_max = copies_per_rack_and_host(members, copies)
        self.shares = fair_shares(members, copies, slots)
        self.lists: list[list[int]] = [[_GAP] * copies for _ in range(slots)]
        self.gaps: dict[int, list[int]] = {}  # by slot: the positions that the previous table leaves open
        self.loads = [0] * len(members)

    def result(self) -> list[tuple[int, ...]]:
        """Evens out and orders the table, and returns it."""
        self.even_out()
        self.order()
        table = list(map(tuple, self.lists))
        assert all(len({*nodes} - {_GAP}) == self.copies for nodes in set(table)), "a slot has N distinct owners"
        return table

    def fits(self, nodes: Sequence[int], position: int, node: int) -> bool:
        """Returns whether `node` would fit into the list `nodes` at this place, instead of any owner there."""
        rack = self.racks[node]
        host = self.hosts[node]
        in_rack = in_host = 0
        for index, other in enumerate(nodes):
            if other == node:
                return False
            if index != position and other != _GAP and self.racks[other] == rack:
                in_rack += 1
                in_host += self.hosts[other] == host
        return in_rack < self.rack_max and in_host < self.host_max

    def replaceable(self, node: int, *owners: int) -> Sequence[int]:
        """Returns those of a slot's `owners` that `node` may replace without putting too many copies on one host or rack."""
        in_rack = [other for other in owners if self.racks[other] == self.racks[node]]
        in_host = [other for other in in_rack if self.hosts[other] == self.hosts[node]]
        if len(in_host) >= self.host_max:
            return in_host
        return in_rack if len(in_rack) >= self.rack_max else owners

    def place(self, nodes: list[int], position: int, node: int) -> None:
        nodes[position] = node
        self.loads[node] += 1

    def keep(self, previous: Sequence[tuple[NodeId, ...]]) -> None:
        """Keeps each previous owner in its place if it is still a member and still fits, and records
        the other places in `gaps`.
        """
        number = {member.id: node for node, member in enumerate(self.members)}
        kept: dict[tuple[NodeId, ...], list[int]] = {}
        for owners, count in Counter(previous).items():
            nodes = kept[owners] = [_GAP] * self.copies
            for position, owner in enumerate(owners[: self.copies]):
                node = number.get(owner)
                if node is not None and self.fits(nodes, position, node):
                    nodes[position] = node
                    self.loads[node] += count
        for slot, (nodes, owners) in enumerate(zip(self.lists, previous, strict=True)):
            nodes[:] = kept[owners]
            if _GAP in nodes:
                self.gaps[slot] = [position for position, node in enumerate(nodes) if node == _GAP]

    def fill_from(self, sets: Sequence[tuple[int, ...]], most: Sequence[int]) -> None:
        """Fills the empty table by giving the slots to the `sets` of owners in rotation. A set drops out when one of its
        nodes has reached its load in `most`. `_wrap_around` fills the slots that are left.
        """
        loads = self.loads
        counts = [0] * len(sets)
        left = self.slots
        queue = deque(range(len(sets)))
        while queue and left:
            number = queue.popleft()
            if all(loads[node] < most[node] for node in sets[number]):
                for node in sets[number]:
                    loads[node] += 1
                counts[number] += 1
                left -= 1
                queue.append(number)
        dealt: list[list[int]] = []
        for nodes, count in zip(sets, counts, strict=True):
            for at in range(count):
                first = at * self.copies // count  # each node is first for its part, which leaves little to `order`
                dealt.append([*nodes[first:], *nodes[:first]])
        self.lists[: len(dealt)] = dealt
        self._wrap_around(self.lists[len(dealt) :], most)

    def _wrap_around(self, lists: Sequence[list[int]], most: Sequence[int]) -> None:
        """Fills empty preference lists: first the first place of every list, then the second, and so on.

        Each node takes consecutive places until it has its load in `most`, and leaves empty those where it does not fit. By
        this rule (McNaughton 1959), each node adds at most one set of owners.
        """
        places = ((nodes, position) for position in range(self.copies) for nodes in lists)
        for node in sorted(range(len(self.members)), key=lambda node: (self.racks[node], self.hosts[node], node)):
            for nodes, position in islice(places, most[node] - self.loads[node]):
                if self.fits(nodes, position, node):
                    self.place(nodes, position, node)

    def walk(self, most: Sequence[int]) -> None:
        """Fills each gap with the first node clockwise that fits and is below its load in `most`, or else with the least
        overloaded one that fits. The slots of a segment start at the same point, so that they get the same owners.
        """
        ring = Ring([(member.name, member.weight) for member in self.members], self.slots)
        loads = self.loads
        segments = segments_of(self.lists)
        # If all nodes are full, the slots of a segment that take the same walk overload the same node.
        overflow: dict[Hashable, int] = {}
        # Slots before one virtual node take the same walk. The last one, by its start and the list before it, and what it placed.
        walked: tuple[int, list[int]] | None = None
        placed: list[tuple[int, int]] = []
        for slot, nodes in enumerate(self.lists):
            if _GAP not in nodes:
                continue
            start = segments[slot].start if slot in self.gaps else slot
            if walked == (ring.first[start], nodes) and all(loads[node] < most[node] for _, node in placed):
                for position, node in placed:
                    self.place(nodes, position, node)
            else:
                walked = (ring.first[start], nodes.copy())
                placed = []
                for node in ring.walk(start):
                    position = nodes.index(_GAP)
                    if loads[node] < most[node] and self.fits(nodes, position, node):
                        self.place(nodes, position, node)
                        placed.append((position, node))
                        if _GAP not in nodes:
                            break
            while _GAP in nodes:
                # All nodes that fit are full. One always fits, because the limits are nested (a laminar matroid). Evening out
                # corrects the load.
                position = nodes.index(_GAP)
                gap = (segments[slot], ring.first[start], *nodes)
                if gap not in overflow:
                    candidates = [node for node in range(len(loads)) if self.fits(nodes, position, node)]
                    overflow[gap] = min(candidates, key=lambda node: (loads[node] - self.shares[node], node))
                self.place(nodes, position, overflow[gap])

    def even_out(self) -> None:
        """Moves copies of slots between nodes until each node holds its fair share, rounded down or up."""
        segments = segments_of(self.lists)
        starts = [segment.start for segment in segments]
        set_of = _numbered(list(map(frozenset, self.lists))) if len(self.members) >= SETS_FROM_MEMBERS else []

        @lru_cache(maxsize=16)  # in a small cluster, the same few nodes are looked up again and again
        def near(node: int) -> list[int]:
            """Returns all slots in the order in which `node` should take them: first those just before its virtual nodes.
            Segments stay together. In a large cluster, so do sets of owners, so that a join adds few sets.
            """
            member = self.members[node]
            slots = self.slots
            reached = sorted({point * slots >> CIRCLE_BITS for point in points_of(member.name, member.weight)})
            distances: list[int] = []
            for slot in [*reached, reached[0] + slots]:  # the first once more, because the circle has no end
                distances += range(slot - len(distances), -1, -1)
            nearest = dict.fromkeys(map(starts.__getitem__, sorted(range(slots), key=distances.__getitem__)))
            if not set_of:
                return list(chain.from_iterable(map(segments.__getitem__, nearest)))
            by_set: dict[int, list[int]] = {}
            for start in nearest:
                by_set.setdefault(set_of[start], []).extend(segments[start])
            return list(chain.from_iterable(by_set.values()))

        @lru_cache(maxsize=16)
        def near_gaps(node: int) -> list[int]:
            return [slot for slot in near(node) if slot in self.gaps]

        replaceable = lru_cache(maxsize=self.slots)(self.replaceable)  # a small cluster has few different lists

        def givers(node: int, slot: int) -> Sequence[int]:
            nodes = self.lists[slot]
            return () if node in nodes else replaceable(node, *nodes)

        def new_owners(node: int, slot: int) -> list[int]:
            nodes = self.lists[slot]
            if node in nodes:
                return []
            others = replaceable(node, *nodes)
            return [nodes[position] for position in self.gaps[slot] if nodes[position] in others]

        def hand_over(slot: int, giver: int, receiver: int) -> None:
            nodes = self.lists[slot]
            nodes[nodes.index(giver)] = receiver

        # Copies that filled a gap have no data yet, so they move first.
        bounds = _bounds(self.shares, 0)
        if self.gaps:
            _Balancer(self.loads, self.shares, bounds, segments, near_gaps, new_owners, hand_over).run()
        _Balancer(self.loads, self.shares, bounds, segments, near, givers, hand_over).run()

    def order(self) -> None:
        """Reorders the preference lists, so that each node is first in its fair share of them. The same holds for the first
        two places together, and so on up to the first N - 1.
        """
        slots_of: list[list[int]] = [[] for _ in self.members]
        for slot, nodes in enumerate(self.lists):
            for node in nodes:
                slots_of[node].append(slot)
        for length in range(self.copies - 1, 0, -1):
            shares = [share * length / self.copies for share in self.shares]
            counts = Counter(chain.from_iterable(islice(zip(*self.lists, strict=True), length)))
            loads = [counts[node] for node in range(len(self.members))]

            def givers(node: int, slot: int, length: int = length) -> list[int]:
                nodes = self.lists[slot]
                return nodes[:length] if nodes[length] == node else []

            def swap(slot: int, giver: int, receiver: int) -> None:
                nodes = self.lists[slot]
                first, second = nodes.index(giver), nodes.index(receiver)
                nodes[first] = receiver
                nodes[second] = giver

            bounds = _bounds(shares, _ORDER_SLACK)
            _Balancer(loads, shares, bounds, segments_of(self.lists), slots_of.__getitem__, givers, swap).run()


class _Balancer:
    """Moves slots between nodes along augmenting paths, until the load of each is within its bounds.

    In a *chain*, each node gives a slot to the next, so only the loads at its ends change. A `bound` has a load for each node.
    `givers(node, slot)` names the owners that the node may replace. `near(node)` lists the slots in the order in which the node
    should get them, with those of a segment in a row.
    """

    def __init__(
        self,
        loads: list[int],
        shares: Sequence[float],
        bounds: Bounds,
        segments: Sequence[range],
        near: Callable[[int], Sequence[int]],
        givers: Callable[[int, int], Sequence[int]],
        hand_over: Callable[[int, int, int], None],
    ) -> None:
        self.loads = loads
        self.shares = shares
        self.low, self.high = bounds
        self.segments = segments
        self.near = near
        self.givers = givers
        self.hand_over = hand_over
        # By node, once all its slots were searched: no others can give it a slot. Later searches end when they have these.
        self.possible_givers: dict[int, set[int]] = {}

    def run(self) -> None:
        nodes = range(len(self.loads))
        # Nodes above their bounds give first: they have to give anyway, so no slot moves twice.
        for bound in (self.high, self.low):
            for receiver in nodes:
                if self.loads[receiver] < self.low[receiver]:
                    self.receive(receiver, bound)
        for receiver in nodes:
            while self.receive_by_chain(receiver, self.low[receiver], self.low):
                pass
        # The sum of the loads is that of the shares, so if one node is above its bounds, another one is below its share.
        goals = [min(share, high) for share, high in zip(self.shares, self.high, strict=True)]
        while any(self.loads[node] > self.high[node] for node in nodes):
            receivers = sorted(nodes, key=lambda node: (self.loads[node] - self.shares[node], node))
            if not any(self.receive_by_chain(receiver, goals[receiver], self.high) for receiver in receivers):
                break

    def receive(self, receiver: int, bound: Sequence[int]) -> None:
        """Moves slots directly to `receiver` from nodes whose load is above their `bound`, until `receiver` reaches its
        bound.

        The node furthest above its share gives a whole segment if it can, because equally loaded givers would otherwise split
        it.
        """
        loads = self.loads
        shares = self.shares
        giver = _GAP
        segment = range(0)
        for slot in self.near(receiver):
            if loads[receiver] >= bound[receiver]:
                return
            candidates = [node for node in self.givers(receiver, slot) if loads[node] > bound[node]]
            if candidates:
                if slot not in segment or giver not in candidates:
                    giver = max(candidates, key=lambda node: (loads[node] - shares[node], -node))
                    segment = self.segments[slot]
                self._move(slot, giver, receiver)

    def receive_by_chain(self, receiver: int, goal: float, bound: Sequence[int]) -> bool:
        """Moves slots to `receiver`, up to `goal`, along the shortest chain from a node above its
        `bound`. Returns whether it did.
        """
        if self.loads[receiver] >= goal:
            return False
        next_move: dict[int, tuple[int, int]] = {receiver: (_GAP, _GAP)}  # by giver: (its receiver, the slot)
        queue = deque([receiver])
        while queue:
            node = queue.popleft()
            for giver, slot in self._offers(node, next_move):
                next_move[giver] = (node, slot)
                if self.loads[giver] > bound[giver]:
                    # The slots of a chain differ, because each belongs to its giver and not to its receiver.
                    hops: list[tuple[int, int]] = []
                    while giver != receiver:
                        following, slot = next_move[giver]
                        self._move(slot, giver, following)
                        hops.append((giver, following))
                        giver = following
                    self._repeat(hops, goal, bound)
                    return True
                queue.append(giver)
        return False

    def _offers(self, node: int, reached: Iterable[int]) -> Iterator[tuple[int, int]]:
        """Yields (giver, slot) for each node outside `reached` that can give `node` a slot, with the first such slot in
        `near`.
        """
        wanted = set(self.possible_givers.get(node, range(len(self.loads)))).difference(reached)
        found: set[int] = set()
        for slot in self.near(node):
            if not wanted:
                return
            for giver in self.givers(node, slot):
                found.add(giver)
                if giver in wanted:
                    wanted.remove(giver)
                    yield giver, slot
        self.possible_givers[node] = found

    def _repeat(self, hops: Sequence[tuple[int, int]], goal: float, bound: Sequence[int]) -> None:
        """Moves more slots along a chain of (giver, receiver) pairs, since thousands of slots may need the same chain."""

        def movable(giver: int, receiver: int) -> Iterator[int]:
            yield from (slot for slot in self.near(receiver) if giver in self.givers(receiver, slot))

        first = hops[0][0]
        last = hops[-1][1]
        candidates = [movable(*hop) for hop in hops]
        while self.loads[first] > bound[first] and self.loads[last] < goal:
            slots: list[int] = []
            for each in candidates:
                slots.append(next((slot for slot in each if slot not in slots), _GAP))
            if _GAP in slots:
                return
            for slot, hop in zip(slots, hops, strict=True):
                self._move(slot, *hop)

    def _move(self, slot: int, giver: int, receiver: int) -> None:
        self.hand_over(slot, giver, receiver)
        self.loads[giver] -= 1
        self.loads[receiver] += 1
        for node, possible in self.possible_givers.items():
            possible.update(self.givers(node, slot))
