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
from ringwise.core.errors import Failure
from ringwise.core.jobs.job import Job
from ringwise.core.local.late_writes import written_row
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import MERGE_LATE, Step
from ringwise.core.sink import OUTLINE, Then
from ringwise.core.timers import SOON

UNDER_WAY_MAX = 64  # keys: a millisecond or two of the event loop


class _ContextReader(Then):
    def need(self) -> int:
        return OUTLINE


class LateHandover:
    """Merges the late writes that this node keeps into their keys, by one job for each write."""

    def __init__(self, shared: SharedState, linearizable: LinearizableKeys) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._config = shared.config
        self._conditions = shared.conditions
        self._linearizable = linearizable
        self._late = shared.late_writes
        self._bytes = 0  # of the states under way
        self._failed: list[bytes] = []
        self._retry_ms = 0.0
        shared.timers.add(self._begin_some, self._late.added)

    def _begin_some(self) -> float:
        """Starts handovers, up to the limits on their number and their bytes. Returns when to run next."""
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
                self._shared.jobs.start(partial(self._hand_over, late.queue.popleft()))
        return SOON if late.queue else self._retry_ms

    def _hand_over(self, key: bytes, job: Job) -> None:
        """Merges the late write that is stored under `key`, and deletes it. After a failure, it is kept for another try."""
        state = self._load(job, key)
        is_done = state is not None and self._deliver(job, written_row(key), state)
        if is_done and not (self._store.failed or self._shared.keeps_records):
            self._late.delete(key)
        else:
            self._failed.append(key)

    def _load(self, job: Job, key: bytes) -> bytes | None:
        """Returns the state of a late write, or None if it cannot be read at present."""
        slot = slot_of(key)
        row_key = HINTS.row_key(key)
        if (state := self._store.find(slot, row_key)) is not None:
            return state
        loaded = job.expect(self._peers.me)
        if not self._store.load(slot, row_key, partial(loaded.take, True)):
            return None
        job.wait_until(lambda: loaded.reply, inf)
        if (state := self._store.find(slot, row_key)) is None:
            self._conditions.set(
                "hints_unreadable",
                "this node cannot read a write that it keeps for others, so no deleted keys are removed from the disks",
            )
        return state

    def _deliver(self, job: Job, row_key: bytes, state: bytes) -> bool:
        """Makes sure that the key has seen the `state` of a late write, and returns whether that write may be deleted."""
        if not state:
            return True
        if row_key[:BUCKET_BYTES] in self._store.held:  # S13: an undo needs it.
            return False
        if (bucket := self._bucket_of(row_key)) is None:
            return True
        size = records.size_of(state)
        self._bytes += size
        try:
            return not self._key_lacks(job, bucket, row_key, state) or self._merge(job, row_key, state)
        except Failure:
            return False
        finally:
            self._bytes -= size

    def _key_lacks(self, job: Job, bucket: Bucket, row_key: bytes, state: bytes) -> bool:
        """Reads the key at `linearizable`, and returns whether `state` still has to be merged into it. May raise a Failure."""
        if is_delta(state) and not is_memory_row(row_key):  # No step has seen it.
            return True
        read = self._linearizable.read
        agreed = job.wait(lambda then: read(key_of(row_key), _ContextReader(then, then), 0, bucket, ordered=False))
        # S7: an empty key of a cache may have become linearizable after a later write was evicted. So this one is evicted, too.
        is_evicted = (
            not agreed and is_memory_row(row_key) and self._shared.eviction_marks.may_be_remnant(row_key, state)
        )
        return not (has_seen_all(agreed, state) or is_evicted)

    def _merge(self, job: Job, row_key: bytes, state: bytes) -> bool:
        """Merges `state` into its key by an agreed step. Returns False if the bucket was flushed. May raise a Failure."""
        if (bucket := self._bucket_of(row_key)) is None:
            return False
        step = Step(MERGE_LATE, (bucket.prefix, records.encoded(state)))
        job.wait(lambda then: self._linearizable.update(key_of(row_key), step, Then(then, then), 0, bucket))
        return True

    def _bucket_of(self, row_key: bytes) -> Bucket | None:
        """Returns the bucket of `row_key`, or None if it has been flushed since the row was written (T5)."""
        is_live = row_key[:BUCKET_BYTES] in self._live
        return self._buckets.get(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES], "big")) if is_live else None
