"""After a conflict, a transaction locks its groups before it runs again (R20). The owners' side is in lock_manager.py.

It asks one owner after another, in the order of their ids, for all its groups there. So locks cannot deadlock.
The commit checks everything as without locks. So no promise rests on them, and an owner that is silent can be left out.

Invariant (tests/core/transactions/test_lock_model.py): while it waits for an owner, it has only locks of earlier owners.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from math import inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.fibers import Future, Work
from ringwise.core.local.locked_groups import lock_name
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.internal_keys import decision_key
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, EndLock, GroupLock, LockStands, NodeId, TakeLock, encode
from ringwise.core.slices import paced_if_many
from ringwise.core.transactions.lock_manager import LockManager

RENEWAL_SHARE = 0.25  # A lock is renewed after this share of a request timeout.
CHECK_SHARE = 0.125  # A held or queued lock is checked after this share of a request timeout.
GROUPS_MAX = 20_000  # A script whose keys change with each run forgets the earlier ones beyond this number.


@dataclass(eq=False, slots=True)
class LockSet:
    """The groups of keys that the next attempt of a transaction will lock."""

    groups: dict[bytes, bool] = field(default_factory=dict)  # The value says whether the lock is exclusive.
    conflicts: int = 0
    slow_owners: int = 0  # So many times an owner was left out. Each one doubles the wait for an answer.

    @property
    def is_strict(self) -> bool:
        """Whether the next attempt also makes plain SETs wait, and makes the copies of each key equal before it uses the key."""
        return self.conflicts > 1

    def widen(self, used: Mapping[bytes, bool]) -> None:
        """Counts a conflict, and adds the groups that the attempt has `used`, each with whether it needs an exclusive lock."""
        self.conflicts += 1
        if len(self.groups) > GROUPS_MAX:
            self.groups.clear()
        self.groups = {**self.groups, **used, **{name: True for name, was in self.groups.items() if was}}


@dataclass(eq=False, slots=True)
class _Asked(Request):
    """A request for a lock. The node tracks the request only to notice an owner that does not answer."""

    id: int
    started_ms: float

    def answer(self, link: Link, message: Answer) -> None:
        """Does nothing. `Locking.receive` takes the answers, because a queued lock gets a second one much later."""


@dataclass(eq=False, slots=True)
class _Lease:
    decision: bytes
    renewed_ms: float
    owners: list[NodeId] = field(default_factory=list)  # These were asked.
    granted: Future | None = None  # It is set while the last of the owners is awaited.
    answer_ms: float = inf  # That owner is left out if it has said nothing by then.
    has_queued: bool = False


class Locking:
    """Takes and renews the locks of the transactions that this node coordinates."""

    def __init__(self, shared: SharedState, manager: LockManager) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._config = shared.config
        self._long_steps = shared.long_steps
        self._manager = manager
        self.leases: dict[bytes, _Lease] = {}  # by the key of the decision
        self._deadlines = shared.timers.watch(self.leases, self._config.hedge_ms, self._check)

    def lock(self, decision: bytes, bucket: Bucket, wanted: LockSet) -> bool:
        """Locks the `wanted` groups for the attempt with the name `decision`, and returns whether it had to queue behind another
        transaction. The caller must hold no group yet, and has to `unlock`.
        """
        locks = self._by_owner(bucket, wanted)
        lease = self.leases[decision] = _Lease(decision, self._now.now_ms)
        self._deadlines.note_new()
        for owner in filter(self._may_wait_for, self._in_order(locks)):
            patience_ms = self._peers.hedge_ms([owner]) * 2**wanted.slow_owners
            lease.owners.append(owner)
            lease.granted = Future()
            lease.answer_ms = self._now.now_ms + patience_ms
            if lease.has_queued:
                self._deadlines.wake()
            self._ask(owner, decision, locks[owner])
            if not lease.granted.get() and patience_ms < self._peers.timeout_ms:
                wanted.slow_owners += 1
        lease.granted = None
        return lease.has_queued

    def delay_sets(self, slot: int, group: bytes) -> Work:
        """Asks the owners to hold back the plain SETs of a group, without waiting (R12). Returns a function that ends this."""
        name = decision_key(self._dots.prefix, self._clock.issue(), 0)
        end_busy = self._long_steps.keep_busy(slot)
        owners = [*filter(self._may_wait_for, self._topology.serving[slot])]
        self.leases[name] = _Lease(name, self._now.now_ms, owners)
        self._deadlines.note_new()
        for owner in owners:
            self._ask(owner, name, GroupLock({lock_name(group)}, set(), delays_sets=True))

        def end() -> None:
            self.unlock(name)
            end_busy()

        return end

    def unlock(self, decision: bytes) -> None:
        lease = self.leases.pop(decision, None)
        for owner in lease.owners if lease else ():
            if owner == self._peers.me:
                self._manager.end(decision)
            elif (link := self._peers.links.get(owner)) is not None:
                self._peers.post(link, encode(EndLock(decision)))

    def _in_order(self, owners: Collection[NodeId]) -> list[NodeId]:
        return sorted(owners)

    def _may_wait_for(self, owner: NodeId) -> bool:
        peers = self._peers
        return owner == peers.me or (peers.is_up(owner) and owner not in peers.quiet)

    def _by_owner(self, bucket: Bucket, wanted: LockSet) -> dict[NodeId, GroupLock]:
        """Returns the lock to request at each node.

        The available member with the lowest id is asked for all groups, so that all transactions queue at one node. After a
        conflict, the owners of the groups are asked too. After a second conflict, the locks also delay plain SETs. All locks
        are then exclusive, so that the delayed SETs can run between one lock and the next.
        """
        first = next(filter(self._may_wait_for, sorted(self._topology.members)), self._peers.me)
        locks = defaultdict[NodeId, GroupLock](lambda: GroupLock(set(), set(), wanted.is_strict))
        for group, is_exclusive in paced_if_many(wanted.groups.items()):
            name = lock_name(bucket.row_key(group))
            owners = self._topology.serving[bucket.slot_of(group)]
            asked = (first, *owners) if wanted.conflicts else (first,)
            for lock in map(locks.__getitem__, asked):
                lock.names.add(name)
                if is_exclusive or wanted.is_strict:
                    lock.exclusive.add(name)
        return locks

    def _ask(self, owner: NodeId, decision: bytes, lock: GroupLock | None) -> None:
        request = TakeLock(self._peers.next_id(), decision, lock)
        if owner == self._peers.me:
            self._manager.take(owner, request, lambda reply: self._hear(owner, reply))
        else:
            self._peers.ask(owner, _Asked(request.id, self._now.now_ms), encode(request))

    def receive(self, link: Link, reply: LockStands) -> None:
        self._peers.answered(link.peer, reply.id)
        self._hear(link.peer, reply)

    def _hear(self, owner: NodeId, reply: LockStands) -> None:
        lease = self.leases.get(reply.decision)
        if lease is not None and lease.granted is not None and owner == lease.owners[-1]:
            if reply.is_queued:
                lease.answer_ms = inf
                lease.has_queued = True
            else:
                lease.granted.set(True)

    def _check(self, lease: _Lease) -> float:
        now_ms = self._now.now_ms
        if now_ms >= lease.renewed_ms + RENEWAL_SHARE * self._config.request_timeout_ms:
            lease.renewed_ms = now_ms
            for owner in [*filter(self._peers.is_up, lease.owners)]:
                self._ask(owner, lease.decision, None)
        if lease.granted is not None and (now_ms >= lease.answer_ms or not self._may_wait_for(lease.owners[-1])):
            lease.granted.set(False)
        if lease.granted is not None and lease.answer_ms < inf:
            return now_ms + self._config.hedge_ms
        return now_ms + CHECK_SHARE * self._config.request_timeout_ms
