"""Restores into nodes of 0.8.0 or earlier, which know only `RW.RESTORE LOAD` (S8, T6). This file can go with format 16.

Such a node takes one batch at a time, and keeps no notes. So one worker does all tasks, and a second run begins anew.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import chain

import msgspec

from ringwise.admin.node_client import NodeClient
from ringwise.cli.jobs import TIMEOUT_S, patiently
from ringwise.cli.restore_tasks import PIECE_BYTES, NewCluster, TaskNotes
from ringwise.core.cluster.document import NodeId
from ringwise.core.data.keys import is_memory_row, key_of, split_storage_key
from ringwise.core.data.record import CHECKSUM, encoded, size_of
from ringwise.core.data.row_batch import Run
from ringwise.core.repair.merkle_tree import term
from ringwise.core.transfer.older_restores import BATCH_ROWS_MAX, chunks_of, needs_chunks
from ringwise.core.transfer.restore import BATCH_BYTES_MAX
from ringwise.core.transfer.task_notes import TaskNote
from ringwise.storage.backups.tasks import Batch, Owners, TaskRead, with_indexes


class OlderCluster(NewCluster):
    """Stands for members of 0.8.0 or earlier, which know only `RW.RESTORE LOAD`.

    They keep no notes of their finished tasks, so this object keeps the notes in memory, and a second run begins anew.
    """

    def __init__(self, name: str, clients: Mapping[NodeId, NodeClient], owners: Owners, takes_chunks: bool) -> None:
        """Begins without notes. Unless `takes_chunks` is set, the members need each large collection as one record."""
        super().__init__(name, clients, owners)
        self._takes_chunks = takes_chunks
        self._notes: dict[NodeId, dict[bytes, TaskNote]] = {member: {} for member in clients}

    def workers_for(self, tasks: int) -> int:
        return 1

    def batch_maker(self) -> Callable[[Iterator[Run]], Iterator[Batch | TaskRead]]:
        return partial(older_batches, owners=self.owners, takes_chunks=self._takes_chunks)

    def notes(self) -> TaskNotes:
        return self._notes

    def send(self, member: NodeId, stream: str, position: int, batch: bytes) -> None:
        def send_pieces() -> None:
            for at in range(0, len(batch), PIECE_BYTES):
                words = self.name, str(at), str(len(batch)), batch[at : at + PIECE_BYTES]
                self.clients[member].call("RW.RESTORE", "LOAD", *words, timeout_s=TIMEOUT_S)

        patiently(send_pieces)

    def commit(self, member: NodeId, stream: str, position: int, note: TaskNote) -> None:
        self._notes[member][note.task] = note

    def forget(self, member: NodeId) -> None:
        self._notes[member].clear()


def older_batches(runs: Iterator[Run], owners: Owners, takes_chunks: bool) -> Iterator[Batch | TaskRead]:
    """Yields the batches of `RW.RESTORE LOAD` for the rows of a task, and then a `TaskRead` with the number of records and
    the Merkle root of each owner's rows.

    With `takes_chunks`, large collections are sent in parts. Raises OverflowError for a record that is too large for the
    members.
    """
    waiting: defaultdict[NodeId, list[tuple[bytes, bytes]]] = defaultdict(list)
    waiting_bytes: defaultdict[NodeId, int] = defaultdict(int)
    roots: defaultdict[NodeId, int] = defaultdict(int)
    records = 0
    for key, record in chain.from_iterable(map(with_indexes, runs)):
        slot, row_key = split_storage_key(key)
        records += 1
        for owner in () if is_memory_row(row_key) else owners[slot]:
            roots[owner] ^= term(row_key, record[CHECKSUM])
        if takes_chunks and needs_chunks(row_key, record):
            yield from (Batch(owners[slot], chunk) for chunk in chunks_of(row_key, record))
            continue
        if size_of(record) > BATCH_BYTES_MAX:
            raise OverflowError(
                f"key {key_of(row_key)!r} is too large for these nodes: start a new cluster of this version"
            )
        whole = encoded(record)
        for owner in owners[slot]:
            is_full = len(waiting[owner]) >= BATCH_ROWS_MAX or waiting_bytes[owner] + len(whole) > PIECE_BYTES
            if is_full and waiting[owner]:
                yield Batch([owner], msgspec.msgpack.encode(waiting.pop(owner)))
                waiting_bytes[owner] = 0
            waiting[owner].append((row_key, whole))
            waiting_bytes[owner] += len(row_key) + len(whole)
    yield from (Batch([owner], msgspec.msgpack.encode(rows)) for owner, rows in waiting.items())
    yield TaskRead(records, dict(roots))
