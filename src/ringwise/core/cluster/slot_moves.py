"""How a slot gets from one owner to another, step by step: the changes of the topology document (T4).

    join, set_weight, remove ─▶ `unplanned` ─▶ plan_moves ─▶ start_copying ─▶ end_copying ─▶ end_moves ─▶ … ─▶ settled

Slot s has the owners A, B and C, and D takes the place of C:

    phase      writes go to      reads go to      C and D share a vote, which counts when
    PLANNED    A B C             A B C            C has the write
    COPYING    A B C and D       A B C            both have it
    SWITCHED   A B D and C       A B D            both have it
    ended      A B D             A B D            D has it

So a majority with C and a majority with D have every acknowledged write, whichever of two documents a reader follows. One owner
of a slot changes at a time. Node D proposes each step itself, and the document says how far it is. So a change goes on after the
crash of any node.

If N becomes smaller, C leaves, and nobody takes its place:

    phase      writes go to      reads go to      the next phase begins when
    PLANNED    A B C             A B C            a majority of A, B and C knows this document
    SWITCHED   A B, and C        A B              a majority knows this one, and A and B have all that C has
    ended      A B               A B

C has no vote when it has switched. A majority of three and one of two always have an owner in common, so each such step by
itself loses nothing. The conditions are for the steps that follow.

If a data centre is removed, several owners leave at once, and cannot hand anything over. So they stay in the lists until each
surviving owner has brought the others all that it has (T7). So does an owner that is removed while N changes.

The functions are pure, as those of document_changes.py. A member with weight 0 leaves: the next plan gives it no slots.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from functools import partial
from itertools import cycle
from typing import Any

from msgspec import structs

from ringwise.core.cluster.bucket_rules import Settings, copies_decided_by, with_settings
from ringwise.core.cluster.bucket_slots import own_range, slots_of_bucket
from ringwise.core.cluster.copies import copies_in, label_of, least_copies
from ringwise.core.cluster.document import (
    COPYING,
    LEFT,
    PLANNED,
    REMOVED,
    SWITCHED,
    BucketRules,
    Document,
    Former,
    Member,
    NodeId,
    PreferenceList,
    Route,
    Table,
    names_of,
)
from ringwise.core.cluster.document_changes import (
    FORMER_MAX,
    WEIGHT_MAX,
    ChangeRefused,
    change_members,
    check_no_bootstrap,
    make_table_of_routes,
)
from ringwise.core.cluster.machines import Machine, machine_of
from ringwise.core.cluster.ring import OWN_SLOTS, SLOTS
from ringwise.core.cluster.voters import choose_voters
from ringwise.core.errors import ASK_STATUS

# A node copies so many slots, which then switch together. Each step is a document, which costs all nodes some time.
SLOTS_AT_ONCE = 8192


def set_weight(document: Document, name: str, weight: float) -> Document | None:
    return set_weights(document, [_member(document, name)], weight)


def set_weights(document: Document, changed: Sequence[Member], weight: float) -> Document | None:
    """Gives these members a weight. With 0, they hand their data over and leave."""
    if all(member.weight == weight for member in changed):
        return None
    if not 0 <= weight <= WEIGHT_MAX:
        raise ChangeRefused(f"a weight is above 0 and at most {WEIGHT_MAX:g}")
    if not document.formed:
        advice = f"start {names_of(changed)} again, with another weight" if weight else "write any key first"
        raise ChangeRefused(f"the cluster holds no data yet: {advice}")
    members = [structs.replace(each, weight=weight) if each in changed else each for each in document.members]
    if not weight:
        _check_copies(document, members, document.buckets)
    return change_members(document, members)


def set_pace(document: Document, keys_per_s: int) -> Document | None:
    """Limits the keys per second that each node copies when slots move. With 0, each node's own settings apply."""
    if document.copy_keys_per_s == keys_per_s:
        return None
    return document.successor(copy_keys_per_s=keys_per_s)


def remove(document: Document, name: str, node: NodeId) -> Document | None:
    """Removes the member `name` for good. Raises ChangeRefused if its id is not `node`, the id that the operator saw, so that
    a new node with the same name is not removed by mistake.
    """
    if node in document.former_ids:
        return None
    member = _member(document, name)
    if member.id != node:
        raise ChangeRefused(f"another data directory has the name {name} now")
    return remove_all(document, [member], name)


def remove_all(document: Document, removed: Sequence[Member], name: str, how: int = REMOVED) -> Document:
    """Removes members, whose slots are then copied from the other owners. `name` stands for them in the text of a refusal."""
    if not document.formed:
        raise ChangeRefused(f"the cluster holds no data yet: start {name} on an empty directory with --join")
    if set(document.bootstrapping).difference(each.id for each in removed):
        raise ChangeRefused("a node is being filled in the place of a lost one: wait for it", again=True)
    following = _without_members(document, removed, how=how)
    _check_copies(document, following.members, document.buckets)
    if names := ", ".join(rules.label for rules in _buckets_without_copy(following)):
        raise ChangeRefused(
            f"{name} has the last copy of keys in bucket {names}: start it again; if it is lost for good, {ASK_STATUS}"
        )
    return following


def remove_datacenters(document: Document, names: Collection[str], drop: Collection[str] = ()) -> Document | None:
    """Removes all members of the named data centres (T7), and drops each bucket in which some key thereby loses all copies.

    The operator has to confirm the loss by naming exactly these buckets in `drop`.
    """
    removed = [member for member in document.members if member.dc in names and member.id not in document.former_ids]
    if not removed:
        return None
    if not document.formed:
        raise ChangeRefused("the cluster holds no data yet: start all nodes on empty directories")
    following = _without_members(document, removed)
    dropped = _buckets_without_copy(following)
    if any(not rules.number for rules in dropped):
        raise ChangeRefused(
            "some keys of bucket 0 have no copy in any other data centre: start one of their owners again"
        )
    labels = [rules.label for rules in dropped]
    if others := ", ".join(label for label in drop if label not in labels):
        raise ChangeRefused(f"{others} is no bucket that loses its last copy: leave out this --drop-bucket")
    if set(labels) != set(drop):
        options = " ".join(f"--drop-bucket {label}" for label in labels)
        raise ChangeRefused(
            f"bucket {', '.join(labels)} has keys without a copy in any other data centre; "
            f"to give up all keys of such buckets, add {options}"
        )
    buckets = [_within(following, each) for each in document.buckets if each not in dropped]
    return structs.replace(following, buckets=buckets)


def recover(document: Document, lost: Collection[NodeId]) -> Document | None:
    """Removes the `lost` members even if data are lost with them (T8). Other members that were about to leave stay."""
    removed = [member for member in document.members if member.id in lost and member.id not in document.former_ids]
    if not removed:
        return None
    if not document.formed:
        raise ChangeRefused("the cluster holds no data yet: start all nodes on empty directories")
    gone = document.former_ids.union(lost)
    before = dict(document.settled)
    members = [
        each if each.weight or each.id in gone else structs.replace(each, weight=before.get(each.id) or 1.0)
        for each in document.members
    ]
    following = _without_members(structs.replace(document, members=members), removed, shares=True)
    heirs = cycle(each.id for each in members if each.id not in gone)
    builder = _TableBuilder(following, following.epoch)
    # A slot without a copy begins empty, on one survivor. The plan gives it more owners.
    builder.change(lambda route: Route(((next(heirs),),)) if gone.issuperset(route.lists[0]) else route)
    buckets = [_within(following, each) for each in document.buckets]
    return structs.replace(following, table=builder.table(members), buckets=buckets)


def _within(document: Document, rules: BucketRules) -> BucketRules:
    """Returns a bucket's rules with an N that names only data centres with members. An R or W above that N becomes "all"."""
    if isinstance(rules.n, int):
        return rules
    left = {member.dc for member in document.members if member.weight}
    # Nothing is left of N if the bucket was about to move to these data centres.
    n = {name: count for name, count in rules.n.items() if name in left} or max(rules.n.values())
    r, w = ("all" if each.isdigit() and int(each) > least_copies(n) else each for each in (rules.r, rules.w))
    return structs.replace(rules, n=n, r=r, w=w)


def _without_members(
    document: Document, removed: Sequence[Member], *, shares: bool = False, how: int = REMOVED
) -> Document:
    """Returns the next document, in which the `removed` members are former members, and the moves of slots are cancelled.

    The remaining owners of their slots first have to send each other their records (T7) if `shares` is set, a whole data
    centre is removed, N is changing, or an earlier exchange is unfinished.
    """
    ids = {member.id for member in removed}
    members = [structs.replace(each, weight=0.0) if each.id in ids else each for each in document.members]
    if not any(each.weight for each in members):
        raise ChangeRefused("all other members are leaving: run 'ringwise abort' first")
    # A member that was leaving is not to come back.
    ended = (Former(each.id, each.name, document.epoch + 1, how if each.weight else REMOVED) for each in removed)
    former = [*document.former, *ended]
    builder = _TableBuilder(document)
    for member in removed:
        builder.cancel(member.id, is_removed=True)
        builder.touch(member.id)
    gone = {each.id for each in former}
    left = [each for each in members if each.id not in gone]
    survivors = set(document.survivors)
    ends_datacenter = not {each.dc for each in removed} <= {each.dc for each in left}
    # While N changes, the next plan may give their places to nobody. `abort` can turn a growing N into a falling one.
    if shares or document.waits_for_survivors or ends_datacenter or document.settled_copies:
        survivors.update(builder.owners_beside(ids))
    return change_members(
        document,
        members,
        former=former[-max(FORMER_MAX, len(members)) :],
        voters=choose_voters([each for each in members if each.weight], document.voters),
        lost=[each for each in document.lost if each not in ids],
        bootstrapping=[each for each in document.bootstrapping if each not in ids],
        survivors=[each.id for each in left if each.id in survivors],
        table=builder.table(members),
    )


def end_sharing(document: Document, node: NodeId) -> Document:
    """Records that a surviving owner has sent its records to the other owners of its slots (T4, T7)."""
    return document.successor(survivors=[each.id for each in document.waits_for_survivors if each.id != node])


def _buckets_without_copy(document: Document) -> list[BucketRules]:
    """Returns the buckets in which a removal has left some slot without a copy. Bucket 0 stands for all that share its slots."""
    empty = document.former_ids.union(document.lost, document.bootstrapping)
    orphans = {
        number
        for number, route in enumerate(document.routes)
        if empty.issuperset(route.lists[0]) and document.former_ids.intersection(route.lists[0])
    }
    return [
        rules
        for rules in document.buckets
        if copies_decided_by(rules.number) == rules.number
        and orphans.intersection(map(document.numbers.__getitem__, slots_of_bucket(rules.number)))
    ]


def declare_lost(document: Document, name: str, node: NodeId | None = None) -> Document | None:
    """Declares the data of one member lost, unless it has been replaced since the operator saw it with the id `node`."""
    old = next((member for member in document.members if member.name == name), None)
    if old is None:
        raise ChangeRefused(f"there is no member {name}")
    return declare_all_lost(document, [old]) if node in (None, old.id) else None


def declare_all_lost(document: Document, members: Sequence[Member]) -> Document | None:
    """Declares the data of members lost, so that empty nodes may replace them (T4). Moves are
    cancelled, and planned again later.
    """
    ids = [member.id for member in members]
    lost = list(dict.fromkeys([*document.lost, *ids]))
    if lost == document.lost and not document.table.routes:
        return None
    if not document.formed:
        raise ChangeRefused(
            f"the cluster holds no data yet: start {names_of(members)} on an empty directory with --join"
        )
    check_no_bootstrap(document, ids)
    if not document.table.routes:
        return document.successor(lost=lost)
    builder = _TableBuilder(document)
    for node in ids:
        builder.cancel(node)
    return document.successor(lost=lost, table=builder.table(document.members), unplanned=True)


def keep_place(document: Document, node: NodeId) -> Document:
    """Withdraws the declaration of a loss, because the member has come back with its data before it was replaced."""
    return document.successor(lost=[each for each in document.lost if each != node])


def abort(document: Document, down: Container[NodeId] = ()) -> Document:
    """Takes back an unfinished change of the members or of N, so slots move back, and joining nodes leave. A joining node
    that is `down` and serves no slot yet is removed at once.
    """
    if not document.settled:
        raise ChangeRefused("no change of the members is under way")
    weights = {node: weight for node, weight in document.settled if node not in document.former_ids}
    members = [structs.replace(member, weight=weights.get(member.id, 0.0)) for member in document.members]
    copies = dict(document.settled_copies)
    buckets = [
        with_settings(rules, Settings(n=copies.get(copies_decided_by(rules.number), rules.n)))
        for rules in document.buckets
    ]
    _check_copies(document, members, buckets)
    builder = _TableBuilder(document)
    builder.cancel()
    following = change_members(document, members, table=builder.table(members), buckets=buckets)
    removed = [each for each in members if each.id in down and each.id in document.empty_joiners]
    if removed:
        return _without_members(structs.replace(following, epoch=document.epoch), removed)
    return following


def is_to_plan(document: Document) -> bool:
    """Returns whether moves should be planned now: a change awaits its plan, no slot is moving, and no node is bootstrapping.
    A bootstrapping node would miss the slots that move.
    """
    return document.unplanned and not (document.table.routes or document.bootstrapping)


def plan_moves(document: Document, owners: Sequence[PreferenceList]) -> Document:
    """Plans the moves that lead each slot to its list in `owners`."""
    builder = _TableBuilder(document)
    builder.plan(owners)
    planned = builder.document(unplanned=False, survivors=[])
    return structs.replace(planned, planned_moves=planned.moves_left())


def new_owners(document: Document) -> set[NodeId]:
    """Returns the nodes that become an owner of some slot with its next move."""
    return {node for lists, _ in document.routes if len(lists) > 1 for node in lists[1] if node not in lists[0]}


def can_start(document: Document, node: NodeId) -> bool:
    """Returns whether some slots are planned to move to `node`, and no move to it is under way."""
    phases = {phase for lists, phase in document.routes if _arriving(lists) == node}
    return phases == {PLANNED}


def start_copying(document: Document, *nodes: NodeId) -> Document | None:
    """Lets each of `nodes` begin to copy its next batch of slots, unless its previous batch is unfinished."""
    builder = _TableBuilder(document)
    return builder.document() if builder.start(nodes) else None


def end_copying(document: Document, *nodes: NodeId) -> Document | None:
    """Lets `nodes` answer the reads of the slots that they have copied. The earlier owners still get the writes."""

    def copied(route: Route) -> Route:
        lists, phase = route
        if phase != COPYING or _arriving(lists) not in nodes:
            return route
        if set(lists[0]) - document.former_ids - set(lists[1]):
            return Route(lists, SWITCHED)
        return Route(lists[1:])  # nobody leaves, or nobody that could answer a read

    return _next_step(document, copied, *nodes)


def end_moves(document: Document, *nodes: NodeId) -> Document | None:
    """Completes the moves of the slots that `nodes` already serve, and lets them begin to copy their next batch."""
    return _next_step(document, partial(_ended, lambda lists: _arriving(lists) in nodes), *nodes)


def gives_up(document: Document, node: NodeId) -> bool:
    """Returns whether `node` is due to give up slots that no other node takes over, because N is being lowered."""
    return any(phase == PLANNED and _leaves_alone(node, lists) for lists, phase in document.routes)


def give_up(document: Document, node: NodeId) -> Document | None:
    """Ends the vote of `node` in the slots that it leaves because N is being lowered. The node still gets their writes."""

    def given_up(route: Route) -> Route:
        return Route(route.lists, SWITCHED) if _leaves_alone(node, route.lists) else route

    return _next_step(document, given_up)


def end_giving_up(document: Document, node: NodeId) -> Document | None:
    """Ends the writes to `node` in the slots that it leaves because N is being lowered. The other owners must already have
    all records that the node has in these slots.
    """
    return _next_step(document, partial(_ended, partial(_leaves_alone, node)))


def _ended(is_meant: Callable[[Sequence[PreferenceList]], bool], route: Route) -> Route:
    return Route(route.lists[1:]) if route.phase == SWITCHED and is_meant(route.lists) else route


def _next_step(document: Document, change: Callable[[Route], Route], *starts: NodeId) -> Document | None:
    builder = _TableBuilder(document)
    if not builder.change(change):
        return None
    builder.start(starts)
    return builder.document()


def depart(document: Document, node: NodeId) -> Document | None:
    """Removes a leaving node from the members. Returns None while the node still owns a slot, or any slot has yet to move."""
    builder = _TableBuilder(document)
    if builder.has_moves or document.unplanned or builder.owns(node):
        return None
    return builder.document(departed=node)


def steps(present: PreferenceList, planned: PreferenceList, host_of: Mapping[NodeId, Machine]) -> list[PreferenceList]:
    """Returns the lists through which a slot goes from `present` to `planned`, changing one owner at a time.

    A new owner preferably replaces one on its machine, or else in its rack. So the lists in between keep the copies apart, too.
    """
    leaving = [owner for owner in present if owner not in planned]
    lists: list[PreferenceList] = []
    owners = list(present)
    for arriving in [owner for owner in planned if owner not in present]:
        in_its_rack = [owner for owner in leaving if host_of[owner].rack == host_of[arriving].rack]
        on_its_host = [owner for owner in in_its_rack if host_of[owner] == host_of[arriving]]
        if not on_its_host and len(owners) < len(planned):
            owners.append(arriving)
        else:
            replaced = (on_its_host or in_its_rack or leaving)[0]
            leaving.remove(replaced)
            owners[owners.index(replaced)] = arriving
        lists.append(tuple(owners))
    for owner in leaving:  # N becomes smaller
        owners.remove(owner)
        lists.append(tuple(owners))
    assert set(owners) == set(planned), "the steps lead to the planned owners"
    return [*lists[:-1], planned]


class _TableBuilder:
    """A working copy of a document's table. Many slots share a route, so most changes look at only a few hundred routes."""

    def __init__(self, document: Document, epoch: int = 0) -> None:
        self._before = document
        self._epoch = epoch or document.epoch + 1
        self._routes = list(document.routes)
        self._numbers = list(document.numbers)  # by slot
        self._changed = document.changed()

    @property
    def _used(self) -> list[Route]:
        return [self._routes[number] for number in set(self._numbers)]

    @property
    def has_moves(self) -> bool:
        return any(len(lists) > 1 for lists, _ in self._used)

    def owns(self, node: NodeId) -> bool:
        return any(node in lists[0] for lists, _ in self._used)

    def owners_beside(self, nodes: set[NodeId]) -> set[NodeId]:
        """Returns all current and planned owners of the slots that any of these nodes owns now."""
        return {node for lists, _ in self._used if nodes.intersection(lists[0]) for owners in lists for node in owners}

    def change(self, change: Callable[[Route], Route]) -> bool:
        """Replaces each route by `change(route)`. Marks the slots that get other owners or another phase as changed in the
        next epoch, and returns whether there are any.
        """
        routes = list(map(change, self._routes))
        differ = [new.present != old.present for new, old in zip(routes, self._routes, strict=True)]
        self._routes = routes
        self._touch(differ)
        return any(differ[number] for number in set(self._numbers))

    def touch(self, node: NodeId) -> None:
        """Marks each slot that `node` owns as changed in the next epoch."""
        self._touch([node in lists[0] for lists, _ in self._routes])

    def _touch(self, touched: Sequence[bool]) -> None:
        pairs = zip(self._numbers, self._changed, strict=True)
        self._changed = [self._epoch if touched[number] else since for number, since in pairs]

    def plan(self, planned: Sequence[PreferenceList]) -> None:
        """Gives each slot a route from its current owners to its list in `planned`."""
        document = self._before
        members = {member.id: member for member in document.members}
        owners = document.owners()
        used = {own_range(rules.number) for rules in document.buckets}
        for own, first in enumerate(range(SLOTS, len(owners), OWN_SLOTS)):
            if own not in used:  # the bucket was dropped, so there are no data to move
                owners[first : first + OWN_SLOTS] = planned[first : first + OWN_SLOTS]
        pairs = list(zip(owners, planned, strict=True))
        number = {pair: index for index, pair in enumerate(dict.fromkeys(pairs))}
        self._numbers = [number[pair] for pair in pairs]
        self._routes = [Route((present,)) for present, _ in number]
        following = iter([_route(present, last, members, document.former_ids) for present, last in number])
        self.change(lambda _: next(following))

    def start(self, nodes: Collection[NodeId]) -> bool:
        """Begins to copy up to SLOTS_AT_ONCE slots to each of `nodes` that is not busy. Returns whether any move has started."""
        busy = {_arriving(lists) for lists, phase in self._used if phase != PLANNED}
        room = {node: SLOTS_AT_ONCE for node in nodes if node not in busy}
        copied: dict[int, tuple[NodeId, int]] = {}  # by the number of a route: its new owner, and its next number
        for number, (lists, _) in enumerate(self._routes[:]):
            if (node := _arriving(lists)) in room:
                copied[number] = node, len(self._routes)
                self._routes.append(Route(lists, COPYING))
        slots = [(slot, *copied[number]) for slot, number in enumerate(self._numbers) if number in copied]
        for slot, node, number in slots:
            if room[node]:
                room[node] -= 1
                self._numbers[slot] = number
                self._changed[slot] = self._epoch
        return bool(slots)

    def cancel(self, lost: NodeId | None = None, *, is_removed: bool = False) -> None:
        """Cancels the moves of all slots. `lost` is a member that is gone, if any.

        A SWITCHED move from one node to another goes on, unless its new owner is `lost`. It ends at once if its earlier owner is
        removed. An owner that was leaving without a successor gets its vote back, because it has received all writes meanwhile.
        """

        def cancelled(route: Route) -> Route:
            lists, phase = route
            if phase == SWITCHED and len(lists[1]) == len(lists[0]):
                earlier, following = lists[:2]
                if is_removed and lost in earlier and lost not in following:
                    return Route((following,))
                if lost in earlier or lost not in following:
                    return Route((earlier, following), phase)
            return Route(lists[:1])

        self.change(cancelled)

    def table(self, members: Sequence[Member]) -> Table:
        return make_table_of_routes(members, self._routes, self._numbers, self._changed)

    def document(self, departed: NodeId | None = None, **changes: Any) -> Document:
        """Returns the next document, with this table and with `changes` applied to its other fields.

        If no slot has to move any more, the removed members and the `departed` member are dropped from the document. The
        change of the members is then complete, unless another member is still leaving.
        """
        before = self._before
        members = before.members
        former = before.former
        voters = before.voters
        if not (self.has_moves or changes.get("unplanned", before.unplanned)):
            former = [
                *former,
                *(Former(each.id, each.name, self._epoch, LEFT) for each in members if each.id == departed),
            ]
            gone = {each.id for each in former}
            members = [member for member in members if member.id not in gone]
            voters = choose_voters([member for member in members if member.weight], voters)
            changes["lost"] = [node for node in before.lost if node not in gone]
            if all(member.weight for member in members):
                changes["settled"] = []
                changes["settled_copies"] = []
        former = former[-max(FORMER_MAX, len(members)) :]
        return before.successor(members=members, former=former, voters=voters, table=self.table(members), **changes)


def _route(
    present: PreferenceList, planned: PreferenceList, members: Mapping[NodeId, Member], former: Container[NodeId]
) -> Route:
    """Returns a slot's route from its `present` to its `planned` owners, which changes one data centre after another.

    Data centres that end up with fewer copies come last (T7). Their surplus owners are dropped at once if they are `former`.
    """
    surplus = Counter(members[owner].dc for owner in present)
    surplus.subtract(members[owner].dc for owner in planned)

    def within(owners: PreferenceList, datacenter: str) -> PreferenceList:
        return tuple(owner for owner in owners if members[owner].dc == datacenter)

    for datacenter, count in surplus.items():
        gone = [owner for owner in within(present, datacenter) if owner in former][: max(0, count)]
        present = tuple(owner for owner in present if owner not in gone)
    host_of = {owner: machine_of(members[owner]) for owner in present + planned}
    lists = [present]
    for datacenter in sorted(surplus, key=surplus.__getitem__):
        before = within(present, datacenter)
        after = within(planned, datacenter)
        if set(before) != set(after):
            others = tuple(owner for owner in lists[-1] if owner not in before)
            lists += [others + owners for owners in steps(before, after, host_of)]
    return Route((*lists[:-1], planned))


def _arriving(lists: Sequence[PreferenceList]) -> NodeId:
    """Returns the node that becomes an owner with the next move of a route, or b"" if there is none."""
    return next((node for node in lists[1] if node not in lists[0]), b"") if len(lists) > 1 else b""


def _leaves_alone(node: NodeId, lists: Sequence[PreferenceList]) -> bool:
    """Returns whether the next move of a route takes `node` out of the owners, without putting another in its place."""
    return len(lists) > 1 and len(lists[1]) < len(lists[0]) and node in lists[0] and node not in lists[1]


def _member(document: Document, name: str) -> Member:
    for member in document.members:
        if member.name == name and member.id not in document.former_ids:
            return member
    raise ChangeRefused(f"there is no member {name}")


def _check_copies(document: Document, members: Sequence[Member], buckets: Sequence[BucketRules]) -> None:
    """Raises ChangeRefused if a data centre would keep fewer `members` than it now has copies of a key. A data centre may
    lose all its members, though, if each bucket has copies elsewhere.
    """
    left = Counter(member.dc for member in members if member.weight)
    datacenter_of = {member.id: member.dc for member in document.members}
    present: Counter[str] = Counter()  # the most copies of a slot: there may be fewer members than N
    for owners in document.lists():
        present |= Counter(map(datacenter_of.__getitem__, owners))
    for rules in sorted(buckets, key=lambda each: -least_copies(each.n)):
        is_homeless = not any(copies_in(rules.n, datacenter) for datacenter in left)
        for datacenter in present:
            copies = min(copies_in(rules.n, datacenter), present[datacenter])
            if left[datacenter] < copies and (left[datacenter] or is_homeless):
                where = f" in {label_of(datacenter)}" if len(present) > 1 else ""
                raise ChangeRefused(
                    f"each key has {copies} copies{where}, and only {left[datacenter]} members would be left: add a node first"
                )
        if is_homeless:
            raise ChangeRefused(f"no member would be left in a data centre of bucket {rules.label}: add a node first")
