"""While the members of a backup cut their snapshots, no step changes a group (S8).

Repair and hints carry single keys, so a late snapshot could have a part of a step that all others lack. But if a step has ended
before the first cut, it is whole in the snapshots, or pending in that of its leaseholder (storage/backups/backup.py).
"""

from __future__ import annotations

from ringwise.core.fibers import Work
from ringwise.core.local.long_steps import LongSteps


class StepPause:
    """Holds back this node's writing steps while a backup makes its snapshots. An `attempt` is any object that identifies
    steps that write together.
    """

    def __init__(self, long_steps: LongSteps) -> None:
        self._long_steps = long_steps
        self.is_on = False
        self._writing: set[object] = set()
        self._when_idle: list[Work] = []
        self._waiting: list[Work] = []

    def begin(self, then: Work) -> None:
        """Begins the pause, and calls `then` when the steps that are already writing have ended."""
        self.is_on = True
        self._when_idle.append(then)
        self._tell_if_idle()

    def end(self) -> None:
        self.is_on = False
        waiting = self._waiting
        self._waiting = []
        for go_on in waiting:
            go_on()

    def after_end(self, attempt: object, slot: int, then: Work) -> None:
        """Calls `then` after the pause. Until then, the attempt does not count as writing, and `slot` has no timeouts (B6)."""
        self._waiting += self._long_steps.keep_busy(slot), then
        self.leave(attempt)

    def enter(self, attempt: object) -> None:
        """Counts the attempt as writing, so that a pause waits for it. The caller has checked that no pause is on."""
        self._writing.add(attempt)

    def leave(self, attempt: object) -> None:
        self._writing.discard(attempt)
        if self._when_idle:
            self._tell_if_idle()

    def _tell_if_idle(self) -> None:
        while self._when_idle and not self._writing:
            self._when_idle.pop()()
