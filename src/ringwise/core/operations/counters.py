"""Counters (V9): INCR and its kin."""

from __future__ import annotations

import re

from msgspec import Struct

from ringwise.core.data import record as records
from ringwise.core.data.collections.collection_changes import covering
from ringwise.core.data.merging import increments, reading, versions
from ringwise.core.data.record import FORM_AT, GENERAL, Sibling
from ringwise.core.data.types import hyperloglog
from ringwise.core.data.types.counter import (
    CONTRIBUTION,
    EXPIRY,
    INTEGER_MAX,
    NO_CUT,
    Number,
    VisibleValue,
    add,
    amount_in,
    amount_text,
    checked_sum,
    decimal_of,
    has_expired,
    is_session,
    number_of,
    session_actor,
)
from ringwise.core.errors import SequenceGap, TooManySessions, WrongType
from ringwise.core.hybrid_clock import stamp_above
from ringwise.core.operations.field_expiry import end_with_last_field
from ringwise.core.operations.working_copy import WorkingCopy

SESSIONS_MAX = 1000  # The sessions of one key are limited, because its context keeps twenty bytes for each.
_FROM_ZERO = re.compile(NO_CUT + rb"(-?[1-9][0-9]{0,17}|0)").fullmatch


class _Sum(Struct, gc=False):
    """Increments that are not in the record yet. They are written together, as this node's new share of the counter."""

    tag: bytes
    base: Sibling | None
    counted: list[Sibling]  # the contributions that make up the counter
    replaced: list[Sibling]
    number: Number
    amount: Number

    def write(self, working_copy: WorkingCopy) -> None:
        total = self.amount
        counted = self.counted
        actor = working_copy.dots.last_actor(working_copy.whole()) if counted else b""
        for each in counted:
            if each.actor == actor:
                is_whole_sum = self.base is None and len(counted) == 1 and type(self.number) is int
                total = self.number if is_whole_sum else add(total, number_of(amount_in(each.value)))
                self.replaced.append(each)
        text = b"%d" % total if type(total) is int else amount_text(total)
        working_copy.contribute(self.tag + text, self.replaced, working_copy.origin(actor, self.base, counted))


def increment(working_copy: WorkingCopy, amount: bytes, is_decimal: bool = False) -> Number:
    """Adds to a counter, and returns the new value. Raises a Failure if the key holds no number, or the sum overflows."""
    # hot path
    added = decimal_of(amount) if is_decimal else 1 if amount == b"1" else int(amount)
    pending = working_copy.sum
    if type(pending) is _Sum and type(pending.number) is int:
        pending.number, pending.amount = checked_sum(pending, added), add(pending.amount, added)
    elif (pending := _begun_at_zero(working_copy.whole(), working_copy.wall_ms, added)) is not None:
        is_in_range = type(added) is int and -INTEGER_MAX <= (total := pending.number + added) <= INTEGER_MAX
        pending.number = total if is_in_range else checked_sum(pending, added)
    else:
        siblings, value = _number(working_copy)
        leftovers = _leftovers(siblings, value, working_copy.wall_ms)
        pending = _Sum(value.tag, value.base, value.contributions, leftovers, checked_sum(value, added), added)
    working_copy.sum = pending
    return pending.number


def _begun_at_zero(record: bytes, wall_ms: int, amount: Number) -> _Sum | None:
    """Returns a `_Sum` that adds `amount` to an absent key or a simple counter, or None for any other record. A simple
    counter has only integer increments, was never SET, and has not expired. The sum's `number` is the value before the
    increment.
    """
    # hot path
    number = 0
    counted = []
    actor = b""
    if record and record[FORM_AT] != GENERAL:
        return None
    for each in records.unpack(record).siblings if record else ():
        if each.content_type == CONTRIBUTION and each.actor != actor and (whole := _FROM_ZERO(each.value)):
            number = number + int(whole[1])
            actor = each.actor
            counted.append(each)
        elif each.content_type != EXPIRY or 0 < each.expiry_ms <= wall_ms:
            return None
    return _Sum(NO_CUT, None, counted, [], number, amount)


def increment_once(working_copy: WorkingCopy, amount: int, session: bytes, counter: int) -> bool:
    """Adds `amount` to a counter exactly once, for RW.INCR. Returns True, and adds nothing, if it was added before.

    `counter` numbers the increments of the client's `session`, and SequenceGap is raised if an earlier one is missing. The
    two form the dot of the new version, so the increment counts once even if two nodes write it at the same time.
    """
    actor = session_actor(session)
    record = working_copy.record
    last = increments.last_counter(record, actor)
    if counter <= last:
        return True
    if counter > last + 1:
        raise SequenceGap(counter, last)
    siblings, value = _number(working_copy)
    record = working_copy.record  # which may have lost an expiry
    if not last and sum(map(is_session, versions.seen_dots(record).vector)) >= SESSIONS_MAX:
        raise TooManySessions(SESSIONS_MAX)
    checked_sum(value, amount)
    total = amount + sum(int(amount_in(each.value)) for each in value.contributions if each.actor == actor)
    replaced = [each for each in siblings if each.actor == actor] + _leftovers(siblings, value, working_copy.wall_ms)
    origin = working_copy.origin(actor, value.base, value.contributions)
    stamp = stamp_above(versions.max_stamp(record), working_copy.stamp or working_copy.clock.issue())
    version = Sibling(actor, counter, stamp, 0, origin, CONTRIBUTION, False, value.tag + b"%d" % total)
    working_copy.record = increments.with_session_version(record, version, covering(replaced))
    return False


def _number(working_copy: WorkingCopy) -> tuple[list[Sibling], VisibleValue]:
    """Returns the key's versions, and the counter value that they show. Raises WrongType for a collection or a HyperLogLog."""
    record = working_copy.record
    siblings = (
        reading.beside_members(record) if record and record[FORM_AT] > GENERAL else records.unpack(record).siblings
    )
    value = VisibleValue(siblings, working_copy.wall_ms)
    if not value.is_alone:
        if (live := working_copy.string()) is None and end_with_last_field(working_copy):
            return _number(working_copy)
        if live is not None and live.content_type == hyperloglog.ESTIMATE:
            raise WrongType
    return siblings, value


def _leftovers(siblings: list[Sibling], value: VisibleValue, wall_ms: int) -> list[Sibling]:
    """Returns the versions that remain of an expired value, which the next increment has to replace.

    It leaves out the duplicate of a live increment, which exists if two nodes have written the same RW.INCR (V9).
    """
    if value.base is not None or len(siblings) == len(value.contributions) + (value.expiry_ms > 0):
        return []
    counted = records.dots_in(value.contributions)
    return [
        each
        for each in siblings
        if (has_expired(each.expiry_ms, wall_ms) if each.content_type == EXPIRY else each.dot not in counted)
    ]
