"""The `memory` engine, for caches: all records of a bucket are in memory, up to a limit in bytes (S7).

    put ─▶ the bucket's entries, compressed ─▶ above the limit: `victim` ─▶ core/local/eviction.py removes it
        └▶ memtable ─▶ flush ─▶ SSTables: the snapshot. Only a start reads it, in the background

So a snapshot costs only what has changed since the last one, and scans, moves and backups need nothing of their own.

As in Redis, the victim is the worst of some random entries. `lru` takes the one with the earliest last use. `lfu` spares the
half that was used last, so that new keys get a chance. It ranks the others by their number of uses, on top of the rank of the
last victim, so that keys which were popular once do not stay for ever (Arlitt et al. 2000, LFU with dynamic aging).

A linearizable key must not be evicted, or a lock could be taken twice (R7). It is no entry here, but an ordinary row of the
store.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from operator import attrgetter

import msgspec

from ringwise.core.cluster.bucket_rules import LFU
from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.ring import ALL_SLOTS, POSITIONS_END
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS
from ringwise.core.data.merging.linearizable import has_linearizable_flag, is_linearizable
from ringwise.core.data.record import Indexed, encoded, memory_size_of
from ringwise.core.peers.chunks import decode_chunk, encode_chunk
from ringwise.storage.engine import Worker
from ringwise.storage.engines.compression import Compressor, train
from ringwise.storage.memtable.cache import SHARDS, RecordCache
from ringwise.storage.memtable.cold_reads import ColdReads
from ringwise.storage.walks.walk import Rows, Walk, Walks

ENTRY_BYTES = 290  # what CPython spends on an entry, beside the bytes of its key and its record
CANDIDATES = 10  # for one eviction; Redis's `maxmemory-samples` for "very close to true LRU"
LOAD_ROWS = 256  # at once after a start: two milliseconds
FREE_ENTRIES = 2000  # of an emptied bucket, at once: a millisecond

_rank_of = attrgetter("rank")
_last_use_of = attrgetter("last_use")


class _Entry(msgspec.Struct, gc=False):
    slot: int
    row_key: bytes
    index: int  # in the list of all entries
    content: bytes = b""  # the compressed record, or an indexed collection
    size: int = 0
    uses: int = 0
    last_use: int = 0
    rank: int = 0


class MemoryBucket:
    """The entries of one `memory` bucket. FLUSHDB replaces this object by a new one.

    A key without an entry may still be in the *rest of the store*: the memtable and the disk.
    """

    def __init__(self, rules: BucketRules, is_empty: bool, to_train: list[MemoryBucket]) -> None:
        self.rules = rules
        self.size_bytes = 0
        self.compressor = Compressor(has_samples=partial(to_train.append, self))
        self.loaded_upto = POSITIONS_END if is_empty else 0  # The snapshot is loaded up to this position.
        # A slot has a 1 if it may have rows that are no entries, such as linearizable or damaged ones.
        self.has_other_rows = bytearray(ALL_SLOTS)
        self.entries: list[_Entry] = []
        self._shards: list[dict[bytes, _Entry]] = [{} for _ in range(SHARDS)]  # small ones grow without a pause
        # These entries exceed the limit alone. They are evicted first, or each would empty the bucket.
        self._too_large: dict[bytes, _Entry] = {}
        self._uses = 0
        self._victim_rank = 0
        self._rng = random.Random(0)

    def get(self, slot: int, row_key: bytes) -> bytes | None:
        """Returns the key's record, b"" if the key is surely absent, or None if the rest of the store has to be asked."""
        entry = self._shards[slot % SHARDS].get(row_key)
        if entry is not None:
            return self._record(entry)
        return None if self.has_other_rows[slot] or slot >= self.loaded_upto >> POSITION_BITS else b""

    def row_keys(self, slot: int) -> list[bytes]:
        """Returns the row keys of the entries in `slot`, mixed with those of the other slots that share its dictionary."""
        return list(self._shards[slot % SHARDS])

    def use(self, slot: int, row_key: bytes) -> None:
        """Notes a read or a write of the key, for the LRU and LFU rankings."""
        entry = self._shards[slot % SHARDS].get(row_key)
        if entry is not None:
            self._uses += 1
            entry.uses += 1
            entry.last_use = self._uses
            entry.rank = self._victim_rank + entry.uses

    def put(self, slot: int, row_key: bytes, record: bytes) -> None:
        """Stores the record, and notes a use. The record b"", or that of a linearizable key, removes the key's entry instead."""
        shard = self._shards[slot % SHARDS]
        entry = shard.get(row_key)
        if not record or is_linearizable(record):
            self.has_other_rows[slot] |= bool(record)
            if entry is not None:
                self.remove(entry)
            return
        if entry is None:
            entry = shard[row_key] = _Entry(slot, row_key, len(self.entries))
            self.entries.append(entry)
        entry.content = record if isinstance(record, Indexed) else self.compressor.compress(record)
        size = len(row_key) + memory_size_of(entry.content) + ENTRY_BYTES
        self.size_bytes += size - entry.size
        entry.size = size
        if size > self.rules.max_mb << 20:
            self._too_large[row_key] = entry
        self.use(slot, row_key)

    def remove(self, entry: _Entry) -> None:
        del self._shards[entry.slot % SHARDS][entry.row_key]
        self._too_large.pop(entry.row_key, None)
        self.size_bytes -= entry.size
        last = self.entries.pop()
        if last is not entry:
            self.entries[entry.index] = last
            last.index = entry.index

    def spill(self, slot: int, row_key: bytes) -> None:
        """Removes the key's entry, and notes that the rest of the store may still have the key as an ordinary row."""
        self.remove(self._shards[slot % SHARDS][row_key])
        self.has_other_rows[slot] = True

    def victim(self) -> tuple[int, bytes, bytes] | None:
        """Returns (slot, row key, record) of the next entry to evict, or None if the bucket is within its limit."""
        if self.size_bytes <= self.rules.max_mb << 20:
            return None
        if self._too_large:
            _, entry = self._too_large.popitem()
        else:
            candidates = sorted(self._rng.choices(self.entries, k=CANDIDATES), key=_last_use_of)
            entry = min(candidates[: CANDIDATES // 2], key=_rank_of) if self.rules.eviction == LFU else candidates[0]
            self._victim_rank = entry.rank
        return entry.slot, entry.row_key, self._record(entry)

    def _record(self, entry: _Entry) -> bytes:
        return entry.content if isinstance(entry.content, Indexed) else self.compressor.decompress(entry.content)


class MemoryEngine:
    """The `memory` buckets of one store."""

    def __init__(
        self,
        worker: Worker,
        walks: Walks,
        reads: ColdReads,
        cache: RecordCache,
        peek: Callable[[int, bytes], bytes | None],
    ) -> None:
        self.buckets: dict[bytes, MemoryBucket] = {}  # by prefix; changed in place
        self.unlogged: set[bytes] = set()  # the prefixes of the buckets whose log is off
        self._worker = worker
        self._walks = walks
        self._reads = reads
        self._cache = cache
        self._peek = peek
        self._ended: list[MemoryBucket] = []  # their entries are still to be freed
        self._to_train: list[MemoryBucket] = []  # those with enough samples for a dictionary
        self._to_load: list[bytes] = []  # the prefixes of those whose snapshot may not be loaded; the last one is next
        self._loading = 0  # the listing and the reads of a page that are under way

    def set_buckets(self, rules: Mapping[bytes, BucketRules], fresh: Collection[bytes]) -> None:
        """Sets which `memory` buckets exist, and their `rules`, by prefix.

        An added bucket loads its rows from the disk in the background, unless it is in `fresh` and so has no rows yet.
        """
        self._ended += [self.buckets.pop(prefix) for prefix in list(self.buckets) if prefix not in rules]
        for prefix, each in rules.items():
            if prefix not in self.buckets:
                self.buckets[prefix] = MemoryBucket(each, prefix in fresh, self._to_train)
            self.buckets[prefix].rules = each
        self.unlogged = {prefix for prefix, each in rules.items() if not each.log}
        self._to_load = [prefix for prefix, each in reversed(self.buckets.items()) if each.loaded_upto < POSITIONS_END]

    def put_many(self, slots: Sequence[int], row_keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Stores rows that all belong to one bucket. Does nothing if that bucket does not have the engine `memory`."""
        if row_keys and (bucket := self.buckets.get(row_keys[0][:BUCKET_BYTES])):
            for slot, row_key, record in zip(slots, row_keys, records, strict=True):
                bucket.put(slot, row_key, record)

    def as_logged(self, chunk: bytes) -> bytes:
        """Returns the chunk as the commit log should get it: each write to a bucket whose log is off becomes a removal.

        So a crash loses such a key, and does not bring an old value back. Writes of linearizable keys stay.
        """
        if not any(prefix in chunk for prefix in self.unlogged):
            return chunk
        columns = decode_chunk(chunk)
        bases = list(columns.bases)
        records = list(columns.records)
        for at, (slot, row_key, record) in enumerate(
            zip(columns.slots, columns.row_keys, columns.records, strict=True)
        ):
            if record and row_key[:BUCKET_BYTES] in self.unlogged and not is_linearizable(record):
                present = self._peek(slot, row_key) or b""  # the log may lack the state that a change was made from
                bases[at] = b""
                records[at] = encoded(present) if has_linearizable_flag(present) else b""
        return encode_chunk(columns.slots, columns.row_keys, bases, records)

    @property
    def is_busy(self) -> bool:
        return bool(self._ended or self._to_load)

    def background(self) -> None:
        """Does a little background work: frees entries of former buckets, trains compression dictionaries, loads snapshots."""
        if self._ended:
            ended = self._ended[-1]
            for entry in ended.entries[: -FREE_ENTRIES - 1 : -1]:
                ended.remove(entry)
            if not ended.entries:
                self._ended.pop()
        while self._to_train:
            bucket = self._to_train.pop()
            self._worker.submit(partial(train, bucket.compressor.take_samples()), partial(_use_dictionary, bucket))
        while self._to_load and self.buckets[self._to_load[-1]].loaded_upto >= POSITIONS_END:
            self._to_load.pop()
        if self._to_load and not self._loading:
            bucket = self.buckets[prefix := self._to_load[-1]]
            self._loading = 1
            listed = partial(self._load_page, bucket)
            if not self._walks.add(
                Walk({prefix}, bucket.loaded_upto, POSITIONS_END, LOAD_ROWS, b"", listed, removed=False)
            ):
                self._loading = 0

    def _load_page(self, bucket: MemoryBucket, rows: Rows | None, upto: int) -> None:
        if rows is None:  # the disk is damaged there
            slot = bucket.loaded_upto >> POSITION_BITS
            bucket.has_other_rows[slot] = True
            rows = []
            upto = (slot + 1) << POSITION_BITS
        self._loading += len(rows)
        for position, row_key in rows:
            slot = position >> POSITION_BITS
            add = partial(self._add_loaded, bucket, upto, slot, row_key)
            if self._peek(slot, row_key) is not None or not self._reads.load(slot, row_key, add):
                add()
        self._count_loaded(bucket, upto)

    def _add_loaded(self, bucket: MemoryBucket, upto: int, slot: int, row_key: bytes) -> None:
        record = self._peek(slot, row_key)
        if record is None:
            bucket.has_other_rows[slot] = True
        elif record and row_key[:BUCKET_BYTES] in self.buckets:
            bucket.put(slot, row_key, record)
            self._cache.insert_flushed(slot, {row_key: record})
        self._count_loaded(bucket, upto)

    def _count_loaded(self, bucket: MemoryBucket, upto: int) -> None:
        self._loading -= 1
        if not self._loading:
            bucket.loaded_upto = upto


def _use_dictionary(bucket: MemoryBucket, dictionary: bytes | BaseException) -> None:
    if isinstance(dictionary, BaseException):
        raise dictionary  # a bug
    bucket.compressor.use(dictionary)
