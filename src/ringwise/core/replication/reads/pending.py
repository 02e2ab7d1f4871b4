"""A read of a majority that meets the pending changes of a transaction waits for their end, and begins again (R21).

It waits by an empty step, which queues behind their holder, or finishes or drops them if that has failed.

Invariant: a read waits once. A transaction that it meets afterwards had shown nothing when the read began.
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.consistency import MAJORITY, STRONG
from ringwise.core.data.keys import key_of
from ringwise.core.errors import Failure, ReadNotAnswered, UnknownOutcome
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.replication.reads.batch import About, ReadBatch
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.sink import NULL_SINK, FanOut, Sink, Then


class _HasWaited(FanOut):
    __slots__ = ()


class PendingReads:
    """`get` is that of the read coordinator."""

    def __init__(self, steps: ByConsensus, get: Callable[..., None]) -> None:
        self._steps, self._get = steps, get

    def delays(self, batch: ReadBatch, key: bytes, sink: Sink, index: int, about: About | None) -> bool:
        """Returns whether it has taken the reader over. In a grouped bucket, the reads of clients are steps anyway."""
        level, bucket, replicas = batch.level, batch.bucket, batch.replicas
        if level is None or bucket is None or bucket.grouped or type(sink) is _HasWaited or sink is NULL_SINK:
            return False
        if replicas.distant or replicas.needed(level.r) < replicas.needed(MAJORITY):
            return False

        def read_again(_record: bytes = b"") -> None:
            self._get(key, level, _HasWaited(sink, index), 0, bucket, about, ordered=False)

        def fail(error: Failure) -> None:
            if level.sloppy:  # R2: it answers without a majority, too.
                read_again()
            else:
                sink.failed(index, ReadNotAnswered(batch.need, 0) if error.code == UnknownOutcome.code else error)

        sink.reads_at_length(index)  # B1: a forwarded step would otherwise wait for this read.
        self._steps.run(key, Step(READ_LATEST), STRONG, Then(read_again, fail), 0, bucket)
        return True

    def take_over(self, batch: ReadBatch, position: int) -> None:
        """An owner has told that the key is pending."""
        if position in batch.raw or not batch.tally.is_open(position):
            return
        first, key, names = batch.sinks[position], key_of(batch.rkeys[position]), batch.names(position)
        readers = first.sinks if type(first) is FanOut else [(first, batch.indexes[position])]
        about = None if names is None else lambda: names
        readers[:] = [each for each in readers if not self.delays(batch, key, *each, about)]
        if not readers:
            batch.sinks[position] = NULL_SINK
