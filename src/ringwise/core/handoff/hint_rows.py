"""Stores hints as rows (R4).

A hint is a row in a bucket of its own, under owner and row key. So the commit log, the memtable and the engine keep it like a
record.
"""

from __future__ import annotations

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data import record
from ringwise.core.data.keys import HINTS
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId

DELETED_AT_ONCE = 500

# A row needs a record. This one has no meaning, and is the same for every hint.
_ACTOR = bytes(record.ACTOR_BYTES)
MARK = record.encode(record.Record([(_ACTOR, 1)], [], [record.Sibling(_ACTOR, 1, 0, 0, 0, "", False, b"")]))


class HintRows:
    """Writes and deletes the rows of hints. It does neither once the store has failed."""

    def __init__(self, shared: SharedState) -> None:
        self._store = shared.store
        self._journal = shared.journal
        self.void: list[tuple[NodeId, list[bytes]]] = []  # hints of flushed buckets, whose rows are still there

    def add(self, target: NodeId, row_key: bytes) -> None:
        self._log(target + row_key, b"", MARK)

    def delete(self, target: NodeId, row_key: bytes) -> None:
        self._log(target + row_key, MARK[record.CHECKSUM], b"")

    def delete_some_void(self) -> None:
        """Deletes the next few rows of hints for flushed buckets (`void`). A flush may leave a million, too many for one
        turn.
        """
        if not self.void:
            return
        target, row_keys = self.void[-1]
        for row_key in row_keys[-DELETED_AT_ONCE:]:
            self.delete(target, row_key)
        del row_keys[-DELETED_AT_ONCE:]
        if not row_keys:
            self.void.pop()

    def _log(self, key: bytes, base: bytes, mark: bytes) -> None:
        if not self._store.failed:
            self._journal.store(slot_of(key), HINTS.row_key(key), base, mark, first=True)
