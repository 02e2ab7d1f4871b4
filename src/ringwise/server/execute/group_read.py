"""The read of one key in a grouped bucket (R12). At an owner, the step only finds the record, and the command runs outside it,
as it does in other buckets. Any other node sends the whole command (steps.py), since the record may be large."""

from __future__ import annotations

from msgspec import Struct

from ringwise.core.consistency import Level
from ringwise.core.data.merging import expiries
from ringwise.core.data.merging.lifetime import Lifetime, lifetime
from ringwise.core.data.merging.outline import is_outline
from ringwise.core.errors import Busy, Failure, NotHere
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.operations.table import READ
from ringwise.core.sink import OWN_COPY, Sink
from ringwise.server.errors import is_refusal
from ringwise.server.node_interface import Node

NOT_READ = "the owner that was asked has not answered, nothing was changed; try again"


def reads_here(node: Node, level: Level) -> bool:
    """Returns whether this node can read a key with `read_as_step`: it owns the grouped bucket, the level is not
    linearizable, and key events are off. With key events, steps go to the first owner instead (R13).
    """
    bucket = node.bucket
    is_owner = bucket.grouped and node.id in node.topology.serving[bucket.slots[0]]
    return is_owner and not (level.linearizable or bucket.has_events)


def read_as_step(node: Node, key: bytes, level: Level, sink: Sink, index: int, may_repeat: bool = True) -> None:
    """Reads a key by a step that changes nothing, and passes the record to `sink.found`."""
    # hot path
    node.run(key, READ, level, _Reader(node, key, level, sink, node.now.wall_ms, may_repeat), index)


class _Reader(Struct, Sink, eq=False):
    """The sink of a step that only reads a key. It passes the record on to `sink` as the outcome of a read."""

    node: Node
    key: bytes
    level: Level
    sink: Sink
    began_ms: int
    may_repeat: bool

    def is_forwarded(self) -> bool:
        return self.sink.is_forwarded()

    def fallback_counted(self, index: int) -> None:
        self.sink.fallback_counted(index)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        # hot path
        if before is not after and is_outline(after) and self.sink.need() == OWN_COPY:  # another owner has run the step
            self.sink.failed(index, NotHere())
        elif (wall_ms := self.node.now.wall_ms) <= self.began_ms:
            self.sink.found(index, after)
        elif self._has_just_expired(life := lifetime(after)):  # a later step may have extended it in time
            read_as_step(self.node, self.key, self.level, self.sink, index, self.may_repeat)
        elif life.fields_ms <= wall_ms and (state := expiries.expiring_hash(after)) is not None:
            # The same may hold for a field. Others may expire during each repetition, so this shows a moment before the step.
            moment_ms = min(wall_ms, max(self.began_ms, wall_of(state.totals.stamp)))
            self.sink.found(index, after if state.fields_ms is not None else expiries.with_fields_at(state, moment_ms))
        else:
            self.sink.found(index, after)

    def _has_just_expired(self, life: Lifetime) -> bool:
        return self.began_ms < life.ends_ms <= self.node.now.wall_ms

    def failed(self, index: int, error: Failure) -> None:
        """Passes a failure on to `sink`, but repeats the read once if the outcome is unknown. A read changes nothing, so that
        doubt concerns only writes that ran under the same lease.
        """
        if is_refusal(error):
            self.sink.failed(index, error)
        elif self.may_repeat:
            read_as_step(self.node, self.key, self.level, self.sink, index, may_repeat=False)
        else:
            self.sink.failed(index, Busy(NOT_READ))
