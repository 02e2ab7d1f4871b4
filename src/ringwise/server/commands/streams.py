"""The entries of streams (V9): XADD, XTRIM, XDEL, XSETID, XLEN and XRANGE. A partition loses none."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from ringwise.core.data.or_stream import page
from ringwise.core.data.stream_rows import COUNT_MAX, LEAST_ID, Id, pack_fields, parts_of, text_of
from ringwise.core.operations import streams
from ringwise.core.operations.streams import ANY, BLOCK, Trim
from ringwise.server.commands.stream_parts import (
    EntryId,
    check_upgraded,
    end_in,
    entries_reply,
    existing,
    id_in,
    start_in,
    stream_of,
)
from ringwise.server.errors import SYNTAX, CommandError, wrong_arity
from ringwise.server.execute.arguments import check_value, integer_of, limit_for
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import Key, Late, Options
from ringwise.server.execute.plan import after_writes, split
from ringwise.server.execute.shapes import plan, read, step
from ringwise.server.execute.view import DONE, Plan, View
from ringwise.wire.replies import NULL_ARRAY, Encoded, Value

TRIMMED_AT_ONCE = 1_000  # entries: a few milliseconds of the event loop
LIMIT_DEFAULT = 100 * BLOCK  # of an approximate trim


def _not_negative(text: bytes, name: str) -> int:
    if (number := integer_of(text)) < 0:
        raise CommandError(f"ERR The {name} argument must be >= 0.")
    return number


def _options(words: Sequence[bytes], adds: bool) -> tuple[Trim | None, int | None, bool, int]:
    """Of XADD and XTRIM: the trim, its LIMIT, whether the key may be created, and how many words these were."""
    trim, limit, creates, at = None, None, True, 0
    while at < len(words):
        word, following = words[at].upper(), len(words) - at - 1
        if word in (b"MAXLEN", b"MINID") and following:
            if trim is not None:
                raise CommandError(f"{SYNTAX}, MAXLEN and MINID options at the same time are not compatible")
            sign = words[at + 1] if following > 1 and words[at + 1] in (b"~", b"=") else b""
            at, block = at + 1 + len(sign), BLOCK if sign == b"~" else 1
            if word == b"MAXLEN":
                trim = Trim(_not_negative(words[at], "MAXLEN"), b"", block, 0)
            else:
                trim = Trim(ANY, id_in(words[at]), block, 0)
        elif word == b"LIMIT" and following:
            at += 1
            limit = _not_negative(words[at], "LIMIT")
        elif word == b"NOMKSTREAM" and adds:
            creates = False
        elif adds:
            break
        else:
            raise CommandError(SYNTAX)
        at += 1
    return trim, limit, creates, at


def _limited(trim: Trim | None, limit: int | None, is_needed: bool) -> Trim | None:
    if trim is None and limit:
        raise CommandError(f"{SYNTAX}, LIMIT cannot be used without specifying a trimming strategy")
    if trim is None and is_needed:
        raise CommandError(f"{SYNTAX}, XTRIM must be called with a trimming strategy")
    if trim is not None and trim.block == BLOCK:
        return Trim(trim.length, trim.below, BLOCK, LIMIT_DEFAULT if limit is None else limit)
    if limit is not None:
        raise CommandError(f"{SYNTAX}, LIMIT cannot be used without the special ~ option")
    return trim


def _wanted_id(text: bytes) -> tuple[int, ...]:
    if text == b"*":
        return ANY, ANY
    return (parts_of(id_in(text[:-1] + b"0"))[0], ANY) if text.endswith(b"-*") else parts_of(id_in(text))


def _added(view: View, key: Key, *words: bytes) -> tuple[bytes, int, bool, int, int, bytes, Trim | None]:
    """HOT"""
    trim, creates, at, ms, sequence = None, True, 0, ANY, ANY
    if words[0] != b"*":
        trim, limit, creates, at = _options(words, True)
        if at < len(words):
            ms, sequence = _wanted_id(words[at])
        trim = _limited(trim, limit, False)
    fields = words[at + 1 :]
    if not fields or len(fields) % 2:
        raise CommandError(wrong_arity("xadd"))
    if ms == sequence == 0:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    check_upgraded(view)
    check_value(view, max(fields, key=len))
    payload = pack_fields(fields)
    return key, limit_for(view, (payload,), "stream"), creates, ms, sequence, payload, trim


@step(prepare=_added)
def xadd(
    view: View, key: bytes, limit: int, creates: bool, ms: int, sequence: int, payload: bytes, trim: Trim | None
) -> Value:
    added = view.apply(key, streams.stream_add, limit, creates, ms, sequence, payload, trim)
    if added is None:
        return None
    text = text_of(added[0])
    return Encoded(b"$%d\r\n%b\r\n" % (len(text), text))


def _trimmed(view: View, key: Key, *words: bytes) -> tuple[bytes, Trim | None]:
    trim = _limited(*_options(words, False)[:2], True)
    check_upgraded(view)
    return key, trim


@plan(prepare=_trimmed, long_if=always)
def xtrim(view: View, key: bytes, trim: Trim) -> Plan[int]:
    total = 0
    for part in split(view, COUNT_MAX, TRIMMED_AT_ONCE):
        with after_writes(total, "entries were removed"):
            count, below = yield from view.ask(key, streams.stream_trim, len(part), *trim)
        total, trim = total + count, Trim(ANY, below)
        if not below:
            break
    return total


@step
def xdel(view: View, key: Key, *ids: bytes) -> Value:
    stream = stream_of(view, key)
    return view.apply(key, streams.stream_delete, stream, list(map(id_in, ids))) if stream else 0


def _head_options(last: Id, words: Sequence[bytes]) -> tuple[int | None, Id]:
    added, deleted = None, LEAST_ID
    for at in range(0, len(words), 2):
        word = words[at].upper() if at + 1 < len(words) else b""
        if word == b"ENTRIESADDED":
            if (added := integer_of(words[at + 1])) < 0:
                raise CommandError("ERR entries_added must be positive")
        elif word != b"MAXDELETEDID":
            raise CommandError(SYNTAX)
        elif last < (deleted := id_in(words[at + 1])):
            raise CommandError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
    return added, deleted


@step
def xsetid(view: View, key: Key, last: EntryId, *words: bytes) -> Value:
    added, deleted = _head_options(last, words)
    stream = existing(view, key)
    head = stream.head()
    if last < head.deleted:
        raise CommandError("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if last < stream.last_id():
        raise CommandError("ERR The ID specified in XSETID is smaller than the target stream top item")
    if added is not None and added < stream.length():
        raise CommandError("ERR The entries_added specified in XSETID is smaller than the target stream length")
    added, deleted = head.added if added is None else added, head.deleted if deleted == LEAST_ID else deleted
    view.apply(key, streams.stream_set_head, stream, head._replace(last=last, added=added, deleted=deleted))
    return DONE


@read
def xlen(view: View, key: Key) -> Value:
    return stream_of(view, key).length()


class _RangeOptions(Options):
    count: Annotated[int, lambda _view, text: max(0, integer_of(text))] = COUNT_MAX


@read
def xrange(
    view: View, key: Key, first: bytes, second: bytes, options: Late[_RangeOptions], *, backwards: bool = False
) -> Plan[Value]:
    low, high = start_in(second if backwards else first), end_in(first if backwards else second)
    count = options.get().count
    if (stream := stream_of(view, key)) and not count:
        return NULL_ARRAY[view.protocol]
    return (
        yield from entries_reply(view, [each.value for each in page(stream.between_ids(low, high, backwards), count)])
    )
