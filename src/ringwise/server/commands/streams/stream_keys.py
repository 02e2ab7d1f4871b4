"""Finds the keys in a line of XREAD or XREADGROUP, for the command table and for key events."""

from __future__ import annotations

from ringwise.wire.resp import Request

_OPTION_WIDTHS = {b"BLOCK": 2, b"COUNT": 2, b"GROUP": 3}  # in words; the others have one


def keys_in(line: Request) -> list[bytes]:
    at = 1
    while at < len(line) and (word := line[at].upper()) != b"STREAMS":
        at += _OPTION_WIDTHS.get(word, 1)
    rest = line[at + 1 :]
    return [] if len(rest) % 2 else rest[: len(rest) // 2]
