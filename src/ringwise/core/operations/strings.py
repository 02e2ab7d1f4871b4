"""Strings: DEL, SET with options, GETDEL, and changes of what was read."""

from __future__ import annotations

from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import contexts, versions
from ringwise.core.data.merging.context_writes import sparing_unseen
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import head_of, is_row
from ringwise.core.data.types.counter import DELETES_EARLIER, VisibleValue, cut_tag
from ringwise.core.data.types.or_map import HASH, Fields
from ringwise.core.errors import Busy, ContextOvertaken
from ringwise.core.operations.working_copy import WorkingCopy

DELETE = Write(value=b"", tombstone=True)  # of the versions in a context
DELETE_KEY = Write(value=DELETES_EARLIER, tombstone=True)


def tombstone_of_absent(record: bytes, wall_ms: int) -> Write:
    """Returns the tombstone that a DEL writes if it finds the key absent.

    An increment names the deletion or expiry after which its counter began (core/data/types/counter.py). The tombstone
    carries that name on, so that a concurrent increment still counts.
    """
    living = versions.living_versions(record)
    return Write(cut_tag(Fields(HASH, living, wall_ms).cut) + VisibleValue(living, wall_ms).tag, tombstone=True)


def delete(working_copy: WorkingCopy) -> bool:
    """Deletes the key, and returns whether it existed. It writes a tombstone even for an absent key, because an earlier write
    may still wait on a fallback node, or in another data centre (V5).
    """
    if exists := working_copy.exists():
        working_copy.delete()
    else:
        working_copy.write(tombstone_of_absent(working_copy.record, working_copy.wall_ms))
    return exists


def take(working_copy: WorkingCopy) -> bytes | None:
    """Deletes a string and returns its value, for GETDEL. An absent key gets no tombstone, because that would delete an earlier
    write which is still on its way, and which GETDEL has not returned.
    """
    old = working_copy.string()
    if old is None:
        return None
    working_copy.write(DELETE_KEY)
    return old.value


def set_(
    working_copy: WorkingCopy, value: bytes, expiry_ms: int = 0, keeps_expiry: bool = False, returns_old: bool = False
) -> bytes | None:
    """Sets the key to a string within a step. Returns the old value, if any, with `returns_old` or `keeps_expiry`."""
    # hot path
    old = working_copy.string() if returns_old else working_copy.visible() if keeps_expiry else None
    expiry_ms = old.expiry_ms if keeps_expiry and old else expiry_ms or working_copy.default_expiry_ms
    working_copy.record = working_copy.dots.put(
        working_copy.whole(), value, working_copy.stamp or working_copy.clock.issue(), expiry_ms
    )
    return old.value if old else None


def overwrite(working_copy: WorkingCopy, value: bytes, expiry_ms: int = 0) -> None:
    """Sets the key to a string, for a command that has not read the key."""
    # hot path
    expiry_ms = expiry_ms or working_copy.default_expiry_ms
    working_copy.record = working_copy.dots.put(
        working_copy.whole(), value, working_copy.stamp_to_overwrite(), expiry_ms
    )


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
    """Retries a SET whose first attempt, with the dot (`actor`, `counter`), has reached only some owners.

    It writes the value in place of the first attempt (V10), unless the key has seen that dot and no concurrent write hides it
    (V5). Raises Busy if a collection has replaced the first attempt, whose value may never have been visible.
    """
    version = versions.version_at(head := head_of(working_copy.record), actor, counter)
    is_seen = versions.seen_dots(head).has(actor, counter)
    shown = working_copy.visible()
    is_collection = shown is not None and is_row(shown)
    if is_seen and version is None and is_collection:
        raise Busy("a collection was written at the same time")
    if not is_seen or is_collection or version not in (None, versions.newest(head)):
        context = contexts.context_with_record(Context([(actor, counter)]), working_copy.record)
        working_copy.write(Write(value, content_type.decode("ascii"), flags, expiry_ms, context=context))


def put_if_current(
    working_copy: WorkingCopy, value: bytes, content_type: bytes, flags: int, expiry_ms: int, token: bytes
) -> None:
    """Writes a value, for IFCURRENT (V1). Raises ContextOvertaken if the key has changed since the context `token` was read."""
    context = _current_context(working_copy, token)
    working_copy.write(Write(value, content_type.decode("ascii"), flags, expiry_ms, context=context))


def delete_if_current(working_copy: WorkingCopy, token: bytes) -> None:
    """Deletes a key only if it has not changed since the client read it. A concurrent value stays visible, unless the key
    keeps no siblings (V6).
    """
    deletion = Write(b"", tombstone=True, context=(context := _current_context(working_copy, token)))
    if not (working_copy.is_linearizable or working_copy.bucket.last_wins):
        deletion = sparing_unseen(deletion, context, working_copy.record, working_copy.wall_ms)
    working_copy.write(deletion)


def check_stamp(working_copy: WorkingCopy, context: Context) -> None:
    """Advances this node's clock to the stamp in a client's context, if that stamp is greater than all stamps of the key.
    Raises StampTooFar if the stamp lies too far in the future (V7).
    """
    if context.stamp > versions.max_stamp(working_copy.record):
        working_copy.clock.observe(context.stamp, working_copy.now_ms)


def _current_context(working_copy: WorkingCopy, token: bytes) -> Context:
    context = Context.parse(token)
    if contexts.is_overtaken(context, working_copy.record):
        raise ContextOvertaken
    check_stamp(working_copy, context)
    return context
