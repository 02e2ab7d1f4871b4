"""Judges a record that some owners of a cache lack: they may have evicted a later write (S7)."""

from __future__ import annotations

from ringwise.core.data.merging import versions
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.local.shared_state import SharedState
from ringwise.core.replication.reads.batch import ReadBatch


def may_be_remnant(
    shared: SharedState, batch: ReadBatch, ordinal: int, record: bytes, others: list[bytes], is_flagged: bool
) -> bool:
    """Returns whether the merged `record` may be outdated, because the owners that lack it may have evicted a later write.

    Read repair must not spread such a record to a majority. For the read of an update, the result is always False, and the
    reader's `few_owners_have` is called instead.
    """
    have = len(others) - others.count(b"")
    lack = len(others) - have if batch.records[ordinal] else batch.copies_read(ordinal) - have
    is_under_way = wall_of(versions.max_stamp(record)) >= shared.now.wall_ms - 2 * shared.config.request_timeout_ms
    if is_under_way or not (lack and shared.eviction_marks.may_be_remnant(batch.row_keys[ordinal], record)):
        return False
    owners = batch.replicas.owners
    shown = batch.copies_read(ordinal) - lack
    if ordinal not in batch.raw:
        return 2 * shown < len(owners) and not is_flagged
    # An update keeps the record only if half of the owners in this data centre have shown it. A linearizable flag would keep an
    # old value for good, so then one owner without the record is enough to drop it.
    near = sum(owner not in shared.topology.distant for owner in owners)
    if batch.owned and ((batch.level is not None and batch.level.synced) or 2 * shown < near):
        batch.sinks[ordinal].few_owners_have(batch.indexes[ordinal])
    return False
