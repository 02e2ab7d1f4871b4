"""The keys, bytes and requests of buckets, over all nodes."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ringwise.admin.cluster_status import ASKED_AT_ONCE
from ringwise.admin.node_client import DECISION_TIMEOUT_S, CallError, NodeClient


def with_usage(node: NodeClient, buckets: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Adds keys, bytes and requests to the description of each bucket. Requests count since the start of each node."""
    usage = {each["bucket"]: each for each in node.json("RW.BUCKET", "USAGE", timeout_s=DECISION_TIMEOUT_S)}

    def ask(address: str) -> Any:
        host, _, port = address.rpartition(":")
        try:
            return NodeClient(host, int(port), node.credentials).json("RW.BUCKET", "USAGE")
        except CallError:  # a node that is down has no clients
            return []

    lines = [line.split(" ") for line in node.json("CLUSTER", "NODES").splitlines()]
    requests = Counter({label: each["requests"] for label, each in usage.items()})
    with ThreadPoolExecutor(ASKED_AT_ONCE) as pool:
        for rows in pool.map(ask, {words[1].partition("@")[0] for words in lines if "myself" not in words[2]}):
            requests.update({row["bucket"]: row["requests"] for row in rows})
    return [
        rules | usage[label] | {"requests": requests[label]} if (label := rules["bucket"]) in usage else rules
        for rules in buckets
    ]
