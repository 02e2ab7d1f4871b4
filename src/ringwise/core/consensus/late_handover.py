"""Hands late writes (core/local/late_writes.py) over to their linearizable keys (V10).

    linearizable read ─▶ has the key seen the state? ─ yes ──────────────────────────────────────▶ the row is deleted
                                                     └ no ─▶ the agreed operation `merge_late` ──────┘

Most of these states have been seen, and a read disturbs no step. After a failure, the handover
begins again: to merge a state twice changes nothing.
"""

from __future__ import annotations

from functools import partial
from math import inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.ring import slot_of
from ringwise.core.consensus.linearizable_keys import LinearizableKeys
from ringwise.core.data import record as records
from ringwise.core.data.collections.deltas import is_delta
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, HINTS, is_memory_row, key_of
from ringwise.core.data.merging.versions import has_seen_all
from ringwise.core.local.late_writes import written_row
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.operations.table import MERGE_LATE, Step
from ringwise.core.sink import OUTLINE, Then
from ringwise.core.timers import SOON

UNDER_WAY_MAX = 64  # keys: a millisecond or two of the event loop


class _ContextReader(Then):
    def need(self) -> int:
        return OUTLINE


class LateHandover(NodeProtocol):
    """Hands over the late writes of this node, in the background."""

    def __init__(self, shared: SharedState, linearizable: LinearizableKeys) -> None:
        super().__init__(shared)
        self._linearizable = linearizable
        self._late = shared.late_writes
        self._bytes = 0  # of the states under way
        self._failed: list[bytes] = []
        self._retry_ms = 0.0
        self._timers.add(self._begin_some, self._late.added)

    def _begin_some(self) -> float:
        late = self._late
        if not late.keys or self._shared.keeps_records:
            return inf
        if self._store.failed:
            return self._now.now_ms + self._config.hint_pause_ms
        if self._now.now_ms >= self._retry_ms:
            self._retry_ms = self._now.now_ms + self._config.hint_pause_ms
            late.queue += self._failed
            self._failed = []
        under_way = len(late.keys) - len(late.queue) - len(self._failed)
        for _ in range(min(len(late.queue), UNDER_WAY_MAX - under_way)):
            if self._bytes < self._config.hint_bytes_in_flight_max:
                self._begin(late.queue.popleft())
        return SOON if late.queue else self._retry_ms

    def _begin(self, key: bytes, is_loaded: bool = False) -> None:
        slot, row, rkey = slot_of(key), HINTS.row_key(key), written_row(key)
        state, bucket = self._store.find(slot, row), self._bucket_of(rkey)
        if state is None and not is_loaded:
            if not self._store.load(slot, row, partial(self._begin, key, True)):
                self._failed.append(key)
        elif state is None:
            self._failed.append(key)
            self._conditions.set(
                "hints_unreadable",
                "this node cannot read a write that it keeps for others, so no deleted keys are removed from the disks",
            )
        elif state and rkey[:BUCKET_BYTES] in self._store.held:  # S13: an undo needs it.
            self._failed.append(key)
        elif bucket is None or not state:
            self._late.delete(key)
        elif is_delta(state) and not is_memory_row(rkey):  # no step has seen it
            self._bytes += records.size_of(state)
            self._merge(key, state, b"")
        else:
            self._bytes += records.size_of(state)
            sink = _ContextReader(partial(self._merge, key, state), lambda _: self._end(key, state, is_done=False))
            self._linearizable.read(key_of(rkey), sink, 0, bucket, ordered=False)

    def _bucket_of(self, rkey: bytes) -> Bucket | None:
        """None if it was flushed (T5)."""
        is_live = rkey[:BUCKET_BYTES] in self._live
        return self._buckets.get(int.from_bytes(rkey[:BUCKET_NUMBER_BYTES], "big")) if is_live else None

    def _merge(self, key: bytes, state: bytes, agreed: bytes) -> None:
        rkey, end = written_row(key), partial(self._end, key, state)
        # S7: an empty key of a cache may have become linearizable after a later write was evicted. So this one is evicted, too.
        if has_seen_all(agreed, state) or (not agreed and is_memory_row(rkey)):
            end(is_done=True)
        elif (bucket := self._bucket_of(rkey)) is None:
            end(is_done=False)
        else:
            step = Step(MERGE_LATE, (bucket.prefix, records.encoded(state)))
            sink = Then(lambda _: end(is_done=True), lambda _: end(is_done=False))
            self._linearizable.update(key_of(rkey), step, sink, 0, bucket)

    def _end(self, key: bytes, state: bytes, *, is_done: bool) -> None:
        self._bytes -= records.size_of(state)
        if is_done and not (self._store.failed or self._shared.keeps_records):
            self._late.delete(key)
        else:
            self._failed.append(key)
