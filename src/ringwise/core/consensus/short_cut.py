"""Runs steps on one reserved key, without a proposer. That halves their cost, whether they are fenced (R11) or agreed (R12).

Invariant: nothing comes between the read of the key and the write or the accept. So if the steps have had to wait, for a page or
for a slice, a proposer (proposer.py) takes over their run, and checks it.
"""

from __future__ import annotations

from ringwise.core.consensus.held_keys import HeldKeys
from ringwise.core.consensus.hold import Hold, Holds
from ringwise.core.consensus.proposer import Proposer
from ringwise.core.consensus.read_set import CHANGES_BYTES_MAX
from ringwise.core.consensus.step_records import size_of_change
from ringwise.core.errors import Abandoned, Failure, Interrupted
from ringwise.core.fibers import Fiber
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import OutOfReach
from ringwise.core.operations.table import COMMANDS, MISTAKES, failure_of


def needs_fiber(hold: Hold, record: bytes) -> bool:
    """Whether its steps may have to wait. To start one takes a twelfth of an INCR. HOT"""
    for each in hold.running:
        if not each.step.is_brief:
            return True
    return type(record) is not bytes


class ShortCut(NodeProtocol):
    """For the holds of this node."""

    def __init__(self, shared: SharedState, holds: Holds, keys: HeldKeys) -> None:
        super().__init__(shared)
        self._holds, self._keys = holds, keys

    def run_steps(self, hold: Hold, draft: Draft, fiber: Fiber | None) -> bytes | None:
        """Returns the record after them; None if the key was not enough. A mistake in one must not cost the others. HOT"""
        record = draft.whole()
        for each in hold.running:
            before = b"" if each.step.name == COMMANDS else draft.whole()
            try:
                if each.is_abandoned():
                    raise Abandoned
                each.outcome = each.step.run(draft) or (before, draft.whole())
            except Failure as failure:
                each.outcome = failure
            except MISTAKES as mistake:
                each.outcome = failure_of(mistake, self._conditions)
            except OutOfReach as beyond:
                if not beyond.key or hold.bucket.group_of(beyond.key) == hold.key:
                    return None
                each.outcome = beyond.failure  # a proposer could not reach that key either
            except Interrupted:
                return None
            if fiber is not None and fiber.is_long:
                hold.keep(hold.running.index(each) + 1)
                break
        after = draft.whole()
        return None if draft.is_unbounded and size_of_change(record, after) > CHANGES_BYTES_MAX else after

    def give_way(self, hold: Hold, key: bytes, record: bytes, draft: Draft | None, is_read: bool) -> None:
        """Starts the proposer. `draft`: what the steps have made of this node's `record`; None if they have to run again."""
        proposer = Proposer(self._holds, self._keys, self._shared, hold, is_read)
        if draft is None:
            hold.widen()
        else:
            proposer.reads.adopt(key, record, draft)
        for each in hold.running:
            each.outcome = b""
        self._shared.fibers.start(proposer.run)
