"""Keeps the summaries of a store true to its records: the Merkle tree (R5), the counts, and the expiry index (S9).

    put ─▶ journal: slot, row key, record before, record      four appends for a write, four extends for a frame of writes
    fold ─▶ the tree; the counts of plain values              in the background, and before anything reads the summaries
         └▶ other rows are *unsettled* ─▶ settle ─▶ their counts and due times

To tell when a counter or a hash ends takes as long as to write it. So such a row waits, and is settled once, however often it
is written meanwhile. These further writes are *put aside* as one change, until the row is settled or somebody reads the tree.

Invariants
* The journal, with what is put aside, has every change of a record, so the changes of one row follow upon one another.
* The summary of a slot that is `ready` is that of its records, without the journal, and with each unsettled row as it was before.
  Changes are applied to all slots, because they commute: what a slot lacks can be added later (catch_up.py, scrub.py).
* An unsettled row is in the memtable. So a flush begins only when all rows are settled, and it stores the summaries of
  exactly its records (rows.py).
* Each bucket has a summary of its own, so FLUSHDB reads no record.
* Rows of `memory` buckets are counted, but are in no tree (S7). Hints are in no summary.

The *counts* are the numbers of records, keys and bytes, by bucket and slot. A slot is *ready* if its summaries are complete, and
*unknown* if the scrub has to rebuild them. A bucket is *live* while it is in use, and *void* once it was emptied or dropped.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import chain, compress, islice
from math import ceil
from operator import itemgetter, not_
from sys import maxsize
from typing import Any, TypeAlias

from xxhash import xxh3_64_intdigest

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.head import has_pages
from ringwise.core.data.keys import (
    BUCKET_BYTES,
    HINTS,
    KEY_AT,
    POSITION_BITS,
    is_memory_row,
    key_of,
    position_of,
    slots_of_range,
)
from ringwise.core.data.merging.lifetime import FOR_EVER, NEVER, Lifetime, lifetime, quick_lifetime
from ringwise.core.data.record import CHECKSUM, FORM_AT, PLAIN, size_of
from ringwise.core.local import counts
from ringwise.core.local.counts import PLAIN_KEY, SIZE_AT, Counts
from ringwise.core.repair.bucket_tree import ALL_LEAVES
from ringwise.core.repair.merkle_tree import HASH_SHIFT, MerkleTree
from ringwise.storage.memtable.purge import VoidRows
from ringwise.storage.summaries.bucket import BucketSummary, SlotSummary
from ringwise.storage.summaries.expired import NOTE_BYTES, ExpiredKeys
from ringwise.storage.summaries.expiry_index import KeyExpiryIndex
from ringwise.storage.summaries.remains import KnownRemains

UNSETTLED_MAX = 16_384  # two MiB, and a tenth of a second of work, in slices, before a flush
SETTLED_PER_S = 3_000  # a few percent of a core, for usual records
WAIT_S = 5.0  # while writes come, a row stays unsettled for about so long: less than a tombstone is kept
GATHER_S = 0.02  # a few changes wait so long for more: to begin costs as much as dozens of them
IDLE_MS = 100  # without a write; then rows are settled at once. Others than `keep_up` empty the journal, too
ASIDE_MAX = 1_024  # rows: a few milliseconds to fold
SETTLE_RUN = 128  # rows: about a millisecond
SETTLE_MS = 1.0  # for a call, because rows with many versions take much longer
LARGE_BYTES = 1024 * 1024  # a record may be copied to find its lifetime, so such a one can use up that time alone
SPARSE_SLOTS = 4_096  # to list more takes longer than a walk needs to find that the others are empty

_PREFIX = slice(BUCKET_BYTES)

Tables: TypeAlias = list[dict[bytes, bytes]]


class Summaries:
    def __init__(
        self,
        expiry_index: KeyExpiryIndex,
        parked: KeyExpiryIndex,
        layers: Callable[[], list[Tables]],
        clock_ms: Callable[[], float],
    ) -> None:
        self.tree = MerkleTree()
        self.buckets: dict[bytes, BucketSummary] = {}  # by prefix
        self.expiry_index = expiry_index
        self.parked = parked
        self.note_expiry: Callable[[bytes, int, Lifetime], None] | None = None  # while key events are on (expiries.py)
        self.expired = ExpiredKeys()
        self.remains = KnownRemains()
        self.void = VoidRows()
        self.ended = 0  # So many incarnations with rows have become void.
        # The slot of each row in the memtable whose record has pages, or replaces one that had (storage/pages/flush.py).
        self.paged: dict[bytes, int] = {}
        self.shrunk_bytes = 0  # bytes that records have lost since the start, by a change or their removal
        self.live: frozenset[bytes] = frozenset()
        self.unknown = bytearray(ALL_SLOTS)  # by slot: its summary has to be made anew from its records
        self.mended = 0  # summaries that were found wrong; more than 0 means that changes of records were missed
        # The journal, to which the store appends. Records stay until `keep_up` and not longer, because the next writes are
        # faster in memory that was just freed.
        self.written_slots: list[int] = []
        self.written_row_keys: list[bytes] = []
        self.written_before: list[bytes] = []
        self.written_records: list[bytes] = []
        self._journal: tuple[list[Any], ...] = (
            self.written_slots, self.written_row_keys, self.written_before, self.written_records
        )  # fmt: skip
        # These unsettled rows were written again. Each has its slot, and the checksum that the tree still has. The store
        # leaves their further writes out of the journal.
        self.aside: dict[bytes, tuple[int, bytes]] = {}
        self.folded: set[bytes] | None = None  # row keys, while a listing is under way (listings.py)
        # The scrub makes one slot anew at a time. By bucket, these are the summaries of its rows before a position.
        self.scrubbed: dict[bytes, SlotSummary] = {}
        self.scrubbed_upto = 0
        # Each row has its slot, its old counts, its old due time, and the greater of its sizes before and after the first write.
        self._unsettled: OrderedDict[bytes, tuple[int, int, int, int]] = OrderedDict()
        self._is_void: Callable[[bytes], bool] = lambda _: False
        self._layers = layers  # the tables of memory, newest first
        self._clock_ms = clock_ms
        self._settled_ms = self._written_ms = clock_ms()

    # -- buckets and slots

    def set_live_buckets(self, live: frozenset[bytes], is_void: Callable[[bytes], bool] | None) -> None:
        """Sets the live buckets, which alone are in the Merkle tree, and discards the summaries of void buckets.

        If `is_void` is None, the previous function is used. A bucket that is neither live nor void keeps its summary, since
        the node may yet learn of it.
        """
        self.fold()
        self.live = live
        self._is_void = is_void or self._is_void
        self._begin_scrubbed_slot()
        for prefix, bucket in self.buckets.items():
            if bucket.is_void:
                continue
            self.tree.include(prefix, bucket if prefix in live and not is_memory_row(prefix) else None)
            if prefix not in live and self._is_void(prefix):
                self.void.add(bucket.stored_slots(), counts.unpack(bucket.total).size_bytes)
                bucket.end()
                self.ended += 1
        self.expired.clear(lambda prefix: prefix not in live and self._is_void(prefix))
        if is_void and 1 in self.unknown:
            self.void.add_unknown()

    def bucket_of(self, prefix: bytes) -> BucketSummary | None:
        """Returns a bucket's summary, which it creates if needed. Returns None for hints and for void buckets."""
        if prefix not in self.live and (prefix == HINTS.prefix or self._is_void(prefix)):
            return None
        bucket = self.buckets.get(prefix)
        if bucket is None:
            bucket = self.buckets[prefix] = BucketSummary()
            if prefix in self.live and not is_memory_row(prefix):
                self.tree.include(prefix, bucket)
        return bucket

    def doubt(self, slot: int) -> None:
        """Marks a slot as unknown, for example because a write has replaced a record that could not be read."""
        self.unknown[slot] = 1
        self.tree.forget(slot)
        if self.scrubbed_upto >> POSITION_BITS == slot:
            self._begin_scrubbed_slot()

    def _begin_scrubbed_slot(self) -> None:
        self.scrubbed = {}
        self.scrubbed_upto = self.scrubbed_upto >> POSITION_BITS << POSITION_BITS

    def add(self, slot: int, prefix: bytes, change: SlotSummary) -> None:
        """Applies a change to the summary of a bucket in a slot."""
        if (bucket := self.bucket_of(prefix)) is not None:
            bucket.add(slot, change)
            if prefix in self.tree.buckets:
                self.tree.roots[slot] ^= change.root

    def add_ingested(self, slot: int, prefix: bytes, change: SlotSummary, lifetimes: Mapping[bytes, Lifetime]) -> None:
        """Adds the hashes and counts of ingested rows to a bucket's summary in a slot, and updates the expiry index.

        `lifetimes` says, for each of these rows that is deleted or will expire, when its key ends.
        """
        self.add(slot, prefix, change)
        if self.scrubbed_upto >> POSITION_BITS == slot:
            self._begin_scrubbed_slot()
        self.remains.strike_out(list(lifetimes))
        for row_key, life in lifetimes.items():
            if self.expiry_index.needs_entry(life, NEVER):
                self.expiry_index.add(row_key, life.look_ms)
            if self.note_expiry is not None:
                self.note_expiry(row_key, NEVER, life)

    def counts(self, prefix: bytes, wanted: bytes) -> Counts | None:
        """Returns a bucket's counts in the `wanted` slots, without unsettled changes, or None if such a slot is not ready.

        `wanted` has a 1 for each slot to count. If it is empty, the result is the total of all slots, ready or not.
        """
        if not wanted:
            return counts.unpack(self.buckets[prefix].total if prefix in self.buckets else 0)
        if 0 in self.tree.ready and not self.tree.all_ready(wanted):
            return None
        by_slot = self.buckets[prefix].counts if prefix in self.buckets else {}
        return counts.unpack(sum(compress(by_slot.values(), map(wanted.__getitem__, by_slot))))

    def sizes_of(self, prefixes: Collection[bytes]) -> dict[bytes, tuple[int | None, int]]:
        """Returns an estimate of (keys, bytes) for each bucket, by prefix, without settling any row.

        While some slot is not ready, a count of 0 keys is uncertain, and is given as None.
        """
        self.fold()
        totals = {each: counts.unpack(self.buckets[each].total if each in self.buckets else 0) for each in prefixes}
        keys = {prefix: each.keys for prefix, each in totals.items()}
        sizes = {prefix: each.size_bytes for prefix, each in totals.items()}
        for row_key, (_, counted, _, size) in self._unsettled.items():
            if (prefix := row_key[_PREFIX]) in keys and not counts.keys_in(counted):
                keys[prefix] += 1
                sizes[prefix] += size
        none = None if 0 in self.tree.ready else 0
        return {prefix: (keys[prefix] or none, sizes[prefix]) for prefix in prefixes}

    @property
    def memory_bytes(self) -> int:
        return sum(bucket.memory_bytes for bucket in self.buckets.values()) + NOTE_BYTES * self.expired.count

    def flushed(self) -> None:
        """Notes that the running flush has stored the summaries, as they were at its beginning, in the engine."""
        self.expiry_index.flushed()
        self.parked.flushed()
        for bucket in self.buckets.values():
            bucket.flushed()

    def occupied(self, prefix: bytes) -> bytes:
        """Returns a byte for each slot, which is 1 if the bucket may have rows there.

        Returns b"", which means all slots, if the bucket is not live or uses more than SPARSE_SLOTS slots.
        """
        bucket = self.buckets.get(prefix)
        used = (bucket.entries, self.written_slots) if bucket else (self.written_slots,)
        if prefix not in self.live or max(map(len, used)) > SPARSE_SLOTS:
            return b""
        slots = self.tree.ready.translate(b"\1" + bytes(255))
        for slot in chain(*used):
            slots[slot] = 1
        return bytes(slots)

    def with_keys(self, prefix: bytes, start: int, end: int, limit: int) -> tuple[bytearray, int, dict[int, int]]:
        """Finds the slots between two positions that a scan has to read, because the bucket may have existing keys there.

        It returns a byte for each slot (1: read it), the position at which it has stopped, and the Merkle root of each
        skipped slot that has only dead records. It stops after `limit` slots to read. The bytes are empty, so that no slot is
        skipped, unless most of the bucket's records are dead. They are always empty for a `memory` bucket.
        """
        bucket = self.buckets.get(prefix)
        expired = self.expired.by_slot(prefix)
        total = counts.unpack(bucket.total if bucket else 0)
        dead = total.records - total.keys + self.expired.count_in(prefix)
        is_set_back = self.expiry_index.now_ms < self.expired.latest_ms  # Noted keys may be alive again by this clock.
        is_mostly_dead = dead > max(limit, total.records // 2)
        if bucket is None or not is_mostly_dead or is_set_back or is_memory_row(prefix):
            return bytearray(), end, {}
        slots = self.tree.ready.translate(b"\1" + bytes(255))
        (first, last) = slots_of_range(start, end)
        for slot in chain(self.written_slots, map(itemgetter(0), self._unsettled.values())):
            slots[slot] = 1
        slot = first
        roots = {}
        for slot in range(first, min(last, first + SPARSE_SLOTS)):
            entry = bucket.entries.get(slot)
            slots[slot] |= (0 if entry is None else counts.keys_in(bucket.packed_counts[entry])) != expired.get(slot, 0)
            if entry is not None and not slots[slot] and (root := bucket.root_hashes[entry]):
                roots[slot] = root
            if (limit := limit - slots[slot]) <= 0:
                break
        return slots, min(end, slot + 1 << POSITION_BITS), roots

    # -- changes of records

    @property
    def unsettled(self) -> int:
        """Returns the number of written rows whose counts and expiry entries are not yet updated."""
        return len(self._unsettled)

    @property
    def is_behind(self) -> bool:
        """Returns whether so many rows are unsettled that `keep_up` should run soon. More are tolerated while writes arrive."""
        return len(self._unsettled) > (8 if self._is_idle(self._clock_ms()) else 32) * SETTLE_RUN

    def _is_idle(self, now_ms: float) -> bool:
        return not self.written_row_keys and now_ms - self._written_ms > IDLE_MS

    def keep_up(self) -> bool:
        """Folds the journal and settles some rows, at a limited rate. Returns False if too little time has passed for one row."""
        now_ms = self._clock_ms()
        passed_s = (now_ms - self._settled_ms) / 1000
        allowed = int(passed_s * SETTLED_PER_S)
        is_idle = self._is_idle(now_ms)
        if allowed and (is_idle or passed_s >= GATHER_S or len(self.written_row_keys) >= SETTLE_RUN):
            self._settled_ms = now_ms
            due = ceil(len(self._unsettled) * passed_s / WAIT_S)
            self.settle(SETTLE_RUN if is_idle else min(allowed, due, SETTLE_RUN))
        return allowed > 0

    def fold(self, limit: int = maxsize) -> bool:
        """Folds up to `limit` writes from the journal. Returns whether the journal is empty now."""
        self._take_up(list(self.aside))
        return self._fold(limit)

    def _fold_before_settling(self, row_keys: Iterable[bytes]) -> None:
        if self.written_row_keys:
            self._written_ms = self._clock_ms()
            self._put_aside()
        self._take_up(row_keys)
        if self.written_row_keys:
            self._fold(maxsize)

    def _put_aside(self) -> None:
        """Takes the writes of unsettled rows out of the journal, and keeps each such row's earlier checksum in `aside`."""
        # hot path
        aside = self.aside
        rows = self._unsettled
        if (
            not rows
            or len(aside) >= ASIDE_MAX
            or not any(is_again := list(map(rows.__contains__, self.written_row_keys)))
        ):
            return
        for slot, row_key, before, _ in compress(zip(*self._journal, strict=True), is_again):
            aside.setdefault(row_key, (slot, before[CHECKSUM]))
        for column in self._journal:
            column[:] = compress(column, map(not_, is_again))

    def _take_up(self, row_keys: Iterable[bytes]) -> None:
        """Moves each of these rows from `aside` back into the journal, as one change from its earlier to its present checksum."""
        for row_key in filter(self.aside.__contains__, row_keys) if self.aside else ():
            slot, before = self.aside.pop(row_key)
            change = slot, row_key, before, self._layers()[0][slot].get(row_key, b"")[CHECKSUM]
            for column, value in zip(self._journal, change, strict=True):
                column.append(value)

    def _fold(self, limit: int) -> bool:
        # hot path: `key_of`, `SlotSummary.of` and `add_terms` are written out.
        columns = self._journal
        unsettled = self._unsettled
        hashed = xxh3_64_intdigest
        all_roots = self.tree.roots
        scrubbed_slot = self.scrubbed_upto >> POSITION_BITS
        prefix = HINTS.prefix
        bucket = None
        known = self.remains
        gone = []
        struck = (
            known.strike_out(self.written_row_keys[:limit]) if known.by_row or known.gone or known.reading else None
        )
        for _, slot, row_key, before, record in zip(range(limit), *columns, strict=False):
            if row_key[_PREFIX] != prefix:
                prefix = row_key[:BUCKET_BYTES]
                bucket = self.bucket_of(prefix)
                is_hashed = not is_memory_row(prefix)
                is_live = prefix in self.live
            if bucket is None:
                continue
            if (entry := bucket.changed.get(slot)) is None:
                entry = bucket.open(slot)
            leaf = terms = change = 0
            if is_hashed:
                terms = hashed(row_key + record[CHECKSUM]) if record else 0
                if before:
                    terms ^= hashed(row_key + before[CHECKSUM])
                leaf = (
                    hashed(row_key[KEY_AT : KEY_AT + (row_key[BUCKET_BYTES] << 8 | row_key[BUCKET_BYTES + 1])])
                    >> HASH_SHIFT
                )
                if leaf not in (numbers := bucket.leaf_numbers[entry]):
                    numbers = bucket.add_leaf(entry, leaf)
                if (hashes := bucket.leaf_hashes[entry]) is not None:
                    hashes[leaf if numbers is ALL_LEAVES else numbers.index(leaf)] ^= terms
                bucket.root_hashes[entry] ^= terms
                if is_live:
                    all_roots[slot] ^= terms
            if row_key in unsettled:
                pass
            elif not record or record[FORM_AT] != PLAIN or (before and before[FORM_AT] != PLAIN):
                if not before:
                    unsettled[row_key] = slot, 0, NEVER, len(record)
                elif struck and not record and (remains := struck.get(row_key)) and remains.record is before:
                    change = -remains.counted
                    bucket.count(entry, change)
                    self.shrunk_bytes += remains.counted >> SIZE_AT
                    gone.append(row_key)
                    if self.expired.count:
                        self.expired.note(slot, row_key, None)
                else:
                    life = lifetime(before) if type(before) is bytes else self._lifetime_or_guess(slot, before)
                    unsettled[row_key] = (
                        slot,
                        counts.pack(row_key, before, life),
                        life.due_ms,
                        max(size_of(before), len(record)),
                    )
                    if type(before) is not bytes and has_pages(before):
                        self.paged[row_key] = slot
            elif len(record) != len(before):
                change = (len(record) - len(before) << SIZE_AT) + (
                    0 if before else PLAIN_KEY + (len(row_key) << SIZE_AT)
                )
                bucket.count(entry, change)
                if len(before) > 2 * len(record):
                    self.shrunk_bytes += len(before) - len(record)
            if slot == scrubbed_slot:
                self._add_scrubbed(slot, row_key, SlotSummary(terms << 64 * leaf, terms, change))
        if gone:
            known.add_gone(row_key for row_key in gone if row_key not in unsettled)
        if self.folded is not None:
            self.folded.update(self.written_row_keys[:limit])
        for column in columns:
            del column[:limit]
        return not self.written_row_keys

    def settle(self, limit: int) -> bool:
        """Folds the journal, and settles up to `limit` rows for about a millisecond. Returns whether all are settled."""
        self._fold_before_settling(islice(self._unsettled, limit))
        deadline_ms = self._clock_ms() + SETTLE_MS if self._unsettled else 0.0
        for count in range(1, 1 + min(limit, len(self._unsettled))):
            size = self._settle(*self._unsettled.popitem(last=False))
            if (not count % 8 or size > LARGE_BYTES) and self._clock_ms() >= deadline_ms:
                break
        return not self._unsettled

    def settle_rows(self, row_keys: Collection[bytes]) -> None:
        """Folds the journal, and updates the counts and expiry entries of these rows, if they are unsettled."""
        self._fold_before_settling(row_keys)
        for row_key in row_keys if self._unsettled else ():
            if (before := self._unsettled.pop(row_key, None)) is not None:
                self._settle(row_key, before)

    def _settle(self, row_key: bytes, before: tuple[int, int, int, int]) -> int:
        """Updates the counts and the expiry index for a row's present record. Returns its length, or 0 if it has no summary."""
        slot, counted, due_ms, size = before
        record = self._layers()[0][slot].get(row_key, b"")  # A void row may be gone. One that is held is flushed (S13).
        if type(record) is not bytes and has_pages(record):
            self.paged[row_key] = slot
        if (bucket := self.bucket_of(row_key[:BUCKET_BYTES])) is None:
            return 0
        life = lifetime(record) if type(record) is bytes else self._lifetime_or_guess(slot, record)
        change = counts.pack(row_key, record, life) - counted
        if size > 2 * (left := max(0, (counted + change >> SIZE_AT) - len(row_key))) or row_key in self.paged:
            self.shrunk_bytes += max(0, size - left)
        if change:
            bucket.count(bucket.open(slot), change)
        if self.expiry_index.needs_entry(life, due_ms):
            self.expiry_index.add(row_key, life.look_ms)
        if self.note_expiry is not None:
            self.note_expiry(row_key, due_ms, life)
        if self.expired.count:
            self.expired.note(slot, row_key, None)
        if slot == self.scrubbed_upto >> POSITION_BITS:
            self._add_scrubbed(slot, row_key, SlotSummary(0, 0, change))
        return len(record)

    def _lifetime_or_guess(self, slot: int, record: bytes) -> Lifetime:
        """Returns when a collection's key ends, and when its record can be collected.

        If only the disk can tell, it guesses "never", and has the scrub rebuild the slot's summaries.
        """
        if (life := quick_lifetime(record)) is None:
            self.doubt(slot)
        return life or FOR_EVER

    def _add_scrubbed(self, slot: int, row_key: bytes, change: SlotSummary) -> None:
        if position_of(slot, key_of(row_key)) < self.scrubbed_upto:
            prefix = row_key[:BUCKET_BYTES]
            self.scrubbed[prefix] = self.scrubbed.get(prefix, SlotSummary()).plus(change)
