"""The layout of an RDB file. core/data/rdb/ has that of its values.

    REDIS0012 or VALKEY080 | records | END | CRC-64, or zeros with `rdbchecksum no`

A record begins with an opcode, or with the code of a type, which a key and its value follow.
"""

from __future__ import annotations

import re
from enum import IntEnum
from io import SEEK_END
from typing import IO

from ringwise.core.data.rdb.primitives import CHECKSUM_BYTES, VALKEY_9, RdbError, check_version, crc64, require

AOF_ADVICE = "import from the running server, or start one with --appendonly yes on a copy of all its files, and import from that"
SERVER_ADVICE = "start a server on the file, and import from that"
HEADER_BYTES = 9
OPCODES_FROM = 128  # new types count up from 0, and new opcodes down from 255
_BLOCK_BYTES = 1024 * 1024
_MARK_BYTES = 40  # `redis-cli --rdb -` leaves the mark with which a server ends its transfer


class Opcode(IntEnum):
    SLOT_IMPORT = 243  # of Valkey
    SLOT_SIZES = 244
    LIBRARY = 245
    MODULE_DATA = 247
    IDLE_TIME = 248
    FREQUENCY = 249
    PROPERTY = 250
    DATABASE_SIZES = 251
    EXPIRY_MS = 252
    EXPIRY_S = 253
    DATABASE = 254
    END = 255


def is_rdb(head: bytes) -> bool:
    return re.match(rb"(REDIS|VALKEY)\d", head) is not None


def header_of(version: int) -> bytes:
    return b"VALKEY%03d" % version if version >= VALKEY_9 else b"REDIS%04d" % version


def version_in(header: bytes) -> int:
    """Returns the RDB version in a file's header. Raises RdbError if the header is damaged, or the version is not supported."""
    if not (found := re.fullmatch(rb"REDIS(\d{4})|VALKEY(\d{3})", header)):
        raise RdbError("its header is damaged or cut off")
    try:
        check_version(version := int(found[1] or found[2]))
    except RdbError as error:
        raise RdbError(f"{error}; {SERVER_ADVICE}") from error
    require(header == header_of(version), "its header is damaged, or of an unknown server")
    return version


def verified_end(file: IO[bytes]) -> int:
    """Returns the offset of the file's checksum. Raises RdbError if it is cut off or damaged, far sooner than decoding would."""
    end = file.seek(0, SEEK_END)
    file.seek(max(0, end - _MARK_BYTES))
    if re.fullmatch(rb"[0-9a-f]{%d}" % _MARK_BYTES, file.read()):
        end -= _MARK_BYTES
    end -= CHECKSUM_BYTES
    require(end > HEADER_BYTES, "it is cut off")
    file.seek(end - 1)
    last = file.read(1)
    stored = file.read(CHECKSUM_BYTES)
    if last[0] != Opcode.END:
        advice = f"; if it is an append-only file, {AOF_ADVICE}" if stored.endswith(b"\r\n") else ""
        raise RdbError(f"it is cut off, or other data follow its end{advice}")
    if any(stored):
        file.seek(0)
        checksum = 0
        for at in range(0, end, _BLOCK_BYTES):
            checksum = crc64(file.read(min(_BLOCK_BYTES, end - at)), checksum)
        require(checksum == int.from_bytes(stored, "little"), "its checksum is wrong, so it is damaged or cut off")
    return end
