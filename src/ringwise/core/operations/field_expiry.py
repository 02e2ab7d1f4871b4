"""The expiry of single fields of a hash (V7): HEXPIRE, HPERSIST and HSETEX, and the removal of fields that have expired."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from math import inf

from ringwise.core.data.merging import versions
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import collection_expiry
from ringwise.core.data.types.or_map import FIELD_EXPIRY, HASH, entry_of, expiry_value
from ringwise.core.operations.draft import GT, LT, NX, XX, Draft
from ringwise.core.operations.hashes import hash_remove, hash_set
from ringwise.core.operations.long_change import in_parts
from ringwise.core.operations.maps import fields_of, with_headroom
from ringwise.core.operations.row_writes import NewRows, write_rows

NO_FIELD, NO_EXPIRY, NOT_MET, CHANGED, DELETED = -2, -1, 0, 1, 2  # what Redis replies for a field
KEEP = -1  # in the place of an expiry
FIELDS_AT_ONCE = 128  # a few milliseconds, since each may have a page of its own


def is_past(draft: Draft, expiry_ms: int) -> bool:
    return 0 < expiry_ms <= max(draft.now_ms, draft.wall_ms)


def fields_expire(draft: Draft, bytes_max: int, expiry_ms: int, condition: int, names: Sequence[bytes]) -> list[int]:
    """0: never. An expiry in the past deletes the fields. Returns the reply for each."""
    replies: list[int] = []
    if len(names) > FIELDS_AT_ONCE:

        def change(part: Sequence[bytes]) -> None:
            replies.extend(fields_expire(draft, bytes_max, expiry_ms, condition, part))

        in_parts(draft, names, change, at_once=FIELDS_AT_ONCE)
        return replies
    fields = fields_of(HASH, draft, names)
    deletes = is_past(draft, expiry_ms)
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
        hash_remove(draft, *new)
    elif new:
        write_rows(draft, fields, new, replaced, with_headroom(bytes_max), HASH.noun)
    return replies


def _meets(condition: int, old_ms: float, new_ms: int) -> bool:
    return {NX: old_ms == inf, XX: old_ms < inf, GT: new_ms > old_ms, LT: new_ms < old_ms}.get(condition, True)


def fields_set(draft: Draft, bytes_max: int, expiry_ms: int, pairs: Sequence[bytes]) -> None:
    """HSETEX. `pairs`: field, value, … `expiry_ms` may be 0 or KEEP."""
    if not expiry_ms or is_past(draft, expiry_ms):
        hash_set(draft, 0 if expiry_ms else bytes_max, *pairs)
        if expiry_ms:
            hash_remove(draft, *pairs[::2])
    elif len(pairs) > 2 * FIELDS_AT_ONCE:
        in_parts(draft, pairs, lambda part: fields_set(draft, bytes_max, expiry_ms, part), at_once=2 * FIELDS_AT_ONCE)
    else:
        fields = fields_of(HASH, draft)
        new, marks = fields.mark(fields.cut)
        replaced = [*marks, *fields.obsolete]
        for name, value in dict(zip(pairs[::2], pairs[1::2], strict=True)).items():
            field = fields.of(name)
            new.append((HASH.entry, entry_of(name, value, field)))
            if own_ms := field.expiry_ms if expiry_ms == KEEP else expiry_ms:
                new.append((FIELD_EXPIRY, expiry_value(name, own_ms)))
            replaced += field.versions
        draft.write_each(new, replaced, bytes_max, HASH.noun)


def drop_expired(draft: Draft, until_ms: int) -> bool:
    """Removes the first fields that have expired by this time, and returns whether there are more (V8).

    It runs on the merged records of all owners, so no contribution is still to come, and a counter needs no removal. A hash
    that has ended is collected as a whole.
    """
    state = versions.expiring_hash(draft.record)
    if state is None or state.expiries is None or not draft.exists():
        return False
    count = state.count_expired(min(until_ms, draft.wall_ms))
    fields = versions.fields_in(HASH, state, draft.wall_ms)
    due = islice(state.expiries.names_from(0), min(count, FIELDS_AT_ONCE))
    if not (gone := [each for name in due if not fields.of(name).exists for each in state.rows[name]]):
        return False
    new, marks = fields.mark(fields.cut, always=True)
    draft.write_each(new, [*marks, *gone])
    return count > FIELDS_AT_ONCE


def end_with_last_field(draft: Draft) -> bool:
    """Before a counter or a HyperLogLog is created: a hash that has ended must not pass on the expiry of its key. Returns
    whether it had one."""
    state = versions.expiring_hash(draft.record)
    if state is None or not collection_expiry(state.others, draft.wall_ms):
        return False
    draft.expire(0)
    return True
