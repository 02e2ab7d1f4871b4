"""Fills the memtable from the commit log, when a node starts (S2).

The log has final states, and of collections only changes (V3), or heads (S10). Only for changes does a replay read the engine.
The chunks of a turn may have the states of a key in another order than they were made. So a record replaces the state from which
it was made (its base), and is merged with any other. A patch of a large string waits for its base.

The replay begins with the rows of an *unfinished flush*, which a crash has left half written in the engine (S6).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.data.collections.collection_excerpts import is_excerpt
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.head import decode_head, has_pages, is_head
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import is_memory_row, is_page, key_of, split_storage_key, storage_key
from ringwise.core.data.merging import logged
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.record import (
    CHECKSUM_BYTES,
    DOT_AT,
    FORM_AT,
    PLAIN,
    STAMP_AT,
    Indexed,
    is_intact,
    memory_size_of,
)
from ringwise.core.data.strings import patches
from ringwise.core.peers.chunks import decode_chunk
from ringwise.storage.engine import Engine
from ringwise.storage.errors import BlockDamaged, ReadFailed
from ringwise.storage.pages.reader import LOST, Fork


class Replay:
    def __init__(
        self,
        engine: Engine,
        tables: list[dict[bytes, bytes]],
        fork: Fork | None = None,
        is_dropped: Callable[[int, bytes], bool] | None = None,
    ) -> None:
        """Puts the rows of an unfinished flush into the memtable `tables`. `is_dropped` tells which rows are hidden."""
        self._is_dropped = is_dropped
        self._fork = fork or Fork()  # of the heads in the log
        self._engine = engine
        self._tables = tables
        self.stamp = engine.stamp  # the greatest timestamp so far
        self.records = 0
        self.size_bytes = 0  # of these records with their keys
        self.collection_bytes = 0  # memory of indexed collections
        self.paged: dict[bytes, int] = {}  # the slot of each paged collection, by row key
        # By row key: the (slot, patch) pairs whose base has not come yet.
        self._early: dict[bytes, list[tuple[int, bytes]]] = {}
        self.unfinished: dict[bytes, bytes] = {}  # by row key
        engine.pages.unfinished = dict(engine.unfinished())
        for key, stored in engine.pages.unfinished.items():
            if is_page(key):
                continue
            if stored == LOST:
                engine.pages.lost.add(key)
                continue
            record = engine.pages.opened(key, stored)
            slot, row_key = split_storage_key(key)
            self.unfinished[row_key] = record
            self._put(slot, row_key, record)
            self.records += 1
            self.size_bytes += len(row_key) + len(record)

    def apply(self, chunk: bytes) -> None:
        """Applies the records of the log's next chunk to the memtable. Raises ReadFailed if a needed read of the engine fails."""
        columns = decode_chunk(chunk)
        tables = self._tables
        stamp = b""
        for slot, row_key, base, record in zip(
            columns.slots, columns.row_keys, columns.bases, columns.records, strict=True
        ):
            # Nearly all are plain values that replace their base, and a start may have millions of them.
            if record and record[FORM_AT] == PLAIN and tables[slot].get(row_key, base)[:CHECKSUM_BYTES] == base:
                tables[slot][row_key] = record
                if record[STAMP_AT:DOT_AT] > stamp:
                    stamp = record[STAMP_AT:DOT_AT]
            elif not (is_excerpt(record) or is_stub(record)):  # these are for other owners; this node has the record
                try:
                    self._merge(slot, row_key, base, record)
                except PageUnreadable as fault:
                    self._lose(slot, row_key, fault)
                    self._merge(slot, row_key, base, record)
        for row_key in sorted(self._early.keys() & columns.row_keys) if self._early else ():
            self._patch_again(row_key)
        self.stamp = max(self.stamp, int.from_bytes(stamp, "big"))
        self.records += len(columns.slots)
        self.size_bytes += len(chunk)

    def summarized(self) -> dict[bytes, bytes]:
        """Returns, by row key, the records that the stored summaries describe, where these may differ from the engine's
        records.

        That concerns the keys of an unfinished flush, and the replayed keys of dropped slots, whose record here is b"".
        """
        is_dropped = self._is_dropped
        if is_dropped is None:
            return self.unfinished
        rows = ((slot, row_key) for slot, table in enumerate(self._tables) for row_key in table)
        return self.unfinished | {row_key: b"" for slot, row_key in rows if is_dropped(slot, row_key)}

    def _lose(self, slot: int, row_key: bytes, fault: PageUnreadable) -> None:
        """Makes a record with an unreadable page count as damaged. Raises ReadFailed instead if the fault may be temporary."""
        if not fault.is_lasting:
            raise _needed(row_key, fault) from fault
        self._tables[slot].pop(row_key, None)
        self._engine.pages.lost.add(storage_key(slot, row_key))

    def _merge(self, slot: int, row_key: bytes, base: bytes, record: bytes) -> None:
        present = self._tables[slot].get(row_key)
        if present is None and logged.needs_record(base, record):
            present = self._read_now(slot, row_key)
            if present is None:
                return
        present = present or b""
        if is_head(record):
            record = decode_head(record, partial(self._engine.pages.forked, storage_key(slot, row_key), self._fork))
        if patches.is_patch(record):
            self._patch(slot, row_key, present, record)
            return
        if is_memory_row(row_key) and _was_evicted(present, record, len(base) > CHECKSUM_BYTES):
            self._put(slot, row_key, b"")  # S7: the key was evicted, or written without the log
        elif (state := logged.replayed(present, base, record)) is not None:
            self._put(slot, row_key, state)

    def _patch(self, slot: int, row_key: bytes, present: bytes, patch: bytes) -> bool:
        """Applies a patch to the key's `present` record, or keeps it until its base comes. Returns whether it was applied.

        If the base never comes, the key was removed or evicted since, or a crash has cut off writes that nobody acknowledged.
        """
        state = patches.applied(present, patch)
        if state is not None:
            self._put(slot, row_key, state)
        elif not patches.is_in(present, patch):
            self._early.setdefault(row_key, []).append((slot, patch))
        return state is not None

    def _patch_again(self, row_key: bytes) -> None:
        """Retries the patches of a key that wait for their base, until none of the remaining ones fits the key's record."""
        changes = 1
        while changes:
            changes = 0
            for slot, patch in self._early.pop(row_key, ()):
                changes += self._patch(slot, row_key, self._tables[slot].get(row_key, b""), patch)

    def _put(self, slot: int, row_key: bytes, state: bytes) -> None:
        table = self._tables[slot]
        if type(state) is bytes:
            state = indexed_if_large(state)
        if isinstance(state, Indexed):
            self.collection_bytes += state.memory_size - memory_size_of(table.get(row_key, b""))
            if has_pages(state):
                self.paged[row_key] = slot
        table[row_key] = state
        self.stamp = max(self.stamp, max_stamp(state))

    def _read_now(self, slot: int, row_key: bytes) -> bytes | None:
        """Reads the engine's record to which a logged change applies: b"" if it is absent, and None if it is damaged.

        Raises ReadFailed if the disk does not answer, because a later read could return the record without the change.
        """
        if self._is_dropped is not None and self._is_dropped(slot, row_key):
            return b""
        try:
            (record,) = self._engine.get_many([key := storage_key(slot, row_key)])
        except BlockDamaged:
            # The caller discards the delta of a damaged record, because by itself it would pass for all that this node has
            # seen of the key. The record is later fetched from enough other owners to miss no write (S4).
            return None
        except ReadFailed as error:
            raise _needed(row_key, error) from error
        record = self._engine.pages.opened(key, record)
        return record if is_intact(record) else None


def _was_evicted(present: bytes, record: bytes, is_delta: bool) -> bool:
    """Returns whether the logged `record` leaves a key of a `memory` bucket absent, so that the key counts as evicted.

    That is so if `record` is a removal, or a delta for a key without a `present` record. A linearizable key is never evicted.
    """
    if is_linearizable(present) or is_linearizable(record):
        return False
    return not record or (is_delta and not present)


def _needed(row_key: bytes, error: Exception) -> ReadFailed:
    return ReadFailed(
        f"{error}; the commit log has changes of the key {key_of(row_key)!r}, which need the stored record: "
        "try again, or replace the node from its replicas"
    )
