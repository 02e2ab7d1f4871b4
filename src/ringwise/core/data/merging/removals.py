"""The versions that removed members leave in a collection of any size, until tombstone collection drops them (V8).

For example, the removal of an incremented field leaves such a version (core/data/types/or_map.py).
"""

from collections.abc import Collection
from functools import lru_cache

from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.collections import collection_changes, indexed_collection
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging.versions import merge_states
from ringwise.core.data.record import FORM_AT, PAGED, ROWS
from ringwise.core.data.types import or_map as maps
from ringwise.core.hybrid_clock import stamp_at

# An expiry is left, too, if the removal has not seen it.
_OF_REMOVED = (*(kind.removal.encode() for kind in maps.KINDS.values()), records.pack(maps.FIELD_EXPIRY))


def with_removed_members(record: bytes) -> IndexedCollection | None:
    """Returns the record's collection with an index if it has versions of removed members, and otherwise None."""
    if not record or record[FORM_AT] < ROWS or record[FORM_AT] == PAGED:
        return None
    if type(record) is bytes and not any(role in record for role in _OF_REMOVED):
        return None
    indexed = index_of(record)
    return indexed if indexed is not None and indexed.removed.size else None


def is_removed(record: bytes, name: bytes, wall_ms: int) -> bool:
    """Returns whether the member `name` was removed before `wall_ms`, and the record still has versions of it."""
    indexed = index_of(record)
    stamp = indexed.removed.find(name) if indexed is not None else None
    return stamp is not None and int.from_bytes(stamp) < stamp_at(wall_ms)


def digest_of_member(record: bytes, name: bytes) -> bytes:
    """Returns a hash of all versions of the member `name`, or b"" if the record has none."""
    indexed = index_of(record)
    row = indexed.rows.get(name, ()) if indexed is not None else ()
    return xxh3_64_digest(records.pack(row)) if row else b""


def without_members(record: bytes, names: Collection[bytes]) -> bytes:
    """Returns the record without the versions of these members. Its context still covers them, so no merge brings them back."""
    indexed = index_of(record)
    if indexed is None:
        return record
    covered = collection_changes.covering([each for name in names for each in indexed.rows.get(name, ())])
    left = collection_changes.after_write(indexed, (), covered, merge_states)
    return left if isinstance(record, IndexedCollection) else records.encoded(left)


def index_of(record: bytes) -> IndexedCollection | None:
    """Returns the collection in a record in indexed form, even if it is small, or None if it cannot be indexed."""
    record = records.state_of(record)
    return record if isinstance(record, IndexedCollection) else _index_small(record)


@lru_cache(maxsize=4)  # callers ask about the members of a collection one after another
def _index_small(record: bytes) -> IndexedCollection | None:
    return indexed_collection.shared(indexed_collection.index_state(records.unpack(record)))
