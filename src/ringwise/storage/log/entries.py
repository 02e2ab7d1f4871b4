"""The entries of the commit log: the format of a logged chunk, and how a start tells a torn end from damage (S3).

    entry    RWL1 | length u32 | offset u64 | synced u64 | checksum u64 | payload        (big endian)

`offset` is the place of the entry in the endless log, which is cut into files (segments). `synced` is the offset up to
which the log was durable when the entry was written. The checksum covers the whole entry. So each entry proves where it
belongs, and which entries before it must exist. By that, a start judges a gap between valid entries:

* The gap is below the offset that the engine holds: it does not matter.
* No later entry has a `synced` beyond the start of the gap: this is a *torn end*. Neither the gap nor anything behind it was
  durable when the power failed, so the start cuts it off. It may span two segments, because a new segment begins before
  the sync of the old one has ended.
* Any other gap is *damage*: synced data are lost. The node does not start, and names the file and the offset in it.

A power cut loses bytes, but moves none. So an entry whose offset does not fit its place in its file is *shifted*: bytes
before it were removed or inserted. That is damage, too, whether or not the entry was synced. The exception is a client's value
that looks like an entry, and lies within a torn one (`_TornEntry`).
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
    """A valid entry. `offset` is its place in the whole log."""

    file_offset: int  # in its segment
    offset: int
    synced: int
    payload: bytes

    @property
    def segment_start(self) -> int:
        """Returns the log offset at which the entry's segment file begins. The result is wrong for a shifted entry."""
        return self.offset - self.file_offset

    @property
    def end(self) -> int:
        return self.offset + HEADER_BYTES + len(self.payload)

    @property
    def file_end(self) -> int:
        return self.file_offset + HEADER_BYTES + len(self.payload)


class _TornEntry(NamedTuple):
    """Bytes that are invalid, but that may be what a power cut has left of an entry."""

    file_offset: int
    offset: int
    size: int | None  # It includes the header, and is None if the header is lost.

    def may_hold(self, entry: Entry, file_bytes: int) -> bool:
        """Returns whether `entry`, which looks valid, is probably only part of a client's value inside this torn entry."""
        removed_bytes = entry.segment_start - (self.offset - self.file_offset)
        if not removed_bytes or entry.file_end == file_bytes:
            return False
        if self.size is None:
            return removed_bytes > 0  # Otherwise the zeros were inserted, or the entry is too old to matter.
        is_successor = entry.offset == self.offset + self.size
        return entry.file_end <= self.file_offset + self.size and not is_successor


def header(payload: bytes, offset: int, synced: int) -> bytes:
    fields = _fields.pack(MAGIC, len(payload), offset, synced)
    if len(payload) <= COPIED_BYTES_MAX:
        return fields + xxh3_64_digest(fields + payload)
    checksum = xxh3_64(fields)
    checksum.update(payload)
    return fields + checksum.digest()


def read_entries(data: bytes, name: str, offset: int = 0) -> Iterator[Entry]:
    """Yields the valid entries in the content of one file, even shifted ones. Raises UnknownFormat.

    `offset` is the place in the log at which the file should begin. It helps to recognize a torn first entry.
    """
    # If the entry is valid with our magic bytes, a bit of them has flipped.
    if data.startswith(MAGIC[:3]) and MAGIC[3:] < data[3:4] <= b"9" and not _entry_at(MAGIC + data[4:], 0):
        raise UnknownFormat(f"commit log file {name}", data[3] - ord("0"), MAGIC[3] - ord("0"))
    file_offset = 0
    while entry := _entry_at(data, file_offset) or _entry_behind_gap(data, file_offset, offset):
        yield entry
        file_offset = entry.file_end
        offset = entry.end


def _entry_behind_gap(data: bytes, file_offset: int, offset: int) -> Entry | None:
    """Returns the first valid entry behind the invalid bytes at `file_offset`, whose place in the whole log is `offset`.

    It skips a client's value that looks like an entry, but lies within a torn one.
    """
    torn = _torn_entry_at(data, file_offset, offset)
    while (file_offset := data.find(MAGIC, file_offset + 1)) >= 0:
        while torn is not None and torn.size is not None and torn.file_offset + torn.size <= file_offset:
            torn = _torn_entry_at(data, torn.file_offset + torn.size, torn.offset + torn.size)
        entry = _entry_at(data, file_offset)
        if entry is not None and (torn is None or not torn.may_hold(entry, len(data))):
            return entry
    return None


def _torn_entry_at(data: bytes, file_offset: int, offset: int) -> _TornEntry | None:
    """Returns the torn entry that a power cut may have left at `file_offset`, or None if the bytes there cannot be one.

    A torn entry has a header that states the expected log `offset`, or its header overlaps a sector of zeros.
    """
    if file_offset + HEADER_BYTES > len(data):
        return None
    magic, length, its_offset, _ = _fields.unpack_from(data, file_offset)
    if (magic, its_offset) == (MAGIC, offset):
        return _TornEntry(file_offset, offset, HEADER_BYTES + length)
    sectors = range(file_offset - file_offset % SECTOR_BYTES, file_offset + HEADER_BYTES, SECTOR_BYTES)
    is_lost = any(not any(data[max(file_offset, start) : start + SECTOR_BYTES]) for start in sectors)
    return _TornEntry(file_offset, offset, None) if is_lost else None


def _entry_at(data: bytes, file_offset: int) -> Entry | None:
    start = file_offset + HEADER_BYTES
    if start > len(data) or not data.startswith(MAGIC, file_offset):
        return None
    _, length, offset, synced = _fields.unpack_from(data, file_offset)
    if start + length > len(data):
        return None
    view = memoryview(data)
    checksum = xxh3_64(view[file_offset : file_offset + _fields.size])
    checksum.update(view[start : start + length])
    if checksum.digest() != view[file_offset + _fields.size : start]:
        return None
    return Entry(file_offset, offset, synced, data[start : start + length])
