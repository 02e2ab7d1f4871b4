"""A read of a majority that meets the pending changes of a transaction waits for their end, and begins again (R21).

It waits by an empty step, which queues behind their leaseholder, or finishes or drops them if that has failed.

Invariants
* After one such step has succeeded, a read waits no more. A transaction that it meets then had shown nothing when it began.
* A read passes pending changes only at a sloppy level, and only for lack of a majority for its key or for the decision.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consistency import MAJORITY, STRONG, Level
from ringwise.core.data.keys import key_of
from ringwise.core.errors import Cause, Failure, ReadNotAnswered, UnknownOutcome
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.replication.reads.batch import About, ReadBatch
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.sink import NULL_SINK, FanOut, Sink, Then

# A read tries for so many request timeouts. The changes of a coordinator that has died end within three (R17).
PATIENCE_TIMEOUTS = 4
PAUSE_TIMEOUTS = 0.25  # request timeouts between two tries


class _HasWaited(FanOut):
    """Wraps the sink of a read that has waited for a transaction, and must not wait again."""

    __slots__ = ()


class _TriesAgain(FanOut):
    """Wraps the sink of a read whose wait for a transaction has failed, and which tries again until its deadline."""

    __slots__ = ("deadline_ms",)

    def __init__(self, sink: Sink, index: int, deadline_ms: float) -> None:
        super().__init__(sink, index)
        self.deadline_ms = deadline_ms


def waits_for_transactions(level: Level, replicas: Replicas) -> bool:
    """Returns whether a read at this level waits for transactions: it does if it reads a majority of the owners in all data
    centres.
    """
    return not replicas.distant and replicas.needed(level.r) >= replicas.needed(MAJORITY)


class PendingReads:
    """Makes reads wait for transactions. `get` is `ReadCoordinator.get`."""

    def __init__(self, shared: SharedState, steps: ByConsensus, get: Callable[..., None]) -> None:
        self._shared = shared
        self._steps = steps
        self._get = get
        self.passed = 0  # So many reads have gone on without the outcome of a transaction.
        # The last case and result of `_is_cut_off`. The waits of many reads fail together, and share it.
        self._cut_off: tuple[object, bool] = (None, False)

    def delays(self, batch: ReadBatch, key: bytes, sink: Sink, index: int, about: About | None) -> bool:
        """Makes a reader wait for the transaction on its key, and then read again. Returns False if it need not wait.

        In a grouped bucket it never has to, because the reads of clients run under the bucket's lease there.
        """
        level = batch.level
        bucket = batch.bucket
        replicas = batch.replicas
        if level is None or bucket is None or bucket.grouped or type(sink) is _HasWaited or sink is NULL_SINK:
            return False
        if not waits_for_transactions(level, replicas):
            return False
        now = self._shared.now
        timeout_ms = self._shared.config.request_timeout_ms
        deadline_ms = sink.deadline_ms if type(sink) is _TriesAgain else now.now_ms + PATIENCE_TIMEOUTS * timeout_ms

        def read(reader: Sink) -> None:
            self._get(key, level, reader, 0, bucket, about, ordered=False)

        def fail(error: Failure) -> None:
            is_cut_off = self._is_cut_off(bucket) and (
                error.cause == Cause.UNDECIDED or not self._has_majority(replicas)
            )
            if is_cut_off and level.sloppy:  # R2: it answers without a majority, too, and is marked in the same way.
                self.passed += 1
                sink.fallback_counted(index)
                read(_HasWaited(sink, index))
            elif is_cut_off or now.now_ms >= deadline_ms:
                sink.failed(index, ReadNotAnswered(batch.need, 0) if error.code == UnknownOutcome.code else error)
            else:
                again = partial(read, _TriesAgain(sink, index, deadline_ms))
                self._shared.peers.timers.after(PAUSE_TIMEOUTS * timeout_ms, again)

        sink.reads_at_length(index)  # B1: a forwarded step would otherwise wait for this read.
        self._steps.run(key, Step(READ_LATEST), STRONG, Then(lambda _: read(_HasWaited(sink, index)), fail), 0, bucket)
        return True

    def take_over(self, batch: ReadBatch, ordinal: int) -> None:
        """Takes the readers that have to wait out of a read, after an owner has reported pending changes of its key."""
        if ordinal in batch.raw or not batch.tally.is_open(ordinal):
            return
        first = batch.sinks[ordinal]
        key = key_of(batch.row_keys[ordinal])
        names = batch.names(ordinal)
        readers = first.sinks if type(first) is FanOut else [(first, batch.indexes[ordinal])]
        about = None if names is None else lambda: names
        readers[:] = [each for each in readers if not self.delays(batch, key, *each, about)]
        if not readers:
            batch.sinks[ordinal] = NULL_SINK

    def _has_majority(self, replicas: Replicas) -> bool:
        return replicas.is_majority({*filter(self._shared.peers.is_up, replicas.writers)})

    def _is_cut_off(self, bucket: Bucket) -> bool:
        """Returns whether any slot of the bucket lacks a majority. A reader cannot know which one has the transaction's
        decision.
        """
        topology = self._shared.topology
        slots = bucket.slots
        down = {member for member in topology.members if not self._shared.peers.is_up(member)}
        if (case := (topology.epoch, slots, down)) != self._cut_off[0]:
            sets = (topology.sets[number] for number in set(topology.owner_set[slots.start : slots.stop]))
            are_enough = (
                each.is_majority({*each.writers} - down) for each in sets if not down.isdisjoint(each.writers)
            )
            self._cut_off = case, not all(are_enough)
        return self._cut_off[1]
