"""The reads that confirm an expiry before it is published (expiries.py).

A step judges expiry by the time at which it begins. So one that is under way may still keep the key alive, and the read has to
wait for it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import STRONG
from ringwise.core.errors import Failure
from ringwise.core.leases.granter import Granter
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.sink import OUTLINE, Sink
from ringwise.core.updates.updates import Updates

Then: TypeAlias = Callable[[bytes | None], None]  # gets the record; None if the read has failed


@dataclass(slots=True)
class _Reader(Sink):
    then: Then

    def need(self) -> int:
        return OUTLINE

    def found(self, index: int, record: bytes) -> None:
        self.then(record)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self.then(before)

    def failed(self, index: int, error: Failure) -> None:
        self.then(None)


class ExpiryReads:
    def __init__(self, shared: SharedState, reads: ReadCoordinator, updates: Updates, granter: Granter) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._now = shared.now
        self._reads = reads
        self._updates = updates
        self._leased = granter.names

    def may_be_in_step(self, bucket: Bucket, key: bytes) -> bool:
        """Returns whether this node has granted a lease that covers the key, or has just heard of a
        long step in its slot (B6).
        """
        busy_ms = self._shared.long_steps.since_ms(bucket.slot_of(key), -inf)
        return (
            busy_ms > self._now.now_ms - self._peers.timeout_ms or bucket.row_key(bucket.group_of(key)) in self._leased
        )

    def read(self, bucket: Bucket, key: bytes, then: Then) -> None:
        """Reads the key from a majority of its owners, after any step that may be under way on it."""
        if self.may_be_in_step(bucket, key):
            self._updates.run(key, Step(READ_LATEST), STRONG, _Reader(then), 0, bucket)
        else:
            self._reads.get(key, STRONG, _Reader(then), 0, bucket)
