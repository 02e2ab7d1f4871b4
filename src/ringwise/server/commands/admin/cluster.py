"""The topology as Redis Cluster describes it, so that cluster clients send each key straight to an owner.

server/connection/cluster_map.py chooses the node that stands in the place of each slot's primary.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import groupby

from ringwise.core.cluster.document import Member, NodeId
from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.consistency import LOCAL
from ringwise.core.gossip.packets import State
from ringwise.server.commands.unsupported import SUBCOMMANDS
from ringwise.server.connection.cluster_map import ClusterMap, cluster_port
from ringwise.server.errors import CommandError, printable
from ringwise.server.execute.call import Call, Command, subcommand_of
from ringwise.server.node_interface import Node, is_up
from ringwise.wire.replies import Encoded, Value, encode
from ringwise.wire.resp import ADMIN_CLIENT_NAME

DISABLED = "ERR This instance has cluster support disabled"  # Programs look for these words of Redis.


def unless_hidden(command: Command) -> Command:
    """Returns the command with a handler that refuses it under `--hide-cluster`, except for Ringwise's own tools."""
    unserved = SUBCOMMANDS[command.name]

    def run(call: Call) -> None:
        if call.client.sees_cluster or call.client.profile.name == ADMIN_CLIENT_NAME:
            command.handler(call)
            return
        if call.arguments[1].lower().decode("ascii", "replace") not in unserved:
            subcommand_of(command, call.arguments)  # As in Redis, a wrong name or arity is reported first.
        raise CommandError(DISABLED)

    return replace(command, handler=run)


def member_name(member: NodeId) -> str:
    """Returns a member's ID padded to forty hexadecimal digits, the form in which Redis Cluster names its nodes."""
    return member.hex().ljust(40, "0")


def cached(describe: Callable[[Call, ClusterMap], Value]) -> Callable[[Call], None]:
    """Returns a handler that answers with the result of `describe`, and reuses that reply until the cluster map changes."""

    def run(call: Call) -> None:
        clients = call.client.clients
        cluster = clients.map_of(call.node)
        key = (describe.__name__, call.client.protocol)
        reply = clients.topology_replies.get(key)
        if reply is None:
            reply = clients.topology_replies[key] = encode(describe(call, cluster), call.client.protocol)
        call.reply(reply)

    return run


def slot_map(describe: Callable[[Call, ClusterMap], Value]) -> Callable[[Call], None]:
    """Returns a `cached` handler for a command from which clients learn the primary of each slot. The handler also tells each
    primary which slots the client will expect of it, unless the client is one of Ringwise's own tools.
    """
    reply = cached(describe)

    def run(call: Call) -> None:
        if call.client.profile.name != ADMIN_CLIENT_NAME:
            call.client.clients.map_of(call.node).name_primaries(call.node)
        reply(call)

    return run


@slot_map
def slots(call: Call, cluster: ClusterMap) -> Value:
    """Answers CLUSTER SLOTS with each range of slots, its primary, and its other owners that are up.

    A client scans only primaries. redis-py takes the role of a node from its first mention in this list, and coredis from its
    last. So the list begins with the first slot of each primary, and ends with the last slot of each, all without replicas.
    The node that answers KEYS and DBSIZE for all keys is the very first, because redis-py sends these to that node alone.
    """

    def describe(member: NodeId, port: int) -> Value:
        return Encoded(
            encode([cluster.members[member].public_host, port, member_name(member), {}], call.client.protocol)
        )

    described = {member: describe(member, cluster.port(member)) for member in cluster.members}
    lowest = {member: (own & -own).bit_length() - 1 for member, own in cluster.slots_by_primary.items()}
    highest = {member: own.bit_length() - 1 for member, own in cluster.slots_by_primary.items()}
    # A primary with a single slot has only one entry of its own, so it is never mentioned as a replica.
    with_tail = [member for member in lowest if lowest[member] < highest[member]]
    replicas = {member for member in with_tail if is_up(call.node, member)}
    heads: list[Value] = [
        [lowest[member], lowest[member], describe(member, cluster.listing_port(member))]
        for member in sorted(lowest, key=cluster.lister.__ne__)
    ]
    middle: list[Value] = []
    for first, last, (primary, *others) in cluster.ranges():
        begin = max(first, lowest[primary] + 1)
        end = min(last, highest[primary] - 1)
        if begin <= end:
            middle.append([begin, end, described[primary], *(described[each] for each in others if each in replicas)])
    tails: list[Value] = [[highest[member], highest[member], described[member]] for member in with_tail]
    return heads + middle + tails


@slot_map
def shards(call: Call, cluster: ClusterMap) -> Value:
    node = call.node
    described: dict[tuple[NodeId, bool], Value] = {
        (member, first): Encoded(
            encode(_shard_node(node, member, cluster.listing_port(member), first), call.client.protocol)
        )
        for member in node.topology.members
        for first in (True, False)
    }
    by_owners: dict[tuple[NodeId, ...], list[Value]] = {}
    for first, last, owners in cluster.ranges():
        by_owners.setdefault(owners, []).extend((first, last))
    return [
        {"slots": bounds, "nodes": [described[owner, owner == owners[0]] for owner in owners]}
        for owners, bounds in by_owners.items()
    ]


def _shard_node(node: Node, owner: NodeId, port: int, first: bool) -> Value:
    member = node.topology.members[owner]
    return {
        "id": member_name(owner),
        "port": port,
        "ip": member.public_host,
        "endpoint": member.public_host,
        "role": "master" if first else "replica",
        "replication-offset": 0,
        "health": "online" if is_up(node, owner) else "failed",
    }


def nodes(call: Call) -> None:
    """Answers CLUSTER NODES. Lettuce scans every listed node, and waits for a dead one, so it gets only the primaries.
    StackExchange.Redis takes any such lines as a sign of cluster mode, so it gets an error on a standalone connection.
    """
    if call.client.mode == "standalone" and call.client.profile.library_name.startswith("SE.Redis"):
        raise CommandError(DISABLED)
    (_primary_nodes if call.client.profile.library_name.startswith("Lettuce") else _all_nodes)(call)


@slot_map
def _all_nodes(call: Call, cluster: ClusterMap) -> Value:
    return _node_lines(call.node, cluster, {member.id: cluster_port(member) for member in cluster.members.values()})


@slot_map
def _primary_nodes(call: Call, cluster: ClusterMap) -> Value:
    shown = {*cluster.primaries, call.node.id}  # it needs the line of the node that it asks
    return _node_lines(
        call.node, cluster, {each: cluster.listing_port(each) for each in cluster.members if each in shown}
    )


def _node_lines(node: Node, cluster: ClusterMap, ports: dict[NodeId, int]) -> str:
    first_of: dict[NodeId, list[str]] = {member: [] for member in node.topology.members}
    for owner, run in groupby(cluster.ranges(), key=lambda each: each[2][0]):
        bounds = list(run)
        first, last = bounds[0][0], bounds[-1][1]
        first_of[owner].append(str(first) if first == last else f"{first}-{last}")
    lines = [_node_line(node, cluster.members[member], port, first_of[member]) for member, port in ports.items()]
    return "".join(f"{line}\n" for line in lines)


def _failing(node: Node, member: NodeId) -> str:
    """Returns ",fail" if gossip has declared a member dead, ",fail?" if it is suspected or out of reach, and else ""."""
    state = node.liveness.state(member)
    if state >= State.DEAD:
        return ",fail"
    return ",fail?" if state == State.SUSPECT or not node.is_up(member) else ""


def _node_line(node: Node, member: Member, port: int, bounds: list[str]) -> str:
    flags = "myself,master" if member.id == node.id else "master" + _failing(node, member.id)
    state = "connected" if is_up(node, member.id) else "disconnected"
    address = f"{member.public_host}:{port}@{member.peer_port}"
    return " ".join([member_name(member.id), address, flags, "- 0 0", str(node.topology.epoch), state, *bounds])


def info(call: Call) -> None:
    if call.node.topology.epoch:
        cached(_info)(call)
    else:
        call.answer(_info(call))


def _info(call: Call, _cluster: ClusterMap | None = None) -> Value:
    """Returns the text of CLUSTER INFO. A slot counts as ok while a majority of its owners in this data centre is up."""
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


def links(call: Call) -> None:
    """Answers CLUSTER LINKS with the links that this node has opened to other members, but not those that they have opened."""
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
    """Answers with an empty list, because CLUSTER NODES shows every member as a primary."""
    _member_of(call)
    call.answer([])


def count_failure_reports(call: Call) -> None:
    call.answer(int(not is_up(call.node, _member_of(call))))


def _member_of(call: Call) -> NodeId:
    name = call.arguments[2].decode("ascii", "replace")
    for member in call.node.topology.members:
        if member_name(member) == name:
            return member
    raise CommandError(f"ERR Unknown node {printable(call.arguments[2])}")
