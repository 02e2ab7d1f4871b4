"""Lists, counts or stores the result of a command on several sets or sorted sets (core/data/types/combinations.py)."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import TypeAlias

from ringwise.core.config import WHOLE_BYTES
from ringwise.core.data.collections.rows import sorted_in_runs
from ringwise.core.data.collections.score_index import ScoredMember
from ringwise.core.data.types.combinations import Combination
from ringwise.core.data.types.or_map import SORTED, score_bytes
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.errors import CopyTooLarge, OverLimit
from ringwise.core.operations.copy import place
from ringwise.core.operations.large_copy import content_of_result
from ringwise.core.slices import paced
from ringwise.server.execute.arguments import limit_for
from ringwise.server.execute.large_copies import place_large
from ringwise.server.execute.long_replies import PIECE_ELEMENTS, REPLY_BYTES_MAX, array_reply
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value, bulk, set_header

MEMBER_BYTES = 36  # the least that a record needs for each member, beside the member's name
KEPT_BYTES_MAX = 2 * 1024 * 1024  # of a reply that is computed only once

Result: TypeAlias = Callable[[], Combination]  # computes the combination; each call starts again at its first member


def count(result: Combination, limit: int) -> int:
    """Counts the members of a result, up to `limit` unless that is 0. It may pause."""
    return sum(islice((1 for _, score in paced(result.candidates) if score is not None), limit or None))


def as_set(view: View, result: Result) -> Value:
    """Returns the members of a result as a set reply. A long result is counted first, and computed again while it is sent."""
    found = (name for name, score in paced(result().candidates) if score is not None)
    first = []
    first_bytes = 0
    for name in found:
        first.append(name)
        if (first_bytes := first_bytes + len(name) + MEMBER_BYTES) > KEPT_BYTES_MAX:
            break
    size = len(first) + sum(1 for _ in found)
    if size == len(first) <= PIECE_ELEMENTS:
        return set(first)
    again = (name for name, score in result().candidates if score is not None)
    members = map(bulk, first if size == len(first) else again)
    return array_reply(size, members, header=set_header(size, view.protocol))


def by_score(result: Result) -> list[ScoredMember]:
    """Returns the members of a result, sorted by score in memory. It may pause, and raises OverLimit if they are too many."""
    text = f"the result has more than {REPLY_BYTES_MAX} bytes; store it under a key, and read that"
    return list(paced(sorted_in_runs(_members(result(), REPLY_BYTES_MAX, lambda: OverLimit(text)))))


def store(view: View, target: bytes, role: str, sources: Sequence[bytes], result: Result) -> int:
    """Stores a result under `target`, and returns the number of its members. `role` chooses a set or a sorted set."""
    whole = view.at_length(result)
    size = place_large(view, target, sources, whole.size, partial(content_of_result, role, whole))
    if size is not None:
        return size
    limit = _bytes_max(view)

    def as_arguments() -> list[bytes]:
        members = _members(result(), limit, lambda: CopyTooLarge(limit))
        if role == MEMBER:
            return [name for _, name in members]
        return [part for score, name in members for part in (name, score_bytes(score))]

    values = view.at_length(as_arguments)
    names = values if role == MEMBER else values[::2]
    bytes_max = limit_for(view, names, "set" if role == MEMBER else SORTED.noun)
    replaces = True
    expiry_ms = 0
    flags = 0
    view.send(target, place, replaces, bytes_max, expiry_ms, flags, role.encode(), *values)
    return len(names)


def _bytes_max(view: View) -> int:
    """Returns the size limit in bytes for a result that is stored by one step, which carries all its members."""
    return max(view.node.config.collection_limit(in_pages=False), WHOLE_BYTES)


def _members(result: Combination, bytes_max: int, refusal: Callable[[], OverLimit]) -> Iterator[ScoredMember]:
    for name, score in paced(result.candidates):
        if score is not None:
            if (bytes_max := bytes_max - len(name) - MEMBER_BYTES) < 0:
                raise refusal()
            yield score, name
