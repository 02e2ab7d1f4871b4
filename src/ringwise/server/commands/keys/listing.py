"""SCAN, KEYS and DBSIZE on the cluster port, whose clients ask several nodes (connection/cluster_map.py).

Each primary answers SCAN for its slots, as in Redis Cluster. One member answers KEYS and DBSIZE for all keys.
"""

from __future__ import annotations

from math import inf

from ringwise.core.keyspace.named_slots import EVERY_SLOT
from ringwise.server.commands.collections.pages import Cursor, ScanOptions
from ringwise.server.commands.keys import keyspace
from ringwise.server.execute.call import Call
from ringwise.server.execute.planned import planned
from ringwise.wire.replies import Value


@planned
def scan(call: Call, cursor: Cursor, options: ScanOptions) -> Value:
    return keyspace.scan(call, cursor, options, _scanned_slots(call))


@planned
def keys(call: Call, pattern: bytes) -> Value:
    return keyspace.keys(call, pattern) if _lists_keys(call) else []


@planned
def dbsize(call: Call) -> Value:
    return keyspace.dbsize(call) if _lists_keys(call) else 0


def _scanned_slots(call: Call) -> int:
    """Returns the slots that the client may expect from this node. In doubt, these are all: a scan must not miss a key."""
    client = call.client
    node = call.node
    if not client.profile.on_cluster_port or _may_be_python_client(call):
        return EVERY_SLOT
    cluster = client.clients.map_of(node)
    # ioredis forgets a node whose connection breaks. So a member that was down since this client connected does not count.
    relies_on_elder = any(
        node.linked_since.get(member, 0) <= client.activity.connected_ms for member in cluster.listers_before(node.id)
    )
    if node.id not in cluster.members or (cluster.elders(node.id) and not relies_on_elder):
        return EVERY_SLOT
    # Without redirects, a client never learns that its map is old. So it gets all slots that were ever named.
    since_ms = 0 if client.clients.next_sample_ms == inf else client.activity.connected_ms
    return cluster.slots_by_primary.get(node.id, 0) | node.keyspace.named_slots.listed(since_ms)


def _may_be_python_client(call: Call) -> bool:
    """Returns whether this SCAN may come from Ringwise's own client or from an export, which ask only one node. Their connections
    send no greeting, but they always put COUNT first. Other libraries mostly give their name, or MATCH first.
    """
    return not call.client.profile.library_name and call.arguments[2:3] == [b"COUNT"]


def _lists_keys(call: Call) -> bool:
    client = call.client
    return not (client.profile.on_cluster_port and client.clients.map_of(call.node).listers_before(call.node.id))
