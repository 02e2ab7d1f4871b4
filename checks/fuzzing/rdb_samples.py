"""Small valid values in each encoding of RDB, for the fuzzer.
tests/server/commands/keys/test_serialized.py has Redis confirm them."""

from __future__ import annotations

from struct import pack

from ringwise.admin.transfer.rdb_file import Opcode, header_of
from ringwise.core.data.rdb.packed import encode_listpack
from ringwise.core.data.rdb.primitives import REDIS_8_8, VALKEY_9, crc64, encode_string, encode_time

LATER_MS = 4102444800000


def _listpack(*entries: bytes | int) -> bytes:
    return encode_string(encode_listpack(entries))


_TIME, _ID = encode_time(LATER_MS), pack(">QQ", 1, 1)
_ZIPLIST = encode_string(pack("<IIH", 18, 13, 2) + b"\0\x01a\x03\xc0\x01\x02\xff")
_PAIRS = _listpack(b"a", 1, b"b" * 70, -5)
_NODE = _listpack(2, 0, 1, b"f", 0, *(2, 0, 0, b"v", 4), *(0, 1, 0, 1, b"g", b"w", 6))
_ENTRIES = b"\x01" + encode_string(_ID) + _NODE + b"\x02\x02\x01"
_COUNTS, _GROUP = b"\x01\x01\0\0\x02", b"\x01\x01g\x01\x01"
_PENDING, _OWNED = b"\x01" + _ID + _TIME + b"\x01" + b"\x01\x01c" + _TIME, b"\x01" + _ID
_STREAM_3 = _ENTRIES + _COUNTS + _GROUP + b"\x01" + _PENDING + _TIME + _OWNED
_PRODUCERS = b"\x40\x64\x40\x64\x01\x01p\x01\x01i\x01\x01\0\0"

VALUES = {  # by the code of their type
    0: b"\xc3\x05\x20\0a\xe0\x16\0",
    1: b"\x02\x01a\xc1\x01\x02",
    2: b"\x02\x01a\x01b",
    3: b"\x02\x01a\x031.5\x01b\xfe",
    4: b"\x01\x01f\x01v",
    5: b"\x01\x01a" + pack("<d", 1.5),
    10: _ZIPLIST,
    11: encode_string(pack("<IIhh", 2, 2, -1, 7)),
    12: _ZIPLIST,
    13: _ZIPLIST,
    14: b"\x02" + _ZIPLIST * 2,
    15: _ENTRIES + _GROUP + _PENDING + _OWNED,
    16: _PAIRS,
    17: _PAIRS,
    18: b"\x02\x01\x01a\x02" + _PAIRS,
    19: _ENTRIES + _COUNTS + _GROUP + b"\x01" + _PENDING + _OWNED,
    20: _PAIRS,
    21: _STREAM_3,
    24: _TIME + b"\x02\x01\x01f\x01v\0\x01g\x01w",
    25: _TIME + _listpack(b"f", b"v", LATER_MS, b"g", b"w", 0),
    26: _STREAM_3 + _PRODUCERS,
    27: _STREAM_3 + b"\0" + _PRODUCERS,
}
_VALKEY_HASH = b"\x01\x01f\x01v" + _TIME
_MODULE_FIELDS = b"\x02\x02\x05\x01a\x03" + bytes(4) + b"\x04" + bytes(8) + b"\0"
_MODULE = b"\x81" + bytes(8) + _MODULE_FIELDS
OTHER_RECORDS = b"".join(
    code.to_bytes(1) + rest
    for code, rest in (
        (Opcode.PROPERTY, b"\x01a\x01b"),
        (Opcode.MODULE_DATA, _MODULE),
        (Opcode.LIBRARY, encode_string(b"#!lua name=a\n")),
        (Opcode.DATABASE, b"\x01"),
        (Opcode.EXPIRY_MS, _TIME),
        (243, b"\x01META" + _MODULE_FIELDS),
        (7, b"\x01m" + _MODULE),
        (28, b"\x01a\x01\0\x05\x03\x01v"),
    )
)


def with_checksum(data: bytes) -> bytes:
    return data + crc64(data, 0).to_bytes(8, "little")


def repaired(data: bytes) -> bytes:
    return with_checksum(data[:-8])


def payload_of(code: int, value: bytes, version: int = REDIS_8_8) -> bytes:
    return with_checksum(code.to_bytes(1) + value + version.to_bytes(2, "little"))


def file_of(records: bytes, version: int = REDIS_8_8) -> bytes:
    return with_checksum(header_of(version) + records + Opcode.END.to_bytes(1))


PAYLOADS = [*map(payload_of, VALUES, VALUES.values()), payload_of(22, _VALKEY_HASH, VALKEY_9)]
FILES = [
    *(file_of(b"%c\x01k%b" % each) for each in VALUES.items()),
    file_of(b"\x16\x01k" + _VALKEY_HASH, VALKEY_9),
    file_of(OTHER_RECORDS),
]
