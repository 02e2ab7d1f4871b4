"""The keys among the options of SORT and GEORADIUS. Rights, routing and key events need them before the line is parsed."""

from __future__ import annotations

from collections.abc import Iterator

from ringwise.wire.resp import Request

_FIRST_OPTION = {b"georadius": 6, b"georadiusbymember": 5, b"sort": 2, b"sort_ro": 2}
_WITH_ANY_WORD = (b"BY", b"GET", b"STORE", b"STOREDIST")  # other options take only numbers


def source_and_target(line: Request) -> list[bytes]:
    """Returns the source key, and the target of the last STORE or STOREDIST if there is one."""
    targets = [word for option, word in _options(line) if option.startswith(b"STORE")]
    return line[1:2] + targets[-1:]


def patterns_in(line: Request) -> list[bytes]:
    """Returns the BY and GET patterns of a SORT line that contain "*", and so stand for further keys."""
    return [word for option, word in _options(line) if option in (b"BY", b"GET") and b"*" in word]


def _options(line: Request) -> Iterator[tuple[bytes, bytes]]:
    words = iter(line[_FIRST_OPTION[line[0].lower()] :])
    for option in map(bytes.upper, words):
        if option in _WITH_ANY_WORD and (word := next(words, None)) is not None:
            yield option, word
