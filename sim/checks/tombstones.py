"""Tombstone collection when all faults are over (V8): deleted and expired records are removed from every owner.

collected  this happens in bounded time, and none of the records comes back

Collection is suspended while other checks compare owners, since the owners do not drop a record at the same moment.
"""

from collections.abc import Iterator, Sequence

from ringwise.core.data.merging.reading import is_dead
from sim.cluster import Cluster
from sim.history import Violation

TIMEOUT_MS = 60_000.0
STEP_MS = 100.0


def suspend_collection(cluster: Cluster) -> None:
    """Stops all nodes from beginning rounds of tombstone collection, and waits until the running rounds have ended."""
    for node in cluster.nodes:
        node.maintenance.tombstones.suspended = True
    cluster.scheduler.run_until(
        lambda: not any(node.maintenance.tombstones.running for node in cluster.nodes), step_ms=STEP_MS
    )


def check_collection(cluster: Cluster, keys: Sequence[bytes]) -> Iterator[Violation]:
    nodes = cluster.nodes
    # The first owner of a slot collects. Repair brings it the tombstones that only other owners have.
    for node in nodes:
        node.maintenance.repair.begin()
    cluster.scheduler.run_until(lambda: not any(node.maintenance.repair.running for node in nodes), step_ms=STEP_MS)
    for node in nodes:
        node.maintenance.tombstones.suspended = False

    def remaining() -> Iterator[tuple[bytes, str]]:
        """Yields the key and the owner's name for each deleted or expired record that an owner still has."""
        for key in keys:
            for name, record in cluster.replicas(key).items():
                if is_dead(record, nodes[0].wall_ms):
                    yield key, name

    cluster.scheduler.run_until(lambda: not any(remaining()), TIMEOUT_MS, STEP_MS)
    for key, name in remaining():
        states = [
            (node.name, node.maintenance.tombstones.waits_for, node.maintenance.tombstones.waiting) for node in nodes
        ]
        text = f"{name} still has a dead record after {TIMEOUT_MS / 1000:.0f} s. Nodes wait for: {states}"
        yield Violation("collected", key, text)
