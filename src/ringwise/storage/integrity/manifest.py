"""Checks RocksDB's manifest, which lists the SSTables, and removes or moves one there. rocksdict has no call for these.

The manifest is a log of *edits*. The formats are those of RocksDB's db/log_format.h and db/version_edit.h:

    record    checksum u32 | length u16 | type u8 | a part of an edit      inside a block of 32 KiB
    edit      tag | its numbers and strings | tag | …                     each of variable length
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from io import BytesIO
from pathlib import Path
from string import ascii_uppercase, digits
from struct import Struct
from typing import NamedTuple

import anycrc  # type: ignore[import-untyped]

from ringwise.storage.engines.levels import Table
from ringwise.storage.errors import EngineDamaged

BLOCK_BYTES = 32 * 1024
_header = Struct("<IHB")
_RECYCLED_TYPES = {5, 6, 7, 8, 11, 131}
_TYPES = {(True, True): 1, (True, False): 2, (False, False): 3, (False, True): 4}  # by (begins, ends) an edit
_NEXT_FILE_NUMBER, _DELETED_FILE, _NEW_FILE = 3, 6, 103
_TAGS_OF_A_NUMBER = {2, 3, 4, 9, 10, 200, 203, 300}
_COMPARATOR = 1  # This tag has a string.
_IGNORABLE_BIT = 1 << 13  # Each tag with this bit has a string.
_END_OF_FIELDS, _UNIQUE_ID, _EPOCH = 1, 12, 13  # These are tags of the fields of a new file.
_SESSION_DIGITS, _SESSION_BITS = 12, 62  # So many digits of base 36 end a session ID, and have so many bits of it.
_UNPARSABLE = ValueError, KeyError, OverflowError, RecursionError
_KEY_TRAILER_BYTES = 8  # RocksDB appends a sequence number and a type to each key.
_crc32c: Callable[[bytes], int] = anycrc.Model("CRC32C").calc
_MASK_DELTA = 0xA282EAD8
_U32 = 0xFFFFFFFF


class _Listed(NamedTuple):
    """An SSTable in the manifest."""

    epoch: int  # In level 0, the file with the higher epoch has the newer rows.
    number: int
    description: bytes  # These bytes follow its level and its number in the edit that adds it.
    level: int


def check_manifest(file: Path) -> None:
    """Raises EngineDamaged if a flipped bit has given a record the type of a recycled log, on which RocksDB would hang."""
    with file.open("rb") as stream:
        while block := stream.read(BLOCK_BYTES):
            if any(kind in _RECYCLED_TYPES for kind, _ in _records(block)):
                raise EngineDamaged(f"{file} is damaged")


def without_tables(manifest: bytes, levels: Mapping[int, int], next_number: int) -> bytes:
    """Returns the manifest with an edit that removes some SSTables, and numbers new files from `next_number` on.

    `levels` has the level of each SSTable to remove, by its file number.
    """
    numbers = [_NEXT_FILE_NUMBER, next_number]
    for number, level in sorted(levels.items()):
        numbers += [_DELETED_FILE, level, number]
    return _with_edit(manifest, _varints(*numbers))


def with_oldest_in_level_1(manifest: bytes) -> bytes | None:
    """Returns the manifest with an edit that moves the oldest SSTable of level 0 into level 1, which must be empty.

    Returns None if level 0 is empty, or if the manifest has an unknown kind of field.
    """
    tables = [each for each in _listed_in(manifest) or () if each.level == 0]
    if not tables:
        return None
    oldest = min(tables)
    removal = _varints(_DELETED_FILE, 0, oldest.number)
    addition = _varints(_NEW_FILE, 1, oldest.number) + oldest.description
    return _with_edit(manifest, removal + addition)


def manifest_in(directory: Path) -> Path:
    """Returns the path of the current manifest file of the RocksDB in `directory`."""
    return directory / (directory / "CURRENT").read_text().strip()


def tables_in(manifest: bytes) -> list[Table] | None:
    """Returns the listed SSTables, with file names for paths, or None if the manifest cannot be parsed.

    The manifest's checksums are not verified.
    """
    try:
        listed = _listed_in(manifest)
    except _UNPARSABLE:
        return None
    return None if listed is None else list(map(_table_of, listed))


def session_ids_in(manifest: bytes) -> dict[str, bytes]:
    """Returns the last part of each listed SSTable's *session ID*, by file name, or {} if the manifest is damaged.

    That ID identifies a file: each `SstFileWriter` draws its own, and stores it as text in the file. The manifest has it as
    the beginning of the file's unique ID (table/unique_id.cc). Like RocksDB, the function ignores a half-written last edit.
    """
    try:
        listed = _listed_in(manifest[: _end_of_whole_edits(manifest)]) or ()
        return {_table_of(each).path: _session_id_of(each) for each in listed}
    except _UNPARSABLE:
        return {}


def _session_id_of(listed: _Listed) -> bytes:
    unique_id = _read_description(BytesIO(listed.description))[_UNIQUE_ID]
    number = int.from_bytes(unique_id[:8], "little") % 2**_SESSION_BITS
    return "".join(
        (digits + ascii_uppercase)[number // 36**at % 36] for at in reversed(range(_SESSION_DIGITS))
    ).encode()


def _end_of_whole_edits(manifest: bytes) -> int:
    ends = (end for kind, end in _records(manifest) if kind in (_TYPES[True, True], _TYPES[False, True]))
    return max((end for end in ends if end <= len(manifest)), default=0)


def _records(manifest: bytes) -> Iterator[tuple[int, int]]:
    """Yields the type of each record in a RocksDB manifest, and the offset at which its header says that it ends."""
    for at in range(0, len(manifest), BLOCK_BYTES):
        block_end = min(at + BLOCK_BYTES, len(manifest))
        end = at
        while end + _header.size <= block_end:
            _, length, kind = _header.unpack_from(manifest, end)
            end += _header.size + length
            yield kind, end


def _table_of(listed: _Listed) -> Table:
    stream = BytesIO(listed.description)
    size_bytes = _read_number(stream)
    first = _read_string(stream)[:-_KEY_TRAILER_BYTES]
    last = _read_string(stream)[:-_KEY_TRAILER_BYTES]
    return Table(first, last, f"{listed.number:06}.sst", listed.level, size_bytes)


def _listed_in(manifest: bytes) -> list[_Listed] | None:
    """Returns the listed SSTables, or None after an unknown kind of field. The manifest must not end in a half-written edit."""
    tables: dict[tuple[int, int], _Listed] = {}
    fields = b"".join(_parts(manifest))
    stream = BytesIO(fields)
    while stream.tell() < len(fields):
        tag = _read_number(stream)
        if tag == _NEW_FILE:
            level = _read_number(stream)
            number = _read_number(stream)
            start = stream.tell()
            epoch = _read_number(BytesIO(_read_description(stream)[_EPOCH]))
            tables[level, number] = _Listed(epoch, number, fields[start : stream.tell()], level)
        elif tag == _DELETED_FILE:
            level = _read_number(stream)
            number = _read_number(stream)
            del tables[level, number]
        elif tag in _TAGS_OF_A_NUMBER:
            _read_number(stream)
        elif tag == _COMPARATOR or tag & _IGNORABLE_BIT:
            _read_string(stream)
        else:
            return None
    return list(tables.values())


def _parts(manifest: bytes) -> Iterator[bytes]:
    """Yields the payload of each record in a RocksDB manifest, without the record's header."""
    for start in range(0, len(manifest), BLOCK_BYTES):
        block = BytesIO(manifest[start : start + BLOCK_BYTES])
        while len(header := block.read(_header.size)) == _header.size:
            _, length, _ = _header.unpack(header)
            yield block.read(length)


def _read_description(stream: BytesIO) -> dict[int, bytes]:
    """Reads the part of an edit that describes an added SSTable, and returns its optional fields by their tags.

    It skips the fixed fields before them: the size, the first and the last key, and two sequence numbers.
    """
    for read in _read_number, _read_string, _read_string, _read_number, _read_number:
        read(stream)
    fields = {}
    while (tag := _read_number(stream)) != _END_OF_FIELDS:
        fields[tag] = _read_string(stream)
    return fields


def _read_number(stream: BytesIO) -> int:
    (byte,) = stream.read(1)
    return byte if byte < 0x80 else byte & 0x7F | _read_number(stream) << 7


def _read_string(stream: BytesIO) -> bytes:
    return stream.read(_read_number(stream))


def _with_edit(manifest: bytes, edit: bytes) -> bytes:
    begins = True
    while edit:
        room = BLOCK_BYTES - len(manifest) % BLOCK_BYTES
        if room < _header.size:
            manifest += bytes(room)
            continue
        part = edit[: room - _header.size]
        edit = edit[room - _header.size :]
        kind = _TYPES[begins, not edit]
        manifest += _header.pack(_checksum(bytes([kind]) + part), len(part), kind) + part
        begins = False
    return manifest


def _varints(*numbers: int) -> bytes:
    return b"".join(map(_varint, numbers))


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


def _checksum(data: bytes) -> int:
    """Returns the CRC-32C of the data, masked as RocksDB stores it."""
    crc = _crc32c(data)
    return ((crc >> 15 | crc << 17) + _MASK_DELTA) & _U32
