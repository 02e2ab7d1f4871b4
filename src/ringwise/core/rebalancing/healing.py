"""The decisions by which a cluster heals without an operator (T10). The steps themselves are those of `remove` and `replace`.

    a machine stays down for the delay ─────────────────────▶ it is given up, and the others make its copies
    an empty node asks for the place of one of its members ─▶ that member is declared lost, and the node is filled

Invariant: members are given up only if they cannot have acknowledged a write at `quorum` that all the others lack.

The models are Ceph's `mon_osd_down_out_interval`, with its limit for whole racks, and CockroachDB's dead stores.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from ringwise.core.cluster.bucket_rules import copies_decided_by
from ringwise.core.cluster.bucket_slots import slots_of_bucket
from ringwise.core.cluster.change_preview import count_slots
from ringwise.core.cluster.copies import copies_in
from ringwise.core.cluster.document import GIVEN_UP, REPLACED, Document, Former, Member, NodeId, names_of
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.losses import needs_recovery
from ringwise.core.cluster.machines import failure_domain, machine_of
from ringwise.core.cluster.restoring import check_restoring
from ringwise.core.cluster.slot_moves import declare_all_lost, remove_all
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.messages import Absence

DELAY_S_MAX = 30 * 86_400


class Remedy(NamedTuple):
    """What healing is going to do."""

    command: str  # An operator would do the same with this command: `remove` or `replace`.
    members: list[Member]
    wait_ms: float  # So much of the delay is left.
    following: Document | None  # It is None if the document has the step already.


def set_delay(document: Document, delay_s: int) -> Document | None:
    """Returns the next topology document, with `delay_s` as the delay of healing, or None if that is the delay already.

    A delay of 0 turns healing off. Raises ChangeRefused if the delay is out of range.
    """
    if document.heal_after_s == delay_s:
        return None
    if not 0 <= delay_s <= DELAY_S_MAX:
        raise ChangeRefused(f"the delay is at most {DELAY_S_MAX // 86_400} days")
    return document.successor(heal_after_s=delay_s)


def claimed_by(document: Document, applicant: Member) -> Member | None:
    """Returns the member whose place the empty node `applicant` asks for, or None.

    That member is in the same data centre, and has the applicant's name, or its address if the applicant has no name.
    """
    for member in document.members:
        is_meant = member.name == applicant.name if applicant.name else member.address == applicant.address
        if is_meant and member.id != applicant.id and member.dc == applicant.dc:
            return member
    return None


def may_return(document: Document, former: Former, address: tuple[str, int]) -> bool:
    """Returns whether a former member at this address may join again, with an empty data directory.

    With healing on, it may if healing has removed it. It also may if a node of its name has replaced it at this very address,
    because then somebody has put the old disk back.
    """
    is_put_back = any((each.name, each.address) == (former.name, address) for each in document.members)
    return bool(document.heal_after_s) and (former.how == GIVEN_UP or (former.how == REPLACED and is_put_back))


def is_upgrading(topology: Topology) -> bool:
    """Returns whether some member supports a newer format than the cluster uses. Healing waits meanwhile."""
    return any(topology.formats.get(node, 0) > topology.format for node in topology.members)


def can_refill(document: Document, absent: Collection[NodeId]) -> bool:
    """Returns whether healing is on, and the `absent` members could start empty without the loss of an acknowledged write."""
    without_data = _without_data(document, absent)
    if not document.heal_after_s or len(set(map(machine_of, without_data))) != 1:
        return False
    return not (_is_quorum(document, without_data) or needs_recovery(document, [each.id for each in without_data]))


def next_step(document: Document, absent: Collection[NodeId], reports: Mapping[NodeId, Absence]) -> Remedy:
    """Returns the remedy for the `absent` members: to replace those for which empty nodes have asked, or else to remove all.
    Raises ChangeRefused if that is not safe. `reports` has the recent reports of the live members.
    """
    down = [member for member in document.members if member.id in absent]
    without_data = _without_data(document, absent)
    _check_one_machine(down, without_data)
    if _is_quorum(document, without_data):
        raise ChangeRefused("that machine is a quorum by itself, so it may have the only copy of a write")
    if needs_recovery(document, [each.id for each in without_data]):
        raise ChangeRefused("some keys have no majority of their copies on other machines")
    agreeing = _agreeing_reports(document, absent, reports)
    wait_ms = max(0.0, 1000 * document.heal_after_s - min(each.absent_ms for each in agreeing.values()))
    claims = [claim for each in agreeing.values() for claim in each.claims.items()]
    if claimed := [member for member in down if member.id in dict(claims)]:
        # A node at another address may be a clone, whose original is only restarting.
        at_home = [member for member in claimed if (member.id, True) in claims]
        step = Remedy("replace", at_home or claimed, 0.0 if at_home else wait_ms, None)
        following = declare_all_lost(document, step.members)
    else:
        _check_heirs(document, down, agreeing)
        step = Remedy("remove", down, wait_ms, None)
        following = remove_all(document, down, names_of(down), GIVEN_UP)
    check_restoring(document, following or document)
    return step._replace(following=following)


def _without_data(document: Document, absent: Collection[NodeId]) -> list[Member]:
    """Returns the members that are absent, are still copying their data, or are removed but still listed as owners."""
    lacking = document.former_ids.union(absent, document.bootstrapping)
    return [member for member in document.members if member.id in lacking]


def _check_one_machine(down: Sequence[Member], without_data: Sequence[Member]) -> None:
    """Raises ChangeRefused unless all these members are on one machine.

    Two machines might only be cut off from the others, and still take writes together.
    """
    if (count := len(set(map(machine_of, down)))) > 1:
        raise ChangeRefused(f"they are on {count} machines, which may only be cut off, and may still take writes")
    if earlier := [each for each in without_data if machine_of(each) != machine_of(down[0])]:
        raise ChangeRefused(f"the copies of {names_of(earlier)} are still being made")


def _is_quorum(document: Document, without_data: Sequence[Member]) -> bool:
    """Returns whether these members can acknowledge a write by themselves, as owners or as fallback nodes (R2)."""
    machines = {member.id: machine_of(member) for member in document.members}
    ids = [member.id for member in without_data]
    datacenter = without_data[0].dc
    buckets = {copies_decided_by(rules.number) for rules in document.buckets}  # The slots of dropped ones have no data.
    routes = {number for each in buckets for number in map(document.numbers.__getitem__, slots_of_bucket(each))}
    for owners in {owners for number in routes for owners in document.routes[number].lists}:
        counted = [owner for owner in owners if machines[owner].dc == datacenter] or owners
        domain = failure_domain({node: machines[node] for node in (*counted, *ids)}, counted)
        if 2 * len(set(map(domain, ids))) > len(counted):
            return True
    return False


def _agreeing_reports(
    document: Document, absent: Collection[NodeId], reports: Mapping[NodeId, Absence]
) -> dict[NodeId, Absence]:
    """Returns the reports of all live members. Raises ChangeRefused unless each names exactly the `absent` ones, in this
    epoch.
    """
    others = [member for member in document.members if member.id not in document.former_ids.union(absent)]
    agreeing = {
        node: report
        for node, report in reports.items()
        if (report.epoch, {*report.absent}) == (document.epoch, {*absent})
    }
    if differing := [member for member in others if member.id not in agreeing]:
        raise ChangeRefused(f"this is not yet confirmed by {names_of(differing)}")
    return {member.id: agreeing[member.id] for member in others}


def _check_heirs(document: Document, down: Sequence[Member], reports: Mapping[NodeId, Absence]) -> None:
    """Raises ChangeRefused unless enough machines and racks remain to keep the copies apart, and their disks have the room."""
    lost = machine_of(down[0])
    copies = max(1, *(copies_in(rules.n, lost.dc) for rules in document.buckets))
    left = [each for each in document.members if each.dc == lost.dc and each.weight and each.id in reports]
    machines = set(map(machine_of, left))
    racks = {machine.rack for machine in machines}
    if lost not in machines and len(machines) < copies:
        raise ChangeRefused(f"each key has {copies} copies, and only {len(machines)} machines would be left")
    if lost.rack not in racks and len(racks) < copies:
        raise ChangeRefused(f"rack {lost.rack} has no other machine, so two copies of a key would share a rack")
    # While there are no more machines or racks than copies, a copy stays in its own.
    heirs = [each for each in left if machine_of(each) == lost] if len(machines | {lost}) <= copies else left
    heirs = [each for each in heirs if each.rack == lost.rack] if len(racks | {lost.rack}) <= copies else heirs
    slots, _ = count_slots(document)
    growth = sum(slots[each.id] for each in down) / max(1, sum(slots[each.id] for each in heirs))
    if full := [each for each in heirs if reports[each.id].room_bytes < growth * reports[each.id].used_bytes]:
        raise ChangeRefused(f"the disk of {names_of(full)} lacks the room for more copies")
