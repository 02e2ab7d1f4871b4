"""What only the agreement of its owners does to a linearizable record: it sets the flag, and lets values expire (V10)."""

from msgspec import structs

from ringwise.core.data import record as records
from ringwise.core.data.collections import collection_changes, indexed_collection
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.merging.expiries import expiring_hash, has_no_expiry, with_fields_at
from ringwise.core.data.merging.linearizable import LINEARIZABLE_DOT, has_linearizable_flag
from ringwise.core.data.merging.reading import visible_version
from ringwise.core.data.merging.versions import merge_states
from ringwise.core.data.record import FORM_AT, ROWS, Record, head_of
from ringwise.core.data.strings import large_string
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types import or_set as sets


def with_linearizable_flag(record: bytes) -> bytes:
    if has_linearizable_flag(record):
        return record
    if (indexed := as_indexed(record)) is not None:
        return collection_changes.after_delta(indexed, records.Delta([], [], [], [LINEARIZABLE_DOT]), merge_states)
    if (large := large_string.as_large(record)) is not None:
        head = with_linearizable_flag(large.head)
        return large_string.with_head(large, head, large.pages)
    state = records.unpack(record)
    return records.encode(
        Record([LINEARIZABLE_DOT, *state.vector], state.cloud, state.siblings, state.world, state.partial)
    )


def with_agreed_expiry(record: bytes, until_ms: int) -> bytes:
    """Returns a read-only copy of the record whose key does not expire up to `until_ms`, and whose fields expire only once
    the owners have agreed that they have. So a node whose clock is ahead still sees the value.
    """
    record = with_agreed_fields(record)
    if has_no_expiry(record) or visible_version(head_of(record), until_ms) is not None:
        return record
    if visible_version(record, 0) is None:  # The key is deleted, and has not expired.
        return record
    indexed = as_indexed(record)
    state = records.unpack(record) if indexed is None else indexed.without_rows()
    late = [
        structs.replace(each, expiry_ms=until_ms + 1) if 0 < each.expiry_ms <= until_ms else each
        for each in state.siblings
        if each.content_type != maps.FIELD_EXPIRY  # that of the placeholder in an outline
    ]
    if indexed is not None:
        return with_agreed_fields(indexed_collection.with_others(indexed, late))
    return records.encode(Record(state.vector, state.cloud, late, state.world, state.partial))


def with_agreed_fields(record: bytes) -> bytes:
    """Returns a read-only copy of a hash in which a field counts as expired only if the owners have agreed on that, whatever
    the clock says. Any other record is returned unchanged.
    """
    expiring = expiring_hash(record) if record and record[FORM_AT] == ROWS else None
    return record if expiring is None else with_fields_at(expiring, sets.agreed_time(expiring.others))
