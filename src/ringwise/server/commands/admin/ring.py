"""RW.RING [SLOT n]: how evenly slots are spread over the members, or the preference list of one slot (T1, T2)."""

from __future__ import annotations

from collections import Counter
from itertools import islice
from typing import Annotated

from ringwise.core.cluster.loss_chance import loss_chance
from ringwise.core.cluster.placement import by_datacenter
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.server.execute.arguments import slot_in
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import ONCE, Options
from ringwise.server.execute.planned import planned
from ringwise.server.node_interface import document_of
from ringwise.wire.replies import Value


class SlotOption(Options):
    slot: Annotated[int | None, lambda _call, text: slot_in(text), ONCE] = None


@planned
def rw_ring(call: Call, options: SlotOption) -> Value:
    topology = call.node.topology
    slot = options.slot
    document_of(call.node)
    if slot is None:
        return _ring(topology)
    return {"slot": slot, "owners": [*map(topology.name_of, topology.owners[slot])], "changed": topology.changed[slot]}


def _ring(topology: Topology) -> Value:
    owned = Counter[bytes]()
    first = Counter[bytes]()
    for owners in islice(topology.owners, SLOTS):
        first[owners[0]] += 1
        for owner in owners:
            owned[owner] += 1
    fair: dict[bytes, float] = {}
    for local in by_datacenter(topology.members.values()).values():
        weights = {member.id: member.weight for member in local if member.weight}
        fair |= fair_shares(weights, sum(owned[member.id] for member in local))
    members: list[Value] = [
        {
            "node": member.name,
            "id": member.id.hex(),
            "rack": member.rack,
            "weight": member.weight,
            "slots": owned[member.id],
            "first": first[member.id],
            "fair": fair.get(member.id, 0.0),
        }
        for member in topology.members.values()
    ]
    chance = loss_chance(islice(topology.owners, SLOTS), len(topology.members.keys() | owned.keys()))
    return {
        "epoch": topology.epoch,
        "formed": int(topology.formed),
        "slots": SLOTS,
        "members": members,
        "loss_chance": chance,
    }


def fair_shares(weights: dict[bytes, float], copies: int) -> dict[bytes, float]:
    """Divides slot copies among nodes by their weights. No node gets more than one copy of every slot."""
    fair: dict[bytes, float] = {}
    rest = dict(weights)
    while rest:
        unit = (copies - SLOTS * len(fair)) / sum(rest.values())
        full = [node for node, weight in rest.items() if weight * unit >= SLOTS]
        if not full:
            return fair | {node: weight * unit for node, weight in rest.items()}
        for node in full:
            fair[node] = float(SLOTS)
            del rest[node]
    return fair
