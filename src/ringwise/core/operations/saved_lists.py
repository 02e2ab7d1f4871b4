"""Merges the elements of a saved list into the present list of its key (S13).

An element is known by its sort key, which copies, restores and undos keep. But RESTORE, an import and SORT … STORE get only the
values, and *store* them at new sort keys. So an element may also be known by its value, if it is older than a stored list, or is
stored itself and meets older elements. The n-th saved element with a value is present if n such elements have that value.
A push never stands for an earlier push, so a list keeps equal elements that clients have pushed.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import TypeAlias

from ringwise.core.data.types.or_list import (
    RETURNED,
    STORED,
    STORED_END,
    Elements,
    bounds_of_pushes,
    bounds_of_stores,
    elements,
    stamp_in,
)
from ringwise.core.data.types.or_map import entry_of, pack_field
from ringwise.core.operations.lists import list_merge
from ringwise.core.operations.saved_values import Member, SavedPart
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import pause

COMPARED_AT_ONCE = 500  # So many elements take less than a millisecond.

Spans: TypeAlias = tuple[range, ...]  # These are indexes of the present list.


def merge_elements(working_copy: WorkingCopy, bytes_max: int, part: SavedPart) -> None:
    """Inserts the saved elements that the key's list lacks, each at its saved sort key. So later pushes stay at the ends. Pushed
    elements that are older than a stored list go before it.
    """
    present = elements(working_copy.record, working_copy.wall_ms)
    assert present is not None, "the key is a list, or absent"
    stored = range(present.index_of(STORED), present.index_of(STORED_END))
    has_returned = present.index_of(RETURNED) < stored.start
    by_spans: defaultdict[Spans, list[Member]] = defaultdict(list)
    for member in part.members:
        own = member.name.removeprefix(RETURNED)
        if not (_has(present, own) or (has_returned and _has(present, RETURNED + own))):
            by_spans[_may_have_copies(present, stored, own) if member.occurrence else ()].append(member)
    absent = {}
    for spans, members in by_spans.items():
        counts = _counts(present, spans, members, part.index)
        for member in members:
            if not 0 < member.occurrence <= counts[member.value]:
                is_in_place = not spans or member.name.startswith((RETURNED, STORED))
                sort_key = member.name if is_in_place else RETURNED + member.name
                absent[sort_key] = entry_of(sort_key, member.value)
    if absent:
        list_merge(working_copy, bytes_max, [*absent.values()])


def _has(present: Elements, sort_key: bytes) -> bool:
    at = present.index_of(sort_key)
    return at < len(present) and present.entry(at).value.startswith(pack_field(sort_key))


def _may_have_copies(present: Elements, stored: range, sort_key: bytes) -> Spans:
    """Returns the ranges of indices at which the present list may hold the saved element `sort_key` under another sort key.
    `stored` has the indices of the elements that were stored, and not pushed.
    """
    is_stored = sort_key.startswith(STORED)
    if not (stored or is_stored):
        return ()
    stamp = stamp_in(sort_key)
    own_start, own_end = map(present.index_of, bounds_of_stores(stamp))
    spans = [range(own_end, stored.stop)]
    if is_stored:
        left, right = map(present.index_of, bounds_of_pushes(stamp))
        spans += range(left, own_start), range(stored.stop, right)
    return tuple(filter(None, spans))


def _counts(present: Elements, spans: Spans, members: Sequence[Member], index: int) -> Counter[bytes]:
    """Counts how often the values of the saved `members` occur within `spans` of the present list.

    It stops once it has found all members. It begins near `index`, where an unchanged list has them, so it reads all spans
    only if a member is absent.
    """
    needed = {member.value: member.occurrence for member in members}
    counts: Counter[bytes] = Counter()
    blocks = [span[at : at + COMPARED_AT_ONCE] for span in spans for at in range(0, len(span), COMPARED_AT_ONCE)]
    for number in sorted(range(len(blocks)), key=lambda number: abs(number - index // COMPARED_AT_ONCE)):
        block = blocks[number]
        counts.update(filter(needed.__contains__, present.between(block.start, block.stop)))
        if all(counts[value] >= count for value, count in needed.items()):
            break
        pause()
    return counts
