"""A machine that lost its disk gets its data back, as after `ringwise replace` (T4).

filled     The machine is an ordinary owner in bounded time. Then it has every write that a majority of owners acknowledged before
           the disk was lost, although no client has read it and no repair has run.

Only one machine of a history loses data, because no node could restore a record that all owners have lost.
"""

from collections.abc import Iterator

from ringwise.core.data import record
from sim.checks.operations import histories_by_key
from sim.cluster import REPLACE_PAUSE_MS, Cluster
from sim.history import N, Violation
from sim.machine import Machine

ATTEMPTS_MAX = 225


def check_bootstrap(cluster: Cluster, emptied: Machine) -> Iterator[Violation]:
    yield from _wait_for_data(cluster, emptied)
    history = cluster.history
    fallbacks = {operation.number for operation in history.with_fallbacks()}
    end_ms = max(operation.ended_ms for operation in history.operations)
    for key in histories_by_key(history, cluster.witness).values():
        replicas = cluster.replicas(key.key)
        if emptied.name not in replicas or any(flush.began_ms < end_ms for flush in key.flushes.all):
            continue
        if key.key in history.damaged:  # the same machine may have a record that no node has read and mended yet (S4)
            continue
        covered = key.versions.with_collected(dict(record.decode(replicas[emptied.name]).vector))
        for write in key.operations:
            owned = write.writes and write.outcome == "ok" and write.w > N // 2 and write.number not in fallbacks
            owned = owned and write.datacenter in ("", emptied.datacenter)
            if owned and write.ended_ms < history.emptied_ms[-1] and key.misses(covered, write):
                yield key.violation("filled", f"{emptied.name} got its data back without {write}", write)


def _wait_for_data(cluster: Cluster, emptied: Machine) -> Iterator[Violation]:
    for _ in range(ATTEMPTS_MAX):
        if not emptied.spare and (emptied.node is None or emptied.node.id not in emptied.node.topology.members):
            cluster.ask_to_replace(emptied)
        if cluster.scheduler.run_until(lambda: all(each.complete for each in cluster.members), REPLACE_PAUSE_MS):
            return
    incomplete = ", ".join(machine.name for machine in cluster.members if not machine.complete)
    seconds = ATTEMPTS_MAX * REPLACE_PAUSE_MS / 1000
    yield Violation("filled", b"", f"{incomplete} still lack data {seconds:.0f} s after all faults were over")
