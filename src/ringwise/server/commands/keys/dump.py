"""RW.DUMP and RW.DUMPCOPY: all that `ringwise export` and `ringwise import` need to know of a key, from one read
or page by page.

RW.XDUMP and RW.XLOAD carry the rows of a stream (types/stream_rows.py), since XADD and XCLAIM cannot make every state again.
"""

from __future__ import annotations

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.config import WHOLE_BYTES_MAX
from ringwise.core.data.collections.large import is_large_collection, is_only_large_collection
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.record import Sibling, size_of, state_of
from ringwise.core.data.types import stream_rows
from ringwise.core.data.types.hyperloglog import ESTIMATE
from ringwise.core.errors import NotHere
from ringwise.core.operations.streams import copied_rows, stream_load
from ringwise.core.sink import OWN_COPY
from ringwise.server.commands.collections.lists import READ_AT_ONCE
from ringwise.server.commands.keys.dump_pages import FIRST, Page, page_at
from ringwise.server.commands.keys.key_info import type_of
from ringwise.server.commands.keys.whole_values import (
    check_shown,
    is_of_large_collection,
    outlined_versions,
    shown_versions,
)
from ringwise.server.commands.streams.stream_parts import stream_of
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import Key
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.planned import planned
from ringwise.server.execute.queries import ON_COPIES, ask_owner
from ringwise.server.execute.shapes import read, step
from ringwise.server.execute.view import DONE, View
from ringwise.wire.replies import Encoded, LongArray, Value

FIRST_BYTES_MAX = 16 * 1024  # of a collection that comes with the first reply


@read
def rw_dump(view: View, key: Key, cursor: bytes | None = None) -> Value:
    """Answers RW.DUMP with the key's context, its visible version if the key exists, and its older siblings.

    A version is [type, value, expiry in wall ms or 0, content type, flags]. The value of a collection is a list, as in the
    reply of its scan command, of LRANGE or of RW.XDUMP.

    With a cursor, which is empty at first, the value is one page (dump_pages.py), and the version ends with the next cursor
    and the expiries of the page's fields. Without a cursor, the value of a large collection is null.
    """
    return dumped(key, view.read(key), view.bucket, view.wall_ms, cursor, 0)


@planned
def rw_dumpcopy(call: Call, key: Key, cursor: bytes | None = None) -> Value:
    """Answers RW.DUMPCOPY in the format of RW.DUMP, but reads a linearizable key without a majority's agreement (V10).
    Without a cursor, the reply has all members of a collection if they fit, because no other command could read them.
    """
    node = call.node

    def read_copies(view: PlanView, index: int) -> None:
        view.needed = view.needed if cursor is None else OWN_COPY
        node.reads.get(key, call.level, view, index, node.bucket, raw=True)

    try:
        record = PlanView.of(call).outcome(read_copies)
    except NotHere:
        return Encoded(ask_owner(PlanView.of(call), key, [b"RW.DUMP", *call.arguments[1:]], ON_COPIES)[1])
    return dumped(key, state_of(record), node.bucket, node.now.wall_ms, cursor, WHOLE_BYTES_MAX)


@read
def rw_xdump(view: View, key: Key) -> Value:
    stream = stream_of(view, key)
    check_shown(view.bucket, view.read(key), view.wall_ms)
    values = copied_rows(stream) if stream else []
    reply = LongArray()
    for at in range(0, len(values), READ_AT_ONCE):
        view.pause()
        reply.add_strings(values[at : at + READ_AT_ONCE])
    return reply.reply()


@step
def rw_xload(view: View, key: Key, *values: bytes) -> Value:
    if not all(map(stream_rows.is_valid, values)):
        raise CommandError("ERR an argument is no row of a stream, as RW.XDUMP returns them")
    view.apply(key, stream_load, view.collection_bytes_max, values)
    return DONE


def dumped(
    key: bytes, record: bytes, bucket: Bucket, wall_ms: int, cursor: bytes | None, whole_bytes_max: int
) -> list[Value]:
    """Returns the reply of RW.DUMP for a record. Without a cursor, a collection over `whole_bytes_max` has no members in it."""
    reply: list[Value] = [versions.context_of(record).token(bucket.context_key(key))]
    visible = reading.visible_version(record, wall_ms)
    if visible is not None:
        reply.append(_visible(visible, record, wall_ms, cursor, whole_bytes_max))
        if not cursor and not is_only_large_collection(record):
            shown = outlined_versions(bucket, record, wall_ms)
            if any(map(is_of_large_collection, shown[1:])):
                shown = shown_versions(bucket, record, wall_ms)
            is_first = is_large_collection(record) and not reading.is_plain(visible)  # its dot differs in an outline
            reply += [_string(each) for each in shown[is_first:] if each.dot != visible.dot]
    return reply


def _string(version: Sibling) -> Value:
    return ["string", version.value, version.expiry_ms, version.content_type, version.flags]


def _visible(version: Sibling, record: bytes, wall_ms: int, cursor: bytes | None, whole_bytes_max: int) -> Value:
    if version.content_type == ESTIMATE:
        return ["hyperloglog", version.value, version.expiry_ms, "", 0]
    if reading.is_plain(version):
        return _string(version)
    kind = type_of(version)
    is_small = not is_large_collection(record)
    if cursor is None:
        is_whole = is_small or size_of(record) <= whole_bytes_max
        return [
            kind,
            page_at(kind, record, wall_ms, FIRST, whole=True).members if is_whole else None,
            version.expiry_ms,
            "",
            0,
        ]
    # A client asks for the first pages of many keys at once.
    is_due = cursor or size_of(record) <= FIRST_BYTES_MAX
    page = page_at(kind, record, wall_ms, cursor or FIRST, whole=not cursor) if is_due else Page([], FIRST, [])
    return [kind, page.members, version.expiry_ms, "", 0, page.cursor, page.expiries_ms]
