"""An owner's part in a restore (S8). The backup is a donor, whose rows `ringwise restore` sends in the batches of a join (T4).

    pieces of a batch ─▶ a worker checks each record ─▶ the store ingests the batch (storage/bulk/)
    the end of a task ─▶ a flush ─▶ the heads of large collections ─▶ a flush ─▶ the task's note is on the disk

A command divides the backup into *tasks* (storage/backups/tasks.py). Several commands may run, and each works on several tasks at
once. The batches of one task for one owner form a *stream*, in which no byte may be missing.

Only a cluster that is being restored takes such rows. Nothing else writes to it, and every run sends the same records. So a
record replaces the present one, and nothing is merged.

Invariant: if this node has the note of a task, its engine has all rows of that task.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from msgspec import msgpack
from xxhash import xxh3_64_digest

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.collections.head import Generation, decode_head, is_head
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.collections.sent_pages import check_pages
from ringwise.core.data.keys import BUCKET_BYTES, may_have_pages, row_keys_in
from ringwise.core.data.merging.validation import check_head, check_record
from ringwise.core.data.plain_records import are_simple
from ringwise.core.data.record import CHECKSUM, CHECKSUM_BYTES, is_intact, with_checksum
from ringwise.core.data.row_batch import RowBatch
from ringwise.core.errors import Failure, Overloaded, RecordDamaged, Refused
from ringwise.core.fibers import Cancelled
from ringwise.core.hybrid_clock import STAMPS_END
from ringwise.core.jobs.job import Job
from ringwise.core.local.interface import Ingestion, LogFailed
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.chunks import encode_rows
from ringwise.core.transfer.task_notes import TaskNote, TaskNotes
from ringwise.wire.frame import MEMBER_FRAME_BYTES_MAX

BATCH_BYTES_MAX = MEMBER_FRAME_BYTES_MAX  # The largest record fits into such a batch.
STREAMS_MAX = 1_024  # Each core of each machine that restores has one stream.
IDLE_STREAM_MS = 600_000.0  # The command of a stream that is silent for so long has died.
REPLACED_AT_ONCE = 256  # So many records take the event loop one or two milliseconds.
COLLECTIONS_AT_ONCE = 16  # The same holds for so many large collections.

_PREFIX = slice(2, 2 + BUCKET_BYTES)  # of a storage key
_decode_batch = msgpack.Decoder(RowBatch).decode


class CheckedBatch(NamedTuple):
    """A batch whose records a node could have written."""

    rows: RowBatch
    slots: set[int]
    prefixes: set[bytes]
    stamp: int  # No record has a greater one.
    states: dict[bytes, bytes]  # By row key, it has those records that the memtable keeps in another form.


@dataclass
class _Stream:
    """What this node has received of one task."""

    ingestion: Ingestion
    offset: int = 0  # So many bytes have come.
    pieces: bytearray = field(default_factory=bytearray)  # These begin the next batch.
    used_ms: float = 0.0


class RestoreReceiver:
    """Stores the rows that `ringwise restore` sends. The methods that get a `Job` wait on it, and may raise a Failure."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._conditions = shared.conditions
        self._journal = shared.journal
        self._loader = shared.loader
        self.notes = TaskNotes(self._store.compute)
        self._streams: dict[bytes, _Stream] = {}
        self.update_condition()

    @property
    def backup(self) -> str:
        """Returns the name of the backup that is being restored, or ""."""
        return self._topology.document.restoring if self._topology.document is not None else ""

    def update_condition(self) -> None:
        """Shows in the node's status whether a restore is under way. If none is, it drops the streams and the notes."""
        if self.backup:
            self._conditions.set(
                "restoring",
                f"the restore of backup {self.backup} is not finished, so reads and writes are refused",
                "wait for 'ringwise restore'; if it was interrupted, run it again",
                severe=True,
            )
        else:
            self._streams.clear()
            self.notes.discard()
            self._conditions.clear("restoring")

    # -- the requests of the command

    def take_piece(
        self, backup: str, stream: bytes, offset: int, size: int, piece: bytes, done: Callable[[Failure | None], None]
    ) -> None:
        """Appends `piece` to a stream at the byte `offset`. Once the batch has all its `size` bytes, it stores the batch.

        After `Overloaded`, the command may send the piece again. Any other failure ends the stream.
        """
        self.run(partial(self._take_piece, backup, stream, offset, size, piece), done)

    def end_task(
        self, backup: str, stream: bytes, offset: int, note: TaskNote, done: Callable[[Failure | None], None]
    ) -> None:
        """Flushes all rows of a stream, which must have had `offset` bytes, and then saves the task's note."""
        self.run(partial(self._end_task, backup, stream, offset, note), done)

    def forget_tasks(self, backup: str, done: Callable[[Failure | None], None]) -> None:
        """Deletes all notes, so that the next `ringwise restore` sends this node everything again."""

        def forget(job: Job) -> None:
            self.check_backup(backup)
            self.wait_for_disk(job, self.notes.clear)

        self.run(forget, done)

    def _take_piece(self, backup: str, name: bytes, offset: int, size: int, piece: bytes, job: Job) -> None:
        self.check_room(backup)
        stream = self._take_stream(name, offset)
        if not len(stream.pieces) + len(piece) <= size <= BATCH_BYTES_MAX:
            raise Refused(f"this piece exceeds its batch, or the batch has more than {BATCH_BYTES_MAX} bytes")
        stream.pieces += piece
        stream.offset += len(piece)
        if len(stream.pieces) == size:
            batch = self.checked_by_worker(job, partial(check_encoded_batch, stream.pieces))
            stream.pieces = bytearray()
            self.store_batch(job, backup, stream.ingestion, batch)
        stream.used_ms = self._now.now_ms
        self._streams[name] = stream

    def _end_task(self, backup: str, name: bytes, offset: int, note: TaskNote, job: Job) -> None:
        self.check_backup(backup)
        stream = self._take_stream(name, offset)
        if stream.pieces:
            raise Refused("the last batch of this task is cut short")
        flush = partial(self._store.checkpoint, bool)
        while stream.ingestion.has_collections:
            self.wait_for_disk(job, flush)
            self._store_collections(job, backup, stream.ingestion)
        self.wait_for_disk(job, flush)
        self.check_backup(backup)
        self.wait_for_disk(job, partial(self.notes.add, note))

    def _take_stream(self, name: bytes, offset: int) -> _Stream:
        """Removes a stream from the open ones and returns it, so that no other request uses it meanwhile.

        An `offset` of 0 begins a new stream. Raises Refused for a wrong offset, and Overloaded if there are too many streams.
        """
        stream = self._streams.pop(name, None)
        if not offset:
            oldest_ms = self._now.now_ms - IDLE_STREAM_MS
            self._streams = {other: each for other, each in self._streams.items() if each.used_ms > oldest_ms}
            if len(self._streams) >= STREAMS_MAX:
                raise Overloaded("restore", STREAMS_MAX)
            return _Stream(self._store.begin_ingestion())
        if stream is None or stream.offset != offset:
            raise Refused("this node lacks earlier batches; has it restarted?")
        return stream

    # -- storing

    def store_batch(self, job: Job, backup: str, ingestion: Ingestion, batch: CheckedBatch) -> None:
        """Ingests a checked batch. Rows that the store does not take in bulk replace their keys' records one by one."""
        ingested = None
        try:
            while ingested is None:
                self.admit(backup, batch.slots, batch.prefixes, batch.stamp)
                prepared = self.checked_by_worker(job, ingestion.prepare(batch.rows, STAMPS_END))
                self.check_backup(backup)
                ingested = ingestion.commit(prepared, in_haste=True)
        except LogFailed as error:
            raise Refused(self._store.failure) from error
        others = iter(ingested.others.items())
        while rows := list(islice(others, REPLACED_AT_ONCE)):
            for row_key, record in rows:
                if (state := batch.states.get(row_key)) is not None:
                    self.replace(backup, row_key, state, logged=record)
                elif is_head(record):
                    raise Refused("the batch is malformed: a collection has come without its pages")
                else:
                    self.replace(backup, row_key, record)
            self._let_others_work(job)
        self._store_collections(job, backup, ingestion)

    def _store_collections(self, job: Job, backup: str, ingestion: Ingestion) -> None:
        """Stores the large collections whose pages are on the disk by now."""
        while staged := ingestion.take_collections(COLLECTIONS_AT_ONCE):
            for row_key, state in staged.items():
                self.replace(backup, row_key, state)
            self._let_others_work(job)

    def replace(self, backup: str, row_key: bytes, state: bytes, logged: bytes = b"") -> None:
        """Stores `state` in place of the key's record, which it may have to load. The log gets `logged` instead, if that is
        given.
        """
        slot = slot_of_row(row_key)
        while (present := self._store.find(slot, row_key)) is None:
            self._loader.wait_for(slot, row_key)
        self.check_backup(backup)
        if present[CHECKSUM] != state[CHECKSUM]:
            chunk = encode_rows([(slot, row_key, b"", logged)]) if logged else b""
            self._journal.store(slot, row_key, present[CHECKSUM], state, chunk=chunk)

    # -- conditions, each of which raises a Failure

    def check_backup(self, backup: str) -> None:
        """Raises Refused unless this backup is being restored, and the store can write."""
        if not backup or backup != self.backup:
            raise Refused("this node takes records only while 'ringwise restore' fills its new cluster")
        if self._store.failed:
            raise Refused(self._store.failure)

    def check_room(self, backup: str) -> None:
        """Raises Overloaded if a flush has to come before the next batch, and Refused as `check_backup` does."""
        self.check_backup(backup)
        if self._store.overloaded or self._store.ingested_share >= 1:
            raise Overloaded("restore", 1)

    def admit(self, backup: str, slots: Iterable[int], prefixes: Iterable[bytes], stamp: int) -> None:
        """Raises Refused unless this node may store a batch with these slots, buckets and greatest `stamp`.

        Otherwise it advances the hybrid clock to that stamp.
        """
        self.check_backup(backup)
        topology = self._topology
        is_owner = all(slot < topology.slots and topology.stores(self._peers.me, slot) for slot in slots)
        if not (is_owner and all(prefix in self._live for prefix in prefixes)):
            raise Refused("a key is of another bucket than those of the backup, or of another owner")
        if stamp >= STAMPS_END:
            raise Refused("the backup has a timestamp that no clock can have made")
        self._clock.follow(stamp, self._now.wall_ms)

    # -- waiting

    def run(self, work: Callable[[Job], None], done: Callable[[Failure | None], None]) -> None:
        """Runs the work of a request as a job. Then it calls `done` with the Failure that the work has raised, or None."""

        def work_and_answer(job: Job) -> None:
            try:
                work(job)
            except Failure as failure:
                done(failure)
            else:
                done(None)

        self._shared.jobs.start(work_and_answer)

    def checked_by_worker[T](self, job: Job, check: Callable[[], T]) -> T:
        """Returns the result of `check`, which a worker runs on bytes from a client. Raises Refused after any error."""
        result: T = self._wait(job, partial(self._store.compute, check), "the batch is malformed")
        return result

    def wait_for_disk(self, job: Job, request: Callable[[Callable[..., None]], object]) -> Any:
        """Starts a write to the disk, and returns what its callback gets. Raises Refused after any error."""
        return self._wait(job, request, "this node cannot write to its disk")

    def _wait(self, job: Job, request: Callable[[Callable[..., None]], object], failure: str) -> Any:
        try:
            return job.wait(request)
        except Cancelled:
            raise
        except Exception as error:  # A client has made the bytes, so their decoders may raise anything.
            raise Refused(f"{failure}: {error}") from error

    def _let_others_work(self, job: Job) -> None:
        """Suspends the job until a later turn of the event loop."""
        job.wait(partial(self._store.compute, bool))


def encode_batch(batch: RowBatch) -> bytes:
    """Returns the bytes in which `ringwise restore` sends a batch. They begin with a checksum, because pages have none."""
    return with_checksum(msgpack.encode(batch))


def check_encoded_batch(data: bytes | bytearray) -> CheckedBatch:
    """Decodes the result of `encode_batch`, and checks it. Raises RecordDamaged and msgspec.DecodeError."""
    body = memoryview(data)[CHECKSUM_BYTES:]
    if xxh3_64_digest(body) != data[CHECKSUM]:
        raise RecordDamaged("its checksum does not match")
    return check_batch(_decode_batch(body))


def check_batch(batch: RowBatch) -> CheckedBatch:
    """Checks the slot of each key, each record, and the structure of each page, but not the members in the pages. Raises
    RecordDamaged or msgspec.DecodeError. Batches from other nodes are trusted without these checks.
    """
    keys = batch.keys + [each.key for each in batch.pages]
    row_keys = row_keys_in(keys)
    slots = list(map(slot_of_row, row_keys))
    if slots != [key[0] << 8 | key[1] for key in keys]:
        raise RecordDamaged("a key is in a wrong slot")
    for pages in batch.pages:
        check_pages(pages)
    states: dict[bytes, bytes] = {}
    if are_simple(batch.records):
        stamps = list(map(check_record, batch.records))
    else:
        stamps = [_check_row(row_key, record, states) for row_key, record in zip(row_keys, batch.records, strict=False)]
    return CheckedBatch(batch, set(slots), {key[_PREFIX] for key in keys}, max(stamps, default=0), states)


def _check_row(row_key: bytes, record: bytes, states: dict[bytes, bytes]) -> int:
    """Checks a record or a head from a backup, and returns its greatest stamp. Raises RecordDamaged.

    If the memtable needs the record in decoded form, that form is added to `states` under the row key.
    """
    if not is_head(record):
        stamp = check_record(record)
        if (state := indexed_if_large(record)) is not record:
            states[row_key] = state
        return stamp
    if not (is_intact(record) and may_have_pages(row_key)):
        raise RecordDamaged("the head of a collection is damaged, or is in a bucket without pages")
    generations: list[Generation] = []

    def without_pages(generation: Generation, _roots: object) -> Snapshot:
        generations.append(generation)
        return Snapshot()

    state = decode_head(record, without_pages)
    if not generations:
        states[row_key] = state
    return check_head(state)
