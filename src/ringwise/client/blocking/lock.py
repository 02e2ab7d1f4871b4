# Generated from ../asynchronous/lock.py by scripts/generate_blocking_client.py: change that file.
"""A lock on a key, with a fencing token."""

from __future__ import annotations

import random
import secrets
import time
from math import inf
from types import TracebackType
from typing import Self

from ringwise.client import commands, types
from ringwise.client.backends.blocking import sleep
from ringwise.client.blocking.handles import Run
from ringwise.client.commands import Text
from ringwise.client.errors import LockTaken, after_write

OWNER_BYTES = 16  # so many random bytes that no two lock objects get the same owner id
PAUSE_S = 0.1  # the longest pause between two tries to take the lock


class KeyLock:
    """A lock that one client has at a time, and for `ttl` seconds at most. A lock object is used by one thread or task.

    A holder may be late: its process stood still, and the lock has ended meanwhile. So send `token` with each write to another
    system, and let that refuse a smaller token than it has seen (M. Kleppmann, "How to do distributed locking", 2016).
    """

    def __init__(self, run: Run, key: Text, ttl: float, wait: float | None) -> None:
        commands.milliseconds(ttl)  # raises if `ttl` is invalid
        self._run = run
        self._key = commands.as_bytes(key, "key")
        self._ttl = ttl
        self._wait = inf if wait is None else commands.checked_timeout(wait)
        self._owner = secrets.token_bytes(OWNER_BYTES)
        self.token = 0  #: The fencing token: greater than that of every earlier holder, or 0 before the lock is taken.

    def acquire(self) -> bool:
        """Waits for the lock, and returns whether this client has it.

        After an error, this client may have it nevertheless: call again, or let the lock end.
        """
        deadline = time.monotonic() + self._wait
        while not self._take():
            pause = random.uniform(0.5, 1.0) * PAUSE_S
            if time.monotonic() + pause > deadline:
                return False
            sleep(pause)
        return True

    def _take(self) -> bool:
        """Tries once to take the lock, and returns whether this client has it now. If so, `token` is the new fencing token."""
        if not self._run(types.take_lock(self._key, self._owner, self._ttl), None):
            return False
        with after_write("the lock was taken"):
            seen = self._run(commands.get(self._key, "linearizable"), None)
        if seen is None or seen.value != self._owner:  # it has ended already
            return False
        self.token = seen.siblings[0].stamp
        return True

    def extend(self, ttl: float | None = None) -> bool:
        """Lets the lock expire `ttl` seconds from now, by default after its original `ttl`. Returns False if this client no
        longer holds the lock.
        """
        return self._run(types.extend_lock(self._key, self._owner, self._ttl if ttl is None else ttl), None)

    def release(self) -> None:
        """Gives the lock back, if this client still has it."""
        self._run(types.release_lock(self._key, self._owner), None)

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockTaken(f"somebody else has had the lock {self._key!r} for {self._wait:g} s")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release()
