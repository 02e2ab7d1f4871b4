"""Answers reads of hot keys without asking the other owners, in buckets that allow it (`cache_ms`).

    GET k ─▶ R owners agree ─▶ reply                    for the next `cache_ms` milliseconds:
    GET k ─▶ this owner still has the same record ─▶ reply

So a reader may miss a write of another node for that long. It sees the writes of its own node at once, because these change the
record. The levels `strong`, `all` and `linearizable` always ask.

A node that forwards its writes keeps the record that it has read, and forgets it when one of its clients writes the key.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import NodeId
from ringwise.core.cluster.topology import Topology
from ringwise.core.consistency import Level
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import CHECKSUM_BYTES, size_of
from ringwise.core.errors import Failure
from ringwise.core.local.interface import Store
from ringwise.core.replication.reads.batch import About
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.sink import Sink
from ringwise.core.turn_clock import TurnClock

KEYS_MAX = 10_000  # of one bucket
COPIES_MAX = 256  # records of other owners, in one bucket
COPY_BYTES_MAX = 64 * 1024  # so they take 16 MiB at most


@dataclass(eq=False, slots=True)
class _Copy:
    """The result of a read, on a node that forwards the key's writes. It is made when the read begins, so that a write can
    discard it.
    """

    level: Level
    epoch: int  # a flush or a move ends it
    until_ms: float
    record: bytes | None = None

    def keep(self, record: bytes) -> None:
        if size_of(record) <= COPY_BYTES_MAX:
            self.record = record


class RecentReads:
    """The read cache of one bucket."""

    def __init__(
        self, reads: ReadCoordinator, store: Store, topology: Topology, me: NodeId, now: TurnClock, bucket: Bucket
    ) -> None:
        self._reads = reads
        self._store = store
        self._topology = topology
        self._me = me
        self._now = now
        self._bucket = bucket
        # By key: a checksum, and until when it holds.
        self._agreed: OrderedDict[bytes, tuple[bytes, float]] = OrderedDict()
        self._copies: OrderedDict[bytes, _Copy] = OrderedDict()

    def get(self, key: bytes, level: Level, sink: Sink, index: int, about: About | None = None) -> None:
        """Gives the sink the key's record from the cache, or else reads the key and may cache the result."""
        bucket = self._bucket
        if level.repair or level.linearizable:
            self._reads.get(key, level, sink, index, bucket, about)
            return
        agreed = self._agreed.get(key)
        if agreed is not None and self._now.now_ms < agreed[1]:
            record = self._record(key)
            if record is not None and record[:CHECKSUM_BYTES] == agreed[0]:
                sink.found(index, record)
                return
        if self._writes_here(bucket.slot_of(key)):
            sink = _Noted(sink, partial(self._note, key, self._now.now_ms))
        else:
            copy = self._copy(key, level)
            if copy.record is not None:
                sink.found(index, copy.record)
                return
            if about is None:  # otherwise the record may lack members
                sink = _Noted(sink, copy.keep)
        self._reads.get(key, level, sink, index, bucket, about)

    def forget(self, key: bytes) -> None:
        """Drops the copy of a key that a client of this node is writing, so that later reads come after that write (B1)."""
        self._copies.pop(key, None)

    def _copy(self, key: bytes, level: Level) -> _Copy:
        """Returns the valid cache entry of the key, or else a new entry without a record. It may evict the oldest entry."""
        copy = self._copies.pop(key, None)
        epoch = self._topology.epoch
        now_ms = self._now.now_ms
        if copy is None or now_ms >= copy.until_ms or (copy.level, copy.epoch) != (level, epoch):
            copy = _Copy(level, epoch, now_ms + self._bucket.rules.cache_ms)
        self._copies[key] = copy
        if len(self._copies) > COPIES_MAX:
            self._copies.popitem(last=False)
        return copy

    def _note(self, key: bytes, began_ms: float, record: bytes) -> None:
        """Notes that a quorum read has found `record`. If this node has it, too, it answers alone until `began_ms +
        cache_ms`.
        """
        local_record = self._record(key)
        if (
            local_record is None
            or is_linearizable(local_record)
            or local_record[:CHECKSUM_BYTES] != record[:CHECKSUM_BYTES]
        ):
            return
        self._agreed[key] = record[:CHECKSUM_BYTES], began_ms + self._bucket.rules.cache_ms
        self._agreed.move_to_end(key)
        if len(self._agreed) > KEYS_MAX:
            self._agreed.popitem(last=False)

    def _record(self, key: bytes) -> bytes | None:
        """Returns this node's record of the key, or None if it is not in memory or this node forwards the key's writes."""
        slot = self._bucket.slot_of(key)
        return self._store.find(slot, self._bucket.row_key(key)) if self._writes_here(slot) else None

    def _writes_here(self, slot: int) -> bool:
        return self._me in self._topology.serving[slot] and not self._bucket.has_events


@dataclass(eq=False, slots=True)
class _Noted(Sink):
    """A sink that passes the outcome of a read on, and also reports the record to the cache."""

    _sink: Sink
    _note: Callable[[bytes], None] | None

    def need(self) -> int:
        return self._sink.need()

    def reads_at_length(self, index: int) -> None:
        self._note = None
        self._sink.reads_at_length(index)

    def found_linearizable(self, index: int) -> None:
        self._note = None

    def fallback_counted(self, index: int) -> None:
        self._sink.fallback_counted(index)

    def found(self, index: int, record: bytes) -> None:
        if self._note is not None:
            self._note(record)
        self._sink.found(index, record)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)
