"""Read repair (Dynamo, section 4.5; rule R3): if the owners have different records, they get the merged record.

    one, quorum   merge ─▶ answer the client ─▶ send the merged record to the owners
    strong, all   merge ─▶ send the merged record to the owners ─▶ enough have stored it ─▶ answer the client

So reads at `strong` and `all` never go back to an older value.

An update hides a SET that it has not seen, if that is old (R11). So the reader must not show such a SET as if it came later. If
its node was paused meanwhile, it reads again. At `strong` and `all`, it shows an old value that an owner has lacked only through
a step, which waits for the updates that are under way.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial, reduce
from typing import NamedTuple, TypeAlias

from ringwise.core import turn_end
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_excerpts import is_excerpt
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.copies import copy_merge, needs_count, recovered
from ringwise.core.data.merging.linearizable import is_linearizable, needs_settling
from ringwise.core.data.merging.outline import is_outline
from ringwise.core.data.merging.validation import is_state
from ringwise.core.data.record import FORM_AT, ROWS, Indexed, head_of
from ringwise.core.data.strings.large_string import as_large
from ringwise.core.errors import Failure, ReadNotAnswered, UnknownOutcome
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.linearizable_flag import merge_counted
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.replication.reads.batch import Names, ReadBatch
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.sink import NULL_SINK, NullSink, Sink, Then
from ringwise.core.transfer.catch_up import CatchUp

# The pause between two repairs of a large collection. Most of its differences are only writes on their way.
REPAIR_MS = 1_000.0
REPAIRED_MAX = 10_000
REMOTE_COLLECTIONS_MAX = 16
REMOTE_BYTES_MAX = 64 * 1024 * 1024  # memory for all remote collections but the last

ReadAgain: TypeAlias = Callable[[ReadBatch, int], None]  # gets an ordinal whose reader has no answer


class MergedRecord(NamedTuple):
    """A merged record on its way to the owners: the arguments of `WriteCoordinator.repair`."""

    slot: int
    row_key: bytes
    record: bytes
    need: int
    sink: Sink
    sink_index: int
    names: Names  # the members of a large collection that the reader asked about
    scope: int  # of the read (R10)
    sloppy: bool = False
    synced: bool = False


class ReadRepair:
    """Merges the records of a read whose owners differ, answers the reader, and has the merged record sent to the owners (the
    *repair*).

    A read is identified by its *ordinal*, its index in its batch of reads. `others` are the records that other nodes have
    sent for the read. An *update* is a read-modify-write, such as INCR, which runs under a lease on its key. Large
    collections are stored in *pages*, which a merge may have to load from the disk.
    """

    def __init__(
        self, shared: SharedState, linearizable: ByConsensus, catch_up: CatchUp, read_again: ReadAgain
    ) -> None:
        self._shared = shared
        self._topology = shared.topology
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._turn = shared.turn
        self._config = shared.config
        self._loader = shared.loader
        self._linearizable = linearizable
        self._catch_up = catch_up
        self._read_again = read_again
        self.merged: list[MergedRecord] = []  # the write coordinator sends them at the end of the turn
        # Large strings and collections that this node has fetched without owning them. The next read asks only for changes.
        self.remote_collections: dict[bytes, Indexed] = {}
        self._next_repair_ms: dict[bytes, float] = {}  # by row key, for large collections
        self._merging = 0  # the number of reads whose merge is under way

    @property
    def is_quiescent(self) -> bool:
        """Returns whether no merge is under way whose result may still go to the owners. Tombstone collection waits for that,
        because a late repair could bring a deleted key back (V8).
        """
        return not self._merging

    def answer(self, batch: ReadBatch, ordinal: int) -> None:
        """Merges the records that a read has collected, answers its reader, and queues the repair of the owners."""
        others = batch.differing.get(ordinal, [])
        agree = not batch.owned and len(others) == batch.need == others.count(others[0])
        is_synced = batch.level is not None and batch.level.synced
        is_small = agree and batch.is_healthy and others[0] and others[0][FORM_AT] < ROWS
        if is_small and (is_synced or not is_linearizable(others[0])):  # as most reads without a copy here
            batch.sinks[ordinal].found(batch.indexes[ordinal], others[0])
            return
        record = batch.records[ordinal]
        if is_synced and needs_count((record, *others)):
            self._answer_counted(batch, ordinal, others)
            return
        if batch.without_copy and others and not batch.owned:
            agree = len(others) == _copies_read(batch, ordinal) == others.count(others[0])
        if not (batch.owned or batch.is_fallback or _confirms(batch, ordinal, others)):
            record = b""
        merge = copy_merge if batch.level is None else versions.merge  # S4: the record of this node was lost
        try:
            record = without_waiting(reduce, merge, others, record)
        except PageCold:
            others = others.copy()  # later answers do not count
            self._merge_later(batch, ordinal, merge, record, others)
        except PageUnreadable as fault:
            batch.sinks[ordinal].failed(batch.indexes[ordinal], fault.failure)
        else:
            self._answer_with(batch, ordinal, record, others, agree)

    def _answer_counted(self, batch: ReadBatch, ordinal: int, others: list[bytes]) -> None:
        """Answers a linearizable read of a key whose state depends on how many owners have each record (V10).

        No repair is sent, because only an agreed step can settle the key.
        """
        sink = batch.sinks[ordinal]
        index = batch.indexes[ordinal]
        answers = [*others, *[batch.records[ordinal]] * (batch.tally.acknowledged(ordinal) - len(others))]
        try:
            record = merge_counted(answers, len(batch.sets[ordinal].owners))
        except PageUnreadable as fault:
            sink.failed(index, fault.failure)
        else:
            sink.found(index, record)

    def _merge_later(
        self, batch: ReadBatch, ordinal: int, merge: Callable[[bytes, bytes], bytes], own: bytes, others: list[bytes]
    ) -> None:
        """Merges this node's record `own` with `others` outside the event loop, because the merge needs pages from the disk.
        It then answers the read.

        If this node is an owner, it first merges the records that may take long into its stored record, one at a time (V4).
        """
        slot = batch.slots[ordinal]
        row_key = batch.row_keys[ordinal]
        long = [each for each in others if batch.owned and self._catch_up.is_long_join(row_key, own, each)]
        if not long:
            self._merge_in_worker(batch, ordinal, partial(reduce, merge, others, own), others)
            return

        def joined(state: bytes | None) -> None:
            self._merging -= 1
            if state is None:
                batch.sinks[ordinal].failed(batch.indexes[ordinal], ReadNotAnswered(batch.need, batch.need - 1))
            else:
                self._merge_later(batch, ordinal, merge, state, others)

        self._merging += 1
        self._catch_up.join(slot, row_key, long[0], joined)

    def _merge_in_worker(self, batch: ReadBatch, ordinal: int, merge: Callable[[], bytes], others: list[bytes]) -> None:
        """Runs `merge` in a worker thread, and answers the read with the merged record.

        The merge would block the event loop, because it may have to load pages from the disk for each change that this node
        has missed (B4).
        """
        results: list[bytes] = []

        def merged(fault: PageUnreadable | None) -> None:
            self._merging -= 1
            if fault is None:
                self._answer_with(batch, ordinal, results[0], others, agree=False)
            else:
                batch.sinks[ordinal].failed(batch.indexes[ordinal], fault.failure)

        self._merging += 1
        self._loader.read_pages(lambda: results.append(merge()), merged)

    def _answer_with(self, batch: ReadBatch, ordinal: int, record: bytes, others: list[bytes], agree: bool) -> None:
        """Answers a read with its merged `record`, and queues a repair if the owners need one (R3).

        At the consistency levels `strong` and `all`, the answer waits for the repair. If the key turns out to be
        linearizable, it is read again by consensus. `agree` is true if this node has no copy and all owners that answered
        have sent the same record. No repair is usually needed then.
        """
        slot = batch.slots[ordinal]
        row_key = batch.row_keys[ordinal]
        sink = batch.sinks[ordinal]
        index = batch.indexes[ordinal]
        if batch.level is None:
            record = recovered(record, others, len(batch.replicas.owners))
        is_synced = batch.level is not None and batch.level.synced
        # A merge hides a tentative state, which may still fail.
        is_flagged = is_linearizable(record) or (ordinal in batch.raw and any(map(needs_settling, others)))
        if is_flagged and not (batch.level is None or is_synced):  # V10
            sink.found_linearizable(index)
            if ordinal not in batch.raw:
                about = None if (some := batch.names(ordinal)) is None else lambda: some
                self._linearizable.read(key_of(row_key), sink, index, batch.bucket, about, ordered=False)
                return
        is_cached = batch.bucket is not None and batch.bucket.rules.evicts
        if is_cached and (lack := self._may_have_evicted(batch, ordinal, record, others)):
            copies = len(batch.replicas.owners)
            have = _copies_read(batch, ordinal) - lack
            if 2 * have < copies and ordinal not in batch.raw and not is_flagged:
                self._show(batch, ordinal, record)  # S7: a repair could make an outdated copy that of a majority.
                return
            # An update keeps the record only if half of the owners in this data centre have shown it. A linearizable flag
            # would keep an old value for good, so then one owner without the record is enough to drop it.
            near = sum(owner not in self._topology.distant for owner in batch.replicas.owners)
            if ordinal in batch.raw and batch.owned and (is_synced or 2 * have < near):
                sink.few_owners_have(index)
        names = batch.names(ordinal)
        if not (batch.owned or is_flagged) and names is None:
            self._keep(row_key, record)
        moves = batch.repair and batch.replicas.partner is not None and record
        if (agree and others[0] == record and not moves) or not (others or record):
            sink.found(index, record)  # the owners agree, and at most this node has no copy
        elif batch.repair:
            answer = _AnswerWhenStored(sink, index, partial(self._show_stored, batch, ordinal, record, others.copy()))
            scope = batch.replicas.scope
            self._turn.asked |= turn_end.READ_REPAIRS
            self.merged.append(
                MergedRecord(slot, row_key, record, batch.need, answer, index, names, scope, synced=is_synced)
            )
        else:
            if ordinal in batch.raw:  # an update asks
                sink.owners_differ(index)
            self._show(batch, ordinal, record)
            if self._is_due(batch, ordinal, record) and self._topology.formed and not self._store.failed:
                self._turn.asked |= turn_end.READ_REPAIRS
                self.merged.append(MergedRecord(slot, row_key, record, 1, NULL_SINK, 0, names, batch.replicas.scope))

    def _may_have_evicted(self, batch: ReadBatch, ordinal: int, record: bytes, others: list[bytes]) -> int:
        """Returns how many owners have answered a read without the cached key, and may have evicted a later write than the
        merged `record` (S7).
        """
        have = len(others) - others.count(b"")
        lack = len(others) - have if batch.records[ordinal] else _copies_read(batch, ordinal) - have
        is_under_way = wall_of(versions.max_stamp(record)) >= self._now.wall_ms - 2 * self._config.request_timeout_ms
        is_doubtful = not is_under_way and self._shared.eviction_marks.may_be_remnant(batch.row_keys[ordinal], record)
        return lack if is_doubtful else 0

    def _show_stored(self, batch: ReadBatch, ordinal: int, record: bytes, others: list[bytes]) -> None:
        """Answers a read after its repair: enough owners have now stored the merged `record`.

        The answer is normally `record`. The exception is a record whose newest value was written some time ago, and was still
        missing on an owner. An update that is under way may have missed that value, and would then overwrite it. So the key
        is read again under its lease, which waits for the update, and the reader gets that result (R11).
        """
        level = batch.level
        bucket = batch.bucket
        sink = batch.sinks[ordinal]
        index = batch.indexes[ordinal]
        copies = [*others, *[batch.records[ordinal]] * (len(others) < batch.need)]
        is_ordinary = ordinal not in batch.raw and not is_linearizable(record)
        if not (level and bucket and is_ordinary and not level.synced and self._has_old_news(record, copies)):
            sink.found(index, record)
            return

        def show(latest: bytes) -> None:
            if is_outline(latest) or is_linearizable(latest):
                self._read_again(batch, ordinal)
            else:
                sink.found(index, latest)

        def fail(error: Failure) -> None:
            sink.failed(index, ReadNotAnswered(batch.need, 0) if error.code == UnknownOutcome.code else error)

        sink.reads_at_length(index)  # B1: or a forwarded step would wait for this read
        self._linearizable.run(key_of(batch.row_keys[ordinal]), Step(READ_LATEST), level, Then(show, fail), 0, bucket)

    def _has_old_news(self, record: bytes, copies: list[bytes]) -> bool:
        """Returns whether the newest value in the merged `record` is old, and is nevertheless missing in one of the owners'
        `copies`.

        A value is old once half of the setting `update_lag_ms` has passed since it was written. The result is False if the
        newest version is a tombstone.
        """
        value = versions.newest(head_of(record)) if is_state(record) else None
        if value is None or value.tombstone or wall_of(self._clock.last - value.stamp) < self._config.update_lag_ms / 2:
            return False
        return any(not each or (is_state(each) and not versions.seen_dots(each).has(*value.dot)) for each in copies)

    def _show(self, batch: ReadBatch, ordinal: int, record: bytes) -> None:
        """Gives the record to the reader. If this process has stood still during the read, it repeats the read instead,
        because an update may have overwritten the record's value meanwhile without having seen it (R11).

        The read that an update makes for itself is never repeated, because the update's lease protects it. The read of a
        large collection is not repeated either, because only the value of a plain SET can be overwritten unseen.
        """
        was_paused = self._now.was_paused_since(batch.started_ms, self._config.update_lag_ms / 2)
        if was_paused and batch.level and ordinal not in batch.raw and not (is_excerpt(record) or as_indexed(record)):
            self._read_again(batch, ordinal)
        else:
            batch.sinks[ordinal].found(batch.indexes[ordinal], record)

    def _is_due(self, batch: ReadBatch, ordinal: int, record: bytes) -> bool:
        """Returns whether a read that does not wait for its repair, as at the levels `one` and `quorum`, should send a repair
        now.

        No repair is sent if this node has evicted the key during the read, or if `record` has only some members of a
        collection. A large value is repaired only by an owner that lacked part of it, and at most once in REPAIR_MS. For a
        large value, a result of True starts that interval.
        """
        had_record = batch.owned and batch.records[ordinal]
        if had_record and self._store.find(batch.slots[ordinal], batch.row_keys[ordinal]) == b"":
            return False  # S7: it has evicted its record during the read, maybe after a later write
        if type(record) is bytes:
            return not is_excerpt(record)
        if not batch.owned or record == batch.records[ordinal]:
            return False
        row_key = batch.row_keys[ordinal]
        now_ms = self._now.now_ms
        if now_ms < self._next_repair_ms.get(row_key, 0.0):
            return False
        if len(self._next_repair_ms) >= REPAIRED_MAX:
            self._next_repair_ms.clear()
        self._next_repair_ms[row_key] = now_ms + REPAIR_MS
        return True

    def _keep(self, row_key: bytes, record: bytes) -> None:
        """Caches a large value of a key that this node does not own, so that the next read has to ask the owners only for the
        value's changes. Does nothing if the value is small, or too large for the cache.
        """
        collection = as_indexed(record) or as_large(record)
        if collection is None or collection.encoded_size > REMOTE_BYTES_MAX:  # it would keep pages on the disk
            return
        kept = self.remote_collections
        kept.pop(row_key, None)
        kept[row_key] = collection
        while len(kept) > 1 and (
            len(kept) > REMOTE_COLLECTIONS_MAX or sum(each.memory_size for each in kept.values()) > REMOTE_BYTES_MAX
        ):
            del kept[next(iter(kept))]


def _copies_read(batch: ReadBatch, ordinal: int) -> int:
    """Returns how many nodes have answered the read at index `ordinal` in `batch`, and have counted towards its quorum.

    A fallback node, which stands in for an owner that is down, is left out if it has no copy of the key (R2).
    """
    count = batch.tally.acknowledged(ordinal)
    if batch.without_copy:
        count -= len(batch.tally.answered(ordinal).intersection(batch.lacking_copy(ordinal)))
    return count


def _confirms(batch: ReadBatch, ordinal: int, others: list[bytes]) -> bool:
    """Returns whether this node's cached copy of a collection, whose key it does not own, may be merged with the answers to a
    read.

    `others` has the answers that differ from the cached copy. The copy may be merged if some owner has an equal copy, or has
    sent only the changes on top of that copy. Otherwise the cached copy is out of date.
    """
    return _copies_read(batch, ordinal) > len(others) or any(map(deltas.is_delta, others))


@dataclass(eq=False, slots=True)
class _AnswerWhenStored(NullSink):
    """Answers a read as soon as enough owners have the record that it shows."""

    _sink: Sink
    _index: int
    _answer: Callable[[], None]

    def stored(self, index: int, record: bytes) -> None:
        self._answer()

    def failed(self, index: int, error: Failure) -> None:
        needed = getattr(error, "needed", 0)
        acknowledged = getattr(error, "acknowledged", 0)
        self._sink.failed(self._index, ReadNotAnswered(needed=needed, acknowledged=acknowledged))
