"""What the commands on streams share: ids in their arguments, and entries in their replies."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, TypeAlias

import hiredis

from ringwise.core.data.record import Sibling, size_of
from ringwise.core.data.types.or_stream import Stream, stream_in
from ringwise.core.data.types.stream_rows import (
    ENTRY_ID,
    GREATEST_ID,
    LEAST_ID,
    PART_MAX,
    PAYLOAD,
    Group,
    Id,
    make_id,
    shifted,
    text_of,
    unpack_fields,
)
from ringwise.core.slices import paced
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.long_replies import array_reply, within_limit
from ringwise.server.execute.view import View
from ringwise.wire.replies import NULL_ARRAY, Encoded, Pieces, Value, encode

BAD_ID = "ERR Invalid stream ID specified as stream command argument"
NO_KEY = "ERR no such key"

_ID = re.compile(rb"\s*\+?(\d{1,100})(?:-\s*\+?(\d{1,100}))?")  # as C reads numbers
_FEW = 100  # entries, for which it does not pay to count all
_ENDS = {b"-": LEAST_ID, b"+": GREATEST_ID}


def parsed_id(text: bytes, sequence: int = 0) -> Id | None:
    """Parses an ID such as 5-1, or returns None. If the text has only the milliseconds, `sequence` is the second part."""
    if not (match := _ID.fullmatch(text)):
        return None
    parts = int(match[1]), int(match[2] or sequence)
    return make_id(*parts) if max(parts) <= PART_MAX else None


def id_in(text: bytes, sequence: int = 0) -> Id:
    if (id_ := parsed_id(text, sequence)) is None:
        raise CommandError(BAD_ID)
    return id_


def bound_in(text: bytes, sequence: int = 0) -> Id:
    """Parses an ID, or `-` for the least, or `+` for the greatest."""
    return _ENDS.get(text) or id_in(text, sequence)


def _included(text: bytes, sequence: int, inward: int, side: str) -> Id:
    """Parses one bound of a range, and returns the first or last ID that the range includes. For an exclusive bound, which
    begins with "(", that is the next ID if `inward` is 1, and the previous ID if it is -1.
    """
    if not text.startswith(b"("):
        return bound_in(text, sequence)
    if (id_ := shifted(id_in(text[1:], sequence), inward)) is None:
        raise CommandError(f"ERR invalid {side} ID for the interval")
    return id_


def start_in(text: bytes) -> Id:
    return _included(text, 0, 1, "start")


def end_in(text: bytes) -> Id:
    return _included(text, PART_MAX, -1, "end")


EntryId: TypeAlias = Annotated[bytes, lambda _view, text: id_in(text)]
Count: TypeAlias = Annotated[int, lambda _view, text: max(0, integer_of(text))]


def stream_of(view: View, key: bytes) -> Stream:
    return view.decode(stream_in, view.read(key))


def existing(view: View, key: bytes, trouble: str = NO_KEY) -> Stream:
    if not (stream := stream_of(view, key)):
        raise CommandError(trouble)
    return stream


def shown(name: bytes) -> str:
    return name[:1024].decode("utf-8", "backslashreplace")


def no_group(key: bytes, group: bytes, where: str = "") -> CommandError:
    return CommandError(f"NOGROUP No such key '{shown(key)}' or consumer group '{shown(group)}'{where}")


def with_group(view: View, key: bytes, name: bytes) -> tuple[Stream, Group]:
    stream = stream_of(view, key)
    if (group := stream.group(name)) is None:
        raise no_group(key, name)
    return stream, group


def group_of(stream: Stream, key: bytes, name: bytes) -> Group:
    """Returns a consumer group, or raises CommandError in the words of XGROUP and XINFO."""
    if (group := stream.group(name)) is None:
        raise CommandError(f"NOGROUP No such consumer group '{shown(name)}' for key name '{shown(key)}'")
    return group


def entry_reply(view: View, value: bytes) -> Encoded:
    """Encodes a stored stream entry as a reply: its ID, and its fields, which are null if the entry was deleted."""
    text = text_of(value[ENTRY_ID])
    payload = value[PAYLOAD]
    fields = hiredis.pack_command(unpack_fields(payload)) if payload else NULL_ARRAY[view.protocol]  # type: ignore[arg-type]  # its stub has one element
    return Encoded(b"*2\r\n$%d\r\n%b\r\n%b" % (len(text), text, fields))


def array_of(view: View, values: Iterable[Value]) -> Encoded:
    """Encodes an array, and pauses if the values are many. Raises OverLimit if the reply would be too long."""
    pieces = within_limit(encode(each, view.protocol) for each in paced(values))
    return Encoded(b"*%d\r\n%b" % (len(pieces), b"".join(pieces)))


def range_reply(view: View, key: bytes, count: int, entries: Iterable[Sibling]) -> Encoded | Pieces:
    """Returns `count` entries of a stream as an array reply. A long reply is encoded piece by piece while it is sent."""
    size = size_of(view.read(key)) if count > _FEW and count == stream_of(view, key).length() else 0
    return array_reply(count, (entry_reply(view, each.value) for each in entries), size)
