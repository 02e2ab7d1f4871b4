"""Redis's patterns (KEYS, SCAN MATCH): ?  *  [a-z]  [^a]  and a backslash that escapes the next character.

Between two stars every element matches exactly one byte. So a regular expression looks for these runs one after another, each as
far left as possible, and never tries one again. That takes up to the run's length times the key's. A long pattern or run gets an
automaton instead, which takes one step for each byte of the key (Baeza-Yates and Gonnet 1992, Shift-And).

As in Redis, an unclosed class ends with the pattern, a range may be backwards, and in a class a backslash escapes the next byte,
but not the end of a range.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache, partial
from itertools import accumulate
from operator import xor
from typing import TypeAlias

EVERY_KEY = b"*"
PATTERN_BYTES_MAX = 4096  # the work for a key grows with it
EXPRESSION_BYTES_MAX = 256  # A longer pattern gets an automaton instead of a regular expression.
RUN_MAX = 32  # So does a pattern with a longer run after a star.

Matches = Callable[[bytes], object]
_Element: TypeAlias = list[int]  # the bytes that it matches: where each range of them begins, and the byte behind it


@lru_cache(maxsize=256)  # a scan sends the same pattern with each page
def matcher(pattern: bytes) -> Matches:
    """Returns a function that is true for the keys that match a Redis pattern of at most PATTERN_BYTES_MAX bytes."""
    runs = _runs(pattern)
    if len(pattern) > EXPRESSION_BYTES_MAX or any(len(run) > RUN_MAX for run in runs[1:]):
        return _automaton(runs)
    first, *others = [b"".join(map(_expression, run)) for run in runs]
    inner = b"".join(b"(?>.*?%b)" % run for run in others[:-1] if run)
    return re.compile(b"%b%b.*%b" % (first, inner, others[-1]) if others else first, re.DOTALL).fullmatch


def _expression(element: _Element) -> bytes:
    ranges = [b"\\x%02x-\\x%02x" % (low, end - 1) for low, end in zip(element[::2], element[1::2], strict=True)]
    return b"[%b]" % b"".join(ranges) if ranges else b"(?!)"


def _automaton(runs: list[list[_Element]]) -> Matches:
    """Returns the Shift-And matcher. Bit n of its state is set if the first n elements match the bytes read so far."""
    edges = [0] * 257
    stars = 0
    bit = 1
    for number, run in enumerate(runs):
        stars |= bit if number else 0
        for element in run:
            bit <<= 1
            for edge in element:
                edges[edge] ^= bit
    return partial(_reaches, list(accumulate(edges, xor)), stars, bit)


def _reaches(by_byte: list[int], stars: int, goal: int, key: bytes) -> int:
    state = int(len(key) >= goal.bit_length() - 1)
    for byte in key:
        if not (state := state << 1 & by_byte[byte] | state & stars):
            break
    return state & goal


def _runs(pattern: bytes) -> list[list[_Element]]:
    """Splits a pattern at its stars into runs of elements. An element is a literal byte, a `?` or a class such as [a-z]."""
    runs: list[list[_Element]] = [[]]
    at = 0
    while at < len(pattern):
        byte = pattern[at]
        at += 1
        if byte == ord("*"):
            runs.append([])
        elif byte == ord("?"):
            runs[-1].append([0, 256])
        elif byte == ord("["):
            element, at = _class(pattern, at)
            runs[-1].append(element)
        else:
            if byte == ord("\\") and at < len(pattern):
                byte = pattern[at]
                at += 1
            runs[-1].append([byte, byte + 1])
    return runs


def _class(pattern: bytes, at: int) -> tuple[_Element, int]:
    """Parses the class whose opening bracket is just before `at`. Returns its element, and the index behind the class."""
    negated = pattern.startswith(b"^", at)
    at += negated
    members = 0  # a bit for each byte
    while at < len(pattern):
        left = len(pattern) - at
        if pattern[at] == ord("\\") and left >= 2:
            at += 1
            members |= 1 << pattern[at]
        elif pattern[at] == ord("]"):
            at += 1
            break
        elif left >= 3 and pattern[at + 1] == ord("-"):
            low, high = sorted((pattern[at], pattern[at + 2]))
            members |= (2 << high) - (1 << low)
            at += 2
        else:
            members |= 1 << pattern[at]
        at += 1
    if negated:
        members ^= (1 << 256) - 1
    return [each.start() for each in re.finditer("1", f"{members ^ members << 1:b}"[::-1])], at
