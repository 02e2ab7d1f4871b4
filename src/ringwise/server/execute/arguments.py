"""Arguments of commands: numbers, keys, values and expiry times, checked, with Redis's own errors where Redis has them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import TypeAlias

from ringwise.core.cluster.ring import SLOTS
from ringwise.core.config import WHOLE_BYTES
from ringwise.core.data.types.counter import decimal_of
from ringwise.core.errors import CollectionTooLarge, KeyTooLong, OverLimit, ValueTooLong
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call
from ringwise.server.execute.view import View

NOT_AN_INTEGER = "ERR value is not an integer or out of range"
CONTENT_TYPE_BYTES_MAX = 255  # longer media types are a mistake, and each version carries its own
FLAGS_MAX = 2**32 - 1

_INTEGER = re.compile(rb"-?[1-9][0-9]{0,18}|0")
_INFINITY = re.compile(rb"[+-]?inf(inity)?", re.IGNORECASE)
_INTEGER_MAX = 2**63 - 1

Unit: TypeAlias = tuple[int, bool]  # the milliseconds of one unit, and whether the time counts from now
EX = (1000, True)
PX = (1, True)
EXAT = (1000, False)
PXAT = (1, False)


def integer_of(
    text: bytes, trouble: str = NOT_AN_INTEGER, least: int = -_INTEGER_MAX - 1, most: int = _INTEGER_MAX
) -> int:
    """Parses a 64-bit integer in the one spelling that Redis accepts, or raises CommandError with the text `trouble`."""
    is_short = text.isdigit() and len(text) < 19 and text[0] != 0x30  # spares most numbers the pattern
    if not (is_short or _INTEGER.fullmatch(text)) or not least <= (number := int(text)) <= most:
        raise CommandError(trouble)
    return number


def slot_in(text: bytes) -> int:
    return integer_of(text, f"ERR a slot is a number from 0 to {SLOTS - 1}", 0, SLOTS - 1)


def decimal(infinite: str) -> Callable[[View, bytes], bytes]:
    """Returns a converter that accepts a finite decimal number. `infinite` is the error text for an infinite one."""

    def check(_view: View, text: bytes) -> bytes:
        if _INFINITY.fullmatch(text):
            raise CommandError(infinite)
        decimal_of(text)
        return text

    return check


def can_be(view: View | Call, key: bytes) -> bool:
    """Returns whether such a key can exist: it is neither empty nor longer than the node's limit."""
    return 0 < len(key) <= view.node.config.key_bytes_max


def check_key(view: View | Call, key: bytes) -> bytes:
    limit = view.node.config.key_bytes_max
    if not key:
        raise OverLimit(f"the key is empty; a key has 1 to {limit} bytes")
    if len(key) > limit:
        raise KeyTooLong(len(key), limit)
    return key


def check_value(view: View, value: bytes) -> bytes:
    if len(value) > view.node.config.value_bytes_max:
        raise ValueTooLong(len(value), view.node.config.value_bytes_max)
    return value


def limit_for(view: View, parts: Iterable[bytes], noun: str) -> int:
    """Returns the most bytes that a collection may have in this bucket. Raises a Failure if the new `parts` alone exceed that, or
    the limit of one command, so that they are not sent to an owner in vain.
    """
    limit = view.node.config.collection_limit(view.bucket.has_pages)
    size = sum(map(len, parts))
    if size > limit:
        raise CollectionTooLarge(size, limit, noun)
    if size > WHOLE_BYTES and size > (at_once := view.node.config.collection_limit(False)):
        raise OverLimit(
            f"one command would add {size} bytes to the {noun}, the limit is {at_once}; use several commands"
        )
    return limit


def distinct(names: Iterable[bytes]) -> list[bytes]:
    return list(dict.fromkeys(names))


def expiry_of(view: View, unit: Unit, text: bytes, *, past: bool = False) -> int:
    """Returns the expiry that an option such as EX asks for, in wall-clock milliseconds. `past` allows zero and less."""
    unit_ms, relative = unit
    now_ms = view.now_ms if relative else 0
    number = integer_of(text)
    least = -_INTEGER_MAX - 1 if past else 1
    if not least <= number * unit_ms <= _INTEGER_MAX or number * unit_ms + now_ms > _INTEGER_MAX:
        raise CommandError(f"ERR invalid expire time in '{view.name}' command")
    return number * unit_ms + now_ms
