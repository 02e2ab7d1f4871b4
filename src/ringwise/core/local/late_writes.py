"""Keeps ordinary states that have met the record of a linearizable key, until the owners have agreed on them (V10).

Fallback nodes, and owners that lack the linearizable flag, acknowledge ordinary writes. A flagged record replaces such a
state, or its owner refuses it. So the state gets a row of its own among the hints, and is handed over from there
(core/consensus/late_handover.py).

    key of the row    six zeros, in the place of an owner | checksum of the state | row key

Invariant: the row is in the log before the record or the hint that had the state is gone.
"""

from __future__ import annotations

from collections import deque

from ringwise.core.cluster.document import NODE_ID_BYTES
from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import HINTS
from ringwise.core.data.merging.copies import meets_linearizable, states_set_aside
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.linearizable import has_linearizable_flag
from ringwise.core.data.record import CHECKSUM_BYTES, encoded
from ringwise.core.local.journal import Journal
from ringwise.core.local.synced_log import SyncedLog
from ringwise.core.timers import Signal

LATE = bytes(NODE_ID_BYTES)  # the keys of these rows begin with it
_ROW_KEY_AT = len(LATE) + CHECKSUM_BYTES


def written_row(key: bytes) -> bytes:
    """Returns the row key of the client's key, given the key of the row that holds a late write of it."""
    return key[_ROW_KEY_AT:]


class LateWrites:
    """Keeps *late writes*: writes that were acknowledged without Paxos, although their key had become linearizable."""

    def __init__(self, journal: Journal, dots: DotSource, synced_log: SyncedLog) -> None:
        self._synced_log = synced_log
        self._dots = dots
        self.keys: set[bytes] = set()
        self.queue: deque[bytes] = deque()  # those that are not being handed over
        self.added = Signal()
        self._journal = journal

    def keep(self, row_key: bytes, state: bytes) -> None:
        """Stores `state` as a late write, unless the same one is kept already."""
        self._dots.retire(state)  # V2: the agreed state may lack the last dots of this node
        key = LATE + state[:CHECKSUM_BYTES] + row_key
        if state and key not in self.keys:
            self._put(key, b"", encoded(state))  # the pages of a collection end with its own key
            self.add(key)

    def keep_replaced(self, row_key: bytes, merged: bytes, local: bytes, incoming: bytes) -> None:
        """Keeps as late writes the ordinary states that the merge of `local` and `incoming` has set aside, if any."""
        # hot path
        if not meets_linearizable(merged, local, incoming):
            return
        self._synced_log.note()
        if merged is incoming and (not local or has_linearizable_flag(local)):  # No ordinary state was here.
            return
        for state in states_set_aside(merged, (local, incoming)):
            self.keep(row_key, state)

    def add(self, key: bytes) -> None:
        """Queues the stored late write in the row `key` to be handed over."""
        if key not in self.keys:
            self.keys.add(key)
            self.queue.append(key)
            self.added.notify()

    def delete(self, key: bytes) -> None:
        """Deletes the row of a late write, once the linearizable key has that write or a later one."""
        self.keys.remove(key)
        self._put(key, key[len(LATE) : _ROW_KEY_AT], b"")

    def _put(self, key: bytes, base: bytes, state: bytes) -> None:
        self._journal.store(slot_of(key), HINTS.row_key(key), base, state, first=True)
