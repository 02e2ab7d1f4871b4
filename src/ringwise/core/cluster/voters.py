"""Chooses the members that decide on the next topology document (T3).

The voters of one document decide alone on the next, so the next may have any other voters.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import accumulate

from ringwise.core.cluster.document import Member, NodeId
from ringwise.core.cluster.machines import machine_of

VOTERS_MAX = 7  # three may be down; more voters would only make every change slower


def choose_voters(members: Sequence[Member], voters: Sequence[NodeId]) -> list[NodeId]:
    """Returns the next voters, spread evenly over data centres, racks and machines. The present `voters` stay as far as that
    allows.

    Their number is odd, because one more would enlarge the majority without tolerating another failure. It is below seven if
    fewer tolerate more failed machines: five machines get five voters, however many members they run.
    """
    seats = {node: seat for seat, node in enumerate(voters)}
    candidates = sorted(members, key=lambda member: seats.get(member.id, len(seats)))
    chosen: list[Member] = []
    votes: Counter[tuple[str, ...]] = Counter()  # of each data centre, rack and machine
    while candidates and len(chosen) < VOTERS_MAX:
        datacenter = min(candidates, key=lambda each: votes[each.dc,]).dc
        local = (each for each in candidates if each.dc == datacenter)
        member = min(local, key=lambda each: (votes[each.dc, each.rack], votes[machine_of(each)]))
        votes.update([(member.dc,), (member.dc, member.rack), machine_of(member)])
        candidates.remove(member)
        chosen.append(member)
    count = max(range(1, len(chosen) + 1, 2), key=lambda count: (_failures_tolerated(chosen[:count]), count), default=0)
    return [member.id for member in chosen[:count]]


def _failures_tolerated(voters: Sequence[Member]) -> int:
    """Returns how many machines may fail, in the worst case, while a majority of these voters is still up."""
    largest_first = sorted(Counter(map(machine_of, voters)).values(), reverse=True)
    return sum(2 * lost < len(voters) for lost in accumulate(largest_first))
