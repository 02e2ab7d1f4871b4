"""Hinted handoff when all faults are over (R4): owners get the writes that they missed.

handed     every hint reaches its owner in bounded time. Then the owners of each key have the same record, without a read or a
           repair, unless a coordinator may have forgotten a write that was under way.
"""

from collections.abc import Iterator, Sequence

from sim.cluster import Cluster
from sim.history import Violation

# Under any other fault, a coordinator may die or lose its disk before it knows that an owner missed a write.
REMEMBERING_FAULTS = {
    "skew",
    "pause",
    "partition",
    "one way",
    "break",
    "loss",
    "disorder",
    "slow disk",
    "cut data centre",
    "cut host",
}
TIMEOUT_MS = 60_000.0


def check_handoff(cluster: Cluster, keys: Sequence[bytes], faults: set[str]) -> Iterator[Violation]:
    def is_idle() -> bool:
        return all(node.hints.ready and not node.hints.waiting for node in cluster.nodes)

    if not cluster.scheduler.run_until(is_idle, TIMEOUT_MS):
        waiting = ", ".join(f"{node.name} {node.hints.waiting}" for node in cluster.nodes)
        yield Violation("handed", b"", f"hints still wait after {TIMEOUT_MS / 1000:.0f} s: {waiting}")
    remembered = not (cluster.history.removed or any(node.hints.dropped for node in cluster.nodes))
    if faults and faults <= REMEMBERING_FAULTS and remembered:
        for key, checksums in cluster.differences(keys):
            yield Violation("handed", key, f"its owners differ after handoff: {checksums}")
