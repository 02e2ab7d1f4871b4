"""The commands on hashes that name their fields behind the word FIELDS: HEXPIRE and its kin, HGETEX, HSETEX and HGETDEL (V7)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from ringwise.core.data.merging import reading
from ringwise.core.data.types.or_map import FIELD_EXPIRY_MS_MAX, HASH
from ringwise.core.errors import WrongType
from ringwise.core.operations import hashes
from ringwise.core.operations.field_expiry import KEEP, NO_EXPIRY, NO_FIELD, fields_expire, fields_set
from ringwise.core.operations.working_copy import GT, LT, NX, XX
from ringwise.core.slices import paced_if_many
from ringwise.server.errors import CommandError, printable, wrong_arity
from ringwise.server.execute.arguments import EX, EXAT, PX, PXAT, Unit, check_value, integer_of, limit_for
from ringwise.server.execute.function import always
from ringwise.server.execute.long_replies import check_reply_size
from ringwise.server.execute.parser import Key, Member, MemberPairs
from ringwise.server.execute.shapes import read, step
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value

_COUNT_MAX = 2**31 - 1
_UNITS = {b"EX": EX, b"PX": PX, b"EXAT": EXAT, b"PXAT": PXAT}
_CONDITIONS = {b"NX": NX, b"XX": XX, b"GT": GT, b"LT": LT}
_OF_ALL_FIELDS = {b"FNX": NX, b"FXX": XX}


class _Time(NamedTuple):
    """An absolute expiry, or a time to live that counts from when the step runs."""

    ms: int
    is_relative: bool = False

    @classmethod
    def of(cls, view: View, unit: Unit, text: bytes) -> _Time:
        unit_ms, is_relative = unit
        if (ms := integer_of(text) * unit_ms) < 0:
            raise CommandError("ERR invalid expire time, must be >= 0")
        if ms + is_relative * view.now_ms > FIELD_EXPIRY_MS_MAX:
            raise CommandError(f"ERR invalid expire time in '{view.name}' command")
        return cls(ms if is_relative else max(1, ms), is_relative)

    def expiry_ms(self, view: View) -> int:
        return min(FIELD_EXPIRY_MS_MAX, self.ms + self.is_relative * view.now_ms)


_NEVER = _Time(0)


# -- arguments


def _only_fields(_view: View, key: bytes, word: bytes, count: bytes, *names: bytes) -> tuple[bytes, ...]:
    if word.upper() != b"FIELDS":
        raise CommandError("ERR Mandatory argument FIELDS is missing or not at the right position")
    if integer_of(count, "ERR Number of fields must be a positive integer", 1) != len(names):
        raise CommandError("ERR The `numfields` parameter must match the number of arguments")
    return key, *names


class _Line:
    """Parses options with one block `FIELDS count …` anywhere among them, which has `width` words for each field."""

    def __init__(self, words: Sequence[bytes], width: int, bad_count: str, cut_short: str) -> None:
        self.fields: Sequence[bytes] = ()
        self._words = words
        self._at = 0
        self._width = width
        self._bad_count = bad_count
        self._cut_short = cut_short

    def options(self, *known: bytes) -> Iterator[bytes]:
        """Yields each of the `known` options in upper case, and stores the block in `fields`. Raises CommandError."""
        while (word := self.take()) is not None:
            if word.upper() == b"FIELDS":
                self._take_fields()
            elif word.upper() in known:
                yield word.upper()
            else:
                raise CommandError(f"ERR unknown argument: {printable(word)}")
        if not self.fields:
            raise CommandError("ERR missing FIELDS argument")

    def take(self) -> bytes | None:
        self._at += 1
        return self._words[self._at - 1] if self._at <= len(self._words) else None

    def _take_fields(self) -> None:
        if self.fields:
            raise CommandError("ERR FIELDS keyword specified multiple times")
        if (start := self._at + 1) >= len(self._words):
            raise CommandError(self._cut_short)
        self._at = start + self._width * integer_of(self._words[start - 1], self._bad_count, 1, _COUNT_MAX)
        if self._at > len(self._words):
            raise CommandError("ERR wrong number of arguments")
        self.fields = self._words[start : self._at]


def _for_expire(view: View, key: Key, text: bytes, *words: bytes, unit: Unit = EX) -> tuple[object, ...]:
    time = _Time.of(view, unit, text)
    line = _Line(
        words,
        1,
        "ERR Parameter `numFields` should be greater than 0",
        "ERR FIELDS requires at least numfields and one field argument",
    )
    if len(conditions := {_CONDITIONS[word] for word in line.options(*_CONDITIONS)}) > 1:
        raise CommandError("ERR Multiple condition flags specified")
    return key, time, sum(conditions), *line.fields


def _with_options(view: View, words: Sequence[bytes], sets: bool) -> tuple[_Time | None, int, Sequence[bytes]]:
    """Parses the words of HSETEX or HGETEX into the expiry or None, the condition or 0, and the FIELDS block."""
    line = _Line(words, 1 + sets, "ERR invalid number of fields", wrong_arity(view.name))
    timeless, meaning = (b"KEEPTTL", _Time(KEEP)) if sets else (b"PERSIST", _NEVER)
    time = None
    condition = 0
    for word in line.options(*_UNITS, timeless, *(_OF_ALL_FIELDS if sets else ())):
        if word in _OF_ALL_FIELDS:
            if condition:
                raise CommandError("ERR Only one of FXX or FNX arguments can be specified")
            condition = _OF_ALL_FIELDS[word]
        elif time is not None:
            raise CommandError(f"ERR Only one of EX, PX, EXAT, PXAT or {timeless.decode()} arguments can be specified")
        elif word == timeless:
            time = meaning
        elif (text := line.take()) is None:
            raise CommandError("ERR missing expire time")
        else:
            time = _Time.of(view, _UNITS[word], text)
    return time, condition, line.fields


def _for_get(view: View, key: Key, *words: bytes) -> tuple[object, ...]:
    time, _, names = _with_options(view, words, sets=False)
    return key, time, *names


def _for_set(view: View, key: Key, *words: bytes) -> tuple[object, ...]:
    time, condition, pairs = _with_options(view, words, sets=True)
    check_value(view, max(pairs, key=len))
    return key, limit_for(view, pairs, "hash"), time or _NEVER, condition, pairs


# -- commands


@step(prepare=_for_expire, decides_if=lambda _key, _time, condition, *_names: condition != 0)
def hexpire(view: View, key: bytes, time: _Time, condition: int, *names: Member) -> Value:
    return list(view.apply(key, fields_expire, view.collection_bytes_max, time.expiry_ms(view), condition, names))


@step(prepare=_only_fields)
def hpersist(view: View, key: bytes, *names: Member) -> Value:
    return list(view.apply(key, fields_expire, 0, 0, 0, names))


def _for_ttl(view: View, key: Key, *words: bytes, unit: Unit = EX) -> tuple[object, ...]:
    return key, unit, *_only_fields(view, key, *words)[1:]


@read(prepare=_for_ttl)
def httl(view: View, key: bytes, unit: Unit, *names: Member) -> Value:
    """Returns each field's remaining time or absolute expiry, rounded up to the unit."""
    record = view.read(key)
    (unit_ms, is_relative) = unit
    if not reading.allows_type(HASH.entry, record, view.wall_ms):
        raise WrongType
    since_ms = is_relative * view.now_ms
    return [
        -(-max(0, field.expiry_ms - since_ms) // unit_ms)
        if field.expiry_ms
        else NO_EXPIRY
        if field.exists
        else NO_FIELD
        for field in map(reading.fields_in(HASH, record, view.wall_ms).of, names)
    ]


def _values(view: View, key: bytes, names: Iterable[bytes]) -> list[bytes | None]:
    """Returns the values of fields. It refuses those that are too long for a reply before the command changes anything."""
    values = list(map(view.fields(key).get, names))
    check_reply_size(sum(len(each) for each in values if each))
    return values


@step(prepare=_for_get, read_if=lambda _key, time, *_names: time is None)
def hgetex(view: View, key: bytes, time: _Time | None, *names: Member) -> Value:
    if time is None:
        return list(_values(view, key, names))
    values = _values(view, key, paced_if_many(names))
    replies = view.apply(key, fields_expire, view.collection_bytes_max, time.expiry_ms(view), 0, names)
    return [None if reply == NO_FIELD else value for value, reply in zip(values, replies, strict=True)]


@step(prepare=_only_fields, decides_if=always)
def hgetdel(view: View, key: bytes, *names: Member) -> Value:
    values = dict(zip(names, _values(view, key, paced_if_many(names)), strict=True))
    view.apply(key, hashes.hash_remove, *values)
    return [values.pop(name, None) for name in names]


@step(prepare=_for_set, conditional_if=lambda _key, _limit, _time, condition, _pairs: condition != 0)
def hsetex(view: View, key: bytes, limit: int, time: _Time, condition: int, pairs: MemberPairs) -> Value:
    if condition:
        fields = view.fields(key)
        if any((name in fields) != (condition == XX) for name in paced_if_many(pairs[::2])):
            return 0
    view.apply(key, fields_set, limit, time.expiry_ms(view), pairs)
    return 1
