"""SRANDMEMBER, HRANDFIELD, ZRANDMEMBER: members by chance, alone or each with its value."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TypeVar

from ringwise.core.data.collections import selection
from ringwise.core.errors import OverLimit
from ringwise.server.execute.long_replies import check_reply_size
from ringwise.server.execute.reply_cache import Decoder
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value

RANDOM_MAX = 1_000_000  # members of a reply, some of them several times

C = TypeVar("C", bound=Collection[bytes])


def by_chance(
    view: View, decoder: Decoder[C], key: bytes, count: int | None, value_of: Callable[[C, bytes], Value] | None = None
) -> Value:
    """Without a count, one member and no list. A negative count may return a member several times."""
    if count is not None and count < -RANDOM_MAX:
        raise OverLimit(f"value is out of range: at most {RANDOM_MAX} at once")
    members = view.decode(decoder, view.read(key))
    names = selection.by_chance(members, 1 if count is None else count, view.rng)
    if count is None:
        return names[0] if names else None
    if value_of is None:
        return members_reply(names)
    chosen = [(name, value_of(members, name)) for name in names]
    check_reply_size(sum(len(part) for pair in chosen for part in pair if isinstance(part, bytes)))
    return pairs(view, chosen)


def members_reply(members: Sequence[bytes | None]) -> Value:
    """Some of them may be there several times."""
    check_reply_size(sum(len(member) for member in members if member is not None))
    return list(members)


def pairs(view: View, of: Sequence[tuple[bytes, Value]]) -> Value:
    """A list of pairs in RESP3; in RESP2 a flat list."""
    return [list[Value](pair) for pair in of] if view.protocol == 3 else [part for pair in of for part in pair]
