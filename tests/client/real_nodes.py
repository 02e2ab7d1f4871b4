"""For tests of the client on real nodes."""

from __future__ import annotations

from ringwise import Client

from .conftest import Cluster


def addresses(cluster: Cluster) -> list[str]:
    return [f"127.0.0.1:{cluster.port + node}" for node in range(cluster.nodes)]


def seeing_both(kv: Client, key: str) -> None:
    """Two versions that have not seen each other: both were made from the same context."""
    seen = kv.put(key, "base").context
    kv.put(key, "left", context=seen)
    kv.put(key, "right", context=seen)
