"""The discovery commands of Redis Sentinel (R15). To its clients, every node is a sentinel, and a ready one is the master."""

from __future__ import annotations

from typing import Annotated, TypeAlias

from ringwise.core.cluster.document import Member
from ringwise.core.fibers import wait
from ringwise.core.gossip.readiness import PROBES_MISSED_MAX
from ringwise.core.gossip.ready_probes import PROBE_INTERVAL_MS
from ringwise.core.pubsub.sentinel import SERVICE_NAMES
from ringwise.server.commands.admin.cluster import member_name
from ringwise.server.connection.clients import Client
from ringwise.server.connection.cluster_map import cluster_port
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call
from ringwise.server.execute.planned import planned
from ringwise.wire.replies import NULL_ARRAY, ReplyMap, Simple, Value

NO_SUCH_MASTER = "ERR No such master with that name"  # Redis's words
NO_QUORUM = "NOQUORUM neither this node nor one that it has asked is ready"
RUBY_ASKS = [b"SENTINEL", b"replicas"]  # in this spelling
SEEKER_MS = 5_000.0  # for so long after its question, Ruby's client is expected to connect to the replica


def _service(_call: Call, name: bytes) -> bytes:
    if name not in SERVICE_NAMES:
        raise CommandError(NO_SUCH_MASTER)
    return name


_Service: TypeAlias = Annotated[bytes, _service]


@planned
def master_address(call: Call, _name: bytes, service: bytes) -> Value:
    """Answers GET-MASTER-ADDR-BY-NAME with the host and port of a ready node. Without one, or for an unknown service, the
    reply is null, and the client asks the next node of its list.
    """
    named = wait(call.node.services.sentinel.ask) if service in SERVICE_NAMES else None
    return [named.public_host, str(named.port)] if named else NULL_ARRAY[call.client.protocol]


@planned
def masters(call: Call, _name: bytes) -> Value:
    named = wait(call.node.services.sentinel.ask)
    return [_master(call, name, named) for name in SERVICE_NAMES]


@planned
def master(call: Call, _name: bytes, service: _Service) -> Value:
    return _master(call, service, wait(call.node.services.sentinel.ask))


@planned
def replicas(call: Call, _name: bytes, _service: _Service) -> Value:
    """Answers SENTINEL REPLICAS with one ready node, if any. An empty list makes clients ask all nodes, even one that hangs.

    Ruby's client refuses a replica whose ROLE is master. So that client gets the cluster port of this node, where ROLE then
    answers it as a replica.
    """
    is_ruby = call.arguments[:2] == RUBY_ASKS and _may_be_ruby(call.client)
    if (is_ruby and call.node.services.readiness.why_not() is not None) or not (
        named := wait(call.node.services.sentinel.ask)
    ):
        return []  # it asks the next node
    replica = call.node.member if is_ruby else call.node.services.sentinel.replica_of(named)
    port = cluster_port(replica) if is_ruby else replica.port
    if is_ruby:
        seekers = _seekers(call.client)
        host = _host_of(call.client)
        seekers.pop(host, None)
        seekers[host] = call.node.now.now_ms + SEEKER_MS
    described = _instance(f"{replica.public_host}:{port}", replica, "slave") | {
        "port": str(port),
        "master-link-status": "ok",
        "master-host": named.public_host,
        "master-port": str(named.port),
        "slave-priority": "100",
        "slave-repl-offset": "0",
    }
    return [described]


def role(call: Call) -> None:
    """Answers ROLE with master, or with slave to a Ruby client that SENTINEL REPLICAS has just sent to this port.

    Such a client need not tell its name, so it is recognised by the recent SENTINEL REPLICAS of its host. If it connects
    later, for one more connection of a pool, it is told master, and asks the sentinel again.
    """
    client = call.client
    if client.profile.on_cluster_port and _host_of(client) in _seekers(client) and _may_be_ruby(client):
        client.profile.note_came_for_replica()
    if client.profile.came_for_replica:
        call.answer(["slave", call.node.member.public_host, call.node.member.port, "connected", 0])
    else:
        call.answer(["master", 0, []])


def _seekers(client: Client) -> dict[str, float]:
    """Returns the hosts that have asked for a replica and are still expected to connect, with their deadlines."""
    seekers = client.clients.replica_seekers
    while seekers and seekers[oldest := next(iter(seekers))] <= client.now.now_ms:
        del seekers[oldest]
    return seekers


def _host_of(client: Client) -> str:
    return client.transport.address.rpartition(":")[0]


def _may_be_ruby(client: Client) -> bool:
    """Returns whether a client could be redis-rb or redis-client, which need not tell their names."""
    return not client.profile.library_name or client.profile.library_name.startswith(("redis-rb", "redis-client"))


@planned
def sentinels(call: Call, _name: bytes, _service: _Service) -> Value:
    down = ",s_down,disconnected"
    return [
        _instance(member_name(each.id), each, "sentinel" + ("" if call.node.is_up(each.id) else down))
        for each in call.node.services.sentinel.others()
    ]


@planned
def check_quorum(call: Call, _name: bytes, _service: _Service) -> Value:
    if (named := wait(call.node.services.sentinel.ask)) is None:
        raise CommandError(NO_QUORUM)
    return Simple(f"OK {named.name} is ready")


def _master(call: Call, name: bytes, named: Member | None) -> Value:
    sentinel = call.node.services.sentinel
    return _instance(name, named or call.node.member, "master" if named else "master,s_down,o_down") | {
        "role-reported": "master",
        "config-epoch": str(sentinel.switches),
        "num-slaves": "1" if named else "0",
        "num-other-sentinels": str(len(sentinel.others())),
        "quorum": "1",
        "down-after-milliseconds": f"{PROBES_MISSED_MAX * PROBE_INTERVAL_MS:.0f}",
    }


def _instance(name: bytes | str, member: Member, flags: str) -> ReplyMap:
    address: ReplyMap = {"name": name, "ip": member.public_host, "port": str(member.port)}
    return address | {"runid": member_name(member.id), "flags": flags}
