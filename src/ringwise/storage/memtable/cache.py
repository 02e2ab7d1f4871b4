"""The LRU cache of records that were flushed or loaded. Its size in bytes is limited.

The cache is cut into shards, because Python rebuilds a growing dictionary in one go: with a million records that would block
the event loop for 0.3 s, with 4,000 for 0.5 ms. Each shard evicts its least recently used record. The shards rotate, which
comes close to one LRU over all if each has many records. So a small cache has fewer shards.

The record b"" stands for a row that is known to be absent. The record of a *pinned* key stays in memory after its eviction.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence

from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import memory_size_of

SHARDS = 256  # at most
SHARD_BYTES = 2 * 1024 * 1024
ENTRY_BYTES = 260  # what CPython spends on an entry: two objects' headers, the dictionary's cell and the list's node
EXCESS_BYTES_MAX = 8 * 1024 * 1024  # within a turn
SHRINK_BYTES_MAX = 1024 * 1024  # two milliseconds
DROPPED_AT_ONCE = 512  # entries that are looked at: under a millisecond


class RecordCache:
    def __init__(self, bytes_max: int, on_evicted: Callable[[bytes], None]) -> None:
        """`on_evicted` gets the row key of each evicted record, because memory then no longer has all keys of its slot."""
        self.shard_count = min(SHARDS, 1 << (bytes_max // SHARD_BYTES).bit_length())  # it divides SHARDS
        self._shards: list[OrderedDict[bytes, bytes]] = [OrderedDict() for _ in range(self.shard_count)]
        self.bytes_max = bytes_max
        self._on_evicted = on_evicted
        self._next_shard = 0
        self.bytes = 0
        self.needs_trim = False
        self.is_shrinking = False
        # Pinned row keys stay in memory. `pinned` takes a key's record when the LRU evicts it, and `pin_users` has those who
        # need the key.
        self.pinned: dict[bytes, bytes | None] = {}
        self.pin_users: dict[bytes, set[object]] = {}

    def get(self, slot: int, row_key: bytes) -> bytes | None:
        shard = self._shards[slot % self.shard_count]
        record = shard.get(row_key)
        if record is not None:
            shard.move_to_end(row_key)
        elif self.pinned:
            return self.pinned.get(row_key)
        return record

    def peek_many(self, slots: Iterable[int], row_keys: Iterable[bytes]) -> list[bytes | None]:
        """Returns each key's cached record or None, without changing the LRU order. It misses evicted records of pinned keys."""
        shards = self._shards
        count = self.shard_count
        return [shards[slot % count].get(row_key) for slot, row_key in zip(slots, row_keys, strict=True)]

    def entries_among(self, slot: int, row_keys: Sequence[bytes]) -> set[bytes]:
        """Returns those row keys of `slot` that are cached, even as absent, or pinned."""
        shard = self._shards[slot % self.shard_count]
        cached = shard.keys() & row_keys if shard else set()
        return cached | (self.pinned.keys() & row_keys) if self.pinned else cached

    def row_keys(self, slot: int) -> list[bytes]:
        """Returns the row keys in the shard of `slot`, followed by all pinned keys. The list includes keys of other slots."""
        return [*self._shards[slot % self.shard_count], *self.pinned]

    def insert(self, slot: int, row_key: bytes, record: bytes) -> None:
        """Caches a record, and evicts others if needed. The new one stays whatever its size, since commands wait to read it."""
        shard = self._shards[slot % self.shard_count]
        self._remove(shard, row_key)
        shard[row_key] = record
        self.bytes += len(row_key) + memory_size_of(record) + ENTRY_BYTES
        if self.bytes > self.bytes_max:
            self._evict(shard)

    def add_until_trim(self, slot: int, row_key: bytes, record: bytes) -> bool:
        """Adds an entry without evicting any, because a running command expects to find its records again.

        Returns False, and adds nothing, if the cache already exceeds its limit by more than EXCESS_BYTES_MAX.
        """
        if self.bytes > self.bytes_max + EXCESS_BYTES_MAX:
            return False
        self._shards[slot % self.shard_count][row_key] = record
        self.bytes += len(row_key) + (len(record) if type(record) is bytes else memory_size_of(record)) + ENTRY_BYTES
        self.needs_trim = True
        return True

    def trim(self) -> None:
        self.needs_trim = False
        self._evict(None)

    def resize(self, bytes_max: int) -> None:
        """Moves the limit toward `bytes_max`, but evicts nothing yet.

        Many evictions at once would block the event loop, so the limit falls in steps: call it again while `is_shrinking`.
        """
        self.bytes_max = max(bytes_max, min(self.bytes_max, self.bytes - SHRINK_BYTES_MAX))
        self.is_shrinking = self.bytes_max > bytes_max

    def insert_flushed(self, slot: int, records: dict[bytes, bytes]) -> None:
        """Caches the flushed records of one slot. Removed keys, and the evictable keys of `memory` buckets, leave the cache.

        A full cache takes only keys that were cached or pinned, and large decoded values. Any other record counts as evicted at
        once, so that a stream of writes does not push out what clients read.
        """
        shard = self._shards[slot % self.shard_count]
        told = b""
        for row_key, record in records.items():
            is_wanted = row_key in shard
            if is_wanted:
                self._remove(shard, row_key)
            if self.pinned and row_key in self.pinned:
                self.pinned[row_key] = None
                is_wanted = True
            if not record or (is_memory_row(row_key) and not is_linearizable(record)):
                continue
            is_bytes = type(record) is bytes
            size = len(row_key) + (len(record) if is_bytes else memory_size_of(record)) + ENTRY_BYTES
            if is_bytes and not is_wanted and self.bytes + size > self.bytes_max:
                if row_key[:BUCKET_BYTES] != told:  # as in `pass_by`, one key stands for its bucket in this slot
                    told = row_key[:BUCKET_BYTES]
                    self._on_evicted(row_key)
                continue
            shard[row_key] = record
            self.bytes += size
            if self.bytes > self.bytes_max:
                self._evict(shard)

    def pass_by(self, slot: int, records: dict[bytes, bytes]) -> None:
        """Lets the flushed records of one slot bypass the cache: it updates only the keys that are cached or pinned already.

        The records count as evicted, so it calls `on_evicted` with one row key of each bucket.
        """
        shard = self._shards[slot % self.shard_count]
        pinned = self.pinned
        if pinned or (shard and any(map(shard.__contains__, records))):
            self.insert_flushed(
                slot, {row_key: each for row_key, each in records.items() if row_key in shard or row_key in pinned}
            )
        if max(records).startswith((first := min(records))[:BUCKET_BYTES]):
            self._on_evicted(first)
        else:
            for row_key in {row_key[:BUCKET_BYTES]: row_key for row_key in records}.values():
                self._on_evicted(row_key)

    def drop(self, is_void: Callable[[bytes], bool]) -> Iterator[None]:
        """Removes the entries that `is_void` accepts, without calling `on_evicted`, and yields now and then."""
        for shard in filter(None, self._shards):
            row_keys = list(shard)
            for at in range(0, len(row_keys), DROPPED_AT_ONCE):
                for row_key in filter(is_void, row_keys[at : at + DROPPED_AT_ONCE]):
                    self._remove(shard, row_key)
                yield

    def forget_pinned(self, is_void: Callable[[bytes], bool]) -> None:
        """Forgets the evicted records of the pinned keys that `is_void` accepts. The keys stay pinned."""
        self.pinned.update(dict.fromkeys(filter(is_void, self.pinned)))

    def _remove(self, shard: OrderedDict[bytes, bytes], row_key: bytes) -> None:
        record = shard.pop(row_key, None)
        if record is not None:
            self.bytes -= len(row_key) + memory_size_of(record) + ENTRY_BYTES

    def _evict(self, newest: OrderedDict[bytes, bytes] | None) -> None:
        """Evicts records until the cache fits its limit, but spares the most recently used record of the shard `newest`."""
        empty_shards = 0
        while self.bytes > self.bytes_max and empty_shards < self.shard_count:
            self._next_shard = (self._next_shard + 1) % self.shard_count
            shard = self._shards[self._next_shard]
            if len(shard) <= (shard is newest):
                empty_shards += 1
                continue
            empty_shards = 0
            row_key, record = shard.popitem(last=False)
            self.bytes -= (
                len(row_key) + (len(record) if type(record) is bytes else memory_size_of(record)) + ENTRY_BYTES
            )
            if row_key in self.pinned:
                self.pinned[row_key] = record
            if record:
                self._on_evicted(row_key)
