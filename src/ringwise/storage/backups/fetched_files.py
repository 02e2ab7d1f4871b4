"""Keeps the large files of an archive, or of a backup in S3, on this machine only while a restore needs them (S8).

A file is fetched for the first task that reads it, and deleted after the last one. If the files in between exceed the room, those
that are needed latest are deleted, and fetched again later. One task always gets its files, even if they exceed the room.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from math import inf
from pathlib import Path
from threading import Condition, Lock
from typing import NamedTuple


class RemoteFile(NamedTuple):
    """Describes a file that is not on this machine."""

    size: int
    pieces: Callable[
        [], Iterable[bytes]
    ]  # It yields the content. It raises BackupUnusable for a damaged or missing file.


class FetchedFiles:
    """The `remote` files of one restore, which may take `room_bytes` here. Other paths are ignored. Any thread may use it."""

    def __init__(self, remote: Mapping[Path, RemoteFile], room_bytes: int) -> None:
        self._remote = remote
        self._room_bytes = room_bytes
        self._changed = Condition()
        self._uses: defaultdict[Path, list[int]] = defaultdict(list)  # These tasks will still need each file.
        self._holders: Counter[Path] = Counter()
        self._kept: dict[Path, Lock] = {}  # These files take room. The thread that fetches one has its lock.
        self._is_stopped = False

    def expect(self, task: int, paths: Iterable[Path]) -> None:
        """Notes that a task will need these files. Number the tasks, and call this method, in the order in which they begin."""
        with self._changed:
            for path in filter(self._remote.__contains__, paths):
                self._uses[path].append(task)

    @contextmanager
    def held(self, paths: Iterable[Path], task: int | None = None) -> Iterator[None]:
        """Waits for room for these files, and keeps them during the block, in which the caller has to `fetch` them.

        `task` is the number given to `expect`. Afterwards, each file is deleted unless another task holds it or will need it.
        """
        wanted = set(filter(self._remote.__contains__, paths))
        with self._changed:
            while not self._make_room(wanted) and self._holders:
                self._changed.wait()
            self._holders.update(wanted)
            for path in wanted:
                self._kept.setdefault(path, Lock())
                if task in self._uses[path]:
                    self._uses[path].remove(task)
        try:
            yield
        finally:
            with self._changed:
                self._holders -= Counter(wanted)
                for path in wanted:
                    if not (self._holders[path] or self._uses[path]):
                        self._delete(path)
                self._changed.notify_all()

    def fetch(self, path: Path) -> None:
        """Downloads a file that the caller holds, unless it is here already. Raises OSError, and the errors of its `pieces`."""
        if path not in self._remote:
            return
        with self._kept[path]:
            if path.exists():
                return
            try:
                path.parent.mkdir(exist_ok=True)
                with path.open("wb") as stream:
                    for piece in self._remote[path].pieces():
                        if self._is_stopped:
                            raise InterruptedError("the restore has stopped")
                        stream.write(piece)
            except BaseException:
                path.unlink(missing_ok=True)
                raise

    def stop(self) -> None:
        """Makes each `fetch` raise InterruptedError when it gets its next bytes, because one file may take hours."""
        self._is_stopped = True

    def _make_room(self, wanted: Collection[Path]) -> bool:
        """Deletes files that no task holds, until the `wanted` files fit into the room.

        Returns whether the caller may go on: the wanted files fit, or tasks hold all of them already.
        """
        excess_bytes = sum(self._remote[path].size for path in {*self._kept, *wanted}) - self._room_bytes
        spare = [path for path in self._kept if not self._holders[path] and path not in wanted]
        spare.sort(key=lambda path: min(self._uses[path], default=inf))
        while excess_bytes > 0 and spare:
            excess_bytes -= self._remote[spare[-1]].size
            self._delete(spare.pop())
        return excess_bytes <= 0 or all(map(self._holders.__getitem__, wanted))

    def _delete(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        del self._kept[path]
