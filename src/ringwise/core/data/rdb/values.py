"""The value of a key in RDB, from and to its *members*. Each is some words, and the expiry of a field or 0:

    string   (value,)      set    (name,)               hash     (name, value)
    list     (element,)    zset   (name, score as text) stream   (row,)

All encodings are read. Only the plainest one of each type is written, since Redis chooses its own when it loads a value.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from math import isnan
from struct import Struct
from typing import TypeAlias

from ringwise.core.data.rdb import foreign
from ringwise.core.data.rdb.packed import intset, listpack, ziplist
from ringwise.core.data.rdb.primitives import (
    REDIS_7,
    REDIS_7_2,
    REDIS_7_4,
    VALKEY_9,
    Dialect,
    Reader,
    UnknownCode,
    encode_number,
    encode_string,
    encode_time,
    require,
)
from ringwise.core.data.rdb.streams import Table, encode_stream, read_stream
from ringwise.core.data.types.or_map import FIELD_EXPIRY_MS_MAX

Member: TypeAlias = tuple[Sequence[bytes], int]
_Members: TypeAlias = Iterator[Member]
_Unpack: TypeAlias = Callable[[bytes], Iterable[bytes]]

KINDS = "string", "list", "set", "zset", "hash", "stream"
# The *codes* of the types that are written.
STRING, LIST, SET, HASH, ZSET, VALKEY_EXPIRING_HASH, EXPIRING_HASH = 0, 1, 2, 4, 5, 22, 24
STREAMS = 15, 19, 21, 26, 27  # by revision, from 1

_PLAIN_NODE, _PACKED_NODE = 1, 2  # of a list
_SPECIAL_SCORES = {253: b"nan", 254: b"inf", 255: b"-inf"}  # in the place of a length
_SCORE_BYTES_MAX = 255
_double = Struct("<d")


def read_value(reader: Reader, code: int, new_table: Callable[[], Table]) -> tuple[str, Iterator[Member]]:
    """Begins to read a value with the type code `code`. Returns the name of its type, and an iterator that reads its members.

    A value that Ringwise cannot store, such as that of a module, is skipped and gives no members. Raises RdbError.
    """
    if reader.version >= VALKEY_9 and code == VALKEY_EXPIRING_HASH:
        return "hash", _valkey_fields(reader)
    if reader.version < VALKEY_9 or code < VALKEY_EXPIRING_HASH:
        if code in _READERS:
            kind, read = _READERS[code]
            return kind, map(_with_score, read(reader)) if kind == "zset" else read(reader)
        if code in STREAMS:
            return "stream", (((row,), 0) for row in read_stream(reader, STREAMS.index(code) + 1, new_table))
        if code in _FOREIGN:
            return _FOREIGN[code](reader), iter(())
    raise UnknownCode("type", code, reader.version)


def encode_value(
    kind: str, members: Callable[[], Iterable[Member]], dialect: Dialect, new_table: Callable[[], Table]
) -> tuple[int, Iterator[bytes]]:
    """Returns the type code of a value, and the pieces of its encoding. `members` may be called twice. For a server before Redis
    7.4, the fields of a hash lose their expiries.
    """
    version, pads = dialect
    if kind == "string":
        return STRING, map(_encode_words, members())
    if kind == "stream":
        revision = 1 + (version >= REDIS_7) + (version >= REDIS_7_2)
        return STREAMS[revision - 1], encode_stream((row for (row,), _ in members()), revision, pads, new_table())
    count = first_ms = 0
    for _, expiry_ms in members():
        count += 1
        first_ms = min(first_ms, expiry_ms) or first_ms or expiry_ms
    head = encode_number(count)
    (code, encode) = _WRITERS[kind]
    if first_ms and version == VALKEY_9:
        code = VALKEY_EXPIRING_HASH
        encode = _encode_valkey_field
    elif first_ms and version >= REDIS_7_4:
        code = EXPIRING_HASH
        encode = partial(_encode_expiring_field, first_ms)
        head = encode_time(first_ms) + head
    return code, chain([head], map(encode, members()))


# -- reading


def _string(reader: Reader) -> _Members:
    yield (reader.string(),), 0


def _strings(width: int, reader: Reader) -> _Members:
    for _ in reader.counted():
        yield [reader.string() for _ in range(width)], 0


def _packed(unpack: _Unpack, width: int, reader: Reader) -> _Members:
    entries = reader.packed(unpack)
    while words := tuple(islice(entries, width)):
        require(len(words) == width, "a packed list ends within a member")
        yield words, 0


def _ziplist_nodes(reader: Reader) -> _Members:
    for _ in reader.counted():
        yield from _packed(ziplist, 1, reader)


def _listpack_nodes(reader: Reader) -> _Members:
    for _ in reader.counted():
        container = reader.number()
        require(container in (_PLAIN_NODE, _PACKED_NODE), "a node of a list has an unknown encoding")
        yield from _string(reader) if container == _PLAIN_NODE else _packed(listpack, 1, reader)


def _binary_scores(reader: Reader) -> _Members:
    for _ in reader.counted():
        yield (reader.string(), b"%a" % _double.unpack(reader.take(_double.size))), 0


def _text_scores(reader: Reader) -> _Members:
    for _ in reader.counted():
        name = reader.string()
        size = reader.byte()
        yield (name, _SPECIAL_SCORES.get(size) or reader.take(size)), 0


def _with_score(member: Member) -> Member:
    (_, text), _ = member
    try:
        is_number = len(text) <= _SCORE_BYTES_MAX and not isnan(float(text))
    except ValueError:
        is_number = False
    require(is_number, "a score is no number")
    return member


def _expiring_fields(reader: Reader) -> _Members:
    first_ms = reader.integer()
    for _ in reader.counted():
        offset_ms = reader.number()
        yield (reader.string(), reader.string()), _field_expiry(first_ms + offset_ms - 1) if offset_ms else 0


def _packed_expiring_fields(reader: Reader) -> _Members:
    reader.integer()  # the first expiry
    for (name, value, expiry), _ in _packed(listpack, 3, reader):
        require(len(expiry) <= 20 and expiry.isdigit(), "the expiry of a field is no time")
        yield (name, value), _field_expiry(int(expiry)) if int(expiry) else 0


def _valkey_fields(reader: Reader) -> _Members:
    for _ in reader.counted():
        words = (reader.string(), reader.string())
        expiry_ms = reader.integer()
        yield words, 0 if expiry_ms == -1 else _field_expiry(expiry_ms)


def _field_expiry(expiry_ms: int) -> int:
    """Clamps a field's expiry to the year 4199, since Valkey allows later times. Raises RdbError if it is negative."""
    require(expiry_ms >= 0, "the expiry of a field is no time")
    return min(max(1, expiry_ms), FIELD_EXPIRY_MS_MAX)


_READERS: dict[int, tuple[str, Callable[[Reader], _Members]]] = {
    STRING: ("string", _string),
    LIST: ("list", partial(_strings, 1)),
    SET: ("set", partial(_strings, 1)),
    3: ("zset", _text_scores),
    HASH: ("hash", partial(_strings, 2)),
    ZSET: ("zset", _binary_scores),
    10: ("list", partial(_packed, ziplist, 1)),
    11: ("set", partial(_packed, intset, 1)),
    12: ("zset", partial(_packed, ziplist, 2)),
    13: ("hash", partial(_packed, ziplist, 2)),
    14: ("list", _ziplist_nodes),
    16: ("hash", partial(_packed, listpack, 2)),
    17: ("zset", partial(_packed, listpack, 2)),
    18: ("list", _listpack_nodes),
    20: ("set", partial(_packed, listpack, 1)),
    EXPIRING_HASH: ("hash", _expiring_fields),
    25: ("hash", _packed_expiring_fields),
}
_FOREIGN = {7: foreign.skip_module_value, 28: foreign.skip_array}


# -- writing


def _encode_words(member: Member) -> bytes:
    return b"".join(map(encode_string, member[0]))


def _encode_scored(member: Member) -> bytes:
    (name, score), _ = member
    return encode_string(name) + _double.pack(float(score))


def _encode_expiring_field(first_ms: int, member: Member) -> bytes:
    _, expiry_ms = member
    return encode_number(expiry_ms - first_ms + 1 if expiry_ms else 0) + _encode_words(member)


def _encode_valkey_field(member: Member) -> bytes:
    _, expiry_ms = member
    return _encode_words(member) + encode_time(expiry_ms or -1)


_WRITERS: dict[str, tuple[int, Callable[[Member], bytes]]] = {
    "list": (LIST, _encode_words),
    "set": (SET, _encode_words),
    "hash": (HASH, _encode_words),
    "zset": (ZSET, _encode_scored),
}
