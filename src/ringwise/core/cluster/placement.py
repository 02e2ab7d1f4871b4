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
    """Assigns `slots` hash slots to the members, and returns the preference list of each slot.

    `replicas` is the number of owners that a slot gets in each data centre: one number for all, or a number for each. A data
    centre with too few members uses all of them. `previous` has each slot's current owners, which stay as far as possible. It
    is None for a new cluster.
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
    """Groups the members by data centre, keeping their order."""
    datacenters: dict[str, list[Member]] = {}
    for member in members:
        datacenters.setdefault(member.dc, []).append(member)
    return datacenters


def owners_among(owners: Sequence[tuple[NodeId, ...]], members: Sequence[Member]) -> Owners:
    """Returns the preference lists with every node removed that is not one of `members`."""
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
    """Returns the preference lists `lists`, adjusted so that each member owns its fair share of the slots.

    Owners are indexes into `members`. The given lists may be slightly uneven, because the shares were rounded twice: first
    for each machine, and then for the members on that machine.
    """
    planner = _Planner(members, copies, len(lists))
    for empty, nodes in zip(planner.lists, lists, strict=True):
        for position, node in enumerate(nodes):
            planner.place(empty, position, node)
    return planner.result()


def plan_in_sets(members: Sequence[Member], copies: int, present: Owners) -> Owners | None:
    """Returns one preference list for each slot of a data centre, such that the lists have few distinct sets of owners.

    Returns None if the members' racks and hosts do not allow few sets. It prefers the sets that own the most slots in
    `present`, the current lists. The result is not in slot order, so the caller has to decide which slot gets which list.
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
    """Returns whether slots can be assigned to whole machines first, and then divided among the members on each machine.

    This needs a machine that runs several members, and more than one copy of each slot. Also, the machines must suffice to
    keep all copies of a slot on different machines.
    """
    has_processes = len(set(_hosts(members))) < len(members)
    return copies > 1 and has_processes and copies_per_rack_and_host(members, copies)[1] == 1


def count_of_sets(members: Sequence[Member], copies: int) -> int:
    """Returns how many distinct sets of `copies` owners it takes for each member to share slots with about PARTNERS other
    members.

    A finished assignment of slots may have up to one more set for each member, because balancing the members' loads adds
    sets.
    """
    return ceil(len(members) * PARTNERS / (copies * (copies - 1)))


def can_have_sets(members: Sequence[Member], copies: int) -> bool:
    """Returns whether the members' racks and hosts allow the slots to be assigned to only a few distinct sets of owners.

    `copies` must be above 1. The members must be in exactly `copies` racks, or all in one rack. In the second case, they must
    all share one host, or be on exactly `copies` hosts, or each have a host of its own.

    In other layouts, few sets would make each change of the members move a fifth more slots than necessary.
    """
    # In these layouts, each node can replace any other node of its rack, and needs no slots from other racks. In other layouts,
    # few sets leave the planner too little choice.
    racks = len(set(_racks(members)))
    hosts = len(set(_hosts(members)))
    return copies > 1 and (racks == copies or (racks == 1 and hosts in (1, copies, len(members))))


def _has_room_for_sets(members: Sequence[Member], copies: int, slots: int) -> bool:
    return can_have_sets(members, copies) and count_of_sets(members, copies) < slots // 2


def fair_shares(members: Sequence[Member], copies: int, slots: int = SLOTS) -> list[float]:
    """Returns how many of the `slots` slots each member should hold, if each slot has `copies` owners.

    The shares are proportional to the members' weights, within two limits. A member holds at most one copy of a slot. A rack
    or a host holds at most as many copies of a slot as `copies_per_rack_and_host` allows. What a member cannot hold goes to
    the other members.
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
    """Returns how many of a slot's `copies` one rack may hold, and how many one host may hold.

    These are the lowest limits under which the members can hold all copies. With at least `copies` racks, both limits are 1.
    """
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
    """Returns two lists: the fewest slots that each node may hold, and the most.

    `shares` has each node's ideal number of slots, and `slack` is the fraction by which a node may deviate. The lower bounds
    are rounded down, and the upper bounds up.
    """
    low = [floor(share * (1 - slack) + _ROUNDING) for share in shares]
    high = [ceil(share * (1 + slack) - _ROUNDING) for share in shares]
    return low, high


def _rounded(members: Sequence[Member], shares: Sequence[float]) -> list[int]:
    """Rounds `shares`, each member's ideal number of slots, to whole numbers with the same total.

    The total of each rack and of each host also changes by less than one slot. So rounding gives no rack or host more slots
    than it may hold.
    """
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
    """Builds the *table* of one data centre: a preference list of N owners for each slot.

    A node is named by its index in `members`. Its *load* is the number of slots that it holds, and its *share* is the load
    that it should have by its weight. A node *fits* into a list if it is not in the list yet, and its rack and its host may
    hold another copy of that slot.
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
        """Balances the table, and returns the preference list of each slot.

        It evens out the nodes' loads, and how often each node comes early in a list.
        """
        self.even_out()
        self.order()
        return list(map(tuple, self.lists))

    def fits(self, nodes: Sequence[int], position: int, node: int) -> bool:
        """Returns whether `node` would fit into the preference list `nodes` at `position`, in place of any owner at that
        position.
        """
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
        """Returns those of a slot's `owners` that `node` may replace without putting too many copies on one host or rack.

        If the host of `node` has as many copies as allowed, only the owners on that host qualify. Else, if its rack has as
        many as allowed, only the owners in that rack qualify. Otherwise all owners qualify.
        """
        in_rack = [other for other in owners if self.racks[other] == self.racks[node]]
        in_host = [other for other in in_rack if self.hosts[other] == self.hosts[node]]
        if len(in_host) >= self.host_max:
            return in_host
        return in_rack if len(in_rack) >= self.rack_max else owners

    def place(self, nodes: list[int], position: int, node: int) -> None:
        nodes[position] = node
        self.loads[node] += 1

    def keep(self, previous: Sequence[tuple[NodeId, ...]]) -> None:
        """Starts the table from `previous`, the slots' earlier preference lists.

        An earlier owner keeps its position in a list if it is still a member and still fits. The positions that stay empty
        are recorded in `gaps`.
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
        """Fills the empty table by assigning its slots round robin to the given `sets` of owners.

        `most` has the greatest load of each node. A set gets no more slots once one of its nodes has reached that load. Slots
        that are left over go to other combinations of the nodes that still have room.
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
        """Fills these empty preference lists node by node, until each node's load has reached its entry in `most`.

        It fills the first position of all lists, then the second position of all lists, and so on. This is McNaughton's rule
        (1959), with which each node adds at most one distinct set of owners. A position stays empty if the node whose turn it
        is does not fit there.
        """
        places = ((nodes, position) for position in range(self.copies) for nodes in lists)
        for node in sorted(range(len(self.members)), key=lambda node: (self.racks[node], self.hosts[node], node)):
            for nodes, position in islice(places, most[node] - self.loads[node]):
                if self.fits(nodes, position, node):
                    self.place(nodes, position, node)

    def walk(self, most: Sequence[int]) -> None:
        """Fills each empty position in the preference lists with the first node clockwise on the hash ring that fits and has
        room.

        A node has room while its load is below its entry in `most`. If no node that fits has room, the least overloaded node
        that fits is taken. Adjacent slots that had the same owners start their search at the same point of the ring, so that
        they get the same new owners.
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
            """Returns all slots in the order in which `node` should take them over.

            The shorter the clockwise distance from a slot to a virtual node of `node` on the hash ring, the earlier the slot
            comes. Adjacent slots with the same owners stay together in the result. In a large cluster, all slots with the
            same set of owners stay together, so that a joining node adds few new sets of owners.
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
        """Reorders the owners within the preference lists, so that each node comes early in a list in proportion to its
        share.

        It first balances how often each node is among the first N - 1 owners, by swaps with position N. It then repeats this
        for the first N - 2 owners, and so on, down to the first owner.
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
    """Moves slots between nodes until each node's *load*, its number of slots, is within its bounds. It uses augmenting
    paths.

    A node's *share* is its ideal load. A *giver* is a node that hands a slot over, and a *receiver* is the node that gets it.
    In a *chain*, each node gives a slot to the next, so only the loads at the two ends change. A `bound` is a list with a
    load for each node.

    A *segment* is a range of adjacent slots with the same owners, which should move together. `segments` has the segment of
    each slot. `givers(node, slot)` names the owners of a slot that the node may replace. `near(node)` lists the slots in the
    order in which the node should get them, with the slots of a segment in a row.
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
        """Moves slots directly to `receiver`, until its load reaches `bound[receiver]` or no node can give it a slot.

        Only nodes whose load is above their own entry in `bound` give. Among these, the node furthest above its share gives
        first. One giver hands over a whole segment if it can, because equally loaded givers would otherwise alternate and
        split the segment.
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
        """Moves slots to `receiver` along the shortest chain whose first node has a load above its entry in `bound`.

        It uses that chain until the receiver has `goal` slots, or the chain has no more to give. Returns whether any slot
        moved.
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
        """Yields (giver, slot) once for each node that can give `node` a slot, except for the nodes in `reached`.

        The slot is the first in the order of `near(node)` that this giver can hand over.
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
        """Moves more slots along a chain of (giver, receiver) pairs, since thousands of slots may need the same chain.

        It stops when the first giver is down to its `bound`, the last receiver has `goal` slots, or a pair has no slot to
        move.
        """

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
