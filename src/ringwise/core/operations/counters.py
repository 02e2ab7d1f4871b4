"""Counters (V9): INCR and its kin."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import structs

from ringwise.core.data import hyperloglog, versions
from ringwise.core.data import record as records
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
    only_values,
    session_actor,
)
from ringwise.core.data.dots import DotSource
from ringwise.core.data.indexed_collection import as_indexed, covering
from ringwise.core.data.record import Record, Sibling
from ringwise.core.data.versions import Write
from ringwise.core.errors import SequenceGap, TooManySessions, WrongType
from ringwise.core.hybrid_clock import stamp_above
from ringwise.core.operations.change import Arguments, Change, as_bytes, as_int

SESSIONS_MAX = 1000  # of one key, because the context of the key keeps twenty bytes for each


class Increment(Change, frozen=True):
    """INCRBY and INCRBYFLOAT: a new contribution of this actor, with its last one added."""

    amount: Number

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        _check_plain(record, wall_ms)
        siblings = records.unpack(record).siblings
        value = VisibleValue(siblings, wall_ms)
        checked_sum(value, self.amount)  # raises a Failure if there is no sum
        actor = dots.last_actor(record)
        replaced = [each for each in value.contributions if each.actor == actor]
        total: Number = self.amount
        for each in replaced:
            total = add(total, number_of(amount_in(each.value)))
        replaced += _leftovers(siblings, value, wall_ms)
        write = Write(value.tag + amount_text(total), content_type=CONTRIBUTION, context=covering(replaced))
        return dots.write(record, write, stamp)

    def then(self, later: Change) -> Change | None:
        """Joins integers of the same sign: if the last sum does not overflow, no sum before it does."""
        if isinstance(later, Increment) and isinstance(self.amount, int) and isinstance(later.amount, int):
            return Increment(self.amount + later.amount) if self.amount * later.amount > 0 else None
        return None

    def reply_states(self, record: bytes, parts: Sequence[Change], wall_ms: int) -> list[bytes]:
        """Each increment gets its own sum, as a plain value."""
        version = versions.visible_version(record, wall_ms)
        if version is None or not versions.is_plain(version):  # the counter has expired since
            return [record] * len(parts)
        total, states = add(number_of(version.value), -self.amount), []
        for part in parts:
            assert isinstance(part, Increment)
            total = add(total, part.amount)
            states.append(
                records.encode(Record([version.dot], [], [structs.replace(version, value=amount_text(total))]))
            )
        return states


class IdempotentIncrement(Change, frozen=True):
    """RW.INCR: a contribution of the client's session. The client numbers its dots, so a repeated increment has the same dot.

    If two nodes write it at the same time, the versions differ in their stamps or bases. Both stay, and one of them is shown.
    """

    amount: int
    actor: bytes
    counter: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        last = versions.last_counter(record, self.actor)
        if self.counter <= last:
            return record  # it has counted already
        if self.counter > last + 1:
            raise SequenceGap(self.counter, last)
        _check_plain(record, wall_ms)
        state = records.unpack(record)
        if not last and sum(is_session(actor) for actor, _ in state.vector) >= SESSIONS_MAX:
            raise TooManySessions(SESSIONS_MAX)
        value = VisibleValue(state.siblings, wall_ms)
        checked_sum(value, self.amount)  # raises a Failure if there is no sum
        total = self.amount + sum(
            int(amount_in(each.value)) for each in value.contributions if each.actor == self.actor
        )
        replaced = [each for each in state.siblings if each.actor == self.actor]
        replaced += _leftovers(state.siblings, value, wall_ms)
        stamp = stamp_above(versions.max_stamp(record), stamp)
        version = Sibling(self.actor, self.counter, stamp, 0, 0, CONTRIBUTION, False, value.tag + b"%d" % total)
        return versions.with_session_version(record, version, covering(replaced))


def _check_plain(record: bytes, wall_ms: int) -> None:
    if as_indexed(record) is None and only_values(records.unpack(record).siblings):
        return  # the usual case, which is cheaper to check
    live = versions.visible_version(record, wall_ms)
    if live is not None and (not versions.is_plain(live) or live.content_type == hyperloglog.ESTIMATE):
        raise WrongType


def _leftovers(siblings: list[Sibling], value: VisibleValue, wall_ms: int) -> list[Sibling]:
    """The versions that are left of an expired value. Two nodes can have written one increment of a session, with the same dot
    (V9). So if one of these versions counts, the other one is no leftover."""
    if value.base is not None:
        return []
    counted = records.dots_in(value.contributions)
    return [
        each
        for each in siblings
        if (has_expired(each.expiry_ms, wall_ms) if each.content_type == EXPIRY else each.dot not in counted)
    ]


def increment(_record: bytes, arguments: Arguments, _wall_ms: int) -> Change:
    """INCRBY and INCRBYFLOAT: (amount as text, 1 if it is a decimal number)."""
    text, is_decimal = arguments
    return Increment(decimal_of(as_bytes(text)) if is_decimal else int(text))


def increment_once(_record: bytes, arguments: Arguments, _wall_ms: int) -> Change:
    """RW.INCR: (amount, session, number of the increment in the session)."""
    amount, session, counter = arguments
    return IdempotentIncrement(as_int(amount), session_actor(as_bytes(session)), as_int(counter))
