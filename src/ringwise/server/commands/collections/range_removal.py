"""ZREMRANGEBYSCORE and its kin are one step. If that is refused as too large, they go in parts, as LTRIM does."""

from __future__ import annotations

from ringwise.core.data.record import size_of
from ringwise.core.data.types.sorted_set import Range
from ringwise.core.operations import long_change, sorted_sets
from ringwise.core.operations.table import COMMANDS
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import Call
from ringwise.server.execute.key_step import KeyStep
from ringwise.server.execute.plan import PlanView, after_writes
from ringwise.server.execute.shapes import StepFunction
from ringwise.wire.replies import Encoded, Value

REMOVED_AT_ONCE = 250  # each may read a page


class RangeRemoval(StepFunction):
    def __call__(self, call: Call) -> None:
        if call.is_queued or not _may_be_large(call):
            super().__call__(call)
        else:
            PlanView.of(call).start(self._in_one_step_or_many)

    def _in_one_step_or_many(self, view: PlanView) -> Value:
        name, key, start, stop = line = view.arguments
        reply = view.outcome(view.step(key, KeyStep(COMMANDS, line, view, self, self.parse(view))))
        if not reply.startswith(b"-ERR "):
            return Encoded(reply)
        by = name.upper().removeprefix(b"ZREMRANGEBY")
        total = 0
        Range(by, start, stop).check()  # With a valid range, only a limit gives this code.
        rest: list[bytes] = []
        while True:
            with after_writes(total, "members were removed"):
                count, rest = view.ask(key, sorted_sets.score_remove_part, by, start, stop, REMOVED_AT_ONCE, *rest)
            total += count
            if not rest:
                return total


def _may_be_large(call: Call) -> bool:
    """Returns whether the call's sorted set may be too large for one step: this node has no copy, or a large copy."""
    node = call.node
    key = call.arguments[1]
    if not can_be(call, key):
        return False
    slot = node.bucket.slot_of(key)
    record = node.store.find(slot, node.bucket.row_key(key)) if node.topology.stores(node.id, slot) else None
    return record is None or 2 * size_of(record) > long_change.WHOLE_BYTES_MAX
