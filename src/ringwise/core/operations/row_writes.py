"""Successive writes of members of one indexed collection become one change (B5): a hot key costs one delta for each lease."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.or_set import Members
from ringwise.core.operations.working_copy import WorkingCopy

ROWS_MAX = 256  # a few milliseconds
VERSION_BYTES_MAX = 100  # of the record for a version, beside its value; with the entry of a new actor

NewRows = dict[bytes, tuple[str, bytes]]  # by name: the content type and the value of a version


class RowWrites(Struct, gc=False):
    """Writes of a collection's members that are *pending*: they are buffered, and will enter the key's record together as one
    write.
    """

    members: Members  # the members in the record, without the pending ones
    role: str  # the content type of the collection
    new: NewRows
    replaced: list[Sibling]
    size: int  # an upper bound for the size of the record with the pending versions

    def goes_on(self, role: str, names: Sequence[bytes]) -> bool:
        """Returns whether a write of the members `names` can join the pending writes. It can if the collection has the
        content type `role`, fewer than ROWS_MAX members are pending, and none of `names` is among them.
        """
        return self.role == role and len(self.new) < ROWS_MAX and self.new.keys().isdisjoint(names)

    def has_room(self, parts: Sequence[bytes], bytes_max: int) -> bool:
        """Returns whether the record certainly stays within `bytes_max` if it gets the pending writes and some further
        members. `parts` has the names and values of those further members.
        """
        return self.size + sum(map(len, parts)) + VERSION_BYTES_MAX * len(parts) <= bytes_max

    @property
    def versions(self) -> int:
        return len(self.new) + len(self.replaced)

    def write(self, working_copy: WorkingCopy) -> None:
        working_copy.write_each([*self.new.values()], self.replaced)


def write_rows(
    working_copy: WorkingCopy,
    members: Members,
    new: NewRows,
    replaced: Sequence[Sibling],
    bytes_max: int,
    noun: str = "set",
    origin: int = 0,
) -> None:
    """Writes the `new` versions of some members of a collection. They replace the versions `replaced`, and the versions that
    `members`, the collection's present content, lists as obsolete.

    For a large collection, the write may be buffered in the working copy, so that successive writes become one. Raises
    CollectionTooLarge if the record would exceed `bytes_max`.
    """
    # hot path
    record = working_copy.written
    pending = working_copy.sum
    tombstones, old_tombstones = members.new_tombstone(members.cut) if members.cut or members.obsolete else ((), ())
    if (
        type(record) is IndexedCollection
        and members.by_name is record.rows
        and not (origin or tombstones or members.obsolete)
    ):
        size = pending.size if type(pending) is RowWrites else record.encoded_size
        for _, value in new.values():
            size += len(value) + VERSION_BYTES_MAX
        if size <= bytes_max or not bytes_max:
            if type(pending) is not RowWrites:
                working_copy.sum = RowWrites(members, record.content_type, new, [*replaced], size)
                return
            pending.new |= new
            pending.replaced += replaced
            pending.size = size
            return
    working_copy.write_each(
        [*tombstones, *new.values()], [*members.obsolete, *old_tombstones, *replaced], bytes_max, noun, origin
    )
