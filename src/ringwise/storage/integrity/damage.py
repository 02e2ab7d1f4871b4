"""What an engine knows of its damage (S4).

A *lost range* is a range of storage keys in which a damaged block had rows. A row that the engine has there is right. Any other
one is unknown, and not absent: a read of it fails, and so does a listing. That lasts until the range is refilled from other
owners. Hints have no other owner, so a lost one is absent at once.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence

from ringwise.core.data.keys import HINTS, slots_of_range
from ringwise.core.local.lost_range import LostRange
from ringwise.storage.errors import BlockDamaged

_TABLE = re.compile(r"/(\d+)\.sst")


def is_corruption(error: BaseException) -> bool:
    """Returns whether the error says that RocksDB has read wrong bytes. After other errors, a later read may succeed."""
    return "Corruption" in str(error)


def damaged_tables(error: BaseException) -> frozenset[int]:
    """Returns the file numbers of the SSTables that an error of RocksDB calls damaged."""
    return frozenset(map(int, _TABLE.findall(str(error)))) if is_corruption(error) else frozenset()


class Damage:
    """An engine's damaged files and lost ranges. Several threads use it, so its values are replaced, and never changed."""

    def __init__(self) -> None:
        self.tables: frozenset[int] = frozenset()  # SSTables that wait for `Engine.salvage`
        self.lost: tuple[LostRange, ...] = ()  # each flush stores them
        self.losses = 0  # how often ranges were added in this run
        self.absent: bytes | None = b""  # what `Engine.get_now` returns if it finds no row
        self.incurable = ""  # an error that neither a salvage nor a new record ends

    def add_lost(self, ranges: Iterable[LostRange]) -> None:
        if added := set(ranges):
            self.losses += 1
            self.set_lost(added.union(self.lost))

    def set_lost(self, ranges: Iterable[LostRange]) -> None:
        self.lost = tuple(sorted(ranges))
        self.absent = None if self.lost else b""

    def is_lost(self, key: bytes) -> bool:
        return any(each.covers(key) for each in self.lost)

    def check_records(self, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Raises BlockDamaged if a key was not found (its record is b"") and lies in a lost range. Hints never raise."""
        for key, record in zip(keys, records, strict=True) if self.lost else ():
            if not record and not key.startswith(HINTS.prefix, 2):
                self.check_range(key, key + b"\0")

    def check_range(self, start: bytes, end: bytes) -> None:
        """Raises BlockDamaged if the keys start <= key < end overlap a lost range, unless that range had only metadata."""
        for each in self.lost:
            if start < each.end and each.start < end and each.slots:
                raise _unknown(each)

    def check_walk(self, live: Collection[bytes], start: int, end: int, wanted: bytes) -> None:
        """Raises BlockDamaged if a walk over the positions start <= position < end touches a `wanted` slot of a lost range.

        `live` has the prefixes of the walk's buckets. A walk over hints alone never raises.
        """
        if self.lost and any(prefix != HINTS.prefix for prefix in live):
            first, last = slots_of_range(start, end)
            for each in self.lost:
                low, high = max(first, each.slots.start), min(last, each.slots.stop)
                if low < high and (not wanted or any(wanted[low:high])):
                    raise _unknown(each)


def _unknown(lost: LostRange) -> BlockDamaged:
    return BlockDamaged(f"records of the slots {lost.slots[0]} to {lost.slots[-1]} were lost with a damaged block")
