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
    """Downloads the remote files of a backup to their local paths while a restore needs them, and deletes them again. Paths
    that are not in `remote` are ignored. Any thread may use this object.

    A *task* restores one part of the backup. It *holds* the files that it is reading. The *room* is the disk space,
    `room_bytes`, that the downloaded files may take.
    """

    def __init__(self, remote: Mapping[Path, RemoteFile], room_bytes: int) -> None:
        self._remote = remote
        self._room_bytes = room_bytes
        self._changed = Condition()
        self._uses: defaultdict[Path, list[int]] = defaultdict(list)  # These tasks will still need each file.
        self._holders: Counter[Path] = Counter()
        self._kept: dict[Path, Lock] = {}  # These files take room. The thread that fetches one has its lock.
        self._is_stopped = False

    def expect(self, task: int, paths: Iterable[Path]) -> None:
        """Notes that the task with the number `task` will need these files. The caller has to number the tasks in the order
        in which they will begin, and to call this method in that order.
        """
        with self._changed:
            for path in filter(self._remote.__contains__, paths):
                self._uses[path].append(task)

    @contextmanager
    def held(self, paths: Iterable[Path], task: int | None = None) -> Iterator[None]:
        """Reserves room for these files, and keeps them from being deleted during the `with` block. The caller still has to
        `fetch` them. The call may first wait until other tasks leave room.

        `task` is the number with which the caller has passed these files to `expect`. After the block, each of the files is
        deleted unless another task holds it or will need it.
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
        """Downloads a file that the caller holds, unless the file is here already. Raises OSError, and any error of the
        file's `RemoteFile.pieces`.
        """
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
        """Aborts all downloads: each `fetch` raises InterruptedError when it gets its next bytes. Waiting for the downloads
        is no option, since one file may take hours.
        """
        self._is_stopped = True

    def _make_room(self, wanted: Collection[Path]) -> bool:
        """Deletes files that no task holds, until the `wanted` files fit into the room. The files that are needed latest go
        first. Returns whether the wanted files fit, or are all held already.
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
