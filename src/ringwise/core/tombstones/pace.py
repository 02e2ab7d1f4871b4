"""Says how much work each step of the tombstone collection may do (V8).

It works within the budget (S5), to which writes add: each one pays for its own collection, and makes the next page and the next
frames larger. So the collection keeps up with keys that expire as fast as they are written, and a million that expire at one
moment take only the time that the clients leave. A member that is removed from a collection pays in the same way.
"""

from __future__ import annotations

from math import ceil

from ringwise.core.budget import URGENT, cost_ms
from ringwise.core.local.shared_state import SharedState

PAGE_NAMES = 256  # of a page, and of a frame to an owner: a millisecond or two of the event loop
PAGE_NAMES_MIN, PAGE_NAMES_MAX = 32, 2_048  # while clients are served
NAMES_PER_WRITE = 2  # more in both, for each write since the last step: a round has four phases, and waits between them
USUAL_OWNERS = 3  # with fewer, a write counts for more, because this node is the first owner of more of its keys
# A removed member counts as so many writes: dead keys have different first owners, but the members of a key have only one.
WRITES_PER_MEMBER = 6
SPREAD_MS = 500.0  # A removal counts over so long, because one command can remove more members than a frame takes
SAVED_KEYS = 1_000
KEY_READS = 5  # the collection of a record costs each owner as much as so many reads
IDLE_MS = 500.0  # a node that has served no client for so long makes next to no pauses
STEP_MS = 10.0  # between two steps while it has work


class CollectionPace:
    """The collector's budget. Its *step* is one call of its timer, and its *page* is the keys that it examines or sends at
    once.
    """

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self.steps = 0
        self.portion = PAGE_NAMES  # names in a page or a frame, in this step
        self._account = self._store.budget.account(lambda: self._now.now_ms)
        self._written = self._requests = 0  # of the store and the node, at the last step
        self._member_writes = 0  # the writes that were counted for removed members so far
        self._served_ms = 0.0  # when a client was last served
        self._slept_ms = STEP_MS  # how long the collector chose to sleep before this step

    @property
    def may_work(self) -> bool:
        return self._account.may_work

    def begin_step(self) -> int:
        """Sets the budget and the size of a page from the load since the last step.

        Returns the number of writes since then, scaled to the usual number of owners, and including removals of members.
        """
        # Until the removals of a turn are logged, the count of the store is too low by these.
        writes = max(0, self._store.written - self._written)
        self._written += writes
        if writes or self._requests != self._shared.requests:
            self._served_ms = self._now.now_ms
            self._requests = self._shared.requests
        is_idle = self._now.now_ms > self._served_ms + IDLE_MS
        self._account.extra = URGENT if is_idle else URGENT * self._store.budget.spare
        owners = min(len(self._topology.owners[0]), USUAL_OWNERS) or 1
        writes = ceil(writes * USUAL_OWNERS / owners) + self._take_member_writes()
        if writes:
            self._account.grant(cost_ms(KEY_READS * writes), cost_ms(KEY_READS * (SAVED_KEYS + 10 * writes)))
        writes_per_step = int(writes * STEP_MS / self._slept_ms)
        self.portion = (
            PAGE_NAMES if is_idle else min(PAGE_NAMES_MAX, PAGE_NAMES_MIN + NAMES_PER_WRITE * writes_per_step)
        )
        self.steps += 1
        return writes

    def end_step(self, next_ms: float) -> None:
        """Notes when the collector wants its next step."""
        self._slept_ms = max(STEP_MS, next_ms - self._now.now_ms)

    def pay(self, found: int, looked: int) -> None:
        """Charges the budget for a page, in which the collector has `looked` at so many entries and `found` so many dead
        records.
        """
        # For each record that it finds, the other owners find one that it has to drop. Stale entries are cheap.
        self._account.spend(cost_ms(KEY_READS * len(self._topology.owners[0]) * found or looked / 2))

    def _take_member_writes(self) -> int:
        """Returns how many writes to count in this step for members removed from collections, spread over about SPREAD_MS."""
        uncounted = WRITES_PER_MEMBER * self._store.removed_members - self._member_writes
        writes = ceil(uncounted * min(1.0, self._slept_ms / SPREAD_MS))
        self._member_writes += writes
        return writes
