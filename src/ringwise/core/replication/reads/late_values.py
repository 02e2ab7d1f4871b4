"""Keeps a reader from seeing a SET after an update that has missed it (R11).

An update hides a SET that it has not seen, if that is old. So the reader must not show such a SET as if it came later. If its
node was paused meanwhile, it reads again. At `strong` and `all`, it shows an old value that an owner has lacked only through a
step, which waits for the updates that are under way.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from ringwise.core.data.collections.collection_excerpts import is_excerpt
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.outline import is_outline
from ringwise.core.data.merging.validation import is_state
from ringwise.core.data.record import head_of
from ringwise.core.errors import Failure, ReadNotAnswered, UnknownOutcome
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.replication.reads.batch import ReadBatch
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.sink import Then

ReadAgain: TypeAlias = Callable[[ReadBatch, int], None]  # gets an ordinal whose reader has no answer


class LateValues:
    def __init__(self, shared: SharedState, linearizable: ByConsensus, read_again: ReadAgain) -> None:
        self._clock = shared.clock
        self._now = shared.now
        self._config = shared.config
        self._linearizable = linearizable
        self._read_again = read_again

    def show(self, batch: ReadBatch, ordinal: int, record: bytes) -> None:
        """Gives the record to the reader, or reads again if this process has stood still since the read began.

        An update's read is not repeated, because its lease protects it. Nor is that of a large collection, which no SET
        writes.
        """
        was_paused = self._now.was_paused_since(batch.started_ms, self._config.update_lag_ms / 2)
        if was_paused and batch.level and ordinal not in batch.raw and not (is_excerpt(record) or as_indexed(record)):
            self._read_again(batch, ordinal)
        else:
            batch.sinks[ordinal].found(batch.indexes[ordinal], record)

    def show_stored(self, batch: ReadBatch, ordinal: int, record: bytes, others: list[bytes]) -> None:
        """Gives the reader a record that enough owners have now stored.

        If its newest value is old, and yet an owner has lacked it, the key is read again by a step instead.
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
        """Returns whether the newest value of `record` is older than half of `update_lag_ms`, and still missing in a copy."""
        value = versions.newest(head_of(record)) if is_state(record) else None
        if value is None or value.tombstone or wall_of(self._clock.last - value.stamp) < self._config.update_lag_ms / 2:
            return False
        return any(not each or (is_state(each) and not versions.seen_dots(each).has(*value.dot)) for each in copies)
