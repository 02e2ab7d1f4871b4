"""Keeps a node's *task notes*, each of which says that its disk has all rows of one task of a restore (S8, restore.py).

A second run leaves out these tasks, and the command that finds the notes of all tasks ends the restore. A cluster is restored
only once, and a task is named after its slots and buckets. So no note can be mistaken for that of another task.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Annotated

from msgspec import Meta, Struct, msgpack

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.record import CHECKSUM_BYTES, UNDECODABLE, with_checksum
from ringwise.core.errors import RecordDamaged

NOTES_MAX = 4 * ALL_SLOTS  # A restore has at most two tasks for each slot.

Saved = Callable[[BaseException | None], None]


class TaskNote(Struct, array_like=True, frozen=True):
    task: Annotated[bytes, Meta(max_length=16)]
    records: Annotated[int, Meta(ge=0)]  # The task has so many, for all owners together.
    root: Annotated[int, Meta(ge=0)]  # The task adds this to the Merkle root of this node.


decode_note = msgpack.Decoder(TaskNote).decode
_decode_list = msgpack.Decoder(list[TaskNote]).decode


def decode_notes(data: bytes) -> dict[bytes, TaskNote]:
    """Decodes what `TaskNotes.encode` has written, by task. Raises RecordDamaged."""
    if with_checksum(data[CHECKSUM_BYTES:]) != data:
        raise RecordDamaged("the notes of a restore fail their checksum")
    try:
        return {each.task: each for each in _decode_list(data[CHECKSUM_BYTES:])}
    except UNDECODABLE as error:
        raise RecordDamaged(f"the notes of a restore cannot be read: {error}") from error


class TaskNotes:
    """The notes of this node, in memory and in a file."""

    def __init__(self, compute: Callable[..., None]) -> None:
        """Takes `compute`, which runs a function in a worker, and then calls a callback with its exception, or with None."""
        self._compute = compute
        self._by_task: dict[bytes, TaskNote] = {}
        self._save: Callable[[bytes], None] = lambda _: None
        self._waiting: list[Saved] = []  # These callbacks wait for the next save.
        self._is_saving = False

    def start(self, saved: bytes | None, save: Callable[[bytes], None], warn: Callable[..., None]) -> None:
        """Loads the notes from `saved`, the content of the file. A damaged file counts as empty, and `warn` gets the
        `reason`. Later changes go to `save`, which replaces the content or raises OSError.
        """
        self._save = save
        try:
            self._by_task = decode_notes(saved) if saved else {}
        except RecordDamaged as error:  # The next run then sends this node everything again.
            warn(reason=error)

    def encode(self) -> bytes:
        return with_checksum(msgpack.encode(list(self._by_task.values())))

    def add(self, note: TaskNote, then: Saved) -> None:
        """Adds a note, and calls `then` with None once the file has it, or with the error if it cannot be saved."""
        if len(self._by_task) >= NOTES_MAX:
            then(OverflowError(f"a restore has at most {NOTES_MAX} tasks"))
            return
        self._by_task[note.task] = note
        self._save_soon(then)

    def clear(self, then: Saved) -> None:
        """Drops all notes, and calls `then` when the file has none."""
        self._by_task = {}
        self._save_soon(then)

    def discard(self) -> None:
        """Drops all notes after the restore. It ignores a failure to empty the file, because leftover notes are never used."""
        if self._by_task:
            self.clear(lambda _: None)

    def _save_soon(self, then: Saved) -> None:
        self._waiting.append(then)
        if not self._is_saving:
            self._begin_save()

    def _begin_save(self) -> None:
        waiting = self._waiting
        self._waiting = []
        self._is_saving = True
        self._compute(partial(self._save, self.encode()), partial(self._end_save, waiting))

    def _end_save(self, waiting: list[Saved], error: BaseException | None) -> None:
        self._is_saving = False
        if self._waiting:
            self._begin_save()
        for then in waiting:
            then(error)
