"""Virtual time: a heap of events that run in order, on one thread.

Everything in the simulator is an event, and the only clock shows the time of the present event. Events of the same time run in
the order in which they were scheduled. So a history depends on its seed alone.
"""

import heapq
from collections.abc import Callable
from math import inf
from typing import Any


class Scheduler:
    """Runs scheduled calls in the order of their virtual times."""

    __slots__ = ("_events", "_scheduled", "now_ms")

    def __init__(self) -> None:
        self.now_ms = 0.0
        self._events: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._scheduled = 0

    def at(self, time_ms: float, call: Callable[..., object], *arguments: Any) -> None:
        """Schedules `call` for the virtual time `time_ms`, or for the current time if `time_ms` has passed."""
        self._scheduled += 1
        heapq.heappush(self._events, (max(time_ms, self.now_ms), self._scheduled, call, arguments))

    def after(self, delay_ms: float, call: Callable[..., object], *arguments: Any) -> None:
        self.at(self.now_ms + delay_ms, call, *arguments)

    def run(self, until_ms: float) -> None:
        """Runs all events up to and including `until_ms`, also those that are scheduled meanwhile, and sets the clock to that
        time.
        """
        events = self._events
        while events and events[0][0] <= until_ms:
            self.now_ms, _, call, arguments = heapq.heappop(events)
            call(*arguments)
        self.now_ms = until_ms

    def run_until(self, done: Callable[[], object], timeout_ms: float = inf, step_ms: float = 50.0) -> bool:
        """Runs events until `done()` is true, which is checked every `step_ms`. Returns False if `timeout_ms` pass first."""
        deadline_ms = self.now_ms + timeout_ms
        while not done():
            if self.now_ms >= deadline_ms:
                return False
            self.run(self.now_ms + step_ms)
        return True
