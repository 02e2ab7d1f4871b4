"""Hashes and sorted sets (V9): HSET, ZADD and their kin. A score has eight bytes.

A change writes a version for each field. If that replaces a version on which a cut depends, it writes a mark with the cut, too.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache, partial
from math import inf, isnan
from typing import cast

from ringwise.core.data.collections.collection_sync import RECORD_BYTES_MAX
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging import versions
from ringwise.core.data.record import Sibling, size_of
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types.counter import amount_text, checked_sum, decimal_of, text_of, total_of
from ringwise.core.data.types.or_map import (
    HASH,
    SORTED,
    Field,
    Fields,
    Kind,
    Payload,
    pack_field,
    score_bytes,
    score_from,
    score_in,
    sum_of_scores,
)
from ringwise.core.data.types.or_set import MARK, mark_value
from ringwise.core.data.types.sorted_set import LEX, Range, Ranked, rank_of, ranked
from ringwise.core.errors import FieldNotANumber, ScoreNotANumber, WrongType
from ringwise.core.operations.draft import GT, LT, NX, XX, Draft
from ringwise.core.operations.long_change import AT_ONCE, check_removal, in_parts
from ringwise.core.operations.row_writes import NewRows, RowWrites, write_rows

COUNTS_CHANGED = 16  # ZADD with CH
_NO_ROWS: NewRows = {}


def fields_of(kind: Kind, draft: Draft, names: Sequence[bytes] = ()) -> Fields:
    """With `names`, it may lack other fields. Raises WrongType. HOT"""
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


def hash_set(draft: Draft, bytes_max: int, *pairs: bytes) -> int:
    """`pairs`: field, value, … Returns how many fields are new. HOT"""
    if len(pairs) > AT_ONCE:
        return in_parts(draft, pairs, lambda part: hash_set(draft, bytes_max, *part))
    pending = draft.sum
    if type(pending) is RowWrites and pending.goes_on(HASH.entry, ()) and pending.has_room(pairs, bytes_max):
        # An entry may take the place of a version that is not written yet.
        fields, unwritten = cast("Fields", pending.members), pending.new
    else:
        fields, unwritten = fields_of(HASH, draft, pairs[::2]), _NO_ROWS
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


def score_set(draft: Draft, bytes_max: int, conditions: int, *pairs: bytes) -> int:
    """`pairs`: member, score, … Returns how many members are new, or have another score if that counts."""
    if len(pairs) > AT_ONCE:
        return in_parts(draft, pairs, lambda part: score_set(draft, bytes_max, conditions, *part))
    fields, count, adds = fields_of(SORTED, draft, pairs[::2]), 0, False
    chosen: dict[bytes, Payload] = {}
    for at in range(0, len(pairs), 2):
        member, payload = pairs[at], pairs[at + 1]
        old = score_from(chosen[member]) if member in chosen else fields.score(member)
        if not conditions or _meets(old, score_from(payload), conditions):
            count += old is None or bool(conditions & COUNTS_CHANGED and old != score_from(payload))
            adds |= old is None
            chosen[member] = payload
    if chosen:
        _write_entries(draft, fields, chosen, bytes_max if adds else with_headroom(bytes_max))
    return count


def _meets(old: float | None, new: float, conditions: int) -> bool:
    """NX: only new members; XX: only present ones; GT and LT: present members only if their score becomes greater, or less."""
    if old is None:
        return not conditions & XX
    return not (conditions & NX or (conditions & GT and new <= old) or (conditions & LT and new >= old))


def _write_entries(draft: Draft, fields: Fields, payloads: Mapping[bytes, Payload], bytes_max: int) -> None:
    """Writes an entry for each field, which replaces the known versions of it."""
    new: NewRows = {}
    replaced: list[Sibling] = []
    for name, payload in payloads.items():
        entry, covered = fields.replaced_by(name, payload)
        new[name] = fields.kind.entry, entry
        replaced += covered
    write_rows(draft, fields, new, replaced, bytes_max, fields.kind.noun)


def _are_no_longer(fields: Fields, pairs: Sequence[bytes]) -> bool:
    return all(len(value) <= len(fields.of(name).value) for name, value in zip(pairs[::2], pairs[1::2], strict=True))


@cache
def with_headroom(bytes_max: int) -> int:
    """The limit for a change of present members. It adds no data, but its versions take room."""
    return max(bytes_max, min(bytes_max * 3 // 2, RECORD_BYTES_MAX))


def hash_increment(draft: Draft, bytes_max: int, name: bytes, amount: bytes, is_decimal: bool = False) -> bytes:
    """Returns the value."""
    fields = fields_of(HASH, draft, (name,))
    field, actor = fields.of(name), draft.dots.last_actor(draft.written)
    checked_sum(field, decimal_of(amount) if is_decimal else int(amount), FieldNotANumber)
    own = amount_text(total_of(amount, [maps.amount_of(each) for each in field.counted if each.actor == actor]))
    value = total_of(field.payload, [own, *[maps.amount_of(each) for each in field.counted if each.actor != actor]])
    _contribute(draft, fields, name, field, actor, own, bytes_max)
    return text_of(value)


def score_increment(draft: Draft, bytes_max: int, conditions: int, member: bytes, amount: Payload) -> float | None:
    """Returns the score; None if it would not meet the conditions. Raises ScoreNotANumber. HOT"""
    fields = fields_of(SORTED, draft, (member,))
    field, actor = fields.of(member), draft.dots.last_actor(draft.written)
    old = fields.score(member)
    if conditions and not _meets(old, inf, conditions & (NX | XX)):
        return None
    own = score_from(amount)
    if isnan(new := (old or 0.0) + own):
        raise ScoreNotANumber
    if conditions and not _meets(old, new, conditions):
        return None
    parts = [] if field.base is None else [score_in(field.base)]
    for each in field.counted:
        if each.actor == actor:
            own = sum_of_scores((own, score_in(each)))
        else:
            parts.append(score_in(each))
    _contribute(draft, fields, member, field, actor, score_bytes(own), bytes_max)
    return sum_of_scores((*parts, own))


def _contribute(
    draft: Draft, fields: Fields, name: bytes, field: Field, actor: bytes, total: bytes, bytes_max: int
) -> None:
    """Writes this actor's contribution to a field, in the place of its last ones."""
    new = {name: (fields.kind.contribution, pack_field(name, field.tag + total))}
    origin = draft.origin(actor, field.base, field.counted)
    bytes_max = with_headroom(bytes_max) if field.exists else bytes_max
    replaced = field.of_actor(actor)
    replaced += field.ended
    write_rows(draft, fields, new, replaced, bytes_max, fields.kind.noun, origin)


def hash_remove(draft: Draft, *names: bytes) -> int:
    return _remove(draft, fields_of(HASH, draft), names)


def score_remove(draft: Draft, *members: bytes) -> int:
    return _remove(draft, fields_of(SORTED, draft), members)


def score_pop(draft: Draft, count: int, highest: bool) -> Ranked:
    """Removes the members with the lowest or highest scores, and returns them in this order."""
    fields = fields_of(SORTED, draft)
    members = ranked(fields.scores())
    chosen = list(members[: -count - 1 : -1] if highest else members[:count])
    _remove(draft, fields, [member for _, member in chosen])
    return chosen


def score_take(draft: Draft, count: int, highest: bool) -> Ranked:
    """The same for ZMPOP and the blocking pops, as an operation that replies (core/operations/table.py)."""
    return score_pop(draft, count, highest)


def score_remove_range(draft: Draft, by: bytes, start: bytes, stop: bytes) -> int:
    fields = fields_of(SORTED, draft)
    range_, members = Range(by, start, stop), ranked(fields.scores())
    if len(members) > AT_ONCE:
        check_removal(size_of(draft.written), len(range_.ranks_in(members)), is_scattered=True)
    return _remove(draft, fields, [member for _, member in range_.of(members)])


def score_remove_part(
    draft: Draft, by: bytes, start: bytes, stop: bytes, most: int, *rest: bytes
) -> tuple[int, list[bytes]]:
    """The same for up to `most` members. Returns how many, and the `rest` with which it goes on, if there is any: the score and
    the name of its first member, and of its last one. So ranks count as they were at the first part."""
    fields = fields_of(SORTED, draft)
    range_, members = Range(by, start, stop), ranked(fields.scores())
    if rest:
        first, behind = (score_from(rest[0]), rest[1]), (score_from(rest[2]), rest[3] + b"\0")
        ranks = range(rank_of(members, first), rank_of(members, behind))
    else:
        ranks = range_.ranks_in(members)
    part, left = members[ranks.start : ranks.start + len(ranks[:most])], ranks[most:]
    ends = [members[left[0]], members[left[-1]]] if left else []
    count = _remove(draft, fields, [member for _, member in (range_.of(part) if by == LEX else part)])
    return count, [each for score, member in ends for each in (score_bytes(score), member)]


def _remove(draft: Draft, fields: Fields, names: Sequence[bytes]) -> int:
    """Returns how many there were. If a field was incremented, a version of it stays, so that no late contribution brings its
    total back."""
    if len(names) > AT_ONCE:
        return in_parts(draft, names, lambda part: _remove(draft, fields_of(fields.kind, draft), part))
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


def store_all(draft: Draft, kind: Kind, bytes_max: int, *pairs: bytes) -> None:
    if len(pairs) > AT_ONCE:
        add = partial(hash_set, draft, bytes_max) if kind is HASH else partial(score_set, draft, bytes_max, 0)
        in_parts(draft, pairs, lambda part: add(*part), lambda part: store_all(draft, kind, bytes_max, *part))
        return
    payloads = dict(zip(pairs[::2], pairs[1::2], strict=True))
    replace_all(draft, kind, bytes_max, [(kind.entry, maps.entry_of(*each)) for each in payloads.items()])


def replace_all(draft: Draft, kind: Kind, bytes_max: int, entries: list[tuple[str, bytes]], flags: int = 0) -> None:
    """Replaces everything that is known by this collection. A mark with the greatest stamp is the cut, so that no late
    contribution is added to it."""
    record = draft.record
    marks = [(MARK, mark_value(versions.living_versions(record), versions.max_stamp(record)))] if record else []
    draft.write_each(marks + entries, None, bytes_max, kind.noun, flags)
