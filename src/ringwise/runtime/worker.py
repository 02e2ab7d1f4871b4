"""Runs work that blocks (disk syncs, reads from disk, new SSTables) in threads. The results come back as inputs of turns."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

T = TypeVar("T")

# The sync of the log, a flush, two groups of reads, a walk, a compaction and a backup: none of them waits behind the others.
THREADS = 7


class ThreadWorker:
    """The `Worker` of the store, on a thread pool.

    `submit` takes the work for a thread, and `done`, which the event loop then calls in a turn, with the result or the exception.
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
        self._pool = ThreadPoolExecutor(threads, thread_name_prefix="ringwise")
        self._pending = 0
        self._idle = asyncio.Event()
        self._idle.set()

    def submit(self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        self._pending += 1
        self._idle.clear()

        def run() -> None:
            result: T | BaseException
            try:
                result = work()
            except BaseException as error:
                result = error
            self._loop.call_soon_threadsafe(self._deliver, done, result)

        self._pool.submit(run)

    async def close(self) -> None:
        """Waits for all work and its results, including work that these submit; then ends the threads."""
        while self._pending:  # the turn that a result has opened may submit more before this resumes
            await self._idle.wait()
        self._pool.shutdown()

    def _deliver(self, done: Callable[[T | BaseException], None], result: T | BaseException) -> None:
        try:
            self._enter_turn()
            done(result)
        except BaseException as error:
            self._fail(error)
        self._pending -= 1
        if self._pending == 0:
            self._idle.set()
