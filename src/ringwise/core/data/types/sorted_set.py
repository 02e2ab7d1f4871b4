"""Sorted sets: their scores, their order, and their ranges by rank, by score, or by the bytes of members.

They are stored and merged as maps from members to scores (or_map.py), and operations/sorted_sets.py changes them.
A sorted set is in the order of (score, member). Limits and errors are written as in Redis, since clients know them.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from math import inf, isinf, nextafter
from typing import TypeAlias

import msgspec

from ringwise.core.data.collections.score_index import ScoredMember, ScoreIndex
from ringwise.core.data.types.or_map import LazyMapping
from ringwise.core.errors import BadRange
from ringwise.core.slices import paced

NOT_A_FLOAT = "min or max is not a float"
NOT_LEX = "min or max not valid string range item"
NOT_AN_INTEGER = "value is not an integer or out of range"

RANK, SCORE, LEX = b"RANK", b"SCORE", b"LEX"

Ranked: TypeAlias = Sequence[ScoredMember]  # in order

_INTEGER = re.compile(rb"-?[1-9][0-9]{0,18}|0")
# `++` gives no digits back. Otherwise, a long run of digits before a letter takes quadratic time.
_FINITE = re.compile(rb"[+-]?([0-9]++\.?[0-9]*+|\.[0-9]++)([eE][+-]?[0-9]++)?")
_HEX = re.compile(rb"[+-]?0[xX]([0-9a-fA-F]++\.?[0-9a-fA-F]*+|\.[0-9a-fA-F]++)([pP][+-]?[0-9]++)?")
_INFINITY = re.compile(rb"[+-]?inf(inity)?", re.IGNORECASE)
_ZERO = re.compile(rb"[+-]?([0.]+(e.*)?|0x[0.]+(p.*)?)", re.IGNORECASE)
_TEXT_BYTES_MAX = 512
_FINITE_DIGITS = 300
_LISTED_MAX = 128  # members
_READ_AT_ONCE = 64  # members: about a page
_SPACE = b" \t\n\v\f\r"


def score_of(text: bytes) -> float | None:
    """Parses a score that a client has sent. Returns None if it is no number, or is too great or too small for a double."""
    if text.isdigit() and len(text) < _FINITE_DIGITS:
        return float(text)
    number = _double(text)
    if number is None or (isinf(number) and not _INFINITY.fullmatch(text)):
        return None
    is_rounded_to_0 = number == 0 and not _ZERO.fullmatch(text)
    return None if is_rounded_to_0 else number


def _double(text: bytes) -> float | None:
    """Parses a number by the rules of C's strtod. Returns None for any other text, and for nan."""
    if len(text) > _TEXT_BYTES_MAX:
        return None
    if _FINITE.fullmatch(text) or _INFINITY.fullmatch(text):
        return float(text)
    if _HEX.fullmatch(text):
        try:
            return float.fromhex(text.decode())
        except OverflowError:
            return -inf if text[:1] == b"-" else inf
    return None


def ranked(scores: Mapping[bytes, float]) -> Ranked:
    """Returns the (score, member) pairs in ascending order. Those of a large set are loaded only when they are read."""
    index = scores.fields.in_order if isinstance(scores, LazyMapping) else None
    return index if index is not None else sorted(zip(scores.values(), scores, strict=True))


def rank_of(all_: Ranked, member: ScoredMember) -> int:
    """Returns how many members of the sorted set come before this (score, member) pair."""
    return all_.rank_of(*member) if isinstance(all_, ScoreIndex) else bisect_left(all_, member)


class Range(msgspec.Struct, frozen=True):
    """Selects members of a sorted set by rank, by score or by their bytes, as `ZRANGE` does.

    `start` and `stop` are as the client wrote them, the lower limit first. The methods get the whole set, in order, as `all_`.
    """

    by: bytes
    start: bytes
    stop: bytes
    reverse: bool = False
    offset: int = 0  # how many members are left out, in a range by score or by bytes
    count: int = -1  # the most members; -1: all

    def check(self) -> None:
        """Raises BadRange if `start` or `stop` is no valid limit for this kind of range."""
        if self.by == RANK:
            _integer(self.start), _integer(self.stop)
        else:
            self.of([])

    def of(self, all_: Ranked) -> list[ScoredMember]:
        """Returns the (score, member) pairs that the range selects, in the order of the reply."""
        if (span := self._span(all_)) is None:
            return [(score, member) for member, score in self._between_bytes(all_) if score is not None]
        return _slice(all_, *span, reverse=self.reverse)

    def counted(self, all_: Ranked) -> tuple[int, list[ScoredMember] | Iterator[ScoredMember]]:
        """Returns the number of selected members, and their (score, member) pairs. Many pairs come as an iterator. Other work
        may run during the call (B6), but not during the iteration.
        """
        # hot path
        span = self._ranks(len(all_)) if self.by == RANK else self._span(all_)
        if span is None:
            count = sum(score is not None for _, score in paced(self._between_bytes(all_)))
            found = ((score, member) for member, score in self._between_bytes(all_) if score is not None)
            return count, found
        first, end = span
        if end - first > _LISTED_MAX:
            return end - first, members_between(all_, first, end, self.reverse)
        return len(few := _slice(all_, first, end, reverse=self.reverse)), few

    def candidates(self, all_: Ranked) -> tuple[int, Iterator[tuple[bytes, float | None]]]:
        """Returns an upper bound for the number of selected members, and an iterator over (member, score). A member that was
        examined but not selected comes with None, so that the caller can pause often enough.
        """
        if (span := self._span(all_)) is None:
            return len(all_), self._between_bytes(all_)
        return len(range(*span)), ((member, score) for score, member in members_between(all_, *span))

    def ranks_in(self, all_: Ranked) -> range:
        """Returns the ranks of the selected members. For a range by bytes in a set with different scores, these need not be
        contiguous, so it returns all ranks.
        """
        return range(*(self._span(all_) or (0, len(all_))))

    def _span(self, all_: Ranked) -> tuple[int, int] | None:
        """Returns (first rank, last rank + 1) of the range, after its offset and count are applied. Returns None for a range by
        bytes in a set with different scores, whose members need not be neighbours.
        """
        if self.by == RANK:
            return self._ranks(len(all_))
        if self.by == SCORE:
            first, end = self._scores(all_)
        elif all_ and all_[0][0] != all_[-1][0]:
            return None
        else:
            first, end = _ranks_by_bytes(all_, _bytes_limit(self.start), _bytes_limit(self.stop))
        if self.offset < 0 or first >= end:
            return 0, 0
        count = end - first if self.count < 0 else self.count
        if self.reverse:
            end = max(first, end - self.offset)
            return max(first, end - count), end
        first += self.offset
        return first, min(end, first + count)

    def count_in(self, all_: Ranked) -> int:
        """Returns how many members lie in a range by score or by bytes."""
        assert not self.offset and self.count < 0, "a counted range has no limit"
        if self.by == SCORE:
            first, end = self._scores(all_)
        elif all_ and all_[0][0] == all_[-1][0]:
            first, end = _ranks_by_bytes(all_, _bytes_limit(self.start), _bytes_limit(self.stop))
        else:
            return self.counted(all_)[0]
        return max(0, end - first)

    def _ranks(self, size: int) -> tuple[int, int]:
        first, last = _integer(self.start), _integer(self.stop)
        first = max(0, first + size if first < 0 else first)
        end = min(size, 1 + (last + size if last < 0 else last))
        return (max(0, size - end), size - first) if self.reverse else (first, end)

    def _scores(self, all_: Ranked) -> tuple[int, int]:
        lowest, without_lowest = _score_limit(self.start)
        highest, without_highest = _score_limit(self.stop)
        return _count_below(all_, lowest, without_lowest), _count_below(all_, highest, not without_highest)

    def _between_bytes(self, all_: Ranked) -> Iterator[tuple[bytes, float | None]]:
        """Scans the whole set for a range by bytes, and yields (member, score) for each member examined, with the score None
        if it is not selected. This is needed if the scores differ, so that the members are not sorted by their bytes.
        """
        lower = _bytes_limit(self.start)
        upper = _bytes_limit(self.stop)
        found = 0
        for score, member in members_between(all_, 0, len(all_), self.reverse):
            if self.offset < 0 or 0 <= self.count <= found - self.offset:
                return
            found += (is_between := _is_between(member, lower, upper))
            yield member, score if is_between and found > self.offset else None


def members_between(all_: Ranked, first: int, end: int, reverse: bool = False) -> Iterator[ScoredMember]:
    """Yields the members from the rank `first` up to `end`, and reads only a few at a time."""
    for at in range(first, end, _READ_AT_ONCE)[:: -1 if reverse else 1]:
        yield from _slice(all_, at, min(end, at + _READ_AT_ONCE), reverse=reverse)


def _count_below(all_: Ranked, score: float, or_equal: bool) -> int:
    if or_equal and score == inf:
        return len(all_)
    return rank_of(all_, (nextafter(score, inf) if or_equal else score, b""))


def _slice(all_: Ranked, first: int, end: int, *, reverse: bool = False) -> list[ScoredMember]:
    chosen = list(all_[first : max(first, end)])
    return chosen[::-1] if reverse else chosen


def _ranks_by_bytes(all_: Ranked, lower: tuple[bytes, bytes], upper: tuple[bytes, bytes]) -> tuple[int, int]:
    """Returns (first rank, last rank + 1) of the members between two limits. All members must have the same score."""
    ends = {b"-": 0, b"+": len(all_)}
    score = all_[0][0] if all_ else 0.0
    sign, limit = lower
    first = ends[sign] if sign in ends else rank_of(all_, (score, limit if sign == b"[" else limit + b"\0"))
    sign, limit = upper
    end = ends[sign] if sign in ends else rank_of(all_, (score, limit + b"\0" if sign == b"[" else limit))
    return first, end


@lru_cache(maxsize=256)  # clients ask for the same few ranks again and again
def _integer(text: bytes) -> int:
    if not _INTEGER.fullmatch(text) or not -(2**63) <= (number := int(text)) < 2**63:
        raise BadRange(NOT_AN_INTEGER)
    return number


def _score_limit(text: bytes) -> tuple[float, bool]:
    """Returns the number in a limit by score, and whether the limit is exclusive. Raises BadRange."""
    excluded = text[:1] == b"("
    digits = text[excluded:]
    number = 0.0 if not digits else _double(digits.lstrip(_SPACE))
    if number is None:
        raise BadRange(NOT_A_FLOAT)
    return number, excluded


def _bytes_limit(text: bytes) -> tuple[bytes, bytes]:
    """Splits a limit of `ZRANGEBYLEX` into its sign (`-`, `+`, `[` or `(`) and the bytes behind it. Raises BadRange."""
    sign = text[:1]
    limit = text[1:]
    if sign not in (b"-", b"+", b"[", b"(") or (sign in (b"-", b"+") and limit):
        raise BadRange(NOT_LEX)
    return sign, limit


def _is_between(member: bytes, lower: tuple[bytes, bytes], upper: tuple[bytes, bytes]) -> bool:
    sign, limit = lower
    if not (sign == b"-" or (sign == b"[" and member >= limit) or (sign == b"(" and member > limit)):
        return False
    sign, limit = upper
    return sign == b"+" or (sign == b"[" and member <= limit) or (sign == b"(" and member < limit)
