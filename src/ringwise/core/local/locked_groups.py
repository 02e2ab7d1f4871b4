"""The groups that transactions have locked at this owner, and the operations that wait for them (R20).

Only an owner begins a change. So a group stays as it is while all its owners delay what they would begin.
transactions/lock_manager.py decides which locks are in force.

Invariant (B1): no step passes a step of its group that waits, and no operation passes such a SET.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from xxhash import xxh3_64_intdigest

from ringwise.core.cluster.bucket_slots import group_row
from ringwise.core.fibers import Work
from ringwise.core.local.long_steps import LongSteps
from ringwise.core.peers.messages import GroupLock

RESUMED_AT_ONCE = 128  # So many operations take a few milliseconds to begin.

# A lock names a group by this hash of its row key. Two groups with the same hash only wait for each other.
lock_name = xxh3_64_intdigest


@dataclass(eq=False, slots=True)
class _Queue:
    slot: int
    calls: list[Work] = field(default_factory=list)
    end_busy: Work | None = None


class LockedGroups:
    """Keeps the locks that are in force at this owner, and queues the operations that they delay.

    Each `delays_...` method returns True if the operation has to wait, and then calls `again` later. Hot paths first test
    `may_delay_steps` or `may_delay_sets`.
    """

    __slots__ = ("_behind_sets", "_long_steps", "_steps", "locks", "may_delay_sets", "may_delay_steps")

    def __init__(self, long_steps: LongSteps) -> None:
        self._long_steps = long_steps
        self.locks: dict[bytes, GroupLock] = {}  # The key is that of the transaction's decision.
        self.may_delay_steps = self.may_delay_sets = False
        self._steps: dict[int, _Queue] = {}
        self._behind_sets: dict[int, _Queue] = {}

    def enforce(self, decision: bytes, lock: GroupLock) -> None:
        self.locks[decision] = lock
        self.may_delay_steps = True
        self.may_delay_sets |= lock.delays_sets

    def is_locked_by_other(self, decision: bytes, group: bytes) -> bool:
        name = lock_name(group)
        return any(name in lock.names and other != decision for other, lock in self.locks.items())

    def is_awaited(self, lock: GroupLock) -> bool:
        return not (lock.names.isdisjoint(self._steps) and lock.names.isdisjoint(self._behind_sets))

    def waiting_steps(self, group: bytes) -> int:
        return len(queue.calls) if (queue := self._steps.get(lock_name(group))) else 0

    def has_waiting_set(self, row_key: bytes) -> bool:
        return lock_name(group_row(row_key)) in self._behind_sets

    @property
    def has_waiting(self) -> bool:
        return bool(self._steps or self._behind_sets)

    def delays_step(self, slot: int, group: bytes, only_reads: bool, again: Work) -> bool:
        name = lock_name(group)
        if not only_reads and name not in self._steps and self._is_locked(name):
            self._steps[name] = _Queue(slot)
        return _joins(self._behind_sets.get(name) or self._steps.get(name), again)

    def delays_set(self, slot: int, row_key: bytes, again: Work) -> bool:
        name = lock_name(group_row(row_key))
        if name not in self._behind_sets and self._is_locked_for_sets(name):
            self._behind_sets[name] = _Queue(slot)
        return _joins(self._behind_sets.get(name), again)

    def delays_read(self, row_key: bytes, again: Work) -> bool:
        return _joins(self._behind_sets.get(lock_name(group_row(row_key))), again)

    def _is_locked(self, name: int) -> bool:
        return any(name in lock.names for lock in self.locks.values())

    def _is_locked_for_sets(self, name: int) -> bool:
        return any(lock.delays_sets and name in lock.names for lock in self.locks.values())

    def keep_busy(self, lock: GroupLock) -> None:
        """Suspends the timeouts of the operations that wait for this lock, by marking their slots as busy in `LongSteps` (B6)."""
        for name, queue in (*self._steps.items(), *self._behind_sets.items()):
            if queue.end_busy is None and name in lock.names:
                queue.end_busy = self._long_steps.keep_busy(queue.slot)

    def resume(self, room: float = RESUMED_AT_ONCE) -> bool:
        """Starts about `room` of the operations that no lock delays any more. Returns False if it has to be called again."""
        for queues in (self._behind_sets, self._steps):
            free = set(queues)
            for lock in self.locks.values() if free else ():
                if lock.delays_sets or queues is self._steps:
                    free = free - lock.names
            for name in [*filter(free.__contains__, queues)]:
                if room <= 0:
                    return False
                if (queue := queues.pop(name)).end_busy is not None:
                    queue.end_busy()
                room -= len(queue.calls)
                for again in queue.calls:
                    again()
        self.may_delay_steps = bool(self.locks)
        self.may_delay_sets = any(lock.delays_sets for lock in self.locks.values())
        return True


def _joins(queue: _Queue | None, again: Work) -> bool:
    if queue is not None:
        queue.calls.append(again)
    return queue is not None
