"""The last step of anti-entropy: if a key differs at a second look, too, both nodes get each other's record (R5).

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

from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, extra_room_of, is_memory_row
from ringwise.core.data.merging.linearizable import has_mark
from ringwise.core.data.merging.register import decode, is_register
from ringwise.core.data.record import size_of
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import Row, encode_offers
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import DIGEST_BYTES, Answer, NodeId, WriteReply
from ringwise.core.repair.comparison import DifferingKey
from ringwise.core.repair.record_fetch import RecordFetch
from ringwise.core.repair.report import Reason, reason_of
from ringwise.core.repair.tally import RepairTally
from ringwise.core.store.interface import UNREADABLE
from ringwise.core.store.shared_state import SharedState
from ringwise.core.timers import SOON
from ringwise.core.transfer.catch_up import CatchUp

DIFFERING_MAX = 50_000  # keys that wait to be confirmed: those of two seconds at the greatest rate, 20 MB


class KeyExchange(RecordFetch):
    """The differing keys of one comparison with one peer."""

    def __init__(
        self,
        shared: SharedState,
        catch_up: CatchUp,
        peer: NodeId,
        tally: RepairTally,
        then: Callable[[Reason | None], None],
        not_repaired: Callable[[int, Reason], None],
        settle_register: Callable[[bytes], None],
    ) -> None:
        """`then` is called after each step, with a reason if the peer has refused it. `not_repaired` gets the slot of a key
        that still differs."""
        super().__init__(shared, catch_up, peer)
        self._tally = tally
        self._then = then
        self._not_repaired = not_repaired
        self._sent_slots: list[int] = []  # of the records in the last frame
        self._settle_register = settle_register
        self._outgoing: deque[Row] = deque()
        self._not_before_ms = 0.0
        self._room_of_key = 1  # of the longest one since `differing` was empty

    def __len__(self) -> int:
        return len(self.differing) + len(self._batch) + len(self._outgoing)

    @property
    def full(self) -> bool:
        return len(self.differing) * self._room_of_key >= DIFFERING_MAX

    @property
    def is_quiescent(self) -> bool:
        """The exchange has no record in its hands, and waits for none (V8)."""
        return not (self._batch or self._outgoing or self.loading)

    def add(self, key: DifferingKey) -> None:
        if is_memory_row(key.rkey) and not (key.local and key.remote):
            return  # S7: owners evict different keys
        self._tally.differing += 1
        if key.remote == UNREADABLE:  # the peer may answer from its cache, and leave its disk as it is
            self.not_fetched(key)
        self._room_of_key = max(self._room_of_key if self.differing else 1, 1 + extra_room_of(key.rkey))
        self.differing.append(key)

    @property
    def due_ms(self) -> float:
        """When the first difference has lasted long enough, if there is nothing else to do."""
        if self._batch or self._outgoing or not self.differing:
            return SOON
        return self._now.now_ms + self.differing[0].seen_ms - self._confirmed_ms

    @property
    def due(self) -> bool:
        """Whether there is something to send now."""
        if self._batch or self._now.now_ms < self._not_before_ms:
            return False
        return bool(self._outgoing or (self.differing and self.differing[0].seen_ms <= self._confirmed_ms))

    @property
    def _confirmed_ms(self) -> float:
        """Differences that were seen by then have lasted long enough."""
        return self._now.now_ms - self._config.repair_confirm_ms

    def send_next(self, link: Link) -> None:
        """Sends the peer what it lacks, or asks for the next records, if they still differ here."""
        if self._outgoing:
            try:
                chunk = self._chunk()
            except PageUnreadable:
                for slot in self._sent_slots:
                    self._not_repaired(slot, Reason.UNREADABLE)
                self._then(None)
            else:
                self.send(link, messages.Write(self._peers.next_id(), self._topology.epoch, self._clock.last, chunk))
            return
        batch = [key for key in self.take_batch(self._confirmed_ms) if self._is_unchanged(key)]
        if batch:
            self._not_before_ms = self._now.now_ms + 1000.0 * len(batch) / self._config.repair_keys_per_s
            self.fetch(link, batch)

    def _is_unchanged(self, key: DifferingKey) -> bool:
        record = self._store.find(key.slot, key.rkey)
        if record is not None and key.local == UNREADABLE:  # it may be only in the cache
            self.not_fetched(key)
        return record is None or record[:DIGEST_BYTES] == key.local

    def _chunk(self) -> bytes:
        """As many outgoing records of one incarnation as fit into a frame (B3), and one at least."""
        rows: list[Row] = []
        size = 0
        while self._outgoing:
            _, rkey, _, record = self._outgoing[0]
            size += size_of(record)
            if rows and (size > self._config.frame_bytes_max or rkey[:BUCKET_BYTES] != rows[0][1][:BUCKET_BYTES]):
                break
            rows.append(self._outgoing.popleft())
        self._tally.sent += len(rows)
        self._sent_slots = [slot for slot, *_ in rows]
        return encode_offers(rows)

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, WriteReply):
            self.end_request()
            # A peer that lacks earlier changes of a collection gets them by itself.
            for position, slot in enumerate(self._sent_slots):
                if (position, messages.LACKING) in message.refused:
                    self._not_repaired(slot, Reason.STILL_DIFFERS)
            refusals = [code for _, code in message.refused if code != messages.LACKING]
            self._then(reason_of(refusals[0]) if refusals else None)
        else:
            super().answer(link, message)

    def merge(self, key: DifferingKey, record: bytes) -> None:
        if record[:DIGEST_BYTES] == key.remote:
            super().merge(key, record)

    def merged(self, key: DifferingKey, record: bytes, state: bytes, *, changed: bool) -> None:
        self._tally.received += changed
        if is_register(record) and not has_mark(state) and decode(state).accepted < decode(record).accepted:
            self._settle_register(key.rkey)
            self._not_repaired(key.slot, Reason.STILL_DIFFERS)
        elif state[:DIGEST_BYTES] != record[:DIGEST_BYTES]:
            self._outgoing.append((key.slot, key.rkey, record[:DIGEST_BYTES], state))

    def not_fetched(self, key: DifferingKey) -> None:
        self._not_repaired(key.slot, Reason.UNREADABLE)

    def refused(self) -> None:
        self._then(Reason.TOPOLOGY_CHANGED)

    def batch_ended(self, count: int) -> None:
        self._then(None)
