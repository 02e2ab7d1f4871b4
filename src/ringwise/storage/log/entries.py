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

A power cut loses bytes, but moves none. So an entry whose position does not fit its offset is *shifted*: bytes before it were
removed or inserted. That is damage, too, whether or not the entry was synced. The exception is a client's value that looks like
an entry, and lies within a torn one (`_TornEntry`).
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import NamedTuple

from xxhash import xxh3_64, xxh3_64_digest

from ringwise.storage.errors import UnknownFormat

MAGIC = b"RWL1"
HEADER_BYTES = 32
SECTOR_BYTES = 512  # A disk writes so much as a whole. What it has not written reads as zeros.
COPIED_BYTES_MAX = 2_048  # to copy so little takes less time than to hash it in two parts
_fields = Struct(">4sIQQ")


class Entry(NamedTuple):
    """A valid entry of the commit log. `offset` is its place in its file, and `position` is its place in the whole log.

    An entry is *shifted* if bytes before it in its file were removed or inserted, so that its position does not fit its
    offset.
    """

    offset: int  # in its segment
    position: int
    synced: int
    payload: bytes

    @property
    def segment_start(self) -> int:
        """Returns the log position at which the entry's segment file begins. The result is wrong for a shifted entry."""
        return self.position - self.offset

    @property
    def end(self) -> int:
        return self.position + HEADER_BYTES + len(self.payload)

    @property
    def end_offset(self) -> int:
        return self.offset + HEADER_BYTES + len(self.payload)


class _TornEntry(NamedTuple):
    """A *torn* entry of the commit log: bytes that are invalid, but that may be what a power cut has left of an entry."""

    offset: int
    position: int
    size: int | None  # It includes the header, and is None if the header is lost.

    def may_hold(self, entry: Entry, file_bytes: int) -> bool:
        """Returns whether `entry`, which looks valid, is probably no real entry, but part of a client's value inside this
        torn entry.

        `file_bytes` is the size of the log file.
        """
        removed_bytes = entry.segment_start - (self.position - self.offset)
        if not removed_bytes or entry.end_offset == file_bytes:
            return False
        if self.size is None:
            return removed_bytes > 0  # Otherwise the zeros were inserted, or the entry is too old to matter.
        is_successor = entry.position == self.position + self.size
        return entry.end_offset <= self.offset + self.size and not is_successor


def header(payload: bytes, position: int, synced: int) -> bytes:
    fields = _fields.pack(MAGIC, len(payload), position, synced)
    if len(payload) <= COPIED_BYTES_MAX:
        return fields + xxh3_64_digest(fields + payload)
    checksum = xxh3_64(fields)
    checksum.update(payload)
    return fields + checksum.digest()


def read_entries(data: bytes, name: str, position: int = 0) -> Iterator[Entry]:
    """Yields the valid entries in `data`, the content of one file of the commit log, in order. Invalid bytes are skipped.

    Each entry states its own position in the whole log. An entry is yielded even if that position does not fit its place in
    the file. `position` is the log position at which the file should begin. It helps to recognize a first entry that a power
    cut has left half written. Raises UnknownFormat.
    """
    # If the entry is valid with our magic bytes, a bit of them has flipped.
    if data.startswith(MAGIC[:3]) and MAGIC[3:] < data[3:4] <= b"9" and not _entry_at(MAGIC + data[4:], 0):
        raise UnknownFormat(f"commit log file {name}", data[3] - ord("0"), MAGIC[3] - ord("0"))
    offset = 0
    while entry := _entry_at(data, offset) or _entry_behind_gap(data, offset, position):
        yield entry
        offset = entry.end_offset
        position = entry.end


def _entry_behind_gap(data: bytes, offset: int, position: int) -> Entry | None:
    """Returns the first valid entry of the commit log behind the invalid bytes at `data[offset]`, or None if there is none.

    `position` is the place in the whole log that corresponds to `offset`. The invalid bytes may be a half-written entry, and
    a client's value in there may look like a valid entry. The function skips such a value.
    """
    torn = _torn_entry_at(data, offset, position)
    while (offset := data.find(MAGIC, offset + 1)) >= 0:
        while torn is not None and torn.size is not None and torn.offset + torn.size <= offset:
            torn = _torn_entry_at(data, torn.offset + torn.size, torn.position + torn.size)
        entry = _entry_at(data, offset)
        if entry is not None and (torn is None or not torn.may_hold(entry, len(data))):
            return entry
    return None


def _torn_entry_at(data: bytes, offset: int, position: int) -> _TornEntry | None:
    """Describes the half-written entry of the commit log that a power cut may have left at `data[offset]`. Returns None if
    the bytes there cannot be such an entry.

    The bytes qualify if they begin with an entry's header that has the magic bytes and states the log position `position`.
    They also qualify if the header would overlap a disk sector of zeros, which is how an unwritten sector reads.
    """
    if offset + HEADER_BYTES > len(data):
        return None
    magic, length, its_position, _ = _fields.unpack_from(data, offset)
    if (magic, its_position) == (MAGIC, position):
        return _TornEntry(offset, position, HEADER_BYTES + length)
    sectors = range(offset - offset % SECTOR_BYTES, offset + HEADER_BYTES, SECTOR_BYTES)
    is_lost = any(not any(data[max(offset, start) : start + SECTOR_BYTES]) for start in sectors)
    return _TornEntry(offset, position, None) if is_lost else None


def _entry_at(data: bytes, offset: int) -> Entry | None:
    start = offset + HEADER_BYTES
    if start > len(data) or not data.startswith(MAGIC, offset):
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
