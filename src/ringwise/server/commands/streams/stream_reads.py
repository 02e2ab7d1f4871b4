"""XREAD and XREADGROUP, which read several streams, and may wait for entries (server/execute/blocking.py)."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Annotated, Any, TypeAlias

from ringwise.core.data.types.or_map import STREAM
from ringwise.core.data.types.or_stream import id_wanted, wanted_after, wanted_by
from ringwise.core.data.types.stream_rows import BEYOND, COUNT_MAX, ENTRY_ID, GREATEST_ID, Id, shifted
from ringwise.core.errors import Failure, OverLimit, UnknownOutcome
from ringwise.core.operations.stream_groups import NEW, group_read
from ringwise.core.peers.kept_replies import is_ticket
from ringwise.core.slices import paced, pause
from ringwise.server.commands.streams.stream_parts import Count, entry_reply, id_in, no_group, range_reply, stream_of
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import check_key, check_value, integer_of
from ringwise.server.execute.blocking import Wait
from ringwise.server.execute.function import always
from ringwise.server.execute.long_replies import REPLY_BYTES_MAX, LongReply, array_reply, concatenated
from ringwise.server.execute.parser import Options, Rest
from ringwise.server.execute.plan import ANSWERED, PlanView
from ringwise.server.execute.queries import query, run_query
from ringwise.server.execute.shapes import PlanFunction
from ringwise.server.execute.view import View
from ringwise.wire.replies import NULL_ARRAY, Encoded, Pieces, Value, bulk

DELIVERED_AT_ONCE = 200  # entries: a few milliseconds of the event loop
_NO_GROUP = b"", b""  # compared by identity, because a client may send empty names
_NEW_WITHOUT_GROUP = (
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
)
_LAST_IN_GROUP = (
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
    "specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
)
_WHERE = " in XREADGROUP with GROUP option"


def _timeout(view: View, text: bytes) -> float:
    if (timeout_ms := integer_of(text, "ERR timeout is not an integer or out of range")) < 0:
        raise CommandError("ERR timeout is negative")
    if timeout_ms > COUNT_MAX - view.now_ms:
        raise CommandError("ERR timeout is out of range")
    return timeout_ms or inf


class _ReadOptions(Options):
    block: Annotated[float | None, _timeout] = None  # in milliseconds
    count: Count = 0


class _GroupOptions(_ReadOptions):
    group: Annotated[tuple[bytes, bytes], check_value] = _NO_GROUP  # the group and the consumer
    noack: bool = False


@dataclass
class Reading:
    keys: Sequence[bytes]
    words: Sequence[bytes]  # an id for each key, as the client has written it
    ids: Sequence[Id] = ()  # the first try of XREAD sets them, so `$` means the same in the later ones


def _streams(view: View, words: list[bytes]) -> Reading:
    word = b"".join(words[:1]).upper()
    (count, is_odd) = divmod(len(words) - 1, 2)
    if word == b"NOACK" or (word == b"GROUP" and count):
        raise CommandError(f"ERR The {word.decode()} option is only supported by XREADGROUP. You called XREAD instead.")
    if word != b"STREAMS" or len(words) == 1:
        raise CommandError(SYNTAX)
    if is_odd:
        raise CommandError(
            f"ERR Unbalanced '{view.name}' list of streams: for each stream key an ID or "
            f"'{'$' if view.name == 'xread' else '>'}' must be specified."
        )
    return Reading([check_key(view, key) for key in words[1:-count]], words[-count:])


_Streams: TypeAlias = Annotated[Reading, Rest(_streams)]


def _reply(view: View, found: Sequence[tuple[bytes, bytes | Pieces]]) -> Value:
    """Returns the reply that maps each key in `found` to its entries, or null if there is no key. If entries still have to be
    fetched from another node, it sends the reply itself, and returns ANSWERED. No dict is used, since a key may occur twice.
    """
    if not found:
        return NULL_ARRAY[view.protocol]
    kind, pair = (b"%", b"") if view.protocol == 3 else (b"*", b"*2\r\n")
    parts: list[bytes | Pieces] = [b"%b%d\r\n" % (kind, len(found))]
    for key, entries in found:
        parts += pair + bulk(key), entries
    if isinstance(view, PlanView) and any(map(is_ticket, parts)):
        LongReply(view.call, parts).send()
        return ANSWERED
    return concatenated(parts)


@query
def last_id(view: View, key: bytes) -> Encoded:
    return Encoded(b"+" + stream_of(view, key).head().last)


@query
def before_last_entry(view: View, key: bytes) -> Encoded:
    stream = stream_of(view, key)
    return Encoded(b"+" + (shifted(stream.last_id(), -1) or stream.head().last))


@query
def entries_after(view: View, key: bytes, id_: bytes, count: bytes) -> Encoded | Pieces:
    return range_reply(view, key, *stream_of(view, key).counted(id_ + BEYOND, GREATEST_ID, int(count)))


@query
def has_group(view: View, key: bytes, group: bytes) -> Encoded:
    return Encoded(b"%d" % (stream_of(view, key).group(group) is not None))


def _after(view: View, key: bytes, word: bytes) -> Id:
    """Returns the ID behind which XREAD reads, given an ID, `$` for new entries, or `+` for the last entry."""
    stream_of(view, key)  # raises WrongType
    if word == b">":
        raise CommandError(_NEW_WITHOUT_GROUP)
    if word in (b"$", b"+"):
        return run_query(view, last_id if word == b"$" else before_last_entry, key)[1:]
    return id_in(word)


def _read(view: View, options: _ReadOptions, reading: _Streams) -> Value:
    view.fetch_outlines(reading.keys)
    ids = list(reading.ids)
    found = []
    for key, word in () if ids else zip(reading.keys, reading.words, strict=True):
        ids.append(_after(view, key, word))
    reading.ids = ids
    for key, id_ in zip(reading.keys, ids, strict=True):
        if (entries := run_query(view, entries_after, key, id_, b"%d" % options.count)) != b"*0\r\n":
            found.append((key, entries))
    return _reply(view, found)


def _after_in_group(view: View, key: bytes, group: bytes, word: bytes) -> Id:
    if not int(run_query(view, has_group, key, group)):
        raise no_group(key, group, _WHERE)
    if word == b"$":
        raise CommandError(_LAST_IN_GROUP)
    return NEW if word == b">" else id_in(word)


def _read_in_group(view: View, options: _GroupOptions, reading: _Streams) -> Value:
    """Runs one try of XREADGROUP. If a step is refused after some entries were delivered, the client gets those entries. If the
    outcome of a step is unknown, the client gets that error, and the delivered entries stay pending.
    """
    if options.group is _NO_GROUP:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    keys = reading.keys
    group = options.group[0]
    ids = [NEW]
    if reading.words != [b">"]:  # nothing is delivered unless all keys and ids are right
        view.fetch_outlines(keys)
        ids = []
        for key, word in zip(keys, reading.words, strict=True):
            ids.append(_after_in_group(view, key, group, word))
    found: list[tuple[bytes, list[bytes]]] = [(key, []) for key in keys]
    try:
        for (key, values), id_ in zip(found, ids, strict=True):
            _deliver(view, options, key, id_, values)
    except Failure as failure:
        refuses_step = view.is_atomic and isinstance(failure, OverLimit)
        if refuses_step or failure.code == UnknownOutcome.code or not any(values for _, values in found):
            raise
        ids = [NEW] * len(keys)  # an empty history would be a wrong answer
    found = [each for each, id_ in zip(found, ids, strict=True) if each[1] or id_ != NEW]
    return _reply(view, [(key, _delivered(view, each)) for key, each in found])


def _delivered(view: View, values: list[bytes]) -> Encoded | Pieces:
    """Encodes the entries that XREADGROUP has delivered as an array reply. Inside a step, no size limit applies, because the
    entries are already marked as pending for the consumer.
    """
    entries = map(partial(entry_reply, view), values)
    if view.is_atomic:
        return Encoded(b"*%d\r\n" % len(values) + b"".join(paced(entries)))
    return array_reply(len(values), entries)


def _deliver(view: View, options: _GroupOptions, key: bytes, after: Id, values: list[bytes]) -> None:
    """Delivers entries of one stream to a consumer, and appends them to `values`. If `after` is NEW, these are new entries,
    and otherwise the consumer's pending entries behind that ID.
    """
    (group, consumer) = options.group
    bytes_max = view.collection_bytes_max
    size = 0
    for at in range(0, most := options.count or COUNT_MAX, DELIVERED_AT_ONCE):
        if at and view.is_atomic:
            pause()
        count = min(DELIVERED_AT_ONCE, most - at)
        more = view.ask(key, group_read, bytes_max, group, consumer, after, count, not options.noack)
        if more is None:
            raise no_group(key, group, _WHERE)
        values += more
        if (size := size + sum(map(len, more))) > REPLY_BYTES_MAX:  # the next command gets the others
            break
        if len(more) < count or (after != NEW and values[-1][ENTRY_ID] == NEW):
            break
        after = NEW if after == NEW else values[-1][ENTRY_ID]


def _wait(options: _ReadOptions, reading: Reading) -> Wait | None:
    """Returns what XREAD or XREADGROUP waits for if it finds no entries, or None without the option BLOCK."""

    def wanted() -> list[str]:
        if isinstance(options, _GroupOptions):
            return [wanted_by(options.group[0])] * len(reading.keys)
        return list(map(wanted_after, reading.ids))

    def set_ends(roles: list[str]) -> None:
        reading.ids = list(map(id_wanted, roles))

    if options.block is None:
        return None
    wait = Wait(reading.keys, STREAM, options.block, wanted=wanted)
    if isinstance(options, _GroupOptions):  # its try tells the group that the consumer lives
        return wait
    if set(reading.words) == {b"$"}:
        wait.set_ends = set_ends
    else:
        with suppress(CommandError):  # its try reads a `$` among them, or replies with the error
            reading.ids = list(map(id_in, reading.words))
            wait.is_known = True
    return wait


def _is_long(options: _ReadOptions) -> bool:
    return not 0 < options.count <= DELIVERED_AT_ONCE


class _OfStreams(PlanFunction):
    """The handler of XREAD and XREADGROUP. Unlike other plans, these can always be part of the step of a MULTI.

    Outside a MULTI, they run at the client's node if `apart_if` is true of their arguments. That node remembers which ID `$`
    stands for, and fetches the pieces of a long reply.
    """

    def is_apart(self, view: View, values: Sequence[Any]) -> bool:
        return False


xread = _OfStreams(
    _read,
    reads=True,
    waits_for=_wait,
    apart_if=lambda _view, options, reading: options.block is not None or len(reading.keys) == 1,
)
xreadgroup = _OfStreams(
    _read_in_group,
    reads=True,
    decides_if=always,
    waits_for=_wait,
    apart_if=lambda _view, options, _reading: _is_long(options),
    step_if=lambda options, reading: len(reading.keys) == 1 and not _is_long(options),
)
