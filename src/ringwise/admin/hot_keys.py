"""The keys that clients use most, over all nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypedDict

from ringwise.admin.cluster_status import ASKED_AT_ONCE
from ringwise.admin.node_client import CallError, Credentials, NodeClient
from ringwise.wire.replies import json_value

FROM_EACH = 100  # keys that each node is asked for; a key that clients use on all nodes may be the first on none


class HotKey(TypedDict):
    bucket: str
    key: Any  # text, or {"base64": …} if the key is not UTF-8
    kind: str
    per_second: float


def most_used(addresses: Iterable[str], credentials: Credentials, count: int) -> list[HotKey]:
    """Returns the `count` keys with the highest rates, summed over the nodes that answer, the hottest first."""

    def ask(address: str) -> Any:
        host, _, port = address.rpartition(":")
        try:
            return NodeClient(host, int(port), credentials).call("RW.HOT", str(FROM_EACH))
        except CallError:  # a node that is down has no clients
            return []

    rates: Counter[tuple[str, bytes, str]] = Counter()
    with ThreadPoolExecutor(ASKED_AT_ONCE) as pool:
        for rows in pool.map(ask, addresses):
            for row in rows:
                rates[row[b"bucket"].decode(), row[b"key"], row[b"kind"].decode()] += row[b"per_second"]
    return [
        {"bucket": bucket, "key": json_value(key), "kind": kind, "per_second": round(rate, 1)}
        for (bucket, key, kind), rate in rates.most_common(count)
    ]
