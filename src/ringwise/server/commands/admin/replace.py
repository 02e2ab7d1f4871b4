"""RW.REPLACE [NAME | MACHINE name | STATUS]: gives data up for lost, or shows how far replacements are filled (T4)."""

from __future__ import annotations

from functools import partial

from ringwise.core.cluster.machine_changes import MachineChange, replace_machine
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.fibers import wait
from ringwise.server.errors import SYNTAX, CommandError, printable
from ringwise.server.execute.call import Call
from ringwise.server.execute.planned import planned
from ringwise.server.node_interface import Node, members_up
from ringwise.wire.replies import ReplyMap, Value

MACHINE_NAME_BYTES_MAX = 512  # a host name, a rack and a data centre


@planned
def rw_replace(call: Call, name: bytes = b"STATUS", machine: bytes | None = None) -> Value:
    if machine is not None:
        if name.upper() != b"MACHINE":
            raise CommandError(SYNTAX)
        return change_machine(call, replace_machine, machine)
    if name.upper() == b"STATUS":
        return _status(call.node)
    call.hold_back_others()
    member, epoch = wait(partial(call.node.topology_requests.replace, printable(name)))
    return {"node": member.name, "id": member.id.hex(), "address": f"{member.host}:{member.peer_port}", "epoch": epoch}


def change_machine(call: Call, kind: MachineChange, name: bytes) -> Value:
    """Applies a change to all members on the named machine, and returns the reply."""
    call.hold_back_others()
    members, epoch = wait(
        partial(call.node.topology_requests.change_machine, kind, printable(name, MACHINE_NAME_BYTES_MAX))
    )
    return {"machine": name, "nodes": [member.name for member in members], "epoch": epoch}


def _status(node: Node) -> Value:
    topology = node.topology
    document = topology.document
    return {
        "lost": _names(topology, document.lost if document is not None else []),
        "filling": _names(topology, sorted(topology.bootstrapping)),
        "under_replicated": under_replicated(node),
        **copying(node),
    }


def copying(node: Node) -> ReplyMap:
    """Returns the reply fields that show how far this node has copied its data in bootstrap, in total and from each donor."""
    topology = node.topology
    bootstrap = node.maintenance.bootstrap
    sources: list[Value] = [
        {
            "from": topology.name_of(peer),
            "slots": donor.slots,
            "slots_done": donor.slots - min(donor.left, donor.slots),
            "keys": donor.keys,
            "received": donor.received,
            "unreadable": donor.unreadable,
            "done": int(donor.done),
        }
        for peer, donor in bootstrap.donors.items()
    ]
    return {
        "percent": int(100 * bootstrap.share),
        "received": bootstrap.received,
        "received_bytes": bootstrap.received_bytes,
        "waits_for": _names(topology, bootstrap.waits_for),
        "sources": sources,
    }


def _names(topology: Topology, members: list[bytes]) -> list[Value]:
    return [topology.name_of(member) for member in members]


def under_replicated(node: Node) -> int:
    """Returns the number of slots that have fewer than N complete copies on nodes that are up, as this node sees it."""
    topology = node.topology
    document = topology.document
    if document is None:
        return 0
    up = members_up(node)
    wanted = document.copies(document.replicas)
    shared = topology.slots_where(lambda replicas: len(up.intersection(replicas.serving)) < wanted)
    own = topology.slots_where(lambda replicas: len(up.intersection(replicas.serving)) < len(replicas.owners))
    return shared.count(1, 0, SLOTS) + own.count(1, SLOTS, topology.slots)
