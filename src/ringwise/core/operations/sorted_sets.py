"""Sorted sets (V9): ZADD, ZINCRBY, ZREM and their kin. A score has eight bytes."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf, isnan

from ringwise.core.data.record import Sibling, size_of
from ringwise.core.data.types.or_map import (
    SORTED,
    Fields,
    Payload,
    score_bytes,
    score_from,
    score_in,
    sum_of_scores,
)
from ringwise.core.data.types.sorted_set import LEX, Range, Ranked, rank_of, ranked
from ringwise.core.errors import ScoreNotANumber
from ringwise.core.operations.long_change import AT_ONCE, check_removal, in_parts
from ringwise.core.operations.maps import contribute, fields_of, remove_fields, with_headroom
from ringwise.core.operations.row_writes import NewRows, write_rows
from ringwise.core.operations.working_copy import GT, LT, NX, XX, WorkingCopy

COUNTS_CHANGED = 16  # ZADD with CH


def score_set(working_copy: WorkingCopy, bytes_max: int, conditions: int, *pairs: bytes) -> int:
    """Adds members or sets their scores, for ZADD. `pairs` alternates members and encoded scores, and `conditions` has the
    options as bits.

    Returns how many members are new. With the option COUNTS_CHANGED, those with a changed score count too.
    """
    if len(pairs) > AT_ONCE:
        return in_parts(working_copy, pairs, lambda part: score_set(working_copy, bytes_max, conditions, *part))
    fields = fields_of(SORTED, working_copy, pairs[::2])
    count = 0
    adds = False
    chosen: dict[bytes, Payload] = {}
    for at in range(0, len(pairs), 2):
        member = pairs[at]
        payload = pairs[at + 1]
        old = score_from(chosen[member]) if member in chosen else fields.score(member)
        if not conditions or _meets(old, score_from(payload), conditions):
            count += old is None or bool(conditions & COUNTS_CHANGED and old != score_from(payload))
            adds |= old is None
            chosen[member] = payload
    if chosen:
        _write_entries(working_copy, fields, chosen, bytes_max if adds else with_headroom(bytes_max))
    return count


def _meets(old: float | None, new: float, conditions: int) -> bool:
    """Returns whether the options of ZADD let a member go from the score `old`, or from None if it is absent, to `new`."""
    if old is None:
        return not conditions & XX
    return not (conditions & NX or (conditions & GT and new <= old) or (conditions & LT and new >= old))


def _write_entries(
    working_copy: WorkingCopy, fields: Fields, payloads: Mapping[bytes, Payload], bytes_max: int
) -> None:
    new: NewRows = {}
    replaced: list[Sibling] = []
    for name, payload in payloads.items():
        entry, covered = fields.replaced_by(name, payload)
        new[name] = fields.kind.entry, entry
        replaced += covered
    write_rows(working_copy, fields, new, replaced, bytes_max, fields.kind.noun)


def score_increment(
    working_copy: WorkingCopy, bytes_max: int, conditions: int, member: bytes, amount: Payload
) -> float | None:
    """Adds to a member's score, and returns the new one, or None if `conditions` forbid that. Raises ScoreNotANumber for NaN."""
    # hot path
    fields = fields_of(SORTED, working_copy, (member,))
    field = fields.of(member)
    actor = working_copy.dots.last_actor(working_copy.written)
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
    contribute(working_copy, fields, member, field, actor, score_bytes(own), bytes_max)
    return sum_of_scores((*parts, own))


def score_remove(working_copy: WorkingCopy, *members: bytes) -> int:
    return remove_fields(working_copy, fields_of(SORTED, working_copy), members)


def score_pop(working_copy: WorkingCopy, count: int, highest: bool) -> Ranked:
    """Removes up to `count` members with the lowest or highest scores, and returns them in the order of their removal."""
    fields = fields_of(SORTED, working_copy)
    members = ranked(fields.scores())
    chosen = list(members[: -count - 1 : -1] if highest else members[:count])
    remove_fields(working_copy, fields, [member for _, member in chosen])
    return chosen


def score_take(working_copy: WorkingCopy, count: int, highest: bool) -> Ranked:
    """Pops members as `score_pop` does, for ZMPOP and the blocking pops. It has a name of its own so that a node which
    forwards it gets the popped members back, and not the key's records (table.py).
    """
    return score_pop(working_copy, count, highest)


def score_remove_range(working_copy: WorkingCopy, by: bytes, start: bytes, stop: bytes) -> int:
    fields = fields_of(SORTED, working_copy)
    range_ = Range(by, start, stop)
    members = ranked(fields.scores())
    if len(members) > AT_ONCE:
        check_removal(size_of(working_copy.written), len(range_.ranks_in(members)), is_scattered=True)
    return remove_fields(working_copy, fields, [member for _, member in range_.of(members)])


def score_remove_part(
    working_copy: WorkingCopy, by: bytes, start: bytes, stop: bytes, most: int, *rest: bytes
) -> tuple[int, list[bytes]]:
    """Removes up to `most` members of a range. Returns how many it has removed, and the `rest` to pass to the next call,
    which is empty at the end. `rest` has the scores and names of the first and last members left, because ranks shift.
    """
    fields = fields_of(SORTED, working_copy)
    range_ = Range(by, start, stop)
    members = ranked(fields.scores())
    if rest:
        first = (score_from(rest[0]), rest[1])
        behind = (score_from(rest[2]), rest[3] + b"\0")
        ranks = range(rank_of(members, first), rank_of(members, behind))
    else:
        ranks = range_.ranks_in(members)
    part = members[ranks.start : ranks.start + len(ranks[:most])]
    left = ranks[most:]
    ends = [members[left[0]], members[left[-1]]] if left else []
    count = remove_fields(working_copy, fields, [member for _, member in (range_.of(part) if by == LEX else part)])
    return count, [each for score, member in ends for each in (score_bytes(score), member)]
