"""The expiry of single fields of a hash (V7): HEXPIRE, HPERSIST and HSETEX, and the removal of fields that have expired."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from math import inf

from ringwise.core.data.merging import expiries, reading
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import collection_expiry
from ringwise.core.data.types.or_map import FIELD_EXPIRY, HASH, entry_of, expiry_value
from ringwise.core.operations.hashes import hash_remove, hash_set
from ringwise.core.operations.long_change import in_parts
from ringwise.core.operations.maps import fields_of, with_headroom
from ringwise.core.operations.row_writes import NewRows, write_rows
from ringwise.core.operations.working_copy import GT, LT, NX, XX, WorkingCopy

NO_FIELD, NO_EXPIRY, NOT_MET, CHANGED, DELETED = -2, -1, 0, 1, 2  # what Redis replies for a field
KEEP = -1  # in the place of an expiry
FIELDS_AT_ONCE = 128  # a few milliseconds, since each may have a page of its own


def is_past(working_copy: WorkingCopy, expiry_ms: int) -> bool:
    return 0 < expiry_ms <= max(working_copy.now_ms, working_copy.wall_ms)


def fields_expire(
    working_copy: WorkingCopy, bytes_max: int, expiry_ms: int, condition: int, names: Sequence[bytes]
) -> list[int]:
    """Sets the expiry of the fields `names`, and returns for each the number that HEXPIRE or HPERSIST replies.

    An `expiry_ms` of 0 removes the expiry, and a past time deletes the fields.
    """
    replies: list[int] = []
    if len(names) > FIELDS_AT_ONCE:

        def change(part: Sequence[bytes]) -> None:
            replies.extend(fields_expire(working_copy, bytes_max, expiry_ms, condition, part))

        in_parts(working_copy, names, change, at_once=FIELDS_AT_ONCE)
        return replies
    fields = fields_of(HASH, working_copy, names)
    deletes = is_past(working_copy, expiry_ms)
    new: NewRows = {}
    replaced: list[Sibling] = []
    for name in names:
        field = fields.of(name)
        old_ms = expiry_ms if name in new else field.expiry_ms
        if not field.exists or (deletes and name in new):
            replies.append(NO_FIELD)
        elif not (old_ms or expiry_ms):
            replies.append(NO_EXPIRY)
        elif not _meets(condition, old_ms or inf, expiry_ms):
            replies.append(NOT_MET)
        else:
            replies.append(DELETED if deletes else CHANGED)
            new[name] = FIELD_EXPIRY, expiry_value(name, expiry_ms)
            replaced += field.ended or field.expiries
    if new and deletes:
        hash_remove(working_copy, *new)
    elif new:
        write_rows(working_copy, fields, new, replaced, with_headroom(bytes_max), HASH.noun)
    return replies


def _meets(condition: int, old_ms: float, new_ms: int) -> bool:
    return {NX: old_ms == inf, XX: old_ms < inf, GT: new_ms > old_ms, LT: new_ms < old_ms}.get(condition, True)


def fields_set(working_copy: WorkingCopy, bytes_max: int, expiry_ms: int, pairs: Sequence[bytes]) -> None:
    """Sets the fields of a hash with one expiry, for HSETEX. `pairs` alternates fields and values. An `expiry_ms` of 0 means
    no expiry, and KEEP leaves each field's expiry as it is.
    """
    if not expiry_ms or is_past(working_copy, expiry_ms):
        hash_set(working_copy, 0 if expiry_ms else bytes_max, *pairs)
        if expiry_ms:
            hash_remove(working_copy, *pairs[::2])
    elif len(pairs) > 2 * FIELDS_AT_ONCE:
        in_parts(
            working_copy,
            pairs,
            lambda part: fields_set(working_copy, bytes_max, expiry_ms, part),
            at_once=2 * FIELDS_AT_ONCE,
        )
    else:
        fields = fields_of(HASH, working_copy)
        new, tombstones = fields.new_tombstone(fields.cut)
        replaced = [*tombstones, *fields.obsolete]
        for name, value in dict(zip(pairs[::2], pairs[1::2], strict=True)).items():
            field = fields.of(name)
            new.append((HASH.entry, entry_of(name, value, field)))
            if own_ms := field.expiry_ms if expiry_ms == KEEP else expiry_ms:
                new.append((FIELD_EXPIRY, expiry_value(name, own_ms)))
            replaced += field.versions
        working_copy.write_each(new, replaced, bytes_max, HASH.noun)


def drop_expired(working_copy: WorkingCopy, until_ms: int) -> bool:
    """Removes up to FIELDS_AT_ONCE fields that had expired by `until_ms`, and returns whether more are left (V8). If all fields
    have expired, it removes none, because tombstone collection removes the whole key.
    """
    state = expiries.expiring_hash(working_copy.record)
    if state is None or state.expiries is None or not working_copy.exists():
        return False
    count = state.count_expired(min(until_ms, working_copy.wall_ms))
    fields = reading.fields_in(HASH, state, working_copy.wall_ms)
    due = islice(state.expiries.names_from(0), min(count, FIELDS_AT_ONCE))
    if not (gone := [each for name in due if not fields.of(name).exists for each in state.rows[name]]):
        return False
    # This runs on the merged records of all owners, so no increment is still to come. An incremented field therefore needs no
    # marker that would cancel a delayed increment.
    new, tombstones = fields.new_tombstone(fields.cut, always=True)
    working_copy.write_each(new, [*tombstones, *gone])
    return count > FIELDS_AT_ONCE


def end_with_last_field(working_copy: WorkingCopy) -> bool:
    """Clears the expiry of a hash whose fields have all expired, and returns whether it did. Such a hash is absent, so a new
    counter or HyperLogLog under its key must not inherit that expiry.
    """
    state = expiries.expiring_hash(working_copy.record)
    if state is None or not collection_expiry(state.others, working_copy.wall_ms):
        return False
    working_copy.expire(0)
    return True
