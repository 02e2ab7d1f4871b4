"""Describes a change of the members for people: what it would move, and how far it is (T4).

These functions only read documents. Operators see their results, and the moves themselves are in slot_moves.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ringwise.core.cluster.document import Document, Member, NodeId
from ringwise.core.cluster.document_changes import ChangeRefused, join, plan_owners
from ringwise.core.cluster.loss_chance import loss_chance
from ringwise.core.cluster.machines import machine_of
from ringwise.core.cluster.placement import Owners, by_datacenter, fair_shares
from ringwise.core.cluster.regrouping import count_sets, regrouped_owners
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.slot_moves import set_weight


class RequestedChange(NamedTuple):
    """The change that is under way, by names of members."""

    joining: list[str]
    leaving: list[str]
    removed: list[str]  # they were down, and will not come back
    weights: dict[str, tuple[float, float]]  # before and after


class Preview(NamedTuple):
    """A description of what a proposed change of the members would move."""

    moves: Counter[tuple[str, str]]  # slots by (earlier owner, new owner); the first is "" for an additional copy
    members: list[Member]  # after the change
    slots: Counter[str]  # by name of a member, after the change
    worst_load: tuple[float, float]  # before and after: the load of the fullest node, divided by its fair share
    sets: tuple[int, int]  # of owners, before and after
    loss_chance: tuple[float, float]  # before and after: that three failed nodes have all copies of a slot


def requested_change(document: Document) -> RequestedChange:
    """Returns the change of the members that is under way. It is empty if there is none, or if it was aborted."""
    change = RequestedChange([], [], [], {})
    before = dict(document.settled)
    for member in document.members if before else ():
        if member.id in document.former_ids:
            change.removed.append(member.name)
        elif not member.weight:
            change.leaving.append(member.name)
        elif member.id not in before:
            change.joining.append(member.name)
        elif member.weight != before[member.id]:
            change.weights[member.name] = before[member.id], member.weight
    return change


def count_slots(document: Document) -> tuple[Counter[NodeId], Counter[NodeId]]:
    """Returns how many slots each member owns now, and how many after all planned moves."""
    now = Counter[NodeId]()
    planned = Counter[NodeId]()
    for number, count in document.route_sizes.items():
        lists, _ = document.routes[number]
        now.update(dict.fromkeys(lists[0], count))
        planned.update(dict.fromkeys(lists[-1], count))
    return now, planned


def preview(document: Document, added: int, leaving: Iterable[str], weights: Iterable[tuple[str, float]]) -> Preview:
    """Returns what would move if `added` members joined, those named in `leaving` left, and the `weights` were set.

    It takes about a second. Raises ChangeRefused if the cluster holds no data yet, or would refuse the change.
    """
    if not document.formed:
        raise ChangeRefused("the cluster holds no data yet, so no slot would have to move")
    changed = document
    for number in range(added):
        changed = join(changed, _new_member(changed, number)) or changed
    for name, weight in weights:
        changed = set_weight(changed, name, weight) or changed
    for name in leaving:
        changed = set_weight(changed, name, 0.0) or changed
    members = [member for member in changed.members if member.weight]
    return _compare(document, changed, plan_owners(document, members, document.owners()))


def preview_regrouping(document: Document) -> Preview:
    """Returns what `ringwise regroup` would move. Raises ChangeRefused if that command would be refused."""
    return _compare(document, document, regrouped_owners(document))


def _compare(document: Document, changed: Document, after: Owners) -> Preview:
    """Returns the preview of a change, by comparing the present owners with the owners `after` it. `changed` is the document
    with the new members.
    """
    present, members = ([member for member in each.members if member.weight] for each in (document, changed))
    before = document.owners()
    names = {member.id: member.name for member in changed.members}
    machines = {member.id: machine_of(member) for member in (*document.members, *changed.members)}
    moves: Counter[tuple[str, str]] = Counter()
    slots: Counter[str] = Counter()
    for (earlier, later), count in Counter(zip(before, after, strict=True)).items():
        # As in the moves themselves, a copy stays on its machine if all machines keep theirs.
        givers = [names[owner] for owner in sorted(earlier, key=machines.__getitem__) if owner not in later]
        receivers = [names[owner] for owner in sorted(later, key=machines.__getitem__) if owner not in earlier]
        for giver, receiver in zip([""] * (len(receivers) - len(givers)) + givers, receivers, strict=False):
            moves[giver, receiver] += count
        for owner in later:
            slots[names[owner]] += count
    return Preview(
        moves,
        members,
        slots,
        (_worst_load(present, before), _worst_load(members, after)),
        (count_sets(document.members, before[:SLOTS]), count_sets(members, after[:SLOTS])),
        (loss_chance(before[:SLOTS], len(document.members)), loss_chance(after[:SLOTS], len(members))),
    )


def _new_member(document: Document, number: int) -> Member:
    """Makes up a member for the preview of a join, in the smallest rack. It has its own host, unless all members share one."""
    members = document.members
    racks = Counter((member.dc, member.rack) for member in members)
    dc, rack = min(racks, key=lambda each: (racks[each], each))
    host = members[0].host if len({member.host for member in members}) == 1 else f"new-{number}"
    node = b"new" + number.to_bytes(3, "big")
    return Member("", node, host, -1 - number, 0, 0, rack=rack, dc=dc)  # no member has such a port


def _worst_load(members: Sequence[Member], owners: Owners) -> float:
    owners = owners[:SLOTS]
    loads = Counter(owner for each in owners for owner in each)
    ratios: list[float] = []
    for local in by_datacenter(members).values():
        ids = {member.id for member in local}
        shares = fair_shares(local, max(len(ids.intersection(each)) for each in set(owners)))
        ratios += [loads[member.id] / share for member, share in zip(local, shares, strict=True) if share]
    return max(ratios, default=1.0)
