"""The arrays that Redis packs into one string. The readers yield integers as text, and raise RdbError.

    listpack   bytes u32 | count u16 | (encoding, data, length of these two) … | 0xFF
    ziplist    bytes u32 | offset of the last u32 | count u16 | (length of the one before, encoding, data) … | 0xFF
    intset     width u32 | count u32 | integers

Redis 7 has replaced ziplists by listpacks.

Before Redis 8.8 and Valkey 9.1, the length behind an entry is *padded* with an empty byte if all its 14, 21 or 28 bits are set.
No server reads the other form, and no version of RDB tells them apart.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from ringwise.core.data.rdb.primitives import require

_END = b"\xff"
_UNCOUNTED = 0xFFFF
_PADDED_SIZES = 2**14 - 1, 2**21 - 1, 2**28 - 1
_LISTPACK_HEAD, _ZIPLIST_HEAD, _INTSET_HEAD = 6, 10, 8
_LISTPACK_WIDTHS = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_ZIPLIST_WIDTHS = {0xFE: 1, 0xC0: 2, 0xF0: 3, 0xD0: 4, 0xE0: 8}


def listpack(data: bytes) -> Iterator[bytes]:
    return _entries(data, _LISTPACK_HEAD, _listpack_entry)


def ziplist(data: bytes) -> Iterator[bytes]:
    return _entries(data, _ZIPLIST_HEAD, _ziplist_entry)


def intset(data: bytes) -> Iterator[bytes]:
    width = _unsigned(data[:4])
    count = _unsigned(data[4:8])
    require(width in (2, 4, 8) and len(data) == _INTSET_HEAD + width * count, "a set of integers has a wrong length")
    return (_integer(data, at, width)[0] for at in range(_INTSET_HEAD, len(data), width))


def encode_listpack(entries: Sequence[bytes | int], pads: bool = False) -> bytes:
    body = b"".join([each + _back_length(len(each), pads) for each in map(_encode_entry, entries)]) + _END
    size = _LISTPACK_HEAD + len(body)
    count = min(len(entries), _UNCOUNTED)
    return size.to_bytes(4, "little") + count.to_bytes(2, "little") + body


def may_need_padding(data: bytes) -> bool:
    """Returns whether `data` may contain a listpack entry whose length old servers pad."""
    return any(b"\xf0" + (size - 5).to_bytes(4, "little") in data for size in _PADDED_SIZES)


def _entries(data: bytes, head: int, entry_at: Callable[[bytes, int], tuple[bytes, int]]) -> Iterator[bytes]:
    """Yields the entries behind a header of `head` bytes. `entry_at` decodes one, and also returns the offset of the next."""
    at = head
    end = len(data) - 1
    count = 0
    require(at <= end and _unsigned(data[:4]) == len(data) and data[end:] == _END, "a packed list has a wrong length")
    while at < end:
        entry, at = entry_at(data, at)
        require(at <= end, "an entry is longer than its packed list")
        count += 1
        yield entry
    require(_unsigned(data[head - 2 : head]) in (count, _UNCOUNTED), "a packed list has a wrong count")


def _listpack_entry(data: bytes, at: int) -> tuple[bytes, int]:
    first = data[at]
    if first < 0x80:
        entry = b"%d" % first
        end = at + 1
    elif first < 0xC0:
        entry, end = _string(data, at + 1, first & 0x3F)
    elif first < 0xE0:  # 13 bits, in two's complement
        number = (first & 0x1F) << 8 | data[at + 1]
        entry = b"%d" % (number - 0x2000 if number & 0x1000 else number)
        end = at + 2
    elif first < 0xF0:
        entry, end = _string(data, at + 2, (first & 0x0F) << 8 | data[at + 1])
    elif first == 0xF0:
        entry, end = _string(data, at + 5, _unsigned(data[at + 1 : at + 5]))
    else:
        require(first in _LISTPACK_WIDTHS, "an entry of a listpack has an unknown encoding")
        entry, end = _integer(data, at + 1, _LISTPACK_WIDTHS[first])
    back = _back_length(end - at, pads=data.startswith(b"\0", end))
    require(data.startswith(back, end), "the two lengths of an entry in a listpack differ")
    return entry, end + len(back)


def _ziplist_entry(data: bytes, at: int) -> tuple[bytes, int]:
    at += 1 if data[at] < 0xFE else 5
    require(at < len(data) - 1, "an entry is longer than its packed list")
    first = data[at]
    if first < 0x40:
        return _string(data, at + 1, first)
    if first < 0x80:
        return _string(data, at + 2, (first & 0x3F) << 8 | data[at + 1])
    if first == 0x80:
        return _string(data, at + 5, int.from_bytes(data[at + 1 : at + 5]))
    if 0xF1 <= first <= 0xFD:
        return b"%d" % (first - 0xF1), at + 1
    require(first in _ZIPLIST_WIDTHS, "an entry of a ziplist has an unknown encoding")
    return _integer(data, at + 1, _ZIPLIST_WIDTHS[first])


def _string(data: bytes, at: int, size: int) -> tuple[bytes, int]:
    return data[at : at + size], at + size


def _integer(data: bytes, at: int, width: int) -> tuple[bytes, int]:
    return b"%d" % int.from_bytes(data[at : at + width], "little", signed=True), at + width


def _unsigned(data: bytes) -> int:
    return int.from_bytes(data, "little")


def _encode_entry(entry: bytes | int) -> bytes:
    """Encodes a string or an integer as a listpack entry, without the length that follows it. Integers wrap around at 64 bits."""
    if isinstance(entry, int):
        if 0 <= entry < 1 << 7:
            return entry.to_bytes(1)
        if 0 <= entry < 1 << 23:
            return b"\xf2" + entry.to_bytes(3, "little")
        return b"\xf4" + (entry % 2**64).to_bytes(8, "little")
    if len(entry) < 1 << 6:
        return (0x80 | len(entry)).to_bytes(1) + entry
    if len(entry) < 1 << 12:
        return (0xE000 | len(entry)).to_bytes(2) + entry
    return b"\xf0" + len(entry).to_bytes(4, "little") + entry


def _back_length(size: int, pads: bool) -> bytes:
    """Encodes the length that follows a listpack entry, with seven bits in each byte."""
    if size < 1 << 7:
        return size.to_bytes(1)
    bits = size.bit_length() + (pads and size in _PADDED_SIZES)
    first, *others = (size >> shift & 0x7F for shift in reversed(range(0, bits, 7)))
    return bytes((first, *(0x80 | each for each in others)))
