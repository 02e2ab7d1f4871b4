"""A store with several buckets, and the summaries that its records should have."""

from __future__ import annotations

from tests.storage.fakes import BUCKET, StoreMachine, chunk
from xxhash import xxh3_64_digest

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import ALL_SLOTS, slot_of
from ringwise.core.data.keys import BucketIncarnation, is_page, split_storage_key, storage_key
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.versions import Write
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.local import counts
from ringwise.core.local.interface import DueQuestion
from ringwise.core.repair.merkle_tree import MerkleTree
from ringwise.storage.store import StoreConfig

EVERY = b"\1" * ALL_SLOTS
NOW_MS = 1_800_000_000_000
VALUE, TOMBSTONE = Write(b"v"), Write(b"", tombstone=True)
SMALL = StoreConfig(sync_mode="off", memtable_bytes=1_500, cache_bytes=2_000, segment_bytes=2_000)
KEYS = [b"key:%d" % number for number in range(30)] + [b"{tag}%d" % number for number in range(30)]


class Machine(StoreMachine):
    """With several buckets. `check` compares the tree with one that is built from scratch."""

    def __init__(self, config: StoreConfig = SMALL) -> None:
        self.buckets = {0: BUCKET, 1: BucketIncarnation(1, 1), 20: BucketIncarnation(20, 1)}
        self.next_number = 21
        self.asked_ms = 0  # for the records that are due
        self.is_held_up = True  # their collection
        self.stamp = stamp_at(NOW_MS)
        self.dots = DotSource(b"node-1", b"inc1")
        super().__init__(config)

    def open(self) -> None:
        super().open()
        self.store.set_live_buckets(self.live, [], self.void)

    @property
    def void(self) -> list[tuple[bytes, bytes]]:
        """The ranges of earlier incarnations and of dropped buckets."""
        ranges = []
        for number in (0, 1, *range(20, self.next_number)):
            bucket = self.buckets.get(number)
            if bucket is None:
                ranges.append((BucketIncarnation(number, 0).prefix, BucketIncarnation(number + 1, 0).prefix))
            elif bucket.incarnation > 1:
                ranges.append((BucketIncarnation(number, 0).prefix, bucket.prefix))
        return ranges

    @property
    def bucket(self) -> BucketIncarnation:
        return self.buckets[0]

    @property
    def live(self) -> list[bytes]:
        return [bucket.prefix for bucket in self.buckets.values()]

    def flush(self, *numbers: int) -> None:
        """Flush these buckets."""
        for number in numbers:
            self.buckets[number] = BucketIncarnation(number, self.buckets[number].incarnation + 1)
        self.store.set_live_buckets(self.live, [self.buckets[number].prefix for number in numbers], self.void)

    def row(self, key: bytes, number: int = 0) -> tuple[int, bytes]:
        return slot_of(key), self.buckets[number].row_key(key)

    def write(self, key: bytes, framed: bool = False, number: int = 0, write: Write | None = VALUE) -> None:
        """Without a `write`, it removes the record."""
        slot, row_key = self.row(key, number)
        present = self.store.find(slot, row_key)
        if present is None:
            bucket = self.buckets[number]

            def again() -> None:
                if self.buckets.get(number) == bucket:
                    self.write(key, framed, number, write)

            self.store.load(slot, row_key, again)
            self.store.end_turn()
            return
        assert present == self.record_of(row_key), "a key that is reported absent is absent"
        self.stamp += 1
        new = self.dots.write(present, write, self.stamp) if write else b""
        if framed and new:
            assert not self.store.replace_many([slot], [row_key], [present[:8]], [new])
        else:
            self.store.put(slot, row_key, present[:8], new)
        self.store.append([chunk((slot, row_key, present, new))])

    def work(self) -> None:
        """Finish all background work, until all slots are ready."""
        for _ in range(4_000):
            self.time_ms += 20.0
            more = self.store.background(1.0)
            if not (more or self.worker.jobs or self.worker.results or 0 in self.store.tree.ready):
                return
            self.worker.drain()

    def live_records(self) -> dict[bytes, bytes]:
        """Every record of a live bucket, by row key."""
        return {row_key: value for row_key, value in self.all_records().items() if row_key[:6] in self.live}

    def record_of(self, row_key: bytes) -> bytes:
        slot = slot_of_row(row_key)
        for layer in self.store.layers():
            if row_key in layer[slot]:
                return layer[slot][row_key]
        return self.store._ingested.get(slot, row_key) or self.medium.records.get(storage_key(slot, row_key), b"")

    def all_records(self) -> dict[bytes, bytes]:
        records = {split_storage_key(key)[1]: value for key, value in self.medium.records.items()}
        for rows in (self.store._ingested._frozen, self.store._ingested.new):
            records.update(
                (split_storage_key(key)[1], value) for run in rows.runs() for key, value in run if not is_page(key)
            )
        for layer in reversed(self.store.layers()):
            for table in filter(None, layer):
                records.update(table)
        return records

    def truth(self) -> MerkleTree:
        tree = MerkleTree()
        for row_key, value in self.live_records().items():
            tree.apply(slot_of_row(row_key), row_key, b"", value[:8])
        return tree

    def check(self) -> None:
        """The tree and the counts of each slot that is ready are right."""
        while not self.store.settle(1_000_000):
            pass
        truth, tree = self.truth(), self.store.tree
        for slot in {slot_of(key) for key in KEYS}:
            if tree.ready[slot]:
                assert (tree.roots[slot], tree.leaves_of(slot)) == (truth.roots[slot], truth.leaves_of(slot))
        if 0 not in tree.ready:
            assert tree.roots == truth.roots
        records = {
            row_key: record for row_key, record in self.live_records().items() if tree.ready[slot_of_row(row_key)]
        }
        for prefix in self.live:
            own = [
                counts.pack(row_key, record, lifetime(record))
                for row_key, record in records.items()
                if row_key[:6] == prefix
            ]
            assert self.store.counts(prefix, bytes(tree.ready)) == counts.unpack(sum(own))
            assert sum(self.store.counts_by_slot(prefix)[1].values()) == self.expired(prefix)

    def expired(self, prefix: bytes) -> int:
        """The records of a bucket that have a mark. Each of them has expired."""
        marks = b"".join(self.store._summaries.expired._groups.values())
        records = self.live_records().items() if marks else ()
        own = [record for row_key, record in records if row_key[:6] == prefix and xxh3_64_digest(row_key)[2:] in marks]
        assert all(0 < lifetime(record).ends_ms <= self.asked_ms for record in own)
        return len(own)

    def flush_memtable(self) -> None:
        done = []
        self.store.checkpoint(lambda: None, done.append)
        while not done or self.store.layers()[1:]:
            self.time_ms += 20.0
            self.store.background(100.0)
            self.worker.drain()

    def ask_due(self, until_ms, then, limit=7) -> None:
        def is_dead(record):
            return reading.is_dead(record, until_ms)

        self.asked_ms = max(self.asked_ms, until_ms)
        self.store.due(DueQuestion(until_ms, limit, EVERY, is_dead, 1_000, self.is_held_up), then)

    def due(self, until_ms) -> tuple[set[bytes], int]:
        """The row keys of the dead records by the index, and the number of its entries that were looked at."""
        pages = [([], 0, 0)]
        while pages[-1][2] <= until_ms:
            self.ask_due(until_ms, lambda *page: pages.append(page))
            self.worker.drain()
        return {row_key for page, _, _ in pages for row_key, _ in page}, sum(looked for _, looked, _ in pages)

    def count_reads(self) -> list[bytes]:
        """The storage keys that the engine is asked for from now on."""
        asked, get_many = [], self.engine.get_many
        self.engine.get_many = lambda keys: asked.extend(keys) or get_many(keys)
        return asked
