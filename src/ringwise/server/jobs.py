"""What admin commands need of the long jobs on the files of a node. runtime/jobs.py runs them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from ringwise.core.cluster.document import Document
from ringwise.core.errors import Failure
from ringwise.wire.replies import Value


@dataclass
class Job:
    """The state of a long job, for RW.JOB."""

    id: str
    kind: str
    running: bool = True
    slot: int = 0  # those before it are done
    error: str = ""
    result: dict[bytes | str, Value] = field(default_factory=dict)


@dataclass(frozen=True)
class LastBackups:
    """Says when the last backups began, by the node's wall clock. A time is 0 if the node knows of none."""

    good_ms: int = 0  # This one has all acknowledged writes, though it may lack some members.
    complete_ms: int = 0


class Jobs(Protocol):
    """Starts long jobs on the files of the node (runtime/jobs.py). Each method raises Busy while a job runs."""

    last: Job | None
    last_backups: LastBackups

    def hold(self, backup: str, document: Document) -> None:
        """The node deletes no record until its snapshot for this backup (S8)."""

    def await_flush(self, done: Callable[[], None]) -> None:
        """Calls `done` when no flush runs, for which a snapshot and paused steps would have to wait, and the rows of recent
        FLUSHDBs are gone (S13); or after some seconds."""

    def pause_steps(self, backup: str, done: Callable[[], None]) -> None:
        """No step on a group begins to write here. Calls `done` when none does. Raises Refused if the hold has ended."""

    def resume_steps(self, backup: str) -> None:
        """Raises Refused if they have gone on already."""

    def await_cut(self, done: Callable[[], None]) -> None:
        """While steps are paused, calls `done` only when the snapshot that was just begun gets no more writes."""

    def back_up(self, backup: str, directory: str, *, finish: bool = True) -> Job:
        """Saves a snapshot, and verifies it. With `finish`, it counts at once. Raises Refused if the hold has ended."""

    def stage(self, backup: str) -> Job:
        """As `back_up`, but the node keeps the snapshot only for a while, for `read`. The result lists its files."""

    def read(self, backup: str, name: str, offset: int, done: Callable[[bytes | Failure], None]) -> None:
        """Reads a piece of a file of that snapshot. Without a name, it only makes the node keep it longer. Raises Refused."""

    def end_backup(self, backup: str, *, keep: bool) -> Job:
        """Makes the last snapshot count, or removes it. Raises Refused if it is not of this backup."""

    def note_backup(self, began_ms: int, is_complete: bool, done: Callable[[Failure | None], None]) -> None:
        """Stores the time of a good backup in `last_backups`, also while a job runs."""

    def verify(self, document: Document) -> Job:
        """Flushes the memtable, and computes the root of the Merkle tree from the disk."""

    def compact(self) -> Job:
        """Gives back the space of overwritten and removed records."""

    def flushes(self) -> bytes:
        """Returns the notes of the flushes that this node keeps, as JSON, without their documents (S13)."""

    def topology_before(self, epoch: int) -> bytes:
        """Returns the document of one of these notes. Raises Refused."""

    def stage_flush(self, backup: str, flush: int) -> Job:
        """Works as `stage`, for the snapshot that has the rows of a flush."""

    def erase_flushes(self) -> Job:
        """Erases all flushed data."""
