"""What a leaseholder knows of one key whose lease it has (R11)."""

from __future__ import annotations

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.replication.reads.batch import Names
from ringwise.core.sink import OWN_COPY, Sink

SECOND_READ = 1  # This is the index of the read that asks all owners (S7).


class LeasedKey(Sink):
    """A key that steps use under a lease, and the sink of its read and its write. Subclasses declare the fields they need."""

    __slots__ = ()

    key: bytes
    slot: int
    row_key: bytes
    bucket: Bucket
    level: Level
    differs: bool  # Fewer than R owners have all of the record.
    all_answered: bool | None  # The second read has reached all owners (S7). It is None if there was no such read.
    is_remnant: bool  # The other owners may have evicted a later write than this record (S7).
    record: bytes  # The last run of the steps began with this.
    floor: int  # This is the least stamp of their writes. With 0, they have that of the clock.

    def names(self) -> Names:
        """Returns the names of the members of a collection that the steps use, or None if they may use all."""
        return None

    def need(self) -> int:
        return OWN_COPY

    def owners_differ(self, index: int) -> None:
        self.differs = True  # type: ignore[misc]  # A subclass has the slot.

    def note_second_read(self, asks_all: bool) -> None:
        self.all_answered = asks_all  # type: ignore[misc]

    def note_evicted_write(self) -> None:
        """Notes that the record may be outdated, because one owner has evicted a write that another has missed (S7). No owner
        has that write any more, so the key is not read again at all owners.
        """
        self.is_remnant = True  # type: ignore[misc]
        self.all_answered = bool(self.all_answered)  # type: ignore[misc]
