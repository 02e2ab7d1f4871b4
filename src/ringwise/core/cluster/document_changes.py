"""Changes of the topology document. Each takes a document and returns the next one, or None if there is nothing to change.

The functions are pure, because Paxos applies a change again if another document was decided first. They raise ChangeRefused if
the change makes no sense on this document.

Invariants
- Before the cluster is `formed`, no owner applies a write, so a new member gets its slots at once (T3). Afterwards, slots move to
  it with their data (slot_moves.py).
- A node that took such a place is `bootstrapping`, and counts for nothing until it has the data (T4).
- No slot has two such owners.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any

import msgspec

from ringwise.core.cluster.bucket_slots import own_range
from ringwise.core.cluster.copies import Copies, label_of
from ringwise.core.cluster.document import (
    NODE_ID_BYTES,
    BucketRules,
    Document,
    Former,
    Library,
    Member,
    NodeId,
    PackedRoute,
    PreferenceList,
    Route,
    Table,
    indexes,
    pack_numbers,
)
from ringwise.core.cluster.formats import FORMAT, FORMAT_BEFORE
from ringwise.core.cluster.placement import plan
from ringwise.core.cluster.ring import OWN_SLOTS, SLOTS
from ringwise.core.cluster.voters import choose_voters
from ringwise.core.data.keys import FLUSHES_MASK
from ringwise.core.errors import ASK_STATUS

MEMBERS_MAX = 1024  # a document of 1,000 members has about 250 KB: frames and the state file are built for that
FORMER_MAX = 256  # the document remembers so many former members, in 20 KB
WEIGHT_MAX = 100.0  # 25,600 virtual nodes
NAME_CHARACTERS_MAX = 64
LIBRARIES_BYTES_MAX = 256 * 1024  # together. Every change of the topology carries them to all members
INCARNATION_MAX = FLUSHES_MASK  # enough for a flush a second for 34 years


class ChangeRefused(Exception):
    """The change makes no sense on this document, and was not applied."""

    def __init__(self, reason: str, *, again: bool = False) -> None:
        super().__init__(reason)
        self.reason = reason
        self.again = again  # the same change may be possible soon


def first_document(cluster: bytes, member: Member, buckets: Sequence[BucketRules] = (BucketRules(),)) -> Document:
    """Returns the document with epoch 1 of a new cluster (T3). It allows no writes until `form` has been applied."""
    buckets = sorted(buckets, key=lambda rules: rules.number)
    empty = Document(FORMAT, cluster, 0, False, [], [], buckets, Table([b""], bytes(2 * SLOTS), [(SLOTS, 0)]))
    member = _with_name(empty, member)
    _check(member)
    return with_planned_table(empty, [member])


def join(
    document: Document,
    member: Member,
    waiting: Sequence[Member] = (),
    check_datacenter: Callable[[], None] = lambda: None,
) -> Document | None:
    """Makes a node a member at its present address, and gives it a name if it has none.

    A cluster that is not formed admits the `waiting` nodes, too, because it assigns all slots anew for each document.
    `check_datacenter` raises ChangeRefused if an additional member's data centre does not count yet (applicants.py).

    A node with the name of a member but another id claims to replace that member. That needs `declare_lost` first. Before the
    cluster is formed, the same address is enough, because the member's process cannot be running then.
    """
    member = _with_name(document, member)
    _check(member)
    for former in document.former:
        if former.id == member.id:
            raise ChangeRefused(f"{former.story}; start it on an empty directory")
    present = document.member(member.id)
    if present == member:
        return None
    if present is not None and present.name != member.name:
        raise ChangeRefused(f"this data directory is member {present.name}; it cannot come back as {member.name}")
    members = list(document.members)
    for other in members:
        # A member may take the address of another one, which then has moved, too, and will say so.
        if present is None and other.name != member.name and other.address == member.address:
            raise ChangeRefused(
                f"{member.host}:{member.peer_port} is the address of member {other.name}; "
                f"if the directory of {other.name} is lost, start this one with --name {other.name}"
            )
    old = present or next((other for other in members if other.name == member.name), None)
    if old is not None and any(former.id == old.id for former in document.former):
        raise ChangeRefused(f"{old.name} was removed, and its slots still move: wait for them", again=True)
    if old is None:
        _check_room(members, member)
        _check_spelling(document, member.dc)
        check_datacenter()
        members.append(member)
        if document.formed:
            return change_members(document, members)
        return with_planned_table(document, _with_newcomers(document, members, waiting))
    if old.dc != member.dc:
        raise ChangeRefused(
            f"{old.name} is in data centre {label_of(old.dc)}: start it with --datacenter {label_of(old.dc)}"
        )
    if old.id in document.lost and old is not present:
        return _replace(document, old, member)
    if old is not present and (document.formed or old.address != member.address):
        remedy = f"; if that is lost for good, {ASK_STATUS}" if document.formed else ""
        raise ChangeRefused(
            f"the name {member.name} belongs to another data directory, at {old.host}:{old.peer_port}{remedy}",
            again=document.formed,
        )
    if not document.formed:
        members[members.index(old)] = member
        return with_planned_table(document, members)
    moved = _with_labels(member, old)
    members[members.index(old)] = moved
    return None if moved == old else document.successor(members=members)


def raise_format(document: Document) -> Document | None:
    """Raises the format by one step (T6): first to that of the previous release, which is allowed even while members are down,
    and then to that of this release.
    """
    if document.format < FORMAT_BEFORE:
        return document.successor()
    if document.format >= FORMAT:
        return None
    # An older version may have put most voters on one machine. A change of the members chooses them anew at its end.
    voters = document.voters if document.settled else choose_voters(document.members, document.voters)
    return document.successor(format=FORMAT, voters=voters)


def form(document: Document) -> Document | None:
    """Marks the cluster as formed (T3), and raises a format that is too old for writes (T6)."""
    return None if document.takes_writes else document.successor(formed=True)


def flush(document: Document, number: int) -> Document:
    """Empties a bucket by giving it its next incarnation (T5)."""
    rules = document.rules(number)
    if rules is None:
        raise ChangeRefused("this bucket was dropped meanwhile")
    return with_rules(document, [next_incarnation(rules)])


def next_incarnation(rules: BucketRules) -> BucketRules:
    if rules.flushes + 1 >= INCARNATION_MAX:
        raise ChangeRefused(f"bucket {rules.number} was flushed {INCARNATION_MAX:,} times, the most there can be")
    return msgspec.structs.replace(rules, incarnation=rules.incarnation + 1)


def with_rules(document: Document, changed: Sequence[BucketRules]) -> Document:
    """Returns the next document, in which the `changed` rules are added, or replace those of the same bucket."""
    rules = {each.number: each for each in (*document.buckets, *changed)}
    return document.successor(buckets=[rules[number] for number in sorted(rules)])


def bootstrapped(document: Document, node: NodeId) -> Document | None:
    """Makes a node that has copied the data of a lost member an ordinary owner."""
    if node not in document.bootstrapping:
        return None
    return document.successor(bootstrapping=_without(document.bootstrapping, node))


def check_no_bootstrap(document: Document, lost: Collection[NodeId]) -> None:
    """Raises ChangeRefused if a `lost` member shares a slot with a node that is bootstrapping. With two owners without data, a
    majority could lack an acknowledged write (T4).
    """
    filling = set(document.bootstrapping).difference(lost)
    if filling:
        lists = (set(owners) for number in document.used_numbers for owners in document.routes[number].lists)
        filling &= {node for owners in lists if owners.intersection(lost) for node in owners}
    for member in document.members:
        if member.id in filling:
            raise ChangeRefused(
                f"{member.name} is being filled, and of the owners of a slot, one is replaced at a time: wait for it",
                again=True,
            )


def _replace(document: Document, old: Member, member: Member) -> Document:
    """Gives an empty node the slots, weight, rack and vote of the lost member `old`. The slots count as changed, so their owners
    refuse requests from nodes with an older document (T5).
    """
    check_no_bootstrap(document, [old.id])
    if document.table.routes:
        raise ChangeRefused("slots are moving to other members: wait for them", again=True)
    epoch = document.epoch + 1
    index = document.members.index(old)
    members = list(document.members)
    members[index] = _with_labels(member, old)  # The table refers to members by index, so its lists stay as they are.
    lists = [indexes(raw) for raw in document.table.lists]
    pairs = zip(document.numbers, document.changed(), strict=True)
    changed = [epoch if index in lists[number] else since for number, since in pairs]
    bootstrapping = _without(document.bootstrapping, old.id)
    if any(index in owners and len(owners) > 1 for owners in lists):  # otherwise no other node has its data
        bootstrapping.append(member.id)
    return document.successor(
        members=members,
        voters=[member.id if node == old.id else node for node in document.voters],
        table=msgspec.structs.replace(document.table, changed=_runs(changed)),
        lost=_without(document.lost, old.id),
        bootstrapping=bootstrapping,
        settled=[(member.id if node == old.id else node, weight) for node, weight in document.settled],
        former=[*document.former, Former(old.id, old.name, epoch)][-FORMER_MAX:],
    )


def _with_newcomers(document: Document, members: list[Member], waiting: Sequence[Member]) -> list[Member]:
    """Returns `members` plus each `waiting` node that can join at once: its id, name and address are unused, its data centre
    has a member, and there is room.
    """
    for each in waiting:
        new = _with_name(msgspec.structs.replace(document, members=members), each)
        collides = any(old.id == new.id or old.name == new.name or old.address == new.address for old in members)
        if not collides and new.id not in document.former_ids and any(old.dc == new.dc for old in members):
            with suppress(ChangeRefused):
                _check(new)
                _check_room(members, new)
                members = [*members, new]
    return members


def _check_room(members: Sequence[Member], newcomer: Member) -> None:
    if len(members) == MEMBERS_MAX:
        raise ChangeRefused(f"the cluster has {MEMBERS_MAX} members, the most there can be")
    if not newcomer.dc and all(other.dc for other in members):  # it would get a copy of all data
        names = " or ".join(sorted({other.dc for other in members}))
        raise ChangeRefused(f"all members name their data centre: start this node with --datacenter {names}")


def _check_spelling(document: Document, datacenter: str) -> None:
    """Raises ChangeRefused if `datacenter` is a new name that differs from that of a present data centre only in case (T7)."""
    label = label_of(datacenter)
    alike = sorted(name for name in map(label_of, document.present_datacenters) if name.casefold() == label.casefold())
    if alike and label not in alike:
        raise ChangeRefused(
            f"data centre {label} differs from {alike[0]} only in case: start this node with --datacenter {alike[0]}"
        )


def _with_name(document: Document, member: Member) -> Member:
    """Returns `member` with a name, if it has none yet. The name is that of the member with the same id or address, or else
    of a lost member in its data centre, or else the first unused one of n1, n2, n3 …
    """
    if member.name:
        return member
    members = document.members
    lost = [other for other in members if other.id in document.lost and other.dc == member.dc]
    places = [
        *(other for other in members if other.id == member.id),
        *(other for other in members if other.address == member.address),
        *sorted(lost, key=lambda other: (other.host != member.host, other.rack != member.rack)),
    ]
    names = {other.name for other in members}
    free = (f"n{number}" for number in range(1, len(members) + 2) if f"n{number}" not in names)
    return msgspec.structs.replace(member, name=places[0].name if places else next(free))


def _with_labels(member: Member, old: Member) -> Member:
    """Returns `member` with the weight and rack of `old`, for which the slots were assigned."""
    return msgspec.structs.replace(member, weight=old.weight, rack=old.rack)


def _without(nodes: Sequence[NodeId], removed: NodeId) -> list[NodeId]:
    return [node for node in nodes if node != removed]


def _check(member: Member) -> None:
    if not 0 < len(member.name) <= NAME_CHARACTERS_MAX:
        raise ChangeRefused(f"a name has 1 to {NAME_CHARACTERS_MAX} characters")
    if len(member.id) != NODE_ID_BYTES:
        raise ChangeRefused(f"a node id has {NODE_ID_BYTES} bytes")
    if not 0 < member.weight <= WEIGHT_MAX:
        raise ChangeRefused(f"a weight is above 0 and at most {WEIGHT_MAX:g}")


def change_members(document: Document, members: list[Member], **changes: Any) -> Document:
    """Changes the members of a cluster that holds data, and remembers the earlier ones for `abort`. No slot moves yet."""
    settled = document.settled or [(member.id, member.weight) for member in document.members]
    return document.successor(members=members, settled=settled, unplanned=True, **changes)


def with_planned_table(document: Document, members: list[Member]) -> Document:
    """Assigns all slots and votes to these members anew. No data move, so it is only for a cluster without writes."""
    owners = plan_owners(document, members, None)
    pairs = zip(owners, document.owners(), document.changed(), strict=True)
    changed = [since if new == old else document.epoch + 1 for new, old, since in pairs]
    voters = choose_voters(members, document.voters)
    return document.successor(members=members, voters=voters, table=make_table(members, owners, changed))


def plan_owners(
    document: Document,
    members: Sequence[Member],
    present: Sequence[PreferenceList] | None,
    planner: Callable[[Sequence[Member], Copies, Sequence[PreferenceList] | None, int], list[PreferenceList]] = plan,
) -> list[PreferenceList]:
    """Returns the preference list that each slot should have, including the slots that buckets have to themselves.

    The `present` owners stay as far as possible. They are None if the cluster holds no data.
    """
    owners = planner(members, document.replicas, present and present[:SLOTS], SLOTS)
    copies = {own_range(rules.number): rules.n for rules in document.buckets}
    for own, first in enumerate(range(SLOTS, len(document.numbers), OWN_SLOTS)):
        some = document.owners()[first : first + OWN_SLOTS]
        owners += planner(members, copies.get(own, 1), present and some, OWN_SLOTS)  # 1: the bucket was dropped
    return owners


def make_table(members: Sequence[Member], owners: Sequence[PreferenceList], changed: Sequence[int]) -> Table:
    """Returns a table in which no slot moves, from each slot's owners and the epoch of their last change."""
    number = {nodes: index for index, nodes in enumerate(dict.fromkeys(owners))}
    return make_table_of_routes(
        members, [Route((nodes,)) for nodes in number], list(map(number.__getitem__, owners)), changed
    )


def make_table_of_routes(
    members: Sequence[Member], routes: Sequence[Route], numbers: Sequence[int], changed: Sequence[int]
) -> Table:
    """Returns a table from each slot's index into `routes` and the epoch of its last change. Unused routes are left out."""
    assert len(numbers) == len(changed), "each slot has the epoch of its last change"
    used = list(dict.fromkeys(routes[number] for number in sorted(set(numbers))))
    lists = list(dict.fromkeys(nodes for route in used for nodes in route.lists))
    index_of = {nodes: index for index, nodes in enumerate(lists)}
    moving = [route for route in used if len(route.lists) > 1]
    number_of = {route: number for number, route in enumerate([*(Route((nodes,)) for nodes in lists), *moving])}
    renumbered = [number_of.get(route, 0) for route in routes]
    member_index = {member.id: index for index, member in enumerate(members)}
    return Table(
        [pack_numbers([member_index[node] for node in nodes]) for nodes in lists],
        pack_numbers(list(map(renumbered.__getitem__, numbers))),
        _runs(changed),
        [PackedRoute([index_of[nodes] for nodes in route.lists], route.phase) for route in moving],
    )


def _runs(changed: Sequence[int]) -> list[tuple[int, int]]:
    return [(len(list(run)), epoch) for epoch, run in groupby(changed)]


def check_libraries(libraries: Sequence[Library]) -> None:
    if sum(len(each.code) + len(repr(each.functions)) for each in libraries) > LIBRARIES_BYTES_MAX:
        raise ChangeRefused(f"all libraries together have at most {LIBRARIES_BYTES_MAX} bytes")
