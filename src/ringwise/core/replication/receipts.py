"""Forwards a step with a receipt (R19), and again if its outcome is unknown.

    the step with a receipt ─┬─ an outcome ─▶ the client
                             ├─ unknown ────▶ again, mostly to another owner ─▶ its outcome, or that in the receipt
                             └─ no majority ▶ at a sloppy level, the step without a receipt

A step whose client has given up is not run again (R22). The next try only looks for its receipt, or leaves one with a refusal.

Invariant: after an unknown outcome, the client gets only the outcome in a receipt, or UNKNOWN.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.hash_tags import can_be_tag
from ringwise.core.consistency import EACH, LOCAL, MAJORITY, RAISED_LOCAL_QUORUM, RAISED_QUORUM, Level
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.errors import Busy, Cause, Failure, QuorumNotReached, UnknownOutcome, as_unknown
from ringwise.core.local.abandoned_writes import AbandonedWrites
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.internal_keys import receipt_key
from ringwise.core.operations.receipt import StepWithReceipt, decode_receipt, decode_records
from ringwise.core.operations.table import (
    ABANDON,
    BUNDLE,
    COMMANDS,
    DECIDE,
    DROP_REMOVED,
    HAS_PLACED,
    MARK,
    MERGE_LATE,
    READ_LATEST,
    REPLYING,
    Step,
)
from ringwise.core.replication.routes import Run
from ringwise.core.replication.shown import Shown
from ringwise.core.sink import Sink

REPEATS_MAX = 3  # So many repetitions follow at once, without a pause.
# An unknown outcome waits for late owners for so many request timeouts. By then, TCP has given a link up.
PATIENCE_TIMEOUTS = 10
PAUSE_TIMEOUTS = 0.25  # request timeouts between two tries
_REPLYING = frozenset((COMMANDS, BUNDLE, *REPLYING))
# These steps need no receipt: they may run twice, and their callers repeat them.
_HARMLESS_TWICE = frozenset((READ_LATEST, MARK, MERGE_LATE, DROP_REMOVED, DECIDE, HAS_PLACED))
_PASSING = frozenset((UnknownOutcome.code, QuorumNotReached.code, Busy.code))
_ANY_TAG = b"g"  # for the receipts of a grouped bucket


def may_learn_outcome(shared: SharedState, slot: int, level: Level, began_ms: float) -> bool:
    """Returns whether it is worth asking again for an unknown outcome: there is time, and a majority may still answer."""
    topology = shared.topology
    replicas = topology.in_scope(topology.owner_set[slot], level.read_scope)
    has_time = shared.now.now_ms < began_ms + PATIENCE_TIMEOUTS * shared.config.request_timeout_ms
    return has_time and replicas.is_majority([*filter(shared.peers.may_answer, replicas.writers)])


def asks_later(shared: SharedState, slot: int, level: Level, began_ms: float, ask: Callable[[], None]) -> bool:
    """Schedules `ask` if this node `may_learn_outcome`, and returns whether it has."""
    if is_worth := may_learn_outcome(shared, slot, level, began_ms):
        shared.peers.timers.after(PAUSE_TIMEOUTS * shared.config.request_timeout_ms, ask)
    return is_worth


class Receipts:
    """Forwards steps so that they can be repeated safely, and tracks the unfinished ones."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._rng = shared.rng
        self.queues: set[int] = set()  # the buckets in which a client of this node has used a blocking pop
        # The steps that this node has sent or got, each with a request id. The oldest is first.
        self._unfinished: dict[object, int] = {}

    def begin(self, step: object) -> None:
        self._unfinished[step] = self._peers.next_id()

    def end(self, step: object) -> None:
        self._unfinished.pop(step, None)

    def has_pending(self, last_id: int) -> bool:
        """Returns whether an unfinished step began no later than this node's request `last_id`.

        Its sender may repeat it, or a slow owner may still run it, so tombstone collection must keep its receipt (V8).
        """
        return next(iter(self._unfinished.values()), last_id + 1) <= last_id

    def send(self, send: Run, key: bytes, step: Step, level: Level, sink: Sink, index: int, bucket: Bucket) -> bool:
        """Forwards a step with a receipt, and returns True. The argument `send` forwards a single try.

        Returns False without sending if the step needs no receipt, can have none, or was forwarded here with one.
        """
        # hot path
        if type(step) is StepWithReceipt or not self._is_wanted(key, step, level, sink, bucket):
            return False
        if bucket.evicts or step.only_reads or step.name in _HARMLESS_TWICE:
            return False
        group = bucket.group_of(key)
        strict = self._strict(level, bucket.slot_of(key))
        name = receipt_key(group or _ANY_TAG, self._dots.prefix, self._clock.issue(), self._rng.getrandbits(32))
        if strict is None or not (can_be_tag(group) or self._topology.allows(Format.GROUP_SUFFIXES)):
            return False
        if bucket.grouped:
            sink.hold_back_others()

        def forward(attempt: StepWithReceipt, outcome: Sink) -> None:
            send(key, attempt, strict, outcome, index, bucket)

        first = StepWithReceipt.of(key, step, name, bucket.prefix, False)
        without_majority = partial(send, key, step, level, sink, index, bucket) if level.sloppy else None
        later = partial(asks_later, self._shared, bucket.slot_of(key), strict, self._now.now_ms)
        self.begin(tries := _Forwarded(self, self._shared.abandoned, first, sink, forward, without_majority, later))
        forward(first, tries)
        return True

    def _is_wanted(self, key: bytes, step: Step, level: Level, sink: Sink, bucket: Bucket) -> bool:
        """Returns whether a step should get a receipt: it decides, is linearizable, or its sink asks for one.

        So does a step that key events send to the first owner although another owner is nearer (R13).
        """
        # hot path
        if step.decides or level.linearizable or sink.wants_receipt():
            return True
        return bucket.has_events and self._passes_nearer_owner(bucket.slot_of(key))

    def _passes_nearer_owner(self, slot: int) -> bool:
        """Returns whether forwarding to the slot's first owner is a detour: this node is an owner, or another owner is nearer."""
        topology = self._topology
        if self._peers.me in topology.serving[slot]:
            return True
        owners = topology.local[slot] if topology.spans_datacenters else topology.serving[slot]
        return bool(topology.distances and owners) and topology.nearest[slot][0] != owners[0]

    def show(self, sink: Sink, index: int, before: bytes, after: bytes) -> None:
        """Passes the records before and after an update to the sink. A linearizable value stays visible until the owners
        agree that it has expired (shown.py).
        """
        (Shown(sink, self._now) if is_linearizable(after) else sink).updated(index, before, after)

    def _strict(self, level: Level, slot: int) -> Level | None:
        """Returns the level at which a step with a receipt runs: like `level`, but without fallback nodes.

        Returns None if `level` does not read and write a majority of the same owners, or if it is sloppy and no majority is
        up.
        """
        replicas = self._topology.in_scope(self._topology.owner_set[slot], level.read_scope)
        if min(replicas.needed(level.r), replicas.needed(level.w)) < replicas.needed(MAJORITY):
            return None
        if level.write_scope not in (level.read_scope, EACH):
            return None
        if not level.sloppy:
            return level
        if not replicas.is_majority([*filter(self._peers.is_up, replicas.writers)]):
            return None
        return RAISED_LOCAL_QUORUM if level.read_scope == LOCAL else RAISED_QUORUM


@dataclass(eq=False, slots=True)
class _Forwarded(Sink):
    """The sink of each try of a step with a receipt. Until the last has ended, the connection holds later commands back (B1)."""

    _receipts: Receipts
    _abandoned: AbandonedWrites
    _step: StepWithReceipt
    _sink: Sink
    _forward: Callable[[StepWithReceipt, Sink], None]
    _without_majority: Callable[[], None] | None
    _asks_later: Callable[[Callable[[], None]], bool]
    _repeats: int = 0
    _only_asks: bool = False  # Its tries have no effect any more, so they go on although the client has given up.

    def is_abandoned(self, index: int) -> bool:
        return not self._only_asks and self._sink.is_abandoned(index)

    def _try_again(self, index: int) -> None:
        if self._step.is_repeated and not self._only_asks and self._sink.is_abandoned(index):
            if self._abandoned.holds(self._sink, partial(self._try_again, index)):
                return
            self._only_asks = True
        self._forward(structs.replace(self._step, step=ABANDON) if self._only_asks else self._step, self)

    def replied(self, index: int, reply: bytes) -> None:
        self._receipts.end(self)
        if (receipt := decode_receipt(reply)).code:
            self._sink.failed(index, receipt.failure())
        elif self._step.step.name in _REPLYING:
            self._sink.replied(index, receipt.reply)
        else:
            self._receipts.show(self._sink, index, *decode_records(receipt.reply))

    def failed(self, index: int, error: Failure) -> None:
        """Repeats the step for a while if its outcome is unknown, and otherwise passes the error on.

        At a sloppy level, a step that finds no majority gets a second try, because its owner may have been cut off. After
        that it is sent without a receipt, so that fallback nodes can count.
        """
        if error.code == UnknownOutcome.code:
            self._step = structs.replace(self._step, is_repeated=True)
        has_waited = error.code in (QuorumNotReached.code, Busy.code) and self._without_majority and not self._repeats
        if (self._step.is_repeated or has_waited) and self._repeats < REPEATS_MAX:
            self._repeats += 1
            self._try_again(index)
            return
        may_pass = self._step.is_repeated and error.code in _PASSING and error.cause != Cause.EMPTIED
        if may_pass and self._asks_later(partial(self._try_again, index)):
            return
        self._receipts.end(self)
        if self._step.is_repeated:
            self._sink.failed(index, as_unknown(error))
        elif error.code == QuorumNotReached.code and self._without_majority:
            self._without_majority()
        else:
            self._sink.failed(index, error)
