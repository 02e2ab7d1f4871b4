"""What a store remembers of the dead records that it has read, so that their collection reads each one only once (V8).

    read ─▶ its remains serve both checks and the drop ─▶ gone: its last entry in the expiry index needs no read either

The remains of a record are its checksum, its dots and its counts. Large collections, paged strings and linearizable keys have
no remains, so the store reads their records each time.

Invariant: once the journal of the summaries is folded, remains are those of the present record, and a row that is gone has none:
each write strikes both out.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable, Sequence

from msgspec import structs

from ringwise.core.data.merging.lifetime import Lifetime
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.reading import is_dead
from ringwise.core.data.record import COUNT_AT, FORM_AT, GENERAL, ROWS, Record, pack, unpack_general
from ringwise.core.local import counts
from ringwise.core.local.interface import Remains

WHOLE_BYTES_MAX = 160  # a longer record is kept without its values
ENTRY_BYTES, GONE_BYTES = 300, 90  # of memory, beside the bytes of key and record
GONE_SHARE = 0.5  # of the memory, at most
ENTRIES_MAX = 150_000  # Python rebuilds a dictionary in one go


def remains_of(slot: int, row_key: bytes, record: bytes, life: Lifetime, until_ms: int) -> Remains | None:
    """Returns the remains of a record that is dead at `until_ms`. Returns None for a live record, or a kind without remains."""
    # hot path
    if type(record) is not bytes or record[FORM_AT] not in (GENERAL, ROWS) or not is_dead(record, until_ms):
        return None
    if is_linearizable(record):
        return None
    counted = counts.pack(row_key, record, life)
    if len(record) > WHOLE_BYTES_MAX and record[FORM_AT] == GENERAL:
        state = unpack_general(memoryview(record)[COUNT_AT:])
        short = [each if each.content_type[:1] == "\0" else structs.replace(each, value=b"") for each in state.siblings]
        record = record[:COUNT_AT] + pack(Record(state.vector, state.cloud, short, state.world, state.partial))
    return Remains(slot, record, counted, until_ms, life.ends_ms > 0)


class KnownRemains:
    """The remains of dead records, and the keys of the rows that are *gone* because they were collected.

    When memory is full, the oldest remains make room, but new gone keys are refused: the expiry index asks for the oldest keys
    first, so evicting those would drop each just before it is needed.
    """

    def __init__(self) -> None:
        self.bytes_max = 16 * 1024 * 1024
        self.by_row: OrderedDict[bytes, Remains] = OrderedDict()
        self.gone: set[bytes] = set()
        self.reading: list[set[bytes]] = []  # for each read under way, its rows that nobody has written since
        self._remains_bytes = self._gone_bytes = 0

    @property
    def size_bytes(self) -> int:
        return self._remains_bytes + self._gone_bytes

    def add(self, rows: Iterable[tuple[bytes, Remains]]) -> None:
        # hot path
        by_row = self.by_row
        for row_key, remains in rows:
            if row_key not in by_row:
                by_row[row_key] = remains
                self._remains_bytes += _size(row_key, remains)
        self._make_room()

    def add_gone(self, row_keys: Iterable[bytes]) -> None:
        new = set(row_keys) - self.gone
        size = self._gone_bytes + _gone_size(new)
        if size <= GONE_SHARE * self.bytes_max and len(self.gone) < ENTRIES_MAX:
            self.gone |= new
            self._gone_bytes = size
            self._make_room()

    def take_gone(self, row_keys: Iterable[bytes]) -> set[bytes]:
        """Returns those of the row keys that are remembered as gone, and then forgets them."""
        taken = self.gone.intersection(row_keys)
        self.gone -= taken
        self._gone_bytes -= _gone_size(taken)
        return taken

    def strike_out(self, written: Sequence[bytes]) -> dict[bytes, Remains]:
        """Forgets the remains of these just written rows, and returns them by row key. Running reads will not add them back."""
        for unwritten in self.reading:
            unwritten.difference_update(written)
        self.take_gone(written)
        taken = {row_key: self.by_row.pop(row_key) for row_key in filter(self.by_row.__contains__, written)}
        self._remains_bytes -= sum(map(_size, taken, taken.values()))
        return taken

    def _make_room(self) -> None:
        while self.by_row and (self.size_bytes > self.bytes_max or len(self.by_row) > ENTRIES_MAX):
            self._remains_bytes -= _size(*self.by_row.popitem(last=False))


def _size(row_key: bytes, remains: Remains) -> int:
    return ENTRY_BYTES + len(row_key) + len(remains.record)


def _gone_size(row_keys: Collection[bytes]) -> int:
    return GONE_BYTES * len(row_keys) + sum(map(len, row_keys))
