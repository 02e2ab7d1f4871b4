"""The topology as Redis Cluster describes it, so that cluster clients send each key straight to an owner.

There is no primary here. For each slot, the most preferred owner that is up is listed first (core/cluster/first_live_owner.py),
in the place of a primary; preference orders differ from slot to slot, so the load spreads. Any node answers for any key and none
redirects, so a client with an old map is slower, not wrong. The map has only owners in the data centre of the node (R10).
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby, islice

from ringwise.core.cluster.document import Member, NodeId
from ringwise.core.cluster.first_live_owner import live_first
from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.consistency import LOCAL
from ringwise.core.gossip.packets import State
from ringwise.server.call import Call
from ringwise.server.errors import CommandError, printable
from ringwise.server.node_interface import Node, check_in_cluster, is_up
from ringwise.wire.replies import Encoded, Value, encode

Range = tuple[int, int, tuple[NodeId, ...]]


def ranges(node: Node) -> list[Range]:
    """(first slot, last slot, owners with the live ones first) of each run of equal owners, without nodes in bootstrap."""
    check_in_cluster(node.topology)
    ordered: dict[tuple[NodeId, ...], tuple[NodeId, ...]] = {}
    for owners in set(islice(node.topology.local, SLOTS)):
        ordered[owners] = live_first(owners, node.id, node.is_up)
    result: list[Range] = []
    start = 0
    for owners, run in groupby(islice(node.topology.local, SLOTS), key=ordered.__getitem__):
        count = sum(1 for _ in run)
        result.append((start, start + count - 1, owners))
        start += count
    return result


def announced_port(member: Member) -> int:
    """The port for cluster clients: they ask every node and add up the replies, which is right only on the cluster port."""
    return member.cluster_port or member.port


def member_name(member: NodeId) -> str:
    """Redis names nodes with forty hexadecimal digits."""
    return member.hex().ljust(40, "0")


def cached(describe: Callable[[Call], Value]) -> Callable[[Call], None]:
    """Encodes a reply once, until the topology or the state of a member changes."""

    def run(call: Call) -> None:
        clients, topology = call.client.clients, call.node.topology
        state = call.node.liveness.state
        view = (topology.epoch, [(is_up(call.node, member), state(member)) for member in topology.members])
        if clients.cluster_view != view:
            clients.cluster_view = view
            clients.topology_replies.clear()
        key = (describe.__name__, call.client.protocol)
        reply = clients.topology_replies.get(key)
        if reply is None:
            reply = clients.topology_replies[key] = encode(describe(call), call.client.protocol)
        call.reply(reply)

    return run


@cached
def slots(call: Call) -> Value:
    """Ranges with their first live owner, then the others that are up: Redis, too, omits replicas that are down.

    redis-py takes a node for a primary or a replica by its first place in this list, and asks only primaries for their keys. So
    the list begins with one slot for each member that has it as the only owner.
    """
    node = call.node
    seen: set[NodeId] = set()
    described: dict[NodeId, Value] = {
        member.id: Encoded(
            encode([member.host, announced_port(member), member_name(member.id), []], call.client.protocol)
        )
        for member in node.topology.members.values()
    }
    heads: list[Value] = []
    rest: list[Value] = []
    for first, last, owners in ranges(node):
        begin = first
        if owners[0] not in seen:
            seen.add(owners[0])
            heads.append([first, first, described[owners[0]]])
            begin += 1
        if begin <= last:
            copies = (owner for owner in owners[1:] if is_up(node, owner))
            rest.append([begin, last, described[owners[0]], *(described[owner] for owner in copies)])
    return heads + rest


@cached
def shards(call: Call) -> Value:
    node = call.node
    described: dict[tuple[NodeId, bool], Value] = {
        (member, first): Encoded(encode(_shard_node(node, member, first), call.client.protocol))
        for member in node.topology.members
        for first in (True, False)
    }
    by_owners: dict[tuple[NodeId, ...], list[Value]] = {}
    for first, last, owners in ranges(node):
        by_owners.setdefault(owners, []).extend((first, last))
    return [
        {"slots": bounds, "nodes": [described[owner, owner == owners[0]] for owner in owners]}
        for owners, bounds in by_owners.items()
    ]


def _shard_node(node: Node, owner: NodeId, first: bool) -> Value:
    member = node.topology.members[owner]
    return {
        "id": member_name(owner),
        "port": announced_port(member),
        "ip": member.host,
        "endpoint": member.host,
        "role": "master" if first else "replica",
        "replication-offset": 0,
        "health": "online" if is_up(node, owner) else "failed",
    }


@cached
def nodes(call: Call) -> Value:
    """One line for each member, with the slots whose first owner it is."""
    node = call.node
    first_of: dict[NodeId, list[str]] = {member: [] for member in node.topology.members}
    for owner, run in groupby(ranges(node), key=lambda each: each[2][0]):
        bounds = list(run)
        first, last = bounds[0][0], bounds[-1][1]
        first_of[owner].append(str(first) if first == last else f"{first}-{last}")
    lines = [_node_line(node, member, first_of[member.id]) for member in node.topology.members.values()]
    return "".join(f"{line}\n" for line in lines)


def _failing(node: Node, member: NodeId) -> str:
    """`fail`: gossip has declared it dead; `fail?`: gossip suspects it, or only this node cannot reach it."""
    state = node.liveness.state(member)
    if state >= State.DEAD:
        return ",fail"
    return ",fail?" if state == State.SUSPECT or not node.is_up(member) else ""


def _node_line(node: Node, member: Member, bounds: list[str]) -> str:
    flags = "myself,master" if member.id == node.id else "master" + _failing(node, member.id)
    state = "connected" if is_up(node, member.id) else "disconnected"
    address = f"{member.host}:{announced_port(member)}@{member.peer_port}"
    return " ".join([member_name(member.id), address, flags, "- 0 0", str(node.topology.epoch), state, *bounds])


@cached
def info(call: Call) -> Value:
    """A slot is ok while a majority of its owners is up: the default level then works for its keys."""
    node = call.node
    topology = node.topology
    local = [topology.in_scope(number, LOCAL) for number in range(len(topology.sets))]
    majority = [2 * sum(is_up(node, each) for each in replicas.serving) > len(replicas.owners) for replicas in local]
    reachable = sum(majority[number] for number in topology.owner_set[:SLOTS]) if topology.epoch else 0
    fields = {
        "cluster_enabled": 1,
        "cluster_state": "ok" if reachable == SLOTS else "fail",
        "cluster_slots_assigned": SLOTS if topology.epoch else 0,
        "cluster_slots_ok": reachable,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": SLOTS - reachable if topology.epoch else 0,
        "cluster_known_nodes": len(topology.members),
        "cluster_size": len(topology.members),
        "cluster_current_epoch": topology.epoch,
        "cluster_my_epoch": topology.epoch,
    }
    return "".join(f"{name}:{value}\r\n" for name, value in fields.items())


def keyslot(call: Call) -> None:
    call.answer(slot_of(call.arguments[2]))


def my_id(call: Call) -> None:
    call.answer(member_name(call.node.id))


def my_shard_id(call: Call) -> None:
    """Slots share no fixed groups of owners, so the shard of a node has the node's own name."""
    my_id(call)


def links(call: Call) -> None:
    """The connections that this node has opened. Each member opens one to every other, so two of these are one link."""
    since = call.node.linked_since
    call.answer(
        [
            {
                "direction": "to",
                "node": member_name(member),
                "create-time": since[member],
                "events": "rw",
                "send-buffer-allocated": 0,
                "send-buffer-used": 0,
            }
            for member in sorted(since)
        ]
    )


def replicas(call: Call) -> None:
    """None: every member is the first owner of some slots, and all are listed as primaries (CLUSTER NODES)."""
    _member_of(call)
    call.answer([])


def count_failure_reports(call: Call) -> None:
    """1 if this node sees the member down, else 0."""
    call.answer(int(not is_up(call.node, _member_of(call))))


def _member_of(call: Call) -> NodeId:
    name = call.arguments[2].decode("ascii", "replace")
    for member in call.node.topology.members:
        if member_name(member) == name:
            return member
    raise CommandError(f"ERR Unknown node {printable(call.arguments[2])}")
