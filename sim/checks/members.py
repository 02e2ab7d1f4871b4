"""Changes of the members when all faults are over (T4): slots get to their new owners, and leave nothing behind.

changed    the change ends in bounded time: no slot moves, every node knows it, and those that have left have ended
surplus    a machine has no copy of a key that it does not own
moved      W of the present owners have a write that W of the owners at its time have acknowledged, without reads and repairs

And all the time:

known      no two documents have enough owners of a slot at the same time, so that one could miss the writes of the other
votes      when a write is acknowledged while its slot moves, W of the earlier owners have stored it, and W of the next ones
"""

from collections.abc import Iterator, Sequence
from itertools import permutations

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import key_of
from ringwise.core.data.record import decode
from sim.checks.anti_entropy import live_records
from sim.checks.operations import KeyHistory, histories_by_key
from sim.cluster import Cluster
from sim.history import N, Operation, Violation
from sim.machine import Machine

TIMEOUT_MS = 180_000.0
STEP_MS = 100.0


def unsettled(cluster: Cluster) -> list[str]:
    """Returns a text for each machine that is down, or has work left from a change of the members. It is empty when all is
    done.
    """
    return [text for machine in cluster.machines if (text := _state(machine))]


def check_members(cluster: Cluster) -> Iterator[Violation]:
    if not cluster.scheduler.run_until(lambda: not unsettled(cluster), TIMEOUT_MS, STEP_MS):
        text = f"the members still change after {TIMEOUT_MS / 1000:.0f} s: {'; '.join(unsettled(cluster))}"
        yield Violation("changed", b"", text)
        return
    for machine in cluster.members:
        for key in _surplus(machine):
            yield Violation("surplus", key, f"{machine.name} has a copy, and is no owner")
    yield from _check_moved(cluster)


def _check_moved(cluster: Cluster) -> Iterator[Violation]:
    history = cluster.history
    fallbacks = {operation.number for operation in history.with_fallbacks()}
    for key in histories_by_key(history, cluster.witness).values():
        if key.flushes.all or key.key in history.damaged or not key.key:
            continue
        replicas = cluster.replicas(key.key)
        covered = {
            name: key.versions.with_collected(dict(decode(replica).vector) if replica else {})
            for name, replica in replicas.items()
        }
        for write in key.operations:
            if write.writes and write.outcome == "ok" and write.w > N // 2 and write.number not in fallbacks:
                owners = cluster.counted_by(write, covered)
                lacking = sorted(name for name in owners if key.misses(covered[name], write))
                if len(owners) - len(lacking) < min(write.w, len(owners)):  # N may be smaller now
                    yield key.violation(
                        "moved", f"{write} is missing at {lacking}, of the owners {sorted(covered)}", write
                    )


def _state(machine: Machine) -> str:
    """Returns a text that says why the machine has not settled after a change of the members, or "" if it has."""
    node = machine.node
    if node is None:
        return "" if machine.spare else f"{machine.name} is down"
    if not machine.complete:
        document = node.topology.document
        moves = document.moves_left() if document is not None else 0
        waits_for = [node.topology.name_of(peer) for peer in node.maintenance.bootstrap.waits_for]
        return f"{machine.name} at epoch {node.topology.epoch} knows of {moves} moves, and waits for {waits_for}"
    if not node.maintenance.surplus_copies.is_quiescent:
        return f"{machine.name} looks for surplus copies"
    return "" if node.hints.is_quiescent else f"{machine.name} has {node.hints.waiting} hints"


def _surplus(machine: Machine) -> Iterator[bytes]:
    node = machine.node
    assert node is not None
    for row_key in sorted(live_records(machine)):
        if not node.topology.stores(node.id, slot_of_row(row_key)):
            yield key_of(row_key)


def check_versions(cluster: Cluster) -> Iterator[Violation]:
    """Checks that nodes with different epochs could never form a write quorum and a read quorum of a slot that miss each
    other.

    It replays the times at which the machines got each document, and yields at most one violation.
    """
    names = {member.id: member.name for document in cluster.documents() for member in document.members}
    epochs = sorted(document.epoch for document in cluster.documents() if document.formed)
    known: dict[str, int] = {}  # by machine: the index of its epoch
    got = sorted((time_ms, epoch, name) for name, each in cluster.epochs.items() for time_ms, epoch in each)
    histories = [
        _versions(history) for history in {*zip(*(cluster.replica_sets[epoch] for epoch in epochs), strict=False)}
    ]
    for time_ms, epoch, name in got:
        if epoch not in epochs:
            continue  # no owner has applied a write yet
        known[name] = epochs.index(epoch)
        for history in histories:
            machines: dict[int, set[str]] = {}  # by version
            for machine, index in known.items():
                machines.setdefault(id(history[index]), set()).add(machine)
            versions = {id(version): version for version in history}
            for writers, readers in permutations(machines, 2):
                writing = {node for node, each in names.items() if each in machines[writers]}
                reading = sum(names[node] in machines[readers] for node in versions[readers].serving)
                if versions[writers].is_majority(writing) and 2 * reading > len(versions[readers].owners):
                    text = (
                        f"{name} got epoch {epoch} at {time_ms:.0f} ms. Since then, {sorted(machines[readers])} can answer "
                        f"reads without the writes that only {sorted(machines[writers])} have"
                    )
                    yield Violation("known", b"", text)
                    return


def _versions(history: Sequence[Replicas]) -> list[Replicas]:
    """Returns a slot's owners for each epoch, with equal neighbours replaced by one object, so that `id` identifies each
    period.
    """
    versions = [history[0]]
    for replicas in history[1:]:
        versions.append(versions[-1] if replicas == versions[-1] else replicas)
    return versions


def check_votes(cluster: Cluster) -> Iterator[Violation]:
    """Checks that each write acknowledged during a move of its slot was stored by W of the old owners and by W of the new
    owners.

    It skips a write if the move advanced, as the coordinator saw it, between the creation of the version and the
    acknowledgement.
    """
    names = {member.id: member.name for document in cluster.documents() for member in document.members}
    for key in histories_by_key(cluster.history, cluster.witness).values():
        slot = slot_of(key.key)
        for write in key.operations:
            if not write.writes or write.outcome != "ok" or write.w <= N // 2:
                continue
            versions = key.versions_of(write)
            phases = {_replicas(cluster, slot, each.node, each.time_ms, write.ended_ms) for each in versions}
            replicas = phases.pop() if len(phases) == 1 else None
            if replicas is None or replicas.extra is None or replicas.partner is None:
                continue
            earlier_or_next = [replicas.extra if owner == replicas.partner else owner for owner in replicas.owners]
            for owners in (replicas.owners, earlier_or_next):
                if count_holders(key, write, cluster.counted_by(write, map(names.__getitem__, owners))) < write.w:
                    text = f"{write} was acknowledged, and too few of {sorted(names[owner] for owner in owners)} had it"
                    yield key.violation("votes", text, write)


def _replicas(cluster: Cluster, slot: int, machine: str, from_ms: float, to_ms: float) -> Replicas | None:
    """Returns the owners of a slot as a machine knew them throughout this period, or None if they changed meanwhile."""
    first = _epoch_at(cluster, machine, from_ms)
    later = [epoch for time_ms, epoch in cluster.epochs[machine] if from_ms < time_ms <= to_ms]
    known = {cluster.replica_sets[epoch][slot] for epoch in (first, *later) if epoch}
    return known.pop() if len(known) == 1 else None


def _epoch_at(cluster: Cluster, machine: str, at_ms: float) -> int:
    return max((epoch for time_ms, epoch in cluster.epochs[machine] if time_ms <= at_ms), default=0)


def count_holders(key: KeyHistory, write: Operation, names: list[str]) -> int:
    """Returns how many of the named machines had stored the write when it was acknowledged.

    If the write has several versions, the version with the most copies counts.
    """
    copies = key.versions.copies
    return max(
        sum(copies[name].first_ms(version.dot) <= write.ended_ms for name in names)
        for version in key.versions_of(write)
    )
