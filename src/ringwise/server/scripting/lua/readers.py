"""Read JSON and MessagePack as the libraries of Redis do, token by token, for the texts that msgspec does not get (values.py).

A token is a string, a number or a boolean, or else None and one of the codes below. A reader yields a few at a time, and none
when it has worked for long, so that Lua's hook can run.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator
from math import inf
from typing import TypeAlias

from msgspec import json, msgpack

Tokens: TypeAlias = tuple[bytes | float | None, ...]

ARRAY, MAP, END, NULL = ((None, code) for code in range(1, 5))
AGAIN = None, 5  # the tokens so far are void
# The last token is OFFSET, with the number of bytes that were read, or MISTAKE, with a message.
OFFSET, MISTAKE = (None, 6), (None, 7)

PIECE_BYTES = 8 * 1024  # of a string: some milliseconds if it is all escapes
DIGITS_MAX = 1024 * 1024  # of a number, which cannot be read in pieces

_SPACE = re.compile(rb"[ \t\r\n]*")
_ESCAPE = rb'\\["\\/bfnrt]|\\u(?i:d[89ab][0-9a-f]{2})\\u(?i:d[c-f][0-9a-f]{2})|\\u(?i:(?!d[89a-f])[0-9a-f]{4})'
_CHARACTERS = re.compile(rb'(?:[^"\\\0]+|%b)*' % _ESCAPE)
_ESCAPES = re.compile(rb"(?:%b)+" % _ESCAPE)
_INVALID_NUMBER = re.compile(rb"\+|-?(?:0[0-9x]|inf|nan)", re.IGNORECASE)  # in JSON, but not to C's strtod
_NUMBER = re.compile(
    rb"[+-]?(?:(?P<hex>0x(?=\.?[0-9a-f])[0-9a-f]*\.?[0-9a-f]*(?:p[+-]?\d+)?)|(?=\.?\d)\d*\.?\d*(?:e[+-]?\d+)?|inf(?:inity)?|nan)",
    re.IGNORECASE,
)
_MARKS = {
    b"{": "T_OBJ_BEGIN", b"}": "T_OBJ_END", b"[": "T_ARR_BEGIN", b"]": "T_ARR_END",
    b":": "T_COLON", b",": "T_COMMA", b"": "T_END", b"\0": "T_END",
}  # fmt: skip
_WORDS: dict[bytes, tuple[str, Tokens]] = {
    b"true": ("T_BOOLEAN", (True,)),
    b"false": ("T_BOOLEAN", (False,)),
    b"null": ("T_NULL", NULL),
}


class Mistake(Exception):
    """The text is malformed. The message is the one that Redis gives."""


class JsonReader:
    """Splits JSON into tokens as Lua CJSON 2.1 does, which accepts any bytes in a string, and the number formats of C."""

    def __init__(self, text: bytes, depth_max: int, takes_invalid_numbers: bool) -> None:
        self._text = text
        self._depth_max = depth_max
        self._takes_invalid_numbers = takes_invalid_numbers
        self._first = self._at = 0  # the positions of the present token, and after it
        self._kind = ""  # of that token, or what is wrong with it
        self._value: Tokens = ()

    def read(self) -> Iterator[Tokens]:
        """Yields the tokens of the text, and at last OFFSET. Raises Mistake if the text is malformed."""
        if len(self._text) >= 2 and 0 in self._text[:2]:
            raise Mistake("JSON parser does not support UTF-16 or UTF-32")
        closing: list[str] = []  # for each open array or object
        yield from self._next()
        while True:
            if closing and closing[-1] == "T_OBJ_END":
                self._expect("T_STRING", "object key string")
                yield self._value
                yield from self._next()
                self._expect("T_COLON", "colon")
                yield from self._next()
            if self._kind in ("T_OBJ_BEGIN", "T_ARR_BEGIN"):
                closing.append(self._kind.replace("BEGIN", "END"))
                if len(closing) > self._depth_max:
                    raise Mistake(f"Found too many nested data structures ({len(closing)}) at character {self._at}")
                yield MAP if self._kind == "T_OBJ_BEGIN" else ARRAY
                yield from self._next()
                if self._kind != closing[-1]:
                    continue
            else:
                if not self._value:
                    self._expect("", "value")
                yield self._value
                yield from self._next()
            while closing and self._kind == closing[-1]:
                closing.pop()
                yield END
                yield from self._next()
            if not closing:
                break
            self._expect("T_COMMA", "comma or object end" if closing[-1] == "T_OBJ_END" else "comma or array end")
            yield from self._next()
        self._expect("T_END", "the end")
        yield *OFFSET, self._at

    def _expect(self, kind: str, what: str) -> None:
        if self._kind != kind:
            raise Mistake(f"Expected {what} but found {self._kind} at character {self._first + 1}")

    def _next(self) -> Iterator[Tokens]:
        """Reads the next token into `_kind` and `_value`. It yields only empty tuples, at which the caller may pause."""
        text = self._text
        began = self._at
        at = self._first = _end_of(_SPACE, text, began, len(text))
        mark = text[at : at + 1]
        self._value = ()
        if mark in _MARKS:
            self._kind = _MARKS[mark]
            self._at = at + 1
        elif mark == b'"':
            self._kind = yield from self._string(at + 1)
        elif mark in b"-0123456789" or (self._takes_invalid_numbers and _INVALID_NUMBER.match(text, at)):
            self._kind = self._number(at)
        else:
            word = text[at : at + (5 if mark == b"f" else 4)]
            (self._kind, self._value) = _WORDS.get(word, ("invalid token", ()))
            self._at = at + len(word)
        if self._at // PIECE_BYTES != began // PIECE_BYTES:
            yield ()

    def _string(self, at: int) -> Generator[Tokens, None, str]:
        text = self._text
        pieces = []
        while True:
            end = _end_of(_CHARACTERS, text, at, at + PIECE_BYTES)
            piece = text[at:end]
            pieces.append(_ESCAPES.sub(_unescaped, piece) if b"\\" in piece else piece)
            if text.startswith(b'"', end):
                self._at = end + 1
                self._value = (b"".join(pieces),)
                return "T_STRING"
            if end == at:
                self._first = at
                if not text.startswith(b"\\", at):
                    return "unexpected end of string"
                return "invalid unicode escape code" if text.startswith(b"\\u", at) else "invalid escape code"
            at = end
            yield ()

    def _number(self, at: int) -> str:
        found = _NUMBER.match(self._text, at, at + DIGITS_MAX)
        if found is None or (not self._takes_invalid_numbers and _INVALID_NUMBER.match(self._text, at)):
            return "invalid number"
        try:
            number = float.fromhex(found[0].decode()) if found["hex"] else float(found[0])
        except OverflowError:
            number = -inf if found[0].startswith(b"-") else inf
        self._at = found.end()
        self._value = (number,)
        return "T_NUMBER"


def _end_of(pattern: re.Pattern[bytes], text: bytes, start: int, end: int) -> int:
    found = pattern.match(text, start, end)
    assert found is not None, "it matches an empty text"
    return found.end()


def _unescaped(escapes: re.Match[bytes]) -> bytes:
    return json.decode(b'"%b"' % escapes[0], type=str).encode()


# By the first byte of a MessagePack value: how many more it has, or its length has.
_NUMBER_BYTES = {0xCA: 4, 0xCB: 8, 0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8, 0xD0: 1, 0xD1: 2, 0xD2: 4, 0xD3: 8}
_NUMBER_BYTES |= dict.fromkeys([*range(0x80), *range(0xE0, 0x100)], 0)
_LENGTH_BYTES = {0xD9: 1, 0xDA: 2, 0xDB: 4, 0xDC: 2, 0xDD: 4, 0xDE: 2, 0xDF: 4, **dict.fromkeys(range(0x80, 0xC0), 0)}
_CONSTANTS: dict[int, Tokens] = {0xC0: NULL, 0xC2: (False,), 0xC3: (True,)}


def read_msgpack(text: bytes, at: int, most: float) -> Iterator[Tokens]:
    """Yields the tokens of up to `most` values from offset `at`, and at last OFFSET, or raises Mistake. Like cmsgpack, it accepts
    any bytes in a string and any value as a key, but no extension types.
    """

    def take(size: int) -> bytes:
        nonlocal at
        if (at := at + size) > len(text):
            raise Mistake("Missing bytes in input.")
        return text[at - size : at]

    left = [most]  # how many values the text and each open array or map still have
    while len(left) > 1 or (left[0] and at < len(text)):
        if not left[-1]:
            left.pop()
            yield END
            continue
        left[-1] -= 1
        (first,) = head = take(1)
        if first in _NUMBER_BYTES:
            head = b"\xd3" if first == 0xCF else head  # Redis reads 64 bits as signed
            yield (float(msgpack.decode(head + take(_NUMBER_BYTES[first]))),)
        elif first in _CONSTANTS:
            yield _CONSTANTS[first]
        elif first not in _LENGTH_BYTES:
            raise Mistake("Bad data format in input.")
        else:
            length = (
                int.from_bytes(take(_LENGTH_BYTES[first])) if first > 0xC0 else first % (16 if first < 0xA0 else 32)
            )
            if 0xA0 <= first <= 0xDB:
                yield (take(length),)
            else:
                is_map = first < 0x90 or first >= 0xDE
                left.append(2 * length if is_map else length)
                yield MAP if is_map else ARRAY
    yield *OFFSET, at
