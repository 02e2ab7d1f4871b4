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
    """Pending writes of a collection's members, which will enter the record together."""

    members: Members  # the members in the record, without the pending ones
    role: str  # the content type of the collection
    new: NewRows
    replaced: list[Sibling]
    size: int  # an upper bound for the size of the record with the pending versions

    def goes_on(self, role: str, names: Sequence[bytes]) -> bool:
        """Returns whether a write of the members `names`, in a collection of the type `role`, can join the pending writes."""
        return self.role == role and len(self.new) < ROWS_MAX and self.new.keys().isdisjoint(names)

    def has_room(self, parts: Sequence[bytes], bytes_max: int) -> bool:
        """Returns whether the record certainly stays within `bytes_max` with further members, whose names and values are
        `parts`.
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
    """Writes new versions of some members, in place of `replaced` and of what `members` lists as obsolete. In a large
    collection, the write may stay pending. Raises CollectionTooLarge if the record would exceed `bytes_max`.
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
