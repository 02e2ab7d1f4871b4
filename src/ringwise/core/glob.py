"""Redis's patterns (KEYS, SCAN MATCH): ?  *  [a-z]  [^a]  and a backslash that escapes the next character.

Between two stars every element matches exactly one byte. So the matcher looks for these runs one after another, each as far left
as possible, and never tries one again. For any pattern the work is at most the pattern's length times the key's. (In the regular
expression each run is an atomic group.)

As in Redis, an unclosed class ends with the pattern, a range may be backwards, and in a class a backslash escapes the next byte,
but not the end of a range.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache

PATTERN_BYTES_MAX = 4096  # the work for a key grows with it

Matches = Callable[[bytes], object]


@lru_cache(maxsize=256)  # a scan sends the same pattern with each page
def matcher(pattern: bytes) -> Matches:
    """A function that is true for the keys that match. The pattern has at most PATTERN_BYTES_MAX bytes."""
    runs = _runs(pattern)
    if len(runs) == 1:
        return re.compile(runs[0], re.DOTALL).fullmatch
    first, *middle, last = runs
    inner = b"".join(b"(?>.*?%b)" % run for run in middle if run)
    return re.compile(b"%b%b.*%b" % (first, inner, last), re.DOTALL).fullmatch


def _runs(pattern: bytes) -> list[bytes]:
    """The pattern, cut at its stars; each run as a regular expression."""
    runs = [b""]
    at = 0
    while at < len(pattern):
        byte = pattern[at : at + 1]
        at += 1
        if byte == b"*":
            runs.append(b"")
        elif byte == b"?":
            runs[-1] += b"."
        elif byte == b"[":
            element, at = _class(pattern, at)
            runs[-1] += element
        else:
            if byte == b"\\" and at < len(pattern):
                byte = pattern[at : at + 1]
                at += 1
            runs[-1] += re.escape(byte)
    return runs


def _class(pattern: bytes, at: int) -> tuple[bytes, int]:
    """The expression of a class, and the position behind it; `at` is behind its opening bracket."""
    negated = pattern.startswith(b"^", at)
    at += negated
    members: set[int] = set()
    while at < len(pattern):
        left = len(pattern) - at
        if pattern[at] == ord("\\") and left >= 2:
            at += 1
            members.add(pattern[at])
        elif pattern[at] == ord("]"):
            at += 1
            break
        elif left >= 3 and pattern[at + 1] == ord("-"):
            low, high = sorted((pattern[at], pattern[at + 2]))
            members.update(range(low, high + 1))
            at += 2
        else:
            members.add(pattern[at])
        at += 1
    if negated:
        members = set(range(256)) - members
    return b"[%b]" % b"".join(b"\\x%02x" % byte for byte in sorted(members)) if members else b"(?!)", at
