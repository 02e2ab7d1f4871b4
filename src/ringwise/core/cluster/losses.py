"""What is lost with some members, by the table of owners (T8)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence, Set
from typing import NamedTuple

from ringwise.core.cluster.bucket_rules import copies_decided_by
from ringwise.core.cluster.bucket_slots import slots_of_bucket
from ringwise.core.cluster.document import SWITCHED, Document, NodeId, PreferenceList


class Loss(NamedTuple):
    """Counts the slots of one bucket whose data are lost, or may be incomplete, when some members are lost."""

    bucket: str  # "0" stands for all buckets that have no N of their own
    slots: int
    without_copy: int  # no other owner has their data
    without_majority: int  # others have, but the lost owners could acknowledge a write at `quorum` by themselves


def losses(document: Document, lost: Collection[NodeId]) -> list[Loss]:
    """Counts the slots that would have no copy, or no majority, without the `lost` members: first the shared slots, then those of
    each bucket with its own. Removed and bootstrapping members count as lost, too.
    """
    empty = document.former_ids.union(lost, document.bootstrapping)
    datacenter_of = {member.id: member.dc for member in document.members}

    def has_majority(owners: PreferenceList) -> bool:
        """Returns whether, in any data centre, a majority of these owners of a slot is lost or has no data (R10)."""
        everybody = Counter(datacenter_of[owner] for owner in owners)
        gone = Counter(datacenter_of[owner] for owner in owners if owner in empty)
        return any(2 * count > everybody[datacenter] for datacenter, count in gone.items())

    result = []
    for rules in document.buckets:
        if copies_decided_by(rules.number) != rules.number:
            continue
        sizes = Counter(map(document.numbers.__getitem__, slots_of_bucket(rules.number)))
        without_copy = without_majority = 0
        for number, size in sizes.items():
            lists, phase = document.routes[number]
            whole = lists[: 2 if phase == SWITCHED else 1]
            if all(map(empty.issuperset, whole)):
                without_copy += size
            elif all(map(has_majority, whole)):
                without_majority += size
        result.append(Loss(rules.label, sizes.total(), without_copy, without_majority))
    return result


def has_only_copy(document: Document, members: Collection[NodeId]) -> bool:
    return any(loss.without_copy for loss in losses(document, members))


def needs_recovery(document: Document, lost: Collection[NodeId]) -> bool:
    """Returns whether so many members are `lost` that empty nodes cannot replace them one by one: no majority of the voters is
    left, or some slot has too few owners to copy it from.
    """
    gone = set(lost)
    if len(set(document.voters) - gone) < document.majority():
        return True
    gone.update(document.bootstrapping)  # These vote, but cannot give data to others.
    datacenter_of = {member.id: member.dc for member in document.members}

    # An empty node copies from all other owners, or from a majority.
    return any(_is_stuck(document.routes[number].lists[0], gone, datacenter_of) for number in document.used_numbers)


def can_replace(document: Document, lost: Collection[NodeId]) -> bool:
    """Returns whether empty nodes could replace the `lost` members.

    A replacement waits until no slot moves, and a move is stuck in its last phase if too many of the earlier owners are gone.
    """
    silent = document.former_ids.union(lost)
    datacenter_of = {member.id: member.dc for member in document.members}
    for number in document.used_numbers:
        lists, phase = document.routes[number]
        waits_for_lost_owner = phase == SWITCHED and any(owner in lost for owner in lists[0])
        if waits_for_lost_owner and _is_stuck(lists[0], silent, datacenter_of):
            return False
    return not needs_recovery(document, lost)


def _is_stuck(owners: Sequence[NodeId], gone: Set[NodeId], datacenter_of: Mapping[NodeId, str]) -> bool:
    """Returns whether a slot has too few owners left to finish a move: at least two are `gone`, and the others are no
    majority of all its owners, or of its owners in some data centre.
    """
    if len(gone & {*owners}) < 2:
        return False
    datacenters = {datacenter_of[owner] for owner in owners}
    parts = [[owner for owner in owners if datacenter_of[owner] == name] for name in datacenters]
    counts = ((len(gone & {*part}), len(part)) for part in (owners, *parts))
    return any(count > 1 and 2 * count >= total for count, total in counts)
