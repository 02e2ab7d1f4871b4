"""The hints for one owner, as a node has them in memory (R4)."""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from dataclasses import dataclass, field

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, WHOLE_SLOT, is_memory_row
from ringwise.core.peers.messages import NodeId


@dataclass(eq=False, slots=True)
class OwnerHints:
    """The keys of which one owner has missed writes, and the progress of their delivery."""

    target: NodeId  # as the hints on the disk name it; another node may have taken its place since (T4)
    # By row key: the number of the last write that was missed.
    sequences: dict[bytes, int] = field(default_factory=dict)
    queue: deque[bytes] = field(default_factory=deque)  # keys that are neither under way nor being loaded
    # The row keys of the hints for whole slots, by bucket and slot.
    whole_slots: dict[tuple[bytes, int], bytes] = field(default_factory=dict)
    in_flight: int = 0  # bytes
    allowance: float = 0.0  # bytes that may be sent now
    not_before_ms: float = 0.0

    def in_place_of_dropped(self, row_key: bytes) -> list[bytes]:
        """Returns the row keys of the hints to keep when there is no room for a hint on `row_key`.

        Usually there are none, because repair brings the write (R5). But a write to a `memory` bucket may be evicted by then.
        So it gets one hint for the whole slot, which makes the owner evict its copies there (S7).
        """
        if not is_memory_row(row_key):
            return []
        place = row_key[:BUCKET_BYTES], slot_of_row(row_key)
        return [self.whole_slots.setdefault(place, row_key + WHOLE_SLOT)]

    def forget_buckets(self, prefixes: Container[bytes]) -> list[bytes]:
        """Removes the hints of flushed buckets, and returns their row keys."""
        void = [row_key for row_key in self.sequences if row_key[:BUCKET_BYTES] in prefixes]
        if void:
            self.sequences = {
                key: number for key, number in self.sequences.items() if key[:BUCKET_BYTES] not in prefixes
            }
            self.queue = deque(row_key for row_key in self.queue if row_key in self.sequences)
        return void
