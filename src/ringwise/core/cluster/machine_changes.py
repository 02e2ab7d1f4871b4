"""Replaces, removes or drains all members of a machine with one topology document (T4).

Each function takes the document that the operator's node has, the name of a machine, and a test of whether a member is up. It
raises ChangeRefused, or returns the change to propose. That change names the members by their ids, so a late decision cannot
hit a node that has taken one of their places meanwhile. A request that is repeated changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from ringwise.core.cluster.copies import copies_in
from ringwise.core.cluster.document import Document, Member, NodeId, names_of
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.losses import needs_recovery
from ringwise.core.cluster.machines import machine_names, machine_of
from ringwise.core.cluster.paxos import Change
from ringwise.core.cluster.slot_moves import declare_all_lost, remove_all, set_weights
from ringwise.core.errors import ASK_STATUS

IsUp = Callable[[NodeId], bool]
MachineChange = Callable[[Document, str, IsUp], Change]


def members_on(document: Document, name: str) -> list[Member]:
    """Returns the members on a machine, with removed ones whose slots still move. Raises ChangeRefused for an unknown name."""
    names = machine_names(document.members)
    if name not in names.values():
        raise ChangeRefused(f"there is no machine {name}; the machines are {', '.join(sorted(names.values()))}")
    return [member for member in document.members if names[machine_of(member)] == name]


def replace_machine(document: Document, name: str, is_up: IsUp) -> Change:
    """Declares the data of a stopped machine lost, so that empty nodes can replace its members."""
    members = _still_members(document, members_on(document, name))
    if not members:
        raise ChangeRefused(f"machine {name} was removed, so it has no places to take: add new nodes with --join")
    if up := [each for each in members if is_up(each.id)]:
        is_under_way = any(each.id in document.lost or each.id in document.bootstrapping for each in members)
        if is_under_way and all((each.id in document.lost) != is_up(each.id) for each in members):
            return lambda _: None
        raise ChangeRefused(
            f"machine {name} runs {names_of(up)}; stop it first, or replace a single member by its name"
        )

    def change(newest: Document, present: list[Member]) -> Document | None:
        _check_survivors(newest, name, present)
        return declare_all_lost(newest, present)

    return _for_members(members, change)


def remove_machine(document: Document, name: str, is_up: IsUp) -> Change:
    """Removes the members of a machine that is down for good. The others then copy its slots from one another."""
    members = _still_members(document, members_on(document, name))
    if up := [each for each in members if is_up(each.id)]:
        raise ChangeRefused(f"machine {name} runs {names_of(up)}: it hands its data over if it leaves, so use 'leave'")

    def change(newest: Document, present: list[Member]) -> Document:
        _check_survivors(newest, name, present)
        _check_machines_left(newest, present)
        return remove_all(newest, present, f"machine {name}")

    return _for_members(members, change)


def drain_machine(document: Document, name: str, is_up: IsUp) -> Change:
    """Makes the members of a running machine hand their data over and leave. They go together, so none gets another's slots."""
    members = _still_members(document, members_on(document, name))
    if down := [each for each in members if each.weight and not is_up(each.id)]:
        raise ChangeRefused(f"a member that is down cannot hand its data over: start {names_of(down)}, or use 'remove'")

    def change(newest: Document, present: list[Member]) -> Document | None:
        _check_machines_left(newest, present)
        return set_weights(newest, present, 0.0)

    return _for_members(members, change)


def _for_members(members: Sequence[Member], change: Callable[[Document, list[Member]], Document | None]) -> Change:
    return lambda newest: change(newest, present) if (present := _still_members(newest, members)) else None


def _still_members(document: Document, members: Iterable[Member]) -> list[Member]:
    ids = {member.id for member in members} - document.former_ids
    return [member for member in document.members if member.id in ids]


def _check_survivors(document: Document, name: str, members: Sequence[Member]) -> None:
    if document.formed and needs_recovery(document, [*document.lost, *(member.id for member in members)]):
        raise ChangeRefused(
            f"without machine {name}, some keys have no majority of their copies left: "
            f"start it again; if it is lost for good, {ASK_STATUS}"
        )


def _check_machines_left(document: Document, leaving: Sequence[Member]) -> None:
    """Raises ChangeRefused if two copies of a key would have to share a machine only because these members leave."""
    datacenter = leaving[0].dc
    machines = {machine_of(each) for each in document.members if each.weight and each.dc == datacenter}
    left = len(machines - set(map(machine_of, leaving)))
    copies = copies_in(document.replicas, datacenter)
    if 0 < left < copies <= len(machines):
        raise ChangeRefused(
            f"each key has {copies} copies, which would no longer be on different machines: "
            "add a machine first, or name its members one by one"
        )
