"""The budget of a node's background work: flushes, tombstone collection, anti-entropy and the scrub (S5).

Each job has an account, which is a token bucket of milliseconds. It works while its balance is not negative, and pays afterwards.
The jobs in debt divide one share of the time, so together they take no more from the clients than one of them would.

Work that writes cause must not fall behind for ever, so it gets more: writes `grant` time to the collection, and a filling
memtable gives the flush an `extra` share. So does work that somebody waits for, and the collection on a node with `spare` time.
"""

from __future__ import annotations

from collections.abc import Callable

SHARE = 0.12  # of the time
URGENT = 1.5  # as an extra share: next to no pauses
SAVED_MS_MAX = 20.0  # so a job that has rested begins without a burst
DEBT_MS_MAX = 1_200.0  # the node may have stood still during a job
# Threads and peers do much of the work, so most jobs pay by these estimates.
KEY_MS = 0.05
MEBIBYTE_MS = 15.0
LOAD_MAX = 0.5  # an event loop that is busy for more of the time has none to spare: requests would begin to queue
LOAD_HALF_LIFE_MS = 100.0


class Budget:
    """The time that one node may spend on background work, which the accounts of its jobs share."""

    def __init__(self) -> None:
        self._accounts: list[Account] = []
        self.load = LOAD_MAX  # This is the share of the recent time in which the event loop has worked.

    def note_load(self, busy_ms: float, passed_ms: float) -> None:
        """Updates the moving average of the event loop's load. Background work counts as busy time, too."""
        if passed_ms > 0:
            load = min(1.0, busy_ms / passed_ms)
            self.load = load + (self.load - load) * 0.5 ** (passed_ms / LOAD_HALF_LIFE_MS)

    @property
    def spare(self) -> float:
        """Returns 1 if the event loop is idle, down to 0 at LOAD_MAX. A job that uses only spare time stays below that load."""
        return max(0.0, 1 - self.load / LOAD_MAX)

    def account(self, clock_ms: Callable[[], float]) -> Account:
        self._accounts.append(Account(self._accounts, clock_ms))
        return self._accounts[-1]


class Account:
    """The token bucket of one background job, in milliseconds. The job may work while the balance is not negative."""

    def __init__(self, all_accounts: list[Account], clock_ms: Callable[[], float]) -> None:
        self.extra = 0.0
        self._all = all_accounts
        self._clock_ms = clock_ms
        self._balance_ms = 0.0
        self._updated_ms = clock_ms()
        self._share = SHARE

    @property
    def balance_ms(self) -> float:
        earned_ms = max(0.0, self._clock_ms() - self._updated_ms) * (self._share + self.extra)
        return min(self._balance_ms + earned_ms, max(self._balance_ms, SAVED_MS_MAX))

    @property
    def may_work(self) -> bool:
        return self.balance_ms >= 0

    @property
    def share(self) -> float:
        """Returns the fraction of the node's time that this job may use at present."""
        return self._share + self.extra

    def spend(self, took_ms: float) -> None:
        """Pays for the time that the job has just worked, and divides the share anew among the jobs in debt."""
        for each in self._all:
            each._update()
        self._balance_ms = max(-DEBT_MS_MAX, self._balance_ms - took_ms)
        debtors = sum(each._balance_ms < 0 for each in self._all)
        for each in self._all:
            each._share = SHARE / (debtors + (each._balance_ms >= 0))

    def grant(self, time_ms: float, saved_ms_max: float) -> None:
        self._update()
        self._balance_ms = max(self._balance_ms, min(self._balance_ms + time_ms, saved_ms_max))

    def _update(self) -> None:
        self._balance_ms = self.balance_ms
        self._updated_ms = self._clock_ms()


def cost_ms(keys: float, size_bytes: int = 0) -> float:
    """Estimates the milliseconds that it takes to read `keys` records with a total size of `size_bytes`."""
    return max(keys * KEY_MS, size_bytes * MEBIBYTE_MS / (1024 * 1024))
