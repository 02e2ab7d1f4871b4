"""Runs background work on a fiber (core/fibers.py), with one timer for all its pauses and deadlines.

The timer first calls a *plan*, which says what the job should be doing. So a new topology document cancels outdated work wherever
it waits, and the work itself reads from top to bottom.

Invariant: a pause may end early, as a timer may run early. So every wait is a loop that tests its condition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Any, TypeVar

from ringwise.core.fibers import Cancelled, Future
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.timers import SOON

T = TypeVar("T")


class Job(NodeProtocol):
    """Runs one piece of work at a time."""

    def __init__(self, shared: SharedState, plan: Callable[[], float]) -> None:
        """`plan` calls `run` or `cancel`, and returns when it wants to be called again. It is also called after the work."""
        super().__init__(shared)
        self.shared = shared
        self.purpose: object = None  # of the last work, unless that was cancelled
        self.cancellations = 0
        self._plan = plan
        self._pause: Future | None = None
        self.timer = self._timers.add(self._go_on)
        self.timer.name = plan.__qualname__

    def _go_on(self) -> float:
        pause, due_ms = self._pause, self._plan()
        if pause is self._pause:
            self.resume()
        return due_ms

    # -- for the plan

    def run(self, purpose: object, work: Callable[[], None]) -> None:
        """Begins the work in the place of any other, unless it was already begun for an equal purpose."""
        if purpose != self.purpose:
            self.cancel()
            self.purpose = purpose
            self._shared.fibers.start(self._run, work)

    def _run(self, work: Callable[[], None]) -> None:
        with suppress(Cancelled):
            work()
            self.timer.wake()

    def cancel(self) -> None:
        """Ends the work where it waits. The work itself must not call this."""
        self.purpose = None
        self.cancellations += 1
        self.resume()

    def resume(self) -> None:
        """Ends the pause of the work, if it is in one."""
        pause, self._pause = self._pause, None
        if pause is not None:
            pause.set()

    # -- for the work. Each of these may raise Cancelled

    def pause(self, until_ms: float = SOON) -> None:
        """Waits for `resume`, or for the next run of the timer, which comes at this time at the latest."""
        cancellations, self._pause = self.cancellations, Future()
        self.timer.at(until_ms)
        self._pause.get()
        if cancellations != self.cancellations:
            raise Cancelled

    def sleep(self, delay_ms: float) -> None:
        until_ms = self._now.now_ms + delay_ms
        while self._now.now_ms < until_ms:
            self.pause(until_ms)

    def list_rows(self, request: Callable[[Callable[..., None]], bool]) -> tuple[list[tuple[bytes, bytes]] | None, int]:
        """Returns the rows of a listing of the store, and the position behind them. Asks again while the store is too busy."""
        pages: list[tuple[Any, int]] = []

        def listed(rows: list[tuple[bytes, bytes]] | None, upto: int) -> None:
            pages.append((rows, upto))
            self.resume()

        while not request(listed):
            self.pause()
        while not pages:
            self.pause(inf)
        return pages[0]

    def for_each(self, work: Callable[[T], None], items: Iterable[T], at_once: int) -> None:
        """Runs the work for each item on a fiber of its own, and waits for all. They use `fibers.wait`, and always finish."""
        running = 0

        def run(item: T) -> None:
            nonlocal running
            work(item)
            running -= 1
            self.resume()

        for item in items:
            running += 1
            self._shared.fibers.start(run, item)
            while running >= at_once:
                self.pause(inf)
        while running:
            self.pause(inf)
