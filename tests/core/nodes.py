"""The core alone, step by step: a cluster in one process (sim/lockstep.py) whose nodes have a dict for a disk."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import cache, partial
from itertools import filterfalse, islice
from types import SimpleNamespace

from sim.lockstep import LockstepCluster
from sim.nodes import document_of

from ringwise.core.budget import Budget
from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.document import BucketRules, Changes, Member
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.data.collections.head import is_head
from ringwise.core.data.keys import (
    BUCKET_BYTES,
    HINTS,
    POSITION_BITS,
    is_memory_row,
    key_of,
    position_of,
    split_storage_key,
    storage_key,
)
from ringwise.core.data.merging.field_times import expiries_around
from ringwise.core.data.merging.lifetime import NEVER, lifetime
from ringwise.core.data.merging.reading import is_dead
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.record import is_intact
from ringwise.core.data.row_batch import BatchMaker
from ringwise.core.errors import Failure, OverLimit, RecordDamaged
from ringwise.core.local import counts
from ringwise.core.local.interface import Backlog, DigestsCallback, Ingested, LogFailed, NamesCallback, RowsUnreadable
from ringwise.core.repair.merkle_tree import MerkleTree
from ringwise.core.sink import Sink
from ringwise.storage.bulk.sums import check_keys, may_pass_the_log
from ringwise.storage.walks.part_hashes import PartHashes
from ringwise.storage.walks.record_page import RecordPage
from ringwise.storage.walks.walk import cut


class DictIngestion:
    """It stores no pages, so a large collection has to be read by its key."""

    has_collections = False

    def __init__(self, store):
        self.store, self.staged_roots = store, {}

    def prepare(self, batch, _known_stamp):
        return partial(self.check, batch)

    def check(self, batch):
        check_keys(batch.keys)
        return batch

    def commit(self, batch, in_haste):
        store, stored, others = self.store, [], {}
        store.log_offset += 1
        store.on_batch(batch, in_haste)
        if store.failed:
            raise LogFailed
        for key, record in zip(batch.keys, batch.records, strict=True):
            slot, row_key = split_storage_key(key)
            if not is_intact(record) or is_head(record):
                others[row_key] = record[:8]
            elif store.find(slot, row_key) == b"" and may_pass_the_log(record) and not is_memory_row(row_key):
                store.put(slot, row_key, b"", record)
                stored.append(record)
            elif store.find(slot, row_key) != record:
                others[row_key] = record
        return Ingested(len(stored), sum(map(len, stored)), sorted(map(max_stamp, stored)), others)

    def take_collections(self, _limit):
        return {}


class DictStore:
    """A store whose keys can be made cold."""

    writes_pages = False
    slow_sync_ms = 0
    is_dropping = False
    slow_drops = False  # They wait until the test calls `dropping`.

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        self.cold: set[bytes] = set()
        self.held: set[bytes] = set()
        self.damaged: set[bytes] = set()  # on disk; loading them does not help
        self.waiting: list[tuple[bytes, Callable[[], None]]] = []
        self.log: list[bytes] = []
        self.sync_mode = "periodic"
        self.sync_ms = 0.0
        self.log_offset = 0
        self.written = self.removed_members = 0
        self.budget = Budget()
        self.synced = 0
        self.failed = False
        self.failure = ""
        self.overloaded = self.is_paced = False
        self.pressure = 0.0
        self.fail_next_append = False
        self.live: frozenset[bytes] = frozenset()  # incarnations in force
        self.tree = MerkleTree()
        self.tree.clear()
        self.position_of = cache(lambda row_key: position_of(slot_of_row(row_key), key_of(row_key)))
        self.lifetime = cache(lifetime)
        self.looks_ms = {}  # when a dead record is due again
        self.victims: list[bytes] = []
        self.walks = 0
        self.walking: list[Callable[[], None]] = []
        self.slow_walks = False  # they wait for `walked`
        self.fail_walks = False

    @property
    def awaited(self) -> int:
        return self.log_offset if self.sync_mode == "batch" else 0

    @property
    def is_full(self):
        return self.overloaded

    def find(self, slot: int, row_key: bytes, known: bytes = b"") -> bytes | None:
        return None if row_key in self.cold or row_key in self.damaged else self.records.get(row_key, b"")

    def put(self, slot: int, row_key: bytes, base: bytes | None, record: bytes) -> None:
        if row_key.startswith(HINTS.prefix):  # written unread: after a start, the same row may be on disk already
            self.cold.discard(row_key)
        else:
            assert row_key not in self.cold
            assert base is None or base == self.records.get(row_key, b"")[:8]
        if row_key[:BUCKET_BYTES] in self.live and not is_memory_row(row_key):
            self.tree.apply(slot, row_key, self.records.get(row_key, b"")[:8], record[:8])
        self.damaged.discard(row_key)
        self.records[row_key] = record
        self.written += bool(record)

    def peek_many(self, slots, row_keys):
        return list(map(self.find, slots, row_keys))

    def remains(self, row_keys):
        return [None] * len(row_keys)

    def read_remains(self, row_keys, until_ms, then):
        then()

    def remove_many(self, slots, row_keys, present):
        for slot, row_key, record in zip(slots, row_keys, present, strict=True):
            self.put(slot, row_key, record[:8], b"")

    def replace_many(
        self, slots: Sequence[int], row_keys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> list[int]:
        others = []
        for i, (slot, row_key, base, record) in enumerate(zip(slots, row_keys, bases, records, strict=True)):
            held = self.find(slot, row_key)
            if held is None or (held and held[:8] != base) or len(base) > 8:
                others.append(i)
            else:
                self.put(slot, row_key, (held or b"")[:8], record)
        return others

    def stage(self, slot, row_key, trees, then):
        self.compute(lambda: [type(each)(each.root, each.size, 0, each.snapshot) for each in trees], then)

    ingested_share = 0.0

    def on_batch(self, batch, in_haste):
        """Tests replace it, to see each batch before it is ingested."""

    def begin_ingestion(self):
        return DictIngestion(self)

    def read_rows(self, slots, start):
        wanted = set(slots)
        rows = sorted(
            (storage_key(slot, row_key), record + b"rot" if row_key in self.damaged else record)
            for row_key, record in self.records.items()
            if record and row_key[:BUCKET_BYTES] in self.live and (slot := slot_of_row(row_key)) in wanted
        )

        def runs():
            if self.fail_walks:
                raise RowsUnreadable
            yield [row for row in rows if row[0] >= start]

        self.walks += 1
        return runs()

    def flush_taken(self):
        return True

    def drop_slots(self, slots, approve):
        self.is_dropping = True
        self.dropping = partial(self._drop, slots, approve)
        if not self.slow_drops:
            self.dropping()

    def _drop(self, slots, approve):
        self.is_dropping, dropped = False, set(approve(slots))
        for row_key in [each for each in self.records if each[:BUCKET_BYTES] in self.live and not is_memory_row(each)]:
            if slot_of_row(row_key) in dropped:
                self.tree.apply(slot_of_row(row_key), row_key, self.records.pop(row_key)[:8], b"")
                self.cold.discard(row_key)
                self.damaged.discard(row_key)

    def append(self, chunks: Sequence[bytes]) -> int:
        if self.fail_next_append:
            self.failed, self.failure = True, "the disk is full; free some space"
            raise LogFailed
        self.log.extend(chunks)
        self.log_offset += sum(map(len, chunks))
        return self.log_offset

    def sync_soon(self) -> None:
        if self.sync_mode != "batch":  # There, the test says when a sync ends.
            self.sync()

    def load(self, slot: int, row_key: bytes, then: Callable[[], None]) -> bool:
        self.waiting.append((row_key, then))
        return True

    def names(self, bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        within = [(at, row_key) for row_key in self.records if start <= (at := self.position_of(row_key)) < end]
        if bucket:
            names = sorted((at, key_of(row_key)) for at, row_key in within if row_key.startswith(bucket))
        else:
            names = sorted((at, row_key) for at, row_key in within if row_key[:BUCKET_BYTES] in self.live)
        self.walks += 1
        named = (None, start) if self.fail_walks else cut(names, end, limit)
        if self.slow_walks:
            self.walking.append(partial(then, *named))
        else:
            then(*named)
        return True

    def fold(self, _limit: int) -> bool:
        return True

    def digests(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        def named(names: list[tuple[int, bytes]] | None, upto: int) -> None:
            listed = [row_key for _, row_key in names or [] if not wanted or wanted[slot_of_row(row_key)]]
            then(None if names is None else [(row_key, self.records[row_key][:8]) for row_key in listed], upto)

        return self.names(b"", start, end, limit, named)

    def part_hashes(self, start, end, part_bits, limit, then):
        def listed(page, upto):
            hashes = PartHashes(start, end, part_bits)
            hashes.in_memory = dict(page or ())
            hashes.add_memory(set(filterfalse(is_memory_row, self.live)))
            hashes.answer(then, page, upto)

        return self.digests(start, end, limit, b"", listed)

    def records_in(self, slot):
        return sum(self.position_of(row_key) >> POSITION_BITS == slot for row_key in self.records)

    def read_range(self, start, end, limit, wanted, bytes_max, then):
        def named(names, upto):
            page = RecordPage(bytes_max)
            rows = names and [row for row in names if not wanted or wanted[slot_of_row(row[1])]]
            for _, row_key in rows or ():
                page.in_memory[row_key] = (
                    self.records[row_key] + b"rot" if row_key in self.damaged else self.records[row_key]
                )
            page.end(then, rows, upto)

        return self.names(b"", start, end, limit, named)

    def cached(self, start, end, limit, wanted, then):
        def listed(page, upto):
            then(page and [(row_key, digest) for row_key, digest in page if digest and is_memory_row(row_key)], upto)

        return self.digests(start, end, limit, wanted, listed)

    def search(self, start, end, limit, wanted, accepts, then):
        def named(names: list[tuple[int, bytes]] | None, upto: int) -> None:
            held = [(row_key, self.records[row_key]) for _, row_key in names or [] if wanted[slot_of_row(row_key)]]
            then(
                None if names is None else [(row_key, record[:8]) for row_key, record in held if accepts(record)], upto
            )

        return self.names(b"", start, end, limit, named)

    def put_absent(self, slots, row_keys, records):
        return self.replace_many(slots, row_keys, [b""] * len(row_keys), records)

    def with_keys(self, _bucket, _start, end, _limit):
        return bytearray(), end, {}

    def judge(self, bucket, start, end, limit, verdict, then, _wanted, _matches):
        def named(names, upto):
            row_keys = [bucket + len(key).to_bytes(2) + key for _, key in names or ()]
            judged = [
                (row_key, verdict(None if row_key in self.damaged else self.records[row_key])) for row_key in row_keys
            ]
            then(names and [each for each in judged if each[1]], upto)

        return self.names(bucket, start, end, limit, named)

    def settle(self, _limit):
        return True

    def counts(self, bucket, wanted):
        if not self.tree.all_ready(wanted):
            return None
        own = [
            counts.pack(row_key, record, lifetime(record))
            for row_key, record in self.records.items()
            if row_key.startswith(bucket) and (not wanted or wanted[slot_of_row(row_key)])
        ]
        return counts.unpack(sum(own))

    def expired_bytes(self, _bucket):
        return {}

    def counts_by_slot(self, bucket):
        packed = {}
        for row_key, record in self.records.items():
            if row_key.startswith(bucket):
                slot = slot_of_row(row_key)
                packed[slot] = packed.get(slot, 0) + counts.pack(row_key, record, lifetime(record))
        return packed, {}

    def due(self, question, then):
        """It has no index, and searches."""
        until_ms = question.until_ms
        rows = (
            (row_key, record)
            for row_key, record in self.records.items()
            if self.looks_ms.get(row_key, 0) <= until_ms
            and row_key[:BUCKET_BYTES] in self.live
            and self.lifetime(record).due_ms <= until_ms
        )
        page = list(islice(rows, question.limit))
        self.looks_ms.update((row_key, until_ms + question.pause_ms) for row_key, _ in page)
        wanted = [(row_key, record) for row_key, record in page if question.wanted[slot_of_row(row_key)]]
        for row_key, record in wanted if question.on_dead else ():
            if is_dead(record, until_ms):
                question.on_dead(row_key, record)
        accepted = [(row_key, record[:8]) for row_key, record in wanted if question.accepts(record)]
        then(accepted, len(page), until_ms if len(page) == question.limit else NEVER)

    def watch_expiries(self, _buckets):
        self.watched_second = 0

    def find_expired(self, until_ms, then):
        if self.watched_second < until_ms // 1000:
            self.watched_second = until_ms // 1000
            found = [(row_key, expiries_around(record, until_ms)) for row_key, record in self.records.items()]
            then([(each.last_ms, row_key, each.what) for row_key, each in found if each.last_ms], until_ms)

    backlog = Backlog()
    losses = SimpleNamespace(
        number=0, to_refill=(), is_salvaging=False, is_healing=False, covers=lambda _slot, _row_key: False
    )

    def take_unpurged(self):
        return []

    def scrub(self, _wall_ms):
        return []

    memory_keys = 0

    def set_memory_buckets(self, rules: object, fresh: object) -> None:
        """This store has no limit: it evicts the `victims`."""

    def spill(self, slot, row_key):
        """The record stays where it is."""

    def victim(self) -> tuple[int, bytes, bytes] | None:
        while self.victims:
            if self.records.get(row_key := self.victims.pop()):
                return slot_of_row(row_key), row_key, self.records[row_key]
        return None

    def set_live_buckets(
        self, live: Collection[bytes], fresh: Collection[bytes], void: Sequence[tuple[bytes, bytes]]
    ) -> None:
        gone, self.live = self.live.difference(live), frozenset(live)
        for row_key, record in self.records.items():
            if row_key[:BUCKET_BYTES] in gone:
                self.tree.apply(slot_of_row(row_key), row_key, record[:8], b"")

    def read_pages(self, job, then):
        self.compute(job, then)

    def compute[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        def run() -> None:
            try:
                result: T | BaseException = job()
            except (OSError, RecordDamaged, ChangeRefused, OverLimit, RowsUnreadable) as error:
                result = error
            then(result)

        if job is bool or isinstance(getattr(getattr(job, "func", None), "__self__", None), BatchMaker | DictIngestion):
            run()  # Rows in bulk need no call of `loaded`.
        else:
            self.waiting.append((b"", run))

    def end_turn(self) -> bool:
        """Work of a worker is done in a later turn."""
        jobs = [then for row_key, then in self.waiting if not row_key]
        self.waiting = [each for each in self.waiting if each[0]]
        for job in jobs:
            job()
        return bool(jobs)

    def pin(self, row_key: bytes, user: object = None) -> None:
        """Nothing is evicted here."""

    unpin = pin

    def loaded(self) -> None:
        waiting, self.waiting = self.waiting, []
        for row_key, then in waiting:
            self.cold.discard(row_key)
            then()

    def walked(self) -> None:
        walking, self.walking = self.walking, []
        for then in walking:
            then()

    def sync(self) -> None:
        self.synced = self.log_offset


class Heard(Sink):
    """A sink that remembers."""

    def __init__(self) -> None:
        self.outcomes: dict[int, tuple[str, object]] = {}
        self.sloppy: set[int] = set()  # a stand-in counted

    def _tell(self, index: int, outcome: tuple[str, object]) -> None:
        assert index not in self.outcomes, "an operation is answered once"
        self.outcomes[index] = outcome

    def fallback_counted(self, index: int) -> None:
        self.sloppy.add(index)

    def stored(self, index: int, record: bytes) -> None:
        self._tell(index, ("stored", record))

    def found(self, index: int, record: bytes) -> None:
        self._tell(index, ("found", record))

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._tell(index, ("updated", (before, after)))

    def failed(self, index: int, error: Failure) -> None:
        self._tell(index, ("failed", error))


def change_slots(topology: Topology, *slots: int, later: int = 0) -> None:
    """Marks slots as changed by the newest document, or `later` ones."""
    changed = list(topology.changed)
    for slot in slots:
        changed[slot] = topology.epoch + later
    topology.changed = Changes([(1, epoch) for epoch in changed])
    topology.changed_max = topology.epoch


class Cluster(LockstepCluster[DictStore]):
    """`count` formed nodes, all linked."""

    first_buckets: tuple[BucketRules, ...] = (BucketRules(),)

    def __init__(
        self,
        count: int = 3,
        config: NodeConfig | None = None,
        formed: bool = True,
        datacenters: tuple[str, ...] = ("",),
    ) -> None:
        super().__init__(document_of(count, formed, datacenters, self.first_buckets), config)

    def new_store(self, member: Member) -> DictStore:
        return DictStore()
