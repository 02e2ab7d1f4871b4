"""Encodes replies of the Redis protocol: RESP2, or RESP3 if the client has sent `HELLO 3`.

| value          | RESP3              | RESP2                                     |
| -------------- | ------------------ | ----------------------------------------- |
| `bytes`, `str` | bulk string        | the same                                  |
| `int`          | integer            | the same                                  |
| `None`         | null `_`           | null bulk string `$-1`                    |
| `bool`         | boolean            | integer 1 or 0                            |
| `float`        | double             | bulk string                               |
| `Double`       | double, as Redis writes scores | the same as a bulk string     |
| `list`         | array              | the same                                  |
| `dict`         | map                | flat array: key, value, key, value        |
| `set`          | set, sorted        | array, sorted                             |
| `Simple`       | simple string `+…` | the same                                  |
| `Verbatim`     | verbatim string    | bulk string                               |
| `Encoded`      | unchanged          | unchanged                                 |
| `Pieces`       | joined             | joined                                    |
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from math import copysign, inf
from typing import TypeAlias

import hiredis

INTEGER_SET_MAX = 512  # members: Redis's set-max-intset-entries
_is_integer = re.compile(rb"-?[1-9][0-9]{0,18}|0").fullmatch

CRLF = b"\r\n"
OK = b"+OK\r\n"
NULL = {2: b"$-1\r\n", 3: b"_\r\n"}

_ALL_DIGITS_BELOW = 2**52  # greater scores may have an exponent
BULK_HEADERS = [b"$%d\r\n" % length for length in range(4096)]  # the headers of short strings, by length
# The limits of one piece of a long reply. Encoding so many bytes, or so many strings, takes about a millisecond.
PIECE_BYTES = 256 * 1024
PIECE_STRINGS = 500


class Encoded(bytes):
    """Bytes that are already encoded as a reply, or as a part of one. `encode` copies them unchanged."""

    __slots__ = ()


NULL_ARRAY = {2: Encoded(b"*-1\r\n"), 3: Encoded(NULL[3])}  # in place of an array


class Double(float):
    """A score. It becomes the shortest text for this number, without a point if it is whole, as in Redis 7.2."""

    __slots__ = ()

    @property
    def text(self) -> bytes:
        if self in (inf, -inf):
            return b"inf" if self > 0 else b"-inf"
        if not self:
            return b"-0" if copysign(1, self) < 0 else b"0"
        if self.is_integer() and abs(self) < _ALL_DIGITS_BELOW:
            return b"%d" % int(self)
        number, _, power = repr(abs(self)).partition("e")
        whole, _, fraction = number.partition(".")
        all_digits = (whole + fraction).lstrip("0")
        digits = all_digits.rstrip("0")
        shift = int(power or 0) - len(fraction) + len(all_digits) - len(digits)
        return (("-" if self < 0 else "") + _format(digits, shift)).encode()


def _format(digits: str, shift: int) -> str:
    """Returns the text of the number `digits` times ten to the power `shift`. It uses an exponent only to avoid many zeros."""
    power = shift + len(digits) - 1
    if shift >= 0 and abs(power) < len(digits) + 7:
        return digits + "0" * shift
    if shift < 0 and (shift > -7 or abs(power) < 4):
        point = len(digits) + shift
        return f"{digits[:point]}.{digits[point:]}" if point > 0 else "0." + "0" * -point + digits
    mantissa = digits[0] + ("." + digits[1:] if len(digits) > 1 else "")
    return f"{mantissa}e{'-' if power < 0 else '+'}{abs(power)}"


class Verbatim(str):
    """Text for people. A client shows it unchanged."""

    __slots__ = ()


class Simple(str):
    """A status such as OK, sent as a simple string."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Pieces:
    """A long reply that is encoded as it is sent. It can be read once, and no piece is empty."""

    left: Iterator[bytes]
    stored_bytes: int = 0  # the least size of the stored collections that it reads; above 0, a piece may need the disk

    @staticmethod
    def of_encoded(reply: bytes) -> Pieces:
        return Pieces(_cut(reply))

    @staticmethod
    def of_strings(count: int, strings: Iterable[bytes | None], protocol: int) -> Pieces:
        """Returns an array of `count` bulk strings or nulls, which are encoded only as the pieces are read."""
        return Pieces(_array_pieces(count, strings, NULL[protocol]))


def _cut(data: bytes) -> Iterator[bytes]:
    return (data[at : at + PIECE_BYTES] for at in range(0, len(data), PIECE_BYTES))


def _array_pieces(count: int, strings: Iterable[bytes | None], null: bytes) -> Iterator[bytes]:
    parts = [b"*%d\r\n" % count]
    size = 0
    for string in strings:
        if string is not None and len(string) > PIECE_BYTES:
            yield b"".join([*parts, b"$%d\r\n" % len(string)])
            yield from _cut(string)
            parts = [CRLF]
            size = 0
            continue
        if size >= PIECE_BYTES or len(parts) >= PIECE_STRINGS:
            yield b"".join(parts)
            parts = []
            size = 0
        parts.append(null if string is None else bulk(string))
        size += len(parts[-1])
    yield b"".join(parts)


Value: TypeAlias = (
    "bytes | str | int | float | bool | list[Value] | dict[bytes | str, Value] | set[str] | set[bytes]"
    " | Simple | Pieces | None"
)
ReplyMap: TypeAlias = dict[bytes | str, Value]


def bulk(value: bytes) -> bytes:
    length = len(value)
    if length < len(BULK_HEADERS):
        return BULK_HEADERS[length] + value + CRLF
    return b"$%d\r\n%b\r\n" % (length, value)


def integer(number: int) -> bytes:
    return b":%d\r\n" % number


def push(parts: list[bytes], protocol: int) -> bytes:
    """Returns a message of encoded parts, which is a push in RESP3, and an array in RESP2."""
    return b"%b%d\r\n%b" % (b">" if protocol == 3 else b"*", len(parts), b"".join(parts))


def set_header(count: int, protocol: int) -> bytes:
    return b"%b%d\r\n" % (b"~" if protocol == 3 else b"*", count)


class LongArray:
    """A reply of very many strings or integers, which are encoded as they come."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self.size = 0

    def add_strings(self, strings: Sequence[bytes]) -> None:
        if strings:
            array = hiredis.pack_command(tuple(strings))  # type: ignore[arg-type]  # its stub has one element
            self._pieces.append(array[array.index(b"\n") + 1 :])
            self.size += len(strings)

    def add_integers(self, integers: Sequence[int]) -> None:
        self._pieces.append(b":%d\r\n" * len(integers) % tuple(integers))
        self.size += len(integers)

    def reply(self) -> Encoded:
        return Encoded(b"".join([b"*%d\r\n" % self.size, *self._pieces]))


def error(text: str) -> bytes:
    """Encodes an error reply. `text` is a code word and then the message. An error has one line, so line ends become spaces."""
    return b"-%b\r\n" % text.replace("\r", " ").replace("\n", " ").encode("utf-8", "backslashreplace")


def encode(value: Value, protocol: int) -> bytes:
    """Encodes a reply of any type. `bulk` and `integer` are quicker for the most frequent replies."""
    parts: list[bytes] = []
    _append(parts, value, protocol)
    return b"".join(parts)


def _append(parts: list[bytes], value: Value, protocol: int) -> None:
    if isinstance(value, bytes):
        parts.append(value if isinstance(value, Encoded) else bulk(value))
    elif isinstance(value, Simple):
        parts.append(b"+%b\r\n" % value.encode())
    elif isinstance(value, Verbatim) and protocol == 3:
        text = value.encode()
        parts.append(b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text))
    elif isinstance(value, str):
        parts.append(bulk(value.encode()))
    elif value is None:
        parts.append(NULL[protocol])
    elif isinstance(value, bool):
        parts.append((b"#t\r\n" if value else b"#f\r\n") if protocol == 3 else integer(value))
    elif isinstance(value, int):
        parts.append(integer(value))
    elif isinstance(value, float):
        text = value.text if isinstance(value, Double) else repr(value).encode()
        parts.append(b",%b\r\n" % text if protocol == 3 else bulk(text))
    elif isinstance(value, dict):
        parts.append(b"%%%d\r\n" % len(value) if protocol == 3 else b"*%d\r\n" % (2 * len(value)))
        for key, item in value.items():
            _append(parts, key, protocol)
            _append(parts, item, protocol)
    elif isinstance(value, Pieces):
        parts += value.left
    else:
        kind = b"~" if protocol == 3 and isinstance(value, set) else b"*"
        parts.append(b"%b%d\r\n" % (kind, len(value)))
        for element in in_set_order(map(_bytes_of, value)) if isinstance(value, set) else value:
            if type(element) is bytes:  # the common case in long replies
                parts.append(bulk(element))
            else:
                _append(parts, element, protocol)


def is_integer_set(members: Collection[bytes]) -> bool:
    """Returns whether Redis would keep these members as an array of numbers."""
    return len(members) <= INTEGER_SET_MAX and all(map(_is_integer, members))


def in_set_order(members: Iterable[bytes]) -> list[bytes]:
    """Sorts a small set of integers by value, as Redis does, and any other set by bytes."""
    ordered = sorted(members)
    return sorted(ordered, key=int) if is_integer_set(ordered) else ordered


def _bytes_of(element: str | bytes) -> bytes:
    return element.encode() if isinstance(element, str) else element


def json_value(reply: object) -> object:
    """Converts a reply for JSON. Bytes that are not UTF-8 become {"base64": …}, whose text `msgspec` makes later."""
    if isinstance(reply, bytes):
        try:
            return reply.decode()
        except UnicodeDecodeError:
            return {"base64": reply}
    if isinstance(reply, list):
        return [json_value(item) for item in reply]
    if isinstance(reply, dict):
        return {key.decode() if isinstance(key, bytes) else key: json_value(item) for key, item in reply.items()}
    return reply
