"""Commands that describe a stream and its groups: XPENDING and XINFO."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from operator import itemgetter

from ringwise.core.data import stream_rows as rows
from ringwise.core.data.list_rows import value_of
from ringwise.core.data.or_stream import Stream, page
from ringwise.core.data.record import Sibling
from ringwise.core.data.stream_rows import UNKNOWN, Group, Pending, section_of, text_of
from ringwise.core.operations.stream_groups import Counts
from ringwise.core.operations.streams import BLOCK
from ringwise.server.commands.stream_parts import (
    ENCODED_AT_ONCE,
    end_in,
    entries_reply,
    entry_reply,
    existing,
    group_of,
    start_in,
    with_group,
    wrong_options,
)
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.parser import Key
from ringwise.server.execute.plan import split
from ringwise.server.execute.shapes import read
from ringwise.server.execute.view import Ending, Plan, View
from ringwise.wire.replies import NULL_ARRAY, Encoded, Value, encode

FULL_COUNT_DEFAULT = 10
_consumer_in = itemgetter(slice(rows.CONSUMER_AT, None))

Described = dict[bytes | str, Value]


def _by_consumer(stream: Stream, group: bytes) -> Counter[bytes]:
    """How many entries are pending for each."""
    return Counter(map(_consumer_in, map(value_of, stream.pending(group))))


@read
def xpending(view: View, key: Key, name: bytes, *words: bytes) -> Ending:
    if words:
        return _pending_entries(view, key, name, words)
    stream, section = with_group(view, key, name)[0], section_of(rows.PENDING, name)
    if not (counts := _by_consumer(stream, name)):
        return [0, None, None, NULL_ARRAY[view.protocol]]
    ends = [
        text_of(next(stream.rows(section, section, backwards)).value[rows.PENDING_ID]) for backwards in (False, True)
    ]
    return [counts.total(), *ends, [[consumer, b"%d" % count] for consumer, count in sorted(counts.items())]]


def _pending_entries(view: View, key: bytes, name: bytes, words: Sequence[bytes]) -> Plan[Value]:
    idle_ms, now_ms = 0, view.now_ms
    if not 3 <= len(words) <= 6:
        raise CommandError(SYNTAX)
    if words[0].upper() == b"IDLE":
        idle_ms, words = integer_of(words[1]), words[2:]
        if len(words) < 3:
            raise CommandError(SYNTAX)
    count, low, high = max(0, integer_of(words[2])), start_in(words[0]), end_in(words[1])
    pending = with_group(view, key, name)[0].pending(name, low, high, words[3] if words[3:] else None)
    if idle_ms > 0:
        pending = (row for row in pending if now_ms - Pending.of(row.value).delivered_ms >= idle_ms)
    found = list(map(value_of, islice(pending, count)))
    pieces = [b"*%d\r\n" % len(found)]
    for part in split(view, len(found), ENCODED_AT_ONCE):
        if part.start:
            yield from view.pause()
        for id_, consumer, delivered_ms, deliveries in map(Pending.of, found[part.start : part.stop]):
            pieces.append(encode([text_of(id_), consumer, max(0, now_ms - delivered_ms), deliveries], view.protocol))
    return Encoded(b"".join(pieces))


@read
def consumers(view: View, _name: bytes, key: Key, group: bytes) -> Value:
    stream, now_ms = existing(view, key), view.now_ms
    counts = _by_consumer(stream, group_of(stream, key, group).name)
    return [
        {
            "name": each.name,
            "pending": counts[each.name],
            "idle": max(0, now_ms - each.seen_ms),
            "inactive": UNKNOWN if each.active_ms == UNKNOWN else max(0, now_ms - each.active_ms),
        }
        for each in stream.consumers(group)
    ]


def _progress(stream: Stream, group: Group) -> Described:
    """A group that has yet to catch up after a partition does not know its lag."""
    return {
        "last-delivered-id": text_of(group.last),
        "entries-read": None if group.read == UNKNOWN else group.read,
        "lag": Counts.of(stream).lag_of(group) if stream.is_caught_up(group) else None,
    }


@read
def groups(view: View, _name: bytes, key: Key) -> Value:
    stream = existing(view, key)
    return [
        {
            "name": each.name,
            "consumers": stream.count(section_of(rows.CONSUMERS, each.name)),
            "pending": stream.count(section_of(rows.PENDING, each.name)),
            **_progress(stream, each),
        }
        for each in stream.groups()
    ]


@read
def stream_info(view: View, _name: bytes, key: Key, *words: bytes) -> Plan[Value]:
    stream = existing(view, key)
    if [word.upper() for word in words[:2]] != [b"FULL", b"COUNT"][: len(words)] or len(words) not in (0, 1, 3):
        raise wrong_options(view)
    head, length, first = Counts.of(stream)
    blocks = -(-length // BLOCK)  # there is no radix tree, but clients expect its figures
    described: Described = {
        "length": length,
        "radix-tree-keys": blocks,
        "radix-tree-nodes": blocks + 1,
        "last-generated-id": text_of(head.last),
        "max-deleted-entry-id": text_of(head.deleted),
        "entries-added": head.added,
        "recorded-first-entry-id": text_of(first),
    }
    if not words:
        ends = [next(stream.between_ids(backwards=backwards), None) for backwards in (False, True)]
        oldest, newest = [entry_reply(view, row.value) if row else None for row in ends]
        return {**described, "groups": stream.count(rows.GROUPS), "first-entry": oldest, "last-entry": newest}
    count = FULL_COUNT_DEFAULT if len(words) == 1 or (count := integer_of(words[2])) < 0 else count
    in_full: list[Value] = [_group_in_full(stream, each, count) for each in stream.groups()]
    entries = yield from entries_reply(view, [each.value for each in page(stream.between_ids(), count)])
    return {**described, "entries": entries, "groups": in_full}


def _group_in_full(stream: Stream, group: Group, count: int) -> Described:
    def first(pending: Iterator[Sibling]) -> Iterator[Pending]:
        return map(Pending.of, map(value_of, islice(pending, count or None)))

    counts = _by_consumer(stream, group.name)
    return {
        "name": group.name,
        **_progress(stream, group),
        "pel-count": counts.total(),
        "pending": [[text_of(each.id), *each[1:]] for each in first(stream.pending(group.name))],
        "consumers": [
            {
                "name": consumer.name,
                "seen-time": consumer.seen_ms,
                "active-time": consumer.active_ms,
                "pel-count": counts[consumer.name],
                "pending": [
                    [text_of(each.id), *each[2:]]
                    for each in first(islice(stream.pending(group.name, consumer=consumer.name), counts[consumer.name]))
                ],
            }
            for consumer in stream.consumers(group.name)
        ],
    }
