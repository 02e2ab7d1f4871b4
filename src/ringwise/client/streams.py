"""Requests about streams and their consumer groups."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from ringwise.client.commands import Command, Text, as_bytes, checked_count, checked_timeout, mapping, request
from ringwise.client.types import AMOUNT_MAX, field_words


class StreamEntry(NamedTuple):
    """An entry of a stream."""

    id: str
    fields: dict[bytes, bytes]


def add(
    key: bytes, fields: Mapping[str, Text] | Mapping[bytes, Text], keep: int | None, level: str | None
) -> Command[str]:
    pairs = field_words(fields)
    trim = () if keep is None else (b"MAXLEN", _number(keep, "keep", 0))
    return request((b"XADD", key, *trim, b"*", *pairs), level, True, bytes.decode)


def read(key: bytes, after: str, count: int, wait: float, level: str | None) -> Command[list[StreamEntry]]:
    arguments = (b"XREAD", *_reading(key, after, count, wait))
    return request(arguments, level, False, _of_first_stream, wait=max(0.0, wait))


def size(key: bytes, level: str | None) -> Command[int]:
    return request((b"XLEN", key), level, False, int)


def create_group(key: bytes, group: Text, after: str, level: str | None) -> Command[None]:
    arguments = (b"XGROUP", b"CREATE", key, as_bytes(group, "group"), as_bytes(after, "id"), b"MKSTREAM")
    return request(arguments, level, True, lambda _: None)


def take(
    key: bytes, group: Text, consumer: Text, count: int, wait: float, level: str | None
) -> Command[list[StreamEntry]]:
    names = as_bytes(group, "group"), as_bytes(consumer, "consumer")
    return request((b"XREADGROUP", b"GROUP", *names, *_reading(key, ">", count, wait)), level, True, _of_first_stream)


def acknowledge(key: bytes, group: Text, ids: Iterable[str], level: str | None) -> Command[int]:
    if not (named := [as_bytes(each, "id") for each in ids]):
        raise ValueError("name at least one id")
    return request((b"XACK", key, as_bytes(group, "group"), *named), level, True, int)


def claim(
    key: bytes, group: Text, consumer: Text, idle: float, start: bytes, count: int, level: str | None
) -> Command[tuple[bytes, list[StreamEntry]]]:
    """Builds an XAUTOCLAIM from the id `start` on. Its result is the id at which to continue, and the claimed entries."""
    names = (as_bytes(group, "group"), as_bytes(consumer, "consumer"))
    idle_ms = b"%d" % (checked_timeout(idle) * 1000)
    arguments = (b"XAUTOCLAIM", key, *names, idle_ms, start, b"COUNT", _number(count, "count", 1))
    return request(arguments, level, True, lambda reply: (reply[0], _entries(reply[1])))


def _number(number: int, what: str, least: int) -> bytes:
    return b"%d" % checked_count(number, what, least, AMOUNT_MAX)


def _reading(key: bytes, after: str, count: int, wait: float) -> tuple[bytes, ...]:
    block = (b"BLOCK", b"%d" % max(1, wait * 1000)) if checked_timeout(wait) > 0 else ()
    return b"COUNT", _number(count, "count", 1), *block, b"STREAMS", key, as_bytes(after, "id")


def _entries(reply: list[Any]) -> list[StreamEntry]:
    return [StreamEntry(id_.decode(), mapping(fields)) for id_, fields in reply]


def _of_first_stream(reply: list[Any] | None) -> list[StreamEntry]:
    return _entries(reply[0][1]) if reply else []
