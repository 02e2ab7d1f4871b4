"""Lets commands of several steps on a key exclude each other, such as the RENAMEs of one source (R11).

They lease a name that no key can have, at the owners of the key. So they can still update the key itself, and as each holds one
name, none waits for another that waits for it.

Invariant: a mutex is renewed until its command releases it, so every way out of a command has to do that.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import NodeId
from ringwise.core.consistency import Level
from ringwise.core.leases.acquirer import Lease, Leases
from ringwise.core.timers import Timers

RENEWAL_SHARE = 0.25  # of a request timeout

# Starts a command. It gets the function that releases the mutex, and may call that more than once.
Start: TypeAlias = Callable[[Callable[[], None]], None]


class Mutexes:
    """The commands of this node that wait for a mutex, or hold one."""

    def __init__(self, me: NodeId, leases: Leases, timers: Timers, timeout_ms: float) -> None:
        self.me = me
        self.leases = leases
        self.queues: dict[bytes, _Queue] = {}
        self._now = timers.now
        self._renewal_ms = RENEWAL_SHARE * timeout_ms
        self._renewals = timers.watch(self.queues, self._renewal_ms, self._renew)

    def enter(self, key: bytes, level: Level, bucket: Bucket, start: Start) -> None:
        """Queues a command for the mutex of a key, and calls `start` when the command holds it, which may be at once."""
        name = bucket.row_key(b"", key)  # no key is empty
        if name in self.queues:
            self.queues[name].waiting.append((level, start))
        else:
            lease = Lease(self.leases, self._take_answer, self.me, bucket.slot_of(key), name)
            queue = self.queues[name] = _Queue(self, lease, (level, start))
            self._renewals.note_new()
            queue.begin()

    def _take_answer(self, lease: Lease, is_granted: bool) -> None:
        queue = self.queues[lease.row_key]
        if is_granted:
            queue.held()
        else:
            queue.begin()

    def is_queued(self, key: bytes, bucket: Bucket) -> bool:
        """Returns whether the newest request for the key's mutex has to wait for another command, on this node or another."""
        queue = self.queues.get(bucket.row_key(b"", key))
        return queue is not None and (len(queue.waiting) > 1 or self.leases.is_queued(queue.lease))

    def _renew(self, queue: _Queue) -> float:
        """Renews a mutex if it is held and that is due. Returns when to look at it again."""
        now_ms = self._now.now_ms
        lease = queue.lease
        if not lease.is_held:
            return now_ms + self._renewal_ms
        if now_ms >= lease.renewed_ms + self._renewal_ms:
            self.leases.renew(lease)
        return lease.renewed_ms + self._renewal_ms


class _State(Enum):
    RELEASED = auto()
    ACQUIRING = auto()
    HELD = auto()  # by the first command that waits


class _Queue:
    """The commands of this node that want one mutex, in their order."""

    def __init__(self, mutexes: Mutexes, lease: Lease, first: tuple[Level, Start]) -> None:
        self._queues = mutexes.queues
        self._leases = mutexes.leases
        self.lease = lease
        self.waiting = deque([first])  # one for each connection at most (B2)
        self._state = _State.RELEASED
        self._ended = 0  # the number of commands that have ended, and after which `begin` has not run yet

    def begin(self) -> None:
        """Requests the lease for the first waiting command, or removes this queue if none waits."""
        assert self._state is not _State.HELD, "only its command ends a mutex"
        if self.waiting:
            self._state = _State.ACQUIRING
            self._leases.acquire(self.lease, self.waiting[0][0])
        else:
            del self._queues[self.lease.row_key]

    def held(self) -> None:
        assert self._state is _State.ACQUIRING
        self._state = _State.HELD
        _, start = entry = self.waiting[0]
        start(partial(self._end, entry))

    def _end(self, entry: tuple[Level, Start]) -> None:
        if not self.waiting or self.waiting[0] is not entry:
            return
        assert self._state is _State.HELD
        self._state = _State.RELEASED
        self.waiting.popleft()
        self.lease.forget_tries()
        self._leases.release(self.lease)
        self._ended += 1
        if self._ended == 1:  # commands that end at once follow each other in this loop, and not in ever deeper calls
            while self._ended:
                self.begin()
                self._ended -= 1
