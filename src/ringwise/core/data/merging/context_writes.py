"""A client's write with a context hides no value that the context has not seen (V6).

`GET` shows nothing if the newest version is a tombstone or has expired. So such a write must become neither:

    a deletion              leaves a member tombstone, as the removal of a member does (core/data/types/or_set.py)
    a value that expires    is marked, and yields to an older sibling that lives longer (core/data/types/counter.py)

A counter or a collection is one value in several versions, and an increment counts only beside its base. So if the context lacks
a change of such a value, a deletion leaves it whole, and a put is refused.
"""

from __future__ import annotations

from msgspec import structs

from ringwise.core.data.causal_context import Context, DotSet
from ringwise.core.data.merging import contexts, expiries, reading, versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling, dots_in, head_of
from ringwise.core.data.types.counter import YIELDS
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE, tombstone_value
from ringwise.core.errors import ContextOvertaken


def yielding(write: Write) -> Write:
    """Returns `write` with the flag YIELDS, so that its value does not hide an older sibling that expires later."""
    return structs.replace(write, flags=write.flags | YIELDS)


def sparing_unseen(write: Write, context: Context, record: bytes, wall_ms: int) -> Write:
    """Adapts a client's put or deletion so that it spares the values in `record` that `context` has not seen, and returns it.

    Raises ContextOvertaken if a put would break a counter or a collection, and PageUnreadable.
    """
    is_whole = _stays_whole(context, record, wall_ms)
    if not write.tombstone:
        if is_whole:
            raise ContextOvertaken
        return write
    living = versions.living_versions(head_of(record))
    if is_whole:
        earlier = [each for each in living if each.content_type == MEMBER_TOMBSTONE and not each.flags]
        context = contexts.context_with_versions(Context(stamp=context.stamp), earlier)
    elif survivor(context, record, wall_ms) is None:  # The next counter under the key would inherit an expiry.
        context = contexts.context_with_versions(context, expiries.expiry_versions(head_of(record)))
    return Write(tombstone_value(living), MEMBER_TOMBSTONE, context=context)


def survivor(context: Context, record: bytes, wall_ms: int) -> Sibling | None:
    """Returns a version of `record` that stays visible after a deletion with `context`, or None if the key ends."""
    if _stays_whole(context, record, wall_ms):
        return reading.visible_version(head_of(record), wall_ms)
    unseen = versions.unseen(versions.values(head_of(record)), DotSet(context))
    return next((each for each in unseen if reading.is_live(each, wall_ms)), None)


def _stays_whole(context: Context, record: bytes, wall_ms: int) -> bool:
    """Returns whether the key shows a counter or a collection, and has changed since `context` was read."""
    if not contexts.is_overtaken(context, record):
        return False
    shown = reading.visible_version(head := head_of(record), wall_ms)
    return shown is not None and shown.dot not in dots_in(versions.values(head))
