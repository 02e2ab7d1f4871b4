"""MGET. A long reply is made piece by piece while the client reads it, so it takes little memory beside the records."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from ringwise.core.data.merging import reading
from ringwise.core.data.record import size_of
from ringwise.core.slices import PACED_AT_ONCE
from ringwise.server.execute.long_replies import REPLY_BYTES_MAX, check_reply_size
from ringwise.server.execute.shapes import read
from ringwise.server.execute.view import View
from ringwise.wire.replies import PIECE_BYTES, Pieces, Value


@read(outlines=True)
def mget(view: View, *keys: bytes) -> Value:
    records = list(map(view.read, keys))
    size = sum(map(size_of, records))
    if size <= PIECE_BYTES and len(records) <= PACED_AT_ONCE:
        return [_string_in(record, view.wall_ms) for record in records]
    return _long_reply(view, deque(records), size)


def _long_reply(view: View, records: deque[bytes], records_bytes: int) -> Value:
    wall_ms = view.wall_ms
    if records_bytes > REPLY_BYTES_MAX:  # their values may still fit
        size = paused_at = 0
        for record in records:
            size += len(_string_in(record, wall_ms) or b"")
            check_reply_size(size)
            if size > paused_at + PIECE_BYTES:
                paused_at = size
                view.pause()
    return Pieces.of_strings(len(records), _take_strings(records, wall_ms), view.protocol)


def _take_strings(records: deque[bytes], wall_ms: int) -> Iterator[bytes | None]:
    while records:
        yield _string_in(records.popleft(), wall_ms)


def _string_in(record: bytes, wall_ms: int) -> bytes | None:
    live = reading.visible_version(record, wall_ms)
    return live.value if live is not None and reading.is_plain(live) else None
