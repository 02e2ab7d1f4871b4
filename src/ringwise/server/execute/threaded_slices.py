"""Gives long work a clock, and a stack of its own (core/slices.py).

The stack is that of a thread, which takes turns with the event loop: while one of them runs, the other waits. A generator would
not do, because Lua 5.1 cannot yield from a hook or through `pcall`.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Semaphore, Thread
from time import perf_counter

from ringwise.core.slices import Slices, Work


class ThreadedSlices(Slices):
    """Slices by the wall clock, so they are as short on a slow or busy machine."""

    def clock_ms(self) -> float:
        return 1000 * perf_counter()

    def _on_own_stack(self, work: Callable[[Work], None]) -> Callable[[], bool]:
        return _Stack(work).run_slice


class _Stack:
    def __init__(self, work: Callable[[Work], None]) -> None:
        self._work = work
        self._may_run, self._has_stopped = Semaphore(0), Semaphore(0)
        self._has_begun = self._has_ended = False
        self._raised: list[BaseException] = []

    def run_slice(self) -> bool:
        """Raises what the work raises."""
        if self._has_begun:
            self._may_run.release()
        else:
            self._has_begun = True
            Thread(target=self._run, name="long-step", daemon=True).start()
        self._has_stopped.acquire()
        if self._raised:
            raise self._raised.pop()
        return self._has_ended

    def _run(self) -> None:
        try:
            self._work(self._stop)
        except BaseException as error:
            self._raised.append(error)
        self._has_ended = True
        self._has_stopped.release()

    def _stop(self) -> None:
        self._has_stopped.release()
        self._may_run.acquire()
