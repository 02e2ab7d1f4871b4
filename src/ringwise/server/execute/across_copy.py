"""The long work of a RENAME of a large collection across groups (R17, V11): it fetches the source, and stages the copy.

As on one group, other steps pass it at first. If they change the source, it does the work again, and now keeps its groups.
"""

from __future__ import annotations

from functools import partial

from ringwise.core.consistency import Level
from ringwise.core.coordinator.transactions.coordinator import ENDED, Attempt
from ringwise.core.coordinator.transactions.part import ABORTED
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.versions import context_of, with_agreed_expiry
from ringwise.core.errors import Busy
from ringwise.core.operations.large_copy import Unstaged
from ringwise.server.execute.across_view import Unfetched
from ringwise.server.execute.plan import PlanView, wait
from ringwise.server.execute.view import Plan


class AcrossCopy:
    """Of one step, through all its attempts."""

    def __init__(self, view: PlanView) -> None:
        self._view = view
        self.sources: dict[bytes, bytes] = {}
        self.spent_ms = 0.0  # which count for no deadline
        self._keeps_groups = False

    def provide(self, need: Unfetched | Unstaged, attempt: Attempt, level: Level) -> Plan[None]:
        """Raises Busy if the step needs another attempt."""
        now, attempt.is_working = self._view.node.now, True
        began_ms = now.now_ms
        if isinstance(need, Unstaged):
            if not self._keeps_groups:
                attempt.abort()
            yield from wait(partial(need.stage, level))
        else:
            yield from self._fetch(need, attempt, level)
        attempt.is_working = False
        self.spent_ms += now.now_ms - began_ms
        if attempt.phase is ENDED:
            raise Busy(ABORTED)

    def _fetch(self, need: Unfetched, attempt: Attempt, level: Level) -> Plan[None]:
        """While it keeps the group, its read must wait for no step: neither for a forwarded one, nor for that which ends what has
        expired in a linearizable key (R7)."""
        view, key = self._view, need.key
        read = partial(view.node.reads.get, key, level, bucket=view.bucket, ordered=False)
        if key in self.sources:
            self._keeps_groups = True
            record = yield partial(read, raw=True)
            if context_of(record) == context_of(need.outline):
                self.sources[key] = with_agreed_expiry(record, view.wall_ms) if is_linearizable(record) else record
                return
        attempt.abort()
        self.sources[key] = yield read
