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
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.long_change import AT_ONCE, in_parts
from ringwise.core.operations.maps import contribute, fields_of, remove_fields, with_headroom
from ringwise.core.operations.row_writes import NewRows, RowWrites, write_rows

_NO_ROWS: NewRows = {}


def hash_set(draft: Draft, bytes_max: int, *pairs: bytes) -> int:
    """`pairs`: field, value, … Returns how many fields are new."""
    # hot path
    if len(pairs) > AT_ONCE:
        return in_parts(draft, pairs, lambda part: hash_set(draft, bytes_max, *part))
    pending = draft.sum
    if type(pending) is RowWrites and pending.goes_on(HASH.entry, ()) and pending.has_room(pairs, bytes_max):
        # An entry may take the place of a version that is not written yet.
        fields = cast("Fields", pending.members)
        unwritten = pending.new
    else:
        fields = fields_of(HASH, draft, pairs[::2])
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
    if not added and 0 < bytes_max < 2 * size_of(draft.written) and _are_no_longer(fields, pairs):
        bytes_max = with_headroom(bytes_max)
    write_rows(draft, fields, new, replaced, bytes_max, HASH.noun)
    return added


def _are_no_longer(fields: Fields, pairs: Sequence[bytes]) -> bool:
    return all(len(value) <= len(fields.of(name).value) for name, value in zip(pairs[::2], pairs[1::2], strict=True))


def hash_increment(draft: Draft, bytes_max: int, name: bytes, amount: bytes, is_decimal: bool = False) -> bytes:
    """Returns the value."""
    fields = fields_of(HASH, draft, (name,))
    field = fields.of(name)
    actor = draft.dots.last_actor(draft.written)
    checked_sum(field, decimal_of(amount) if is_decimal else int(amount), FieldNotANumber)
    own = amount_text(total_of(amount, [maps.amount_of(each) for each in field.counted if each.actor == actor]))
    value = total_of(field.payload, [own, *[maps.amount_of(each) for each in field.counted if each.actor != actor]])
    contribute(draft, fields, name, field, actor, own, bytes_max)
    return text_of(value)


def hash_remove(draft: Draft, *names: bytes) -> int:
    return remove_fields(draft, fields_of(HASH, draft), names)
