"""Flushes a commit log that is too long for its disk, one segment at a time, before the store opens (S12).

A flush frees the log only when the engine has all of it, so it needs as much free space as the log takes. A running node flushes
early enough for that. But release 0.7.0 did not, and another program may have taken the space since.

    a store opens on the oldest segment alone ─▶ it flushes ─▶ the segment is removed ─▶ RocksDB compacts ─▶ the next segment

A segment ends between two turns, so each step is a flush that the node could have made at that time. A crash loses nothing.

A start takes this way if the log is larger than a quarter of the free space. These flushes delete no freed page, because a
later segment may need the page.
"""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import pairwise
from typing import Any

from ringwise.storage.disk import Disk, File, OsDisk
from ringwise.storage.engine import Engine
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import FlushFailed
from ringwise.storage.log.commitlog import read_log, segments_of
from ringwise.storage.pages.reader import Fork
from ringwise.storage.store import UNFLUSHED_ROOM_SHARE, Store


def shorten_log(disk: OsDisk, open_engine: Callable[[], Engines], writes_pages: bool) -> None:
    """Flushes and removes all but the last two segments, if the log is too long for the disk. Call it before the store opens.

    Raises FlushFailed, and any error that opening a store can raise. No write is lost in either case.
    """
    names = segments_of(disk)
    sizes = [(disk.path / name).stat().st_size for name in names]
    if not any(sizes[:-2]) or sum(sizes) <= UNFLUSHED_ROOM_SHARE * disk.free_bytes():
        return
    with closing(open_engine()) as engine:
        _, segments = read_log(disk, names, engine.log_offset, lambda _: None, repair=False)
    for (name, _), (_, end) in pairwise(segments):
        if name in names[-2:]:  # These two tell an empty log from a lost one.
            break
        with closing(open_engine()) as engine:  # Each store gets an engine that no other store has used.
            engine.lsm.wait_for_compactions()
            if engine.log_offset < end:
                flush_segment(disk, name, end, engine, writes_pages)
            disk.remove(name)
            engine.lsm.wait_for_compactions()


def flush_segment(disk: Disk, name: str, end: int, engine: Engine, writes_pages: bool) -> None:
    """Replays and flushes the segment `name`, which ends at the offset `end`. Its file stays. Raises FlushFailed."""
    worker = _Jobs()
    results = list[object]()
    pin = Fork()  # While it lives, no freed page is deleted. The heads in later segments may need any of them (S10).
    # The clock stands still, so that the store begins no other work.
    store = Store(_OneSegment(disk, name), engine, worker, clock_ms=lambda: 0.0, replayed=pin)
    if store.log_offset != end:
        raise FlushFailed(f"{name} ends at position {store.log_offset}, but the next segment begins at {end}")
    store.writes_pages = writes_pages
    store.checkpoint(lambda: None, results.append)
    while not results and not engine.damage.tables and (store.background(1.0) or worker.jobs):
        worker.run()
    if results != [None]:
        raise FlushFailed(str(results[0]) if results else "the engine takes no flush")


class _Jobs:
    """A worker whose jobs run in the calling thread."""

    def __init__(self) -> None:
        self.jobs: deque[tuple[Callable[[], Any], Callable[[Any], None]]] = deque()

    def submit[T](self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        self.jobs.append((work, done))

    def run(self) -> None:
        while self.jobs:
            work, done = self.jobs.popleft()
            try:
                result = work()
            except Exception as error:  # A worker hands each error to the callback.
                result = error
            done(result)


class _OneSegment:
    """A disk on which the log has only one segment. What a store does to its log has no effect here."""

    def __init__(self, disk: Disk, name: str) -> None:
        self._name = name
        self.read = disk.read
        self.fingerprint = disk.fingerprint
        self.free_bytes = disk.free_bytes

    def names(self) -> list[str]:
        return [self._name]

    def open_append(self, name: str) -> File:
        return _NoFile()

    def remove(self, name: str) -> None: ...
    def truncate(self, name: str, size: int) -> None: ...
    def replace(self, name: str, data: bytes) -> None: ...
    def overwrite(self, name: str, data: bytes) -> None: ...


class _NoFile:
    def append(self, parts: Sequence[bytes]) -> None:
        raise OSError(errno.EROFS, "a segment that is being flushed takes no writes")

    def cut(self, size: int) -> None: ...
    def sync(self) -> None: ...
    def close(self) -> None: ...
