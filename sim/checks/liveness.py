"""What nodes say about each other (R6).

    death    no node is called dead that runs, or pauses for at most two seconds, while the network is good
    unseen   when all faults are over, every node soon calls every other one alive

A death shortly after a real fault does not count, because the suspicion may come from the fault.
"""

from collections.abc import Iterator

from ringwise.core.gossip.packets import State
from sim.cluster import Cluster
from sim.history import Violation

SUSPICION_MS_MAX = 12_000.0  # the longest suspicion of the preset `local`, and the time in which its refutation spreads
TIMEOUT_MS = 20_000.0  # many times the pause after which a dead node is pinged again
STEP_MS = 100.0


def check_liveness(cluster: Cluster) -> Iterator[Violation]:
    def unseen() -> list[str]:
        return [
            f"{observer.name} calls {node.name} {state.name.lower()}"
            for observer in cluster.nodes
            for node in cluster.nodes
            if (state := observer.liveness.state(node.id)) != State.ALIVE
        ]

    all_seen = cluster.scheduler.run_until(lambda: not unseen(), TIMEOUT_MS, STEP_MS)
    for death in cluster.history.deaths:
        if death.time_ms - death.disturbed_ms >= SUSPICION_MS_MAX:
            text = f"{death.observer} called {death.member} dead at {death.time_ms:.1f} ms, without a reason"
            yield Violation("death", b"", text)
    if not all_seen:
        yield Violation("unseen", b"", f"although all faults are over, {', '.join(unseen())}")
