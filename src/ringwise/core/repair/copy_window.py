"""The slots that a new owner copies next, from all donors, and then flushes (T4).

The slots of the donors lie between one another. If each donor gave all of its own first, each flush would overlap those of all
other donors, and the engine would have to merge them. A *window* of slots fills most of a memtable, and overlaps no other.
"""

from __future__ import annotations

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.local.interface import Store

FIRST_SLOTS = 32
GROWTH_MAX = 32  # from one window to the next, because few keys tell little about the others
FILLED = 0.8  # of the memtable, by a window
FLUSHED_FROM = 0.2  # with less in the memtable, the next window fits beside it
KEY_BYTES = 230  # of the memtable, beside the record


class CopyWindow:
    """The slots below `end` may be copied."""

    def __init__(self, store: Store, memtable_bytes: int) -> None:
        self.end = 0
        self._store = store
        self._memtable_bytes = memtable_bytes
        self._slots = 0
        self._filled_bytes = 0

    def count(self, keys: int, size_bytes: int) -> None:
        """So many records have come."""
        self._filled_bytes += size_bytes + KEY_BYTES * keys

    def move(self, first: int) -> None:
        """All donors are done with the window. The next one begins at this slot, once the flush of this one has begun."""
        if self._store.pressure >= FLUSHED_FROM and not self._store.flush_taken():
            return
        growth = min(GROWTH_MAX, FILLED * self._memtable_bytes / max(1, self._filled_bytes))
        self._slots = max(1, int(self._slots * growth)) if self._slots else FIRST_SLOTS
        self.end, self._filled_bytes = min(ALL_SLOTS, first + self._slots), 0
