"""Hashes (V9): HSET, HINCRBY and HDEL."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from ringwise.core.data.record import Sibling, size_of
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types.counter import amount_text, checked_sum, decimal_of, text_of, total_of
from ringwise.core.data.types.or_map import (
    HASH,
    Fields,
)
from ringwise.core.errors import FieldNotANumber
from ringwise.core.operations.long_change import AT_ONCE, in_parts
from ringwise.core.operations.maps import contribute, fields_of, remove_fields, with_headroom
from ringwise.core.operations.row_writes import NewRows, RowWrites, write_rows
from ringwise.core.operations.working_copy import WorkingCopy

_NO_ROWS: NewRows = {}


def hash_set(working_copy: WorkingCopy, bytes_max: int, *pairs: bytes) -> int:
    """Sets fields of a hash, and returns how many of them are new. `pairs` alternates fields and values."""
    # hot path
    if len(pairs) > AT_ONCE:
        return in_parts(working_copy, pairs, lambda part: hash_set(working_copy, bytes_max, *part))
    pending = working_copy.sum
    if type(pending) is RowWrites and pending.goes_on(HASH.entry, ()) and pending.has_room(pairs, bytes_max):
        # An entry may take the place of a version that is not written yet.
        fields = cast("Fields", pending.members)
        unwritten = pending.new
    else:
        fields = fields_of(HASH, working_copy, pairs[::2])
        unwritten = _NO_ROWS
    added = 0
    new: NewRows = {}
    replaced: list[Sibling] = []
    for at in range(0, len(pairs), 2):
        name = pairs[at]
        entry, covered = fields.replaced_by(name, pairs[at + 1])
        if name not in new and name not in unwritten:
            added += not (
                covered and ((len(covered) == 1 and covered[0].content_type == HASH.entry) or fields.of(name).exists)
            )
        new[name] = HASH.entry, entry
        replaced += covered
    if not added and 0 < bytes_max < 2 * size_of(working_copy.written) and _are_no_longer(fields, pairs):
        bytes_max = with_headroom(bytes_max)
    write_rows(working_copy, fields, new, replaced, bytes_max, HASH.noun)
    return added


def _are_no_longer(fields: Fields, pairs: Sequence[bytes]) -> bool:
    return all(len(value) <= len(fields.of(name).value) for name, value in zip(pairs[::2], pairs[1::2], strict=True))


def hash_increment(
    working_copy: WorkingCopy, bytes_max: int, name: bytes, amount: bytes, is_decimal: bool = False
) -> bytes:
    """Adds an amount to a field of a hash, and returns the field's new value as text."""
    fields = fields_of(HASH, working_copy, (name,))
    field = fields.of(name)
    actor = working_copy.dots.last_actor(working_copy.written)
    checked_sum(field, decimal_of(amount) if is_decimal else int(amount), FieldNotANumber)
    own = amount_text(total_of(amount, [maps.amount_of(each) for each in field.counted if each.actor == actor]))
    value = total_of(field.payload, [own, *[maps.amount_of(each) for each in field.counted if each.actor != actor]])
    contribute(working_copy, fields, name, field, actor, own, bytes_max)
    return text_of(value)


def hash_remove(working_copy: WorkingCopy, *names: bytes) -> int:
    return remove_fields(working_copy, fields_of(HASH, working_copy), names)
