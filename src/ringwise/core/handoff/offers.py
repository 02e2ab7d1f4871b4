"""What a handover brings for a key that is evicted, or is a large collection (R4)."""

from __future__ import annotations

from ringwise.core.data.collections.collection_sync import SENT_WHOLE_MAX
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.keys import is_memory_row, is_whole_slot
from ringwise.core.data.record import size_of
from ringwise.core.local.eviction_marks import EvictionMarks

SLOT_BYTES = 8 * 1024  # A hint for a whole slot counts as so many bytes, because its receiver has to list the keys.


def makes_owner_evict(marks: EvictionMarks, row_key: bytes) -> bool:
    """Returns whether a hint is handed over although this node has no record of its key, so that the owner evicts its copy.

    That is so in a `memory` bucket, if the missed write may have been evicted, or the hint is for a whole slot (S7).
    """
    return is_memory_row(row_key) and (is_whole_slot(row_key) or marks.upto(row_key) > 0)


def offer_bytes(row_key: bytes, state: bytes) -> int:
    """Returns how many bytes a key counts in a handover. Above SENT_WHOLE_MAX, a collection is sent as a stub (V4)."""
    if not state and is_whole_slot(row_key):
        return len(row_key) + SLOT_BYTES
    size = size_of(state)
    return len(row_key) + (min(size, SENT_WHOLE_MAX) if isinstance(state, IndexedCollection) else size)
