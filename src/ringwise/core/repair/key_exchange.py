"""The last step of anti-entropy: if a key still differs after a delay, both nodes get each other's record (R5).

    differs ── repair_confirm_ms ──▶ Read ─▶ does the peer still have the same record?
                                                │ yes                     │ no: a write has reached it
    both records are merged ◀───────────────────┘                         └─▶ left to the next round
     ├─▶ this node's memtable and log, if this node lacked something
     └─▶ Write to the peer, if the peer lacked something

A write that is under way looks like a difference, too. So both records must be unchanged after a while.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import extra_room_of, is_memory_row
from ringwise.core.data.merging.copies import is_refused
from ringwise.core.data.record import CHECKSUM, size_of
from ringwise.core.local.interface import UNREADABLE
from ringwise.core.peers import refusals
from ringwise.core.peers.chunks import Row, encode_offers
from ringwise.core.repair.comparison import DifferingKey
from ringwise.core.repair.record_fetch import RecordFetch
from ringwise.core.repair.report import Reason, reason_of
from ringwise.core.repair.sync_peer import SyncFailed
from ringwise.core.repair.tally import RepairTally

DIFFERING_MAX = 50_000  # keys that wait to be confirmed: those of two seconds at the greatest rate, 20 MB


class KeyExchange:
    """The queue of the keys that differ between this node and one peer."""

    def __init__(
        self,
        fetch: RecordFetch,
        tally: RepairTally,
        leave_out: Callable[[Reason, list[int]], None],
        convert: Callable[[bytes], None],
    ) -> None:
        """Sets up an empty queue. `leave_out` is called with a reason and the slots of keys that could not be repaired.
        `convert` is called with the row key of a linearizable key whose states cannot be merged.
        """
        self._shared = fetch.remote.shared
        self._store = fetch.remote.shared.store
        self._now = fetch.remote.shared.now
        self._config = fetch.remote.shared.config
        self._fetch = fetch
        self._remote = fetch.remote
        self._tally = tally
        self._leave_out = leave_out
        self._convert = convert
        self._differing: deque[DifferingKey] = deque()
        self.batch: list[DifferingKey] = []  # their records are under way (V8)
        self._not_before_ms = 0.0
        self._room_of_key = 1  # The longest key since the queue was empty counts as so many usual ones.

    def __len__(self) -> int:
        return len(self._differing) + len(self.batch)

    def add(self, key: DifferingKey) -> None:
        if is_memory_row(key.row_key) and not (key.local and (key.remote or self._is_missed(key))):
            return  # S7: owners evict different keys
        self._tally.differing += 1
        if key.remote == UNREADABLE:  # the peer may answer from its cache, and leave its disk as it is
            self._leave_out(Reason.UNREADABLE, [key.slot])
        self._room_of_key = max(self._room_of_key if self._differing else 1, 1 + extra_room_of(key.row_key))
        self._differing.append(key)

    def _is_missed(self, key: DifferingKey) -> bool:
        """Returns whether the peer lacks this node's record of a cached key although it cannot have evicted the key."""
        marks = self._shared.eviction_marks
        if not marks.upto(key.row_key):  # The record need not be in memory then.
            return True
        record = self._store.find(key.slot, key.row_key)
        return not marks.may_be_remnant(key.row_key, record or b"")

    def run(self, to_the_end: bool = False) -> None:
        """Exchanges the keys whose delay has passed. It waits for further keys if the queue is full, and with `to_the_end`
        for all.
        """
        while self._differing:
            seen_ms = self._differing[0].seen_ms
            confirm_ms = self._config.repair_confirm_ms
            due_ms = max(self._not_before_ms, seen_ms + confirm_ms)
            if self._now.now_ms < due_ms and not to_the_end and len(self) * self._room_of_key < DIFFERING_MAX:
                return
            self._remote.wait_for_link(due_ms)
            count = sum(key.seen_ms + confirm_ms <= self._now.now_ms for key in self._fetch.next_batch(self._differing))
            due = [self._differing.popleft() for _ in range(count)]
            self._not_before_ms = self._now.now_ms + 1000.0 * len(due) / self._config.repair_keys_per_s
            self.batch = list(filter(self._is_unchanged, due))
            if self.batch:
                self._exchange()
                self.batch = []

    def _is_unchanged(self, key: DifferingKey) -> bool:
        record = self._store.find(key.slot, key.row_key)
        if record is not None and key.local == UNREADABLE:  # it may be only in the cache
            self._leave_out(Reason.UNREADABLE, [key.slot])
        return record is None or record[CHECKSUM] == key.local

    def _exchange(self) -> None:
        rows: list[Row] = []
        size = 0
        for row_key, theirs, state in self._fetch.fetch(self.batch, only_unchanged=True):
            slot = slot_of_row(row_key)
            if state is None:
                self._leave_out(Reason.UNREADABLE, [slot])
            elif is_refused(theirs, state):
                self._convert(row_key)
                self._leave_out(Reason.STILL_DIFFERS, [slot])
            elif state[CHECKSUM] != theirs[CHECKSUM]:
                if rows and size + size_of(state) > self._config.frame_bytes_max:  # B3
                    self._send(rows)
                    rows = []
                    size = 0
                rows.append((slot, row_key, theirs[CHECKSUM], state))
                size += size_of(state)
        if rows:
            self._send(rows)

    def _send(self, rows: list[Row]) -> None:
        slots = [slot for slot, *_ in rows]
        try:
            chunk = encode_offers(rows)
        except PageUnreadable:
            self._leave_out(Reason.UNREADABLE, slots)
            return
        self._tally.sent += len(rows)
        for ordinal, refusal in self._remote.write(chunk):
            if refusal != refusals.LACKING:
                raise SyncFailed(reason_of(refusal))
            # A peer that lacks earlier changes of a collection gets them by itself.
            self._leave_out(Reason.STILL_DIFFERS, slots[ordinal : ordinal + 1])
