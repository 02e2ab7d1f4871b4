"""Requests about counters, sets, maps, lists and leaderboards, and the numbers of increments.

Numbers make an increment count once however often it is sent: the node remembers the last of each session.

    begin(5) ─▶ number 1 ─▶ answered           the next is number 2
    begin(5) ─▶ number 2 ─▶ no answer          may be counted, so the next call is number 2 again, with the same amount
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from ringwise.client import errors
from ringwise.client.commands import (
    Command,
    Text,
    as_bytes,
    checked_count,
    checked_timeout,
    mapping,
    milliseconds,
    request,
)

AMOUNT_MAX = 2**63 - 1
SEQ_MAX = 2**32 - 1
WAIT_SLACK_S = 5.0  # for the answer to a pop that has waited
SESSION_BYTES = 12  # so many random bytes that no two handles get the same session


# -- counters


class Counted(NamedTuple):
    """The reply to RW.INCR."""

    value: int
    again: bool  # it had been counted before


def increment(key: bytes, amount: int, level: str | None) -> Command[int]:
    _check_amount(amount)
    return request((b"INCRBY", key, b"%d" % amount), level, True, int)


def increment_once(key: bytes, amount: int, session: bytes, seq: int, level: str | None) -> Command[Counted]:
    _check_amount(amount)
    checked_count(seq, "seq", 1, SEQ_MAX)
    arguments = (b"RW.INCR", key, b"%d" % amount, b"SESSION", session, b"SEQ", b"%d" % seq)
    return request(arguments, level, True, _counted, idempotent=True)


def _check_amount(amount: int) -> None:
    checked_count(amount, "amount", -AMOUNT_MAX, AMOUNT_MAX)


def number(key: bytes, level: str | None) -> Command[int]:
    return request((b"GET", key), level, False, _number)


def _number(reply: bytes | None) -> int | errors.RingwiseError:
    try:
        return 0 if reply is None else int(reply)
    except ValueError:
        return errors.InvalidRequest("WRONGTYPE the value of this key is no whole number")


def _counted(reply: list[Any]) -> Counted:
    fields = mapping(reply)
    return Counted(fields[b"value"], bool(fields[b"again"]))


class Numbering:
    """The number of the next increment of a session. A session without a name belongs to one handle."""

    def __init__(self, name: Text | None) -> None:
        self.session = secrets.token_bytes(SESSION_BYTES) if name is None else as_bytes(name, "session")
        self._named = name is not None
        self._last = 0  # the number of the last increment that was answered
        self._open: int | None = None  # the amount of the next increment, if that may have been counted
        self.fresh = True  # the open increment was sent in one call only

    def begin(self, amount: int) -> int:
        """Returns the number for an increment that is about to be sent. An unanswered increment keeps its number. Raises
        ValueError if the previous increment may have been counted, and had another amount.
        """
        _check_amount(amount)
        if self._open is not None and self._open != amount:
            raise ValueError(
                f"an increment of {self._open} was not answered and may be counted: call increment_once({self._open}) "
                "again, which counts it once, or take another handle"
            )
        self.fresh = self._open is None
        self._open = amount
        return self._last + 1

    def own(self, seq: int) -> int:
        """Returns `seq`, which the caller has chosen. Raises ValueError unless the caller has also named the session."""
        if not self._named:
            raise ValueError("numbers of your own need a session of your own: kv.counter(key, session=…)")
        return seq

    def answered(self) -> None:
        self._last += 1
        self._open = None

    def failed(self, error: BaseException) -> None:
        """Forgets the open increment if it certainly was not counted. Otherwise the next call has to repeat it."""
        if self.fresh and errors.not_applied(error):
            self._open = None


# -- locks


def take_lock(key: bytes, owner: bytes, ttl: float) -> Command[bool]:
    """Builds the SET NX of a lock. Its result is True if `owner` holds it now, also from an earlier, unanswered try."""
    arguments = (b"SET", key, owner, b"NX", b"GET", b"PX", milliseconds(ttl))
    return request(arguments, None, True, lambda before: before in (None, owner), idempotent=True)


def extend_lock(key: bytes, owner: bytes, ttl: float) -> Command[bool]:
    """Builds the command that gives a lock a new time to live. Its result is False if `owner` no longer holds the lock."""
    arguments = (b"SET", key, owner, b"IFEQ", owner, b"PX", milliseconds(ttl))
    return request(arguments, None, True, lambda reply: reply is not None, idempotent=True)


def release_lock(key: bytes, owner: bytes) -> Command[None]:
    return request((b"DELIFEQ", key, owner), None, True, lambda _: None, idempotent=True)


# -- sets


def add(key: bytes, members: Iterable[Text], level: str | None) -> Command[int]:
    return request((b"SADD", key, *_members(members)), level, True, int)


def remove(key: bytes, members: Iterable[Text], level: str | None) -> Command[int]:
    return request((b"SREM", key, *_members(members)), level, True, int)


def contains(key: bytes, member: Text, level: str | None) -> Command[bool]:
    return request((b"SISMEMBER", key, as_bytes(member, "member")), level, False, bool)


def members(key: bytes, level: str | None) -> Command[set[bytes]]:
    return request((b"SMEMBERS", key), level, False, set)


def size(key: bytes, level: str | None) -> Command[int]:
    return request((b"SCARD", key), level, False, int)


def pop(key: bytes, count: int, level: str | None) -> Command[set[bytes]]:
    checked_count(count, "count", 0)
    return request((b"SPOP", key, b"%d" % count), level, True, set)


def _members(members: Iterable[Text]) -> list[bytes]:
    return _named(members, "member")


def _named(names: Iterable[Text], what: str) -> list[bytes]:
    named = [as_bytes(name, what) for name in names]
    if not named:
        raise ValueError(f"name at least one {what}")
    return named


# -- maps


def put_fields(key: bytes, fields: Mapping[str, Text] | Mapping[bytes, Text], level: str | None) -> Command[int]:
    return request((b"HSET", key, *field_words(fields)), level, True, int)


def field_words(fields: Mapping[str, Text] | Mapping[bytes, Text]) -> list[bytes]:
    pairs = [part for item in fields.items() for part in (as_bytes(item[0], "field"), as_bytes(item[1], "value"))]
    if not pairs:
        raise ValueError("name at least one field")
    return pairs


def get_field(key: bytes, field: Text, level: str | None) -> Command[bytes | None]:
    return request((b"HGET", key, as_bytes(field, "field")), level, False, _unchanged)


def has_field(key: bytes, field: Text, level: str | None) -> Command[bool]:
    return request((b"HEXISTS", key, as_bytes(field, "field")), level, False, bool)


def all_fields(key: bytes, level: str | None) -> Command[dict[bytes, bytes]]:
    return request((b"HGETALL", key), level, False, mapping)


def remove_fields(key: bytes, fields: Iterable[Text], level: str | None) -> Command[int]:
    return request((b"HDEL", key, *_named(fields, "field")), level, True, int)


def increment_field(key: bytes, field: Text, amount: int, level: str | None) -> Command[int]:
    _check_amount(amount)
    return request((b"HINCRBY", key, as_bytes(field, "field"), b"%d" % amount), level, True, int)


def count_fields(key: bytes, level: str | None) -> Command[int]:
    return request((b"HLEN", key), level, False, int)


def _unchanged(reply: Any) -> Any:
    return reply


# -- lists


def push(key: bytes, elements: Iterable[Text], left: bool, level: str | None) -> Command[int]:
    return request((b"LPUSH" if left else b"RPUSH", key, *_named(elements, "element")), level, True, int)


def pop_element(key: bytes, last: bool, wait: float, level: str | None) -> Command[bytes | None]:
    name = b"RPOP" if last else b"LPOP"
    if checked_timeout(wait) <= 0:
        return request((name, key), level, True, _unchanged)
    return request((b"B" + name, key, b"%r" % float(wait)), level, True, lambda reply: reply and reply[1])


def elements(key: bytes, first: int, last: int, level: str | None) -> Command[list[bytes]]:
    return request((b"LRANGE", key, _index(first), _index(last)), level, False, list)


def trim(key: bytes, first: int, last: int, level: str | None) -> Command[None]:
    return request((b"LTRIM", key, _index(first), _index(last)), level, True, lambda _: None)


def remove_element(key: bytes, element: Text, level: str | None) -> Command[int]:
    return request((b"LREM", key, b"0", as_bytes(element, "element")), level, True, int)


def count_elements(key: bytes, level: str | None) -> Command[int]:
    return request((b"LLEN", key), level, False, int)


def _index(number: int) -> bytes:
    return b"%d" % checked_count(number, "an index", -AMOUNT_MAX, AMOUNT_MAX)


# -- leaderboards


def put_scores(key: bytes, scores: Mapping[str, float] | Mapping[bytes, float], level: str | None) -> Command[int]:
    pairs = [part for item in scores.items() for part in (_score(item[1]), as_bytes(item[0], "member"))]
    if not pairs:
        raise ValueError("name at least one member")
    return request((b"ZADD", key, *pairs), level, True, int)


def increment_score(key: bytes, member: Text, amount: float, level: str | None) -> Command[float]:
    return request((b"ZINCRBY", key, _score(amount), as_bytes(member, "member")), level, True, float)


def score(key: bytes, member: Text, level: str | None) -> Command[float | None]:
    return request((b"ZSCORE", key, as_bytes(member, "member")), level, False, _score_or_none)


def rank(key: bytes, member: Text, level: str | None) -> Command[int | None]:
    return request((b"ZREVRANK", key, as_bytes(member, "member")), level, False, _unchanged)


def ranked(key: bytes, first: int, last: int, level: str | None) -> Command[list[tuple[bytes, float]]]:
    for number in (first, last):
        checked_count(number, "a rank", -AMOUNT_MAX, AMOUNT_MAX)
    arguments = (b"ZRANGE", key, b"%d" % first, b"%d" % last, b"REV", b"WITHSCORES")
    return request(arguments, level, False, _scored)


def remove_scores(key: bytes, members: Iterable[Text], level: str | None) -> Command[int]:
    return request((b"ZREM", key, *_members(members)), level, True, int)


def count_scores(key: bytes, level: str | None) -> Command[int]:
    return request((b"ZCARD", key), level, False, int)


def _score(number: float) -> bytes:
    if not isinstance(number, (int, float)):
        raise TypeError(f"a score is a number, not {type(number).__name__}")
    if number != number:
        raise ValueError("a score is a number, and nan is none")
    return repr(float(number)).encode()


def _score_or_none(reply: bytes | None) -> float | None:
    return None if reply is None else float(reply)


def _scored(reply: list[bytes]) -> list[tuple[bytes, float]]:
    return [(member, float(text)) for member, text in zip(reply[::2], reply[1::2], strict=True)]
