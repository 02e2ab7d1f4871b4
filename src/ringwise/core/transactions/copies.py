"""The records on which a transaction runs, and its working copies of them (R17).

Invariant: a run sees one record of each key, the one that it has found first. The commit compares just that one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consistency import level_named
from ringwise.core.data.merging.linearizable import is_linearizable, needs_settling
from ringwise.core.data.record import memory_size_of
from ringwise.core.errors import Failure, OverLimit
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.group import Aborted, WorkingCopies
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.transactions.orders import Conflict, Terms

KEYS_AT_ONCE = 250  # So many keys are loaded together.
HELD_BYTES_MAX = 256 * 1024 * 1024  # A participant keeps what it has loaded from the disk in memory until it ends.
FIRST_AT_ONCE = 8  # So many are loaded first, when nothing is known of their sizes.


class OwnCopies(WorkingCopies):
    """The working copies of a participant, which are made from this node's own records.

    The callback `repair` makes the records of some keys equal at a majority, and waits for that.
    """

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
        self._loaded_bytes = 0
        self._repairs_all = terms.repairs
        self.rows: dict[bytes, tuple[int, bytes, bytes]] = {}  # Each key has its slot, its row key and its record.
        self.working_copies: dict[bytes, WorkingCopy] = {}
        level = level_named(terms.level)
        self.flags_all = level.linearizable  # The changed keys become linearizable.
        self.flags_some = False
        self._to_flag = {*terms.keys_to_flag}
        self.inquiries = keys.inquiries
        self.needs_barrier = keys.write_barriers.is_on and keys.write_barriers.is_needed(level, bucket)
        self._lag = 0 if self.needs_barrier else stamp_at(shared.config.update_lag_ms)

    def fetch(self, keys: Iterable[bytes], bytes_max: float = inf) -> None:
        """Reads this node's records of these keys into `rows`. It loads about `bytes_max` bytes from the disk at most."""
        # hot path
        bucket = self.bucket
        find = self._shared.store.find
        rows = self.rows
        left = []
        for key in keys:
            if key not in rows:
                slot = bucket.slot_of(key)
                row_key = bucket.heads[len(key)] + key
                if self._repairs_all or (record := find(slot, row_key)) is None or (record and needs_settling(record)):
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
        """Loads the records of these keys into `rows`, and returns their size in memory. Raises OverLimit beyond
        HELD_BYTES_MAX.

        It first calls `repair` if the coordinator has asked for that, or if only an agreed step can tell a key's state (R7).
        Raises Conflict if that state is still unclear afterwards.
        """
        rows = [(self.bucket.slot_of(key), self.bucket.row_key(key)) for key in keys]
        loader = self._shared.loader
        if self._repairs_all or any(map(needs_settling, records := loader.records_of(rows))):
            self._repair(keys)
            records = loader.records_of(rows)
        if any(map(needs_settling, records)):
            raise Conflict
        for key, row, record in zip(keys, rows, records, strict=True):
            self.rows.setdefault(key, (*row, record))
        self._loaded_bytes += (size := sum(map(memory_size_of, records)))
        if self._loaded_bytes > HELD_BYTES_MAX:
            raise OverLimit(f"a transaction may load {HELD_BYTES_MAX} bytes from the disk of one node; divide it")
        return size

    def open(self, key: bytes, changes: bool) -> WorkingCopy:
        # hot path
        if (working_copy := self.working_copies.get(key)) is None:
            working_copy = self.working_copies[key] = self._new_working_copy(key)
        if changes and self.bucket.evicts and not self.rows[key][2] and working_copy.evicted_stamp is None:
            self._keys.hide_evicted(working_copy, *self.rows[key][:2])
        return working_copy

    def working_copy(self, key: bytes, changes: bool = False) -> WorkingCopy:
        """Returns the working copy of a key. Unlike the base class, it keeps no savepoint, because a participant's commands are
        never undone in part. The base class still decides when buffered increments or pushes enter the record.
        """
        # hot path
        working_copy = self.open(key, changes)
        if working_copy.sum is not None:
            return super().working_copy(key, changes)
        working_copy.uses += 1
        return working_copy

    def _new_working_copy(self, key: bytes) -> WorkingCopy:
        """Returns a new working copy, and loads the record if need be. Unless the key is linearizable or has a write barrier, its
        writes get a stamp that is slightly in the past, so that a concurrent plain SET counts as later (R11).
        """
        # hot path
        if key not in self.rows:
            try:
                self.fetch((key,))
            except Failure as failure:  # It must not become the reply to one command.
                raise Aborted(failure) from None
        shared = self._shared
        (_, row_key, record) = self.rows[key]
        working_copy = WorkingCopy(record, self.wall_ms, self.now_ms, shared.dots, shared.clock, self.bucket)
        working_copy.is_unbounded = True
        has_linearizable_flag = record and is_linearizable(record)
        if self.flags_all or (key in self._to_flag and not has_linearizable_flag):
            self.flags_some = working_copy.makes_linearizable = True
        if has_linearizable_flag or working_copy.makes_linearizable:
            self.is_linearizable = True
            self._keys.make_linearizable(working_copy, row_key)
        else:
            working_copy.stamp = shared.clock.issue() - self._lag
        return working_copy


class FetchedCopies(WorkingCopies):
    """The coordinator's working copies of records that it has fetched from leaseholders, which save a round trip for each
    command. Their changes only produce replies, and are never stored.
    """

    def __init__(self, shared: SharedState, bucket: Bucket, wall_ms: int) -> None:
        super().__init__(bucket, wall_ms, wall_ms)
        self._shared = shared
        self.records: dict[bytes, bytes | None] = {}  # None says that only its leaseholder can use the key.
        self._working_copies: dict[bytes, WorkingCopy] = {}

    def open(self, key: bytes, changes: bool) -> WorkingCopy:
        if (working_copy := self._working_copies.get(key)) is None:
            record = self.records[key]
            shared = self._shared
            assert record is not None, "only its holder can use the key"
            working_copy = self._working_copies[key] = WorkingCopy(
                record, self.wall_ms, self.now_ms, shared.dots, shared.clock, self.bucket
            )
        return working_copy
