"""The file of `ringwise export`: JSON Lines, a line for each library, bucket and key (docs/internals/import.md).

A collection that is too large for releases without pages has several lines, its *parts*. These releases refuse such a line, as
they do one with the expiries of fields, and read all others. So the number of the format has stayed.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from itertools import chain, islice, pairwise
from math import isinf
from typing import Annotated, Any, Literal, TypeAlias

import msgspec
from msgspec import Meta

from ringwise.admin.transfer import streams
from ringwise.admin.transfer.entry import (
    COLLECTIONS,
    PAGE_KEYS,
    Collector,
    Entry,
    Rules,
    TransferError,
    Version,
    score_text,
)
from ringwise.admin.transfer.fingerprint import wall_ms
from ringwise.admin.transfer.importer import Findings
from ringwise.admin.transfer.members import Pair, fits_one_record, in_order, in_pages
from ringwise.admin.transfer.rdb_file import AOF_ADVICE
from ringwise.client.commands import FLAGS_MAX
from ringwise.core.cluster.bucket_rules import is_name
from ringwise.core.cluster.document import NUMBERED_BUCKETS
from ringwise.core.data.types.hyperloglog import as_redis_dense
from ringwise.runtime.text_files import NoText
from ringwise.wire.replies import json_value

FORMAT = 1
BEGIN = b'{"export":"begin","format":%d}\n' % FORMAT
END = b'{"export":"end"}\n'
BAD_LINES_MAX = 10  # an error names at most so many bad lines
HEAD_BYTES = 1024 * 1024  # No further line is held to tell the kind of a file.
SHORT_BYTES = 1024  # A longer value with control characters is written as Base64.
_CONTROL = bytes(range(32)).translate(None, b"\b\t\n\f\r")  # JSON takes six bytes for each of these.
_SECONDS = range(10**9, 10**11)  # Unix times from 2001 on; as milliseconds, they are before 1974
_NUMBERED = {str(number) for number in range(NUMBERED_BUCKETS)}
_BAD_PARTS = f"""
SELECT this.number, CASE
    WHEN this.part > 1 AND earlier.part IS NULL THEN 'part ' || (this.part - 1) || ' of this key is missing'
    WHEN NOT earlier.more THEN 'the part before this one lacks "more":true'
    WHEN earlier.kind != this.kind THEN 'the part before this one has another type or expiry'
    WHEN this.more AND later.part IS NULL THEN 'part ' || (this.part + 1) || ' of this key is missing'
END AS problem FROM lines this
LEFT JOIN lines earlier ON (earlier.bucket, earlier.key, earlier.part) = (this.bucket, this.key, this.part - 1)
LEFT JOIN lines later ON (later.bucket, later.key, later.part) = (this.bucket, this.key, this.part + 1)
WHERE (this.part > 1 OR this.more) AND problem IS NOT NULL ORDER BY this.rowid LIMIT {BAD_LINES_MAX}
"""


class _Object(msgspec.Struct, forbid_unknown_fields=True):
    """An object in the file. An unknown field is an error, or a misspelling could cost a key its expiry unnoticed."""


class _Binary(_Object):
    base64: bytes


_Text: TypeAlias = str | _Binary
_Whole: TypeAlias = Annotated[float, Meta(ge=0, le=2**53, multiple_of=1)]  # as pandas writes a column that has gaps


class _Sibling(_Object, kw_only=True):
    value: Any
    expires_at_ms: Annotated[int, Meta(ge=0, le=2**63 - 1)] | _Whole | None = None
    content_type: Annotated[str, Meta(pattern=r"^[ -~]{0,255}\Z")] | None = None
    flags: Annotated[int, Meta(ge=0, le=FLAGS_MAX)] | None = None


class _KeyLine(_Sibling):
    key: _Text
    bucket: str = "0"
    type: Literal["string", "hyperloglog", "set", "hash", "zset", "list", "stream"] = "string"
    siblings: tuple[_Sibling, ...] = ()
    fields_expire_at_ms: list[tuple[_Text, Annotated[int, Meta(ge=0, le=2**53)] | _Whole]] | None = None
    part: Annotated[float, Meta(ge=1, le=2**53, multiple_of=1)] | None = None
    more: bool | None = None  # whether another part follows


class _BucketLine(_Object):
    bucket: str
    rules: dict[str, str | int | _Whole]


class _LibraryLine(_Object):
    library: Annotated[str, Meta(min_length=1)]
    code: _Text


def library_line(name: bytes, code: bytes) -> bytes:
    return msgspec.json.encode({"library": name.decode(), "code": json_value(code)}) + b"\n"


def bucket_line(bucket: str, rules: Rules) -> bytes:
    return msgspec.json.encode(_BucketLine(bucket, {**rules})) + b"\n"


def key_lines(bucket: str, entry: Entry) -> Iterator[bytes]:
    """Yields the JSON lines for a key that exists: one line, or several numbered parts for a large collection."""
    visible, *siblings = entry.versions
    head = {"bucket": bucket, "key": json_value(entry.key), "type": visible.type}
    older = {"siblings": [_fields_of(sibling, []) for sibling in siblings]} if siblings else {}
    pairs = () if isinstance(visible.value, bytes) else in_order(visible.value)
    if isinstance(visible.value, bytes) or fits_one_record(visible.value):
        yield msgspec.json.encode({**head, **_fields_of(visible, list(pairs)), **older}) + b"\n"
        return
    for part, (page, following) in enumerate(pairwise(chain(in_pages(pairs), [[]])), 1):
        line = {**head, "part": part, "more": bool(following), **_fields_of(visible, page), **older}
        yield msgspec.json.encode(line) + b"\n"
        older = {}


def _fields_of(version: Version, page: list[Pair]) -> dict[str, object]:
    """Returns the JSON fields of a version. For a collection, the value has only the members in `page`."""
    value: object
    if isinstance(version.value, bytes):
        value = _text_of(version.value)
    elif version.type in ("set", "list"):
        value = [_text_of(name if version.type == "set" else element) for name, element in page]
    elif version.type == "stream":
        value = streams.value_of(streams.with_groups(page, version.value), _text_of)
    elif version.type == "hash":
        value = [(_text_of(name), _text_of(each)) for name, each in page]
    else:  # JSON has no infinity
        value = [(_text_of(name), text.decode() if isinf(float(text)) else float(text)) for name, text in page]
    expiries = version.field_expiries
    optional = {
        "expires_at_ms": version.expiry_ms,
        "content_type": version.content_type,
        "flags": version.flags,
        "fields_expire_at_ms": expiries
        and [(_text_of(name), int(ms)) for name, _ in page if (ms := expiries.get(name))],
    }
    return {"value": value, **{name: each for name, each in optional.items() if each}}


def _text_of(value: bytes) -> object:
    """Returns the JSON form of a value: text, or base64. A long value with control characters becomes base64, because escapes
    could make its line too long for an import.
    """
    if len(value) > SHORT_BYTES and any(each in value for each in _CONTROL):
        return {"base64": value}
    return json_value(value)


class FileSource:
    """The `Source` for a file of JSON Lines. It keeps the lines in a temporary SQLite file, since a pipe is read only once."""

    def __init__(self, listed_max: int | None = None) -> None:
        self.expired = Findings(listed_max)
        self._times_in_seconds = 0
        self._database = sqlite3.connect("")
        self._database.execute(
            "CREATE TABLE lines (bucket, key, part, more, kind, number, line, PRIMARY KEY (bucket, key, part))"
        )
        self._buckets: dict[str, Rules] = {}
        self._libraries: dict[bytes, bytes] = {}  # the code of each library, by name
        self._open_exports = 0

    def close(self) -> None:
        self._database.close()

    def load(self, lines: Iterable[bytes]) -> None:
        """Reads and checks all lines. Raises TransferError with the numbers of the first bad ones."""
        try:
            problems = self._load(lines)
        except NoText as error:
            problems = [f"the input {error}"]
        if problems:
            raise TransferError(f"nothing was imported: {'; '.join(problems)}")

    def warnings(self) -> list[str]:
        count = self._times_in_seconds
        text = f"expires_at_ms of {count:,} expired {'key' if count == 1 else 'keys'} looks like seconds; multiply it by 1,000"
        return [text] if count else []

    def _load(self, lines: Iterable[bytes]) -> list[str]:
        problems: list[str] = []
        numbered = ((number, text) for number, line in enumerate(lines, 1) if (text := line.strip()))
        head = _head_of(numbered)
        if kind := _other_kind([line for _, line in head]):
            return [f"the input {kind}"]
        for number, line in chain(head, numbered):
            try:
                self._add(number, line)
            except (ValueError, RecursionError, msgspec.DecodeError) as error:
                problems.append(f"line {number}: {_reason(error)}")
                if len(problems) == BAD_LINES_MAX:
                    problems.append("the rest was not read")
                    break
        else:
            if self._open_exports > 0:
                problems.append(f"the export is cut off after line {number}: it lacks {END.decode().strip()}")
        return problems or [f"line {number}: {problem}" for number, problem in self._database.execute(_BAD_PARTS)]

    def _add(self, line_number: int, line: bytes) -> None:
        if not line.startswith((b"{", b"[")):
            raise ValueError("it is no JSON object; remove comments and other text")
        match fields := msgspec.json.decode(line.decode()):
            case {"export": "begin", "format": number}:
                if number != FORMAT:
                    raise ValueError(f"the file has format {number!r}, and this version of Ringwise reads {FORMAT}")
                self._open_exports += 1
            case {"export": "end"}:
                self._open_exports -= 1
            case {"library": _}:
                self._add_library(msgspec.convert(fields, _LibraryLine))
            case {"rules": _}:
                bucket = msgspec.convert(fields, _BucketLine)
                rules = {name: each if isinstance(each, str) else int(each) for name, each in bucket.rules.items()}
                self._rules_of(bucket.bucket).update(rules)
            case _:
                self._add_key(line_number, line, msgspec.convert(fields, _KeyLine))

    def _add_key(self, number: int, line: bytes, parsed: _KeyLine) -> None:
        self._rules_of(parsed.bucket)
        entry = _entry_of(parsed)
        part = int(parsed.part or 1)
        expiry_ms = int(parsed.expires_at_ms or 0)
        row = (parsed.bucket, entry.key, part, bool(parsed.more), f"{parsed.type} {expiry_ms}", number, line)
        if not self._database.execute("INSERT OR IGNORE INTO lines VALUES (?, ?, ?, ?, ?, ?, ?)", row).rowcount:
            raise ValueError(f"an earlier line has the same key{' and part' if parsed.part else ''}")
        of_fields = [int(ms) for _, ms in parsed.fields_expire_at_ms or ()]
        if any(ms in _SECONDS for ms in of_fields):
            raise ValueError("a time in fields_expire_at_ms looks like seconds; multiply it by 1,000")
        if not entry.versions and part == 1 and (_is_over(expiry_ms) or not parsed.more):
            moment = datetime.fromtimestamp(max(filter(_is_over, [expiry_ms, *of_fields])) / 1000, UTC)
            self.expired.add(parsed.bucket, entry.key, f"its time was over on {moment:%Y-%m-%d at %H:%M:%S} UTC")
            self._times_in_seconds += expiry_ms in _SECONDS

    def _add_library(self, line: _LibraryLine) -> None:
        """Stores the library of functions in a line. Raises ValueError if its code does not declare its name, or differs from
        an earlier line's. An identical library may come again, because exports of several buckets may have been joined.
        """
        name = line.library.encode()
        code = _bytes_of(line.code)
        if not re.match(rb"#!.* (?i:name)=%b\s" % re.escape(name), code):
            raise ValueError(f"the code must begin with the line #!lua name={line.library}")
        if self._libraries.setdefault(name, code) != code:
            raise ValueError("an earlier line has the same library, with other code")

    def libraries(self) -> list[tuple[bytes, bytes]]:
        """Returns the name and the code of each library of functions in the file."""
        return list(self._libraries.items())

    def _rules_of(self, bucket: str) -> Rules:
        if bucket not in _NUMBERED and not is_name(bucket):
            raise ValueError(f"a bucket is a number below {NUMBERED_BUCKETS} or a name in lower case, not {bucket!r}")
        return self._buckets.setdefault(bucket, {})

    def buckets(self) -> dict[str, Rules]:
        return self._buckets

    def count(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM lines WHERE part = 1").fetchone()[0])

    def pages(self, bucket: str) -> Iterator[list[bytes]]:
        cursor = self._database.execute("SELECT key FROM lines WHERE bucket = ? AND part = 1", (bucket,))
        while rows := cursor.fetchmany(PAGE_KEYS):
            yield [key for (key,) in rows]

    def read(self, bucket: str, keys: list[bytes]) -> Iterator[Entry]:
        query = "SELECT line FROM lines WHERE bucket = ? AND key = ? ORDER BY part"
        for key in keys:
            lines = (
                msgspec.json.decode(line, type=_KeyLine) for (line,) in self._database.execute(query, (bucket, key))
            )
            yield _entry_of(first, lines) if (first := next(lines, None)) else Entry(key)

    def missing(self, bucket: str, keys: list[bytes]) -> list[bytes]:
        query = "SELECT 1 FROM lines WHERE bucket = ? AND key = ?"
        return [key for key in keys if not self._database.execute(query, (bucket, key)).fetchone()]


def _head_of(numbered: Iterator[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
    """Consumes and returns the first lines of the input: BAD_LINES_MAX of them, or fewer if they reach HEAD_BYTES."""
    head = []
    for each in islice(numbered, BAD_LINES_MAX):
        head.append(each)
        if sum(len(line) for _, line in head) >= HEAD_BYTES:
            break
    return head


def _other_kind(head: list[bytes]) -> str | None:
    """Returns None if the first lines look like JSON Lines. Otherwise it returns what they look like, as the rest of an error
    message that begins with "the input", such as "is empty".
    """
    if not head:  # as behind an export that could not begin
        return "is empty"
    if head[0][257:262] == b"ustar":
        return "is a tar archive; if it is a backup, use 'ringwise restore'"
    if head[0].startswith(b"["):
        return "is a JSON array, and not an object on each line; convert it: jq -c '.[]'"
    if head[0] == b"{":
        return "has objects of several lines, and not one on each line; convert it: jq -c ."
    if any(re.match(rb"file\s.+\sseq\s+\d+\s+type\s", line) for line in head):
        return f"is the manifest of an append-only file; {AOF_ADVICE}"
    if re.fullmatch(rb"\*\d+|#TS:\d+", head[0]):
        return f"has commands in the Redis protocol; send them with redis-cli --pipe. For an append-only file, {AOF_ADVICE}"
    if any(re.match(rb'\{\s*"', line) for line in head):
        return None
    wanted = 'each line must be a JSON object such as {"key":"k","value":"v"}'
    rows = [line for line in head if re.search(rb"[,;|\t]", line) and not re.match(rb"\{.*\}$|.*\0", line)]
    if 2 * len(rows) >= len(head):
        return f"looks like CSV or TSV, but {wanted}; docs/operate/moving-in.md shows how to convert it"
    return f"is not in the format JSON Lines: {wanted}"


def _reason(error: Exception) -> str:
    if isinstance(error, RecursionError):
        return "the JSON is nested too deeply"
    return "it is no text in UTF-8; save the file as UTF-8" if isinstance(error, UnicodeError) else str(error)


def _entry_of(line: _KeyLine, later_parts: Iterable[_KeyLine] = ()) -> Entry:
    """Builds the entry of a key from its line and the `later_parts` of a large collection, or raises ValueError. Expired siblings
    are left out. If the newest version has expired, the entry has no versions (V6).
    """
    if line.type != "string" and (line.content_type or line.flags):
        raise ValueError("only a string has a content type and flags")
    if line.type != "hash" and line.fields_expire_at_ms:
        raise ValueError("only a hash has fields_expire_at_ms")
    if line.type not in COLLECTIONS and (line.part or line.more):
        raise ValueError("only a collection has parts")
    if line.siblings and (line.part or 1) > 1:
        raise ValueError("only the first part has siblings")
    versions = [_version_of(line.type, line, later_parts), *(_version_of("string", each) for each in line.siblings)]
    live = [version for version in versions if version and not _is_over(version.expiry_ms)]
    return Entry(_bytes_of(line.key), live if live and live[0] is versions[0] else [])


def _is_over(expiry_ms: int) -> bool:
    return 0 < expiry_ms <= wall_ms()


def _version_of(kind: str, fields: _Sibling, later_parts: Iterable[_KeyLine] = ()) -> Version | None:
    """Builds a version from the JSON fields of a key or a sibling. Returns None for a hash whose fields have all expired.
    Raises ValueError if the value does not fit the type `kind`.
    """
    expiry_ms = int(fields.expires_at_ms or 0)
    try:
        if kind in COLLECTIONS and isinstance(fields, _KeyLine):
            found = Collector(kind)
            for part in chain([fields], later_parts):
                _add_members(found, part)
            return found.version(expiry_ms)
        text = _bytes_of(msgspec.convert(fields.value, _Text))
        if (value := text if kind == "string" else as_redis_dense(text)) is None:
            raise ValueError("it is not in the encoding of Redis")
        return Version(kind, value, expiry_ms, fields.content_type or "", fields.flags or 0)
    except (ValueError, msgspec.ValidationError) as error:
        raise ValueError(f"the value is no {kind}: {error}") from error


def _add_members(found: Collector, line: _KeyLine) -> None:
    if line.type == "stream":
        found.stream.add(msgspec.convert(line.value, streams.StreamValue[_Text]), _bytes_of)
    elif line.value == []:
        raise ValueError("it has no members")
    elif line.type in ("set", "list"):
        found.add(list(map(_bytes_of, msgspec.convert(line.value, list[_Text]))))
    elif line.type == "hash":
        fields = {
            _bytes_of(name): _bytes_of(each) for name, each in msgspec.convert(line.value, list[tuple[_Text, _Text]])
        }
        expiries = {_bytes_of(name): int(ms) for name, ms in line.fields_expire_at_ms or ()}
        if expiries.keys() - fields.keys():
            raise ValueError("it lacks a field that fields_expire_at_ms names")
        names = [name for name in fields if not _is_over(expiries.get(name, 0))]
        found.add([part for name in names for part in (name, fields[name])], [expiries.get(name, 0) for name in names])
    else:
        scores = msgspec.convert(line.value, list[tuple[_Text, float | Literal["inf", "-inf"]]])
        found.members.update({_bytes_of(name): score_text(float(score)) for name, score in scores})


def _bytes_of(text: _Text) -> bytes:
    return text.encode() if isinstance(text, str) else text.base64
