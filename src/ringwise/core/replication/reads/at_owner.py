"""Reads of a large collection that this node lacks: it is no owner, or one that is far behind (V4).

    an owner answers with a stub ─▶ what does the sink need?   MEMBERS    it waits until this node has fetched the collection
                                                               OUTLINE    an owner reads the key, and sends its outline
                                                               OWN_COPY   it gets NotHere, and sends its command to an owner

What goes to an owner is a *query*. It travels as a forwarded operation (R1), but takes no lease: the owner reads the key at the
level of the client. A query has no effect, so it also goes to the next owner if the first one fails or is silent.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.data.keys import key_of
from ringwise.core.errors import Failure, NotHere, ReadNotAnswered, UnknownOutcome
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import QUERY, Step
from ringwise.core.peers.messages import ForwardedUpdate
from ringwise.core.replication.forwarding import OWNER_TROUBLE, Forwarding, Tried
from ringwise.core.replication.reads.batch import ReadBatch
from ringwise.core.sink import MEMBERS, NULL_SINK, OUTLINE, OWN_COPY, FanOut, Sink

KNOWN_MS = 1_000.0  # for so long, the reads of such a key go from a node without a copy to an owner at once
HEDGES = 2  # A query waits so many times `hedge_ms` for an owner, which may need one such wait itself.


class Query(Step):
    """A read command of another node's client, which this owner runs on its own copy (server/execute/queries.py)."""

    def begin(self, key: bytes, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        """Reads the key at this level, runs the command on it, and gives the encoded reply to `sink.replied`."""
        raise NotImplementedError


@dataclass(eq=False, slots=True)
class OutlineQuery(Sink):
    """The sink of an owner's read for another node that needs only the outline. The forward receiver makes that outline."""

    _sink: Sink

    def need(self) -> int:
        return OWN_COPY

    def fallback_counted(self, index: int) -> None:
        self._sink.fallback_counted(index)

    def found(self, index: int, record: bytes) -> None:
        self._sink.updated(index, b"", record)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)


@dataclass(eq=False, slots=True)
class _Asked(Sink):
    """A query that this node has sent to one or more owners, and the sink of their outcomes. The first answer counts."""

    reads: ReadsAtOwner
    operation: ForwardedUpdate
    slot: int
    sink: Sink
    index: int
    began_ms: float
    asked_ms: float = 0.0
    tried: Tried = ()
    unanswered: int = 0

    def fallback_counted(self, index: int) -> None:
        if self in self.reads.open:
            self.sink.fallback_counted(self.index)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        if self.reads.open.pop(self, None):
            self.sink.found(self.index, after)

    def replied(self, index: int, reply: bytes) -> None:
        if self.reads.open.pop(self, None):
            self.sink.replied(self.index, reply)

    def failed(self, index: int, error: Failure) -> None:
        self.unanswered -= 1
        if self in self.reads.open and not self.unanswered:
            self.reads.ask_or_fail(self, error)


class ReadsAtOwner:
    """Sends queries to owners, so that this node need not fetch a large collection."""

    def __init__(self, shared: SharedState, forwarding: Forwarding) -> None:
        self._peers = shared.peers
        self._now = shared.now
        self._timers = shared.timers
        self._long_steps = shared.long_steps
        self._forwarding = forwarding
        self.open: dict[_Asked, _Asked] = {}
        self.known: set[bytes] = set()  # row keys of large collections that this node lacks
        self._deadlines = self._timers.watch(self.open, HEDGES * shared.config.hedge_ms, self._check)

    def take_over(self, batch: ReadBatch, ordinal: int) -> bool:
        """Removes from a read the readers that an owner can serve, and returns whether no reader remains.

        A reader that needs the OUTLINE gets it from an owner, and one that needs an OWN_COPY gets NotHere. Readers that need
        the MEMBERS stay. Nothing happens if no owner is up.
        """
        level = batch.level
        bucket = batch.bucket
        row_key = batch.row_keys[ordinal]
        if level is None or bucket is None:
            return False
        if not self._peers.up(batch.sets[ordinal].serving):
            return False
        first = batch.sinks[ordinal]
        readers = first.sinks if isinstance(first, FanOut) else [(first, batch.indexes[ordinal])]
        leaving = [each for each in readers if each[0].need() != MEMBERS]
        readers[:] = [each for each in readers if each[0].need() == MEMBERS]
        if not readers:
            batch.tally.close(ordinal)
            batch.sinks[ordinal] = NULL_SINK
        for sink, index in leaving:
            if sink.need() == OUTLINE:
                sink.reads_at_length(index)
                self.ask(key_of(row_key), (), level, sink, index, bucket)
            else:
                sink.failed(index, NotHere())
        return not readers

    def ask(
        self, key: bytes, command: Sequence[bytes | int], level: Level, sink: Sink, index: int, bucket: Bucket
    ) -> None:
        """Sends a read command to an owner, whose reply goes to `sink.replied`. Without a command, the outline goes to
        `sink.found`.
        """
        arguments = [int(level.repair), *command]  # the name of a level with numbers does not tell that
        operation = ForwardedUpdate(key, level.name.encode(), QUERY, arguments, bucket=bucket.number)
        asked = _Asked(self, operation, bucket.slot_of(key), sink, index, self._now.now_ms)
        self.open[asked] = asked
        self._deadlines.note_new()
        if not self.known:
            self._timers.after(KNOWN_MS, self.known.clear)
        self.known.add(bucket.row_key(key))
        self.ask_or_fail(asked, None)

    def ask_or_fail(self, asked: _Asked, error: Failure | None) -> None:
        """Sends a query to the next owner, or fails it if no owner or no time is left. `error` is that of the last owner."""
        if error is None or error.code == UnknownOutcome.code or error.code in OWNER_TROUBLE:
            error = None
            has_time = True
        else:
            has_time = self._now.now_ms < asked.began_ms + self._peers.timeout_ms
        if not (has_time and self._ask_next(asked)):
            del self.open[asked]
            asked.sink.failed(asked.index, error or ReadNotAnswered(needed=1, acknowledged=0))

    def _ask_next(self, asked: _Asked) -> bool:
        """Sends the query to the best owner that is up and has not had it. Returns False if there is none."""
        tried = asked.tried
        asked.asked_ms = self._now.now_ms
        if owners := self._forwarding.owners_up(asked.operation, asked.slot, tried):
            asked.tried += (owners[0],)
            asked.unanswered += 1
            self._forwarding.add(asked.operation, asked.slot, asked, 0, tried)
        return bool(owners)

    def _check(self, asked: _Asked) -> float:
        """Asks one more owner if the last one is silent, and has announced no long step in the slot (B6). Returns when to
        check again.
        """
        now_ms = self._now.now_ms
        patience_ms = HEDGES * self._peers.hedge_ms(asked.tried)
        heard_ms = max(asked.asked_ms, self._peers.heard_ms.get(asked.tried[-1], 0.0))
        if now_ms < heard_ms + patience_ms:
            return heard_ms + patience_ms
        if self._long_steps.since_ms(asked.slot, asked.asked_ms) <= asked.asked_ms:
            self._ask_next(asked)
        return now_ms + patience_ms
