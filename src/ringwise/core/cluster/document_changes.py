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
    """Returns the first topology document of a new cluster, which has the id `cluster` and the single member `member` (T3).

    The document has epoch 1. It allows no writes until `form` has been applied.
    """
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
    """Returns the next topology document, in which the node `member` is a member at its present address.

    Returns None if nothing changes. A node without a name gets one here. That name is unique, because Paxos decides on the
    document.

    A cluster is *forming* until its first write. A forming cluster admits the `waiting` nodes in the same document, because
    it has to assign all slots anew for each document.

    `check_datacenter` is called for an additional member that nothing else keeps out. It raises ChangeRefused if the node's
    data centre does not count yet, which the document alone cannot tell (applicants.py).

    A node may have the name of a member, but another id. It then claims to replace that member, whose data directory is lost.
    A forming cluster allows this if both have the same address, because the member's process cannot be running then.
    Different addresses mean that two nodes have the same name by mistake. Any other cluster allows the replacement only after
    `declare_lost`.

    Raises ChangeRefused if a replacement is not allowed, or the cluster is full. It also refuses a node that is invalid, is a
    former member, has the address of another member, or has changed its name or data centre.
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
    """Returns the next topology document with a newer *format*, the version number that says which features nodes may use
    (T6).

    Returns None if the document has the format of this release already. A format older than that of the previous release is
    raised only to the previous release's format, because that much is allowed even while members are down. A later call then
    raises it to the format of this release.
    """
    if document.format < FORMAT_BEFORE:
        return document.successor()
    if document.format >= FORMAT:
        return None
    # An older version may have put most voters on one machine. A change of the members chooses them anew at its end.
    voters = document.voters if document.settled else choose_voters(document.members, document.voters)
    return document.successor(format=FORMAT, voters=voters)


def form(document: Document) -> Document | None:
    """Returns the next topology document, which marks a new cluster as *formed*: ready to apply writes (T3).

    Returns None if the document allows writes already. The slots keep their owners. If the document's format version is too
    old for this release to write under, the format is raised, too (T6).
    """
    return None if document.takes_writes else document.successor(formed=True)


def flush(document: Document, number: int) -> Document:
    """Returns the next topology document, in which the bucket with this number is empty, as after FLUSHDB (T5).

    The document raises the bucket's *incarnation*, a counter that is part of the bucket's storage keys. So nodes no longer
    find the data that were stored under the earlier incarnation. Raises ChangeRefused if the bucket was dropped.
    """
    rules = document.rules(number)
    if rules is None:
        raise ChangeRefused("this bucket was dropped meanwhile")
    return with_rules(document, [next_incarnation(rules)])


def next_incarnation(rules: BucketRules) -> BucketRules:
    if rules.flushes + 1 >= INCARNATION_MAX:
        raise ChangeRefused(f"bucket {rules.number} was flushed {INCARNATION_MAX:,} times, the most there can be")
    return msgspec.structs.replace(rules, incarnation=rules.incarnation + 1)


def with_rules(document: Document, changed: Sequence[BucketRules]) -> Document:
    """Returns the next topology document, with the bucket rules in `changed`. They replace any rules with the same bucket
    number.
    """
    rules = {each.number: each for each in (*document.buckets, *changed)}
    return document.successor(buckets=[rules[number] for number in sorted(rules)])


def bootstrapped(document: Document, node: NodeId) -> Document | None:
    """Returns the next topology document, in which `node` is no longer *bootstrapping*, and so counts as an ordinary owner.

    A node is bootstrapping while it copies the data of a lost member that it has replaced. Returns None if `node` is not
    bootstrapping.
    """
    if node not in document.bootstrapping:
        return None
    return document.successor(bootstrapping=_without(document.bootstrapping, node))


def check_no_bootstrap(document: Document, lost: Collection[NodeId]) -> None:
    """Raises ChangeRefused if one of the `lost` members shares a slot with a node that has replaced a member and still lacks
    data.

    Replacing the lost member too would give the slot two owners without data. A majority of the slot's owners could then lack
    an acknowledged write (T4).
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
    """Returns the next topology document, in which the empty node `member` replaces the lost member `old`.

    The new member takes over the slots, the weight and the rack of `old`, and its vote on topology changes. The document
    marks these slots as changed in its epoch. So the slots' owners refuse requests from nodes that still have an older
    document (T5).

    Raises ChangeRefused while any slots move, or while another owner of these slots is still copying its data after a
    replacement.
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
    """Returns `members`, followed by those of the `waiting` nodes that can join the cluster without a conflict.

    A node is left out if it is invalid, is a former member, finds no room in the cluster, would be the first of its data
    centre, or shares its id, name or address with a member. Such a node gets its answer later, when `join` handles the node's
    own request.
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
    """Returns `member` unchanged if it has a name, and otherwise a copy with a name.

    The name is the first of these that exists:

    * the name of the document's member with the same id;
    * the name of the document's member with the same address;
    * the name of a member of the same data centre that was declared lost, preferably one with the same host and rack;
    * the first unused name of n1, n2, n3 …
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
    """Returns `member` with the weight and rack of `old`, whose place it takes. The slots were assigned for that weight and
    rack.
    """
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
    """Returns the next topology document of a cluster that holds data, with `members` as its members.

    `changes` sets further fields of the document. The document remembers the earlier members and weights, so that `abort` can
    return to them. The slots keep their owners until slot_moves.py plans their moves.
    """
    settled = document.settled or [(member.id, member.weight) for member in document.members]
    return document.successor(members=members, settled=settled, unplanned=True, **changes)


def with_planned_table(document: Document, members: list[Member]) -> Document:
    """Returns the next topology document, with these members and a new assignment of all slots to them.

    The *voters*, the members that decide on topology changes, are chosen anew too. No data are moved, so use it only for a
    cluster that has not taken writes yet.
    """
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
    """Returns the preference list that each slot should have if the cluster consists of `members`.

    The result also covers the additional slots that some buckets have to themselves. `present` has each slot's current
    owners, which stay as far as possible, so that few slots move. `present` is None if the cluster holds no data. `planner`
    computes the lists for one range of slots.
    """
    owners = planner(members, document.replicas, present and present[:SLOTS], SLOTS)
    copies = {own_range(rules.number): rules.n for rules in document.buckets}
    for own, first in enumerate(range(SLOTS, len(document.numbers), OWN_SLOTS)):
        some = document.owners()[first : first + OWN_SLOTS]
        owners += planner(members, copies.get(own, 1), present and some, OWN_SLOTS)  # 1: the bucket was dropped
    return owners


def make_table(members: Sequence[Member], owners: Sequence[PreferenceList], changed: Sequence[int]) -> Table:
    """Returns the encoded table of slot owners for a topology document in which no slot moves.

    For each slot, `owners` has its preference list, and `changed` has the epoch in which that list last changed.
    """
    number = {nodes: index for index, nodes in enumerate(dict.fromkeys(owners))}
    return make_table_of_routes(
        members, [Route((nodes,)) for nodes in number], list(map(number.__getitem__, owners)), changed
    )


def make_table_of_routes(
    members: Sequence[Member], routes: Sequence[Route], numbers: Sequence[int], changed: Sequence[int]
) -> Table:
    """Returns the encoded table of slot owners for a topology document in which slots may move.

    A *route* is a slot's current preference list, followed by the lists that planned moves will give the slot. For each slot,
    `numbers` has the index of its route in `routes`, and `changed` has the epoch in which its owners last changed. The table
    leaves out the routes that no slot uses.
    """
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
