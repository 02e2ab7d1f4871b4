"""Answers that wait for the disk in every sync mode but `off`: those about linearizable keys (R7), and reads at `strong` in
sync mode `batch` (R3).

A node remembers up to which offset its log has anything that such an answer may rest on. So a read waits only while a write of
a linearizable key is on its way to the disk, and never for plain writes.
"""

from __future__ import annotations

from collections import deque

from ringwise.core import turn_end
from ringwise.core.fibers import Work
from ringwise.core.local.interface import Store
from ringwise.core.turn_end import TurnEnd


class SyncedLog:
    """Delays answers until the writes that they depend on are on the disk. The answers keep their order."""

    def __init__(self, store: Store, turn: TurnEnd) -> None:
        self._store = store
        self._turn = turn
        self._offset = 0
        self._new: list[Work] = []
        self._waiting: deque[tuple[int, list[Work]]] = deque()
        self._is_noted = False
        turn.on(turn_end.SYNCED_ANSWERS, self.go_on)

    def note(self) -> None:
        """Makes the callbacks that `after` gets in this turn or later wait until this turn's writes are on the disk."""
        if not self._is_noted:
            self._is_noted = True
            self._turn.asked |= turn_end.SYNCED_ANSWERS

    def after(self, then: Work) -> None:
        """Calls `then` when all noted writes are on the disk or the log has failed, at the end of this turn at the earliest."""
        self._new.append(then)
        self._turn.asked |= turn_end.SYNCED_ANSWERS

    def go_on(self) -> None:
        """Runs the callbacks whose writes are on the disk, and starts a sync for new ones. Call it after the turn's writes
        are logged.
        """
        # hot path
        store = self._store
        waiting = self._waiting
        self._offset = store.log_offset if self._is_noted else max(self._offset, store.awaited)
        self._is_noted = False
        if self._new:
            waiting.append((self._offset, self._new))
            self._new = []
            if self._offset > store.synced:
                store.sync_soon()
        due: list[Work] = []
        while waiting and (waiting[0][0] <= store.synced or store.failed or store.sync_mode == "off"):
            due += waiting.popleft()[1]
        if waiting:
            self._turn.next |= turn_end.SYNCED_ANSWERS
        for then in due:
            then()
