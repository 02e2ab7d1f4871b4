"""The one way by which protocols store a record (S2): into the memtable at once, and into the log at the end of the turn, before
anything is sent."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import groupby

from ringwise.core import turn_end
from ringwise.core.data.collections.collection_sync import changes_since, ready_to_send
from ringwise.core.data.collections.head import collection_in, encode_head, is_inline
from ringwise.core.data.collections.indexed_collection import in_latest_snapshot
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.keys import BUCKET_BYTES, may_have_pages, storage_key
from ringwise.core.data.record import CHECKSUM_BYTES, size_of
from ringwise.core.local.interface import LogFailed, Store
from ringwise.core.peers.chunks import Chunk, Row, encode_chunk, encode_rows
from ringwise.core.turn_end import TurnEnd

CHUNK_ROWS_MAX = 256
ROW_BYTES_MAX = 16 * 1024  # A larger record begins a new chunk.


class Journal:
    """Stores and logs *rows*. A row has a slot, a row key, the checksum of the previous record (its *base*), and the new one."""

    def __init__(self, store: Store, turn: TurnEnd) -> None:
        self._store = store
        self.turn = turn
        turn.on(turn_end.LOG, self.commit)
        self.entries: list[bytes | list[Row]] = []  # chunks, encoded or not
        self.first: list[Row] = []  # one chunk, which the log has as a whole or not at all
        # A batch of writes is encoded once, for the log and for its frames. So it stages its rows, and logs them when it closes.
        self.stage_value = store.put  # `note_stored` follows for the whole batch
        # Row keys that blocked commands wait for (core/updates/waiters.py).
        self.watched: Collection[bytes] = ()
        self.changed: dict[bytes, None] = {}  # those of them that were stored
        self.on_commit: Callable[[list[bytes]], None] | None = None  # gets all chunks, while keys are tracked (R18)

    def log_staged(self, chunk: bytes) -> None:
        """Queues an encoded chunk for this turn's append. The caller has already passed its records to `stage`."""
        self.entries.append(chunk)
        self.turn.asked |= turn_end.LOG

    def stage(self, slot: int, row_key: bytes, base: bytes | None, record: bytes) -> None:
        """Puts a record into the memtable without logging it. The caller logs it in the same turn, by `log_staged`."""
        self._store.put(slot, row_key, base, record)
        if row_key in self.watched:
            self.changed[row_key] = None
            self.turn.asked |= turn_end.WAITERS

    def note_stored(self, row_keys: Iterable[bytes]) -> None:
        """Notes which of these stored keys are `watched`, so that the clients that wait for them are woken at the end of the
        turn.

        Even a plain value matters, because it may replace a stream.
        """
        self.changed.update(dict.fromkeys(filter(self.watched.__contains__, row_keys)))
        self.turn.asked |= turn_end.WAITERS

    def store(
        self, slot: int, row_key: bytes, base: bytes | None, record: bytes, *, first: bool = False, chunk: bytes = b""
    ) -> None:
        """Puts a record into the memtable, and queues it for this turn's append. Raises PageUnreadable before any change.

        `base` is None if the previous record cannot be read. `chunk` may give the row in encoded form. `first` logs the row
        before all others of this turn, so that a crash amid the append cannot leave a record for another node without its
        hint.
        """
        logged = record if chunk or type(record) is bytes else self._as_logged(slot, row_key, base or b"", record)
        self.stage(slot, row_key, base, record)
        self.turn.asked |= turn_end.LOG
        entries = self.entries
        row = (slot, row_key, base or b"", logged)
        last = entries[-1] if entries and not chunk and size_of(record) <= ROW_BYTES_MAX else None
        if first:
            self.first.append(row)
        elif isinstance(last, list) and len(last) < CHUNK_ROWS_MAX and last[0][1].startswith(row_key[:BUCKET_BYTES]):
            last.append(row)
        else:
            entries.append(chunk or [row])

    def _as_logged(self, slot: int, row_key: bytes, base: bytes, record: bytes) -> bytes:
        """Returns the bytes to log for a large record: its differences from `base` if they are known, and otherwise all of it.
        For a collection in pages, that leaves out the pages that are on the disk already (S10).
        """
        state = collection_in(record)
        may_page = state is not None and self._store.writes_pages and may_have_pages(row_key)
        if state is None or not may_page or is_inline(state) or changes_since(base, record):
            return ready_to_send(base, record)
        state = in_latest_snapshot(state)
        generation = state.rows.snapshot.generation_of(storage_key(slot, row_key))
        if generation is None and type(state.rows.snapshot) is not Snapshot:  # the pages are those of another key
            return ready_to_send(base, record)
        return encode_head(record, state.trees, generation)

    def store_chunk(self, chunk: Chunk, encoded: bytes, only_absent: bool = False) -> list[int]:
        """Stores and logs each row whose key has no record here, or, unless `only_absent`, has the row's base as its record.
        Returns the ordinals of the other rows. `encoded` has the bytes from which `chunk` was decoded.
        """
        # hot path
        if only_absent:
            others = self._store.put_absent(chunk.slots, chunk.row_keys, chunk.records)
        else:
            others = self._store.replace_many(chunk.slots, chunk.row_keys, chunk.bases, chunk.records)
        if self.watched:
            self.note_stored(chunk.row_keys)
        if not others:
            self.entries.append(encoded)
            self.turn.asked |= turn_end.LOG
        elif len(left := set(others)) < len(chunk.slots):
            rows = zip(chunk.slots, chunk.row_keys, chunk.bases, chunk.records, strict=True)
            self.entries.append([row for ordinal, row in enumerate(rows) if ordinal not in left])
            self.turn.asked |= turn_end.LOG
        return others

    def remove(self, rows: Sequence[tuple[int, bytes, bytes]]) -> None:
        """Removes records, and logs that. Each item of `rows` has a slot, a row key and the record to remove."""
        # hot path
        for _, of_bucket in groupby(rows, lambda row: row[1][:BUCKET_BYTES]):
            slots, row_keys, present = zip(*of_bucket, strict=True)
            self._store.remove_many(slots, row_keys, present)
            bases = [record[:CHECKSUM_BYTES] for record in present]
            self.entries.append(encode_chunk(slots, row_keys, bases, [b""] * len(row_keys)))
            self.turn.asked |= turn_end.LOG

    def commit(self) -> None:
        """Appends all that this turn has stored to the log, in one call. If that fails, it only leaves `store.failed` set."""
        chunks = [each if isinstance(each, bytes) else encode_rows(each) for each in self.entries]
        if self.first:
            chunks.insert(0, encode_rows(self.first))
            self.first.clear()
        self.entries.clear()
        if self.on_commit is not None:
            self.on_commit(chunks)
        try:
            self._store.append(chunks)
        except LogFailed:
            return
