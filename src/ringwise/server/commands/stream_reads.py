"""XREAD and XREADGROUP, which read several streams, and may wait for entries (server/execute/blocking.py)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

from ringwise.core.data.or_map import STREAM
from ringwise.core.data.or_stream import page, wanted_after, wanted_by
from ringwise.core.data.stream_rows import COUNT_MAX, ENTRY_ID, Id
from ringwise.core.errors import Failure, UnknownOutcome
from ringwise.core.operations.stream_groups import NEW, group_read
from ringwise.server.commands.stream_keys import OPTION_WIDTHS
from ringwise.server.commands.stream_parts import check_upgraded, entries_reply, id_in, no_group, stream_of
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import check_key, check_value, integer_of
from ringwise.server.execute.blocking import Wait
from ringwise.server.execute.plan import split
from ringwise.server.execute.shapes import PlanFunction
from ringwise.server.execute.view import Plan, View
from ringwise.wire.replies import NULL_ARRAY, Encoded, Value, bulk

DELIVERED_AT_ONCE = 200  # entries: a few milliseconds of the event loop
_ONLY_IN_GROUP = "ERR The {} option is only supported by XREADGROUP. You called XREAD instead."
_NEW_WITHOUT_GROUP = (
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
)
_LAST_IN_GROUP = (
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
    "specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
)
_WHERE = " in XREADGROUP with GROUP option"


@dataclass
class Reading:
    keys: Sequence[bytes] = ()
    words: Sequence[bytes] = ()  # an id for each key, as the client has written it
    ids: Sequence[Id] = ()  # the first try of XREAD sets them, so `$` means the same in the later ones
    most: int = 0
    timeout_ms: float | None = None
    group: bytes | None = None
    consumer: bytes = b""
    awaits_ack: bool = True


def _timeout(view: View, text: bytes) -> float:
    if (timeout_ms := integer_of(text, "ERR timeout is not an integer or out of range")) < 0:
        raise CommandError("ERR timeout is negative")
    if timeout_ms > COUNT_MAX - view.now_ms:
        raise CommandError("ERR timeout is out of range")
    return timeout_ms or inf


def _reading(view: View, *words: bytes, in_group: bool) -> tuple[Reading]:
    reading, at = Reading(), 0
    while not reading.keys:
        word, following = b"".join(words[at : at + 1]).upper(), len(words) - at - 1
        if word == b"BLOCK" and following:
            reading.timeout_ms = _timeout(view, words[at + 1])
        elif word == b"COUNT" and following:
            reading.most = max(0, integer_of(words[at + 1]))
        elif word == b"STREAMS" and following % 2:
            raise CommandError(
                f"ERR Unbalanced '{view.name}' list of streams: for each stream key an ID or "
                f"'{'>' if in_group else '$'}' must be specified."
            )
        elif word == b"STREAMS" and following:
            reading.keys = [check_key(view, key) for key in words[at + 1 : at + 1 + following // 2]]
            reading.words = words[-len(reading.keys) :]
        elif word != b"NOACK" and (word != b"GROUP" or following < 2):
            raise CommandError(SYNTAX)
        elif not in_group:
            raise CommandError(_ONLY_IN_GROUP.format(word.decode()))
        elif word == b"GROUP":
            reading.group, reading.consumer = words[at + 1], check_value(view, words[at + 2])
        else:
            reading.awaits_ack = False
        at += OPTION_WIDTHS.get(word, 1)
    if in_group and reading.group is None:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    return (reading,)


def _reply(view: View, found: Sequence[tuple[bytes, Sequence[bytes]]]) -> Plan[Value]:
    """It is encoded here, because a key may be in its map twice."""
    if not found:
        return NULL_ARRAY[view.protocol]
    kind, pair = (b"%", b"") if view.protocol == 3 else (b"*", b"*2\r\n")
    pieces = [b"%b%d\r\n" % (kind, len(found))]
    for key, values in found:
        pieces += pair, bulk(key), (yield from entries_reply(view, values))
    return Encoded(b"".join(pieces))


def _after(view: View, key: bytes, word: bytes) -> Id:
    stream = stream_of(view, key)
    if word == b">":
        raise CommandError(_NEW_WITHOUT_GROUP)
    return stream.head().last if word == b"$" else id_in(word)


def _read(view: View, reading: Reading) -> Plan[Value]:
    yield from view.fetch(reading.keys)
    reading.ids = reading.ids or [_after(view, *each) for each in zip(reading.keys, reading.words, strict=True)]
    found = [
        (key, [each.value for each in entries])
        for key, id_ in zip(reading.keys, reading.ids, strict=True)
        if (entries := page(stream_of(view, key).after(id_), reading.most))
    ]
    return (yield from _reply(view, found))


def _after_in_group(view: View, key: bytes, group: bytes, word: bytes) -> Id:
    if stream_of(view, key).group(group) is None:
        raise no_group(key, group, _WHERE)
    if word == b"$":
        raise CommandError(_LAST_IN_GROUP)
    return NEW if word == b">" else id_in(word)


def _read_in_group(view: View, reading: Reading) -> Plan[Value]:
    """If a later key or part is refused, the client gets the entries of the earlier ones. If its outcome is unknown, the client
    gets that error, and the entries are pending."""
    assert reading.group is not None
    keys, group, ids = reading.keys, reading.group, [NEW]
    check_upgraded(view)
    if reading.words != (b">",):  # nothing is delivered unless all keys and ids are right
        yield from view.fetch(keys)
        ids = [_after_in_group(view, key, group, word) for key, word in zip(keys, reading.words, strict=True)]
    found: list[tuple[bytes, list[bytes]]] = [(key, []) for key in keys]
    try:
        for (key, values), id_ in zip(found, ids, strict=True):
            yield from _deliver(view, reading, key, group, id_, values)
    except Failure as failure:
        if failure.code == UnknownOutcome.code or not any(values for _, values in found):
            raise
        ids = [NEW] * len(keys)  # an empty history would be a wrong answer
    return (yield from _reply(view, [each for each, id_ in zip(found, ids, strict=True) if each[1] or id_ != NEW]))


def _deliver(view: View, reading: Reading, key: bytes, group: bytes, after: Id, values: list[bytes]) -> Plan[None]:
    bytes_max = view.node.config.collection_bytes_max
    for part in split(view, reading.most or COUNT_MAX, DELIVERED_AT_ONCE):
        more = yield from view.ask(
            key, group_read, bytes_max, group, reading.consumer, after, len(part), reading.awaits_ack
        )
        if more is None:
            raise no_group(key, group, _WHERE)
        values += more
        if len(more) < len(part) or (after != NEW and values[-1][ENTRY_ID] == NEW):
            break
        after = NEW if after == NEW else values[-1][ENTRY_ID]


def _wait(reading: Reading) -> Wait | None:
    def wanted() -> list[str]:
        group = reading.group
        return list(map(wanted_after, reading.ids)) if group is None else [wanted_by(group)] * len(reading.keys)

    return None if reading.timeout_ms is None else Wait(reading.keys, STREAM, reading.timeout_ms, wanted=wanted)


def _is_long(reading: Reading) -> bool:
    return not 0 < reading.most <= DELIVERED_AT_ONCE


class _OfStreams(PlanFunction):
    """`apart_if` keeps it at the node of its client, which notes what `$` means, and asks for the parts of a long reply. But a
    MULTI may make it part of its step."""

    def is_apart(self, view: View, values: Sequence[Any]) -> bool:
        return False


xread = _OfStreams(
    _read,
    prepare=_reading,
    reads=True,
    waits_for=_wait,
    apart_if=lambda _view, reading: reading.timeout_ms is not None or len(reading.keys) == 1,
).variant(in_group=False)
xreadgroup = _OfStreams(
    _read_in_group,
    prepare=_reading,
    reads=True,
    waits_for=_wait,
    apart_if=lambda _view, reading: _is_long(reading),
    step_if=lambda reading: len(reading.keys) == 1 and not _is_long(reading),
).variant(in_group=True)
