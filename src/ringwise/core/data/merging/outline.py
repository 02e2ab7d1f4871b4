"""The outline of a large collection has only its newest member. It shows that the key exists, its type and its version.

A command about many keys keeps that in the place of each collection from the disk. So the cache can free one for the next (B4).
"""

from __future__ import annotations

from ringwise.core.data.collections.collection_sync import SENT_WHOLE_MAX, select_members
from ringwise.core.data.collections.indexed_collection import IndexedCollection, name_of
from ringwise.core.data.merging.versions import visible_version
from ringwise.core.data.types.counter import age_key


def add_outline(record: bytes) -> None:
    """Looks at each member, so the worker that loads the record calls it."""
    if isinstance(record, IndexedCollection) and record.is_pure and record.encoded_size > SENT_WHOLE_MAX:
        versions = (each for name, row in record.rows.items() if not record.removal_stamp(row) for each in row)
        newest = max(versions, key=age_key, default=None)
        record.outline = select_members(record, [name_of(newest)] if newest is not None else [])


def outline(record: bytes, wall_ms: int) -> bytes:
    """The record itself if it has none."""
    if isinstance(record, IndexedCollection) and record.outline:
        # A counter field can expire although it has the newest version.
        is_alike = (visible_version(record.outline, wall_ms) is None) == (visible_version(record, wall_ms) is None)
        return record.outline if is_alike else record
    return record
