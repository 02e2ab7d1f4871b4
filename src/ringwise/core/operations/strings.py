"""Strings: DEL, SET with options, GETDEL, APPEND, SETRANGE, and changes of what was read."""

from __future__ import annotations

from msgspec import structs

from ringwise.core.data import versions
from ringwise.core.data.causal_context import Context
from ringwise.core.data.counter import DELETES_EARLIER, VisibleValue, cut_tag
from ringwise.core.data.dots import DotSource
from ringwise.core.data.hyperloglog import ESTIMATE
from ringwise.core.data.or_map import HASH, Fields
from ringwise.core.data.record import Sibling
from ringwise.core.data.versions import Write
from ringwise.core.errors import ContextOvertaken, OwnersChanged, ValueTooLong, WrongType
from ringwise.core.operations.change import Arguments, Change, as_bytes, as_int

DELETE = Write(value=b"", tombstone=True)  # of the versions in a context
DELETE_KEY = Write(value=DELETES_EARLIER, tombstone=True)


def tombstone_of_absent(record: bytes, wall_ms: int) -> Write:
    """The tombstone of a DEL that finds nothing (core/data/counter.py)."""
    living = versions.living_versions(record)
    return Write(cut_tag(Fields(HASH, living, wall_ms).cut) + VisibleValue(living, wall_ms).tag, tombstone=True)


class DeleteUnseen(Change, frozen=True):
    """The key is absent, but an earlier write may wait on a fallback node, or in another data centre (V5)."""

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        if versions.visible_version(record, wall_ms):
            raise OwnersChanged  # a write has come since the read: the DEL begins anew, so that it counts the key
        return dots.write(record, tombstone_of_absent(record, wall_ms), stamp)


def delete(record: bytes, _arguments: Arguments, wall_ms: int) -> Write | Change:
    """DEL: a tombstone, even if the key is absent."""
    return delete_present(record, wall_ms) or DeleteUnseen()


def delete_present(record: bytes, wall_ms: int) -> Write | None:
    """A tombstone, or nothing if the key is absent."""
    return DELETE_KEY if versions.visible_version(record, wall_ms) else None


def take(record: bytes, _arguments: Arguments, wall_ms: int) -> Write | None:
    """GETDEL. If it finds nothing, it deletes nothing: no client has got the value that may still come."""
    check_plain(versions.visible_version(record, wall_ms))
    return delete_present(record, wall_ms)


def set_(record: bytes, arguments: Arguments, wall_ms: int) -> Write:
    """SET with GET or KEEPTTL: (value, absolute expiry in wall ms or 0, 1 to keep the expiry, 1 to return the old value)."""
    value, expiry_ms, keeps_expiry, returns_old = arguments
    old = versions.visible_version(record, wall_ms)
    if returns_old:
        check_plain(old)
    if keeps_expiry and old is not None:
        expiry_ms = old.expiry_ms
    return Write(value=as_bytes(value), expiry_ms=as_int(expiry_ms))


def write_arguments(write: Write) -> tuple[bytes | int, ...]:
    """The arguments of `put`."""
    return write.value, write.content_type.encode(), write.flags, write.expiry_ms


def put(_record: bytes, arguments: Arguments, _wall_ms: int) -> Write:
    """Replaces the value: (value, content type, flags, absolute expiry in wall ms or 0)."""
    value, content_type, flags, expiry_ms = arguments
    return Write(as_bytes(value), as_bytes(content_type).decode("ascii"), as_int(flags), as_int(expiry_ms))


def put_unless_seen(record: bytes, arguments: Arguments, wall_ms: int) -> Write | None:
    """The same for a version that was stored before: (value, content type, flags, expiry, its actor and counter).

    If the record has seen it, the write has taken effect already, and was perhaps replaced since.
    """
    *write, actor, counter = arguments
    dot = as_bytes(actor), as_int(counter)
    if versions.seen_dots(record).has(*dot):
        return None
    return structs.replace(put(record, write, wall_ms), context=Context([dot]))  # so it is no late write (V10)


def if_current_operation(write: Write) -> tuple[str, tuple[bytes | int, ...]]:
    """The operation for a write that is refused if its context was overtaken, and its arguments."""
    assert write.context is not None
    token = write.context.token()
    return ("delete_if_current", (token,)) if write.tombstone else ("put_if_current", (*write_arguments(write), token))


def put_if_current(record: bytes, arguments: Arguments, _wall_ms: int) -> Write:
    """IFCURRENT: (value, content type, flags, absolute expiry in wall ms or 0, context). Raises ContextOvertaken.

    This is a compare-and-set only on a linearizable key. Otherwise, two writes that read at the same moment both succeed, and
    leave siblings (V1).
    """
    value, content_type, flags, expiry_ms, token = arguments
    context = _current_context(record, token)
    type_name = as_bytes(content_type).decode("ascii")
    return Write(as_bytes(value), type_name, as_int(flags), as_int(expiry_ms), context=context)


def delete_if_current(record: bytes, arguments: Arguments, _wall_ms: int) -> Write:
    """The same for a deletion: (context)."""
    return structs.replace(DELETE, context=_current_context(record, arguments[0]))


def _current_context(record: bytes, token: bytes | int) -> Context:
    context = Context.parse(as_bytes(token))
    if versions.is_overtaken(context, record):
        raise ContextOvertaken
    return context


def append(record: bytes, arguments: Arguments, wall_ms: int) -> Write:
    """APPEND: (bytes to add, longest value)."""
    suffix, bytes_max = arguments
    old = _old_value(record, wall_ms)
    return _with_value(old, old.value + as_bytes(suffix), as_int(bytes_max))


def set_range(record: bytes, arguments: Arguments, wall_ms: int) -> Write | None:
    """SETRANGE: (offset, bytes to put there, longest value). Zero bytes fill a gap. Without bytes, nothing changes."""
    offset, part, bytes_max = as_int(arguments[0]), as_bytes(arguments[1]), as_int(arguments[2])
    if not part:
        check_plain(versions.visible_version(record, wall_ms))
        return None
    if offset + len(part) > bytes_max:
        raise ValueTooLong(offset + len(part), bytes_max)
    old = _old_value(record, wall_ms)
    value = old.value[:offset].ljust(offset, b"\0") + part + old.value[offset + len(part) :]
    return _with_value(old, value, bytes_max)


def check_plain(value: Sibling | None) -> None:
    """Raises WrongType if the value is a collection."""
    if value is not None and not versions.is_plain(value):
        raise WrongType


def _old_value(record: bytes, wall_ms: int) -> Write:
    """The present value with its expiry, type and flags; an empty one if the key is absent."""
    old = versions.visible_version(record, wall_ms)
    check_plain(old)
    if old is None:
        return Write(b"")
    if old.content_type == ESTIMATE:
        raise WrongType  # its bytes are not those that a client reads
    return Write(old.value, old.content_type, old.flags, old.expiry_ms)


def _with_value(old: Write, value: bytes, bytes_max: int) -> Write:
    if len(value) > bytes_max:
        raise ValueTooLong(len(value), bytes_max)
    return structs.replace(old, value=value)
