"""Runs steps on one leased key, without a proposer. That halves their cost, whether they are fenced (R11) or agreed (R12).

Invariant: nothing comes between the read of the key and the write or the accept. So if the steps have had to wait, for a page or
for a slice, a proposer (proposer.py) takes over their run, and checks it.
"""

from __future__ import annotations

from ringwise.core.consensus.key_queue import End, KeyQueue
from ringwise.core.consensus.proposer import Proposers
from ringwise.core.consensus.read_set import CHANGES_BYTES_MAX
from ringwise.core.consensus.step_records import size_of_change
from ringwise.core.errors import Abandoned, Failure, Interrupted
from ringwise.core.fibers import Fiber
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.group import OutOfReach
from ringwise.core.operations.table import COMMANDS, MISTAKES, failure_of
from ringwise.core.operations.working_copy import WorkingCopy


class ShortCut:
    """Runs steps directly on one key, and hands them to a proposer if that is not enough."""

    def __init__(self, shared: SharedState, proposers: Proposers) -> None:
        self._conditions = shared.conditions
        self._proposers = proposers

    def run_steps(self, queue: KeyQueue, working_copy: WorkingCopy, fiber: Fiber) -> bytes | None:
        """Runs the queue's running steps on one working copy, and stores each outcome in its step. Returns the resulting record,
        or None if the steps need a proposer, for example because they use a second key.
        """
        # hot path
        record = working_copy.whole()
        for each in queue.running:
            before = b"" if each.step.name == COMMANDS else working_copy.whole()
            try:
                if each.is_abandoned():
                    raise Abandoned
                each.outcome = each.step.run(working_copy) or (before, working_copy.whole())
            except Failure as failure:
                each.outcome = failure
            except MISTAKES as mistake:
                each.outcome = failure_of(mistake, self._conditions)
            except OutOfReach as beyond:
                if not beyond.key or queue.bucket.group_of(beyond.key) == queue.key:
                    return None
                each.outcome = beyond.failure  # A proposer could not reach that key either.
            except Interrupted:
                return None
            if fiber.is_long:
                queue.keep(queue.running.index(each) + 1)
                break
        after = working_copy.whole()
        return None if working_copy.is_unbounded and size_of_change(record, after) > CHANGES_BYTES_MAX else after

    def give_way(
        self, queue: KeyQueue, key: bytes, record: bytes, working_copy: WorkingCopy | None, is_read: bool, then: End
    ) -> None:
        """Hands the steps to a proposer. `working_copy` is their result on `record`, or None if they have to run again."""
        if working_copy is None:
            queue.widen()
        self._proposers.start(queue, is_read, then, None if working_copy is None else (key, record, working_copy))
