"""Runs work that blocks (disk syncs, reads from disk, new SSTables) in threads. The results come back as inputs of turns.

With a slow disk, each read comes this way. So there are no futures, and results that are ready together wake the event loop once
(bench/slow_disk.py).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread
from typing import Any

# The sync of the log, a flush, two computations, a walk, a compaction and a backup: none of them waits behind the others.
THREADS = 7


async def result_of[T](
    submit: Callable[[Callable[[], T], Callable[[T | BaseException], None]], None], work: Callable[[], T]
) -> T:
    """Runs `work` in a worker's thread through `submit`, and returns its result or raises its exception."""
    results: asyncio.Queue[T | BaseException] = asyncio.Queue()
    submit(work, results.put_nowait)
    result = await results.get()
    if isinstance(result, BaseException):
        raise result
    return result


class ThreadWorker:
    """The store's `Worker`, whose threads start when they are needed. `submit(work, done)` runs `work` in a thread. The event
    loop then calls `done` in a turn, with the result or the exception.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        enter_turn: Callable[[], None],
        fail: Callable[[BaseException], None],
        threads: int = THREADS,
    ) -> None:
        self._loop = loop
        self._enter_turn = enter_turn
        self._fail = fail
        self._threads_max = threads
        self._threads: list[Thread] = []
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]] | None] = SimpleQueue()
        self._results: deque[tuple[Callable[[Any], None], Any]] = deque()
        self._is_loop_woken = False
        self._pending = 0
        self._idle = asyncio.Event()
        self._idle.set()

    def submit[T](self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        self._pending += 1
        self._idle.clear()
        self._jobs.put((work, done))
        if len(self._threads) < min(self._pending, self._threads_max):
            self._threads.append(Thread(target=self._serve, name=f"ringwise_{len(self._threads)}", daemon=True))
            self._threads[-1].start()

    async def close(self, *others: ThreadWorker) -> None:
        """Waits until this worker and the `others` are idle, and ends their threads. It also waits for work submitted
        meanwhile.
        """
        # The turn that a result has opened may submit more before this resumes.
        while busy := [each for each in (self, *others) if each._pending]:
            await busy[0]._idle.wait()
        for each in (self, *others):
            each._end_threads()

    def _end_threads(self) -> None:
        for _ in self._threads:
            self._jobs.put(None)
        while self._threads:
            self._threads.pop().join()

    def _serve(self) -> None:
        while self._run_next():
            if not self._is_loop_woken and not self._loop.is_closed():
                self._is_loop_woken = True
                self._loop.call_soon_threadsafe(self._deliver)

    def _run_next(self) -> bool:
        """Runs the next job, or returns False if the thread is to end. It is a function of its own so that an idle thread keeps
        no reference to the last job, which could keep a record's pages on the disk (S10).
        """
        if (job := self._jobs.get()) is None:
            return False
        work, done = job
        try:
            self._results.append((done, work()))
        except BaseException as error:
            self._results.append((done, error))
        return True

    def _deliver(self) -> None:
        self._is_loop_woken = False  # first, so that no result is left behind
        for _ in range(len(self._results)):
            done, result = self._results.popleft()
            self._pending -= 1
            try:
                self._enter_turn()
                done(result)
            except BaseException as error:
                self._fail(error)
        if self._pending == 0:
            self._idle.set()
