"""The entries of the commit log: the format of a logged chunk, and how a start tells a torn end from damage (S3).

    entry    RWL1 | length u32 | position u64 | synced u64 | checksum u64 | payload        (big endian)

`position` is the place of the entry in the endless log, which is cut into files (segments). `synced` is the position up to
which the log was durable when the entry was written. The checksum covers the whole entry. So each entry proves where it
belongs, and which entries before it must exist. By that, a start judges a gap between valid entries:

* The gap is below the position that the engine holds: it does not matter.
* No later entry has a `synced` beyond the start of the gap: this is a *torn end*. Neither the gap nor anything behind it was
  durable when the power failed, so the start cuts it off. It may span two segments, because a new segment begins before
  the sync of the old one has ended.
* Any other gap is *damage*: synced data are lost. The node does not start, and names file and offset.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import NamedTuple

from xxhash import xxh3_64, xxh3_64_digest

from ringwise.storage.errors import UnknownFormat

MARK = b"RWL1"
HEADER_BYTES = 32
COPIED_BYTES_MAX = 2_048  # to copy so little takes less time than to hash it in two parts
_fields = Struct(">4sIQQ")


class Entry(NamedTuple):
    offset: int  # in its segment
    position: int
    synced: int
    payload: bytes

    @property
    def end(self) -> int:
        return self.position + HEADER_BYTES + len(self.payload)

    @property
    def end_offset(self) -> int:
        return self.offset + HEADER_BYTES + len(self.payload)


def header(payload: bytes, position: int, synced: int) -> bytes:
    fields = _fields.pack(MARK, len(payload), position, synced)
    if len(payload) <= COPIED_BYTES_MAX:
        return fields + xxh3_64_digest(fields + payload)
    checksum = xxh3_64(fields)
    checksum.update(payload)
    return fields + checksum.digest()


def read_entries(data: bytes, name: str) -> Iterator[Entry]:
    """The valid entries of a segment, in order. Bytes between or behind them are skipped. Raises UnknownFormat."""
    # If the entry is valid with our mark, a bit of the mark has flipped.
    if data.startswith(MARK[:3]) and MARK[3:] < data[3:4] <= b"9" and not _entry_at(MARK + data[4:], 0):
        raise UnknownFormat(f"commit log file {name}", data[3] - ord("0"), MARK[3] - ord("0"))
    offset = 0
    start: int | None = None  # position of the segment
    is_behind_gap = False
    while offset >= 0:
        entry = _entry_at(data, offset)
        # A client's value inside a torn entry can look like an entry, but its position does not fit its place.
        if entry is None or (
            is_behind_gap and (entry.position < offset or start not in (None, entry.position - offset))
        ):
            is_behind_gap = True
            offset = data.find(MARK, offset + 1)
        else:
            if not offset:
                start = entry.position
            yield entry
            offset = entry.end_offset


def _entry_at(data: bytes, offset: int) -> Entry | None:
    start = offset + HEADER_BYTES
    if start > len(data) or not data.startswith(MARK, offset):
        return None
    _, length, position, synced = _fields.unpack_from(data, offset)
    if start + length > len(data):
        return None
    view = memoryview(data)
    checksum = xxh3_64(view[offset : offset + _fields.size])
    checksum.update(view[start : start + length])
    if checksum.digest() != view[offset + _fields.size : start]:
        return None
    return Entry(offset, position, synced, data[start : start + length])
