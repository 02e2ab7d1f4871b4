"""The racks of the members (T1): those that slots cannot do without, and members that stand in another one than recorded.

A member keeps the rack for which the table was planned, whatever `--rack` says at a later start. Another rack moves data, so an
operator has to ask for it.
"""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from ringwise.core.cluster.document import Document


class Rack(NamedTuple):
    dc: str
    name: str  # It is empty for the members without a rack, which the planner takes for one rack.


def critical_racks(document: Document) -> Counter[Rack]:
    """Returns the racks that hold several copies of a slot, so that the other racks have no majority, each with the number
    of such slots. Nothing is returned if no member has a rack.

    A majority within a data centre counts, too (R10), unless the rack is that whole data centre.
    """
    critical: Counter[Rack] = Counter()
    if not any(member.rack for member in document.members):
        return critical
    rack_of = {member.id: Rack(member.dc, member.rack) for member in document.members}
    racks_in = Counter(rack.dc for rack in set(rack_of.values()))
    for number, size in document.route_sizes.items():
        racks = [rack_of[owner] for owner in document.routes[number].lists[0]]
        for rack in dict.fromkeys(racks) if len(set(racks)) < len(racks) else ():
            held = racks.count(rack)
            owners = sum(each.dc == rack.dc for each in racks) if racks_in[rack.dc] > 1 else len(racks)
            if held > 1 and 2 * held >= owners:
                critical[rack] += size
    return critical
