"""Gets records that this node lacks from a peer. Anti-entropy (R5) and bootstrap (T4) use it.

    differing keys ─▶ a batch of them ─▶ Read ─▶ the peer's records ─▶ merged with this node's (V1) ─▶ memtable and log

No record is overwritten, and no dot is issued. One batch at a time is under way. Its size follows from the records of the last
one, so that a batch has about BATCH_BYTES.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from math import inf

from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import versions
from ringwise.core.data.record import is_intact
from ringwise.core.errors import Failure
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import DIGEST_BYTES, Answer, NodeId, Read, ReadReply, Write, encode
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.repair.comparison import DifferingKey
from ringwise.core.store.shared_state import NodeProtocol, SharedState
from ringwise.core.transfer.catch_up import CatchUp

BATCH_KEYS_FIRST = 32  # the size of the records is not known yet
BATCH_KEYS_MAX = 100  # a key on the disk takes the event loop some twenty microseconds, during which requests wait
BATCH_BYTES = 512 * 1024  # if records vary, twice as much is under way, beside one value of any size: less than 1 MiB


class RecordFetch(NodeProtocol):
    """The differing keys of one peer. A subclass decides which of them to fetch, and when."""

    def __init__(self, shared: SharedState, catch_up: CatchUp, peer: NodeId) -> None:
        super().__init__(shared)
        self._catch_up = catch_up
        self.peer = peer
        self.differing: deque[DifferingKey] = deque()  # still to be fetched
        self.loading = 0  # keys that wait for this node's disk, or for the rest of a large collection
        self.closed = False  # late records are ignored
        self.asked_ms = 0.0
        self.request_id = 0  # of the request that the peer has to answer; 0: none
        self._batch: list[DifferingKey] = []
        self._unanswered: set[int] = set()  # positions in the batch
        self._batch_bytes = 0
        self._batch_keys = BATCH_KEYS_FIRST

    # -- for a subclass

    def merged(self, key: DifferingKey, record: bytes, state: bytes, *, changed: bool) -> None:
        """This node has merged the peer's `record`, or its stub, into `state`. `changed`: the node has lacked something."""

    def not_fetched(self, key: DifferingKey) -> None:
        """One of the nodes could not read the record, or it was damaged on its way."""

    def refused(self) -> None:
        """The peer has another topology document."""

    def batch_ended(self, count: int) -> None:
        """The batch of so many keys is done."""

    def join(self, local: bytes, record: bytes) -> bytes:
        """This node's record with that of the peer."""
        return versions.merge(local, record)

    # -- asking

    @property
    def busy(self) -> bool:
        """No other batch can be fetched yet."""
        return bool(self.request_id or self.loading)

    def take_batch(self, seen_until_ms: float = inf) -> list[DifferingKey]:
        """The next keys, as many as one batch has, and of one incarnation (T5)."""
        batch: list[DifferingKey] = []
        while self.differing and len(batch) < self._batch_keys and self.differing[0].seen_ms <= seen_until_ms:
            if batch and self.differing[0].rkey[:BUCKET_BYTES] != batch[0].rkey[:BUCKET_BYTES]:
                break
            batch.append(self.differing.popleft())
        return batch

    def fetch(self, link: Link, batch: list[DifferingKey]) -> None:
        """Asks the peer for the records of these keys."""
        self._batch, self._batch_bytes = batch, 0
        self._unanswered = set(range(len(batch)))
        slots, rkeys, digests = ([key.slot for key in batch], [key.rkey for key in batch], [key.local for key in batch])
        self.send(
            link, Read(self._peers.next_id(), self._topology.epoch, False, slots, rkeys, digests, background=True)
        )

    def send(self, link: Link, message: Read | Write) -> None:
        self.request_id, self.asked_ms = message.id, self._now.now_ms
        self._peers.ask_in_background(link, message.id, self, encode(message))

    def end_request(self) -> None:
        """The peer's answer is complete, or is ignored from now on."""
        self._peers.end_in_background(self.peer, self.request_id)
        self.request_id = 0

    def give_up_batch(self) -> None:
        """The peer does not answer: the rest of the batch is to be fetched again."""
        self.end_request()
        self.differing.extendleft(self._batch[position] for position in sorted(self._unanswered, reverse=True))
        self._batch, self._unanswered = [], set()

    def close(self) -> None:
        self.end_request()
        self._batch = []
        self.closed = True

    # -- records

    def answer(self, link: Link, message: Answer) -> None:
        """The peer's records, in one message or several."""
        if not isinstance(message, ReadReply):
            return
        reasons = {reason for _, reason in message.refused}
        if reasons & {messages.BEHIND, messages.STALE}:
            sync_topology(self._peers, self._topology, link, reasons)
            self.refused()
            return
        refused = {position for position, _ in message.refused}
        for position in refused & self._unanswered:
            self.not_fetched(self._batch[position])
        for position, record in message.differing:
            if position in self._unanswered:
                self._batch_bytes += len(record)
                self.merge(self._batch[position], record)
        self._unanswered -= {*message.positions, *refused} or set(range(len(self._batch)))
        if not self._unanswered:
            self.end_request()
        self._end_step()

    def merge(self, key: DifferingKey, record: bytes) -> None:
        """Merges the peer's record into this node's own, which may have to be loaded first."""
        if self.closed or self._store.failed or key.rkey[:BUCKET_BYTES] not in self._live:
            return
        if is_stub(record):
            self.loading += 1
            self._catch_up.bring(self.peer, key.slot, key.rkey, partial(self._caught_up, key, record))
            return
        if not is_intact(record):
            self.not_fetched(key)
            return
        local = self._store.find(key.slot, key.rkey)
        if local is None:
            self.loading += 1
            self._loader.load(key.slot, key.rkey, partial(self._loaded, key, record), partial(self._not_loaded, key))
            return
        if self._catch_up.is_long_join(key.rkey, local, record):
            self.loading += 1
            self._catch_up.join(key.slot, key.rkey, record, partial(self._caught_up, key, record))
            return
        self._clock.follow(versions.max_stamp(record), self._now.wall_ms)
        try:
            state = self.join(local, record)
            self._shared.late_writes.keep_replaced(key.rkey, state, local, record)
            if state != local:
                self._journal.store(key.slot, key.rkey, local[:DIGEST_BYTES], state)
        except PageUnreadable:
            self.not_fetched(key)
            return
        self.merged(key, record, state, changed=state != local)

    def _caught_up(self, key: DifferingKey, record: bytes, state: bytes | None) -> None:
        """This node has the changes of a large collection that it lacked, or could not get them."""
        self.loading -= 1
        if not self.closed:
            if state is None:
                self.not_fetched(key)
            else:
                self.merged(key, record, state, changed=state[:DIGEST_BYTES] != key.local)
        self._end_step()

    def _loaded(self, key: DifferingKey, record: bytes) -> None:
        self.loading -= 1
        self.merge(key, record)
        self._end_step()

    def _not_loaded(self, key: DifferingKey, _error: Failure) -> None:
        self.loading -= 1
        self.not_fetched(key)
        self._end_step()

    def _end_step(self) -> None:
        if self._batch and not self.busy:
            count = len(self._batch)
            self._batch_keys = max(1, min(BATCH_KEYS_MAX, BATCH_BYTES // (self._batch_bytes // count + 1)))
            self._batch = []
            self.batch_ended(count)
