"""Sends the tasks of a restore to the new owners, on all cores of this machine (S8, core/transfer/restore.py).

A *task* is the part of a restore that covers some slots.
Each *worker* is a thread, which takes one task after another. It has a process read the task, sends each batch to its owners, and
then has each owner commit the task. Only this process has connections, because the settings of TLS cannot be sent to another one.
"""

from __future__ import annotations

import secrets
import time
from collections import deque
from collections.abc import Mapping, Sequence
from concurrent.futures import FIRST_EXCEPTION, Future, ThreadPoolExecutor, wait
from contextlib import closing, nullcontext, suppress
from functools import partial
from threading import Event

import click
import msgspec

from ringwise.admin.backup_donor import AttemptReader, BackupDonor, DamageFound, Read
from ringwise.admin.node_client import NodeClient
from ringwise.admin.producers import in_a_process
from ringwise.admin.supervision.processes import usable_cores
from ringwise.cli.jobs import BUSY_S, POLL_S, THREADS, TIMEOUT_S, patiently, status_line
from ringwise.cli.times import age_text
from ringwise.core.cluster.document import NodeId
from ringwise.core.transfer.task_notes import TaskNote, decode_notes
from ringwise.storage.backups.reader import Unsettled
from ringwise.storage.backups.tasks import Batch, Owners, Task, TaskRead

PIECE_BYTES = 1024 * 1024  # Every node accepts an argument of this size.
TASKS_OF_A_PROCESS = 2  # With fewer, the start of a process takes longer than it saves.
COMMIT_S = 5 * BUSY_S  # A commit waits for up to three flushes.

TaskNotes = Mapping[NodeId, Mapping[bytes, TaskNote]]  # It has those of each member, by the names of their tasks.


class NewCluster:
    """The members that are being restored. The methods raise CallError. Each owner of a task gets its part as one *stream* of
    batches, and then stores a note that it has finished the task. By these notes, an interrupted restore is resumed.
    """

    def __init__(self, name: str, clients: Mapping[NodeId, NodeClient], owners: Owners) -> None:
        self.name = name
        self.clients = clients
        self.owners = owners

    def notes(self) -> TaskNotes:
        """Asks each member for the notes of the tasks that it has finished."""

        def ask(member: NodeId) -> dict[bytes, TaskNote]:
            reply = self.call(member, "NOTES")
            assert isinstance(reply, bytes)
            return decode_notes(reply)

        with ThreadPoolExecutor(THREADS) as pool:
            return dict(zip(self.clients, pool.map(ask, self.clients), strict=True))

    def lacking(self, task: Task, notes: TaskNotes) -> set[NodeId]:
        """Returns the owners of a task that have no note of it."""
        name = task.name
        return {member for member in task.members(self.owners) if name not in notes[member]}

    def send(self, member: NodeId, stream: str, offset: int, batch: bytes) -> None:
        """Sends a batch that begins at `offset` of its stream, and waits until the member has stored it."""
        for at in range(0, len(batch), PIECE_BYTES):
            self.call(member, "ROWS", stream, str(offset + at), str(len(batch)), batch[at : at + PIECE_BYTES])

    def commit(self, member: NodeId, stream: str, offset: int, note: TaskNote) -> None:
        """Ends a stream, and waits until the member has its rows and the note on its disk."""
        self.call(member, "COMMIT", stream, str(offset), msgspec.msgpack.encode(note), timeout_s=COMMIT_S)

    def forget(self, member: NodeId) -> None:
        """Deletes the notes of a member, so that the next run sends it everything again."""
        self.call(member, "FORGET")

    def call(self, member: NodeId, action: str, *words: str | bytes, timeout_s: float = TIMEOUT_S) -> object:
        """Sends a member one request of this restore, and repeats it while the member answers TRYAGAIN."""
        return patiently(
            partial(self.clients[member].call, "RW.RESTORE", action, self.name, *words, timeout_s=timeout_s)
        )


class _Stream:
    """Sends the batches of one task to one member. The member stores one batch while the next one is read."""

    def __init__(self, cluster: NewCluster, member: NodeId, pool: ThreadPoolExecutor) -> None:
        self._cluster = cluster
        self._member = member
        self._pool = pool
        self._name = secrets.token_hex(8)
        self._offset = 0
        self._request: Future[None] | None = None

    def send(self, batch: bytes) -> None:
        self.wait()
        self._request = self._pool.submit(self._cluster.send, self._member, self._name, self._offset, batch)
        self._offset += len(batch)

    def commit(self, note: TaskNote) -> None:
        self.wait()
        self._request = self._pool.submit(self._cluster.commit, self._member, self._name, self._offset, note)

    def wait(self) -> None:
        """Waits for the last request, and raises its CallError."""
        if self._request is not None:
            self._request.result()


class TaskRunner:
    def __init__(self, donor: BackupDonor, unsettled: Unsettled, cluster: NewCluster) -> None:
        self._donor = donor
        self._cluster = cluster
        self._reader = AttemptReader(donor.backup, donor.files, unsettled, cluster.owners)
        self._waiting: deque[tuple[int, Task]] = deque()
        self._done: list[Task] = []
        self._stopped = Event()

    def run(self, tasks: Sequence[Task]) -> None:
        """Sends each task to those of its owners that lack it, and shows the progress. Raises what a task raises."""
        notes = self._cluster.notes()
        left = [task for task in tasks if self._cluster.lacking(task, notes)]
        total_bytes = _size_of(tasks)
        earlier_bytes = total_bytes - _size_of(left)
        if earlier_bytes:
            click.echo(f"going on: {100 * earlier_bytes // total_bytes}% was restored before", err=True)
        self._donor.expect(left)
        self._waiting.extend(enumerate(left))
        count = max(1, min(usable_cores(), len(left) // TASKS_OF_A_PROCESS))
        began_s = time.monotonic()
        with ThreadPoolExecutor(count) as pool, status_line() as show:
            try:
                running = {pool.submit(self._work, notes, in_own_process=count > 1) for _ in range(count)}
                while running:
                    ended, running = wait(running, POLL_S, FIRST_EXCEPTION)
                    for each in ended:
                        each.result()
                    show(progress_text(total_bytes, earlier_bytes, _size_of(self._done), time.monotonic() - began_s))
            finally:
                self._stopped.set()
                self._donor.stop()

    def _work(self, notes: TaskNotes, *, in_own_process: bool) -> None:
        """Restores one task after another, until none waits or another worker has failed."""
        reading = in_a_process(self._reader) if in_own_process else nullcontext(self._reader)
        with reading as read, ThreadPoolExecutor(THREADS) as pool:
            while not self._stopped.is_set() and (waiting := self._next_task()):
                number, task = waiting
                self._restore(number, task, self._cluster.lacking(task, notes), read, pool)

    def _next_task(self) -> tuple[int, Task] | None:
        with suppress(IndexError):
            return self._waiting.popleft()
        return None

    def _restore(self, number: int, task: Task, members: set[NodeId], read: Read, pool: ThreadPoolExecutor) -> None:
        streams = {member: _Stream(self._cluster, member, pool) for member in members}
        sums = None
        with closing(self._donor.batches(number, task, read)) as items:
            for item in items:
                if self._stopped.is_set():
                    return
                match item:
                    case Batch(owners, data):
                        for member in members.intersection(owners):
                            streams[member].send(data)
                    case DamageFound(texts):
                        click.echo(
                            f"{'. '.join(texts.values())}. Looking for equal copies in the other snapshots", err=True
                        )
                    case TaskRead():
                        sums = item
        assert sums is not None
        for member, stream in streams.items():
            stream.commit(TaskNote(task.name, sums.records, sums.roots.get(member, 0)))
        for stream in streams.values():
            stream.wait()
        self._done.append(task)


def progress_text(total_bytes: int, earlier_bytes: int, done_bytes: int, took_s: float) -> str:
    """Returns the line that shows the progress. Earlier runs have restored `earlier_bytes`, and this one `done_bytes`."""
    text = f"restoring: {min(99, 100 * (earlier_bytes + done_bytes) // max(1, total_bytes))}%"
    if not done_bytes:
        return text
    left_s = took_s * (total_bytes - earlier_bytes - done_bytes) / done_bytes
    return f"{text}, about {age_text(round(left_s))} left"


def _size_of(tasks: Sequence[Task]) -> int:
    return sum(each.size_bytes for each in tasks)
