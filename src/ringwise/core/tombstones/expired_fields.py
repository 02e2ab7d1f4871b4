"""Removes the fields of living hashes that have expired (V8).

    the collector finds the hash in its index ─▶ an update at `all` removes some fields ─▶ again, while there are more

Fields need no tombstones, so this is an ordinary change. It reads all owners, because one that was cut off may have acknowledged
a longer life for a field (V7). If it fails, the hash is due again later.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from msgspec import msgpack

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.consistency import ALL
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, key_of
from ringwise.core.errors import Failure
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.field_expiry import drop_expired
from ringwise.core.operations.table import Step, name_of
from ringwise.core.sink import Sink
from ringwise.core.updates.updates import Updates

UNDER_WAY_MAX = 8  # updates that begin at once
WAITING_MAX = 10_000  # hashes. Then the collector looks for no more


@dataclass(slots=True)
class _Outcome(Sink):
    fields: ExpiredFields
    row_key: bytes

    def replied(self, index: int, reply: bytes) -> None:
        self.fields.end(self.row_key, has_more=reply == msgpack.encode(True))

    def failed(self, index: int, error: Failure) -> None:
        self.fields.end(self.row_key, has_more=False)


class ExpiredFields:
    """Runs the updates that remove expired fields, for the hashes whose first owner this node is."""

    def __init__(self, shared: SharedState, updates: Updates) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._now = shared.now
        self._config = shared.config
        self.row_keys: set[bytes] = set()  # the hashes that wait, or whose update is under way
        self._updates = updates
        self._new: deque[bytes] = deque()
        self._unfinished: deque[bytes] = deque()  # each of their updates is a long one, so one begins at a time

    @property
    def is_full(self) -> bool:
        return len(self.row_keys) >= WAITING_MAX

    def add(self, row_key: bytes) -> None:
        """Queues a hash for the removal of its expired fields, unless it is queued already, or one of its owners is down."""
        if row_key not in self.row_keys and all(map(self._peers.is_up, self._topology.serving[slot_of_row(row_key)])):
            self.row_keys.add(row_key)
            self._new.append(row_key)

    def begin_some(self) -> None:
        """Starts updates for queued hashes, until UNDER_WAY_MAX are under way."""
        for queue in (self._unfinished, *[self._new] * UNDER_WAY_MAX):
            if queue and len(self.row_keys) - len(self._new) - len(self._unfinished) < UNDER_WAY_MAX:
                self._begin(queue.popleft())

    def _begin(self, row_key: bytes) -> None:
        bucket = self._buckets.get(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES]))
        if bucket is None or row_key[:BUCKET_BYTES] not in self._live or self._shared.keeps_records:
            self.end(row_key, has_more=False)
        else:
            step = Step(name_of(drop_expired), (self._now.wall_ms - self._config.collect_after_ms,))
            self._updates.run(key_of(row_key), step, ALL, _Outcome(self, row_key), 0, bucket)

    def end(self, row_key: bytes, has_more: bool) -> None:
        if has_more:
            self._unfinished.append(row_key)
        else:
            self.row_keys.remove(row_key)
