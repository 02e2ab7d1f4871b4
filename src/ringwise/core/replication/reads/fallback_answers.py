"""Says when the answer of a fallback node counts for a read (R2).

One that has no copy knows nothing of the key, so it counts only when an owner has answered, too. A quorum also has to span
different machines.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringwise.core.data.collections import deltas
from ringwise.core.data.merging import versions
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.peers.messages import NodeId
from ringwise.core.replication.reads.batch import ReadBatch


def with_copy(batch: ReadBatch, ordinals: Sequence[int], differing: dict[int, bytes]) -> list[int]:
    """Returns those of the reads `ordinals` for which a fallback node has a copy, and marks them as helped by a fallback
    node.

    `differing` has the fallback node's records that differ from this node's, by ordinal.
    """
    records = batch.records
    copies = [i for i in ordinals if _is_copy(differing.get(i, records[i]), records[i])]
    batch.by_fallback = batch.by_fallback.union(copies)
    return copies


def note_no_copy(batch: ReadBatch, node: NodeId, ordinals: Sequence[int]) -> None:
    """Notes that a fallback node has no copy of these keys."""
    batch.without_copy = batch.without_copy or {}
    for ordinal in ordinals:
        batch.without_copy.setdefault(ordinal, []).append(node)
    count_beside_owner(batch, ordinals)


def count_beside_owner(batch: ReadBatch, ordinals: Sequence[int]) -> None:
    """Counts the answers of fallback nodes that have no copy, for those reads that an owner has answered by now."""
    tally = batch.tally
    by_node: dict[NodeId, list[int]] = {}
    for ordinal in filter(tally.is_open, ordinals):
        if not tally.answered(ordinal).isdisjoint(batch.sets[ordinal].serving):
            for node in batch.lacking_copy(ordinal):
                by_node.setdefault(node, []).append(ordinal)
    for node, some in by_node.items():
        batch.by_fallback = batch.by_fallback.union(some)
        batch.counter.count(batch, some, node)


def on_new_machine(fallbacks: Fallbacks, batch: ReadBatch, ordinals: Sequence[int], node: NodeId) -> list[int]:
    """Returns those of the reads `ordinals` that no node on the same machine as `node` has answered yet."""
    new: list[int] = []
    for replicas, some in batch.by_set(ordinals):
        domain = fallbacks.failure_domain(replicas)
        new += [i for i in some if domain(node) not in map(domain, batch.tally.answered(i))]
    return sorted(new)


def _is_copy(reply: bytes, local_record: bytes) -> bool:
    """Returns whether a fallback node has a full copy of the key, and not only some changes that it keeps for an owner (V3).

    If its `reply` is a delta on top of `local_record`, this node's record, then `local_record` is judged instead.
    """
    record = local_record if deltas.is_delta(reply) else reply
    return bool(record) and not versions.is_partial(record)
