"""A client's write with a context hides no value that the context has not seen (V6).

`GET` shows nothing if the newest version is a tombstone or has expired. So such a write must become neither:

    a deletion              leaves a member tombstone, as the removal of a member does (core/data/types/or_set.py)
    a value that expires    is marked, and yields to an older sibling that lives longer (core/data/types/counter.py)
"""

from __future__ import annotations

from msgspec import structs

from ringwise.core.data.causal_context import Context, DotSet
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling, head_of
from ringwise.core.data.types.counter import CONTRIBUTION, YIELDS, is_value
from ringwise.core.data.types.or_map import HASH, SORTED
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE, tombstone_value

_INCREMENTS = frozenset([CONTRIBUTION, HASH.contribution, SORTED.contribution])


def yielding(write: Write) -> Write:
    """Returns a write of a value with the mark that keeps its expiry from ending an older sibling."""
    return structs.replace(write, flags=write.flags | YIELDS)


def removal(context: Context, record: bytes) -> Write:
    """Returns the write that deletes what `context` has seen of `record`, and hides nothing else.

    An increment counts only beside the value that it adds to. So nothing is deleted if the context lacks an increment.
    """
    if any(each.content_type in _INCREMENTS for each in _unseen(context, record)):
        context = Context(stamp=context.stamp)
    return Write(tombstone_value(versions.living_versions(head_of(record))), MEMBER_TOMBSTONE, context=context)


def survivor(context: Context, record: bytes, wall_ms: int) -> Sibling | None:
    """Returns a string or a counter of `record` that a deletion with `context` leaves, or None if there is none."""
    later = _unseen(context, record)
    if any(each.content_type in _INCREMENTS for each in later):
        return versions.visible_version(head_of(record), wall_ms)
    return next((each for each in later if is_value(each) and versions.is_live(each, wall_ms)), None)


def _unseen(context: Context, record: bytes) -> list[Sibling]:
    return versions.unseen([*versions.living_versions(head_of(record))], DotSet(context))
