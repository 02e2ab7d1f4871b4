"""Causal contexts that have seen only a part of a record, and what they have missed (V1)."""

from collections.abc import Iterable

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet
from ringwise.core.data.collections.head import collection_in, is_inline
from ringwise.core.data.merging.linearizable import LINEARIZABLE_ACTOR, ONLY_LINEARIZABLE_FLAG
from ringwise.core.data.merging.versions import context_of, max_stamp, seen_dots
from ringwise.core.data.record import Sibling, dots_in


def context_of_version(record: bytes, version: Sibling) -> Context:
    """Returns the causal context of a client that has seen `version`, but none of its siblings in the record."""
    context = context_of(record)
    if _has_many_members(record):
        return context_with_versions(Context(stamp=context.stamp), [version])
    others = dots_in(records.unpack(record).siblings) - {version.dot}
    if not others:
        return context
    dots = DotSet(context)
    dots.remove(others)
    return Context(*dots.lists(), context.stamp)


def _has_many_members(record: bytes) -> bool:
    """Returns whether the record is a collection with too many members for a context to list each as unseen."""
    return (state := collection_in(record)) is not None and not is_inline(state)


def unseen_dots(context: Context, record: bytes) -> int:
    """Returns how many writes the record has seen that the context has not seen."""
    seen = seen_dots(record)
    client = DotSet(context)
    count = sum(not client.has(*dot) for dot in seen.cloud)
    for actor, counter in seen.vector.items():
        reached = client.vector.get(actor, 0)
        if counter > reached and actor != LINEARIZABLE_ACTOR:
            count += counter - reached - sum(reached < each <= counter for own, each in client.cloud if own == actor)
    return count


def is_overtaken(context: Context, record: bytes) -> bool:
    """Returns whether the key was written or deleted since the client read `context`, as far as the record shows. If there is no
    record, but the context has seen a write, the key was deleted and its tombstone was collected (V8).
    """
    if record and record != ONLY_LINEARIZABLE_FLAG:
        return unseen_dots(context, record) > 0
    return bool(context.vector or context.cloud)


def context_with_record(context: Context, record: bytes) -> Context:
    """Returns the causal context extended by all writes that the record has seen."""
    dots = DotSet(context)
    dots.update(seen_dots(record))
    return Context(*dots.lists(), max(context.stamp, max_stamp(record)))


def context_with_version(context: Context, version: Sibling, record: bytes) -> Context:
    """Returns a client's causal context after the client has also seen `version`.

    The earlier writes of the same actor are added, too, except those that are still siblings in `record`. If the record has
    very many members, only `version` is added.
    """
    if _has_many_members(record):
        return context_with_versions(context, [version])
    seen = DotSet(context)
    dots = DotSet(context)
    dots.update(DotSet(Context([version.dot])))
    others = dots_in(records.unpack(record).siblings) - {version.dot}
    dots.remove(dot for dot in others if not seen.has(*dot))
    return Context(*dots.lists(), max(context.stamp, version.stamp))


def context_with_versions(context: Context, versions: Iterable[Sibling]) -> Context:
    """Returns the causal context extended so that it has seen these versions. No other write is added."""
    dots = DotSet(context)
    siblings = list(versions)
    dots.add(sorted(dots_in(siblings)))
    return Context(*dots.lists(), max([context.stamp, *(each.stamp for each in siblings)]))
