"""Hashes (hashes.py) and sorted sets (sorted_sets.py) share these changes of their fields (V9).

A change writes a version for each field. If that replaces a version on which a cut depends, it writes a mark with the cut, too.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

from ringwise.core.data.collections.collection_sync import RECORD_BYTES_MAX
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging import versions
from ringwise.core.data.types.or_map import (
    Field,
    Fields,
    Kind,
    pack_field,
)
from ringwise.core.data.types.or_set import MARK, mark_value
from ringwise.core.errors import WrongType
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.long_change import AT_ONCE, in_parts
from ringwise.core.operations.row_writes import RowWrites, write_rows


def fields_of(kind: Kind, draft: Draft, names: Sequence[bytes] = ()) -> Fields:
    """With `names`, it may lack other fields. Raises WrongType."""
    # hot path
    pending = draft.sum
    if type(pending) is RowWrites and names and pending.goes_on(kind.entry, names):
        return pending.members  # type: ignore[return-value]  # by its role
    record = draft.whole()
    if type(record) is IndexedCollection:
        if record.kind is kind and (fields := Fields.of_rows(record, draft.wall_ms)) is not None:
            return fields
    elif names:
        some = versions.versions_for(kind.entry, record, draft.wall_ms, tuple(map(pack_field, names)))
        if some is not None:
            return Fields(kind, some, draft.wall_ms)
    if not versions.allows_type(kind.entry, record, draft.wall_ms):
        raise WrongType
    return versions.fields_in(kind, record, draft.wall_ms)


@cache
def with_headroom(bytes_max: int) -> int:
    """The limit for a change of present members. It adds no data, but its versions take room."""
    return max(bytes_max, min(bytes_max * 3 // 2, RECORD_BYTES_MAX))


def contribute(
    draft: Draft, fields: Fields, name: bytes, field: Field, actor: bytes, total: bytes, bytes_max: int
) -> None:
    """Writes this actor's contribution to a field, in the place of its last ones."""
    new = {name: (fields.kind.contribution, pack_field(name, field.tag + total))}
    origin = draft.origin(actor, field.base, field.counted)
    bytes_max = with_headroom(bytes_max) if field.exists else bytes_max
    replaced = field.of_actor(actor)
    replaced += field.ended
    write_rows(draft, fields, new, replaced, bytes_max, fields.kind.noun, origin)


def remove_fields(draft: Draft, fields: Fields, names: Sequence[bytes]) -> int:
    """Returns how many there were. If a field was incremented, a version of it stays, so that no late contribution brings its
    total back."""
    if len(names) > AT_ONCE:
        return in_parts(draft, names, lambda part: remove_fields(draft, fields_of(fields.kind, draft), part))
    removed = {name: field for name in names if (field := fields.of(name)).exists}
    if not removed:
        return 0
    replaced = [version for field in removed.values() for version in field.versions]
    if len(removed) == fields.count:  # a later collection under this key begins without an expiry
        replaced += fields.expiries()
    added = [(fields.kind.removal, pack_field(name)) for name, field in removed.items() if field.was_added_to]
    if not added:  # a mark, because the greatest stamp must not fall
        added, marks = fields.mark(fields.cut, always=True)
        replaced += marks
    draft.write_each(added, replaced)
    return len(removed)


def replace_all(draft: Draft, kind: Kind, bytes_max: int, entries: list[tuple[str, bytes]], flags: int = 0) -> None:
    """Replaces everything that is known by this collection. A mark with the greatest stamp is the cut, so that no late
    contribution is added to it."""
    record = draft.record
    marks = [(MARK, mark_value(versions.living_versions(record), versions.max_stamp(record)))] if record else []
    draft.write_each(marks + entries, None, bytes_max, kind.noun, flags)
