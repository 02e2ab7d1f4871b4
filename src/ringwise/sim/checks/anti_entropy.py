"""Anti-entropy when all faults are over (R5): replicas become equal, although no client reads them.

    tree       the Merkle tree of a node fits its records, and no repair found a wrong leaf
    repaired   rounds end with one that finds no difference. Then the owners of each key have the same record
    needless   if no frame was lost, no key is exchanged: a write that is under way is no difference

The trees are checked before the rounds, too, because repairs correct wrong leaves.
"""

from collections.abc import Iterator, Sequence

from ringwise.core.cluster.ring import SLOTS, slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, split_storage_key
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.replica.merkle_tree import MerkleTree
from ringwise.sim.cluster import Cluster
from ringwise.sim.history import Violation
from ringwise.sim.machine import Machine

LOSSLESS_FAULTS = {"skew"}  # under which every frame arrives
TREES_TIMEOUT_MS = 5_000.0
ROUND_TIMEOUT_MS = 60_000.0
ROUNDS_MAX = 6


def check_repairs(cluster: Cluster, keys: Sequence[bytes], rounds: bool, faults: set[str]) -> Iterator[Violation]:
    """`rounds`: whether the scenario has anti-entropy. If not, only the trees are checked."""
    yield from _check_trees(cluster)
    if not rounds:
        return
    if all(run_round(cluster) for _ in range(ROUNDS_MAX)):
        yield Violation("repaired", b"", f"{ROUNDS_MAX} rounds, and the last one still found differences")
    yield from _check_trees(cluster)
    for key, checksums in cluster.differences(keys):
        yield Violation("repaired", key, f"its owners differ after repair: {checksums}")
    exchanged = sum(node.repair.tally.exchanged for node in cluster.nodes)
    if faults and faults <= LOSSLESS_FAULTS and exchanged:
        yield Violation("needless", b"", f"{exchanged} keys were exchanged, although no frame was lost")


def run_round(cluster: Cluster) -> bool:
    """Compare each node with its peers. Return whether there were differences, or some comparison did not end."""
    tallies = [node.repair.tally for node in cluster.nodes]
    before = sum(tally.differing + tally.unanswered for tally in tallies)
    for node in cluster.nodes:
        node.repair.begin()
    ended = cluster.scheduler.run_until(
        lambda: not any(node.repair.running for node in cluster.nodes), ROUND_TIMEOUT_MS
    )
    return not ended or sum(tally.differing + tally.unanswered for tally in tallies) > before


def _check_trees(cluster: Cluster) -> Iterator[Violation]:
    stores = [node.store for node in cluster.nodes]
    cluster.scheduler.run_until(lambda: all(all(store.tree.ready) for store in stores), TREES_TIMEOUT_MS)
    for machine in cluster.machines:
        if machine.node is None:
            continue
        store = machine.node.store
        if not all(store.tree.ready):
            slots = SLOTS - sum(store.tree.ready)
            yield Violation("tree", b"", f"{machine.name} has not built the trees of {slots} slots")
        store.fold(1_000_000)
        expected = _build_tree(machine)
        for slot in range(SLOTS) if store.tree.leaves != expected.leaves else ():
            if store.tree.ready[slot] and store.tree.leaves_of(slot) != expected.leaves_of(slot):
                yield Violation("tree", b"", f"{machine.name}: the tree of slot {slot} does not fit its records")
        if store.mended:
            yield Violation("tree", b"", f"{machine.name} has corrected {store.mended} wrong leaves")


def _build_tree(machine: Machine) -> MerkleTree:
    """The tree of the records that a node has in memory and on disk."""
    node = machine.node
    assert node is not None
    records = {split_storage_key(key)[1]: record for key, record in machine.medium.records.items()}
    for layer in reversed(node.store.layers()):
        for table in filter(None, layer):
            records.update(table)
    tree = MerkleTree()
    for rkey, record in records.items():
        if rkey[:BUCKET_BYTES] in node.buckets.live:
            tree.apply(slot_of_row(rkey), rkey, b"", record[:CHECKSUM_BYTES])
    return tree
