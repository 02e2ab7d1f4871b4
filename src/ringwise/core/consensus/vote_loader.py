"""Reads the rows of an owner's votes after a start (R12). Each group of a joint vote (joint_votes.py) gets a row of its own."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import HINTS, POSITION_BITS
from ringwise.core.data.record import CHECKSUM
from ringwise.core.local.shared_state import SharedState
from ringwise.core.local.step_rows import (
    JOINT,
    STEPS,
    StoredStep,
    decode_row,
    encode_row,
    row_key_of,
    steps_in,
)

NAMES_LOADED = 1000
LOAD_TRIES_MAX = 20
GROUPS_AT_ONCE = 256  # So many take a few milliseconds.


class VoteLoader:
    """Loads this node's logged votes, and calls `then` at the end. For each vote, it calls `restore` with the lane, the vote
    and the checksum of its row. A later vote of the same lane may follow.
    """

    def __init__(
        self, shared: SharedState, restore: Callable[[bytes, StoredStep, bytes], None], then: Callable[[], None]
    ) -> None:
        self._store = shared.store
        self._timers = shared.timers
        self._journal = shared.journal
        self._slot = slot_of(STEPS)  # The rows of votes lie in this slot.
        self._end = self._slot + 1 << POSITION_BITS
        self._restore = restore
        self._then = then
        self._has_begun = False
        self._tries = 0
        self._restored: dict[bytes, tuple[bytes, bytes]] = {}  # Each lane has its ballot, and the checksum of its row.
        self._joint_rows: dict[bytes, bytes] = {}

    def load(self) -> None:
        """Starts to load the votes, unless that is under way or done. After a failure, the next call tries again."""
        if not self._has_begun:
            self._has_begun = True
            self._list(self._slot << POSITION_BITS)

    def _list(self, start: int) -> None:
        if not self._store.names(HINTS.prefix, start, self._end, NAMES_LOADED, self._listed):
            self._has_begun = False

    def _listed(self, names: list[tuple[int, bytes]] | None, upto: int) -> None:
        """Reads the votes in one page of row names. The next page begins at `upto`.

        `names` is None if the listing has failed, and the next `load` then tries again. After LOAD_TRIES_MAX failures, loading
        goes on without the unlisted votes. The condition `hints_unreadable` reports that loss.
        """
        if names is None and self._tries < LOAD_TRIES_MAX:
            self._has_begun = False
            self._tries += not self._store.losses.is_salvaging
            return
        lanes = [key[len(STEPS) :] for _, key in names or () if key.startswith(STEPS)]
        self._read(lanes, self._end if names is None else upto)

    def _read(self, lanes: list[bytes], upto: int, is_fetched: bool = False) -> None:
        """Restores the votes of these lanes, and then lists the page that begins at `upto`. A damaged vote is skipped, as if a
        power cut had lost it. The background check of the disk reports the damage (S4).
        """
        while lanes:
            row = self._store.find(self._slot, row_key := row_key_of(lanes[-1]))
            if row is None and not is_fetched:
                if not self._store.load(self._slot, row_key, partial(self._read, lanes, upto, True)):
                    self._has_begun = False
                return
            lane = lanes.pop()
            is_fetched = False
            if row and lane.startswith(JOINT):
                self._joint_rows[lane] = row
            elif row and lane not in self._restored:
                self._take(lane, decode_row(row), row)
        if upto < self._end:
            self._list(upto)
        else:
            self._divide_joint_rows()

    def _take(self, lane: bytes, step: StoredStep, row: bytes) -> None:
        self._restored[lane] = step.ballot, row[CHECKSUM]
        self._restore(lane, step, row[CHECKSUM])

    def _divide_joint_rows(self) -> None:
        count = 0
        while self._joint_rows and count < GROUPS_AT_ONCE:
            joint_lane, joint_row = self._joint_rows.popitem()
            for lane, step in steps_in(joint_lane, joint_row):
                count += 1
                ballot, base = self._restored.get(lane, (b"", b""))
                if step.ballot > ballot:
                    self._store_row(lane, base, row := encode_row(step))
                    self._take(lane, step, row)
            self._store_row(joint_lane, joint_row[CHECKSUM], b"")
        if self._joint_rows:
            self._timers.after(0, self._divide_joint_rows)
        else:
            self._restored.clear()
            self._then()

    def _store_row(self, lane: bytes, base: bytes, row: bytes) -> None:
        if not self._store.failed:
            self._journal.store(self._slot, row_key_of(lane), base, row)
