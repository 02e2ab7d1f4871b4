"""The state of a cluster: the members that one node knows, what each of them reports, and what needs attention.

`ringwise status` prints it, and the live page draws it (overview.py). Its lines say what is wrong. What to do about members
that are missing depends on all of them, and next_step.py derives that.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from ringwise.admin.node_client import CallError, NodeClient, NodeError, UnreachableError
from ringwise.admin.sizes import size_text
from ringwise.core.status_conditions import SEE_STATUS
from ringwise.wire.refusals import NOT_SERVED, REASONS, field_of

NODE_ID_DIGITS = 12  # CLUSTER NODES pads an id with zeros to Redis's forty digits
ASKED_AT_ONCE = 8  # members that are asked in parallel; a silent one costs its thread two seconds

# What may answer at the address of a member instead of that member.
EMPTY = "a node with an empty directory"
FOREIGN = "a node of another cluster"
OTHER_MEMBER = "another member"


@dataclass
class MemberStatus:
    """The state of one member: what the member reports if it answers, and otherwise what the node that was asked knows of it."""

    id: str
    address: str  # its client port, which several processes of a host may share
    own_address: str  # its port for clients in cluster mode, where no other member answers
    peer_port: int
    linked: bool  # the node that was asked has a link to it
    gossip: str = ""  # alive, suspect, dead or left, at the node that was asked
    answers: bool = False
    refusal: str = ""  # its error reply, where it answers with one
    cut_off: bool = False  # `ringwise dev partition` has cut it off
    name: str = ""
    epoch: int = 0
    members_up: int = 0
    clients: int = 0
    commands: int = 0
    uptime_s: int = 0
    filling: bool = False  # it started on an empty disk, and lacks some data yet
    fill_percent: int = 100
    reap_waiting: int = 0  # tombstones and expired records that are not collected yet
    reap_waits_for: str = ""  # the members that keep those records from being collected
    reap_waiting_per_minute: int = 0  # The growth of `reap_waiting` is known while a member is down.
    reap_value_bytes: int = 0  # The waiting records still have values of this size.
    reap_value_bytes_per_minute: int = 0
    lost: bool = False  # given up by `ringwise replace`
    datacenter: str = ""
    weight: float = 1.0
    slots: int = 0
    slots_planned: int = 0  # its number of slots after the change that is under way
    conditions: dict[str, str] = field(default_factory=dict)  # by name: what is wrong with it / what to do
    version: str = ""  # the release of Ringwise that it runs
    hints_waiting: int = 0  # writes that it keeps for other owners, or for a linearizable key
    refused_commands: dict[str, int] = field(default_factory=dict)  # the calls of each command that is not served
    # All other refusals, by reason (wire/refusals.py) and command.
    refused_for: dict[str, dict[str, int]] = field(default_factory=dict)
    silence: str = ""  # why its own address gave no answer
    in_its_place: str = ""  # what answers at its address instead: EMPTY, FOREIGN or OTHER_MEMBER
    suspected: bool = False  # the node that was asked suspects that it has failed
    reap_behind_s: int = 0  # for so long its next dead record has been due
    compaction_bytes: int = 0  # the bytes that its engine has yet to rewrite
    scrubbed_s_ago: int | None = None  # seconds since its scrub last finished; None if it never has
    scrub_percent: int | None = None  # the progress of its current scrub; None in a version without a scrub
    slots_without_summary: int = 0  # its scrub reads these slots first
    machine: str = ""  # the name of its machine; empty if the node that was asked is of a version that does not tell it
    notes: dict[str, str] = field(default_factory=dict)  # by name: what an operator should know, though it is no fault
    refilling: bool = False  # It has taken the place of a lost member, and lacks data yet, even if it is down.
    outdated: bool = False  # Another member has refused it for an outdated directory.

    @property
    def is_out_of_reach(self) -> bool:
        """Returns whether the member serves in the cluster, although it does not answer requests from this machine."""
        return self.linked and not (self.answers or self.refusal or self.suspected)

    @property
    def is_down(self) -> bool:
        return not (self.answers or self.refusal or self.is_out_of_reach)


@dataclass
class ChangeStatus:
    """A change of the members that is under way."""

    joining: list[str]
    leaving: list[str]
    removed: list[str]
    weights: list[dict[str, Any]]  # node, before, after
    planning: bool  # the moves are not known yet
    moves: int  # the copies of slots that the change moves in all
    moves_left: int
    slot_bytes: float = 0.0  # the data in one slot, by an estimate
    copied: int = 0  # how many of `moves_left` have their data in place already, by an estimate

    @property
    def moved(self) -> int:
        return min(self.moves, self.moves - self.moves_left + self.copied)

    def __str__(self) -> str:
        parts = [f"{name} joins" for name in self.joining] + [f"{name} leaves" for name in self.leaving]
        parts += [f"{name} is removed" for name in self.removed]
        parts += [
            f"{each['node']} gets weight {each['after']:g} instead of {each['before']:g}" for each in self.weights
        ]
        what = ", ".join(parts) or "slots get other owners"
        if self.planning:
            return f"{what}: the moves of slots are not planned yet"
        if self.leaving and not self.moves_left:
            return f"{what}: the change ends when the last hints and copies are handed over"
        moved = self.moved
        text = f"{what}: {moved:,} of {self.moves:,} copies of slots moved ({100 * moved // max(1, self.moves)}%)"
        done, total = (size_text(round(slots * self.slot_bytes)) for slots in (moved, self.moves))
        return f"{text}, about {done} of {total}" if self.slot_bytes else text


@dataclass
class ClusterStatus:
    cluster: str
    epoch: int
    formed: bool
    replicas: int
    named_buckets: int
    under_replicated_slots: int  # slots with fewer than `replicas` copies that are whole and up
    members: list[MemberStatus]
    attention: list[str]
    change: ChangeStatus | None = None  # None if the members stay as they are
    needs_recovery: bool = False  # the members that are down cannot be replaced one by one (T8)
    owner_sets: int | None = None  # None while slots move
    worth_regrouping: bool = False
    heal_after_s: int | None = None  # It is 0 if healing is off, and None if the node has not told it.
    critical_racks: list[dict[str, Any]] = field(default_factory=list)  # Each has `datacenter`, `rack` and `slots`.
    good_backup_s_ago: int | None = None  # The last backup with all writes began then. None: no member knows of one.
    complete_backup_s_ago: int | None = None
    # A member has noted a backup so far in the future, and gives no age for it.
    future_backup_s_ahead: int | None = None
    notes: list[str] = field(default_factory=list)  # Unlike `attention`, they leave the exit code of `status` alone.
    # These say what follows if the members that are down are lost.
    lacks_voters: bool = False
    healing_can_refill: bool = False
    has_only_copy: bool = False
    slots_without_copy: int | None = None  # Both are None if the node has not told them.
    slots_without_majority: int | None = None
    dev_directory: str = ""  # the --data-dir of `ringwise dev`, if that runs the cluster


def cluster_status(node: NodeClient) -> ClusterStatus:
    """Asks a node for the members, and each member for its own state. Raises CallError if the first node cannot be asked."""
    return survey(node)[0]


def survey(node: NodeClient) -> tuple[ClusterStatus, dict[str, dict[str, str]]]:
    """Does what `cluster_status` does, and also returns each member's INFO by its id, which is empty without an answer."""
    info = node.info()
    settings = node.json("CONFIG", "GET", "rw.replicas")
    lines = node.json("CLUSTER", "NODES") if int(info["epoch"]) else ""
    with ThreadPoolExecutor(ASKED_AT_ONCE) as pool:
        asked = list(pool.map(lambda line: _member_status(node, info, line), lines.splitlines()))
    members = [member for member, _ in asked]
    if any(member.is_out_of_reach for member in members):  # it may have hung or died since the node listed it
        _update_links(members, node.json("CLUSTER", "NODES"))
    cluster = ClusterStatus(
        cluster=info["cluster_id"],
        epoch=int(info["epoch"]),
        formed=info["formed"] == "1",
        replicas=int(settings["rw.replicas"]),
        named_buckets=int(info.get("named_buckets", "0")),
        under_replicated_slots=int(info.get("under_replicated_slots", "0")),
        members=sorted(members, key=lambda member: member.name or member.id),
        attention=[],
        dev_directory=unquote(info.get("dev_directory", "")),
    )
    refusals = [member.conditions.get("member_outdated", "") for member in members]
    for member in members:
        member.outdated = any(f" {member.name} (at " in text for text in refusals)
    if cluster.epoch:
        with suppress(NodeError):  # The user may lack the right, and `status` then shows the rest.
            _add_slots(cluster, node.json("RW.MEMBERS", "STATUS"))
    for name in ("good_backup_s_ago", "complete_backup_s_ago", "future_backup_s_ahead"):
        setattr(cluster, name, min((int(each[name]) for _, each in asked if each.get(name)), default=None))
    cluster.attention = _attention(cluster, info)
    cluster.notes = _notes(cluster)
    return cluster, {member.id: its_info for member, its_info in asked}


def _update_links(members: list[MemberStatus], lines: str) -> None:
    latest = {member.id: member for member in map(_listed, lines.splitlines())}
    for member in members:
        if not member.answers and member.id in latest:
            member.linked = latest[member.id].linked
            member.suspected = latest[member.id].suspected


def _add_slots(cluster: ClusterStatus, reply: dict[str, Any]) -> None:
    """Fills in `cluster` from a node's reply to RW.MEMBERS STATUS: the change under way, any outage, and each member's slots
    and location.
    """
    cluster.change = change_status(reply)
    if cluster.change is not None:
        percents = {member.name: member.fill_percent for member in cluster.members if member.filling}
        cluster.change.copied += sum(count * percents.get(name, 0) // 100 for name, count in reply["arriving"].items())
    cluster.heal_after_s = reply["heal_after_s"]
    _add_outage(cluster, reply)
    cluster.owner_sets = reply.get("owner_sets")
    cluster.worth_regrouping = bool(reply.get("worth_regrouping"))
    cluster.critical_racks = reply["critical_racks"]
    slots = {member["node"]: member for member in reply["members"]}
    for member in cluster.members:
        if member.name in slots:
            known = slots[member.name]
            member.weight = known["weight"]
            member.slots = known["slots"]
            member.slots_planned = known["slots_planned"]
            member.datacenter = known["datacenter"]
            member.machine = known["machine"]


def _add_outage(cluster: ClusterStatus, reply: dict[str, Any]) -> None:
    cluster.needs_recovery = bool(reply["needs_recovery"])
    cluster.lacks_voters = bool(reply["lacks_voters"])
    cluster.healing_can_refill = bool(reply["healing_can_refill"])
    cluster.slots_without_copy = reply["slots_without_copy"]
    cluster.slots_without_majority = reply["slots_without_majority"]
    cluster.has_only_copy = bool(cluster.slots_without_copy)


def change_status(reply: dict[str, Any]) -> ChangeStatus | None:
    if not reply["changing"]:
        return None
    names = ("joining", "leaving", "removed", "weights", "moves", "moves_left")
    return ChangeStatus(
        **{name: reply[name] for name in names},
        planning=bool(reply["planning"]),
        slot_bytes=reply["slot_bytes"],
        copied=reply["switched"],
    )


def _listed(line: str) -> MemberStatus:
    """Returns a member's status as far as its line in CLUSTER NODES tells it."""
    fields = line.split(" ")
    address, _, peer_port = fields[1].partition("@")
    linked = fields[7] == "connected"
    suspected = "fail" in fields[2]
    return MemberStatus(fields[0][:NODE_ID_DIGITS], address, address, int(peer_port), linked, suspected=suspected)


def _member_status(node: NodeClient, known: dict[str, str], line: str) -> tuple[MemberStatus, dict[str, str]]:
    """Returns the status and the INFO of the member in one `line` of CLUSTER NODES. The INFO is empty if the member does not
    answer. `node` has sent the line, and `known` is the INFO of `node`.
    """
    member = _listed(line)
    member.address = known.get(f"address_{member.id}", member.own_address)
    member.name = known.get(f"member_{member.id}", "")
    member.gossip = known.get(f"state_{member.id}", "")
    member.lost = member.name in known.get("lost_members", "").split(",")
    member.refilling = member.name in known.get("filling_members", "").split(",")
    if not (info := _ask(node, member, known)):
        return member, {}
    member.answers = True
    member.version = info["ringwise_version"]
    member.name = info["node"]
    member.epoch = int(info["epoch"])
    member.members_up = int(info["members_up"])
    member.clients = int(info["connected_clients"])
    member.commands = int(info["total_commands_processed"])
    member.uptime_s = int(info["uptime_in_seconds"])
    member.cut_off = info.get("cut_off") == "1"
    member.filling = info.get("filling") == "1"
    member.fill_percent = int(info.get("fill_percent", "100"))
    for name in ("reap_waiting", "reap_waiting_per_minute", "reap_value_bytes", "reap_value_bytes_per_minute"):
        setattr(member, name, int(info.get(name, "0")))
    member.reap_waits_for = info.get("reap_waits_for", "")
    for name in ("reap_behind_s", "compaction_bytes", "scrubbed_s_ago", "scrub_percent", "slots_without_summary"):
        if info.get(name):
            setattr(member, name, int(info[name]))
    member.hints_waiting = int(info["hints_waiting"]) + int(info.get("late_writes_waiting", "0"))
    member.refused_for = _refusals(info)
    member.refused_commands = member.refused_for.pop(NOT_SERVED, {})
    member.conditions = _fields_with("condition_", info)
    member.notes = _fields_with("note_", info)
    return member, info


def _fields_with(prefix: str, info: dict[str, str]) -> dict[str, str]:
    return {name.removeprefix(prefix): text for name, text in info.items() if name.startswith(prefix)}


def _ask(node: NodeClient, member: MemberStatus, known: dict[str, str]) -> dict[str, str]:
    """Returns the INFO of a member, or notes in `member` why it gives none. An answer counts only if it has the member's id.
    `known` is the INFO of `node`, and is used if the member is that very node and its own address fails.
    """
    # Only its own port reaches it for certain, but a firewall may let through only the one that most clients use.
    for address in dict.fromkeys((member.own_address, member.address) if member.linked else (member.own_address,)):
        host, _, port = address.rpartition(":")
        try:
            info = NodeClient(host, int(port), node.credentials).info()
        except UnreachableError as error:
            member.silence = member.silence or error.reason
            continue
        except CallError as error:
            member.refusal = error.reason
            return {}
        if info.get("node_id") == member.id:
            return info
        if not member.silence:
            is_ours = info.get("cluster_id") == known["cluster_id"]
            member.in_its_place = EMPTY if info.get("epoch") == "0" else OTHER_MEMBER if is_ours else FOREIGN
            member.silence = f"{address} leads to {member.in_its_place}"
            if member.in_its_place == EMPTY:  # Its disk may be the reason why it waits.
                member.conditions = _fields_with("condition_", info)
                member.notes = _fields_with("note_", info)
    return known if known["node_id"] == member.id else {}


def _refusals(info: dict[str, str]) -> dict[str, dict[str, int]]:
    """Returns from a node's INFO how often it has refused commands, by reason and then by command."""
    refusals: dict[str, dict[str, int]] = {}
    for reason in REASONS:
        for pair in filter(None, info.get(field_of(reason), "").split(",")):
            name, _, count = pair.partition("=")
            refusals.setdefault(reason, {})[name] = int(count)
    return refusals


def _attention(cluster: ClusterStatus, info: dict[str, str]) -> list[str]:
    """Returns a line for each thing that is wrong in the cluster. `info` is the INFO of the node that was asked."""
    lines = []
    if not cluster.members:
        lines.append(f"the node is in no cluster yet: {info.get('join_refused', 'its log says what it waits for')}")
    elif len(cluster.members) < cluster.replicas:
        lines.append(f"under-replicated: {len(cluster.members)} of {cluster.replicas} copies, for want of members")
    lines += _fields_with("join_waits_", info).values()
    machines = shared_machines(cluster.members)
    for member in cluster.members:
        if member.machine not in machines:
            lines += _member_warnings(cluster, member)
    for machine, members in machines.items():
        lines += _machine_warnings(cluster, machine, members)
    lines += _conditions(cluster.members)
    silent = [member.name for member in cluster.members if member.is_down]
    if cluster.needs_recovery and silent:
        lines.append(f"{', '.join(silent)} cannot be replaced while so many members are down or lack their data")
    reached = {member.datacenter for member in cluster.members if member.linked}
    for name in sorted({member.datacenter for member in cluster.members} - reached - {""}):
        lines.append(f"data centre {name} cannot be reached, so hints and deleted keys pile up")
    short = cluster.under_replicated_slots
    copies = cluster.replicas
    is_any_copy_missing = any(each.filling or not (each.answers or each.is_out_of_reach) for each in cluster.members)
    if cluster.formed and short and is_any_copy_missing:
        lines.append(f"{short:,} slots are under-replicated: fewer than {copies} copies of each are whole and up")
    return lines


def _notes(cluster: ClusterStatus) -> list[str]:
    """Returns what an operator should know although nothing is broken: advice on the layout, and the notes of the members."""
    lines = []
    for each in cluster.critical_racks:
        rack = f"rack {each['rack']}" if each["rack"] else "the members without a rack"
        where = f" in {each['datacenter']}" if len({member.datacenter for member in cluster.members}) > 1 else ""
        lines.append(
            f"the loss of {rack}{where} would leave {each['slots']:,} slots without a majority: "
            "add nodes in further racks"
        )
    if cluster.worth_regrouping:
        lines.append(
            f"{cluster.owner_sets:,} sets of owners: with fewer, requests would cost less, and three failed nodes "
            "would lose keys less often; see 'ringwise plan --regroup'"
        )
    names: dict[str, list[str]] = {}
    for member in cluster.members:
        for text in member.notes.values():
            names.setdefault(text, []).append(member.name)
    return lines + [f"{', '.join(each)}: {text}" for text, each in names.items()]


def shared_machines(members: list[MemberStatus]) -> dict[str, list[MemberStatus]]:
    """Returns each machine that runs several members, with these members. A machine that runs all members of its data centre
    is left out.
    """
    machines: dict[str, list[MemberStatus]] = {}
    for member in members:
        machines.setdefault(member.machine, []).append(member)
    sizes = Counter(member.datacenter for member in members)
    return {name: each for name, each in machines.items() if name and 1 < len(each) < sizes[each[0].datacenter]}


def _machine_warnings(cluster: ClusterStatus, machine: str, members: list[MemberStatus]) -> list[str]:
    """Returns the warnings about the members of one machine. If all are in the same state, these name only the machine."""
    name = f"machine {machine} ({', '.join(each.name for each in members)})"
    # On an empty disk, only the first process runs until it is a member. So it speaks for the others.
    first = max(members, key=lambda each: bool(each.in_its_place))
    lines = _member_warnings(cluster, first, name)
    alike = [dataclasses.replace(each, silence=first.silence, in_its_place=first.in_its_place) for each in members]
    if all(_member_warnings(cluster, each, name) == lines for each in alike):
        return lines
    return [line for member in members for line in _member_warnings(cluster, member)]


def _member_warnings(cluster: ClusterStatus, member: MemberStatus, name: str = "") -> list[str]:
    """Returns the lines that say what is wrong with a member. `name` replaces its name if they are about its whole machine."""
    name = name or member.name or member.address
    lines = []
    if member.is_out_of_reach:
        lines.append(
            f"{name} serves in the cluster, but cannot be asked from here ({member.silence}): "
            "run this command where its clients run, or open that port, or correct its --advertise-clients"
        )
    elif member.in_its_place == FOREIGN and not member.answers:
        lines.append(f"{name} is down, and {member.silence}, as after a start on an empty disk without --join")
    elif member.is_down and not member.weight:
        lines.append(f"{name} is down, and has yet to leave")
    elif member.in_its_place == EMPTY and member.lost:
        lines.append(f"{name} is back with an empty directory, and is about to take its place")
    elif member.in_its_place == EMPTY and not member.answers:
        lines.append(f"{name} is back with an empty directory, and waits")
    elif not member.answers and member.lost:
        lines.append(f"{name} was given up for lost, and its place is free")
    elif "max number of clients" in member.refusal:
        lines.append(
            f"{name} refuses more clients: let some close idle connections, or start it with a higher 'ulimit -n'"
        )
    elif member.refusal:
        lines.append(f"{name} refuses to tell its state: {member.refusal}; has it the same credentials as the others?")
    elif not member.answers:
        lines.append(f"{name} does not answer: its log may say why")
    elif member.cut_off:
        lines.append(f"{name} is cut off by 'ringwise dev partition'")
    elif not member.linked:
        lines.append(f"{name} answers clients, but the node asked has no link to it")
    elif member.gossip in ("dead", "left"):  # a suspect clears itself, or is dead, within seconds
        lines.append(f"{name} answers clients, but gossip still calls it {member.gossip}: it is just back, or slow")
    elif member.epoch != cluster.epoch and cluster.change is None:  # a change has many epochs
        lines.append(f"{name} has epoch {member.epoch} of the topology, not {cluster.epoch}")
    if member.answers and member.lost:
        lines.append(f"{name} was given up for lost, and is up")
    return lines


def state_of(member: MemberStatus) -> str:
    if member.is_out_of_reach:
        return "up, not asked"
    if not member.answers:
        return "refuses" if member.refusal else "empty" if member.in_its_place == EMPTY else "down"
    if member.cut_off:
        return "cut off"
    if member.filling:
        return f"filling {member.fill_percent}%"
    if not member.weight:
        return "leaving"
    return "up" if member.linked else "no link"


def _conditions(members: list[MemberStatus]) -> list[str]:
    """Returns a line for each distinct condition, with the names of the members that report it. It leaves out the refusal of an
    empty node at a member's address, which has a warning already.
    """
    explained = [f":{member.peer_port}, " for member in members if member.in_its_place == EMPTY]
    names: dict[str, list[str]] = {}
    for member in members:
        for condition, text in member.conditions.items():
            if condition != "member_refused" or not any(port in text for port in explained):
                shown = text.removesuffix(f" / {SEE_STATUS}")
                names.setdefault(shown, []).append(member.name)
    return [f"{', '.join(each)}: {text}" for text, each in names.items()]
