"""What a store remembers of the dead records that it has read, so that their collection reads each one only once (V8).

    read ─▶ its remains serve both checks and the drop ─▶ gone: its last entry in the index of deaths needs no read either

Invariant: once the journal of the summaries is folded, remains are those of the present record: each write strikes them out.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence

from msgspec import structs

from ringwise.core.data.merging.lifetime import Lifetime
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.versions import is_dead
from ringwise.core.data.record import COUNT_AT, FORM_AT, GENERAL, ROWS, Record, pack, unpack_general
from ringwise.core.replica import counts
from ringwise.core.replica.store_interface import Remains

WHOLE_BYTES_MAX = 512  # a longer record is kept without its values
ENTRY_BYTES = 150  # of memory, beside the bytes of key and record. Remains take twice as much
ENTRIES_MAX = 150_000  # Python rebuilds a dictionary in one go


def remains_of(slot: int, record: bytes, life: Lifetime, until_ms: int) -> Remains | None:
    """None if the record is not dead by then, or is that of a linearizable key or a large collection. HOT"""
    if type(record) is not bytes or record[FORM_AT] not in (GENERAL, ROWS) or not is_dead(record, until_ms):
        return None
    if is_linearizable(record):
        return None
    counted = counts.pack(record, life)
    if len(record) > WHOLE_BYTES_MAX and record[FORM_AT] == GENERAL:
        state = unpack_general(memoryview(record)[COUNT_AT:])
        short = [each if each.content_type[:1] == "\0" else structs.replace(each, value=b"") for each in state.siblings]
        record = record[:COUNT_AT] + pack(Record(state.vector, state.cloud, short, state.world, state.partial))
    return Remains(slot, record, counted, until_ms, life.ends_ms > 0)


class KnownRemains:
    """Of one store. The oldest ones make room for new ones."""

    def __init__(self) -> None:
        self.bytes_max = 16 * 1024 * 1024
        self.by_row: OrderedDict[bytes, Remains | None] = OrderedDict()  # None: the record is gone
        self.reading: list[set[bytes]] = []  # for each read under way, its rows that nobody has written since
        self.size_bytes = 0

    def add(self, rows: Iterable[tuple[bytes, Remains | None]]) -> None:
        """HOT"""
        by_row = self.by_row
        for rkey, remains in rows:
            if rkey not in by_row:
                by_row[rkey] = remains
                self.size_bytes += _size(rkey, remains)
        while self.size_bytes > self.bytes_max or len(by_row) > ENTRIES_MAX:
            self.size_bytes -= _size(*by_row.popitem(last=False))

    def take(self, rkeys: Iterable[bytes]) -> dict[bytes, Remains | None]:
        """Forgets these rows, and returns what was known of them."""
        taken = {rkey: self.by_row.pop(rkey) for rkey in filter(self.by_row.__contains__, rkeys)}
        self.size_bytes -= sum(map(_size, taken, taken.values()))
        return taken

    def strike_out(self, written: Sequence[bytes]) -> dict[bytes, Remains | None]:
        """The same, also for the reads under way."""
        for unwritten in self.reading:
            unwritten.difference_update(written)
        return self.take(written)


def _size(rkey: bytes, remains: Remains | None) -> int:
    return len(rkey) + (2 * ENTRY_BYTES + len(remains.record) if remains else ENTRY_BYTES)
