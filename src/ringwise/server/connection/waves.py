"""Keeps the order between keys on which task queues rely, while a pipeline runs side by side (B1).

    HSET job …    RPUSH queue job    DEL claim
         ▲──────────── waits ▲────────── waits

A write that can hand work over waits for the earlier writes of strings and hashes. A deletion may release a claim, and so waits
for all earlier writes but deletions. Later commands on other keys pass them, so a bulk load runs in a few waves.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Reversible
from typing import TypeAlias

from ringwise.server.connection.reply_queue import Batch
from ringwise.wire.resp import Request

STORES, CHANGES, HANDS_OVER, DELETES = 1, 2, 4, 8  # These are the roles of writes.
_AWAITED = {HANDS_OVER: STORES, DELETES: STORES | CHANGES | HANDS_OVER}
_DELETIONS = frozenset(("del", "unlink", "getdel", "delex", "delifeq", "rw.del"))
_OF_EXPIRY = frozenset(("expire", "pexpire", "expireat", "pexpireat", "persist"))
_OF_QUEUES = frozenset(("list", "set", "sorted-set", "stream"))

Start: TypeAlias = Callable[[], None]


def role_of(name: str, flags: str, group: str) -> int:
    """Returns the role that orders a write in a pipeline (STORES, CHANGES, HANDS_OVER or DELETES), or 0 for a non-write."""
    if "write" not in flags:
        return 0
    if group in _OF_QUEUES or name in _OF_EXPIRY:
        return HANDS_OVER if "denyoom" in flags else CHANGES
    return DELETES if name in _DELETIONS else STORES


class Waves:
    """Makes a connection's pushes and deletions wait for its earlier unanswered writes. Each role that can wait has a *line*:
    a queue of the reply slots that it waits for, and of its own waiting commands. Lines are filled on demand, so a SET pays
    nothing.
    """

    def __init__(self, role_in: Callable[[Request], int]) -> None:
        self._role_in = role_in
        self._seen: tuple[Batch | None, int] = None, 0  # All writes before this slot have been noted.
        # Each role that waits has a line of the slots of unanswered writes, and of its own commands between them.
        self._lines: dict[int, deque[tuple[Batch, int] | Start]] = {role: deque() for role in _AWAITED}

    def must_wait(self, role: int, batches: Reversible[Batch], batch: Batch, index: int) -> bool:
        """Returns whether the write at `index` of `batch` has to wait. `batches` are all queued batches of the connection."""
        # hot path
        if batch is self._seen[0]:
            self._note(batch, self._seen[1], index)
        else:
            for each in reversed([*self._unseen(batches)]):
                self._note(
                    each, self._seen[1] if each is self._seen[0] else 0, index if each is batch else len(each.replies)
                )
        self._seen = batch, index
        _drop_answered(line := self._lines[role])
        return bool(line)

    def _unseen(self, batches: Reversible[Batch]) -> Iterator[Batch]:
        for each in reversed(batches):
            yield each
            if each is self._seen[0]:
                return

    def _note(self, batch: Batch, start: int, end: int) -> None:
        """Adds the unanswered writes in `batch[start:end]` to the line of each role that has to wait for them."""
        for at in range(start, min(end, len(batch.requests))):
            if batch.replies[at] is None and (role := self._role_in(batch.requests[at])):
                for waiter, line in self._lines.items():
                    if role & _AWAITED[waiter]:
                        _drop_answered(line)
                        line.append((batch, at))

    def add(self, role: int, start: Start) -> None:
        """Queues a command for which `must_wait` has returned True. `start` is called when the earlier writes are answered."""
        self._lines[role].append(start)

    def go_on(self) -> None:
        """Starts the waiting commands whose earlier writes are all answered."""
        for line in self._lines.values():
            _drop_answered(line)
            while line and callable(start := line[0]):
                line.popleft()
                start()
                _drop_answered(line)


def _drop_answered(line: deque[tuple[Batch, int] | Start]) -> None:
    """Removes the answered writes from the front of a queue. The writes of a batch that is sent count as answered."""
    while line and type(slot := line[0]) is tuple and not (slot[0].replies and slot[0].replies[slot[1]] is None):
        line.popleft()
