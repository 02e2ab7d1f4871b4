"""RW.MEMBERS: the addresses of the members; and the commands that add, remove and weigh members (T4).

RW.MEMBERS
RW.MEMBERS STATUS                                     the slots of each member, and how far a change is
RW.MEMBERS PLAN [ADD n] [LEAVE name] [WEIGHT name w]  what a change would move; LEAVE and WEIGHT may be repeated
RW.MEMBERS PLAN REGROUP
RW.MEMBERS LEAVE name | REMOVE name | WEIGHT name w | REGROUP | ABORT
RW.MEMBERS LEAVE-MACHINE name | REMOVE-MACHINE name
RW.MEMBERS RACK rack name …
RW.MEMBERS HEAL seconds                               the delay of healing, or 0 to turn it off (T10)
RW.MEMBERS DATACENTERS
RW.MEMBERS REMOVE-DATACENTERS name,… [FORCE] [DROP bucket …]
RW.MEMBERS RECOVER name …                             goes on without the members that are down (T8)
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Annotated

from ringwise.core.cluster.change_preview import Preview, count_slots, preview, preview_regrouping, requested_change
from ringwise.core.cluster.copies import datacenter_named, label_of
from ringwise.core.cluster.document import COPYING, SWITCHED, Document, NodeId
from ringwise.core.cluster.document_changes import MEMBERS_MAX, ChangeRefused
from ringwise.core.cluster.losses import can_replace, losses
from ringwise.core.cluster.machine_changes import drain_machine, remove_machine
from ringwise.core.cluster.machines import machine_names, machine_of
from ringwise.core.cluster.racks import critical_racks
from ringwise.core.cluster.regrouping import count_sets, is_worth_regrouping
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.errors import Refused
from ringwise.core.fibers import wait
from ringwise.core.rebalancing.healing import can_refill, is_upgrading
from ringwise.server.commands.admin.replace import change_machine, copying
from ringwise.server.errors import SYNTAX, CommandError, printable
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import (
    ONCE,
    PAIRS,
    REPEATED,
    TO_THE_END,
    Options,
    integer,
)
from ringwise.server.execute.planned import planned
from ringwise.server.node_interface import Node, document_of, is_up
from ringwise.wire.replies import ReplyMap, Value

RACK_BYTES_MAX = 255


def _printable(_call: Call, text: bytes) -> str:
    return printable(text)


class _PlanOptions(Options):
    add: Annotated[int, integer(f"ERR ADD takes a number from 1 to {MEMBERS_MAX}", 1, MEMBERS_MAX)] = 0
    leave: Annotated[Sequence[str], _printable, REPEATED] = ()
    weight: Annotated[Sequence[tuple[bytes, bytes]], PAIRS, REPEATED] = ()


class _Removal(Options):
    force: Annotated[bool, ONCE] = False
    drop: Annotated[Sequence[str], _printable, TO_THE_END] = ()


@planned
def rw_members(call: Call, action: bytes | None = None, *words: bytes) -> Value:
    """Runs a subcommand of RW.MEMBERS, or without one lists the addresses. A change answers with the new epoch."""
    node = call.node
    change: Callable[..., None]
    document_of(node)
    match action and action.upper(), words:
        case None, []:
            return [address for addresses in _addresses(node) for address in addresses]
        case b"DATACENTERS", []:
            return [*_addresses(node)]
        case b"STATUS", []:
            wait(node.keyspace.key_counts.update)
            return _status(node)
        case b"PLAN", [option] if option.upper() == b"REGROUP":
            return _plan(call, preview_regrouping)
        case b"PLAN", _:
            options = _PlanOptions.of(call, words)
            weights = [(printable(name), _weight_of(weight)) for name, weight in options.weight]
            return _plan(call, partial(preview, added=options.add, leaving=options.leave, weights=weights))
        case b"REGROUP", []:
            change = node.topology_requests.regroup
        case b"LEAVE", [name]:
            change = partial(node.topology_requests.set_weight, printable(name), 0.0)
        case b"REMOVE", [name]:
            change = partial(node.topology_requests.remove, printable(name))
        case b"LEAVE-MACHINE", [name]:
            return change_machine(call, drain_machine, name)
        case b"REMOVE-MACHINE", [name]:
            return change_machine(call, remove_machine, name)
        case b"REMOVE-DATACENTERS", [labels, *rest]:
            names = [datacenter_named(printable(each)) for each in labels.split(b",")]
            how = _Removal.of(call, rest)
            change = partial(node.topology_requests.remove_datacenters, names, how.force, drop=how.drop)
        case b"RECOVER", [_, *_]:
            change = partial(node.topology_requests.recover, list(map(printable, words)))
        case b"WEIGHT", [name, weight]:
            change = partial(node.topology_requests.set_weight, printable(name), _weight_of(weight))
        case b"RACK", [rack, _, *_]:
            change = partial(node.topology_requests.set_rack, _rack_of(rack), list(map(printable, words[1:])))
        case b"PACE", [keys_per_s]:
            change = partial(node.topology_requests.set_pace, integer_of(keys_per_s, least=0))
        case b"HEAL", [seconds]:
            change = partial(node.topology_requests.set_healing, integer_of(seconds, least=0))
        case b"ABORT", []:
            call.hold_back_others()
            return _aborted(node, wait(node.topology_requests.abort))
        case _:
            raise CommandError(SYNTAX)
    call.hold_back_others()
    return {"epoch": wait(change).epoch}


def _aborted(node: Node, document: Document) -> Value:
    """Returns the reply to ABORT: the epoch, and the dead members that the abort has removed or that have yet to leave."""
    leaving = [each for each in document.members if not each.weight and each.id not in document.former_ids]
    down: ReplyMap = {
        "removed": [each.name for each in document.former if each.epoch == document.epoch],
        "waits_for": [each.name for each in leaving if not is_up(node, each.id)],
    }
    return {"epoch": document.epoch, **{field: names for field, names in down.items() if names}}


def _addresses(node: Node) -> list[list[Value]]:
    """Returns the members' addresses by data centre. That of this node comes first, because clients try them in order."""
    addresses: dict[str, list[Value]] = {node.topology.datacenter: []}
    for member in node.topology.members.values():
        host = f"[{member.public_host}]" if ":" in member.public_host else member.public_host  # IPv6
        addresses.setdefault(member.dc, []).append(f"{host}:{member.port}")
    return list(addresses.values())


def _rack_of(text: bytes) -> str:
    rack = text.decode(errors="surrogateescape")
    if len(text) > RACK_BYTES_MAX or not rack.isprintable():
        raise CommandError(f"ERR a rack has at most {RACK_BYTES_MAX} bytes of printable UTF-8")
    return rack


def _weight_of(text: bytes) -> float:
    try:
        weight = float(text)
    except ValueError:
        raise CommandError("ERR value is not a valid float") from None
    if not weight > 0:
        raise CommandError("ERR a weight is above 0; a member hands its data over with RW.MEMBERS LEAVE")
    return weight


def _status(node: Node) -> Value:
    document = document_of(node)
    change = requested_change(document)
    (slots, planned) = count_slots(document)
    weights: list[Value] = [
        {"node": name, "before": before, "after": after} for name, (before, after) in change.weights.items()
    ]
    machines = machine_names(document.members)
    members: list[Value] = [
        {
            "node": member.name,
            "address": f"{member.public_host}:{member.port}",
            "datacenter": label_of(member.dc),
            "machine": machines[machine_of(member)],
            "rack": member.rack,
            "weight": member.weight,
            "slots": slots[member.id],
            "slots_planned": planned[member.id],
        }
        for member in node.topology.members.values()
    ]
    down = {member.name: member.id for member in node.topology.members.values() if not is_up(node, member.id)}
    return {
        "epoch": document.epoch,
        "down": [*sorted(down)],
        "needs_recovery": int(bool(down) and not can_replace(document, down.values())),
        **_outage(node, document, down.values()),
        "copy_keys_per_s": document.copy_keys_per_s or node.config.bootstrap_keys_per_s,
        "heal_after_s": document.heal_after_s,
        "changing": int(bool(document.settled)),
        "joining": list(change.joining),
        "leaving": list(change.leaving),
        "removed": list(change.removed),
        "weights": weights,
        "planning": int(document.unplanned),
        "moves": moves_made(document) + document.moves_left(),
        "moves_left": document.moves_left(),
        **_under_way(node, document),
        **_sets(document),
        "critical_racks": [
            {"datacenter": label_of(rack.dc), "rack": rack.name, "slots": count}
            for rack, count in sorted(critical_racks(document).items())
        ],
        "slot_bytes": _keys_in_slot(node) * node.keyspace.key_counts.record_bytes,
        "members": members,
        "copying": copying(node),
    }


def _outage(node: Node, document: Document, down: Collection[NodeId]) -> ReplyMap:
    """Returns the status fields on what a loss of the `down` members would cost, such as the slots left without a copy."""
    lost = losses(document, down) if down else []
    return {
        "lacks_voters": int(len(set(document.voters).difference(down)) < document.majority()),
        "healing_can_refill": int(bool(down) and not is_upgrading(node.topology) and can_refill(document, down)),
        "slots_without_copy": sum(each.without_copy for each in lost),
        "slots_without_majority": sum(each.without_majority for each in lost),
    }


def _under_way(node: Node, document: Document) -> ReplyMap:
    """Returns the status fields on moving slots: how many slots each member is copying now, and how many have switched to
    their new owners.
    """
    arriving = Counter[str]()
    switched = 0
    for number, size in document.route_sizes.items() if document.table.routes else ():
        lists, phase = document.routes[number]
        if phase == SWITCHED:
            switched += size
        elif phase == COPYING:
            arriving.update({node.topology.name_of(new): size for new in lists[1] if new not in lists[0]})
    return {"arriving": {name.encode(): size for name, size in arriving.items()}, "switched": switched}


def _sets(document: Document) -> ReplyMap:
    """Returns the status fields on regrouping: the number of distinct sets of owners, and whether regrouping is worthwhile.
    While a change is under way, it returns no fields.
    """
    if document.settled:
        return {}
    lists = [document.routes[number].lists[0] for number in set(document.numbers[:SLOTS])]
    return {
        "owner_sets": count_sets(document.members, lists),
        "worth_regrouping": int(document.formed and is_worth_regrouping(document.members, document.replicas, lists)),
    }


def moves_made(document: Document) -> int:
    """Returns how many moves of slots the current change has finished, or 0 without a planned change."""
    return 0 if document.unplanned or not document.settled else document.planned_moves - document.moves_left()


def _plan(call: Call, change: Callable[[Document], Preview]) -> Value:
    """Computes what a change would move, and changes nothing."""
    node = call.node
    document = document_of(call.node)
    call.hold_back_others()
    wait(node.keyspace.key_counts.update)
    result = wait(partial(node.store.compute, partial(change, document)))
    if isinstance(result, BaseException):
        raise Refused(result.reason) if isinstance(result, ChangeRefused) else result
    return _described(node, document, result)


def _keys_in_slot(node: Node) -> float:
    """Returns the average number of keys in a slot, over all buckets, according to the last count of keys."""
    return sum(bucket.keys for bucket in node.keyspace.key_counts.buckets.values()) / SLOTS


def _described(node: Node, document: Document, result: Preview) -> Value:
    estimate = node.keyspace.key_counts
    keys_in_slot = _keys_in_slot(node)
    slots_now, _ = count_slots(document)
    present = {member.name: slots_now[member.id] for member in document.members}

    def amount(slots: int) -> ReplyMap:
        keys = round(slots * keys_in_slot)
        return {"slots": slots, "keys": keys, "bytes": keys * estimate.record_bytes}

    moves: list[Value] = [
        {"from": giver, "to": receiver, **amount(slots)} for (giver, receiver), slots in sorted(result.moves.items())
    ]
    after = {member.name: member.weight for member in result.members}
    members: list[Value] = [
        {
            "node": name,
            "weight": after.get(name, 0.0),
            "slots": present.get(name, 0),
            "slots_planned": result.slots[name],
        }
        for name in sorted({*present, *after})
    ]
    worst_before, worst_after = result.worst_load
    return {
        **amount(sum(result.moves.values())),
        "moves": moves,
        "members": members,
        "worst_load": worst_before,
        "worst_load_planned": worst_after,
        "owner_sets": result.sets[0],
        "owner_sets_planned": result.sets[1],
        "loss_chance": result.loss_chance[0],
        "loss_chance_planned": result.loss_chance[1],
    }
