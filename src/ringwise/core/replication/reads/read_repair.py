"""Read repair (Dynamo, section 4.5; rule R3): if the owners have different records, they get the merged record.

    one, quorum   merge ─▶ answer the client ─▶ send the merged record to the owners
    strong, all   merge ─▶ send the merged record to the owners ─▶ enough have stored it ─▶ answer the client

So reads at `strong` and `all` never go back to an older value.

The rarer cases are in large_merges.py, cached_keys.py and late_values.py.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial, reduce
from typing import NamedTuple

from ringwise.core import turn_end
from ringwise.core.consistency import EVERYWHERE
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_excerpts import is_excerpt
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.copies import copy_merge, needs_count, recovered
from ringwise.core.data.merging.linearizable import is_linearizable, needs_settling
from ringwise.core.data.record import FORM_AT, ROWS
from ringwise.core.errors import Failure, ReadNotAnswered
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.linearizable_flag import merge_counted
from ringwise.core.replication.reads.batch import Names, ReadBatch
from ringwise.core.replication.reads.cached_keys import may_be_remnant
from ringwise.core.replication.reads.large_merges import LargeMerges
from ringwise.core.replication.reads.late_values import LateValues, ReadAgain
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.sink import NULL_SINK, NullSink, Sink
from ringwise.core.transfer.catch_up import CatchUp


class Repair(NamedTuple):
    """An existing record on its way to the owners. The sink is told when `need` of them have it."""

    slot: int
    row_key: bytes
    record: bytes
    need: int
    sink: Sink
    sink_index: int
    names: Names = None  # the members of a large collection that the reader asked about
    scope: int = EVERYWHERE  # of the read (R10)
    sloppy: bool = False
    synced: bool = False


class ReadRepair:
    """Answers the reads whose owners differ. `others` are the differing records that other nodes have sent for a read."""

    def __init__(
        self, shared: SharedState, linearizable: ByConsensus, catch_up: CatchUp, read_again: ReadAgain
    ) -> None:
        self._shared = shared
        self._topology = shared.topology
        self._store = shared.store
        self._turn = shared.turn
        self._linearizable = linearizable
        self._late_values = LateValues(shared, linearizable, read_again)
        self.large = LargeMerges(shared, catch_up)
        self.queued: list[Repair] = []  # writes/repairs.py sends them at the end of the turn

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
            agree = len(others) == batch.copies_read(ordinal) == others.count(others[0])
        if not (batch.owned or batch.is_fallback or _confirms(batch, ordinal, others)):
            record = b""
        merge = copy_merge if batch.level is None else versions.merge  # S4: the record of this node was lost
        try:
            record = without_waiting(reduce, merge, others, record)
        except PageCold:
            others = others.copy()  # later answers do not count
            then = partial(self._answer_with, batch, ordinal, others=others, agree=False)
            self.large.merge(batch, ordinal, merge, record, others, then)
        except PageUnreadable as fault:
            batch.sinks[ordinal].failed(batch.indexes[ordinal], fault.failure)
        else:
            self._answer_with(batch, ordinal, record, others, agree)

    def _answer_with(self, batch: ReadBatch, ordinal: int, record: bytes, others: list[bytes], agree: bool) -> None:
        """Answers a read with its merged `record`, and queues a repair if the owners need one.

        `agree` says that this node has no copy, and all owners have sent the same record.
        """
        slot = batch.slots[ordinal]
        row_key = batch.row_keys[ordinal]
        sink = batch.sinks[ordinal]
        index = batch.indexes[ordinal]
        if batch.level is None:  # S4: This node reads its own lost record.
            record = recovered(record, others, len(batch.replicas.owners))
        if self._is_answered_otherwise(batch, ordinal, record, others):
            return
        names = batch.names(ordinal)
        moves = batch.repair and batch.replicas.partner is not None and record
        if (agree and others[0] == record and not moves) or not (others or record):
            sink.found(index, record)  # the owners agree, and at most this node has no copy
        elif batch.repair:  # `strong` and `all`: the repair comes first
            answer = _AnswerWhenStored(
                sink, index, partial(self._late_values.show_stored, batch, ordinal, record, others.copy())
            )
            scope = batch.replicas.scope
            is_synced = batch.level is not None and batch.level.synced
            self._turn.asked |= turn_end.READ_REPAIRS
            self.queued.append(Repair(slot, row_key, record, batch.need, answer, index, names, scope, synced=is_synced))
        else:  # as in the paper: the answer comes first
            if ordinal in batch.raw:  # an update asks
                sink.owners_differ(index)
            self._late_values.show(batch, ordinal, record)
            if self._is_due(batch, ordinal, record) and self._topology.formed and not self._store.failed:
                self._turn.asked |= turn_end.READ_REPAIRS
                self.queued.append(Repair(slot, row_key, record, 1, NULL_SINK, 0, names, batch.replicas.scope))

    def _is_due(self, batch: ReadBatch, ordinal: int, record: bytes) -> bool:
        """Returns whether a read that does not wait for its repair should send one."""
        had_record = batch.owned and batch.records[ordinal]
        if had_record and self._store.find(batch.slots[ordinal], batch.row_keys[ordinal]) == b"":
            return False  # S7: it has evicted its record during the read, maybe after a later write
        if type(record) is bytes:
            return not is_excerpt(record)
        return self.large.may_repair(batch, ordinal, record)

    # -- beyond the paper

    def _is_answered_otherwise(self, batch: ReadBatch, ordinal: int, record: bytes, others: list[bytes]) -> bool:
        """Answers a read without read repair if its key must not be repaired, and returns whether it has.

        A linearizable key is read again by consensus. A cache's record that may be outdated is shown as it is. In the other
        cases, a node that is no owner may cache a large value for the next read.
        """
        row_key = batch.row_keys[ordinal]
        sink = batch.sinks[ordinal]
        index = batch.indexes[ordinal]
        # A merge hides a tentative state, which may still fail.
        is_flagged = is_linearizable(record) or (ordinal in batch.raw and any(map(needs_settling, others)))
        if is_flagged and batch.level is not None and not batch.level.synced:  # V10
            sink.found_linearizable(index)
            if ordinal not in batch.raw:
                about = None if (some := batch.names(ordinal)) is None else lambda: some
                self._linearizable.read(key_of(row_key), sink, index, batch.bucket, about, ordered=False)
                return True
        is_cached = batch.bucket is not None and batch.bucket.rules.evicts
        if is_cached and may_be_remnant(self._shared, batch, ordinal, record, others, is_flagged):
            self._late_values.show(batch, ordinal, record)
            return True
        if not (batch.owned or is_flagged) and batch.names(ordinal) is None:
            self.large.keep(row_key, record)
        return False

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


def _confirms(batch: ReadBatch, ordinal: int, others: list[bytes]) -> bool:
    """Returns whether an owner has confirmed this node's cached copy of a collection that it does not own: by an equal copy,
    or by sending only the changes on top of it.
    """
    return batch.copies_read(ordinal) > len(others) or any(map(deltas.is_delta, others))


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
