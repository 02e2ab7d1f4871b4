"""Counters (V9): INCR and its kin."""

from __future__ import annotations

from msgspec import Struct

from ringwise.core.data import hyperloglog, versions
from ringwise.core.data import record as records
from ringwise.core.data.collection_changes import covering
from ringwise.core.data.counter import (
    CONTRIBUTION,
    EXPIRY,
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
from ringwise.core.data.indexed_collection import as_indexed
from ringwise.core.data.record import FORM_AT, GENERAL, Sibling
from ringwise.core.errors import SequenceGap, TooManySessions, WrongType
from ringwise.core.hybrid_clock import stamp_above
from ringwise.core.operations.draft import Draft

SESSIONS_MAX = 1000  # of one key, because the context of the key keeps twenty bytes for each


class _Sum(Struct, gc=False):
    """A new contribution of this actor, with its last one added."""

    siblings: list[Sibling]
    value: VisibleValue
    number: Number
    amount: Number

    def write(self, draft: Draft) -> None:
        value, total = self.value, self.amount
        actor = draft.dots.last_actor(draft.record) if value.contributions else b""
        replaced = _leftovers(self.siblings, value, draft.wall_ms)
        for each in value.contributions:
            if each.actor == actor:
                is_whole_sum = value.base is None and len(value.contributions) == 1 and type(self.number) is int
                total = self.number if is_whole_sum else add(total, number_of(amount_in(each.value)))
                replaced.append(each)
        draft.contribute(value.tag + amount_text(total), replaced, draft.origin(actor, value.base, value.contributions))


def increment(draft: Draft, amount: bytes, is_decimal: bool = False) -> VisibleValue:
    """INCRBY and INCRBYFLOAT. Returns what the increments of this draft add to. Raises a Failure if there is no sum."""
    added, pending = decimal_of(amount) if is_decimal else int(amount), draft.sum
    if type(pending) is _Sum and isinstance(pending.number, int):
        pending.number, pending.amount = checked_sum(pending, added), add(pending.amount, added)
        return pending.value
    siblings, value = _number(draft)
    draft.sum = _Sum(siblings, value, checked_sum(value, added), added)
    return value


def increment_once(draft: Draft, amount: int, session: bytes, counter: int) -> bool:
    """RW.INCR: a contribution of the client's session. Returns whether it has counted before.

    The client numbers its dots, so a repeated increment has the same dot. If two nodes write it at the same time, the versions
    differ in their stamps or bases. Both stay, and one of them is shown.
    """
    actor, record = session_actor(session), draft.record
    last = versions.last_counter(record, actor)
    if counter <= last:
        return True
    if counter > last + 1:
        raise SequenceGap(counter, last)
    siblings, value = _number(draft)
    if not last and sum(map(is_session, versions.seen_dots(record).vector)) >= SESSIONS_MAX:
        raise TooManySessions(SESSIONS_MAX)
    checked_sum(value, amount)
    total = amount + sum(int(amount_in(each.value)) for each in value.contributions if each.actor == actor)
    replaced = [each for each in siblings if each.actor == actor] + _leftovers(siblings, value, draft.wall_ms)
    origin = draft.origin(actor, value.base, value.contributions)
    stamp = stamp_above(versions.max_stamp(record), draft.stamp or draft.clock.issue())
    version = Sibling(actor, counter, stamp, 0, origin, CONTRIBUTION, False, value.tag + b"%d" % total)
    draft.record = versions.with_session_version(record, version, covering(replaced))
    return False


def _number(draft: Draft) -> tuple[list[Sibling], VisibleValue]:
    """The versions of the key, and the value to add to. Raises WrongType."""
    record = draft.record
    if record and record[FORM_AT] > GENERAL and as_indexed(record) is not None:
        draft.string()  # before all its members are listed
    siblings = records.unpack(record).siblings
    value = VisibleValue(siblings, draft.wall_ms)
    if not value.is_alone and (live := draft.string()) is not None and live.content_type == hyperloglog.ESTIMATE:
        raise WrongType
    return siblings, value


def _leftovers(siblings: list[Sibling], value: VisibleValue, wall_ms: int) -> list[Sibling]:
    """The versions that are left of an expired value. Two nodes can have written one increment of a session, with the same dot
    (V9). So if one of these versions counts, the other one is no leftover."""
    if value.base is not None or len(siblings) == len(value.contributions) + (value.expiry_ms > 0):
        return []
    counted = records.dots_in(value.contributions)
    return [
        each
        for each in siblings
        if (has_expired(each.expiry_ms, wall_ms) if each.content_type == EXPIRY else each.dot not in counted)
    ]
