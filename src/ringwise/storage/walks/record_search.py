"""Reads a page of this node's records: for a scan (R9) or a comparison of caches (S7).

    row keys ─▶ in memory: judged at once       only on disk: a worker reads and judges them, past the cache ─▶ then()

A function tells what the result has of each record: a part of it, or b"" to leave it out. It gets None for a record that cannot
be read, which the next operation on its key repairs (S4), and for those behind `bytes_max` from the disk.

A scan mostly needs no such second pass: its walk judges each record as it comes by (`JudgedPage`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TypeAlias

from ringwise.core.data.collections.head import is_head
from ringwise.core.data.keys import POSITION_BITS, storage_key
from ringwise.core.data.record import CHECKSUM_BYTES, is_intact
from ringwise.core.glob import Matches
from ringwise.core.local.interface import DigestsCallback, NamesCallback
from ringwise.storage.engine import Engine, Worker, read_each
from ringwise.storage.walks.record_page import RecordPage

READ_KEYS = 64  # in one call of the engine

Select: TypeAlias = Callable[[bytes | None], bytes]


def checksum_if(accepts: Callable[[bytes], bool]) -> Select:
    return lambda record: record[:CHECKSUM_BYTES] if record and accepts(record) else b""


class JudgedPage(RecordPage):
    """Collects the records of one page of a walk, but keeps of each only the part that `select` returns."""

    reads_much = False  # a small bucket must not pay for the rows of the others

    def __init__(
        self,
        select: Select,
        bytes_max: int,
        flushes: Callable[[], int],
        search_again: NamesCallback,
        matches: Matches | None,
    ) -> None:
        super().__init__(bytes_max)
        self._select = select
        self.matches = matches
        self._flushes = flushes
        self._flushes_before = flushes()
        self._search_again = search_again

    def add(self, row_keys: Iterable[bytes], records: list[bytes]) -> None:
        for row_key, record in zip(row_keys, records, strict=True):
            self.on_disk[row_key] = self._select(
                record if record and is_intact(record) and not is_head(record) else None
            )

    def end(self, then: DigestsCallback, rows: list[tuple[int, bytes]] | None, upto: int) -> None:
        # After a flush, memory no longer shows which rows of the engine were removed.
        if rows is None or self._flushes() != self._flushes_before:
            self._search_again(rows, upto)
            return
        parts = self.on_disk
        parts.update(zip(self.in_memory, map(self._select, self.in_memory.values()), strict=True))
        then([(row_key, part) for _, row_key in rows if (part := parts[row_key])], upto)


def search(
    find: Callable[[Sequence[int], Sequence[bytes]], list[bytes | None]],
    engine: Engine,
    worker: Worker,
    select: Select,
    bytes_max: float,
    then: DigestsCallback,
    names: list[tuple[int, bytes]] | None,
    upto: int,
) -> None:
    """Reads the records of the rows in `names`, and calls `then` with their (row key, selected part) pairs and `upto`.

    If `names` is None, because the walk has failed, `then` gets None instead of the pairs.
    """
    if names is None:
        then(None, upto)
        return
    selected: list[tuple[bytes, bytes]] = []
    cold: list[tuple[int, bytes]] = []
    slots = [position >> POSITION_BITS for position, _ in names]
    row_keys = [row_key for _, row_key in names]
    for slot, row_key, record in zip(slots, row_keys, find(slots, row_keys), strict=True):
        if record is None:
            cold.append((slot, row_key))
        elif part := select(record):
            selected.append((row_key, part))

    def done(on_disk: list[tuple[bytes, bytes]] | BaseException) -> None:
        if isinstance(on_disk, BaseException):
            raise on_disk  # a bug: `_read_selected` raises nothing
        then(selected + on_disk, upto)

    if cold:
        worker.submit(lambda: _read_selected(engine, cold, select, bytes_max), done)
    else:
        done([])


def _read_selected(
    engine: Engine, rows: Sequence[tuple[int, bytes]], select: Select, bytes_max: float
) -> list[tuple[bytes, bytes]]:
    records = read_each(engine, [storage_key(slot, row_key) for slot, row_key in rows], READ_KEYS)
    selected = []
    size = 0
    for _, row_key in rows:
        record = next(records) if size < bytes_max else None
        size += len(record or b"")
        if part := select(record if record is not None and is_intact(record) else None):
            selected.append((row_key, part))
    return selected
