"""DUMP and RESTORE. A payload is that of Redis (core/data/rdb/):

    the code of a type | its value | RDB version u16 | CRC-64

RESTORE decodes and checks all of it before it changes the key. Both commands pause if a value is large (B6).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from io import BytesIO

from msgspec import msgpack

from ringwise.core.config import WHOLE_BYTES_MAX
from ringwise.core.data.collections.rows import sorted_in_runs
from ringwise.core.data.rdb import foreign, packed, primitives, values
from ringwise.core.data.rdb.primitives import CHECKSUM_BYTES, RdbError, Reader, crc64, require
from ringwise.core.data.rdb.values import Member
from ringwise.core.data.types import hyperloglog, stream_rows
from ringwise.core.data.types.or_map import HASH, LIST, SORTED, STREAM, score_bytes
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.errors import Failure, OverLimit, ValueTooLong
from ringwise.core.operations.copy import place
from ringwise.core.operations.streams import copied_group
from ringwise.core.operations.strings import delete
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import paced, pause
from ringwise.server.commands.keys.dump_pages import members_from
from ringwise.server.commands.keys.key_info import type_of
from ringwise.server.commands.keys.whole_values import check_shown
from ringwise.server.commands.streams.stream_parts import stream_of
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import check_value, expiry_of, integer_of
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import Key, Options
from ringwise.server.execute.shapes import MEMBERS_AT_ONCE, read, step
from ringwise.server.execute.view import DONE, View
from ringwise.wire.replies import Value

MEMBERS_MAX = 100_000  # of a RESTORE, which is one step and keeps them all in memory
_WRONG_FOOTER = "ERR DUMP payload version or checksum are wrong"
_VERSION_BYTES = 2
_ROLES = {"set": MEMBER, "list": LIST.entry, "hash": HASH.entry, "zset": SORTED.entry, "stream": STREAM.entry}
_DIALECT = primitives.Dialect(primitives.REDIS_8_8, pads=False)
# A payload names the oldest version that has its type, so that as many servers as possible take it.
_VERSIONS = {values.STREAMS[2]: primitives.REDIS_7_2, values.EXPIRING_HASH: primitives.REDIS_7_4}


class _Table:
    """Keeps names and values in memory for the RDB codec, and lists them sorted by name."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}

    def update(self, page: Mapping[bytes, bytes]) -> None:
        self._values.update(page)

    def get(self, name: bytes) -> bytes | None:
        return self._values.get(name)

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        return paced(sorted_in_runs(paced(self._values.items())))


@read
def dump(view: View, key: Key) -> Value:
    if (shown := view.visible(key)) is None:
        return None
    check_shown(view.bucket, view.read(key), view.wall_ms)
    kind = "string" if shown.content_type == hyperloglog.ESTIMATE else type_of(shown)
    payload = BytesIO()
    try:
        code, pieces = values.encode_value(kind, partial(_members, view, key, kind), _DIALECT, _Table)
    except RdbError as error:
        raise CommandError(f"ERR {error}") from error
    payload.write(code.to_bytes(1))
    version = _VERSIONS.get(code, primitives.REDIS_5)
    for piece in pieces:
        payload.write(piece)
        if kind == "stream" and packed.may_need_padding(piece):
            version = _DIALECT.version  # so that older servers refuse what they would misread
    payload.write(version.to_bytes(_VERSION_BYTES, "little"))
    payload.write(crc64(payload.getvalue(), 0).to_bytes(CHECKSUM_BYTES, "little"))
    return payload.getvalue()


def _members(view: View, key: bytes, kind: str) -> Iterator[Member]:
    if kind == "string":
        yield (view.string(key) or b"",), 0
    elif kind == "stream" and (stream := stream_of(view, key)):
        for row in paced(stream.rows(stream_rows.CONSUMERS, stream_rows.ENTRIES), MEMBERS_AT_ONCE):
            is_group = row.value.startswith(stream_rows.GROUPS)
            yield (copied_group(stream, stream.group_of(row)) if is_group else row.value,), 0
        yield (stream.head().value(),), 0
    else:
        for _, words, expiry_ms in paced(members_from(kind, view.read(key), view.wall_ms, b""), MEMBERS_AT_ONCE):
            yield words, expiry_ms


class _RestoreOptions(Options):
    replace: bool = False
    absttl: bool = False
    idletime: int | None = None
    freq: int | None = None

    def check(self) -> None:
        """Checks IDLETIME and FREQ as Redis does, although Ringwise ignores both."""
        if self.idletime is not None and self.freq is not None:
            raise CommandError(SYNTAX)
        if (self.idletime or 0) < 0:
            raise CommandError("ERR Invalid IDLETIME value, must be >= 0")
        if not 0 <= (self.freq or 0) <= 255:
            raise CommandError("ERR Invalid FREQ value, must be >= 0 and <= 255")


@step(
    conditional_if=lambda _key, _ttl, _payload, options: not options.replace, decides_if=always, brief_arguments_max=0
)
def restore(view: View, key: Key, ttl: bytes, payload: bytes, options: _RestoreOptions) -> Value:
    options.check()
    if not options.replace and view.visible(key) is not None:
        raise CommandError("BUSYKEY Target key name already exists.")
    if integer_of(ttl) < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    expiry_ms = expiry_of(view, (1, not options.absttl), ttl) if int(ttl) else 0
    bytes_max = view.node.config.collection_limit(in_pages=False)
    try:
        role, words = decode_payload(view, payload)
    except RdbError as error:
        raise CommandError(f"ERR Bad data format: {error}") from error
    if not words or 0 < expiry_ms <= view.wall_ms:
        view.apply(key, delete)
    else:
        view.apply(key, _replace, bytes_max, expiry_ms, role, words)
    return DONE


def _replace(working_copy: WorkingCopy, bytes_max: int, expiry_ms: int, role: str, words: list[bytes]) -> None:
    before = working_copy.record
    try:
        place(working_copy, True, bytes_max, expiry_ms or working_copy.default_expiry_ms, 0, role.encode(), *words)
    except Failure:  # the groups of a stream may exceed the limit when its entries are written already
        working_copy.record = before
        raise


def decode_payload(view: View, payload: bytes) -> tuple[str, list[bytes]]:
    """Decodes the payload of a RESTORE into the content type and the values that `place` (core/operations/copy.py) stores.
    There are no values if all fields of a hash have expired.

    Raises RdbError if the payload is malformed, and a Failure if it is too large, damaged or unsupported.
    """

    def between_parts() -> None:
        _check_size(0, reader.inflated_bytes)
        pause()

    end = len(payload) - _VERSION_BYTES - CHECKSUM_BYTES
    value_bytes_max = view.node.config.value_bytes_max
    reader = Reader(BytesIO(payload), end, _version_of(payload, end), value_bytes_max, between_parts)
    if (code := reader.byte()) == foreign.KEY_METADATA:
        foreign.skip_key_metadata(reader)
        code = reader.byte()
    kind, members = values.read_value(reader, code, _Table)
    if kind not in values.KINDS:
        raise CommandError(f"ERR the type {kind} is not supported")
    words = _words(kind, _checked(view, reader, members), view.wall_ms)
    if kind == "string" and (dense := hyperloglog.as_redis_dense(words[0])):
        return hyperloglog.ESTIMATE, [hyperloglog.from_redis(dense)]
    return _ROLES.get(kind, ""), words


def _version_of(payload: bytes, end: int) -> int:
    checksum = int.from_bytes(payload[-CHECKSUM_BYTES:], "little")
    if end < 0 or crc64(memoryview(payload)[:-CHECKSUM_BYTES], 0) != checksum:
        raise CommandError(_WRONG_FOOTER)
    try:
        primitives.check_version(version := int.from_bytes(payload[end:-CHECKSUM_BYTES], "little"))
    except RdbError as error:
        raise CommandError(f"{_WRONG_FOOTER}: {error}") from error
    return version


def _checked(view: View, reader: Reader, members: Iterable[Member]) -> Iterator[Member]:
    """Yields the decoded members of a payload, and raises a Failure if they exceed a size limit. Raises RdbError if there is
    no member, or if further data follow the value.
    """
    count = total = 0
    for count, member in enumerate(members, 1):
        if reader.skipped_bytes:
            break
        size = sum(len(check_value(view, word)) for word in member[0])
        _check_size(count, total := total + size)
        reader.count_item(size)
        yield member
    if reader.skipped_bytes:
        raise ValueTooLong(reader.skipped_bytes, view.node.config.value_bytes_max)
    require(count, "the collection is empty")
    require(not reader.left, "other data follow the value")


def _check_size(count: int, size: int) -> None:
    if count > MEMBERS_MAX or size > WHOLE_BYTES_MAX:
        raise OverLimit(
            f"RESTORE takes at most {MEMBERS_MAX} members and {WHOLE_BYTES_MAX} bytes; `ringwise import` takes any size"
        )


def _words(kind: str, members: Iterable[Member], wall_ms: int) -> list[bytes]:
    """Flattens decoded members into the list of values that `place` (core/operations/copy.py) stores. Expired hash fields are
    left out. If other fields have expiries, one last value holds them all.
    """
    if kind in ("string", "list"):
        return [word for (word,), _ in members]
    words: list[bytes] = []
    names = set()
    expiries = []
    for own, expiry_ms in members:
        name = own[0][stream_rows.NAME] if kind == "stream" else own[0]
        require(name not in names, "a member comes twice")
        names.add(name)
        if 0 < expiry_ms <= wall_ms:
            continue
        words += (name, score_bytes(float(own[1]) + 0.0)) if kind == "zset" else own
        if expiry_ms:
            expiries.append((name, expiry_ms))
    return [*words, msgpack.encode(expiries)] if expiries else words
