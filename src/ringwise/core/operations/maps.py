"""Hashes (hashes.py) and sorted sets (sorted_sets.py) share these changes of their fields (V9).

A change writes a version for each field. The *cut* is the stamp of the last deletion or expiry, and keeps increments of the old
value from counting (core/data/types/or_map.py). A change that replaces the version with that stamp saves the cut in a
member tombstone.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

from ringwise.core.data.collections.collection_sync import RECORD_BYTES_MAX
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.types.or_map import (
    Field,
    Fields,
    Kind,
    pack_field,
)
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE, tombstone_value
from ringwise.core.errors import WrongType
from ringwise.core.operations.long_change import AT_ONCE, in_parts
from ringwise.core.operations.row_writes import RowWrites, write_rows
from ringwise.core.operations.working_copy import WorkingCopy


def fields_of(kind: Kind, working_copy: WorkingCopy, names: Sequence[bytes] = ()) -> Fields:
    """Returns the key's fields, or at least those in `names` if given. Raises WrongType if the key is not of this kind."""
    # hot path
    pending = working_copy.sum
    if type(pending) is RowWrites and names and pending.goes_on(kind.entry, names):
        return pending.members  # type: ignore[return-value]  # by its role
    record = working_copy.whole()
    if type(record) is IndexedCollection:
        if record.kind is kind and (fields := Fields.of_rows(record, working_copy.wall_ms)) is not None:
            return fields
    elif names:
        some = reading.versions_for(kind.entry, record, working_copy.wall_ms, tuple(map(pack_field, names)))
        if some is not None:
            return Fields(kind, some, working_copy.wall_ms)
    if not reading.allows_type(kind.entry, record, working_copy.wall_ms):
        raise WrongType
    return reading.fields_in(kind, record, working_copy.wall_ms)


@cache
def with_headroom(bytes_max: int) -> int:
    """Returns the size limit for a write that only changes existing members: up to 1.5 times `bytes_max`. Such a write should
    succeed in a full collection, but needs room for its new versions.
    """
    return max(bytes_max, min(bytes_max * 3 // 2, RECORD_BYTES_MAX))


def contribute(
    working_copy: WorkingCopy, fields: Fields, name: bytes, field: Field, actor: bytes, total: bytes, bytes_max: int
) -> None:
    """Writes `total`, the sum of all that `actor` has added to the field `name`, in place of that actor's earlier sums."""
    new = {name: (fields.kind.contribution, pack_field(name, field.tag + total))}
    origin = working_copy.origin(actor, field.base, field.counted)
    bytes_max = with_headroom(bytes_max) if field.exists else bytes_max
    replaced = field.of_actor(actor)
    replaced += field.ended
    write_rows(working_copy, fields, new, replaced, bytes_max, fields.kind.noun, origin)


def remove_fields(working_copy: WorkingCopy, fields: Fields, names: Sequence[bytes]) -> int:
    """Removes fields, and returns how many existed. A field that was ever incremented leaves a marker of its removal, so that
    a delayed increment does not bring its total back.
    """
    if len(names) > AT_ONCE:
        return in_parts(
            working_copy, names, lambda part: remove_fields(working_copy, fields_of(fields.kind, working_copy), part)
        )
    removed = {name: field for name in names if (field := fields.of(name)).exists}
    if not removed:
        return 0
    replaced = [version for field in removed.values() for version in field.versions]
    if len(removed) == fields.count:  # a later collection under this key begins without an expiry
        replaced += fields.expiries()
    added = [(fields.kind.removal, pack_field(name)) for name, field in removed.items() if field.was_added_to]
    if not added:  # a member tombstone, because the greatest stamp must not fall
        added, tombstones = fields.new_tombstone(fields.cut, always=True)
        replaced += tombstones
    working_copy.write_each(added, replaced)
    return len(removed)


def replace_all(
    working_copy: WorkingCopy, kind: Kind, bytes_max: int, entries: list[tuple[str, bytes]], flags: int = 0
) -> None:
    """Replaces whatever the key holds by a hash or sorted set of these entries. The old record's greatest stamp becomes the
    cut, so that a delayed increment of an old member does not count.
    """
    record = working_copy.record
    tombstones = (
        [(MEMBER_TOMBSTONE, tombstone_value(versions.living_versions(record), versions.max_stamp(record)))]
        if record
        else []
    )
    working_copy.write_each(tombstones + entries, None, bytes_max, kind.noun, flags)
