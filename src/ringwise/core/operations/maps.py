"""Hashes and sorted sets (V9): HSET, ZADD and their kin. A score has eight bytes.

A change writes a version for each field. If that replaces a version on which a cut depends, it writes a mark with the cut, too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from math import inf, isnan

from ringwise.core.data import or_map as maps
from ringwise.core.data import versions
from ringwise.core.data.counter import amount_text, checked_sum, decimal_of, last_of_each_actor, total_of
from ringwise.core.data.indexed_collection import IndexedCollection
from ringwise.core.data.or_map import HASH, SORTED, Fields, Kind, Payload, pack_field, score_bytes, score_from
from ringwise.core.data.or_set import MARK, mark_value
from ringwise.core.data.sorted_ranges import Range, Ranked, ranked
from ringwise.core.errors import FieldNotANumber, ScoreNotANumber, WrongType
from ringwise.core.operations.draft import GT, LT, NX, XX, Draft
from ringwise.core.operations.long_change import AT_ONCE, in_parts

COUNTS_CHANGED = 16  # ZADD with CH


def _fields(kind: Kind, draft: Draft, names: Iterable[bytes] = ()) -> Fields:
    """With `names`, it may lack other fields. Raises WrongType."""
    record = draft.record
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
    """`pairs`: field, value, … Returns how many fields are new."""
    if len(pairs) > AT_ONCE:
        return in_parts(draft, pairs, lambda part: hash_set(draft, bytes_max, *part))
    fields, added = _fields(HASH, draft, pairs[::2]), 0
    values: dict[bytes, Payload] = {}
    for at in range(0, len(pairs), 2):
        added += pairs[at] not in values and fields.value(pairs[at]) is None
        values[pairs[at]] = pairs[at + 1]
    _write_entries(draft, fields, values, bytes_max)
    return added


def score_set(draft: Draft, bytes_max: int, conditions: int, *pairs: bytes) -> int:
    """`pairs`: member, score, … Returns how many members are new, or have another score if that counts."""
    if len(pairs) > AT_ONCE:
        return in_parts(draft, pairs, lambda part: score_set(draft, bytes_max, conditions, *part))
    fields, count = _fields(SORTED, draft, pairs[::2]), 0
    chosen: dict[bytes, Payload] = {}
    for at in range(0, len(pairs), 2):
        member, payload = pairs[at], pairs[at + 1]
        old = score_from(chosen[member]) if member in chosen else fields.score(member)
        if not conditions or _meets(old, score_from(payload), conditions):
            count += old is None or bool(conditions & COUNTS_CHANGED and old != score_from(payload))
            chosen[member] = payload
    if chosen:
        _write_entries(draft, fields, chosen, bytes_max)
    return count


def _meets(old: float | None, new: float, conditions: int) -> bool:
    """NX: only new members; XX: only present ones; GT and LT: present members only if their score becomes greater, or less."""
    if old is None:
        return not conditions & XX
    return not (conditions & NX or (conditions & GT and new <= old) or (conditions & LT and new >= old))


def _write_entries(draft: Draft, fields: Fields, payloads: Mapping[bytes, Payload], bytes_max: int) -> None:
    """Writes an entry for each field, which replaces the known versions of it."""
    added, marks = fields.mark(fields.cut)
    replaced = fields.obsolete + marks
    for name, payload in payloads.items():
        entry, covered = fields.replaced_by(name, payload)
        added.append((fields.kind.entry, entry))
        replaced += covered
    draft.write_each(added, replaced, bytes_max, fields.kind.noun)


def hash_increment(draft: Draft, bytes_max: int, field: bytes, amount: bytes, is_decimal: bool = False) -> None:
    fields = _fields(HASH, draft, [field])
    checked_sum(fields.of(field), decimal_of(amount) if is_decimal else int(amount), FieldNotANumber)
    _contribute(draft, fields, field, lambda amounts: amount_text(total_of(amount, amounts)), bytes_max)


def score_increment(draft: Draft, bytes_max: int, conditions: int, member: bytes, amount: Payload) -> bool:
    """Returns whether the sum meets the conditions. Raises ScoreNotANumber."""
    fields = _fields(SORTED, draft, [member])
    old = fields.score(member)
    if not _meets(old, inf, conditions & (NX | XX)):
        return False
    new = (old or 0.0) + score_from(amount)
    if isnan(new):
        raise ScoreNotANumber

    def total(amounts: list[Payload]) -> Payload:
        return score_bytes(maps.sum_of_scores([score_from(each) for each in (amount, *amounts)]))

    if is_met := _meets(old, new, conditions):
        _contribute(draft, fields, member, total, bytes_max)
    return is_met


def _contribute(
    draft: Draft, fields: Fields, name: bytes, total: Callable[[list[bytes]], bytes], bytes_max: int
) -> None:
    """Writes this actor's contribution to a field. It replaces the last ones, whose amounts `total` adds to the new one."""
    field, kind = fields.of(name), fields.kind
    own = field.of_actor(actor := draft.dots.last_actor(draft.record))
    added, marks = fields.mark(fields.cut)
    amounts = [maps.amount_of(each) for each in last_of_each_actor(own)]
    added.append((kind.contribution, pack_field(name, field.tag + total(amounts))))
    draft.write_each(
        added, [*fields.obsolete, *marks, *own], bytes_max, kind.noun, draft.origin(actor, field.base, field.counted)
    )


def hash_remove(draft: Draft, *names: bytes) -> int:
    return _remove(draft, _fields(HASH, draft), names)


def score_remove(draft: Draft, *members: bytes) -> int:
    return _remove(draft, _fields(SORTED, draft), members)


def score_pop(draft: Draft, count: int, highest: bool) -> Ranked:
    """Removes the members with the lowest or highest scores, and returns them in this order."""
    fields = _fields(SORTED, draft)
    members = ranked(fields.scores())
    chosen = list(members[: -count - 1 : -1] if highest else members[:count])
    _remove(draft, fields, [member for _, member in chosen])
    return chosen


def score_take(draft: Draft, count: int, highest: bool) -> Ranked:
    """The same for ZMPOP and the blocking pops, as an operation that replies (core/operations/table.py)."""
    return score_pop(draft, count, highest)


def score_remove_range(draft: Draft, by: bytes, start: bytes, stop: bytes) -> int:
    fields = _fields(SORTED, draft)
    return _remove(draft, fields, [member for _, member in Range(by, start, stop).of(ranked(fields.scores()))])


def _remove(draft: Draft, fields: Fields, names: Sequence[bytes]) -> int:
    """Returns how many there were. If a field was incremented, a version of it stays, so that no late contribution brings its
    total back."""
    if len(names) > AT_ONCE:
        return in_parts(draft, names, lambda part: _remove(draft, _fields(fields.kind, draft), part))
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


def replace_all(draft: Draft, kind: Kind, bytes_max: int, entries: list[tuple[str, bytes]]) -> None:
    """Replaces everything that is known by this collection. A mark with the greatest stamp is the cut, so that no late
    contribution is added to it."""
    record = draft.record
    marks = [(MARK, mark_value(versions.living_versions(record), versions.max_stamp(record)))] if record else []
    draft.write_each(marks + entries, None, bytes_max, kind.noun)
