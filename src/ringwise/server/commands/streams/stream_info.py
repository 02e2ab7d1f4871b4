"""Commands that describe a stream and its groups: XPENDING and XINFO."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Annotated, NamedTuple

from ringwise.core.data.collections.rows import value_of
from ringwise.core.data.record import Sibling
from ringwise.core.data.types import stream_rows as rows
from ringwise.core.data.types.or_stream import Stream
from ringwise.core.data.types.stream_rows import GREATEST_ID, LEAST_ID, UNKNOWN, Group, Id, Pending, section_of, text_of
from ringwise.core.operations.stream_groups import Counts
from ringwise.core.operations.streams import BLOCK
from ringwise.core.slices import paced
from ringwise.server.commands.streams.stream_parts import (
    array_of,
    end_in,
    entry_reply,
    existing,
    group_of,
    range_reply,
    start_in,
    with_group,
)
from ringwise.server.errors import SYNTAX, CommandError, wrong_options
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.long_replies import joined
from ringwise.server.execute.parser import Key, Late, Rest
from ringwise.server.execute.shapes import read
from ringwise.server.execute.view import View
from ringwise.wire.replies import NULL_ARRAY, Encoded, Pieces, ReplyMap, Value

FULL_COUNT_DEFAULT = 10
GROUPS_AT_ONCE = 50  # a few milliseconds


class _Wanted(NamedTuple):
    """The pending entries that the long form of XPENDING asks for."""

    idle_ms: int
    most: int
    low: Id
    high: Id
    consumer: bytes | None


def _wanted(_view: View, words: list[bytes]) -> _Wanted | None:
    """Parses [IDLE ms] start end count [consumer]. Like Redis, it ignores up to two further words."""
    if not words:
        return None
    if not 3 <= len(words) <= 6:
        raise CommandError(SYNTAX)
    idle_ms, words = (integer_of(words[1]), words[2:]) if words[0].upper() == b"IDLE" else (0, words)
    if len(words) < 3:
        raise CommandError(SYNTAX)
    most = max(0, integer_of(words[2]))
    consumer = words[3] if words[3:] else None
    return _Wanted(idle_ms, most, start_in(words[0]), end_in(words[1]), consumer)


@read
def xpending(view: View, key: Key, name: bytes, wanted: Annotated[_Wanted | None, Rest(_wanted)]) -> Value:
    stream = with_group(view, key, name)[0]
    section = section_of(rows.PENDING, name)
    if wanted:
        values: Iterator[bytes] = map(value_of, stream.pending(name, wanted.low, wanted.high, wanted.consumer))
        if wanted.idle_ms > 0:  # as in Redis, this looks at the entries that it leaves out
            too_recent = max(0, view.now_ms - wanted.idle_ms + 1).to_bytes(8)
            values = (each for each in values if each[rows.DELIVERED] < too_recent)
        found: Iterator[list[Value]] = (
            [text_of(each.id), each.consumer, max(0, view.now_ms - each.delivered_ms), each.deliveries]
            for each in map(Pending.of, values)
        )
        return array_of(view, islice(found, wanted.most))
    if not (counts := stream.pending_counts(name)):
        return [0, None, None, NULL_ARRAY[view.protocol]]
    ends = [
        text_of(next(stream.rows(section, section, backwards)).value[rows.PENDING_ID]) for backwards in (False, True)
    ]
    return [counts.total(), *ends, array_of(view, ([each, b"%d" % counts[each]] for each in sorted(counts)))]


@read
def consumers(view: View, _name: bytes, key: Key, group: bytes) -> Value:
    stream = existing(view, key)
    now_ms = view.now_ms
    counts = stream.pending_counts(group_of(stream, key, group).name)
    described: Iterator[ReplyMap] = (
        {
            "name": each.name,
            "pending": counts[each.name],
            "idle": max(0, now_ms - each.seen_ms),
            "inactive": UNKNOWN if each.active_ms == UNKNOWN else max(0, now_ms - each.active_ms),
        }
        for each in stream.consumers(group)
    )
    return array_of(view, described)


def _progress(stream: Stream, group: Group) -> ReplyMap:
    """Returns how far a group has read. The lag is null while the group has yet to catch up after a partition."""
    return {
        "last-delivered-id": text_of(group.last),
        "entries-read": None if group.read == UNKNOWN else group.read,
        "lag": Counts.of(stream).lag_of(group) if stream.is_caught_up(group) else None,
    }


@read
def groups(view: View, _name: bytes, key: Key) -> Value:
    stream = existing(view, key)
    described: Iterator[ReplyMap] = (
        {
            "name": each.name,
            "consumers": stream.count(section_of(rows.CONSUMERS, each.name)),
            "pending": stream.count(section_of(rows.PENDING, each.name)),
            **_progress(stream, each),
        }
        for each in paced(stream.groups(), GROUPS_AT_ONCE)
    )
    return array_of(view, described)


def _full_count(view: View, words: list[bytes]) -> int | None:
    """Parses the options [FULL [COUNT n]] of XINFO STREAM. Returns how many entries to show (0 for all), or None without FULL."""
    if [word.upper() for word in words[:2]] != [b"FULL", b"COUNT"][: len(words)] or len(words) not in (0, 1, 3):
        raise CommandError(wrong_options(view.arguments))
    count = integer_of(words[2]) if words[2:] else -1
    return None if not words else FULL_COUNT_DEFAULT if count < 0 else count


@read
def stream_info(view: View, _name: bytes, key: Key, full: Late[Annotated[int | None, Rest(_full_count)]]) -> Value:
    stream = existing(view, key)
    count = full.get()
    head, length, first = Counts.of(stream)
    blocks = -(-length // BLOCK)  # there is no radix tree, but clients expect its figures
    described: ReplyMap = {
        "length": length,
        "radix-tree-keys": blocks,
        "radix-tree-nodes": blocks + 1,
        "last-generated-id": text_of(head.last),
        "max-deleted-entry-id": text_of(head.deleted),
        "entries-added": head.added,
        "recorded-first-entry-id": text_of(first),
    }
    if count is None:
        ends = [next(stream.between_ids(backwards=backwards), None) for backwards in (False, True)]
        oldest, newest = [entry_reply(view, row.value) if row else None for row in ends]
        return {**described, "groups": stream.count(rows.GROUPS), "first-entry": oldest, "last-entry": newest}
    in_full = (_group_in_full(view, stream, each, count) for each in paced(stream.groups(), GROUPS_AT_ONCE))
    entries = range_reply(view, key, *stream.counted(LEAST_ID, GREATEST_ID, count))
    entries = Encoded(joined(entries)) if isinstance(entries, Pieces) else entries
    return {**described, "entries": entries, "groups": array_of(view, in_full)}


def _group_in_full(view: View, stream: Stream, group: Group, count: int) -> ReplyMap:
    def first(pending: Iterable[Sibling], start: int) -> Value:
        found = map(Pending.of, map(value_of, islice(pending, count or None)))
        return array_of(view, ([text_of(each.id), *each[start:]] for each in found))

    counts = stream.pending_counts(group.name)
    consumers: Iterator[ReplyMap] = (
        {
            "name": each.name,
            "seen-time": each.seen_ms,
            "active-time": each.active_ms,
            "pel-count": counts[each.name],
            "pending": first(stream.pending(group.name, consumer=each.name), 2),
        }
        for each in paced(stream.consumers(group.name), GROUPS_AT_ONCE)
    )
    return {
        "name": group.name,
        **_progress(stream, group),
        "pel-count": counts.total(),
        "pending": first(stream.pending(group.name), 1),
        "consumers": array_of(view, consumers),
    }
