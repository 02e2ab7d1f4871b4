"""The commit log: the store appends the writes of a turn to it before any reply is sent (S2, S3).

The log is endless and append-only. An *offset* counts its bytes from the first start on, and never goes back. (After a torn end,
it goes on from where the engine is.) The log is cut into segments, files `commit-<number>.log`.

    |- removed -|------ in the engine ------|------ in the memtable ------|
                segment 7        segment 8  ^ flushed      segment 9      ^ offset        segment 10: empty, ready
                                                                ^ synced

Invariants
* One `append` a turn is one write to one file. It returns when the system has all of it.
* A failed sync ends writing for good (S3): `failed` is the reason, and nothing is tried again. The same holds for a failed write,
  unless it found no room. Then the log keeps the chunks, and `resume` appends them before anything newer.
* `synced` covers only what a finished sync covers: the offset at which that sync *began*.
* Only whole segments are removed, the oldest first, and only below the offset that the engine holds.
* The two newest files are never removed. The last writes are in the older one of them, so a start notices its loss.
* Only `append` touches a file on the event loop. A worker creates and removes segments, and it or the kernel syncs them.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Literal, NamedTuple

from ringwise.core.data.record import UNDECODABLE
from ringwise.storage.disk import Disk, File, StartSync
from ringwise.storage.engine import Worker
from ringwise.storage.errors import LogDamaged, LogMissing, LogUnreadable, WritingEnded
from ringwise.storage.log.entries import HEADER_BYTES, header, read_entries

SyncMode = Literal["periodic", "batch", "off"]

_SEGMENT = re.compile(r"commit-([0-9]{10})\.log")
# The disk is full, or a quota or the limit of the file size is reached. This loses no data, and it can end.
_NO_ROOM = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}
_NO_FILE = {*_NO_ROOM, errno.EMFILE, errno.ENFILE}


class Recovery(NamedTuple):
    """What a start has found in the commit log."""

    entries: int  # how many entries were replayed
    end: int  # offset at which the log goes on
    torn_bytes: int  # These bytes were cut off the log's end. They were never durable.


class CommitLog:
    """The open commit log of one data directory."""

    def __init__(
        self,
        disk: Disk,
        worker: Worker,
        flushed: int,
        replay: Callable[[bytes], None],
        on_failed: Callable[[BaseException], None],
        segment_bytes: int,
    ) -> None:
        """Opens the log, cuts off a torn end, calls `replay` with each chunk from `flushed` on, and begins a new segment.

        `on_failed` gets the error when a later operation on the log's files fails.
        """
        self._disk = disk
        self._worker = worker
        self._on_failed = on_failed
        self._segment_bytes = segment_bytes
        self.failed: BaseException | None = None
        self._unwritten: list[bytes] | None = None  # chunks that wait for room on the disk
        names = segments_of(disk)
        self.recovery, self._segments = read_log(disk, names, flushed, replay, repair=True)
        self.offset = self.synced = self.recovery.end
        self._number = _number_of(names[-1]) if names else 0
        self._full_files: list[File] = []  # the files of full segments that are not synced yet
        self.syncing = False
        self._flushed = -1  # the offset that the last call of `cut` got
        self._closed = False
        self._creating = False  # A worker is creating the next segment.
        self._next: tuple[str, File] | None = self._create_segment()
        self._begin_segment()

    @property
    def size_bytes(self) -> int:
        """Returns the size of all segments that are not removed yet."""
        return self.offset - self._segments[0][1]

    @property
    def waits_for_room(self) -> bool:
        return self._unwritten is not None

    def append(self, chunks: Sequence[bytes]) -> int:
        """Appends the chunks in one write, and returns the new end. Raises WritingEnded if this or an earlier write fails."""
        if self.failed is not None:
            if self._unwritten is not None:
                self._unwritten += chunks
            raise WritingEnded(f"the commit log takes no writes since: {self.failed}")
        if not chunks:
            return self.offset
        offset = self.offset
        synced = self.synced
        parts: list[bytes] = []
        for chunk in chunks:
            parts.append(header(chunk, offset, synced))
            parts.append(chunk)
            offset += HEADER_BYTES + len(chunk)
        try:
            self._file.append(parts)
        except OSError as error:
            self._fail(error, list(chunks) if error.errno in _NO_ROOM and self._undo_append() else None)
            raise WritingEnded(f"writing to the commit log failed: {error}") from error
        self.offset = offset
        if offset - self._segment_start >= self._segment_bytes:
            self.end_segment()
        return offset

    def end_segment(self) -> None:
        """Switches to the next segment, unless the present segment is empty.

        If the next segment's file does not exist yet, it only asks a worker to create that file, and does not switch.
        """
        if self._next is None:
            if not self._creating:
                self._prepare_segment()
        elif self.offset > self._segment_start:
            self._full_files.append(self._file)
            self._begin_segment()
            self.sync()

    def resume(self) -> bool:
        """Appends the chunks that have waited for room on the disk, and returns whether the log accepts writes again."""
        if self._unwritten is not None:
            chunks = self._unwritten
            self._unwritten = None
            self.failed = None
            with suppress(WritingEnded):
                self.append(chunks)
        return self.failed is None

    def sync(self, start: StartSync | None = None) -> None:
        """Begins to sync all that was appended, unless a sync is under way or there is nothing to sync.

        The function `start` asks the kernel for an asynchronous sync. A worker syncs instead if `start` is None or returns
        False, or if an earlier segment is unsynced.
        """
        if self._full_files:  # until they are synced and closed, their space cannot be freed
            is_due = self.failed is None or self.waits_for_room
        else:
            is_due = self.failed is None and self.synced != self.offset
        if self.syncing or not is_due:
            return
        self.syncing = True
        full_files = self._full_files
        self._full_files = []
        done = partial(self._sync_done, self.offset, full_files)
        if full_files or start is None or not start(self._file, done):
            self._worker.submit(partial(_sync_all, [*full_files, self._file]), done)

    def cut(self, flushed: int) -> None:
        """Has a worker remove the segments that end at or below `flushed`, the offset up to which the engine has all writes."""
        self._flushed = flushed
        names = []
        kept = 1 if self._next is not None else 2  # the two newest files stay
        while len(self._segments) > kept and self._segments[1][1] <= flushed:
            names.append(self._segments.pop(0)[0])
        if names:
            self._worker.submit(partial(_remove_all, self._disk, names), self._remove_done)

    def close(self) -> int:
        """Syncs and closes the log, and returns its end. The worker must be idle. Raises WritingEnded if the log has failed."""
        self._closed = True
        files = [*self._full_files, self._file]
        try:
            if self.failed is not None:
                raise WritingEnded(f"the commit log is incomplete since: {self.failed}")
            _sync_all(files)
            self.synced = self.offset
        finally:
            if self._next is not None:
                files.append(self._next[1])
            for file in files:
                file.close()
        return self.offset

    def _fail(self, error: BaseException, unwritten: list[bytes] | None = None) -> None:
        """Makes the log refuse writes. That is final, unless there are `unwritten` chunks that only wait for room on the disk."""
        if self.failed is None or self.waits_for_room:
            self.failed = error
            self._unwritten = unwritten
            self._on_failed(error)

    def _undo_append(self) -> bool:
        """Cuts off what a failed append may have written, and returns whether that has succeeded."""
        try:
            self._file.cut(self.offset - self._segment_start)
        except OSError:
            return False
        return True

    def _create_segment(self) -> tuple[str, File]:
        name = _name_of(self._number + 1)
        return name, self._disk.open_append(name)

    def _begin_segment(self) -> None:
        """Switches to the segment file that was created in advance, and has a worker create the file that follows."""
        assert self._next is not None
        name, self._file = self._next
        self._number += 1
        self._segments.append((name, self.offset))
        self._segment_start = self.offset
        self._next = None
        self._prepare_segment()

    def _prepare_segment(self) -> None:
        self._creating = True
        self._worker.submit(self._create_segment, self._segment_ready)

    def _segment_ready(self, segment: tuple[str, File] | BaseException) -> None:
        self._creating = False
        if isinstance(segment, BaseException):
            if not isinstance(segment, OSError) or segment.errno not in _NO_FILE:
                self._fail(segment)  # else the present segment grows, and the next append tries again
        elif self._closed:
            segment[1].close()
        else:
            self._next = segment
            self.cut(self._flushed)

    def _sync_done(self, offset: int, full_files: list[File], error: BaseException | None) -> None:
        self.syncing = False
        if error is not None:
            self._fail(error)
            return
        for file in full_files:
            file.close()
        self.synced = offset
        if self._full_files:
            self.sync()

    def _remove_done(self, error: BaseException | None) -> None:
        if error is not None:
            self._fail(error)


def segments_of(disk: Disk) -> list[str]:
    """Returns the names of the commit log's files, the oldest first."""
    return [name for name in disk.names() if _SEGMENT.fullmatch(name)]


def check_segments(disk: Disk) -> None:
    """Raises LogMissing if the log has no files, or lacks its second newest file, which has the last writes.

    Call it only for a log that has been opened before. The replay finds gaps in older files.
    """
    names = segments_of(disk)
    if not names:
        raise LogMissing("the commit log (files commit-*.log) is missing, and with it the last writes")
    previous = _number_of(names[-1]) - 1
    if previous and _name_of(previous) not in names:
        raise LogMissing(f"commit log file {_name_of(previous)} is missing, and with it the last writes")


def cut_at_gap(disk: Disk, flushed: int) -> None:
    """Discards all entries, even synced ones, from the first missing or damaged entry behind `flushed` on (T8).

    It then adds two empty files, because `check_segments` requires the two newest ones.
    """
    names = segments_of(disk)
    read_log(disk, names, flushed, lambda _: None, repair=True, gives_up=True)
    last = _number_of(names[-1]) if names else 0
    for number in (last + 1, last + 2):
        disk.open_append(_name_of(number)).close()


def _name_of(number: int) -> str:
    return f"commit-{number:010d}.log"


def _number_of(name: str) -> int:
    return int(_SEGMENT.sub(r"\1", name))


def read_log(
    disk: Disk,
    names: list[str],
    flushed: int,
    replay: Callable[[bytes], object],
    *,
    repair: bool,
    gives_up: bool = False,
) -> tuple[Recovery, list[tuple[str, int]]]:
    """Calls `replay` with each chunk from the offset `flushed` up to the first missing or invalid entry.

    Returns what it has found, and (name, first offset) for each file with valid entries. With `repair`, it cuts off all that
    follows the last accepted entry, and syncs the files.

    Raises LogDamaged if synced entries are lost or entries are shifted, unless it `gives_up`, in which case the log just ends
    there. Raises LogUnreadable if `replay` cannot decode an entry.
    """
    sizes: dict[str, int] = {}
    starts: dict[str, int] = {}  # offset of the first entry, by file
    valid_sizes: dict[str, int] = {}  # up to the end of the last valid entry, by file
    replayed = 0
    end = 0  # offset behind the last valid entry
    gap: tuple[str, int, int] | None = None  # file, offset in the file, offset in the log
    for name in names:
        data = disk.read(name)
        sizes[name] = len(data)
        segment_start: int | None = None  # by the last valid entry of this file
        for entry in read_entries(data, name, max(end, flushed)):
            expected = max(end, flushed)
            is_shifted = entry.segment_start < end if segment_start is None else entry.segment_start != segment_start
            if is_shifted and entry.end <= expected:
                continue  # The engine or the replay has it already.
            is_misplaced = is_shifted and not end < flushed == entry.offset  # A shift below `flushed` loses nothing.
            if gap is None and (is_misplaced or entry.offset > expected):
                gap = (name, valid_sizes.get(name, 0), expected)
                if is_misplaced and not gives_up:
                    raise LogDamaged(*gap)
            if gap is not None:
                if entry.synced > gap[2] and not gives_up:
                    raise LogDamaged(*gap)
                continue
            if entry.end > flushed:
                if entry.offset < flushed:  # impossible, because a flush ends between two entries
                    raise LogDamaged(name, entry.file_offset, entry.offset)
                try:
                    replay(entry.payload)
                except UNDECODABLE as error:
                    raise LogUnreadable(name, entry.file_offset, error) from error
                replayed += 1
            starts.setdefault(name, entry.offset)
            end = entry.end
            valid_sizes[name] = entry.file_end
            segment_start = entry.segment_start
    torn_bytes = sum(sizes.values()) - sum(valid_sizes.values())
    result = Recovery(replayed, max(end, flushed), torn_bytes), list(starts.items())
    if not repair:
        return result
    for name in reversed(names):  # from the end, so that a crash meanwhile leaves a torn end and no gap
        valid_size = valid_sizes.get(name, 0)
        if not valid_size and name not in names[-2:]:  # they tell an empty log from a lost one
            disk.remove(name)
        elif valid_size < sizes[name]:
            disk.truncate(name, valid_size)
    for name in starts:  # a killed process leaves entries in the page cache only; from now on they count as synced
        file = disk.open_append(name)
        file.sync()
        file.close()
    return result


def _sync_all(files: Sequence[File]) -> None:
    for file in files:
        file.sync()


def _remove_all(disk: Disk, names: Sequence[str]) -> None:
    for name in names:
        disk.remove(name)
