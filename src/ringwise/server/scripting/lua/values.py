"""JSON and MessagePack for cjson.lua and cmsgpack.lua, by msgspec.

    a text ─▶ msgspec, or a reader of readers.py ─▶ tokens, in batches ─▶ values.lua makes tables of them

msgspec reads a text at once, so it gets only those whose time and memory are bounded. It also refuses some that Redis takes,
and has other errors. All these go to the readers. Lua's hook runs between the batches, and its limit of memory counts the tables.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from math import inf

from msgspec import DecodeError, Raw, json, msgpack

from ringwise.server.scripting.lua.readers import (
    AGAIN,
    ARRAY,
    END,
    MAP,
    MISTAKE,
    NULL,
    OFFSET,
    JsonReader,
    Mistake,
    Tokens,
    read_msgpack,
)

BATCH_TOKENS = 1000
# What msgspec makes of so much JSON has at most about as many bytes as a script may use. A bracket weighs as three commas.
JSON_BYTES_MAX = 2 * 1024 * 1024
JSON_COMMAS_MAX = 300_000
# The keys of a MessagePack map can be arrays with equal hashes, whose time grows with the square of their number.
MSGPACK_BYTES_MAX = 16 * 1024
MSGPACK_DEPTH_MAX = 1000

_MINUS_ZERO = re.compile(rb"-0(?![^\s,\]}])")  # msgspec makes 0 of it
_FLOAT32 = struct.Struct(">f")
_FLOAT32_MAX = 3.4028234663852886e38
_WHOLE_MSGPACK = msgpack.Decoder(Raw)  # makes no list for a length that the text only claims
_DIFFERS = "Redis would make something else of the text"


class Values:
    """The JSON and MessagePack functions that Lua can call. Those that return strings first lift Lua's memory limit."""

    def __init__(self, lift_limit: Callable[[], None]) -> None:
        self._lift_limit = lift_limit
        self._batches: Iterator[Tokens] = iter(())

    def functions(self) -> dict[bytes, Callable[..., object]]:
        offered = self.read_json, self.read_msgpack, self.next_tokens, self.drop_tokens, self.escaped, self.packed
        return {each.__name__.encode(): each for each in offered}

    def read_json(self, text: bytes, depth_max: int, takes_invalid_numbers: object) -> Tokens:
        """Starts to decode JSON, and returns the number of tokens in the first batch, and these tokens, as `next_tokens` does."""
        exact = _in_batches(JsonReader(text, depth_max, bool(takes_invalid_numbers)).read())
        self._batches = _first_by_msgspec(_decode_json, text, depth_max, exact)
        return self.next_tokens()

    def read_msgpack(self, text: bytes, offset: int, most: float) -> Tokens:
        self._batches = _in_batches(read_msgpack(text, offset, most))
        if not offset and most:
            self._batches = _first_by_msgspec(_decode_msgpack, text, MSGPACK_DEPTH_MAX, self._batches)
        return self.next_tokens()

    def next_tokens(self) -> Tokens:
        self._lift_limit()
        batch = next(self._batches)
        return len(batch), *batch

    def drop_tokens(self) -> None:
        self._batches = iter(())

    def escaped(self, text: bytes) -> bytes:
        """Returns a string with the escapes of cjson, without the quotes. Bytes that are not valid UTF-8 stay as they are."""
        self._lift_limit()
        escaped = json.encode(text.decode("latin-1"))[1:-1].decode().encode("latin-1")
        return escaped.replace(b"/", b"\\/").replace(b"\x7f", b"\\u007f")

    def packed(self, number: float) -> bytes:
        """Encodes a Lua number in MessagePack, as an integer or as the shortest float that keeps its value."""
        self._lift_limit()
        if -(2**63) <= number < 2**63 and number == int(number):
            return msgpack.encode(int(number))
        if abs(number) <= _FLOAT32_MAX or abs(number) == inf:
            short = _FLOAT32.pack(number)
            if _FLOAT32.unpack(short)[0] == number:
                return b"\xca" + short
        return msgpack.encode(float(number))


def _decode_json(text: bytes) -> object:
    if len(text) > JSON_BYTES_MAX or _MINUS_ZERO.search(text):
        raise ValueError(_DIFFERS)
    if 3 * len(text) > JSON_COMMAS_MAX and text.count(b",") + 3 * sum(map(text.count, b"[{")) > JSON_COMMAS_MAX:
        raise ValueError(_DIFFERS)
    return json.decode(text)


def _decode_msgpack(text: bytes) -> object:
    if len(text) > MSGPACK_BYTES_MAX:
        raise ValueError(_DIFFERS)
    return msgpack.decode(_WHOLE_MSGPACK.decode(text))


def _first_by_msgspec(
    decode: Callable[[bytes], object], text: bytes, depth_max: int, exact: Iterator[Tokens]
) -> Iterator[Tokens]:
    """Yields the tokens of a text in batches, as msgspec decodes it. If msgspec fails or would differ from Redis, this yields
    AGAIN, which tells Lua to start over, and then the batches of the slower reader `exact`.
    """
    try:
        yield from _flattened(decode(text), depth_max, len(text))
    # ValueError: also no UTF-8. TypeError: a map as a key. OverflowError: a date
    except DecodeError, RecursionError, ValueError, TypeError, OverflowError:
        yield AGAIN
        yield from exact


def _flattened(value: object, depth_max: int, size: int) -> Iterator[Tokens]:
    """Yields the tokens of a value in batches. Raises ValueError if it is too deep, or if Redis would decode it differently."""
    # hot path
    batch: list[bytes | float | None] = []
    add = batch.append
    stack: list[Iterator[object]] = [iter((value,))]
    while stack:
        for each in stack[-1]:
            if len(batch) >= BATCH_TOKENS:
                yield tuple(batch)
                batch.clear()
            if type(each) is str:
                add(each.encode())
            elif type(each) is int and -(2**63) <= each < 2**63:
                add(float(each))
            elif type(each) is float or type(each) is bool:
                add(each)
            elif each is None:
                batch += NULL
            elif len(stack) > depth_max:
                raise ValueError(_DIFFERS)
            elif type(each) is list:
                batch += ARRAY
                stack.append(iter(each))
                break
            elif type(each) is dict and {*map(type, each)} <= {str}:  # to Python, the keys 1 and true are the same
                batch += MAP
                stack.append(chain.from_iterable(each.items()))
                break
            else:
                raise ValueError(_DIFFERS)
        else:
            stack.pop()
            batch += END if stack else (*OFFSET, size)
    yield tuple(batch)


def _in_batches(tokens: Iterable[Tokens]) -> Iterator[Tokens]:
    batch: list[bytes | float | None] = []
    try:
        for each in tokens:
            batch += each
            if not each or len(batch) >= BATCH_TOKENS:
                yield tuple(batch)
                batch.clear()
    except Mistake as mistake:
        batch += *MISTAKE, str(mistake).encode()
    yield tuple(batch)
