"""Stores the records that come to this node, whichever way: by a write, a hint, a repair or a chosen step (V1, V10).

    merge ─▶ keep what the result sets aside as a late write ─▶ store

Most records of a frame were made from this node's own, and need no merge. `store_successors` takes these together.
Only a restore into a new cluster, and the repair of an unreadable record, replace a record instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from ringwise.core.data.merging import versions
from ringwise.core.data.record import CHECKSUM
from ringwise.core.local.journal import Journal
from ringwise.core.local.late_writes import LateWrites
from ringwise.core.peers.chunks import Chunk

Merge: TypeAlias = Callable[[bytes, bytes], bytes]  # It gets this node's record, and the incoming one.
# It gets the slot, the row key, this node's record, and the result of the merge.
Put: TypeAlias = Callable[[int, bytes, bytes, bytes], object]


def successor(_local: bytes, record: bytes) -> bytes:
    """Returns `record` unchanged. It serves as the merge function when `record` is known to include all of the local record."""
    return record


class IncomingRecords:
    """Merges incoming records into this node's own, and stores the results."""

    def __init__(self, journal: Journal, late_writes: LateWrites) -> None:
        self._journal = journal
        self._late_writes = late_writes

    def store_successors(self, chunk: Chunk, encoded: bytes, only_absent: bool = False) -> list[int]:
        """Stores the records of `chunk` that need no merge, as `Journal.store_chunk` does. Returns the ordinals of the others,
        which the caller has to pass to `store`.
        """
        # hot path
        return self._journal.store_chunk(chunk, encoded, only_absent)

    def store(
        self,
        slot: int,
        row_key: bytes,
        local: bytes,
        record: bytes,
        merge: Merge = versions.merge,
        put: Put | None = None,
    ) -> bytes:
        """Merges `record` into this node's record `local`, stores the result by `put` or the journal, and returns it. Raises
        PageUnreadable, and changes nothing, if a page of a large collection cannot be read.
        """
        # hot path
        state = merge(local, record)
        self._late_writes.keep_replaced(row_key, state, local, record)
        if put is not None:
            put(slot, row_key, local, state)
        elif state != local:
            self._journal.store(slot, row_key, local[CHECKSUM], state)
        return state
