"""The part of read repair that only large strings and collections need (V4, B4)."""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce
from typing import TypeAlias

from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.record import Indexed
from ringwise.core.data.strings.large_string import as_large
from ringwise.core.errors import ReadNotAnswered
from ringwise.core.local.incoming import Merge
from ringwise.core.local.shared_state import SharedState
from ringwise.core.replication.reads.batch import ReadBatch
from ringwise.core.transfer.catch_up import CatchUp

# The pause between two repairs of a large collection. Most of its differences are only writes on their way.
REPAIR_MS = 1_000.0
REPAIRED_MAX = 10_000
REMOTE_COLLECTIONS_MAX = 16
REMOTE_BYTES_MAX = 64 * 1024 * 1024  # memory for all remote collections but the last

Merged: TypeAlias = Callable[[bytes], None]


class LargeMerges:
    def __init__(self, shared: SharedState, catch_up: CatchUp) -> None:
        self._now = shared.now
        self._loader = shared.loader
        self._catch_up = catch_up
        # Large values that this node has fetched without owning them. The next read asks only for their changes.
        self.remote_collections: dict[bytes, Indexed] = {}
        self._next_repair_ms: dict[bytes, float] = {}  # by row key
        self._merging = 0  # the number of reads whose merge is under way

    @property
    def is_quiescent(self) -> bool:
        """Returns False while a merge is under way, because its late repair could bring a deleted key back (V8)."""
        return not self._merging

    def merge(
        self, batch: ReadBatch, ordinal: int, merge: Merge, own: bytes, others: list[bytes], then: Merged
    ) -> None:
        """Merges `others` into `own` in a worker, which may read pages, and calls `then` with the result, or fails the read.

        If this node is an owner, it first joins each record whose merge may take long with its stored record, one at a time.
        """
        row_key = batch.row_keys[ordinal]
        results: list[bytes] = []

        def joined(state: bytes | None) -> None:
            self._merging -= 1
            if state is None:
                batch.sinks[ordinal].failed(batch.indexes[ordinal], ReadNotAnswered(batch.need, batch.need - 1))
            else:
                self.merge(batch, ordinal, merge, state, others, then)

        def merged(fault: PageUnreadable | None) -> None:
            self._merging -= 1
            if fault is None:
                then(results[0])
            else:
                batch.sinks[ordinal].failed(batch.indexes[ordinal], fault.failure)

        self._merging += 1
        if long := [each for each in others if batch.owned and self._catch_up.is_long_join(row_key, own, each)]:
            self._catch_up.join(batch.slots[ordinal], row_key, long[0], joined)
        else:
            self._loader.read_pages(lambda: results.append(reduce(merge, others, own)), merged)

    def may_repair(self, batch: ReadBatch, ordinal: int, record: bytes) -> bool:
        """Returns whether a read should send a repair of a large value, of which this owner has lacked a part.

        It allows that at most once in REPAIR_MS for each key.
        """
        if not batch.owned or record == batch.records[ordinal]:
            return False
        row_key = batch.row_keys[ordinal]
        now_ms = self._now.now_ms
        if now_ms < self._next_repair_ms.get(row_key, 0.0):
            return False
        if len(self._next_repair_ms) >= REPAIRED_MAX:
            self._next_repair_ms.clear()
        self._next_repair_ms[row_key] = now_ms + REPAIR_MS
        return True

    def keep(self, row_key: bytes, record: bytes) -> None:
        """Caches a large value of a key that this node does not own, unless it is too large."""
        collection = as_indexed(record) or as_large(record)
        if collection is None or collection.encoded_size > REMOTE_BYTES_MAX:  # it would keep pages on the disk
            return
        kept = self.remote_collections
        kept.pop(row_key, None)
        kept[row_key] = collection
        while len(kept) > 1 and (
            len(kept) > REMOTE_COLLECTIONS_MAX or sum(each.memory_size for each in kept.values()) > REMOTE_BYTES_MAX
        ):
            del kept[next(iter(kept))]
