"""Strings as rows of bits: GETBIT, SETBIT, BITCOUNT, BITPOS, BITOP, BITFIELD. Errors come in the order of Redis 7.2."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import and_, or_, xor
from typing import Annotated, TypeAlias

from ringwise.core.operations import bits, strings
from ringwise.core.operations.bits import Access
from ringwise.core.operations.string_parts import Text
from ringwise.server.commands.strings.string_parts import text_at
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import Key, Late, Rest, choice, integer
from ringwise.server.execute.shapes import plan, read, step
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value

OFFSET_MAX = 2**32 - 1  # as in Redis. A change is also limited by the size of a value
_PAUSE_FROM_BYTES = 256 * 1024  # BITOP takes a millisecond for such a source
_BAD_OFFSET = "ERR bit offset is not an integer or out of range"
_BAD_TYPE = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
_ACTIONS = {b"GET": (bits.GET, 2), b"SET": (bits.SET, 3), b"INCRBY": (bits.INCRBY, 3)}  # and how many words follow
_overflow = choice("ERR Invalid OVERFLOW type specified", WRAP=bits.WRAP, SAT=bits.SAT, FAIL=bits.FAIL)
_unit = choice(BIT=1, BYTE=8)
_Offset: TypeAlias = Annotated[int, integer(_BAD_OFFSET, 0, OFFSET_MAX)]
_Bit: TypeAlias = Annotated[int, integer("ERR bit is not an integer or out of range", 0, 1)]
_Operator: TypeAlias = Annotated[Callable[[int, int], int] | None, choice(AND=and_, OR=or_, XOR=xor, NOT=None)]


@read
def getbit(view: View, key: Key, offset: _Offset) -> Value:
    return Access(bits.GET, 0, 1, offset).read(text_at(view, key) or b"")


@step(decides_if=always)
def setbit(view: View, key: Key, offset: _Offset, bit: _Bit) -> Value:
    return _change(view, key, [Access(bits.SET, 0, 1, offset, bit)])[0]


def _change(view: View, key: bytes, accesses: Sequence[Access]) -> Sequence[int | None]:
    return view.apply(key, bits.change_bits, view.node.config.value_bytes_max, *bits.numbers_of(accesses))


def _accesses(view: View, words: Sequence[bytes]) -> list[Access]:
    """Parses the operations of BITFIELD. OVERFLOW applies only to those behind it."""
    accesses = []
    overflow = bits.WRAP
    at = 0
    while at < len(words):
        name = words[at].upper()
        action, count = _ACTIONS.get(name, (-1, 1))
        given = words[at + 1 : at + 1 + count]
        at = at + 1 + count
        if len(given) < count or (action < 0 and name != b"OVERFLOW"):
            raise CommandError(SYNTAX)
        if action < 0:
            overflow = _overflow(view, given[0])
            continue
        kind, place, *number = given
        if kind[:1] not in (b"i", b"u"):
            raise CommandError(_BAD_TYPE)
        is_signed = int(kind[:1] == b"i")
        width = integer_of(kind[1:], _BAD_TYPE, 1, 63 + is_signed)
        offset = _offset(place[1:], width) if place.startswith(b"#") else _offset(place)
        accesses.append(Access(action, is_signed, width, offset, integer_of(number[0]) if number else 0, overflow))
    return accesses


def _offset(text: bytes, unit: int = 1) -> int:
    return integer_of(text, _BAD_OFFSET, 0, OFFSET_MAX // unit) * unit


_Accesses: TypeAlias = Annotated[list[Access], Rest(_accesses)]


def _only_gets(_key: bytes, accesses: Sequence[Access]) -> bool:
    return all(access.action == bits.GET for access in accesses)


@read
def bitfield_ro(view: View, key: Key, accesses: _Accesses) -> Value:
    if not _only_gets(key, accesses):
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    value = text_at(view, key) or b""
    return [access.read(value) for access in accesses]


@step(read_if=_only_gets, decides_if=lambda *values: not _only_gets(*values))
def bitfield(view: View, key: Key, accesses: _Accesses) -> Value:
    return bitfield_ro.body(view, key, accesses) if _only_gets(key, accesses) else list(_change(view, key, accesses))


def _counted(view: View, words: Sequence[bytes]) -> tuple[int, int, int] | None:
    """Parses the range of BITCOUNT into (first, last, bits in a unit). Returns None if the range is empty for any string."""
    if len(words) not in (0, 2, 3):
        raise CommandError(SYNTAX)
    first, last = map(integer_of, words[:2] or (b"0", b"-1"))
    return None if last < first < 0 else (first, last, _unit(view, words[2]) if words[2:] else 8)


@read
def bitcount(view: View, key: Key, span: Late[Annotated[tuple[int, int, int] | None, Rest(_counted)]]) -> Value:
    if (value := text_at(view, key)) is None or (ends := span.get()) is None:
        return 0
    return _bits_in(value, _range(value, *ends)).bit_count()


def _searched(view: View, words: Sequence[bytes]) -> tuple[int, int | None, int]:
    """Parses the range of BITPOS into (first, last or None, bits in a unit). As in Redis, the unit is checked before `last`."""
    if len(words) > 3:
        raise CommandError(SYNTAX)
    first = integer_of(words[0]) if words else 0
    unit = _unit(view, words[2]) if words[2:] else 8
    return first, integer_of(words[1]) if words[1:] else None, unit


@read
def bitpos(
    view: View, key: Key, bit: int, span: Late[Annotated[tuple[int, int | None, int], Rest(_searched)]]
) -> Value:
    """Answers BITPOS with the position of the first bit in the range that equals `bit`, or -1 if there is none. If the client
    gives no end and all bits are 1, a search for 0 returns the position just behind the string, as in Redis.
    """
    if bit not in (0, 1):
        raise CommandError("ERR The bit argument must be 1 or 0.")
    if (value := text_at(view, key)) is None:
        return -bit
    first, last, unit = span.get()
    positions = _range(value, first, -1 if last is None else last, unit)
    found = _bits_in(value, positions) ^ (0 if bit else (1 << len(positions)) - 1)
    finds_zero_behind_end = positions and not bit and last is None
    return positions.stop - found.bit_length() if found or finds_zero_behind_end else -1


def _range(value: Text, first: int, last: int, unit: int) -> range:
    """Returns the positions of the bits in `value` from index `first` through index `last`. An index counts bytes if `unit`
    is 8, and bits if it is 1. A negative index counts from the end.
    """
    size = 8 * len(value) // unit
    first, last = (max(0, each + size if each < 0 else each) for each in (first, last))
    return range(first * unit, min(size, last + 1) * unit)


def _bits_in(value: Text, positions: range) -> int:
    """Returns the bits of a value at these positions as one integer, whose most significant bit is the first of them."""
    part = int.from_bytes(value[positions.start // 8 : (positions.stop + 7) // 8])
    return part >> -positions.stop % 8 & (1 << len(positions)) - 1


@plan(stores=True, decides_if=always)
def bitop(view: View, combine: _Operator, target: Key, *sources: bytes) -> Value:
    """Combines the source strings bit by bit, stores the result under `target`, and returns its length. Shorter sources are
    padded with zeros. `combine` is None for NOT.
    """
    if combine is None and len(sources) > 1:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    view.fetch_outlines(sources)
    values = [view.string(key) or b"" for key in sources]
    size = max(map(len, values))
    if combine is None:  # NOT
        combine = xor
        values = [*values, b"\xff" * size]
    if size:
        result = int.from_bytes(values[0], "little")
        for value in values[1:]:
            if size > _PAUSE_FROM_BYTES:
                view.pause()
            result = combine(result, int.from_bytes(value, "little"))
        view.send(target, strings.set_, result.to_bytes(size, "little"))
    else:
        view.send(target, strings.delete)
    return size
