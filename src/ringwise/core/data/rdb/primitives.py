"""The numbers and strings of which RDB is made, its versions, and its checksum.

    number   00nnnnnn  |  01nnnnnn + 1 byte  |  0x80 + 4 bytes  |  0x81 + 8 bytes, big-endian
    string   number + so many bytes  |  0xC0, 0xC1, 0xC2 + an integer of 1, 2, 4 bytes  |  0xC3 + two numbers + LZF

Invariant: no memory is allocated for a length before it is compared with the rest of the input, and with a limit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from io import SEEK_CUR
from typing import IO, NamedTuple

import anycrc  # type: ignore[import-untyped]
import lzf  # type: ignore[import-not-found]

# Versions of the format, by the first release that has each. Valkey shares those up to 11, and has all from 80 on.
REDIS_2_6, REDIS_5, REDIS_7, REDIS_7_2, REDIS_7_4, REDIS_8_8, VALKEY_9 = 6, 9, 10, 11, 12, 14, 80
CHECKSUM_BYTES = 8
PACKING_BYTES = 1024 * 1024  # that a listpack may have beside its longest value
ITEMS_AT_ONCE = 2_000  # between two pauses: a few milliseconds
BYTES_PER_ITEM = 512  # take as long as one small item

_NUMBER_WIDTHS = {0x80: 4, 0x81: 8}
_INTEGER_WIDTHS = {0xC0: 1, 0xC1: 2, 0xC2: 4}
_COMPRESSED = 0xC3
_LZF_RATIO_MAX = 88  # three bytes repeat at most 264
_UNREAD_OF_VALKEY = {23: "a path hash"}
_UNREAD_OF_REDIS = {
    6: "a module's value of a release candidate of Redis 4",
    9: "a hash as a zipmap",
    **dict.fromkeys((22, 23), "a hash of a release candidate of Redis 7.4"),
    **dict.fromkeys((29, 30, 31, 32), "a hash with a template"),
    242: "a template of hashes",
    246: "a function of a release candidate of Redis 7",
}

crc64: Callable[[bytes | memoryview, int], int] = anycrc.Model("CRC64-REDIS").calc  # goes on from a checksum, or 0


class Dialect(NamedTuple):
    """The variant of RDB that a server reads."""

    version: int
    pads: bool  # lengths in listpacks (packed.py)


class RdbError(ValueError):
    """The RDB input is damaged, or a value cannot be converted. The message quotes only numbers from the input."""


class UnknownCode(RdbError):
    """The input has an unknown type or opcode. RDB does not tell its length, so nothing behind it can be read."""

    def __init__(self, noun: str, code: int, version: int) -> None:
        names = _UNREAD_OF_REDIS if version < VALKEY_9 else _UNREAD_OF_VALKEY
        name = f" ({names[code]})" if code in names else ""
        super().__init__(f"{noun} {code}{name} is unknown to Ringwise, in RDB version {version}")


def require(condition: object, problem: str) -> None:
    if not condition:
        raise RdbError(problem)


def check_version(version: int) -> None:
    """Raises RdbError if the version is older than that of Redis 2.6. Any later one is safe, because servers give each new
    encoding a new type code, and the reader refuses unknown codes.
    """
    require(
        version >= REDIS_2_6, f"it has RDB version {version}, and Ringwise reads those from {REDIS_2_6} (Redis 2.6) on"
    )


class Reader:
    """Reads the numbers and strings of an RDB file up to the offset `end`, and calls `pause` every few milliseconds. All methods
    raise RdbError if the input is damaged.
    """

    def __init__(
        self, file: IO[bytes], end: int, version: int, value_bytes_max: int, pause: Callable[[], None] = lambda: None
    ) -> None:
        self.version = version
        self.left = end - file.tell()  # bytes
        self.inflated_bytes = 0
        self.skipped_bytes = 0  # of the last string that was too long. The value to which it belongs is incomplete
        self.dropped: set[str] = set()  # what the input has, and Ringwise has no place for
        self._file = file
        self._string_bytes_max = value_bytes_max + PACKING_BYTES
        self._pause = pause
        self._items = 0

    def take(self, size: int) -> bytes:
        self._advance(size)
        return self._file.read(size)

    def byte(self) -> int:
        return self.take(1)[0]

    def integer(self, width: int = 8) -> int:
        return int.from_bytes(self.take(width), "little", signed=True)

    def number(self) -> int:
        return self._number_from(self.byte())

    def skip_numbers(self, count: int) -> None:
        for _ in range(count):
            self.number()

    def counted(self) -> range:
        """Reads the number of items that follow, and returns a range of that length."""
        if (count := self.number()) > self.left:
            raise RdbError(f"{count} items are announced, but only {self.left} bytes follow")
        return range(count)

    def string(self) -> bytes:
        """Reads a string, and decompresses it if necessary. One that is too long gives b"", and sets `skipped_bytes`."""
        first = self.byte()
        if first in _INTEGER_WIDTHS:
            return b"%d" % self.integer(_INTEGER_WIDTHS[first])
        if first == _COMPRESSED:
            stored = self.number()
            size = self.number()
            require(0 < size <= stored * _LZF_RATIO_MAX, "a compressed string has an impossible length")
        else:
            stored = size = self._number_from(first)
        if (longer := max(stored, size)) > self._string_bytes_max:
            self._advance(stored)
            self._file.seek(stored, SEEK_CUR)
            self.skipped_bytes = longer
            return b""
        data = self.take(stored)
        return self._inflate(data, size) if first == _COMPRESSED else data

    def packed(self, unpack: Callable[[bytes], Iterable[bytes]]) -> Iterator[bytes]:
        """Reads a string that holds a packed array, and yields the entries that `unpack` decodes from it. It yields nothing
        if a string of the present value was too long, and so was skipped.
        """
        data = self.string()
        for entry in () if self.skipped_bytes else unpack(data):
            self.count_item(0)
            yield entry

    def count_item(self, size: int) -> None:
        """Counts the work on one item of `size` bytes, and calls `pause` whenever enough work has added up."""
        self._items += 1 + size // BYTES_PER_ITEM
        if self._items >= ITEMS_AT_ONCE:
            self._items = 0
            self._pause()

    def _advance(self, size: int) -> None:
        if size > self.left:
            raise RdbError(f"a length of {size} is announced, but only {self.left} bytes follow")
        self.left -= size
        self.count_item(size)

    def _number_from(self, first: int) -> int:
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.byte()
        require(first in _NUMBER_WIDTHS, "a length has an unknown encoding")
        return int.from_bytes(self.take(_NUMBER_WIDTHS[first]))

    def _inflate(self, data: bytes, size: int) -> bytes:
        self.inflated_bytes += size
        self.count_item(size)
        try:
            inflated: bytes = lzf.decompress(data, size) or b""  # None if it is longer
        except ValueError as error:
            raise RdbError("a compressed string is damaged") from error
        require(len(inflated) == size, "a compressed string has another length than it announces")
        return inflated


def encode_number(number: int) -> bytes:
    if number < 1 << 6:
        return number.to_bytes(1)
    if number < 1 << 14:
        return (0x4000 | number).to_bytes(2)
    return b"\x80" + number.to_bytes(4) if number < 1 << 32 else b"\x81" + number.to_bytes(8)


def encode_string(data: bytes) -> bytes:
    return encode_number(len(data)) + data


def encode_time(wall_ms: int) -> bytes:
    return wall_ms.to_bytes(8, "little", signed=True)
