"""The racks of the members (T1): those that slots cannot do without, and members that stand in another one than recorded.

A member keeps the rack for which the table was planned, whatever `--rack` says at a later start. Another rack moves data, so an
operator has to ask for it.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

from msgspec import structs

from ringwise.core.cluster.document import Document, Member
from ringwise.core.cluster.document_changes import ChangeRefused, change_members, with_planned_table
from ringwise.core.cluster.machines import machine_of
from ringwise.core.config import NodeConfig
from ringwise.core.status_conditions import Conditions


class Rack(NamedTuple):
    dc: str
    name: str  # It is empty for the members without a rack, which the planner takes for one rack.


def critical_racks(document: Document) -> Counter[Rack]:
    """Returns the racks that slots cannot do without, each with the number of such slots.

    A slot needs a rack that holds at least two of its copies, and at least half of them. If the rack's data centre has other
    racks, only the copies in that data centre count (R10).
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


def set_rack(document: Document, rack: str, names: Collection[str]) -> Document | None:
    """Puts the named members into `rack`, and has the slots reassigned (T4). Returns None if they are there already."""
    present = {member.name for member in document.members if member.id not in document.former_ids}
    if unknown := ", ".join(name for name in names if name not in present):
        raise ChangeRefused(f"there is no member {unknown}")
    members = [structs.replace(each, rack=rack) if each.name in names else each for each in document.members]
    if members == document.members:
        return None
    return change_members(document, members) if document.formed else with_planned_table(document, members)


def report_own_rack(document: Document | None, started: Member, config: NodeConfig, conditions: Conditions) -> None:
    """Warns the operator, by a status condition, if this node was `started` with another `--rack` than the topology has for
    it, or with an empty `--rack`. Clears each warning that no longer applies.
    """
    if document is None or (recorded := document.member(started.id)) is None:
        return
    # The processes of a machine change together, or the planner would take them for two machines.
    beside = [each for each in document.members if machine_of(each) == machine_of(recorded)]
    own = beside if config.shares_ports else [recorded]
    names = " ".join(each.name for each in own if each.id not in document.former_ids)
    if document.formed and started.rack not in ("", recorded.rack):  # Until then, its join records the new rack.
        planned = f"rack {recorded.rack}" if recorded.rack else "no rack"
        conditions.set(
            "rack_differs",
            f"this node was started in rack {started.rack}, but its slots are planned for {planned}",
            f"run 'ringwise rack {shlex.quote(started.rack)} {names}', or correct its --rack",
        )
    else:
        conditions.clear("rack_differs")
    if config.expects_rack and not (started.rack or recorded.rack):
        conditions.set(
            "rack_empty",
            "--rack is empty, as when a pod lacks the label of its zone, so all copies of a key may be in one rack",
            f"run 'ringwise rack RACK {names}' with its real rack, or start it without --rack",
        )
    else:
        conditions.clear("rack_empty")
