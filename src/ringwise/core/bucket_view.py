"""The operations of a node on one bucket, for a connection that has selected that bucket (T2)."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Protocol

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import QUORUM, Level
from ringwise.core.data.merging.context_writes import yielding
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import Failure
from ringwise.core.events.publisher import KeyEvents
from ringwise.core.fibers import Fibers
from ringwise.core.glob import EVERY_KEY
from ringwise.core.keyspace.quotas import Quotas
from ringwise.core.keyspace.scan import Done
from ringwise.core.local.interface import Store
from ringwise.core.operations.table import Arguments, Step, step_of
from ringwise.core.peers.messages import NodeId
from ringwise.core.peers.scripts import Scripts
from ringwise.core.replication.merge_functions import MergeFunctions
from ringwise.core.replication.reads.batch import About
from ringwise.core.replication.reads.explain import Explanation
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.replication.reads.recent import RecentReads
from ringwise.core.replication.routes import Routes
from ringwise.core.replication.writes.write import WriteCoordinator
from ringwise.core.sink import Sink
from ringwise.core.slices import Slices
from ringwise.core.turn_clock import TurnClock


class Flushable(Protocol):
    """A client's session, whose `flush` sends the replies that are ready."""

    def flush(self) -> None: ...


class NodeParts(Protocol):
    """What a view uses of its node (node.py)."""

    id: NodeId
    config: NodeConfig
    rng: random.Random
    topology: Topology
    now: TurnClock
    store: Store
    dirty: list[Flushable]
    scripts: Scripts
    slices: Slices
    fibers: Fibers
    reads: ReadCoordinator
    writes: WriteCoordinator
    routes: Routes
    events: KeyEvents
    merging: MergeFunctions
    quotas: Quotas

    @property
    def scan(self) -> Callable[[int, int, Level, Done, Bucket, bool, bytes], None]: ...
    @property
    def flush(self) -> Callable[[Callable[[Failure | None], None], Bucket, Callable[[], bool], Level], None]: ...
    @property
    def explain(self) -> Callable[[bytes, Callable[[Explanation | Failure], None], Bucket], None]: ...


class BucketView:
    """The operations of a node on the keys of one bucket. All other attributes are looked up on the node.

    The node that receives a request applies the bucket's time to live and merge function, so that the owners need not.
    """

    def __init__(self, node: NodeParts, bucket: Bucket) -> None:
        self._node = node
        self.id = node.id
        self.topology = node.topology
        self.now = node.now
        self.dirty = node.dirty
        self.config = node.config  # These are copied because `__getattr__` is slow.
        self.rng = node.rng
        self.scripts = node.scripts
        self.fibers = node.fibers
        self.slices = node.slices
        self.quotas = node.quotas
        self._routes = node.routes
        self._get = node.reads.get
        self._put = node.writes.put
        self.events = node.events
        self.bucket = bucket
        self.recent = RecentReads(node.reads, node.store, node.topology, node.id, node.now, bucket)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)

    def put(self, key: bytes, value: bytes, level: Level, sink: Sink, index: int, expiry_ms: int = 0) -> None:
        """Begins an unconditional SET in this bucket. If `expiry_ms` is 0, the value gets the bucket's time to live."""
        rules = self.bucket.rules
        if rules.cache_ms:
            self.recent.forget(key)
        if rules.ttl_s and not expiry_ms:
            expiry_ms = self.now.wall_ms + 1000 * rules.ttl_s
        if self.bucket.has_events:
            self._routes.write(key, Write(value, "", 0, expiry_ms), level, sink, index, self.bucket)
        else:
            self._put(key, value, level, sink, index, expiry_ms, self.bucket)

    def get(self, key: bytes, level: Level, sink: Sink, index: int, *, about: About | None = None) -> None:
        if self.bucket.merge:
            self._node.merging.get(key, level, sink, index, self.bucket)
        elif self.bucket.rules.cache_ms:
            self.recent.get(key, level, sink, index, about)
        else:
            self._get(key, level, sink, index, self.bucket, about)

    def write(self, key: bytes, write: Write, level: Level, sink: Sink, index: int) -> None:
        """Begins a write that, unlike `put`, can delete, and can carry a causal context and other metadata.

        A compare-and-set runs as a step, and so does a write without a context in a grouped bucket. These two report to
        `sink.updated` instead of `sink.stored`.
        """
        if self.bucket.rules.cache_ms:
            self.recent.forget(key)
        ttl_s = self.bucket.rules.ttl_s
        if ttl_s and not (write.expiry_ms or write.tombstone):
            write = structs.replace(write, expiry_ms=self.now.wall_ms + 1000 * ttl_s)
        keeps_unseen = write.context is not None and not self.bucket.last_wins
        if keeps_unseen and write.expiry_ms and self.topology.allows(Format.YIELDING_VALUES):
            write = yielding(write)
        if write.if_current or (self.bucket.grouped and write.context is None):
            self.run(key, step_of(write), level, sink, index)
            return
        self._routes.write(key, write, level, sink, index, self.bucket)

    def run(self, key: bytes, step: Step, level: Level, sink: Sink, index: int) -> None:
        if self.bucket.rules.cache_ms:
            self.recent.forget(key)
        self._routes.run(key, step, level, sink, index, self.bucket)

    def update(self, key: bytes, operation: str, arguments: Arguments, level: Level, sink: Sink, index: int) -> None:
        self.run(key, Step(operation, arguments), level, sink, index)

    def scan(
        self, cursor: int, count: int, level: Level, done: Done, names_only: bool = False, pattern: bytes = EVERY_KEY
    ) -> None:
        self._node.scan(cursor, count, level, done, self.bucket, names_only, pattern)

    def flush(
        self,
        done: Callable[[Failure | None], None],
        is_abandoned: Callable[[], bool] = lambda: False,
        level: Level = QUORUM,
    ) -> None:
        self._node.flush(done, self.bucket, is_abandoned, level)

    def explain(self, key: bytes, done: Callable[[Explanation | Failure], None]) -> None:
        self._node.explain(key, done, self.bucket)
