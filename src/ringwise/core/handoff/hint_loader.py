"""Reads the rows of hints after a start, in the background, so that hints.py has all hints in memory again (R4).

The rows of late writes are in the same bucket, and go back to core/local/late_writes.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster.document import NODE_ID_BYTES
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.data.keys import HINTS, POSITION_BITS
from ringwise.core.local.eviction_marks import MARKS
from ringwise.core.local.late_writes import LATE
from ringwise.core.local.shared_state import SharedState
from ringwise.core.local.step_rows import STEPS
from ringwise.core.peers.messages import NodeId

SLOTS_LOADED = 64  # in one step: a millisecond if the memtable is full
NAMES_LOADED = 1000
LOAD_TRIES_MAX = 20  # for a range that cannot be read


class HintLoader:
    """Calls `restore` with the owner and the row key of each stored hint."""

    def __init__(self, shared: SharedState, restore: Callable[[NodeId, bytes], None]) -> None:
        self._store = shared.store
        self._conditions = shared.conditions
        self._late_writes = shared.late_writes
        self._restore = restore
        self.is_done = False  # All hints are restored.
        self.unreadable = 0  # slots whose hints the disk does not give back
        self._load_from = 0  # the first slot that is still to be listed
        self._load_step = SLOTS_LOADED
        self._tries = 0
        self._is_listing = False
        self._checking = 0  # hints whose rows are being loaded

    @property
    def has_slots_left(self) -> bool:
        return self._load_from < SLOTS

    def go_on(self) -> None:
        if self.has_slots_left and not self._is_listing:
            end_slot = min(self._load_from + self._load_step, SLOTS)
            self._list(self._load_from << POSITION_BITS, end_slot << POSITION_BITS)

    def _list(self, start: int, end: int) -> None:
        self._is_listing = True  # before the call, because the store may answer at once
        if not self._store.names(HINTS.prefix, start, end, NAMES_LOADED, partial(self._listed, end)):
            self._is_listing = False

    def _listed(self, end: int, names: list[tuple[int, bytes]] | None, upto: int) -> None:
        self._is_listing = False
        if names is None:
            self._note_failure()
            return
        self._tries = 0
        for position, key in names:
            if not key.startswith(STEPS) and key != MARKS:
                self._check(position >> POSITION_BITS, key)
        if upto < end:
            self._list(upto, end)
            return
        self._load_from = end >> POSITION_BITS
        if self._load_from % SLOTS_LOADED == 0:
            self._load_step = SLOTS_LOADED
        self._note_progress()

    def _note_failure(self) -> None:
        """Counts a failed listing of hints. After LOAD_TRIES_MAX failures, the slots of the range are listed one by one.

        A single slot that fails as often is skipped, and reported.
        """
        self._tries += not self._store.losses.is_salvaging
        if self._tries >= LOAD_TRIES_MAX:
            self._tries = 0
            if self._load_step == 1:
                self._load_from += 1
                self.unreadable += 1
                self._conditions.set(
                    "hints_unreadable",
                    "this node cannot read which writes it keeps for others, so no deleted keys are removed from the disks",
                )
            self._load_step = 1

    def _check(self, slot: int, key: bytes) -> None:
        """Loads a listed row, which may have been deleted since, and restores its hint. If too many rows are being loaded,
        it restores the hint unchecked, because a needless handover does no harm.
        """
        row_key = HINTS.row_key(key)
        if self._store.find(slot, row_key) is None and self._store.load(
            slot, row_key, partial(self._checked, slot, key)
        ):
            self._checking += 1
        else:
            self._take(slot, key)

    def _checked(self, slot: int, key: bytes) -> None:
        self._checking -= 1
        self._take(slot, key)
        self._note_progress()

    def _take(self, slot: int, key: bytes) -> None:
        if self._store.find(slot, HINTS.row_key(key)) == b"":
            return
        if key.startswith(LATE):
            self._late_writes.add(key)
        else:
            self._restore(key[:NODE_ID_BYTES], key[NODE_ID_BYTES:])

    def _note_progress(self) -> None:
        self.is_done = not (self.has_slots_left or self._checking or self.unreadable)
