"""Checks RocksDB's manifest, which lists the SSTables, and takes damaged ones out of it. rocksdict has a call for neither.

The manifest is a log of *edits*. The formats are those of RocksDB's db/log_format.h and db/version_edit.h:

    record    checksum u32 | length u16 | type u8 | a part of an edit      inside a block of 32 KiB
    edit      tag | its numbers | tag | …                                 each of variable length
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from struct import Struct

from ringwise.storage.errors import EngineDamaged

BLOCK_BYTES = 32 * 1024
_header = Struct("<IHB")
_RECYCLED_TYPES = {5, 6, 7, 8, 11, 131}
_TYPES = {(True, True): 1, (True, False): 2, (False, False): 3, (False, True): 4}  # by (begins, ends) an edit
_NEXT_FILE_NUMBER, _DELETED_FILE = 3, 6
_CASTAGNOLI, _MASK_DELTA, _U32 = 0x82F63B78, 0xA282EAD8, 0xFFFFFFFF


def check_manifest(file: Path) -> None:
    """Raises EngineDamaged if a record has a type of recycled logs. One flipped bit does that, and RocksDB would hang."""
    with file.open("rb") as stream:
        while block := stream.read(BLOCK_BYTES):
            at = 0
            while at + _header.size <= len(block):
                _, length, kind = _header.unpack_from(block, at)
                if kind in _RECYCLED_TYPES:
                    raise EngineDamaged(f"{file} is damaged")
                at += _header.size + length


def without_tables(manifest: bytes, levels: Mapping[int, int], next_number: int) -> bytes:
    """The manifest with one more edit. `levels` has the level of each SSTable to remove, by its number. New files get numbers
    from `next_number` on."""
    numbers = [_NEXT_FILE_NUMBER, next_number]
    for number, level in sorted(levels.items()):
        numbers += [_DELETED_FILE, level, number]
    edit, begins = b"".join(map(_varint, numbers)), True
    while edit:
        room = BLOCK_BYTES - len(manifest) % BLOCK_BYTES
        if room < _header.size:
            manifest += bytes(room)
            continue
        part, edit = edit[: room - _header.size], edit[room - _header.size :]
        kind = _TYPES[begins, not edit]
        manifest += _header.pack(_checksum(bytes([kind]) + part), len(part), kind) + part
        begins = False
    return manifest


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


def _checksum(data: bytes) -> int:
    """CRC-32C, masked as RocksDB stores it. An edit has a few bytes, so it needs no table."""
    crc = _U32
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (_CASTAGNOLI if crc & 1 else 0)
    crc ^= _U32
    return ((crc >> 15 | crc << 17) + _MASK_DELTA) & _U32
