"""What admin commands need of the long jobs on the files of a node. runtime/jobs.py runs them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from ringwise.core.cluster.document import Document
from ringwise.core.errors import Failure
from ringwise.core.undo.order import Order, Progress
from ringwise.wire.replies import ReplyMap


@dataclass
class Job:
    """The state of a long job, for RW.JOB."""

    id: str
    kind: str
    running: bool = True
    slot: int = 0  # the progress: all earlier slots are done
    error: str = ""
    result: ReplyMap = field(default_factory=dict)


@dataclass(frozen=True)
class LastBackups:
    """Says when the last backups began, by the node's wall clock. A time is 0 if the node knows of none."""

    good_ms: int = 0  # A good backup has all acknowledged writes, though it may lack some members.
    complete_ms: int = 0


class Undo(Protocol):
    """Carries out this node's share of undoing a FLUSHDB or FLUSHALL, a *flush* (runtime/undo_orders.py). An *order* asks the
    node to write back the keys of some slots, from the snapshots that were kept at the flush.
    """

    def begin(self, order: Order) -> str:
        """Begins an order, and returns its id. The order ends early if nobody asks for its progress. Raises Busy."""

    def progress(self, flush: int, order_id: str) -> Progress:
        """Returns the progress of an order, and keeps the snapshot of its flush for longer. A node without an order is asked
        with the id "". Raises Refused for an unknown id.
        """

    def end(self, flush: int, *, is_finished: bool) -> None:
        """Stops the order for a flush, and closes its snapshot. If the undo `is_finished`, the snapshot may be erased."""


class Jobs(Protocol):
    """Starts long jobs on the files of the node (runtime/jobs.py). Each method raises Busy while a job runs."""

    last: Job | None
    last_backups: LastBackups

    @property
    def undo(self) -> Undo: ...

    def hold(self, backup: str, document: Document) -> None:
        """Keeps the node from deleting any record until it has taken its snapshot for this backup (S8)."""

    def await_flush(self, done: Callable[[], None]) -> None:
        """Calls `done` when no memtable flush runs and the rows of recent FLUSHDBs are gone (S13), or after some seconds. The
        snapshot and the paused steps of a backup would otherwise wait for that.
        """

    def pause_steps(self, backup: str, done: Callable[[], None]) -> None:
        """Keeps steps on groups from beginning to write, and calls `done` when none is writing. Raises Refused if this
        backup's `hold` has ended.
        """

    def resume_steps(self, backup: str) -> None:
        """Lets the steps that `pause_steps` has stopped for this backup go on. Raises Refused if they have already resumed."""

    def await_cut(self, done: Callable[[], None]) -> None:
        """Calls `done` when the snapshot that was just begun takes no more writes, or at once if steps are not paused."""

    def back_up(self, backup: str, directory: str) -> Job:
        """Saves and verifies a snapshot, which counts as a backup only after `end_backup`. Raises Refused if the hold has ended.
        The job fails unless the steps are paused.
        """

    def stage(self, backup: str) -> Job:
        """Starts a job that takes and verifies a snapshot, and keeps it for a while for `read`. Its result lists the files."""

    def read(self, backup: str, name: str, offset: int, done: Callable[[bytes | Failure], None]) -> None:
        """Passes a piece of a staged file to `done`, or raises Refused. An empty name only keeps the snapshot for longer."""

    def end_backup(self, backup: str, *, keep: bool) -> Job:
        """Makes the last snapshot count as a backup, or removes it. Raises Refused if it belongs to another backup."""

    def note_backup(self, began_ms: int, is_complete: bool, done: Callable[[Failure | None], None]) -> None:
        """Stores the time of a good backup in `last_backups`, also while a job runs."""

    def verify(self, document: Document) -> Job:
        """Starts a job that flushes the memtable, and computes the root of the Merkle tree from the disk."""

    def compact(self) -> Job:
        """Starts a job that gives back the disk space of overwritten and removed records."""

    def flushes(self) -> bytes:
        """Returns as JSON the notes on the flushes that this node keeps for an undo, without their topology documents (S13)."""

    def topology_before(self, epoch: int) -> bytes:
        """Returns the encoded topology from before the FLUSHDB of this epoch. Raises Refused if the node has not kept it."""

    def stage_flush(self, backup: str, flush: int) -> Job:
        """Starts a job that offers the snapshot from before a FLUSHDB to `read`. The job's result lists the snapshot's files."""

    def open_flush(self, flush: int) -> Job:
        """Starts a job that verifies the snapshot from before a FLUSHDB, and opens it for an undo until that is finished."""

    def erase_flushes(self) -> Job:
        """Starts a job that erases all data that the node has kept to undo a FLUSHDB or FLUSHALL."""
