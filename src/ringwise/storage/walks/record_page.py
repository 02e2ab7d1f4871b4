"""The records of a walk, for a new owner (T4). They are read in the same pass as their keys, and past the cache.

Nothing is checked here: the new owner compares each record with its checksum, and asks for a damaged one by its key (S4).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate, compress
from operator import itemgetter

from ringwise.core.data.collections.head import is_head
from ringwise.core.data.collections.indexed_collection import may_be_large_collection
from ringwise.core.data.plain_records import are_plain
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, UNKNOWN, Indexed, is_simple
from ringwise.core.glob import Matches
from ringwise.core.local.interface import DigestsCallback


class RecordPage:
    """Collects the records of the rows that one walk lists, by row key."""

    reads_much = True  # The walk reads much of each slot, so reading far ahead pays.
    matches: Matches | None = None  # The walk may leave out the keys for which this is false.

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.in_memory: dict[bytes, bytes] = {}  # as they were when the walk began; b"" hides a row of the engine
        self.on_disk: dict[bytes, bytes] = {}

    def add(self, row_keys: Iterable[bytes], records: list[bytes]) -> None:
        """Notes records that the walk has read from the engine. Of a large record, it keeps only the checksum."""
        are_small = are_plain(records) and max(map(len, records), default=0) <= self.bytes_max
        self.on_disk.update(zip(row_keys, records if are_small else map(self._to_send, records), strict=True))

    def end(self, then: DigestsCallback, rows: list[tuple[int, bytes]] | None, upto: int) -> None:
        """Calls `then` with about `bytes_max` of (row key, record) pairs, and the position below which they are complete.

        Records in memory override those of the engine, and removed rows are left out. After a failed walk, `then` gets None.
        """
        if rows is None:
            then(None, upto)
            return
        records = self.on_disk
        records.update((row_key, record and self._to_send(record)) for row_key, record in self.in_memory.items())
        row_keys = list(map(itemgetter(1), rows))
        found = list(map(records.__getitem__, row_keys))
        count = bisect_left(list(accumulate(map(len, found))), self.bytes_max) + 1
        if count < len(rows):
            upto = rows[count - 1][0] + 1
            del row_keys[bisect_left(rows, (upto, b"")) :]
        then(list(compress(zip(row_keys, found, strict=False), found)), upto)

    def _to_send(self, record: bytes) -> bytes:
        """Returns what to send to the new owner for a record, which is usually the record itself.

        Of a large collection (V4) or a record above `bytes_max`, only the checksum is sent. A truncated record becomes
        UNKNOWN.
        """
        size = len(record)
        if size <= FORM_AT:  # cut short
            return UNKNOWN
        if is_simple(record) and size <= self.bytes_max:
            return record
        is_collection = isinstance(record, Indexed) or is_head(record) or may_be_large_collection(record)
        return record[:CHECKSUM_BYTES] if is_collection or size > self.bytes_max else record
