"""An owner's part in a restore (S8): it checks and stores the records that `ringwise restore` sends.

    pieces of a batch ─▶ a worker checks each record ─▶ memtable; as in a join, most records pass the log by (T4)
    chunks of a large collection (restored_chunks.py) ─▶ a worker checks each row ─▶ staged pages ─▶ its head, likewise

Only a cluster that is being restored takes such records. Nothing else writes to it, and a second run sends the same records
again. So a record replaces the present one, and nothing is merged. The verification at the end flushes the memtable.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Annotated, NamedTuple

import msgspec
from msgspec import structs

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.collections import head
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.keys import BUCKET_BYTES, KEY_AT, may_have_pages
from ringwise.core.data.merging.validation import check_record
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, PLAIN, is_ordinary_state, size_of
from ringwise.core.errors import Failure, Overloaded, RecordDamaged, Refused
from ringwise.core.hybrid_clock import STAMPS_END
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.peers.chunks import Chunk, encode_rows
from ringwise.core.transfer.restored_chunks import Assembly, RestoredChunk, chunks_of
from ringwise.core.transfer.tree_transfer import LOGGED_BYTES_MAX
from ringwise.wire.frame import MEMBER_FRAME_BYTES_MAX

BATCH_ROWS_MAX = 1_000  # a millisecond or two of the event loop
BATCH_BYTES_MAX = MEMBER_FRAME_BYTES_MAX  # so that the largest record fits
STAGED_BYTES_MAX = 64 * 1024 * 1024  # at once: the command waits for their flush

_decoder = msgspec.msgpack.Decoder(
    Annotated[list[tuple[bytes, bytes]], msgspec.Meta(max_length=BATCH_ROWS_MAX)] | RestoredChunk
)


class _Batch(NamedTuple):
    unlogged: list[Chunk]  # of one incarnation each (T5), without bases
    logged: list[
        tuple[int, bytes, bytes, bytes]
    ]  # slot, row key, the record in the form for the memtable, and its chunk
    slots: set[int]
    prefixes: set[bytes]
    stamp: int  # the greatest one


class _Assembled(NamedTuple):
    assembly: Assembly
    is_complete: bool


def in_parts(row_key: bytes, record: bytes) -> Iterator[bytes] | None:
    """The batches for a collection that owners store in pages; None for any other record. Earlier releases stored it whole."""
    if size_of(record) <= head.INLINE_BYTES_MAX or not may_have_pages(row_key):
        return None
    state = head.collection_in(record := indexed_if_large(record))
    return chunks_of(row_key, record) if state is not None and state.rows.size else None


class RestoreReceiver(NodeProtocol):
    """Takes one batch at a time. A batch is a list of (row key, record) in msgpack, or a `RestoredChunk`."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self._pieces = bytearray()
        self._checking = False
        self._assembly: Assembly | None = None
        self.update_condition()

    @property
    def backup(self) -> str:
        """The backup that is being restored, or ""."""
        return self._topology.document.restoring if self._topology.document is not None else ""

    def update_condition(self) -> None:
        """Tells operators whether the present document is that of a restore."""
        if self.backup:
            self._conditions.set(
                "restoring",
                f"the restore of backup {self.backup} is not finished, so reads and writes are refused",
                "wait for 'ringwise restore'; if it was interrupted, run it again",
                severe=True,
            )
        else:
            self._assembly = None
            self._conditions.clear("restoring")

    def load(self, backup: str, offset: int, size: int, piece: bytes, done: Callable[[Failure | None], None]) -> None:
        """Takes the bytes from `offset` on of a batch of `size` bytes. After the last piece, stores all rows or none."""
        if not offset:
            self._pieces.clear()
        if refusal := self._refusal(backup):
            done(refusal)
        elif size > BATCH_BYTES_MAX:
            done(Refused(f"a batch has at most {BATCH_BYTES_MAX} bytes"))
        elif offset != len(self._pieces) or offset + len(piece) > size:
            done(Refused("this piece does not continue the batch; run only one 'ringwise restore' at a time"))
        else:
            self._pieces += piece
            if len(self._pieces) < size:
                done(None)
                return
            data = self._pieces
            self._pieces = bytearray()
            self._checking = True
            self._store.compute(partial(_checked, data, self._assembly), partial(self._store_batch, backup, done))

    def _refusal(self, backup: str) -> Failure | None:
        if not backup or backup != self.backup:
            return Refused("this node takes records only while 'ringwise restore' fills its new cluster")
        if self._store.failed:
            return Refused(self._store.failure)
        if self._store.overloaded or self._checking:
            return Overloaded("restore", 1)
        return None

    def _store_batch(
        self, backup: str, done: Callable[[Failure | None], None], batch: _Batch | _Assembled | BaseException
    ) -> None:
        self._checking = False
        if isinstance(batch, BaseException):
            done(Refused(f"the batch is malformed: {batch}"))
            return
        if isinstance(batch, _Assembled):
            self._take_chunk(backup, done, *batch)
            return
        refusal = self._refusal(backup) or self._misfit(batch.slots, batch.prefixes, batch.stamp)
        if refusal is None:
            self._clock.follow(batch.stamp, self._now.wall_ms)
            for rows in batch.unlogged:
                for at in self._store.take(rows.slots, rows.row_keys, rows.records, True):
                    self._replace(rows.slots[at], rows.row_keys[at], rows.records[at])
            for row in batch.logged:
                self._replace(*row)
        done(refusal)

    def _replace(self, slot: int, row_key: bytes, record: bytes, chunk: bytes = b"") -> None:
        present = self._store.find(slot, row_key)
        self._journal.store(slot, row_key, None if present is None else present[:CHECKSUM_BYTES], record, chunk=chunk)

    def _take_chunk(
        self, backup: str, done: Callable[[Failure | None], None], assembly: Assembly, is_complete: bool
    ) -> None:
        slot = slot_of_row(row_key := assembly.head.row_key)

        def keep(trees: Sequence[Tree] | BaseException) -> None:
            self._checking = False
            if isinstance(trees, BaseException):
                done(Refused(f"the pages of a collection cannot be written: {trees}"))
                return
            if (refusal := self._refusal(backup)) is None:
                self._assembly = structs.replace(assembly, trees=trees)
                if is_complete:
                    record = self._assembly.record()
                    self._assembly = None
                    self._clock.follow(assembly.stamp, self._now.wall_ms)
                    self._replace(slot, row_key, record)
            done(refusal)

        bytes_max = min(self._config.memtable_bytes, LOGGED_BYTES_MAX if is_complete else STAGED_BYTES_MAX)
        if refusal := self._refusal(backup) or self._misfit([slot], [row_key[:BUCKET_BYTES]], assembly.stamp):
            done(refusal)
        elif not (self._store.writes_pages and may_have_pages(row_key)):
            done(Refused("this bucket stores no pages, so its collections have to come whole"))
        elif assembly.memory_bytes > bytes_max:
            self._checking = True
            self._store.stage(slot, row_key, assembly.trees, keep)
        else:
            keep(assembly.trees)

    def _misfit(self, slots: Iterable[int], prefixes: Iterable[bytes], stamp: int) -> Failure | None:
        is_owner = all(self._topology.stores(self._peers.me, slot) for slot in slots)
        if not (is_owner and all(prefix in self._live for prefix in prefixes)):
            return Refused("a key is of another bucket than those of the backup, or of another owner")
        if stamp >= STAMPS_END:
            return Refused("the backup has a timestamp that no clock can have made")
        return None


def _checked(data: bytearray, assembly: Assembly | None = None) -> _Batch | _Assembled:
    """Raises RecordDamaged, PageUnreadable and msgspec.DecodeError."""
    batch = _decoder.decode(data)
    if isinstance(batch, RestoredChunk):
        return _assembled(batch, assembly)
    by_bucket: defaultdict[bytes, Chunk] = defaultdict(lambda: Chunk([], [], [], []))
    logged = []
    slots = set()
    stamp = max([check_record(record) for _, record in batch], default=0)
    for row_key, record in batch:
        _check_row_key(row_key)
        slots.add(slot := slot_of_row(row_key))
        rows = by_bucket[row_key[:BUCKET_BYTES]]
        if record[FORM_AT] == PLAIN or ((kept := indexed_if_large(record)) is record and is_ordinary_state(record)):
            rows.slots.append(slot)
            rows.row_keys.append(row_key)
            rows.records.append(record)
        else:
            logged.append((slot, row_key, kept, encode_rows([(slot, row_key, b"", record)])))
    return _Batch([rows for rows in by_bucket.values() if rows.slots], logged, slots, set(by_bucket), stamp)


def _assembled(restored_chunk: RestoredChunk, assembly: Assembly | None) -> _Assembled:
    if restored_chunk.head is not None:
        _check_row_key(restored_chunk.head.row_key)
        assembly = Assembly.of(restored_chunk.head)
    if assembly is None:
        raise RecordDamaged("this node lacks the first parts of a collection; has it restarted?")
    assembly = assembly.with_chunk(restored_chunk)
    return _Assembled(assembly, restored_chunk.is_last and bool(assembly.record()))


def _check_row_key(row_key: bytes) -> None:
    if len(row_key) < KEY_AT or len(row_key) != KEY_AT + (row_key[BUCKET_BYTES] << 8 | row_key[BUCKET_BYTES + 1]):
        raise RecordDamaged("its row key has a wrong length")
