"""Gives a cluster that has grown the few sets of owners of one that was formed (T1, T4).

A member that joins takes slots from all others, so each join adds about one set for each member. A join cannot avoid that if it
is to move no more than its share. So the operator decides when the cluster *regroups*:

    the sets with the most slots ─▶ placement.py makes an even table of few sets from them ─▶ each slot gets the list of that
    table that has most of its owners ─▶ slot_moves.py

A regrouping also merges short runs of slots (runs.py) if the cluster has many more than a new one, even where it saves no sets.

The result is a document with ordinary moves, so members of the version before take part (T6). The goal is stored only in these
moves. Whatever cancels them (`abort`, `remove`, `replace`) ends the regrouping, and the next plan evens out what is there.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import combinations

from msgspec import structs

from ringwise.core.cluster.alignment import Alignment
from ringwise.core.cluster.copies import Copies, copies_in
from ringwise.core.cluster.document import Document, Member, PreferenceList
from ringwise.core.cluster.document_changes import ChangeRefused, plan_owners
from ringwise.core.cluster.placement import (
    SETS_FROM_MEMBERS,
    Owners,
    by_datacenter,
    can_align,
    can_have_sets,
    count_of_sets,
    owners_among,
    plan,
    plan_in_sets,
)
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.runs import coalesced, runs_of
from ringwise.core.cluster.slot_moves import plan_moves

LEFT_MAX = 0.75  # of the present sets or runs. A smaller gain is not worth a move
# Any cluster may keep so many runs. They cost clients little, and merging them would move much data.
RUNS_ALLOWED = 1024
RUNS_ALLOWED_IF_LARGE = 2048  # With many members, adjacent runs share fewer owners, so a merge moves more.
NUMBERS_MAX = 2**16  # the table numbers its lists and routes with 16 bits


def regroup(document: Document) -> Document:
    """Returns the next document, with the moves of a regrouping. It takes about a second, and refuses
    as `regrouped_owners` does.
    """
    planned = regrouped_owners(document)
    pairs = list(zip(document.owners(), planned, strict=True))
    aligned = {pair: _aligned(*pair) for pair in set(pairs)}
    reordered = plan_moves(document, [aligned[pair] for pair in pairs])
    settled = [(member.id, member.weight) for member in document.members]
    return plan_moves(structs.replace(reordered, epoch=document.epoch, settled=settled), planned)


def _aligned(present: PreferenceList, planned: PreferenceList) -> PreferenceList:
    """Reorders a slot's `present` owners: one that stays gets its planned place, and one that leaves gets that of a new owner."""
    # Reordering moves no data, and lets slots with the same owners and the same goal share a route. Every member works through
    # all routes of each document, and there would otherwise be several times as many.
    leaving = iter(sorted(set(present) - set(planned)))
    return tuple(owner if owner in present else next(leaving) for owner in planned)


def regrouped_owners(document: Document) -> Owners:
    """Returns each slot's preference list after a regrouping. Raises ChangeRefused if it is impossible now, or gains little."""
    if not document.formed:
        raise ChangeRefused("the cluster holds no data yet: start all its nodes together, with --expect")
    if document.settled or document.lost or document.bootstrapping:
        raise ChangeRefused("a change of the members is under way: wait for it", again=True)
    present = document.owners()
    planned = plan_owners(document, document.members, present, regrouped)
    if planned != present:
        _check_size(present, planned)
        return planned
    for local in by_datacenter(document.members).values():
        copies = copies_in(document.replicas, local[0].dc)
        if 1 < copies < len(local) and not (can_have_sets(local, copies) or can_align(local, copies)):
            raise ChangeRefused(f"few sets of owners need {copies} racks; or no racks, and 1 host or at least {copies}")
    raise ChangeRefused("the cluster has few sets of owners already")


def regrouped(
    members: Sequence[Member], replicas: Copies, present: Sequence[PreferenceList] | None, slots: int = SLOTS
) -> Owners:
    """Returns the preference lists of one range of slots after a regrouping. It takes the same arguments as `placement.plan`,
    but `present` must not be None.
    """
    assert present is not None and len(present) == slots
    before, after = list[Owners](), list[Owners]()
    for datacenter, local in by_datacenter(members).items():
        owners = owners_among(present, local)
        before.append(owners)
        copies = min(copies_in(replicas, datacenter), len(local))
        after.append(_regrouped_datacenter(local, copies, owners) if copies else owners)
    return list(present) if after == before else [sum(lists, ()) for lists in zip(*after, strict=True)]


def _regrouped_datacenter(members: Sequence[Member], copies: int, present: Owners) -> Owners:
    """Returns the regrouped preference lists of one data centre. Returns the `present` lists if a regrouping would save
    neither a quarter of the sets of owners nor a quarter of the runs.
    """
    least = RUNS_ALLOWED_IF_LARGE if len(members) >= SETS_FROM_MEMBERS else RUNS_ALLOWED
    allowed = max(least, len(runs_of(plan(members, copies, None, len(present)))))
    planned = plan_in_sets(members, copies, present)
    if planned and len(_sets(planned)) <= LEFT_MAX * len(_sets(present)):
        return _deal(planned, coalesced(present, allowed))
    runs = len(runs_of(present))
    if allowed > LEFT_MAX * runs:
        return present
    dealt = _deal(present, coalesced(present, allowed))
    return dealt if len(runs_of(dealt)) <= LEFT_MAX * runs else present


def count_sets(members: Sequence[Member], owners: Iterable[PreferenceList]) -> int:
    """Returns the number of distinct sets of owners in these preference lists, counted in each data centre and added up."""
    lists = list(set(owners))
    return sum(len(_sets(owners_among(lists, local)) - {frozenset()}) for local in by_datacenter(members).values())


def is_worth_regrouping(members: Sequence[Member], replicas: Copies, owners: Iterable[PreferenceList]) -> bool:
    """Estimates quickly whether a regrouping could halve the number of sets of owners in some data centre."""
    lists = list(set(owners))
    for datacenter, local in by_datacenter(members).items():
        most = _sets_after_regrouping(local, min(copies_in(replicas, datacenter), len(local)), lists)
        if most and count_sets(local, lists) > 2 * most:
            return True
    return False


def _sets_after_regrouping(members: Sequence[Member], copies: int, lists: Owners) -> int | None:
    """Estimates how many sets of owners a regrouping would leave in a data centre. Returns None if it cannot regroup."""
    if can_align(members, copies) and all(member.weight for member in members):
        alignment = Alignment(members)
        machines = alignment.machines
        if len(machines) == copies:
            return alignment.parts
        sets = len(_sets(alignment.of_machines(owners_among(lists, members))))
        if can_have_sets(machines, copies):
            sets = min(sets, count_of_sets(machines, copies) + len(machines))
        return sets * alignment.parts + len(members) // 2  # Rounding leaves some sets of a few slots.
    if len(members) >= SETS_FROM_MEMBERS and can_have_sets(members, copies):
        return count_of_sets(members, copies) + len(members)
    return None


def _check_size(present: Owners, planned: Owners) -> None:
    """Raises ChangeRefused if the moves from `present` to `planned` might need more lists and routes than a document can
    hold.
    """
    between = sum(max(0, len(set(new) - set(old)) - 1) for old, new in set(zip(present, planned, strict=True)))
    needed = len({*present, *planned}) + between + len(present)
    if needed > NUMBERS_MAX:
        raise ChangeRefused(f"the moves need up to {needed:,} lists of owners, and a topology holds {NUMBERS_MAX:,}")


def _sets(owners: Iterable[PreferenceList]) -> set[frozenset[bytes]]:
    return set(map(frozenset, set(owners)))


def _deal(planned: Owners, present: Owners) -> Owners:
    """Gives each slot one of the `planned` lists, so that many of its `present` owners stay.

    The slots that can keep all their owners choose first, then those that can keep all but one, and so on. Among these, slots
    with few suitable lists come first. Equal lists go to adjacent slots.
    """
    piles: defaultdict[PreferenceList, Owners] = defaultdict(list)  # by set
    waiting: defaultdict[PreferenceList, list[int]] = defaultdict(list)  # by set: its slots
    for slot, (new, old) in enumerate(zip(planned, present, strict=True)):
        piles[tuple(sorted(new))].append(new)
        waiting[tuple(sorted(old))].append(slot)
    for pile in piles.values():
        pile.sort()
    dealt = list(present)
    for kept in range(len(planned[0]), -1, -1):
        piles_with: defaultdict[PreferenceList, list[Owners]] = defaultdict(list)
        for nodes, pile in piles.items():
            for part in combinations(nodes, kept) if pile else ():
                piles_with[part].append(pile)
        choices = [
            ([pile for part in combinations(nodes, kept) for pile in piles_with.get(part, ())], slots)
            for nodes, slots in waiting.items()
            if slots
        ]
        for choice, slots in sorted(choices, key=lambda each: len(each[0])):
            while slots and (pile := max(choice, key=len, default=[])):
                while slots and pile:
                    dealt[slots.pop()] = pile.pop()
    return dealt
