"""SCAN, KEYS and DBSIZE on the cluster port: one node of a client's map lists all keys (connection/cluster_map.py)."""

from __future__ import annotations

from ringwise.server.commands.collections.pages import Cursor, ScanOptions
from ringwise.server.commands.keys import keyspace
from ringwise.server.execute.call import Call
from ringwise.server.execute.planned import planned
from ringwise.wire.replies import Value


@planned
def scan(call: Call, cursor: Cursor, options: ScanOptions) -> Value:
    """In doubt, a node lists all keys: a scan may repeat a key, but not miss one. Any node finishes a scan that has begun."""
    client = call.client
    if client.on_cluster_port:
        cluster = client.clients.map_of(call.node)
        # ioredis forgets a node whose connection breaks. So a member that was down since this client connected does not count.
        relies_on_other = any(
            call.node.linked_since.get(member, 0) <= client.connected_ms
            for member in cluster.listers_before(call.node.id)
        )
        if relies_on_other and not cursor:
            return [b"0", []]
    return keyspace.scan(call, cursor, options)


@planned
def keys(call: Call, pattern: bytes) -> Value:
    return keyspace.keys(call, pattern) if _lists_keys(call) else []


@planned
def dbsize(call: Call) -> Value:
    return keyspace.dbsize(call) if _lists_keys(call) else 0


def _lists_keys(call: Call) -> bool:
    client = call.client
    return not (client.on_cluster_port and client.clients.map_of(call.node).listers_before(call.node.id))
