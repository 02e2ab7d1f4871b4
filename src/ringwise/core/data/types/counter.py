"""Counters, and expiries that are set later (V7, V9).

Both are versions of their own, which refer to another version and never cover it:

    base          the newest plain value or tombstone, or none; `base_of` has the one exception
    contribution  the sum of all that one actor has added to that base; it replaces only this actor's last one
    register      an expiry that was set after the value, by EXPIRE; it replaces only other registers

    SET k 5   INCR k at A   INCR k at B, at the same time
    5         5, A: +1      5, A: +1, B: +1             visible value: 7

If nodes wrote the sum instead, one of two simultaneous increments would be lost, or both would become siblings. Only one actor
writes a contribution, so contributions merge as any version does (V1), and an increment that arrives twice counts once. This is
nearly the PN-counter of Shapiro, Preguica, Baquero, Zawirski 2011, with a base that a `SET` can replace.

A contribution begins with a *tag*, which names its base by the dot. If there is no base, the tag is a *cut*: the time at which
the previous value expired, in wall milliseconds, or 0. So two nodes that add to the same expired counter use the same tag. Only
the contributions to the present base, or to the greatest cut, count.

So do those of a counter that began at zero after a DEL or an expiry which it had not seen. For that, the flags of a contribution
are its *origin*: the stamp at which its counter began at zero, or 0.

The value of a tombstone says what it deletes beside the versions that it has seen:

    empty              nothing
    00                 DEL: also members with a smaller stamp, which a partition has hidden
    00 | cut | tag     a DEL that found nothing. Later increments that have not seen it began at zero, too, so they count: it
                       keeps the tag of the counter, and the cut of the fields (core/data/types/or_map.py)

The content types of these versions begin with a zero byte, which clients cannot write.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from decimal import Context as DecimalContext
from decimal import Decimal
from hashlib import blake2b
from typing import Protocol, TypeAlias

from msgspec import structs

from ringwise.core.data.record import ACTOR_BYTES, Sibling, entries, order
from ringwise.core.errors import NotANumber, NumberOverflow
from ringwise.core.hybrid_clock import stamp_at

EXPIRY = "\0e"
CONTRIBUTION = "\0c"

DELETES_EARLIER = b"\0"  # the value of a DEL's tombstone
YIELDS = 1 << 32  # above a client's flags: the value expires, and was written with a context (`base_of`)

SESSION_PREFIX = b"\xff\xff\xff\xff"
INTEGER_MAX = 2**63 - 1
_INTEGER_MIN = -INTEGER_MAX - 1
_INTEGER_BYTES_MAX = 20
FRACTION_DIGITS = 17  # as Redis rounds
_FLOAT_MAX = Decimal("1e308")
_LEAST = Decimal(1).scaleb(-FRACTION_DIGITS)
# `++` gives no digits back. Otherwise, a long run of digits before a letter takes quadratic time.
_DECIMAL = re.compile(rb"[+-]?([0-9]++\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,4})?")
_TEXT_BYTES_MAX = 512
_BASE_TAG_BYTES = 1 + entries.size
_CUT_TAG_BYTES = 1 + 8
NO_CUT = bytes(_CUT_TAG_BYTES)
# Sums of numbers of 308 digits before the point and 17 behind it are exact.
_exact = DecimalContext(prec=340)

Number: TypeAlias = int | Decimal


def is_value(sibling: Sibling) -> bool:
    """Returns whether a version is a string value or a key's tombstone, which are the versions that can be a base."""
    return sibling.content_type[:1] != "\0"


def session_actor(session: bytes) -> bytes:
    """Returns the actor under which a client's session writes. It is no node's actor, because the client numbers its
    increments itself.
    """
    return SESSION_PREFIX + blake2b(session, digest_size=ACTOR_BYTES - len(SESSION_PREFIX)).digest()


def is_session(actor: bytes) -> bool:
    """Returns whether an actor stands for a client's session rather than a node."""
    return actor.startswith(SESSION_PREFIX)


def newest_of(siblings: Iterable[Sibling]) -> Sibling | None:
    """Returns the newest string value or tombstone among the siblings, or None if there is none."""
    return _newest([each for each in siblings if is_value(each)])


def base_of(siblings: Sequence[Sibling]) -> Sibling | None:
    """Returns the string value or tombstone that decides what `GET` shows (V6), or None if there is none.

    That is the newest one. But if the newest has the flag YIELDS, an older value that expires later wins. The choice depends
    neither on a later `EXPIRE`, which applies to both, nor on the time.
    """
    values = sorted(filter(is_value, _without_extended_remainders(siblings)), key=age_key)
    base = last = values.pop() if values else None
    while values and base is not None and last is not None and last.flags & YIELDS:
        last = values.pop()
        earlier = [each for each in siblings if each.stamp <= base.stamp]
        if not last.tombstone and base.expiry_ms < (expiry_of(last, earlier) or INTEGER_MAX):
            base = last
    return base


def as_shown(version: Sibling, expiry_ms: int) -> Sibling:
    """Returns a version as clients see it: with the expiry `expiry_ms`, and without the internal flag YIELDS."""
    if version.expiry_ms == expiry_ms and version.flags < YIELDS:
        return version
    return structs.replace(version, expiry_ms=expiry_ms, flags=version.flags & ~YIELDS)


def _newest(versions: Sequence[Sibling]) -> Sibling | None:
    return max(versions, key=age_key) if len(versions) > 1 else versions[0] if versions else None


def age_key(sibling: Sibling) -> tuple[object, ...]:
    """Returns the key that sorts versions from oldest to newest: by stamp, then by dot, then by their other attributes."""
    return sibling.stamp, *order(sibling)


def register_of(siblings: Sequence[Sibling]) -> Sibling | None:
    """Returns the newest version that `EXPIRE` or `PERSIST` has written, or None if there is none. Only that expiry counts."""
    return _newest([each for each in siblings if each.content_type == EXPIRY])


def _without_extended_remainders(siblings: Sequence[Sibling]) -> Sequence[Sibling]:
    """Returns the siblings without each tombstone that stands for an expired value (V12), if a later `EXPIRE` or `PERSIST`
    has changed the expiry.

    That command must have been meant for an older, concurrent value, which the tombstone must no longer hide.
    """
    return [
        each
        for each in siblings
        if not (each.tombstone and each.expiry_ms and expiry_of(each, siblings) != each.expiry_ms)
    ]


def expiry_of(version: Sibling, siblings: Sequence[Sibling]) -> int:
    """Returns when a version expires, in wall milliseconds, or 0 for never. A newer register overrides its own expiry."""
    register = register_of(siblings)
    return register.expiry_ms if register is not None and register.stamp > version.stamp else version.expiry_ms


def collection_expiry(siblings: Sequence[Sibling], wall_ms: int) -> int:
    """Returns when a collection expires, in wall milliseconds, or 0 for never. An expiry that has passed gives 0, because later
    members form a new collection.
    """
    register = register_of(siblings)
    return register.expiry_ms if register is not None and not has_expired(register.expiry_ms, wall_ms) else 0


def has_expired(expiry_ms: int, wall_ms: int) -> bool:
    return bool(expiry_ms) and wall_ms >= expiry_ms


def found_nothing(version: Sibling) -> bool:
    """Returns whether the version is the tombstone of a `DEL` that found the key absent."""
    return version.tombstone and len(version.value) > len(DELETES_EARLIER)


def deleted_stamp(siblings: Iterable[Sibling]) -> int:
    """Returns the stamp of the newest `DEL` tombstone, or 0. Members with an earlier stamp count as deleted."""
    return max([each.stamp for each in siblings if each.tombstone and each.value], default=0)


def cut_of_value(version: Sibling) -> int:
    """Returns the stamp below which increments of hash fields and scores no longer count, because the key also has the string
    value or tombstone `version`.

    That is the version's own stamp. The tombstone of a `DEL` that found nothing gives the cut stored in it, or 0.
    """
    return cut_in(version.value) or 0 if found_nothing(version) else version.stamp


def base_tag(base: Sibling) -> bytes:
    """Returns the tag of the contributions that add to `base`."""
    if base.tombstone and found_nothing(base):
        return base.value[_CUT_TAG_BYTES:]
    return b"\1" + entries.pack(base.actor, base.counter)


def cut_tag(cut: int) -> bytes:
    """Returns the tag of the contributions to a counter that began at zero after `cut`."""
    return b"\0" + cut.to_bytes(8, "big")


def cut_in(tagged: bytes) -> int | None:
    """Returns the cut in the tag with which `tagged` begins, or None if the tag names a base."""
    return int.from_bytes(tagged[1:_CUT_TAG_BYTES], "big") if tagged[:1] == b"\0" else None


def amount_in(tagged: bytes) -> bytes:
    """Returns the encoded amount behind the tag in a contribution's value."""
    return tagged[_BASE_TAG_BYTES if tagged[0] else _CUT_TAG_BYTES :]


def last_of_each_actor(contributions: list[Sibling]) -> list[Sibling]:
    """Returns only the latest contribution of each actor. There can be several if this node has missed a change (V3), or if
    two nodes have written the same increment of a session.
    """
    if len(contributions) < 2:
        return contributions
    last: dict[bytes, Sibling] = {}
    for each in contributions:
        other = last.get(each.actor)
        if other is None or (other.counter, age_key(other)) < (each.counter, age_key(each)):
            last[each.actor] = each
    return list(last.values())


def _last_end(siblings: Sequence[Sibling], wall_ms: int) -> int:
    """Returns the stamp at which the key was last set, deleted or expired. Increments of a counter that began at zero after
    this stamp count, whatever their tag.
    """
    base = base_of(siblings)
    register = register_of(siblings)
    ends = [stamp_at(cut_in(each.value) or 0) for each in siblings if each.content_type == CONTRIBUTION]
    if register is not None and has_expired(register.expiry_ms, wall_ms):
        ends += [register.stamp, stamp_at(register.expiry_ms)]
    if base is not None:
        expiry_ms = expiry_of(base, siblings)
        ends += [base.stamp, stamp_at(expiry_ms) if has_expired(expiry_ms, wall_ms) else 0]
    return max(ends)


class VisibleValue:
    """The string or counter that a key shows at `wall_ms`, without regard to collections."""

    __slots__ = ("base", "contributions", "expiry_ms", "is_alone", "tag")

    def __init__(self, siblings: Sequence[Sibling], wall_ms: int) -> None:
        # hot path
        self.is_alone = True  # the key has no collection, and no remains of one
        contributions: list[Sibling] = []
        base: Sibling | None = None
        register: Sibling | None = None
        is_contested = False
        for each in siblings:
            role = each.content_type
            if role == CONTRIBUTION:
                contributions.append(each)
            elif role == EXPIRY:
                register = each if register is None else max(register, each, key=age_key)
            elif not role or role[0] != "\0":
                is_contested = base is not None
                base = each
            else:
                self.is_alone = False
        if is_contested or (register is not None and base is not None and base.tombstone and base.expiry_ms):
            base = base_of(siblings)
        expiry_ms = register_ms = 0 if register is None else register.expiry_ms
        if base is not None and (register is None or register.stamp <= base.stamp):
            expiry_ms = base.expiry_ms
        cut = expiry_ms if wall_ms >= expiry_ms else 0
        if base is not None and not cut:
            self.base: Sibling | None = base
            self.expiry_ms = expiry_ms
            self.tag = base_tag(base)
            if base.tombstone and found_nothing(base):
                contributions = [each for each in contributions if each.stamp > base.stamp]
        else:
            tag = cut_tag(cut) if cut else NO_CUT
            for each in contributions:
                if not each.value.startswith(tag) and (other := cut_in(each.value) or 0) > cut:
                    cut = other
                    tag = cut_tag(other)
            self.base = None
            self.expiry_ms = register_ms if register_ms > cut else 0
            self.tag = tag
        counted = []
        for each in contributions:
            if each.value.startswith(self.tag):
                counted.append(each)  # noqa: PERF401 - a comprehension is a call
        if len(counted) < len(contributions) and (self.base is None or self.base.tombstone):
            end = _last_end(siblings, wall_ms)
            counted += [each for each in contributions if each.flags > end]
        self.contributions = last_of_each_actor(counted) if len(counted) > 1 else counted

    @property
    def version(self) -> Sibling | None:
        """Returns the value as one version, with the dot and stamp of its newest part, or None if the key is absent."""
        base = self.base
        newest = _newest(self.contributions) if self.contributions else None
        if newest is None:
            if base is None or base.tombstone:
                return None
            return as_shown(base, self.expiry_ms)
        flags, content_type = (base.flags & ~YIELDS, base.content_type) if base is not None else (0, "")
        head = newest.actor, newest.counter, newest.stamp, self.expiry_ms
        return Sibling(*head, flags, content_type, False, text_of(self.number))

    @property
    def number(self) -> Number:
        """Returns the sum of the base value and all increments. Raises NotANumber if the base is no number."""
        value = self.base.value if self.base is not None and not self.base.tombstone else None
        if not self.contributions:
            return 0 if value is None else number_of(value)
        if (
            value is None
            and len(self.contributions) == 1
            and (amount := amount_in(self.contributions[0].value)).isdigit()
        ):
            return number_of(amount)
        return total_of(value, [amount_in(each.value) for each in self.contributions])


def number_of(text: bytes) -> Number:
    """Parses an integer or a decimal number as Redis does. Raises NotANumber for any other text."""
    try:
        if (
            len(text) <= _INTEGER_BYTES_MAX
            and _INTEGER_MIN <= (number := int(text)) <= INTEGER_MAX
            and text == b"%d" % number
        ):
            return number
    except ValueError:
        pass
    return decimal_of(text)


def decimal_of(text: bytes) -> Decimal:
    """Parses a decimal number, and rounds it to 17 places. Raises NotANumber for any other text, and for infinity."""
    if len(text) > _TEXT_BYTES_MAX or not _DECIMAL.fullmatch(text):
        raise NotANumber(real=True)
    number = _exact.create_decimal(text.decode())
    if not number.is_finite() or abs(number) > _FLOAT_MAX:
        raise NotANumber(real=True)
    return number.quantize(_LEAST, context=_exact)


def add(a: Number, b: Number) -> Number:
    """Adds two numbers exactly, so that the sum of a counter's increments does not depend on their order."""
    return a + b if isinstance(a, int) and isinstance(b, int) else _exact.add(Decimal(a), Decimal(b))


def total_of(value: bytes | None, amounts: Sequence[bytes]) -> Number:
    """Returns the sum of a base value, or of 0 for None, and the amounts. Raises NotANumber if a text is no number."""
    total: Number = number_of(value) if value is not None else 0
    for amount in amounts:
        total = add(total, number_of(amount))
    if amounts and isinstance(total, Decimal) and abs(total) <= INTEGER_MAX and total == int(total):
        return int(total)  # as it is shown; but without amounts, a value that was written as 00 or 1.0 is no integer
    return total


def amount_text(total: Number) -> bytes:
    """Formats the sum of a counter's increments for storing: with all its digits, and without an exponent."""
    return b"%d" % total if isinstance(total, int) else f"{total:f}".encode()


def text_of(number: Number) -> bytes:
    """Formats a number as Redis does in replies: without an exponent, and without zeros at the end of a fraction."""
    if isinstance(number, int):
        return b"%d" % number
    text = f"{number:.{FRACTION_DIGITS}f}".rstrip("0").rstrip(".")
    return b"0" if text in ("-0", "") else text.encode()


class HasNumber(Protocol):
    """A counter, or a field of a hash."""

    @property
    def number(self) -> Number:
        """Returns the present value as a number. Raises NotANumber if it is no number."""
        ...


def checked_sum(counter: HasNumber, amount: Number, not_a_number: type[NotANumber] = NotANumber) -> Number:
    """Returns the counter's value plus `amount`. Raises NumberOverflow if the sum is out of range, and `not_a_number` if the
    value is no number, or is no integer although `amount` is.
    """
    try:
        before = counter.number
    except NotANumber as error:
        raise not_a_number(real=isinstance(amount, Decimal)) from error
    if isinstance(amount, int):
        if not isinstance(before, int):
            raise not_a_number(real=False)
        if not _INTEGER_MIN <= before + amount <= INTEGER_MAX:
            raise NumberOverflow(real=False)
        return before + amount
    if abs(Decimal(after := add(before, amount))) > _FLOAT_MAX:
        raise NumberOverflow(real=True)
    return after


def with_contributions(version: Sibling, siblings: Sequence[Sibling]) -> tuple[Sibling, list[Sibling]]:
    """Returns `version` with its contributions and its register applied, and the siblings that store these. The caller writes
    the result as a new version, which replaces those siblings (V5).
    """
    tag = base_tag(version)
    contributions = [each for each in siblings if each.content_type == CONTRIBUTION and each.value.startswith(tag)]
    registers = [each for each in siblings if each.content_type == EXPIRY and each.stamp > version.stamp]
    value = version.value
    tombstone = version.tombstone
    if contributions:
        amounts = [amount_in(each.value) for each in last_of_each_actor(contributions)]
        value = text_of(total_of(None if tombstone else value, amounts))
        tombstone = False
    expiry_ms = expiry_of(version, siblings)
    changed = structs.replace(version, value=value, tombstone=tombstone, expiry_ms=expiry_ms)
    return changed, [*contributions, *registers]
