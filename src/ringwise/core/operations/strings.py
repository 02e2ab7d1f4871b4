"""Strings: DEL, SET with options, GETDEL, and changes of what was read."""

from __future__ import annotations

from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import head_of, is_row
from ringwise.core.data.types.counter import DELETES_EARLIER, VisibleValue, cut_tag
from ringwise.core.data.types.or_map import HASH, Fields
from ringwise.core.errors import Busy, ContextOvertaken
from ringwise.core.operations.draft import Draft

DELETE = Write(value=b"", tombstone=True)  # of the versions in a context
DELETE_KEY = Write(value=DELETES_EARLIER, tombstone=True)


def tombstone_of_absent(record: bytes, wall_ms: int) -> Write:
    """The tombstone of a DEL that finds nothing (core/data/types/counter.py)."""
    living = versions.living_versions(record)
    return Write(cut_tag(Fields(HASH, living, wall_ms).cut) + VisibleValue(living, wall_ms).tag, tombstone=True)


def delete(draft: Draft) -> bool:
    """DEL: whether the key existed. If not, an earlier write may wait on a fallback node, or in another data centre (V5)."""
    if exists := draft.exists():
        # R11: by itself it counts by its time, because its reply is the same after a SET that it has not seen.
        draft.delete(draft.stamp if draft.is_unbounded else 0)
    else:
        draft.write(tombstone_of_absent(draft.record, draft.wall_ms))
    return exists


def take(draft: Draft) -> bytes | None:
    """GETDEL. If it finds nothing, it deletes nothing: no client has got the value that may still come."""
    old = draft.string()
    if old is None:
        return None
    draft.write(DELETE_KEY)
    return old.value


def set_(
    draft: Draft, value: bytes, expiry_ms: int = 0, keeps_expiry: bool = False, returns_old: bool = False
) -> bytes | None:
    """A SET within a step. Returns the old value if it `returns_old`."""
    # hot path
    old = draft.string() if returns_old else draft.visible() if keeps_expiry else None
    expiry_ms = old.expiry_ms if keeps_expiry and old else expiry_ms or draft.default_expiry_ms
    draft.record = draft.dots.put(draft.whole(), value, draft.stamp or draft.clock.issue(), expiry_ms)
    return old.value if old else None


def write_arguments(write: Write) -> tuple[bytes, bytes, int, int]:
    """The arguments of `put`."""
    return write.value, write.content_type.encode(), write.flags, write.expiry_ms


def put(draft: Draft, value: bytes, content_type: bytes, flags: int, expiry_ms: int) -> None:
    """Replaces the value."""
    if content_type or flags or expiry_ms:
        draft.write(Write(value, content_type.decode("ascii"), flags, expiry_ms))
    else:
        draft.record = draft.dots.put(draft.record, value, draft.stamp or draft.clock.issue())


def put_unless_seen(
    draft: Draft, value: bytes, content_type: bytes, flags: int, expiry_ms: int, actor: bytes, counter: int
) -> None:
    """The same for a version that was stored before. If the record has seen its dot, it has taken effect already, unless a
    greater stamp hides it (V5). Afterwards it has, so the version is no late write (V10).

    Raises Busy if a collection has taken its place. As a late write, it may have lost to members that did not know of it.
    """
    version = versions.version_at(head := head_of(draft.record), actor, counter)
    is_seen = versions.seen_dots(head).has(actor, counter)
    shown = draft.visible()
    is_collection = shown is not None and is_row(shown)
    if is_seen and version is None and is_collection:
        raise Busy("a collection was written at the same time")
    if not is_seen or is_collection or version not in (None, versions.newest(head)):
        context = versions.context_with_record(Context([(actor, counter)]), draft.record)
        draft.write(Write(value, content_type.decode("ascii"), flags, expiry_ms, context=context))


def put_if_current(draft: Draft, value: bytes, content_type: bytes, flags: int, expiry_ms: int, token: bytes) -> None:
    """IFCURRENT (V1). Raises ContextOvertaken."""
    context = _current_context(draft, token)
    draft.write(Write(value, content_type.decode("ascii"), flags, expiry_ms, context=context))


def delete_if_current(draft: Draft, token: bytes) -> None:
    draft.write(Write(b"", tombstone=True, context=_current_context(draft, token)))


def check_stamp(draft: Draft, context: Context) -> None:
    """V7: the context of a client may be from the future only if the key is, too. Raises StampTooFar."""
    if context.stamp > versions.max_stamp(draft.record):
        draft.clock.observe(context.stamp, draft.now_ms)


def _current_context(draft: Draft, token: bytes) -> Context:
    context = Context.parse(token)
    if versions.is_overtaken(context, draft.record):
        raise ContextOvertaken
    check_stamp(draft, context)
    return context
