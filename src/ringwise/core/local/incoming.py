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
    """Returns the incoming record unchanged. It serves as the merge function when that record is known to include the local
    one.
    """
    return record


class IncomingRecords:
    """Merges incoming records into this node's own, and stores the results.

    The records come from other nodes, or from transactions on which the owners have agreed.
    """

    def __init__(self, journal: Journal, late_writes: LateWrites) -> None:
        self._journal = journal
        self._late_writes = late_writes

    def store_successors(self, chunk: Chunk, encoded: bytes, only_absent: bool = False) -> list[int]:
        """Stores those records of a chunk that need no merge, and returns the indexes of the others, each of which needs
        `store`.

        A record needs no merge if it was made from this node's present record of the key, as the checksum in its `base`
        shows. With `only_absent`, only the records of keys that have none here are stored. `encoded` is the chunk as it has
        arrived.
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
        """Merges a record into `local`, which is this node's present one. Stores the result, and returns it.

        A caller gives `put` if the result has to go into a batch of writes, or into the log in a shorter form.
        Raises PageUnreadable before the record of the key has changed.
        """
        # hot path
        state = merge(local, record)
        self._late_writes.keep_replaced(row_key, state, local, record)
        if put is not None:
            put(slot, row_key, local, state)
        elif state != local:
            self._journal.store(slot, row_key, local[CHECKSUM], state)
        return state
