"""Gives long work a clock, and a stack of its own (core/slices.py).

The stack is that of a thread, which takes turns with the event loop: while one of them runs, the other waits. A generator would
not do, because Lua 5.1 cannot yield from a hook or through `pcall`. A slice also ends if its thread waits for a slow disk (B4).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Lock, Semaphore, Thread
from time import perf_counter

from ringwise.core.slices import Slices, Work, reading


class ThreadedSlices(Slices):
    """Slices by the wall clock, so they are as short on a slow or busy machine."""

    read_s: float | None = 0.002  # the event loop waits for one read of the disk so long, or up to twice as long

    def clock_ms(self) -> float:
        return 1000 * perf_counter()

    def _on_own_stack(self, work: Callable[[Work], None]) -> Callable[[], bool]:
        return _Stack(work, lambda: self.read_s if self._has_room else None).run_slice


class _Stack:
    def __init__(self, work: Callable[[Work], None], read_s: Callable[[], float | None]) -> None:
        self._work, self._read_s = work, read_s
        self._lock = Lock()  # for the next two
        self._read: object | None = None  # stands for the one that is under way
        self._is_left = False  # the slice has ended during it
        self._may_run, self._has_stopped = Semaphore(0), Semaphore(0)
        self._has_begun = self._has_ended = False
        self._raised: list[BaseException] = []

    def run_slice(self) -> bool:
        """Raises what the work raises."""
        if self._is_left:
            return False
        if self._has_begun:
            self._may_run.release()
        else:
            self._has_begun = True
            Thread(target=self._run, name="long-step", daemon=True).start()
        seen = None
        while not self._has_stopped.acquire(timeout=self._read_s()):
            with self._lock:
                if seen is not None and seen is self._read:
                    self._is_left = True
                    return False
                seen = self._read
        if self._raised:
            raise self._raised.pop()
        return self._has_ended

    @contextmanager
    def _reading(self) -> Iterator[None]:
        self._read = object()
        try:
            yield
        finally:
            with self._lock:
                was_left, self._is_left, self._read = self._is_left, False, None
            if was_left:
                self._may_run.acquire()

    def _run(self) -> None:
        reading.set(self._reading)
        try:
            self._work(self._stop)
        except BaseException as error:
            self._raised.append(error)
        self._has_ended = True
        self._has_stopped.release()

    def _stop(self) -> None:
        self._has_stopped.release()
        self._may_run.acquire()
