"""Lets only a few transfers (tree_transfer.py) run at a time, and divides the memory among them.

Invariant: the transfers of one key run one after another, so that each can go on from the one before.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf

from ringwise.core.jobs.job import Job
from ringwise.core.local.shared_state import SharedState

TRANSFERS_MAX = 4  # for records, and as many for readers: a damaged record must not wait for a transfer that needs it


@dataclass(eq=False)
class Permit:
    """The right of a job to run a transfer."""

    job: Job
    row_key: bytes
    is_stored: bool  # The transfer is for this node's record, and not for a reader.
    asked_ms: float
    earlier_result: bytes = b""  # of the last transfer of this key that it has waited for
    result: bytes = b""  # The job sets it.


class TransferQueue:
    def __init__(self, shared: SharedState) -> None:
        self._now = shared.now
        self._timers = shared.timers
        self._config = shared.config
        self.running: list[Permit] = []
        self._waiting: list[Permit] = []

    @contextmanager
    def permit(self, job: Job, row_key: bytes, *, is_stored: bool) -> Iterator[Permit]:
        """Waits until the job may run a transfer of this key. The job puts what it has built into the permit's `result`,
        which the waiting transfers of the key then get as their `earlier_result`.
        """
        permit = Permit(job, row_key, is_stored, self._now.now_ms)
        self._waiting.append(permit)
        self._grant()
        job.wait_until(lambda: permit in self.running, inf)
        try:
            yield permit
        finally:
            self.running.remove(permit)
            for each in self._waiting:
                if each.row_key == row_key:
                    each.earlier_result = permit.result
            if self._waiting:  # The job first stores its result.
                self._timers.after(0, self._grant)

    def bytes_for_each(self) -> int:
        """Returns how much memory a running transfer may use at present."""
        return self._config.memtable_bytes // len(self.running)

    def has_since(self, row_key: bytes, since_ms: float) -> bool:
        """Returns whether a transfer of this key has been running or waiting since the time `since_ms`, or longer."""
        return any(each.row_key == row_key and each.asked_ms <= since_ms for each in (*self.running, *self._waiting))

    def _grant(self) -> None:
        while (permit := next(filter(self._has_room, self._waiting), None)) is not None:
            self._waiting.remove(permit)
            self.running.append(permit)
            permit.job.resume()

    def _has_room(self, permit: Permit) -> bool:
        row_keys = [each.row_key for each in self.running if each.is_stored == permit.is_stored]
        return len(row_keys) < TRANSFERS_MAX and permit.row_key not in row_keys
