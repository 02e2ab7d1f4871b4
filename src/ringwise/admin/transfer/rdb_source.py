"""An RDB file as the source of an import.

The input is copied to a temporary file, because it may be a pipe, and is checked to its end before any key is imported. A
temporary SQLite file has the position of each key. So neither the number of keys nor the size of a collection costs memory.
"""

from __future__ import annotations

import re
import shutil
import sqlite3
import tempfile
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import IO

from ringwise.admin.transfer.entry import PAGE_KEYS, Collector, Entry, Rules, TransferError, Version
from ringwise.admin.transfer.fingerprint import wall_ms
from ringwise.admin.transfer.importer import Findings
from ringwise.admin.transfer.members import PAGE_BYTES, PAGE_MEMBERS, MemberTable
from ringwise.admin.transfer.rdb_file import (
    AOF_ADVICE,
    HEADER_BYTES,
    OPCODES_FROM,
    SERVER_ADVICE,
    Opcode,
    verified_end,
    version_in,
)
from ringwise.core.cluster.document import NUMBERED_BUCKETS
from ringwise.core.data.rdb import foreign
from ringwise.core.data.rdb.primitives import VALKEY_9, RdbError, Reader, UnknownCode, require
from ringwise.core.data.rdb.values import KINDS, Member, read_value
from ringwise.core.data.types.hyperloglog import as_redis_dense
from ringwise.core.data.types.stream_rows import GROUPS

LIBRARIES_BYTES_MAX = 64 * 1024 * 1024  # they stay in memory. A cluster takes far less
_NEVER = 2**63
_UNREADABLE = "nothing was imported: cannot read the RDB file"
_AOF_BASE = f"this is only the base of an append-only file, and lacks all writes since its last rewrite; {AOF_ADVICE}"


class RdbSource:
    """An RDB file as the `Source` of an import. Database 3 goes to bucket 3, and database 16 to a bucket `db16`."""

    def __init__(self, value_bytes_max: int, listed_max: int | None = None) -> None:
        self.expired = Findings(listed_max)
        self._value_bytes_max = value_bytes_max
        self._file = tempfile.TemporaryFile()  # noqa: SIM115 - see `close`
        self._index = sqlite3.connect("")
        self._index.execute("CREATE TABLE keys (bucket, key, code, at, expiry_ms, refusal, PRIMARY KEY (bucket, key))")
        self._version = self._end = self._libraries_bytes = 0
        self._buckets: dict[str, Rules] = {}
        self._libraries: list[tuple[bytes, bytes]] = []
        self._dropped: set[str] = set()
        self._is_aof_base = False

    def close(self) -> None:
        self._index.close()
        self._file.close()

    def load(self, stream: IO[bytes], name: str = "") -> None:
        """Copies and checks the file called `name`. Raises TransferError if it is invalid, and the errors of the stream."""
        self._is_aof_base = name.endswith(".base.rdb")  # a snapshot that was made the base has no property that says so
        try:
            self._version = version_in(header := stream.read(HEADER_BYTES))
            self._file.write(header)
            shutil.copyfileobj(stream, self._file)
            self._end = verified_end(self._file)
        except RdbError as error:
            raise TransferError(f"{_UNREADABLE}: {error}") from error
        try:
            self._read_records(self._reader_at(HEADER_BYTES))
        except RdbError as error:
            advice = f"; {SERVER_ADVICE}" if isinstance(error, UnknownCode) else ""
            raise TransferError(f"{_UNREADABLE} at byte {self._file.tell():,}: {error}{advice}") from error

    def warnings(self) -> list[str]:
        return [_AOF_BASE] * self._is_aof_base + [f"{each} are not imported" for each in sorted(self._dropped)]

    def libraries(self) -> list[tuple[bytes, bytes]]:
        """Returns the name and the code of each library of functions in the file."""
        return self._libraries

    def buckets(self) -> dict[str, Rules]:
        return self._buckets

    def count(self) -> int:
        return int(self._index.execute("SELECT count(*) FROM keys").fetchone()[0])

    def pages(self, bucket: str) -> Iterator[list[bytes]]:
        """Yields the keys of a bucket in pages, in the order of the file."""
        cursor = self._index.execute("SELECT key FROM keys NOT INDEXED WHERE bucket = ?", (bucket,))
        while rows := cursor.fetchmany(PAGE_KEYS):
            yield [key for (key,) in rows]

    def read(self, bucket: str, keys: list[bytes]) -> Iterator[Entry]:
        for key in keys:
            yield self._entry(key, *row) if (row := self._row(bucket, key)) else Entry(key)

    def missing(self, bucket: str, keys: list[bytes]) -> list[bytes]:
        return [key for key in keys if not self._row(bucket, key)]

    def _row(self, bucket: str, key: bytes) -> tuple[int, int, int, str] | None:
        query = "SELECT code, at, expiry_ms, refusal FROM keys WHERE bucket = ? AND key = ?"
        return next(self._index.execute(query, (bucket, key)), None)

    def _reader_at(self, position: int) -> Reader:
        self._file.seek(position)
        return Reader(self._file, self._end, self._version, self._value_bytes_max)

    def _read_records(self, reader: Reader) -> None:
        bucket = "0"
        expiry_ms = 0
        while (code := reader.byte()) != Opcode.END:
            reader.skipped_bytes = 0
            match code:
                case Opcode.DATABASE:
                    number = reader.number()
                    bucket = str(number) if number < NUMBERED_BUCKETS else f"db{number}"
                case Opcode.EXPIRY_MS:
                    expiry_ms = max(1, reader.integer())
                case Opcode.EXPIRY_S:
                    expiry_ms = max(1, 1000 * reader.integer(4))
                case Opcode.LIBRARY:
                    self._add_library(reader.string())
                case Opcode.PROPERTY:
                    name = reader.string()
                    value = reader.string()
                    self._is_aof_base |= name in (b"aof-base", b"aof-preamble") and value == b"1"
                case _ if code >= OPCODES_FROM:
                    _skip_record(reader, code)
                case _:
                    self._add_key(reader, bucket, code, expiry_ms)
                    expiry_ms = 0
        require(not reader.left, "other data follow its end; import each file by itself")
        self._dropped = reader.dropped

    def _add_library(self, code: bytes) -> None:
        if not (found := re.match(rb"""#!.*?[ \t]["']?(?i:name)=["']?(\w+)""", code)):
            raise RdbError("a library of functions has no name, or is longer than a value may be")
        self._libraries_bytes += len(code)
        require(self._libraries_bytes <= LIBRARIES_BYTES_MAX, f"its libraries have over {LIBRARIES_BYTES_MAX:,} bytes")
        self._libraries.append((found[1], code))

    def _add_key(self, reader: Reader, bucket: str, code: int, expiry_ms: int) -> None:
        key = reader.string()
        at = self._file.tell()
        kind, members = read_value(reader, code, MemberTable)
        last_ms = max((of_field or _NEVER for _, of_field in members), default=_NEVER)
        if (end_ms := min(expiry_ms or _NEVER, last_ms)) <= wall_ms():
            moment = datetime.fromtimestamp(end_ms / 1000, UTC)
            self.expired.add(bucket, key, f"its time was over on {moment:%Y-%m-%d at %H:%M:%S} UTC")
            return
        refusal = ""
        if kind not in KINDS:
            refusal = f"the type {kind} is not supported"
        elif reader.skipped_bytes:
            refusal = f"it has {reader.skipped_bytes:,} bytes in one piece; raise --value-bytes-max on all nodes"
        row = bucket, key, code, at, expiry_ms, refusal
        is_new = self._index.execute("INSERT OR IGNORE INTO keys VALUES (?, ?, ?, ?, ?, ?)", row).rowcount
        require(is_new or not key, "a database has the same key twice")  # a name that was skipped is empty
        self._buckets.setdefault(bucket, {})

    def _entry(self, key: bytes, code: int, at: int, expiry_ms: int, refusal: str) -> Entry:
        now_ms = wall_ms()
        if refusal or 0 < expiry_ms <= now_ms:
            return Entry(key, refusal=refusal)
        kind, members = read_value(self._reader_at(at), code, MemberTable)
        if kind == "string":
            (value,), _ = next(members)
            dense = as_redis_dense(value)
            return Entry(key, [Version("hyperloglog" if dense else kind, dense or value, expiry_ms)])
        living = ((words, of_field) for words, of_field in members if not 0 < of_field <= now_ms)
        version = _collected(kind, living).version(expiry_ms)
        return Entry(key, [version] if version else [])


def _skip_record(reader: Reader, opcode: int) -> None:
    match opcode:
        case Opcode.FREQUENCY:
            reader.byte()
        case Opcode.IDLE_TIME:
            reader.number()
        case Opcode.DATABASE_SIZES:
            reader.skip_numbers(2)
        case Opcode.SLOT_SIZES:
            reader.skip_numbers(3)
        case Opcode.MODULE_DATA:
            reader.dropped.add(f"the global data of the module type {foreign.skip_module_value(reader)}")
        case Opcode.SLOT_IMPORT if reader.version >= VALKEY_9:
            raise RdbError("it has parts of slots that were moving to its server; save it again after the migration")
        case foreign.KEY_METADATA:
            foreign.skip_key_metadata(reader)
        case _:
            raise UnknownCode("opcode", opcode, reader.version)


def _collected(kind: str, members: Iterable[Member]) -> Collector:
    found = Collector(kind)
    size_bytes = 0
    page: list[bytes] = []
    expiries_ms: list[int] = []
    group: list[bytes] = []  # each page of a stream needs the group of its rows
    for words, expiry_ms in members:
        page += words
        size_bytes += sum(map(len, words))
        if kind == "hash":
            expiries_ms.append(expiry_ms)
        elif kind == "stream" and words[0].startswith(GROUPS):
            group = [*words]
        if len(page) >= PAGE_MEMBERS or size_bytes >= PAGE_BYTES:
            found.add(page, expiries_ms)
            page = [*group]
            expiries_ms = []
            size_bytes = 0
    found.add(page, expiries_ms)
    return found
