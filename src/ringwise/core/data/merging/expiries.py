"""The expiries that a record has for its key and for the fields of a hash (V7)."""

from ringwise.core.data import record as records
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.merging.removals import index_of
from ringwise.core.data.merging.versions import living_versions, max_stamp
from ringwise.core.data.record import FORM_AT, PLAIN, ROWS, Sibling, head_of
from ringwise.core.data.types import counter as counters
from ringwise.core.data.types import hyperloglog
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types import or_set as sets
from ringwise.core.data.types.counter import expiry_of, has_expired, is_value

_OF_EXPIRING = records.pack(maps.FIELD_EXPIRY)


def has_no_expiry(record: bytes) -> bool:
    """Returns True if the record's form alone rules out an expiry: it is empty or plain (record.py). False means only that it
    may have an expiry.
    """
    # hot path
    return not record or record[FORM_AT] == PLAIN


def expiry_versions(record: bytes) -> list[Sibling]:
    """Returns the versions that `EXPIRE` or `PERSIST` has added to the record."""
    if has_no_expiry(record):
        return []
    return [sibling for sibling in living_versions(record) if sibling.content_type == counters.EXPIRY]


def collection_origin(record: bytes, wall_ms: int) -> int:
    """Returns the *origin* to store with a new expiry: a stamp that tells the key's present collection from earlier ones
    (types/or_set.py). Returns 0 if the key has no collection or HyperLogLog.

    Without the origin, the new expiry could postpone that of an earlier collection, and bring back its members.
    """
    indexed = as_indexed(record)
    living = records.unpack(head_of(record)).siblings if indexed is None else indexed.others
    has_members = any(map(records.is_row, living)) if indexed is None else indexed.count_rows()
    if not (has_members or any(each.content_type == hyperloglog.ESTIMATE for each in living)):
        return 0
    earlier = [each.flags or each.stamp for each in living if each.content_type == counters.EXPIRY]
    return max(min(earlier), sets.expired_stamp(living, wall_ms)) if earlier else max_stamp(record)


def expired_siblings(record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns the string values of the record that have expired, except the one that decides what `GET` shows."""
    living = records.unpack(record).siblings
    if len(living) < 2 or len(strings := [*filter(is_value, living)]) < 2:
        return []
    base = counters.base_of(living)
    return [
        each
        for each in strings
        if each is not base and not each.tombstone and has_expired(expiry_of(each, living), wall_ms)
    ]


def expiring_hash(record: bytes) -> IndexedCollection | None:
    """Returns the record as an `IndexedCollection` if it is a hash, of any size, in which a field has an expiry. Else None."""
    record = records.state_of(record)
    if not record or record[FORM_AT] != ROWS or (type(record) is bytes and _OF_EXPIRING not in record):
        return None
    indexed = index_of(record)
    return indexed if indexed is not None and indexed.totals.last_expiry_ms else None


def with_fields_at(state: IndexedCollection, wall_ms: int) -> IndexedCollection:
    """Returns a copy of a hash for reading, whose fields' expiries are always judged at `wall_ms`, and not at a reader's
    time.
    """
    same = indexed_collection.copy_of(state)
    same.fields_ms = wall_ms
    return same
