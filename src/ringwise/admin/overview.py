"""What the live page draws of a cluster: the status, what clients can do, the ring, the moves of slots, counters and hot keys.

A node computes it in a thread (runtime/overview.py). It asks the members as `ringwise status` does, as its viewer.
"""

from __future__ import annotations

import ssl
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path

import msgspec

from ringwise.admin.availability import Availability, Verdict
from ringwise.admin.cluster_status import ClusterStatus, MemberStatus, state_of, survey
from ringwise.admin.hot_keys import most_used
from ringwise.admin.next_step import status_fields
from ringwise.admin.node_client import Credentials, NodeClient
from ringwise.core.cluster.document import Document, Member
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import LOCAL_QUORUM, QUORUM, Level

SPOKES = 128  # the slots that are drawn; all 16,384 would blur into one colour
FLOWS_MAX = 24
HOT_KEYS = 5
COUNTERS = (
    "hints_kept",
    "hints_handed_over",
    "hints_dropped",
    "repair_rounds",
    "repair_differing",
    "repair_received",
    "used_memory",
    "disk_bytes",
)
STOP_WRITES = {"log_failed", "memtable_full", "restoring"}  # a member with one of these conditions takes no writes


def overview(
    document: Document, me: Member, password: str | None, tls_ca: Path | None, config: NodeConfig, user: str = ""
) -> bytes:
    """Asks all members, and returns the overview as JSON. Raises CallError if `me` does not answer, and OSError for `tls_ca`."""
    tls = None
    if tls_ca is not None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False  # as among peers: the authority makes a member, whatever its address is
        tls.load_verify_locations(tls_ca)
    mapped = [member for member in document.members if member.inner_port]
    inner = tuple(((each.public_host, each.cluster_port), (each.host, each.inner_port)) for each in mapped)
    credentials = Credentials(password, tls, inner, user)
    cluster, infos = survey(NodeClient(me.public_host, me.cluster_port or me.port, credentials))
    hot = most_used([member.own_address for member in cluster.members if member.answers], credentials, HOT_KEYS)
    clients = verdict(document, me, cluster, config)._asdict()
    return msgspec.json.encode({**described(document, cluster, infos), "node": me.name, "hot": hot, "clients": clients})


def verdict(document: Document, me: Member, cluster: ClusterStatus, config: NodeConfig) -> Verdict:
    """Says what the clients of the node `me` can do. A member counts as up if `me` has a link to it, and does not suspect it."""
    if not document.formed and len(document.members) < config.members_expected:
        joined = f"{len(document.members)} of {config.members_expected} expected members have joined."
        return Verdict("bad", "Clients cannot write yet.", joined)
    ids = {member.id.hex(): member.id for member in document.members}
    reached = [each for each in cluster.members if each.id in ids and each.linked and not each.suspected]
    up = {me.id, *(ids[each.id] for each in reached)}
    stopped = {ids.get(each.id) for each in cluster.members if STOP_WRITES & each.conditions.keys()}
    default = LOCAL_QUORUM if len(document.datacenters) > 1 else QUORUM
    if config.default_level:
        default = Level.parse(config.default_level.encode())
    said = Availability(document, me.id, up, up - stopped).verdict(default)
    if len(document.datacenters) > 1 or any(each.answers and ids.get(each.id) not in up for each in cluster.members):
        return said._replace(details=f"{said.details} This holds for the clients of {me.name}.")
    return said


def described(document: Document, cluster: ClusterStatus, infos: Mapping[str, Mapping[str, str]]) -> dict[str, object]:
    """Returns the status, the members' counters, a sample of the ring, and the moves of slots. `infos` has each INFO by id."""
    names = {member.id: member.name for member in document.members}
    http = {member.name: (member.public_host, member.http_port) for member in document.members}
    missed = _missed_keys(infos)
    members = [
        {
            **asdict(member),
            "state": "behind" if missed[member.id] and state_of(member) == "up" else state_of(member),
            "missed_keys": missed[member.id],
            "http": http.get(member.name),
            "counters": {name: int(infos[member.id].get(name, 0)) for name in COUNTERS},
            "keys": int(keys) if (keys := infos[member.id].get("stored_keys")) else None,
            "errors": _errors(member, infos[member.id]),
            "durations": {kind: _buckets(infos[member.id].get(f"durations_{kind}", "")) for kind in ("read", "write")},
        }
        for member in cluster.members
    ]
    sample = [document.routes[number] for number in document.numbers[: SLOTS : SLOTS // SPOKES]]
    return {
        **status_fields(cluster),
        "time_ms": time.time() * 1000,
        "members": members,
        "change": cluster.change and {**asdict(cluster.change), "text": str(cluster.change)},
        "slots": SLOTS,
        "spokes": [[[names[node] for node in owners] for owners in route.lists] for route in sample],
        "flows": [(names[giver], names[taker], count) for (giver, taker), count in _flows(document)],
    }


def _missed_keys(infos: Mapping[str, Mapping[str, str]]) -> Counter[str]:
    """Returns how many hints wait for each member, by its id. Several nodes may keep a hint for the same key."""
    missed: Counter[str] = Counter()
    for info in infos.values():
        for name, count in info.items():
            if name.startswith("hints_for_"):
                missed[name.removeprefix("hints_for_")] += int(count)
    return missed


def _errors(member: MemberStatus, info: Mapping[str, str]) -> int:
    """Returns how many error replies a member has sent, without those that client libraries handle routinely, such as MOVED."""
    hints = sum(int(info.get(f"errorstat_{code}", "0").removeprefix("count=")) for code in ("MOVED", "NOSCRIPT"))
    return (
        int(info.get("total_error_replies", 0)) - hints - member.refused_commands.get("client|maint_notifications", 0)
    )


def _buckets(text: str) -> list[tuple[str, int]]:
    """Parses a histogram of INFO into each upper bound in seconds, with the number of commands that took at most so long."""
    return [(bound, int(count)) for bound, _, count in (each.partition("=") for each in text.split(",") if each)]


def _flows(document: Document) -> list[tuple[tuple[bytes, bytes], int]]:
    """Returns the pairs (giver, receiver) between which the most slots have yet to move, each with its number of slots."""
    flows: Counter[tuple[bytes, bytes]] = Counter()
    for number, count in document.route_sizes.items() if document.table.routes else ():
        lists = document.routes[number].lists
        now = lists[0]
        planned = lists[-1]
        givers = [node for node in now if node not in planned] or now  # a new copy takes none away
        for giver, taker in zip(givers, (node for node in planned if node not in now), strict=False):
            flows[giver, taker] += count
    return flows.most_common(FLOWS_MAX)
