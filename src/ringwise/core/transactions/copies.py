"""The records on which a transaction runs, and its drafts of them (R17).

Invariant: a run sees one record of each key, the one that it has found first. The commit compares just that one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consistency import level_named
from ringwise.core.data.merging.linearizable import is_linearizable, needs_conversion
from ringwise.core.data.record import memory_size_of
from ringwise.core.errors import Failure
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import Aborted, Drafts
from ringwise.core.transactions.orders import Conflict, Terms

KEYS_AT_ONCE = 250  # So many are loaded together.
FIRST_AT_ONCE = 8  # So many are, before anything is known of their sizes.


class OwnCopies(Drafts):
    """These are the holder's records. `repair` makes those of some keys equal at a majority, and waits for that."""

    def __init__(
        self,
        shared: SharedState,
        keys: LeasedKeys,
        bucket: Bucket,
        terms: Terms,
        repair: Callable[[list[bytes]], None],
    ) -> None:
        super().__init__(bucket, terms.wall_ms, terms.wall_ms)
        self._shared = shared
        self._keys = keys
        self._repair = repair
        self._repairs_all = terms.repairs
        self.rows: dict[bytes, tuple[int, bytes, bytes]] = {}  # Each key has its slot, its row key and its record.
        self.drafts: dict[bytes, Draft] = {}
        self.marks_all = level_named(terms.level).linearizable  # The changed keys become linearizable.
        self.marks_some = False
        self._to_mark = {*terms.marks}
        self.inquiries = keys.inquiries
        self._lag = stamp_at(shared.config.update_lag_ms)

    def fetch(self, keys: Iterable[bytes], bytes_max: float = inf) -> None:
        """Waits for many keys together. It leaves the rest on the disk when it has loaded so many bytes."""
        # hot path
        bucket = self.bucket
        find = self._shared.store.find
        rows = self.rows
        left = []
        for key in keys:
            if key not in rows:
                slot = bucket.slot_of(key)
                row_key = bucket.heads[len(key)] + key
                if (
                    self._repairs_all
                    or (record := find(slot, row_key)) is None
                    or (record and needs_conversion(record))
                ):
                    left.append(key)
                else:
                    rows[key] = slot, row_key, record
        at_once = FIRST_AT_ONCE
        while left and bytes_max > 0:
            some = left[:at_once]
            left = left[at_once:]
            at_once = min(2 * at_once, KEYS_AT_ONCE)
            bytes_max -= self._load(some)

    def _load(self, keys: list[bytes]) -> int:
        """Returns the size of their records. Only an agreed step may convert a record (R7)."""
        rows = [(self.bucket.slot_of(key), self.bucket.row_key(key)) for key in keys]
        loader = self._shared.loader
        if self._repairs_all or any(map(needs_conversion, records := loader.records_of(rows))):
            self._repair(keys)
            records = loader.records_of(rows)
        if any(map(needs_conversion, records)):
            raise Conflict
        for key, row, record in zip(keys, rows, records, strict=True):
            self.rows.setdefault(key, (*row, record))
        return sum(map(memory_size_of, records))

    def open(self, key: bytes, changes: bool) -> Draft:
        # hot path
        if (draft := self.drafts.get(key)) is None:
            draft = self.drafts[key] = self._new_draft(key)
        if changes and self.bucket.evicts and not self.rows[key][2] and draft.evicted_stamp is None:
            self._keys.hide_evicted(draft, self.rows[key][0])
        return draft

    def draft(self, key: bytes, changes: bool = False) -> Draft:
        """A run is never undone in part, so only a pending sum needs a look."""
        # hot path
        draft = self.open(key, changes)
        return draft if draft.sum is None else super().draft(key, changes)

    def _new_draft(self, key: bytes) -> Draft:
        """R11: a plain SET that is under way counts as later, so the stamp lags behind the clock."""
        # hot path
        if key not in self.rows:
            try:
                self.fetch((key,))
            except Failure as failure:  # It must not become the reply to one command.
                raise Aborted(failure) from None
        shared = self._shared
        (_, row_key, record) = self.rows[key]
        draft = Draft(record, self.wall_ms, self.now_ms, shared.dots, shared.clock, self.bucket)
        draft.is_unbounded = True
        has_mark = record and is_linearizable(record)
        if self.marks_all or (key in self._to_mark and not has_mark):
            self.marks_some = draft.marks = True
        if has_mark or draft.marks:
            self.is_linearizable = True
            self._keys.make_linearizable(draft, row_key)
        else:
            draft.stamp = shared.clock.issue() - self._lag
        return draft


class FetchedCopies(Drafts):
    """These spare the coordinator a round trip for each command. Their changes only give replies, and are never stored."""

    def __init__(self, shared: SharedState, bucket: Bucket, wall_ms: int) -> None:
        super().__init__(bucket, wall_ms, wall_ms)
        self._shared = shared
        self.records: dict[bytes, bytes | None] = {}  # None says that only its holder can use the key.
        self._drafts: dict[bytes, Draft] = {}

    def open(self, key: bytes, changes: bool) -> Draft:
        if (draft := self._drafts.get(key)) is None:
            record = self.records[key]
            shared = self._shared
            assert record is not None, "only its holder can use the key"
            draft = self._drafts[key] = Draft(record, self.wall_ms, self.now_ms, shared.dots, shared.clock, self.bucket)
        return draft
