"""Asks all members for their counters, and turns two readings into rates."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import TypeAlias

from ringwise.admin.autoscaling.policy import Resources
from ringwise.admin.node_client import DECISION_TIMEOUT_S, CallError, NodeClient
from ringwise.client.routing import parse_address
from ringwise.core.cluster.copies import Copies, parse_copies

Info: TypeAlias = dict[str, str]

SECTIONS = ("server", "stats", "cpu", "persistence", "ringwise")  # not the keyspace, which reads the disk
THREADS = 32  # so that silent members do not delay the others


@dataclass(frozen=True)
class Observation:
    """The cluster at one moment. Members appear by name."""

    cluster: str
    epoch: int
    changing: bool
    copies: list[Copies]  # N of each bucket
    members: list[str]
    down: list[str]  # members that do not answer, or that gossip does not call alive
    datacenters: dict[str, str]  # the data centre of each member
    usage: dict[str, Resources]  # the load of each member that has answered twice in a row
    racks: dict[str, str] = field(default_factory=dict)  # the rack of each member
    machines: dict[str, str] = field(default_factory=dict)  # the machine of each member
    heal_after_s: int = 0  # It is 0 if healing is off.


class Observer:
    """Watches one cluster. If the first node fails or leaves, it asks the other members."""

    def __init__(self, seed: NodeClient) -> None:
        self._seed = seed
        self._newest = seed  # the member with the newest topology
        self._members: list[NodeClient] = []
        self._readings: dict[str, Info] = {}

    def observe(self) -> Observation:
        """Returns the state of the cluster, with each member's load since the last call. Raises CallError if none answers."""
        first = self._find_members()
        with ThreadPoolExecutor(THREADS) as threads:
            replies = zip(self._members, threads.map(_info, self._members), strict=True)
            # The address of a member that is down may belong to a node of another cluster by now.
            infos = {node: info for node, info in replies if info.get("cluster_id") == first["cluster_id"]}
        if not infos:
            reason = "no member answers at the address that the cluster has for it"
            raise CallError(reason, reason)
        self._newest = max(infos, key=lambda node: int(infos[node]["epoch"]))
        newest = infos[self._newest]
        topology = self._newest.json("RW.MEMBERS", "STATUS")
        members = [member["node"] for member in topology["members"]]
        readings = {info["node"]: info for info in infos.values() if info["node"] in members}
        before = self._readings
        self._readings = readings
        alive = {name for name, info in readings.items() if newest.get(f"state_{info['node_id']}") == "alive"}
        usage = {name: usage_between(before[name], readings[name]) for name in readings.keys() & before.keys()}
        return Observation(
            cluster=newest["cluster_id"],
            epoch=topology["epoch"],
            changing=bool(topology["changing"] or newest["filling_members"]),
            copies=[parse_copies(str(bucket["n"])) for bucket in self._newest.json("RW.BUCKET", "LIST")],
            members=members,
            down=sorted({*members} - alive),
            datacenters={member["node"]: member["datacenter"] for member in topology["members"]},
            usage={name: each for name, each in usage.items() if each is not None},
            racks={member["node"]: member["rack"] for member in topology["members"]},
            machines={member["node"]: member["machine"] for member in topology["members"]},
            heal_after_s=topology["heal_after_s"],
        )

    def _find_members(self) -> Info:
        """Refreshes the members' addresses from the first node that answers, and returns its INFO. Raises CallError."""
        errors = []
        for node in dict.fromkeys([self._newest, self._seed, *self._members]):
            try:
                info = node.info("ringwise")
                addresses = _addresses(node)
            except CallError as error:
                errors.append(error)
            else:
                self._members = [NodeClient(*address, node.credentials) for address in addresses]
                return info
        raise errors[0]

    def leave(self, name: str) -> None:
        """Tells a member to hand over its data and leave, without waiting for that. Raises CallError."""
        self._newest.call("RW.MEMBERS", "LEAVE", name, timeout_s=DECISION_TIMEOUT_S)

    def leave_machine(self, name: str) -> None:
        """Does the same as `leave` for all members of a machine."""
        self._newest.call("RW.MEMBERS", "LEAVE-MACHINE", name, timeout_s=DECISION_TIMEOUT_S)


def _addresses(node: NodeClient) -> list[tuple[str, int]]:
    """Returns an address of each member: the cluster ports if some members share a client port. Raises CallError."""
    addresses = list(map(parse_address, node.json("RW.MEMBERS")))
    if len({*addresses}) == len(addresses):
        return addresses
    own = (line.split(" ")[1].partition("@")[0].rpartition(":") for line in node.json("CLUSTER", "NODES").splitlines())
    return [(host, int(port)) for host, _, port in own]


def _info(node: NodeClient) -> Info:
    try:
        return node.info(*SECTIONS)
    except CallError:
        return {}


def usage_between(before: Info, after: Info) -> Resources | None:
    """Returns a node's load from two readings of its INFO, or None if it has restarted, or counters or clock were set back."""

    def growth(name: str) -> float:
        return float(after[name]) - float(before[name])

    seconds = growth("server_time_usec") / 1e6
    requests = growth("total_commands_processed")
    cpu_s = growth("used_cpu_user") + growth("used_cpu_sys")
    if seconds <= 0 or min(requests, cpu_s, growth("uptime_in_seconds")) < 0:
        return None
    return Resources(requests / seconds, cpu_s / seconds, int(after.get("disk_bytes", 0)))
