"""Ranges of the keys of an engine."""

from __future__ import annotations

from collections.abc import Callable, Iterator


def behind(prefix: bytes) -> bytes:
    """Returns the end of the range of keys that begin with `prefix`."""
    return (int.from_bytes(prefix) + 1).to_bytes(len(prefix))


def rows_between(
    read: Callable[[bytes, bytes, int], list[tuple[bytes, bytes]]], start: bytes, end: bytes, at_once: int
) -> Iterator[tuple[bytes, bytes]]:
    """Yields all rows with start <= key < end. `read` is the method `scan` or `summaries` of an engine."""
    while rows := read(start, end, at_once):
        yield from rows
        start = rows[-1][0] + b"\0"
