"""An owner's side of the locks of transactions (R20). The coordinator's side is in locking.py.

    QUEUED ─ no earlier lock conflicts ─▶ DRAINING: new steps wait ─ the steps under way have ended ─▶ HELD

A lock has all groups of one transaction at this owner, with one lease. It ends when its coordinator says so, when the link
breaks, or when it was not renewed for a request timeout.

Invariant: a lock waits only for locks and steps of this owner.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from itertools import count
from math import inf
from operator import attrgetter

from ringwise.core import turn_end
from ringwise.core.leases.granter import Granter
from ringwise.core.local.locked_groups import lock_name
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import EndLock, GroupLock, LockStands, NodeId, TakeLock, encode
from ringwise.core.timers import SOON
from ringwise.core.updates.updates import Updates

CHECK_SHARE = 0.125  # After this share of a request timeout, a lock stops the deadlines of what waits for it.
LIFE_TIMEOUTS = 60  # No lock lasts longer, because it stops the deadlines of all that waits for it.

Stage = Enum("Stage", "QUEUED DRAINING HELD")
QUEUED, DRAINING, HELD = Stage


@dataclass(eq=False, slots=True)
class _Entry:
    decision: bytes
    coordinator: NodeId
    lock: GroupLock
    tell: Callable[[LockStands], None]
    heard_ms: float
    arrival: int
    blocked: int = 0  # On so many of its groups, an earlier lock conflicts with it.
    stage: Stage = QUEUED
    enforced_ms: float = inf
    unanswered: list[int] = field(default_factory=list)  # the ids of the requests to answer
    with_steps: list[bytes] = field(default_factory=list)  # This node had begun steps on these groups.
    # These groups are still leased as they were when the lock began to drain.
    leased: set[bytes] = field(default_factory=set)


class _Queues:
    """A queue of locks for each group, in the order of arrival. Its head is one exclusive lock, or some shared ones."""

    def __init__(self) -> None:
        self._heads = defaultdict[int, set[_Entry]](set)
        self._behind = defaultdict[int, OrderedDict[_Entry, None]](OrderedDict)

    def add(self, entry: _Entry) -> None:
        for name in entry.lock.names:
            if name in self._behind or not self._joins_head(entry, name):
                self._behind[name][entry] = None
                entry.blocked += 1

    def remove(self, entry: _Entry) -> Iterator[_Entry]:
        """Removes a lock from the queues of its groups, and yields the locks that nothing blocks any more."""
        for name in entry.lock.names:
            self._heads[name].discard(entry)
            if behind := self._behind.get(name):
                behind.pop(entry, None)
                while behind and self._joins_head(first := next(iter(behind)), name):
                    del behind[first]
                    first.blocked -= 1
                    if not first.blocked:
                        yield first
                if not behind:
                    del self._behind[name]
            if not self._heads[name]:
                del self._heads[name]

    def _joins_head(self, entry: _Entry, name: int) -> bool:
        head = self._heads[name]
        if head and (name in entry.lock.exclusive or name in next(iter(head)).lock.exclusive):
            return False
        head.add(entry)
        return True


def _is_of_leaseholder(lock: GroupLock) -> bool:
    """Returns whether a lock was taken by the leaseholder of an ordinary step, only to hold back plain SETs.

    Such a lock must not queue behind the locks of transactions, because those wait for the step to end.
    """
    return lock.delays_sets and not lock.exclusive


class LockManager:
    """Grants transactions their locks on the groups that this node owns. Locks that conflict are granted as they arrived."""

    def __init__(self, shared: SharedState, updates: Updates, granter: Granter) -> None:
        self._peers = shared.peers
        self._now = shared.now
        self._timers = shared.timers
        self._turn = shared.turn
        self._locked = shared.locked
        self._updates = updates
        self._granter = granter
        self.entries: dict[bytes, _Entry] = {}
        self._queues = _Queues()
        self._arrivals = count()
        self._active: set[_Entry] = set()  # These have a request to answer, or are neither blocked nor held.
        self._check_ms = CHECK_SHARE * shared.config.request_timeout_ms
        self._deadlines = self._timers.watch(self.entries, self._check_ms, self._check)
        self._turn.on(turn_end.LOCKS, self._advance)

    @property
    def is_quiescent(self) -> bool:
        """Whether tombstones may be collected. They may not while a lock may delay a plain SET, which could have an old stamp
        from the node that forwarded it, and so bring back a deleted key (V8).
        """
        return not self._locked.may_delay_sets

    def receive(self, link: Link, request: TakeLock) -> None:
        self.take(link.peer, request, lambda reply: self._peers.post(link, encode(reply)))

    def receive_end(self, _link: Link, message: EndLock) -> None:
        self.end(message.decision)

    def take(self, coordinator: NodeId, request: TakeLock, tell: Callable[[LockStands], None]) -> None:
        """Queues a lock, or renews it. `tell` is called in this turn with whether the lock has to wait. If the lock waits,
        `tell` is called again when it is held.
        """
        decision = request.decision
        lock = request.lock
        now_ms = self._now.now_ms
        if (entry := self.entries.get(decision)) is None:
            if lock is None:  # It has lapsed, so its coordinator need not wait.
                tell(LockStands(request.id, decision, is_queued=False))
                return
            entry = self.entries[decision] = _Entry(decision, coordinator, lock, tell, now_ms, next(self._arrivals))
            self._queues.add(entry)
            self._deadlines.note_new()
        entry.heard_ms = now_ms
        entry.unanswered.append(request.id)
        self._active.add(entry)
        self._turn.asked |= turn_end.LOCKS

    def end(self, decision: bytes) -> None:
        if (entry := self.entries.pop(decision, None)) is not None:
            self._locked.locks.pop(decision, None)
            self._active.update(self._queues.remove(entry))
            self._active.discard(entry)
            self._turn.asked |= turn_end.LOCKS
            self._answer(entry, is_queued=False)

    def link_down(self, peer: NodeId) -> None:
        for entry in [each for each in self.entries.values() if each.coordinator == peer]:
            self.end(entry.decision)

    def apply_topology(self, change: TopologyChange) -> None:
        """Starts all operations that wait for locks, if slots have moved or a bucket has ended. New operations may then go to
        other owners or use other row keys, and so miss the locks, but must not overtake the waiting ones (B1).
        """
        if (change.moved or change.ended) and self._locked.may_delay_steps:
            self._locked.locks.clear()
            self._locked.resume(inf)
            self._turn.asked |= turn_end.LOCKS

    def _advance(self) -> None:
        """Resumes the operations whose wait is over, and then moves each lock on towards HELD. This order keeps a series of locks
        from starving the operations.
        """
        if not self._locked.resume():
            self._turn.next |= turn_end.LOCKS
            self._timers.due_ms = SOON
        behind_steps: list[GroupLock] = []  # No later lock may make further steps wait on their groups.
        for entry in sorted(self._active, key=attrgetter("arrival")):
            if entry.decision not in self.entries:  # An earlier answer has ended its transaction.
                continue
            if entry.stage is QUEUED and _is_of_leaseholder(entry.lock):
                entry.stage = HELD
                entry.enforced_ms = self._now.now_ms
                self._locked.enforce(entry.decision, entry.lock)
            elif entry.stage is QUEUED and not entry.blocked:
                lock = entry.lock
                if self._locked.is_awaited(lock) or not all(lock.names.isdisjoint(each.names) for each in behind_steps):
                    behind_steps.append(lock)
                else:
                    self._enforce(entry)
            if entry.stage is DRAINING and self._is_drained(entry):
                entry.stage = HELD
                entry.unanswered = entry.unanswered or [0]
            elif entry.stage is DRAINING:
                self._turn.next |= turn_end.LOCKS
            if entry.stage is HELD or entry.blocked:
                self._active.discard(entry)
            self._answer(entry, entry.stage is not HELD)

    def _answer(self, entry: _Entry, is_queued: bool) -> None:
        while entry.unanswered:
            entry.tell(LockStands(entry.unanswered.pop(), entry.decision, is_queued))

    def _enforce(self, entry: _Entry) -> None:
        entry.stage = DRAINING
        entry.enforced_ms = self._now.now_ms
        names = entry.lock.names
        self._locked.enforce(entry.decision, entry.lock)
        entry.with_steps = [group for group in self._updates.leaseholder.by_name if lock_name(group) in names]
        for group in [each for each in self._granter.names if lock_name(each) in names]:
            entry.leased.add(group)
            self._granter.after_leaseholder(group, partial(self._note_released, entry, group))

    def _note_released(self, entry: _Entry, group: bytes) -> None:
        entry.leased.discard(group)
        self._turn.asked |= turn_end.LOCKS

    def _is_drained(self, entry: _Entry) -> bool:
        """Returns whether the steps and leases that were under way on a lock's groups have ended, or a request timeout has
        passed. The lock stops the deadlines of those steps, so they might never time out by themselves.
        """
        while entry.with_steps and not self._updates.leaseholder.has_step_on(entry.with_steps[-1], entry.enforced_ms):
            entry.with_steps.pop()
        return not (entry.with_steps or entry.leased) or self._now.now_ms >= entry.enforced_ms + self._peers.timeout_ms

    def _check(self, entry: _Entry) -> float:
        now_ms = self._now.now_ms
        lock = self._locked.locks.get(entry.decision)
        lapses_ms = min(
            entry.heard_ms + self._peers.timeout_ms, entry.enforced_ms + LIFE_TIMEOUTS * self._peers.timeout_ms
        )
        if now_ms >= lapses_ms:
            self.end(entry.decision)
            return inf
        if lock is not None and now_ms >= entry.enforced_ms + self._check_ms:
            self._locked.keep_busy(lock)
        return min(now_ms + self._check_ms, lapses_ms)
