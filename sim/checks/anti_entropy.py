"""Anti-entropy when all faults are over (R5): replicas become equal, although no client reads them.

    tree       the Merkle tree and the counts of a node fit its records, and neither repair nor scrub found them wrong
    repaired   rounds end with one that finds no difference. Then the owners of each key have the same record
    needless   if no frame was lost, no key is exchanged: a write that is under way is no difference

The trees are checked before the rounds, too, because repairs correct wrong leaves.
"""

from collections.abc import Collection, Iterator, Sequence

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row, split_storage_key
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.record import CHECKSUM_BYTES, is_intact
from ringwise.core.repair.merkle_tree import MerkleTree
from ringwise.storage.store import Store
from sim.cluster import Cluster
from sim.history import Violation
from sim.machine import Machine

LOSSLESS_FAULTS = {"skew"}  # under which every frame arrives
TREES_TIMEOUT_MS = 5_000.0
ROUND_TIMEOUT_MS = 60_000.0
ROUNDS_MAX = 6


def check_repairs(cluster: Cluster, keys: Sequence[bytes], rounds: bool, faults: set[str]) -> Iterator[Violation]:
    """Checks the Merkle trees. With `rounds`, it also runs anti-entropy, and checks that the owners of each key then agree.

    If none of the `faults` can lose a frame, anti-entropy must not have exchanged any key.
    """
    yield from check_trees(cluster)
    if not rounds:
        return
    if all(run_round(cluster) for _ in range(ROUNDS_MAX)):
        yield Violation("repaired", b"", f"{ROUNDS_MAX} rounds, and the last one still found differences")
    yield from check_trees(cluster)
    for key, checksums in cluster.differences(keys):
        yield Violation("repaired", key, f"its owners differ after repair: {checksums}")
    exchanged = sum(node.maintenance.repair.tally.exchanged for node in cluster.nodes)
    if faults and faults <= LOSSLESS_FAULTS and exchanged:
        yield Violation("needless", b"", f"{exchanged} keys were exchanged, although no frame was lost")


def run_round(cluster: Cluster) -> bool:
    """Runs one round of anti-entropy on all nodes. Returns whether it found differences, or a comparison did not finish."""
    tallies = [node.maintenance.repair.tally for node in cluster.nodes]
    before = sum(tally.differing + tally.unanswered for tally in tallies)
    for node in cluster.nodes:
        node.maintenance.repair.begin()
    ended = cluster.scheduler.run_until(
        lambda: not any(node.maintenance.repair.running for node in cluster.nodes), ROUND_TIMEOUT_MS
    )
    return not ended or sum(tally.differing + tally.unanswered for tally in tallies) > before


def check_trees(cluster: Cluster) -> Iterator[Violation]:
    stores = [node.store for node in cluster.nodes]
    cluster.scheduler.run_until(lambda: all(all(store.tree.ready) for store in stores), TREES_TIMEOUT_MS)
    for machine in cluster.machines:
        if machine.node is None:
            continue
        store = machine.node.store
        if not all(store.tree.ready):
            slots = store.tree.ready.count(0)
            yield Violation("tree", b"", f"{machine.name} has not built the trees of {slots} slots")
        store.settle(1_000_000)  # simulated time stands still meanwhile
        records = live_records(machine)
        expected = _build_tree(records)
        for slot in sorted(
            {slot for tree in (store.tree, expected) for each in tree.buckets.values() for slot in each.entries}
        ):
            found, right = ((tree.roots[slot], tree.leaves_of(slot)) for tree in (store.tree, expected))
            if store.tree.ready[slot] and found != right:
                yield Violation("tree", b"", f"{machine.name}: the tree of slot {slot} does not fit its records")
        for prefix, counted, actual in _wrong_counts(store, machine.node.buckets.live, records):
            yield Violation("tree", b"", f"{machine.name} counts {counted} in bucket {prefix.hex()}, and has {actual}")
        if store.mended:
            yield Violation("tree", b"", f"{machine.name} has corrected {store.mended} wrong summaries")


def live_records(machine: Machine) -> dict[bytes, bytes]:
    """Returns the records that a node has in memory or on disk, by row key. Records of flushed or dropped buckets are left
    out.
    """
    node = machine.node
    assert node is not None
    records = {split_storage_key(key)[1]: record for key, record in machine.medium.opened().items()}
    records.update(node.store.ingested_records())
    for layer in reversed(node.store.layers()):
        for table in filter(None, layer):
            records.update(table)
    return {
        row_key: record for row_key, record in records.items() if record and row_key[:BUCKET_BYTES] in node.buckets.live
    }


def _build_tree(records: dict[bytes, bytes]) -> MerkleTree:
    tree = MerkleTree()
    for row_key, record in records.items():
        if not is_memory_row(row_key):
            tree.apply(slot_of_row(row_key), row_key, b"", record[:CHECKSUM_BYTES])
    return tree


def _wrong_counts(
    store: Store, live: Collection[bytes], records: dict[bytes, bytes]
) -> Iterator[tuple[bytes, tuple[int, int], tuple[int, int]]]:
    """Yields (bucket prefix, the store's counts, the true counts) for each bucket whose counts of records and keys are wrong.

    It skips slots whose tree is not ready, and slots with a damaged record, since nobody knows what that record was.
    """
    wanted = bytearray(store.tree.ready)
    for row_key in (row_key for row_key, record in records.items() if not is_intact(record)):
        wanted[slot_of_row(row_key)] = 0
    for prefix in sorted(live):
        own = [
            record for row_key, record in records.items() if row_key.startswith(prefix) and wanted[slot_of_row(row_key)]
        ]
        counts = store.counts(prefix, bytes(wanted))
        assert counts is not None
        actual = len(own), sum(lifetime(record).ends_ms > 0 for record in own)
        if counts[:2] != actual:
            yield prefix, counts[:2], actual
