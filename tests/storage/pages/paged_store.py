"""One key in a store that writes pages and has next to no cache, on the model engine or a real one."""

from itertools import pairwise

from sim.engine import Medium, ModelEngine
from tests.core.changes import BUCKET, Stopped
from tests.storage.fakes import ManualWorker, MemoryDisk

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.collections.indexed_collection import with_trees
from ringwise.core.data.keys import BucketIncarnation, first_incarnation, is_page, storage_key
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.local.journal import Journal
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.turn_end import TurnEnd
from ringwise.storage.engine import SUMMARY_KEYS
from ringwise.storage.engines.engines import Engines
from ringwise.storage.log.commitlog import read_log, segments_of
from ringwise.storage.long_log import flush_segment
from ringwise.storage.pages.reader import snapshot_in
from ringwise.storage.store import Store, StoreConfig


class PagedStore:
    def __init__(self, engine, path):
        self.medium, self.dots, self.wall_ms = Medium(), DotSource(b"node01", b"inc1"), 1000
        self._path, self._disk, self._now_ms = None if engine == "model" else path, MemoryDisk(), 0.0
        bucket = BucketIncarnation(1, first_incarnation("btree" if engine == "btree" else "lsm"))
        self.slot, self.row_key = slot_of(b"k"), bucket.row_key(b"k")
        self._open()

    def _open(self):
        self.worker, self.engine = ManualWorker(), Engines(self._path) if self._path else ModelEngine(self.medium)
        self.store = Store(self._disk, self.engine, self.worker, StoreConfig(cache_bytes=1), lambda: self._now_ms)
        self.store.writes_pages = True

    def crash(self):
        self.engine.close()
        self._open()

    def crash_and_flush_segments(self):
        """Starts as a node whose log is too long for its disk. The model engine needs no closing."""
        _, segments = read_log(
            self._disk, segments_of(self._disk), self.engine.log_offset, lambda _: None, repair=False
        )
        for (name, _), (_, end) in pairwise(segments):
            if (engine := ModelEngine(self.medium)).log_offset < end:
                flush_segment(self._disk, name, end, engine, writes_pages=True)
        self._open()

    def find(self):
        while (record := self.store.find(self.slot, self.row_key)) is None:
            self.store.load(self.slot, self.row_key, lambda: None)
            self.store.end_turn()
            self.worker.drain()
        return record

    def put(self, record):
        if (base := self.find()[:8]) != record[:8]:
            journal = Journal(self.store, TurnEnd())
            journal.store(self.slot, self.row_key, base, record)
            journal.commit()

    def staged(self, state):
        results = []
        self.store.stage(self.slot, self.row_key, state.trees, results.append)
        while not results:
            self.work(1)
        return with_trees(state, results.pop())

    def apply(self, operation, *arguments):
        working_copy = WorkingCopy(
            self.find(), self.wall_ms, self.wall_ms, self.dots, Stopped(0, stamp_at(self.wall_ms)), BUCKET
        )
        result = operation(working_copy, *arguments)
        self.put(working_copy.record)
        return result

    def work(self, rounds):
        """Each round takes a flush one phase further."""
        for _ in range(rounds):
            self._now_ms += 400
            self.store.end_turn()
            self.worker.drain()
            self.store.background(1.0)

    def begin_flush(self):
        ended = []
        self.store.checkpoint(lambda: None, ended.append)
        return ended

    def flush(self):
        ended = self.begin_flush()
        while not ended or self.store.is_flushing:
            self.work(1)
        assert ended == [None]

    def row(self):
        return self.engine.get_many([storage_key(self.slot, self.row_key)])[0]

    def stored_pages(self):
        return sum(is_page(key) for key, _ in self.engine.scan(b"", SUMMARY_KEYS, 10**6))

    def used_pages(self):
        snapshot = snapshot_in(self.find())
        return sum(1 for _ in snapshot.read_all()) if snapshot else 0
