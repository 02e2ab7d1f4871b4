"""Forwards the steps of task queues with a receipt (R19), and again if their outcome is unknown.

    the step with a receipt ─┬─ an outcome ─▶ the client
                             ├─ unknown ────▶ again, mostly to another owner ─▶ its outcome, or that in the receipt
                             └─ refused ────▶ the step without a receipt, which may need no majority

Invariant: after an unknown outcome, the client gets only the outcome in a receipt, or UNKNOWN.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import EACH, LOCAL, LOCAL_STRONG, MAJORITY, STRONG, Level
from ringwise.core.coordinator.routes import Run
from ringwise.core.errors import Busy, Failure, QuorumNotReached, Relayed, UnknownOutcome, as_unknown
from ringwise.core.operations.internal_keys import receipt_key
from ringwise.core.operations.lists import list_pop
from ringwise.core.operations.maps import score_take
from ringwise.core.operations.receipt import StepWithReceipt, decode_receipt
from ringwise.core.operations.table import COMMANDS, Step, name_of
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.sink import Sink

CONSUMER_MS = 60_000  # for so long after a blocking pop, its bucket counts as that of a task queue
REPEATS_MAX = 3
_REPLYING = frozenset((COMMANDS, name_of(list_pop), name_of(score_take)))


class Receipts(NodeProtocol):
    """Chooses the steps that get a receipt, and knows which are under way. `forward` sends a step to an owner as it is."""

    def __init__(self, shared: SharedState, forward: Run) -> None:
        super().__init__(shared)
        self._forward = forward
        self.consumed_ms: dict[int, float] = {}  # by bucket: when a blocking pop has last begun or tried
        # The steps that this node has sent or got, each with a request id. The oldest is first.
        self._unfinished: dict[object, int] = {}

    def note_consumer(self, bucket: Bucket) -> None:
        if not (bucket.grouped or bucket.evicts):
            self.consumed_ms[bucket.number] = self._now.now_ms

    def begin(self, step: object) -> None:
        self._unfinished[step] = self._peers.next_id()

    def end(self, step: object) -> None:
        self._unfinished.pop(step, None)

    def has_pending(self, last_id: int) -> bool:
        """V8: until a step has ended, its sender may repeat it and a late owner may run it. Both have to find its receipt."""
        return next(iter(self._unfinished.values()), last_id + 1) <= last_id

    def send(self, key: bytes, step: Step, level: Level, sink: Sink, index: int, bucket: Bucket) -> bool:
        """The bucket has to be in `consumed_ms`. Returns False if the step gets no receipt, and was not sent."""
        if self._now.now_ms - self.consumed_ms[bucket.number] > CONSUMER_MS:
            del self.consumed_ms[bucket.number]
            return False
        if step.name not in _REPLYING or step.only_reads or not sink.may_carry_job():
            return False
        group, strict = bucket.group_of(key), self._strict(level, bucket.slot_of(key))
        name = receipt_key(group, self._dots.prefix, self._clock.issue(), self._rng.getrandbits(32))
        if strict is None or bucket.group_of(name) != group or len(name) > self._config.key_bytes_max:
            return False

        def forward(attempt: StepWithReceipt, outcome: Sink) -> None:
            self._forward(key, attempt, strict, outcome, index, bucket)

        first = StepWithReceipt.of(key, step, name, bucket.prefix, False)
        without_receipt = partial(self._forward, key, step, level, sink, index, bucket)
        self.begin(tries := _Forwarded(self, first, sink, forward, without_receipt))
        forward(first, tries)
        return True

    def _strict(self, level: Level, slot: int) -> Level | None:
        """Returns the level without fallback nodes, at which a step is agreed or refused; None if it has no majority."""
        if level.linearizable or not (level.r == level.w == MAJORITY and level.read_scope == level.write_scope != EACH):
            return None
        replicas = self._topology.in_scope(self._topology.owner_set[slot], level.read_scope)
        if not replicas.is_majority([*filter(self._peers.is_up, replicas.writers)]):
            return None
        return LOCAL_STRONG if level.read_scope == LOCAL else STRONG


@dataclass(eq=False, slots=True)
class _Forwarded(Sink):
    """The sink of all tries of a step. B1: its connection holds later commands on its keys back meanwhile."""

    _receipts: Receipts
    _step: StepWithReceipt
    _sink: Sink
    _forward: Callable[[StepWithReceipt, Sink], None]
    _without_receipt: Callable[[], None]
    _repeats: int = 0

    def replied(self, index: int, reply: bytes) -> None:
        self._receipts.end(self)
        if (receipt := decode_receipt(reply)).code:
            self._sink.failed(index, Relayed(receipt.code, receipt.text, unknown=receipt.code == UnknownOutcome.code))
        else:
            self._sink.replied(index, receipt.reply)

    def failed(self, index: int, error: Failure) -> None:
        if (self._repeats or error.code == UnknownOutcome.code) and self._repeats < REPEATS_MAX:
            self._repeats += 1
            self._forward(structs.replace(self._step, is_repeated=True), self)
            return
        self._receipts.end(self)
        if self._repeats:
            self._sink.failed(index, as_unknown(error))
        elif error.code in (QuorumNotReached.code, Busy.code):
            self._without_receipt()
        else:
            self._sink.failed(index, error)
