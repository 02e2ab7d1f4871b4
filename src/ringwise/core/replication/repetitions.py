"""Makes the steps by which an owner repeats a forwarded SET or DEL (R1, operations/repeated.py)."""

from __future__ import annotations

from collections import deque
from math import ceil, inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import MAJORITY, Level
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.takeover import Takeover
from ringwise.core.data.record import head_of
from ringwise.core.errors import UnknownOutcome
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.strings import write_arguments
from ringwise.core.operations.table import DELETE, OPERATIONS, Step
from ringwise.core.peers.clock_skew import ClockSkew
from ringwise.core.peers.messages import ForwardedUpdate, ForwardedWrite
from ringwise.core.sink import Sink
from ringwise.core.store.shared_state import NodeProtocol, SharedState

REPETITIONS = "put_again", "delete_again"
REMEMBERED_TIMEOUTS = 4  # By then, a sender has repeated all that it had forwarded to the same owner.
FORGOTTEN_AT_ONCE = 1000
UNSEEN_TICKS = 1024  # This is a margin for the logical stamps that the first owner has issued since its last frame.


class Repetition(Step):
    """This step is never forwarded, because only this node has its takeover."""

    takeover: Takeover | None = None

    def run(self, draft: Draft) -> None:
        if self.takeover is not None:
            self.takeover.dot = None  # R12: an earlier run was dropped.
        draft.apply(OPERATIONS[self.name], *self.arguments(), self.takeover)


def repetition_of(operation: ForwardedWrite | ForwardedUpdate, takeover: Takeover | None = None) -> Repetition:
    if isinstance(operation, ForwardedWrite):
        return Repetition("put_again", (operation.stamp, *write_arguments(operation.write)), takeover)
    return Repetition("delete_again", (operation.stamp,), takeover)


def report_repeated(
    shared: SharedState,
    operation: ForwardedWrite | ForwardedUpdate,
    sink: Sink,
    index: int,
    before: bytes,
    after: bytes,
) -> None:
    """Tells a sink the outcome of a repeated step. If a DEL has found no value, its first copy may have deleted one. Its count
    is then known only if the record is older than any tombstone of the first owner, whose stamp may lag (R11)."""
    is_counted = isinstance(operation, ForwardedUpdate) and operation.operation == DELETE.name and sink.needs_count()
    is_recent = is_counted and versions.max_stamp(before) >= operation.stamp - stamp_at(shared.config.update_lag_ms)
    if is_recent and versions.visible_version(head_of(before), shared.now.wall_ms) is None:
        detail = "its coordinator died; the key is deleted, but it is not known whether it had existed"
        sink.failed(index, UnknownOutcome(needed=1, acknowledged=0, detail=detail))
    else:
        sink.updated(index, before, after)


class Takeovers(NodeProtocol):
    """Gives the writes that this node takes over their new stamps, and remembers them for a while."""

    def __init__(self, shared: SharedState, skew: ClockSkew) -> None:
        super().__init__(shared)
        self._skew, self._recent = skew, shared.takeovers
        self._advanced_ms = 0.0
        self._ends: deque[tuple[float, bytes, Takeover]] = deque()  # Each is remembered until then, under this row key.
        self._timer = self._timers.add(self._forget_old)

    def begin(self, operation: ForwardedWrite | ForwardedUpdate, level: Level, bucket: Bucket) -> Takeover:
        """The first owner has stopped, so its copy is older than the fastest clock of the cluster."""
        if self._advanced_ms != self._now.now_ms:
            self._advanced_ms = self._now.now_ms
            fastest = max(stamp_at(ceil(self._skew.latest_wall_ms())), self._clock.last + UNSEEN_TICKS)
            self._clock.follow(fastest, self._now.wall_ms)
        key, write = operation.key, operation.write if isinstance(operation, ForwardedWrite) else None
        replicas = self._topology.in_scope(self._topology.owner_set[bucket.slot_of(key)], level.read_scope)
        reads_all_others = replicas.needed(MAJORITY) >= len(replicas.owners) - 1
        of_key, new_stamp = self._recent.setdefault(rkey := bucket.row_key(key), {}), self._clock.issue()
        takeover = of_key[new_stamp] = Takeover(operation.stamp, new_stamp, reads_all_others, of_key, write)
        self._ends.append((self._now.now_ms + REMEMBERED_TIMEOUTS * self._timeout_ms, rkey, takeover))
        self._timer.at(self._ends[0][0])
        return takeover

    def _forget_old(self) -> float:
        for _ in range(FORGOTTEN_AT_ONCE):
            if not self._ends or self._ends[0][0] > self._now.now_ms:
                break
            _, rkey, takeover = self._ends.popleft()
            takeover.of_key.pop(takeover.new_stamp, None)
            if not self._recent.get(rkey):
                self._recent.pop(rkey, None)
        return self._ends[0][0] if self._ends else inf
