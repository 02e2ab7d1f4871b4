"""Strings: DEL, SET with options, GETDEL, and changes of what was read."""

from __future__ import annotations

from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import head_of, is_row
from ringwise.core.data.types.counter import DELETES_EARLIER, VisibleValue, cut_tag
from ringwise.core.data.types.or_map import HASH, Fields
from ringwise.core.errors import Busy, ContextOvertaken
from ringwise.core.operations.working_copy import WorkingCopy

DELETE = Write(value=b"", tombstone=True)  # of the versions in a context
DELETE_KEY = Write(value=DELETES_EARLIER, tombstone=True)


def tombstone_of_absent(record: bytes, wall_ms: int) -> Write:
    """Returns the tombstone that a DEL writes when the key is absent. The tombstone carries the tags by which increments of
    the key or of its fields name the state that they add to. So later increments that have not seen this DEL still count
    (core/data/types/counter.py).
    """
    living = versions.living_versions(record)
    return Write(cut_tag(Fields(HASH, living, wall_ms).cut) + VisibleValue(living, wall_ms).tag, tombstone=True)


def delete(working_copy: WorkingCopy) -> bool:
    """Deletes the key, and returns whether it existed. It writes a tombstone even for an absent key, because an earlier write
    may still wait on a fallback node, or in another data centre (V5).
    """
    if exists := working_copy.exists():
        # R11: by itself it counts by its time, because its reply is the same after a SET that it has not seen.
        working_copy.delete(working_copy.stamp if working_copy.is_unbounded else 0)
    else:
        working_copy.write(tombstone_of_absent(working_copy.record, working_copy.wall_ms))
    return exists


def take(working_copy: WorkingCopy) -> bytes | None:
    """Deletes a string and returns its value, for GETDEL. For an absent key it returns None and writes no tombstone, because
    that would delete an earlier write that is still on its way, and whose value this GETDEL has not returned.
    """
    old = working_copy.string()
    if old is None:
        return None
    working_copy.write(DELETE_KEY)
    return old.value


def set_(
    working_copy: WorkingCopy, value: bytes, expiry_ms: int = 0, keeps_expiry: bool = False, returns_old: bool = False
) -> bytes | None:
    """Sets the key to a string, as a SET within a step does. Returns the old value, if there was one and `returns_old` or
    `keeps_expiry` is set.
    """
    # hot path
    old = working_copy.string() if returns_old else working_copy.visible() if keeps_expiry else None
    expiry_ms = old.expiry_ms if keeps_expiry and old else expiry_ms or working_copy.default_expiry_ms
    working_copy.record = working_copy.dots.put(
        working_copy.whole(), value, working_copy.stamp or working_copy.clock.issue(), expiry_ms
    )
    return old.value if old else None


def write_arguments(write: Write) -> tuple[bytes, bytes, int, int]:
    """Returns the fields of a write as the arguments of the operation `put`."""
    return write.value, write.content_type.encode(), write.flags, write.expiry_ms


def put(working_copy: WorkingCopy, value: bytes, content_type: bytes, flags: int, expiry_ms: int) -> None:
    """Replaces whatever the key holds by a value with this content type, flags and expiry."""
    if content_type or flags or expiry_ms:
        working_copy.write(Write(value, content_type.decode("ascii"), flags, expiry_ms))
    else:
        working_copy.record = working_copy.dots.put(
            working_copy.record, value, working_copy.stamp or working_copy.clock.issue()
        )


def put_unless_seen(
    working_copy: WorkingCopy, value: bytes, content_type: bytes, flags: int, expiry_ms: int, actor: bytes, counter: int
) -> None:
    """Repeats a SET that some owners have already stored with the dot (`actor`, `counter`). It writes nothing if the SET has
    taken effect: the record has seen that dot, and no greater stamp hides the version (V5). Afterwards the record has seen
    the dot, so the first write changes nothing if it arrives later (V10).

    Raises Busy if the record has seen the dot, but has a collection instead of that version. The SET may then have lost
    against members that were written at the same time, without ever being visible.
    """
    version = versions.version_at(head := head_of(working_copy.record), actor, counter)
    is_seen = versions.seen_dots(head).has(actor, counter)
    shown = working_copy.visible()
    is_collection = shown is not None and is_row(shown)
    if is_seen and version is None and is_collection:
        raise Busy("a collection was written at the same time")
    if not is_seen or is_collection or version not in (None, versions.newest(head)):
        context = versions.context_with_record(Context([(actor, counter)]), working_copy.record)
        working_copy.write(Write(value, content_type.decode("ascii"), flags, expiry_ms, context=context))


def put_if_current(
    working_copy: WorkingCopy, value: bytes, content_type: bytes, flags: int, expiry_ms: int, token: bytes
) -> None:
    """Writes a value if the context in `token` is still current (IFCURRENT, V1). Raises ContextOvertaken if the key has a
    version that the context has not seen.
    """
    context = _current_context(working_copy, token)
    working_copy.write(Write(value, content_type.decode("ascii"), flags, expiry_ms, context=context))


def delete_if_current(working_copy: WorkingCopy, token: bytes) -> None:
    working_copy.write(Write(b"", tombstone=True, context=_current_context(working_copy, token)))


def check_stamp(working_copy: WorkingCopy, context: Context) -> None:
    """Raises StampTooFar if a client's context has a stamp too far in the future, unless the record's stamp is as great (V7).
    A stamp that passes this check advances the clock.
    """
    if context.stamp > versions.max_stamp(working_copy.record):
        working_copy.clock.observe(context.stamp, working_copy.now_ms)


def _current_context(working_copy: WorkingCopy, token: bytes) -> Context:
    context = Context.parse(token)
    if versions.is_overtaken(context, working_copy.record):
        raise ContextOvertaken
    check_stamp(working_copy, context)
    return context
