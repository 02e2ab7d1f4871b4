"""Forwarded operations (R1): an owner coordinates them, and tells the sender their outcomes.

Another owner may have coordinated an operation before it died. Such an operation comes with `again`, and this owner runs it as an
update (operations/repeated.py).

An owner that was paused, or gets a Forward late, cannot tell whether the sender still waits: it may have given plain SETs and
deletes to another owner. So the owner refuses that Forward and the rest of its round, and the sender resends what it waits for.

Invariant: nothing of a round is coordinated after its first refusal, so no operation overtakes a refused one (B1).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from math import inf

from msgspec import Struct, field

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level, level_named
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.record import size_of
from ringwise.core.errors import Failure, NoSuchBucket, OwnersChanged, TooLate, UnknownOutcome, as_unknown
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations.receipt import WITH_RECEIPT, StepWithReceipt
from ringwise.core.operations.table import COMMANDS, QUERY, Arguments, LabelledStep, Step, for_sender
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Forward, ForwardedUpdate, ForwardedWrite, ForwardReply, Outcome, encode
from ringwise.core.replication.forwarding import DEADLINE_TIMEOUTS, SILENT_TIMEOUTS, Operation, is_repeatable
from ringwise.core.replication.reads.at_owner import OutlineQuery, Query
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.replication.receipts import Receipts
from ringwise.core.replication.repetitions import Takeovers, repetition_of
from ringwise.core.replication.routes import Routes
from ringwise.core.replication.writes.write import WriteCoordinator
from ringwise.core.sink import Sink
from ringwise.core.store.shared_state import NodeProtocol, SharedState

IDS_MAX = (
    4096  # Forwards of a link that are recognised when they come again: more than a link carries before their deadline
)
QUIET_MS = 100  # without a Forward, until a node that stops takes it that all senders know


class _Sender(Struct, eq=False):
    """What an owner remembers of the Forwards of one link."""

    link: Link
    ids: dict[int, None] = field(default_factory=dict)  # that were coordinated, the oldest first
    forgotten_id: int = 0  # the greatest one that has left `ids`
    refused_round: int = 0
    refused_ms: float = -inf  # all Forwards of later rounds were sent after this time


class _Outcomes(Struct, Sink, eq=False):
    """The sink of the operations of one Forward. The outcomes are sent at the end of each turn."""

    _receiver: ForwardReceiver
    link: Link
    id: int
    _operations: Sequence[Operation]
    _sent_ms: float  # by the monotonic clock of this node
    outcomes: list[Outcome] = field(default_factory=list)
    size: int = 0  # of these, in bytes
    has_receipts: bool = False  # some of its steps do (R19)
    _sloppy: set[int] = field(default_factory=set)

    def _as_sent(self, index: int, record: bytes) -> bytes:
        return self._receiver.for_sender(self._operations[index], record)

    def is_forwarded(self) -> bool:
        return True

    def may_be_taken_over(self, index: int) -> bool:
        return self._receiver.may_be_taken_over(self._operations[index], self.link, self._sent_ms)

    def takes_back(self, index: int) -> bool:
        return self.may_be_taken_over(index) and self._receiver.repeat(self._operations[index], self, index)

    def fallback_counted(self, index: int) -> None:
        self._sloppy.add(index)

    def _add(self, outcome: Outcome, size: int = 0) -> None:
        if not self.outcomes:
            self._receiver.reply_later(self)
        self.size += size
        self.outcomes.append(outcome)

    def stored(self, index: int, record: bytes) -> None:
        try:
            record = record if type(record) is bytes else self._as_sent(index, record)
        except PageUnreadable as fault:
            self.failed(index, as_unknown(fault.failure))
            return
        self._add(Outcome(index, b"", record, "", "", index in self._sloppy), size_of(record))

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        try:
            if type(before) is not bytes or type(after) is not bytes:
                before, after = self._as_sent(index, before), self._as_sent(index, after)
        except PageUnreadable as fault:
            self.failed(index, as_unknown(fault.failure))
            return
        outcome = Outcome(index, before, after, "", "", index in self._sloppy)
        self._add(outcome, size_of(before) + size_of(after))

    def replied(self, index: int, reply: bytes) -> None:
        self._add(Outcome(index, b"", b"", "", "", index in self._sloppy, b"", reply), len(reply))

    def failed(self, index: int, error: Failure) -> None:
        unknown = error.code == UnknownOutcome.code  # it may be that of another node
        self._add(Outcome(index, b"", b"\x01" if unknown else b"", error.code, str(error), cause=error.cause))


def _is_repeatable_first_attempt(operation: Operation) -> bool:
    return is_repeatable(operation) and not operation.again


class ForwardReceiver(NodeProtocol):
    """Coordinates forwarded operations, on an owner of their keys."""

    def __init__(
        self,
        shared: SharedState,
        reads: ReadCoordinator,
        writes: WriteCoordinator,
        routes: Routes,
        receipts: Receipts,
        takeovers: Takeovers,
        commands: Callable[[Arguments], Step],
    ) -> None:
        super().__init__(shared)
        self._age_max = stamp_at(self._config.update_lag_ms // 2)  # of the stamp of a write
        self._commands = commands
        self._reads, self._writes = reads, writes
        self._routes, self._receipts, self._takeovers = routes, receipts, takeovers
        self.replies: list[_Outcomes] = []  # for the end of the turn
        self._senders: dict[bytes, _Sender] = {}
        self._paused_until_ms = 0.0
        self._unanswered = 0  # operations
        self._heard_ms = 0.0  # when the last of them came
        self._turn.on(turn_end.FORWARD_REPLIES, self.send_replies)

    def is_drained(self, left_ms: float) -> bool:
        """Whether no operation is under way, and none is to be expected since this node has said that it stops."""
        way_ms = max([self._peers.round_trips_ms.get(peer, 0.0) for peer in self._senders], default=-inf)
        return not self._unanswered and max(left_ms, self._heard_ms) + way_ms + QUIET_MS <= self._now.now_ms

    def paused(self) -> None:
        """This process has paused, so frames that come now may be old."""
        self._paused_until_ms = self._now.now_ms + self._config.request_timeout_ms

    def receive(self, link: Link, message: Forward) -> None:
        """Coordinates the operations of another node's clients."""
        if message.epoch > self._topology.epoch:
            self._peers.post(link, encode(ForwardReply(message.id, [], messages.BEHIND)))
            return
        sender = self._senders.get(link.peer)
        # Ids are unique in a run of the sender, and no frame outlives its link.
        if sender is None or sender.link is not link:
            sender = self._senders[link.peer] = _Sender(link)
        if not self._is_new(sender, message):
            return
        age_ms, now_ms, timeout_ms = self._age_ms(link, message), self._now.now_ms, self._config.request_timeout_ms
        # The sender may have given plain SETs and deletes to another owner.
        is_late = (age_ms > timeout_ms or now_ms < self._paused_until_ms) and now_ms - sender.refused_ms > timeout_ms
        # Its clients have got `UNKNOWN`, and may have written the keys again since.
        is_given_up = is_late and age_ms > SILENT_TIMEOUTS * self._timeout_ms
        is_doubtful = is_given_up or (is_late and any(map(_is_repeatable_first_attempt, message.operations)))
        if is_doubtful or message.round <= sender.refused_round:
            self._refuse_round(sender, message)
            return
        sender.ids[message.id] = None
        if len(sender.ids) > IDS_MAX:
            del sender.ids[oldest := next(iter(sender.ids))]
            sender.forgotten_id = max(sender.forgotten_id, oldest)
        is_below_floor = message.stamp < self._clock.floor
        self._clock.follow(message.stamp, self._now.wall_ms)  # V5: updates get stamps after the time of their request
        sent_ms = max(now_ms - max(0.0, age_ms), sender.refused_ms)
        outcomes = _Outcomes(self, link, message.id, message.operations, sent_ms)
        self._unanswered, self._heard_ms = self._unanswered + len(message.operations), self._now.now_ms
        for position, operation in enumerate(message.operations):
            if isinstance(operation, ForwardedUpdate) and operation.operation == WITH_RECEIPT:
                outcomes.has_receipts = True
                self._receipts.begin((outcomes, position))
            self.coordinate(operation, outcomes, position, is_below_floor)

    def coordinate(self, operation: Operation, sink: Sink, index: int, is_below_floor: bool = False) -> None:
        """Runs an operation that another node has forwarded, or that this node could not forward. HOT"""
        key, level, bucket = operation.key, level_named(operation.level), self._buckets.get(operation.bucket)
        if bucket is None:
            sink.failed(index, NoSuchBucket(str(operation.bucket)))
        elif self._peers.me not in self._topology.serving[bucket.slot_of(key)]:
            sink.failed(index, OwnersChanged())  # the sender gives it to another owner
        elif is_below_floor:
            sink.failed(index, TooLate())
        elif operation.again and (isinstance(operation, ForwardedWrite) or not level.linearizable):
            takeover = self._takeovers.begin(operation, level, bucket)
            self._routes.run_here(key, repetition_of(operation, takeover), level, sink, index, bucket)
        elif isinstance(operation, ForwardedWrite):
            write, stamp, blind = operation.write, operation.stamp, operation.blind
            if stamp < self._clock.last - self._age_max:  # R11: an update that misses it has to be earlier
                stamp = 0
            is_plain = write.context is None and not (write.tombstone or write.flags or write.content_type)
            if is_plain and stamp <= self._clock.last and not bucket.has_events:
                self._writes.put(key, write.value, level, sink, index, write.expiry_ms, bucket, stamp)
            else:
                self._routes.write_here(key, write, level, sink, index, bucket, stamp=stamp, blind=blind)
        elif operation.operation == QUERY:
            self._read(operation, level, sink, index, bucket)
        elif operation.operation == WITH_RECEIPT:
            with_receipt = StepWithReceipt.forwarded(key, operation.arguments, self._commands)
            self._routes.run_here(key, with_receipt, level, sink, index, bucket)
        else:
            name, arguments = operation.operation, operation.arguments
            step = self._commands(arguments) if name == COMMANDS else LabelledStep(name, arguments, operation.kind)
            self._routes.run_here(key, step, level, sink, index, bucket)

    def may_be_taken_over(self, operation: Operation, link: Link, sent_ms: float) -> bool:
        """Whether its sender may have given it to another owner."""
        is_late = self._now.now_ms - sent_ms > DEADLINE_TIMEOUTS * self._config.request_timeout_ms
        return (is_late or not link.connected()) and _is_repeatable_first_attempt(operation)

    def repeat(self, operation: Operation, sink: Sink, index: int) -> bool:
        """Runs a write as an update that keeps the stamp of its sender. Returns False if its bucket is gone."""
        if (bucket := self._buckets.get(operation.bucket)) is None:
            return False
        self._routes.run_here(
            operation.key, repetition_of(operation), level_named(operation.level), sink, index, bucket
        )
        return True

    def _read(self, query: ForwardedUpdate, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        if query.arguments[0] and not level.repair:
            level = Level(level.r, level.w, True, level.name)  # that of a WAIT
        if query.arguments[1:] and isinstance(command := self._commands(query.arguments[1:]), Query):
            command.begin(query.key, level, sink, index, bucket)
        else:
            self._reads.get(query.key, level, OutlineQuery(sink), index, bucket)

    def for_sender(self, operation: Operation, record: bytes) -> bytes:
        if isinstance(operation, ForwardedWrite):
            return for_sender("put", (), record, self._now.wall_ms)
        return for_sender(operation.operation, operation.arguments, record, self._now.wall_ms)

    def _is_new(self, sender: _Sender, message: Forward) -> bool:
        """R1: a frame that comes twice is coordinated once."""
        return message.id not in sender.ids and not (message.is_resent and message.id <= sender.forgotten_id)

    def _refuse_round(self, sender: _Sender, message: Forward) -> None:
        self._heard_ms = self._now.now_ms
        if message.round > sender.refused_round:
            sender.refused_round, sender.refused_ms = message.round, self._now.now_ms
        self._peers.post(sender.link, encode(ForwardReply(message.id, [], messages.LATE, message.round)))

    def _age_ms(self, link: Link, message: Forward) -> float:
        """How long ago it was sent, by the clock of its sender (V7). Until that is known, by the clock of this node."""
        now = self._now
        return now.now_ms + self._peers.clocks_ms.get(link.peer, now.wall_ms - now.now_ms) - message.wall_ms

    def reply_later(self, outcomes: _Outcomes) -> None:
        self.replies.append(outcomes)
        self._turn.asked |= turn_end.FORWARD_REPLIES

    def send_replies(self) -> None:
        """End of the turn: tells the senders the outcomes, in frames of limited size (B3)."""
        replies, self.replies = self.replies, []
        for reply in replies:
            outcomes, reply.outcomes = reply.outcomes, []
            size, reply.size = reply.size, 0
            self._unanswered -= len(outcomes)
            for outcome in outcomes if reply.has_receipts else ():
                self._receipts.end((reply, outcome.position))
            for part in [outcomes] if size <= self._config.frame_bytes_max else self._parts(outcomes):
                self._peers.post(reply.link, encode(ForwardReply(reply.id, part, 0)))

    def _parts(self, outcomes: list[Outcome]) -> Iterator[list[Outcome]]:
        part: list[Outcome] = []
        size = 0
        for outcome in outcomes:
            part.append(outcome)
            size += size_of(outcome.before) + size_of(outcome.after) + len(outcome.reply)
            if size > self._config.frame_bytes_max or outcome is outcomes[-1]:
                yield part
                part, size = [], 0
