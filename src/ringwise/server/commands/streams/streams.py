"""The entries of streams (V9): XADD, XTRIM, XDEL, XSETID, XLEN and XRANGE. A partition loses none."""

from __future__ import annotations

from typing import Annotated

from ringwise.core.data.types.stream_rows import COUNT_MAX, LEAST_ID, Id, pack_fields, parts_of, text_of
from ringwise.core.operations import streams
from ringwise.core.operations.streams import ANY, BLOCK, Trim
from ringwise.server.commands.streams.stream_parts import (
    BAD_ID,
    Count,
    EntryId,
    end_in,
    existing,
    id_in,
    range_reply,
    start_in,
    stream_of,
)
from ringwise.server.errors import SYNTAX, CommandError, wrong_arity
from ringwise.server.execute.arguments import check_value, limit_for
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import ONCE, SIGNED, Key, Late, OneOf, Options, in_range
from ringwise.server.execute.plan import after_writes, whole_or_first_part
from ringwise.server.execute.shapes import plan, read, step
from ringwise.server.execute.view import DONE, View
from ringwise.wire.replies import NULL_ARRAY, Encoded, Value

TRIMMED_AT_ONCE = 1_000  # entries: a few milliseconds of the event loop
LIMIT_DEFAULT = 100 * BLOCK  # of an approximate trim


_length, _limit = (in_range(f"ERR The {name} argument must be >= 0.", 0) for name in ("MAXLEN", "LIMIT"))
_STRATEGIES = OneOf(
    MAXLEN=lambda view, text, is_rough: Trim(_length(view, text), b"", BLOCK if is_rough else 1),
    MINID=lambda _view, text, is_rough: Trim(ANY, id_in(text), BLOCK if is_rough else 1),
)


class _TrimOptions(Options):
    strategy: Annotated[Trim | None, _STRATEGIES, SIGNED, ONCE] = None
    limit: Annotated[int | None, _limit] = None
    _conflict = f"{SYNTAX}, MAXLEN and MINID options at the same time are not compatible"

    def trim(self, is_needed: bool) -> Trim | None:
        trim = self.strategy
        limit = self.limit
        if trim is None and limit:
            raise CommandError(f"{SYNTAX}, LIMIT cannot be used without specifying a trimming strategy")
        if trim is None and is_needed:
            raise CommandError(f"{SYNTAX}, XTRIM must be called with a trimming strategy")
        if trim is not None and trim.block == BLOCK:
            return Trim(trim.length, trim.below, BLOCK, LIMIT_DEFAULT if limit is None else limit)
        if limit is not None:
            raise CommandError(f"{SYNTAX}, LIMIT cannot be used without the special ~ option")
        return trim


class _AddOptions(_TrimOptions):
    nomkstream: bool = False

    @staticmethod
    def refusal(_view: View, _word: bytes) -> str:
        return BAD_ID


def _wanted_id(text: bytes) -> tuple[int, ...]:
    return (parts_of(id_in(text[:-1] + b"0"))[0], ANY) if text.endswith(b"-*") else parts_of(id_in(text))


def _added(
    view: View, key: Key, options: _AddOptions, *entry: bytes
) -> tuple[bytes, int, bool, int, int, bytes, Trim | None]:
    # hot path
    ms, sequence = _wanted_id(entry[0]) if entry and entry[0] != b"*" else (ANY, ANY)
    trim = options.trim(False)
    fields = entry[1:]
    if not fields or len(fields) % 2:
        raise CommandError(wrong_arity("xadd"))
    if ms == sequence == 0:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    check_value(view, max(fields, key=len))
    payload = pack_fields(fields)
    return key, limit_for(view, (payload,), "stream"), not options.nomkstream, ms, sequence, payload, trim


@step(prepare=_added, decides_if=always)
def xadd(
    view: View, key: bytes, limit: int, creates: bool, ms: int, sequence: int, payload: bytes, trim: Trim | None
) -> Value:
    added = view.apply(key, streams.stream_add, limit, creates, ms, sequence, payload, trim)
    if added is None:
        return None
    text = text_of(added[0])
    return Encoded(b"$%d\r\n%b\r\n" % (len(text), text))


def _trimmed(_view: View, key: Key, options: _TrimOptions) -> tuple[bytes, Trim | None]:
    return key, options.trim(True)


@plan(prepare=_trimmed, long_if=always)
def xtrim(view: View, key: bytes, trim: Trim) -> int:
    total, below = whole_or_first_part(
        view, lambda most: view.ask(key, streams.stream_trim, most, *trim), TRIMMED_AT_ONCE
    )
    while below:
        with after_writes(total, "entries were removed"):
            count, below = view.ask(key, streams.stream_trim, TRIMMED_AT_ONCE, *Trim(ANY, below))
        total += count
    return total


@step
def xdel(view: View, key: Key, *ids: bytes) -> Value:
    stream = stream_of(view, key)
    return view.apply(key, streams.stream_delete, stream, list(map(id_in, ids))) if stream else 0


def _deleted_id(view: View, text: bytes) -> Id:
    if (deleted := id_in(text)) > id_in(view.arguments[2]):
        raise CommandError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
    return deleted


class _HeadOptions(Options):
    entriesadded: Annotated[int | None, in_range("ERR entries_added must be positive", 0)] = None
    maxdeletedid: Annotated[bytes, _deleted_id] = LEAST_ID


@step
def xsetid(view: View, key: Key, last: EntryId, options: _HeadOptions) -> Value:
    added = options.entriesadded
    deleted = options.maxdeletedid
    stream = existing(view, key)
    head = stream.head()
    if last < head.deleted:
        raise CommandError("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if last < stream.last_id():
        raise CommandError("ERR The ID specified in XSETID is smaller than the target stream top item")
    if added is not None and added < stream.length():
        raise CommandError("ERR The entries_added specified in XSETID is smaller than the target stream length")
    added = head.added if added is None else added
    deleted = head.deleted if deleted == LEAST_ID else deleted
    view.apply(key, streams.stream_set_head, stream, head._replace(last=last, added=added, deleted=deleted))
    return DONE


@read
def xlen(view: View, key: Key) -> Value:
    return stream_of(view, key).length()


class _RangeOptions(Options):
    count: Count = COUNT_MAX


@read
def xrange(
    view: View, key: Key, first: bytes, second: bytes, options: Late[_RangeOptions], *, backwards: bool = False
) -> Value:
    low = start_in(second if backwards else first)
    high = end_in(first if backwards else second)
    count = options.get().count
    if (stream := stream_of(view, key)) and not count:
        return NULL_ARRAY[view.protocol]
    return range_reply(view, key, *stream.counted(low, high, count, backwards))
