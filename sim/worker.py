"""A worker without threads: it runs the slow work of the storage (syncs, reads, flushes) at virtual times.

Work runs some time after it was submitted, and its result comes some time later, as with threads. So a sync covers the data that
were written when it ran, and not those that were written when its result came. Work may end in any order, and at most `THREADS`
pieces run at once.
"""

import random
from collections import deque
from collections.abc import Callable
from typing import Any

THREADS = 4  # as many as the worker of `runtime` has


class VirtualWorker:
    """The `Worker` of a simulated process."""

    def __init__(
        self,
        later: Callable[..., None],
        rng: random.Random,
        delay_ms: Callable[[], float],
        begin_turn: Callable[[], None],
    ) -> None:
        """Creates an idle worker.

        `later` runs a call after a delay, unless the process has died by then. `delay_ms` draws how long a piece of work
        takes. `begin_turn` is called before each result is delivered.
        """
        self._later = later
        self._rng = rng
        self._delay_ms = delay_ms
        self._begin_turn = begin_turn
        self._queue: deque[tuple[Callable[[], Any], Callable[[Any], None]]] = deque()
        self._running = 0

    @property
    def idle(self) -> bool:
        return not self._running and not self._queue

    def submit[T](self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        if self._running < THREADS:
            self._start(work, done)
        else:
            self._queue.append((work, done))

    def _start(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self._running += 1
        self._later(self._delay_ms() * self._rng.random(), self._run, work, done)

    def _run(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        try:
            result = work()
        except Exception as error:  # a Crash is no Exception, and ends the process here
            result = error
        self._later(self._delay_ms(), self._finish, done, result)

    def _finish(self, done: Callable[[Any], None], result: object) -> None:
        self._running -= 1
        self._begin_turn()
        done(result)
        while self._queue and self._running < THREADS:
            self._start(*self._queue.popleft())
