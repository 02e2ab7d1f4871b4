"""Compares the records of a key before and after a step (R12)."""

from __future__ import annotations

from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.differences import bridge
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging import versions
from ringwise.core.data.record import CHECKSUM_BYTES, head_of, size_of


def to_store(before: bytes, local: bytes, after: bytes) -> bytes:
    """This node had the record `before` when the steps ran, and has `local` by now. Raises PageUnreadable."""
    state = after if is_same_record(local, before) else versions.merge(local, after)
    return collection_sync.ready_to_send(local[:CHECKSUM_BYTES], state, local)


def is_same_record(record: bytes | None, other: bytes) -> bool:
    """A record on disk counts as the same, until it is loaded."""
    return record is None or record is other or (type(record) is bytes and record == other)


def exists(record: bytes, wall_ms: int) -> bool:
    return versions.visible_version(head_of(record), wall_ms) is not None


def size_of_change(before: bytes, after: bytes) -> int:
    """About how many bytes go to the other owners."""
    if after is before:
        return 0
    changes = type(after) is not bytes and collection_sync.changes_since(before[:CHECKSUM_BYTES], after)
    if changes is None:
        bridge(before, after)
        changes = collection_sync.changes_since(before[:CHECKSUM_BYTES], after)
    if changes:
        return sum(map(len, changes))
    return 0 if type(after) is IndexedCollection and after.is_placed else size_of(after)
