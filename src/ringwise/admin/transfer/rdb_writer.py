"""Writes an export as an RDB file, piece by piece."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import IO

from ringwise.admin.transfer import libraries
from ringwise.admin.transfer.entry import Entry, Rules, TransferError, Version
from ringwise.admin.transfer.fingerprint import wall_ms
from ringwise.admin.transfer.importer import Findings
from ringwise.admin.transfer.members import MemberTable, in_order
from ringwise.admin.transfer.rdb_file import Opcode, header_of
from ringwise.core.data.rdb.primitives import (
    CHECKSUM_BYTES,
    REDIS_5,
    REDIS_7,
    REDIS_7_2,
    REDIS_7_4,
    REDIS_8_8,
    VALKEY_9,
    Dialect,
    RdbError,
    crc64,
    encode_number,
    encode_string,
    encode_time,
)
from ringwise.core.data.rdb.values import Member, encode_value
from ringwise.core.data.types import stream_rows

SERVERS = {  # each stands for the releases up to the next one
    "redis-6": Dialect(REDIS_5, pads=True),
    "redis-7": Dialect(REDIS_7, pads=True),
    "redis-7.4": Dialect(REDIS_7_4, pads=True),
    "redis-8.8": Dialect(REDIS_8_8, pads=False),
    "valkey-7": Dialect(REDIS_7_2, pads=True),
    "valkey-9": Dialect(VALKEY_9, pads=True),
    "valkey-9.1": Dialect(VALKEY_9, pads=False),
}


def databases_of(buckets: Iterable[str], chosen: Mapping[str, int]) -> dict[str, int]:
    """Returns the Redis database of each bucket: the one in `chosen`, or else the number in the bucket's name. Raises
    TransferError unless each bucket has its own, because Redis refuses a file that has a key twice.
    """
    taken: dict[int, str] = {}
    for bucket in buckets:
        advice = "choose one with --database BUCKET=NUMBER, or export only some buckets with --bucket"
        if bucket not in chosen and not re.fullmatch(r"(db)?\d{1,9}", bucket):
            raise TransferError(f"bucket {bucket} needs the number of a database; {advice}")
        number = chosen[bucket] if bucket in chosen else int(bucket.removeprefix("db"))
        if taken.setdefault(number, bucket) != bucket:
            raise TransferError(f"the buckets {taken[number]} and {bucket} each need a database of their own; {advice}")
    return {bucket: number for number, bucket in taken.items()}


class RdbWriter:
    """Writes a file that `server` can load, and adds to `losses` what that format cannot hold. All methods raise OSError."""

    def __init__(self, output: IO[bytes], server: str, databases: Mapping[str, int], losses: Findings) -> None:
        self._output = output
        self._server = server
        self._dialect = SERVERS[server]
        self._databases = databases
        self._losses = losses
        self._checksum = 0
        self._write(header_of(self._dialect.version))

    def library(self, name: bytes, code: bytes) -> None:
        if self._dialect.version < REDIS_7:
            self._losses.add(libraries.LABEL, name, f"{self._server} has no functions")
        else:
            self._record(Opcode.LIBRARY, encode_string(code))

    def bucket(self, bucket: str, rules: Rules) -> None:
        self._record(Opcode.DATABASE, encode_number(self._databases[bucket]))

    def key(self, bucket: str, entry: Entry) -> None:
        visible = entry.versions[0]
        kind = "string" if isinstance(visible.value, bytes) else visible.type
        try:
            code, pieces = encode_value(kind, partial(_members, visible), self._dialect, MemberTable)
        except RdbError as error:
            self._losses.add(bucket, entry.key, str(error))
            return
        if lost := list(self._lost_parts(entry)):
            self._losses.add(bucket, entry.key, f"{self._server} gets the value without {' and '.join(lost)}")
        if visible.expiry_ms:
            self._record(Opcode.EXPIRY_MS, encode_time(visible.expiry_ms))
        self._record(code, encode_string(entry.key))
        for piece in pieces:
            self._write(piece)

    def end(self) -> None:
        self._record(Opcode.END, b"")
        self._write(self._checksum.to_bytes(CHECKSUM_BYTES, "little"))

    def _lost_parts(self, entry: Entry) -> Iterator[str]:
        visible, *siblings = entry.versions
        if siblings:
            yield "its older siblings"
        if visible.content_type or visible.flags:
            yield "its content type or flags"
        if visible.field_expiries and self._dialect.version < REDIS_7_4:
            yield "the expiries of its fields"

    def _record(self, code: int, data: bytes) -> None:
        self._write(code.to_bytes(1) + data)

    def _write(self, data: bytes) -> None:
        self._checksum = crc64(data, self._checksum)
        self._output.write(data)


def _members(version: Version) -> Iterator[Member]:
    if isinstance(version.value, bytes):
        yield (version.value,), 0
        return
    now_ms = wall_ms()
    for name, value in in_order(version.value):
        match version.type:
            case "set":
                yield (name,), 0
            case "list":
                yield (value,), 0
            case "stream" if name.startswith((stream_rows.CONSUMERS, stream_rows.PENDING)):
                yield (stream_rows.with_time(name + value, now_ms),), 0
            case "stream":
                yield (name + value,), 0
            case _:
                yield (name, value), int(version.field_expiries.get(name, 0))
