"""Hashes and sorted sets (V9): HSET, ZADD and their kin.

A change writes a version for each field. If that replaces a version on which a cut depends, it writes a mark with the cut, too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from math import inf, isnan

import msgspec

from ringwise.core.data import or_map as maps
from ringwise.core.data import or_set as sets
from ringwise.core.data import versions
from ringwise.core.data.counter import Number, add, amount_text, checked_sum, decimal_of, last_of_each_actor, number_of
from ringwise.core.data.dots import DotSource
from ringwise.core.data.indexed_collection import covering, with_confirmation
from ringwise.core.data.or_map import HASH, SORTED, Fields, Kind, Payload, pack_field, score_bytes, score_from
from ringwise.core.data.sorted_ranges import Range, Ranked, ranked
from ringwise.core.data.versions import Write
from ringwise.core.errors import FieldNotANumber, ScoreNotANumber, WrongType
from ringwise.core.operations.change import GT, LT, NX, XX, Arguments, Change, as_bytes, as_int, check_kind, check_size


class SetFields(Change, frozen=True):
    """HSET: an entry for each field."""

    pairs: tuple[tuple[bytes, bytes], ...]
    bytes_max: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        fields = _fields(HASH, record, wall_ms)
        return _write_entries(dots, record, fields, dict(self.pairs), stamp, self.bytes_max)

    def then(self, later: Change) -> Change | None:
        if isinstance(later, SetFields) and later.bytes_max == self.bytes_max:
            return SetFields(self.pairs + later.pairs, self.bytes_max)
        return None


class SetScores(Change, frozen=True):
    """ZADD: an entry for each member that meets the conditions."""

    pairs: tuple[tuple[bytes, float], ...]
    conditions: int
    bytes_max: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        fields = _fields(SORTED, record, wall_ms)
        scores = {name: field.score for name in dict(self.pairs) if (field := fields.of(name)).exists}
        chosen = apply_conditions(scores, self.pairs, self.conditions).chosen
        if not chosen:
            return with_confirmation(record, [name for name, _ in self.pairs])
        payloads = {member: score_bytes(score) for member, score in chosen.items()}
        changed = _write_entries(dots, record, fields, payloads, stamp, self.bytes_max)
        return with_confirmation(changed, [name for name, _ in self.pairs if name not in chosen])

    def then(self, later: Change) -> Change | None:
        if isinstance(later, SetScores) and (later.conditions, later.bytes_max) == (self.conditions, self.bytes_max):
            return SetScores(self.pairs + later.pairs, self.conditions, self.bytes_max)
        return None


class ScoreChanges(msgspec.Struct):
    """The effect of ZADD: the scores to write, and how many members are new, or get another score."""

    chosen: dict[bytes, float]
    added: int = 0
    updated: int = 0


def apply_conditions(
    scores: Mapping[bytes, float], pairs: Sequence[tuple[bytes, float]], conditions: int
) -> ScoreChanges:
    """Applies the pairs of ZADD to the present scores, one after another."""
    changes = ScoreChanges({})
    for member, score in pairs:
        old = changes.chosen.get(member, scores.get(member))
        if meets_conditions(old, score, conditions):
            changes.added += old is None
            changes.updated += old is not None and old != score
            changes.chosen[member] = score
    return changes


def meets_conditions(old: float | None, new: float, conditions: int) -> bool:
    """NX: only new members; XX: only present ones; GT and LT: present members only if their score becomes greater, or less."""
    if old is None:
        return not conditions & XX
    return not (conditions & NX or (conditions & GT and new <= old) or (conditions & LT and new >= old))


def _fields(kind: Kind, record: bytes, wall_ms: int) -> Fields:
    check_kind(record, kind.entry, wall_ms)
    return versions.fields_in(kind, record, wall_ms)


def _write_entries(
    dots: DotSource, record: bytes, fields: Fields, payloads: Mapping[bytes, Payload], stamp: int, bytes_max: int
) -> bytes:
    """Writes an entry for each field, which replaces the known versions of it."""
    kind = fields.kind
    added, marks = fields.mark(fields.cut)
    replaced = [*fields.obsolete, *marks]
    for name, payload in payloads.items():
        entry, covered = fields.replaced_by(name, payload)
        added.append((kind.entry, entry))
        replaced += covered
    return check_size(dots.write_each(record, added, covering(replaced), stamp), bytes_max, kind.noun)


class AddToField(Change, frozen=True):
    """HINCRBY and HINCRBYFLOAT: a new contribution of this actor to the field."""

    field: bytes
    amount: Number
    bytes_max: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        fields = _fields(HASH, record, wall_ms)
        checked_sum(fields.of(self.field), self.amount, FieldNotANumber)  # raises a Failure if there is no sum

        def total(amounts: list[bytes]) -> bytes:
            total = self.amount
            for amount in amounts:
                total = add(total, number_of(amount))
            return amount_text(total)

        return _contribute(dots, record, fields, self.field, total, stamp, self.bytes_max)


class AddToScore(Change, frozen=True):
    """ZINCRBY and ZADD INCR: a new contribution of this actor to the score, if the sum meets the conditions."""

    member: bytes
    amount: float
    conditions: int
    bytes_max: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        fields = _fields(SORTED, record, wall_ms)
        field = fields.of(self.member)
        if new_score(field.score if field.exists else None, self.amount, self.conditions) is None:
            return with_confirmation(record, [self.member])

        def total(amounts: list[bytes]) -> bytes:
            return score_bytes(maps.sum_of_scores([self.amount, *map(score_from, amounts)]))

        return _contribute(dots, record, fields, self.member, total, stamp, self.bytes_max)


def new_score(old: float | None, amount: float, conditions: int) -> float | None:
    """The score after ZADD INCR; None if it does not meet the conditions. Raises ScoreNotANumber."""
    if not meets_conditions(old, inf if conditions & GT else -inf, conditions & (NX | XX)):
        return None
    new = amount if old is None else old + amount
    if isnan(new):
        raise ScoreNotANumber
    return new if meets_conditions(old, new, conditions) else None


def _contribute(
    dots: DotSource,
    record: bytes,
    fields: Fields,
    name: bytes,
    total: Callable[[list[bytes]], bytes],
    stamp: int,
    bytes_max: int,
) -> bytes:
    """Writes this actor's contribution to a field. It replaces the last ones, whose amounts `total` adds to the new one."""
    field, kind = fields.of(name), fields.kind
    own = field.of_actor(dots.last_actor(record))
    added, marks = fields.mark(fields.cut)
    amounts = [maps.amount_of(each) for each in last_of_each_actor(own)]
    added.append((kind.contribution, pack_field(name, field.tag + total(amounts))))
    replaced = [*fields.obsolete, *marks, *own]
    return check_size(dots.write_each(record, added, covering(replaced), stamp), bytes_max, kind.noun)


class RemoveFields(Change, frozen=True):
    """HDEL and ZREM: replaces the known versions of these fields. If a field was incremented, a version of it stays, so that no
    late contribution brings its total back."""

    entry: str  # of the kind
    names: tuple[bytes, ...]

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        kind = maps.KINDS[self.entry]
        fields = _fields(kind, record, wall_ms)
        removed = {name: field for name in self.names if (field := fields.of(name)).exists}
        if not removed:
            return with_confirmation(record, self.names)
        replaced = [version for field in removed.values() for version in field.versions]
        if len(removed) == fields.count:  # a later collection under this key begins without an expiry
            replaced += fields.registers
        added = [(kind.removal, pack_field(name)) for name, field in removed.items() if field.was_added_to]
        if not added:  # a mark, because the greatest stamp must not fall
            added, marks = fields.mark(fields.cut, always=True)
            replaced += marks
        return dots.write_each(record, added, covering(replaced), stamp)


class StoreAll(Change, frozen=True):
    """COPY, ZRANGESTORE and its kin: replaces everything that is known by this collection, or deletes the key if it is empty.

    A mark with the greatest stamp is the cut, so that no late contribution is added to the new collection.
    """

    entry: str  # of the kind
    items: tuple[tuple[bytes, Payload], ...]
    bytes_max: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        if not self.items:
            return (
                dots.write(record, Write(b"", tombstone=True), stamp)
                if versions.visible_version(record, wall_ms)
                else record
            )
        added = (
            [(sets.MARK, sets.mark_value(versions.living_versions(record), versions.max_stamp(record)))]
            if record
            else []
        )
        added += [(self.entry, maps.entry_of(name, payload)) for name, payload in dict(self.items).items()]
        changed = dots.write_each(record, added, versions.context_of(record), stamp)
        return check_size(changed, self.bytes_max, maps.KINDS[self.entry].noun)


def hash_set(_record: bytes, arguments: Arguments, _wall_ms: int) -> Change:
    """HSET: (most bytes of a hash, field, value, …)."""
    bytes_max, *pairs = arguments
    return SetFields(tuple(_pairs(pairs)), as_int(bytes_max))


def hash_increment(_record: bytes, arguments: Arguments, _wall_ms: int) -> Change:
    """HINCRBY and HINCRBYFLOAT: (most bytes of a hash, field, amount as text, 1 if it is a decimal number)."""
    bytes_max, field, text, is_decimal = arguments
    amount = decimal_of(as_bytes(text)) if is_decimal else int(text)
    return AddToField(as_bytes(field), amount, as_int(bytes_max))


def hash_remove(record: bytes, arguments: Arguments, wall_ms: int) -> Change | None:
    """HDEL: (fields)."""
    fields = versions.fields(record, wall_ms)
    if fields is None:
        raise WrongType
    names = tuple(map(as_bytes, arguments))
    return RemoveFields(HASH.entry, names) if not fields.keys().isdisjoint(names) else None


def score_set(_record: bytes, arguments: Arguments, _wall_ms: int) -> Change:
    """ZADD: (most bytes of a sorted set, conditions, member, score, …). A score has eight bytes."""
    bytes_max, conditions, *pairs = arguments
    scores = tuple((member, score_from(score)) for member, score in _pairs(pairs))
    return SetScores(scores, as_int(conditions), as_int(bytes_max))


def score_increment(_record: bytes, arguments: Arguments, _wall_ms: int) -> Change:
    """ZINCRBY and ZADD INCR: (most bytes of a sorted set, conditions, member, amount as eight bytes)."""
    bytes_max, conditions, member, amount = arguments
    return AddToScore(as_bytes(member), score_from(as_bytes(amount)), as_int(conditions), as_int(bytes_max))


def score_remove(record: bytes, arguments: Arguments, wall_ms: int) -> Change | None:
    """ZREM: (members)."""
    scores = _scores(record, wall_ms)
    names = dict.fromkeys(map(as_bytes, arguments))
    return _remove(sorted((scores[name], name) for name in names if name in scores))


def score_pop(record: bytes, arguments: Arguments, wall_ms: int) -> Change | None:
    """ZPOPMIN and ZPOPMAX: (how many, 1 for the highest)."""
    count, highest = map(as_int, arguments)
    return _remove(scores_to_pop(ranked(_scores(record, wall_ms)), count, highest))


def scores_to_pop(members: Ranked, count: int, highest: int) -> Ranked:
    """The members that ZPOPMIN or ZPOPMAX removes, in their order."""
    return list(members[: -count - 1 : -1] if highest else members[:count])


def score_remove_range(record: bytes, arguments: Arguments, wall_ms: int) -> Change | None:
    """ZREMRANGEBYRANK and its kin: (kind of range, lower end, upper end)."""
    kind, start, stop = map(as_bytes, arguments)
    return _remove(Range(kind, start, stop).of(ranked(_scores(record, wall_ms))))


def _scores(record: bytes, wall_ms: int) -> Mapping[bytes, float]:
    scores = versions.scores(record, wall_ms)
    if scores is None:
        raise WrongType
    return scores


def _remove(members: Ranked) -> Change | None:
    return RemoveFields(SORTED.entry, tuple(member for _, member in members)) if members else None


def _pairs(flat: Arguments) -> Iterator[tuple[bytes, bytes]]:
    for name, payload in zip(flat[::2], flat[1::2], strict=True):
        yield as_bytes(name), as_bytes(payload)
