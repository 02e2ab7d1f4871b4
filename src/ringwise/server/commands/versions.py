"""RW.GET, RW.PUT, RW.DEL, RW.CAS: the siblings and contexts of a key, which plain GET and SET hide (V1, V6).

A client reads with RW.GET, merges the siblings, and writes the result with the context of the read. The write then replaces
exactly what the client has seen; writes that other clients have made since stay.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.consistency import LINEARIZABLE
from ringwise.core.data import versions
from ringwise.core.data.causal_context import Context
from ringwise.core.data.record import Sibling
from ringwise.core.data.versions import Write, version_name
from ringwise.core.operations.conditional import SAME_VERSION
from ringwise.server.arguments import (
    CONTENT_TYPE_BYTES_MAX,
    FLAGS_MAX,
    check_key,
    check_value,
    expiry_of,
    integer_of,
)
from ringwise.server.call import Call
from ringwise.server.clock_text import clock_of
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.gather import Gather, read, update, was_applied
from ringwise.wire.replies import Value


def rw_get(call: Call) -> None:
    read(call, _answer_versions)


def _answer_versions(gather: Gather) -> None:
    call, record = gather.call, gather.records[0]
    wall_ms = call.node.now.wall_ms
    siblings: list[Value] = [
        _sibling(sibling, wall_ms) for sibling in call.node.bucket.visible_siblings(record, wall_ms)
    ]
    context = versions.context_of(record)
    call.answer(
        {
            "siblings": siblings,
            "context": context.token(call.node.bucket.context_key(call.arguments[1])),
            "clock": clock_of(call.node.topology, context),
            **_fallback(gather),
            **_merge_failure(call, len(siblings)),
        }
    )


def _merge_failure(call: Call, count: int) -> dict[bytes | str, Value]:
    """Why there are siblings although the bucket has a merge function."""
    bucket = call.node.bucket
    return {"merge": f"failed: {bucket.merge_failure}"} if count > 1 and bucket.merge else {}


def _fallback(gather: Gather) -> dict[bytes | str, Value]:
    """R2: if a fallback node counted, a read at this level may miss a write."""
    return {"stand_in": 1} if gather.sloppy else {}


def _sibling(sibling: Sibling, wall_ms: int) -> Value:
    return {
        "value": sibling.value,
        "version": version_name(sibling),
        "stamp": sibling.stamp,
        "ttl_ms": sibling.expiry_ms - wall_ms if sibling.expiry_ms else -1,
        "type": sibling.content_type,
        "flags": sibling.flags,
    }


def rw_put(call: Call) -> None:
    key, value = call.arguments[1:3]
    check_key(call, key)
    check_value(call, value)
    context: Context | None = None
    content_type, flags, expiry_ms = "", 0, 0
    options = call.arguments[3:]
    if_current = _remove_flag(options, b"IFCURRENT")
    if len(options) % 2:
        raise CommandError(SYNTAX)
    for option, text in zip(options[::2], options[1::2], strict=True):
        match option.upper():
            case b"CONTEXT":
                context = Context.parse(text, call.node.bucket.context_key(key))
            case b"TYPE":
                content_type = _content_type(text)
            case b"FLAGS":
                flags = integer_of(text)
                if not 0 <= flags <= FLAGS_MAX:
                    raise CommandError(f"ERR flags are a number from 0 to {FLAGS_MAX}")
            case (b"EX" | b"PX" | b"PXAT") as unit if not expiry_ms:
                expiry_ms = expiry_of(call, unit, text)
            case _:
                raise CommandError(SYNTAX)
    if if_current and context is None:
        raise CommandError("ERR IFCURRENT needs the CONTEXT of a read: RW.GET gives it")
    write = Write(value, content_type, flags, expiry_ms, context=context, if_current=if_current)
    if if_current:
        call.begin_update([key])
    _write(call, write, partial(_answer_outcome, context=context))


def rw_cas(call: Call) -> None:
    """RW.CAS key version value [EX s | PX ms]. An empty version is that of a key that does not exist."""
    key, version, value, *lifetime = call.arguments[1:]
    check_value(call, value)
    if lifetime and (len(lifetime) != 2 or lifetime[0].upper() not in (b"EX", b"PX")):
        raise CommandError(SYNTAX)
    expiry_ms = expiry_of(call, lifetime[0].upper(), lifetime[1]) if lifetime else 0
    update(call, key, "set_if", (SAME_VERSION, version, value, expiry_ms, 0, 0), _answer_version, LINEARIZABLE)


def _answer_version(gather: Gather) -> None:
    """The new version, or nothing if the key had another one."""
    written = versions.newest(gather.after[0]) if was_applied(gather) else None
    gather.call.answer(version_name(written) if written is not None else None)


def _write(call: Call, write: Write, done: Callable[[Gather], None]) -> None:
    key = call.arguments[1]
    call.client.note_write(call.node, key, call.level)
    call.node.write(key, write, call.level, Gather(call, 1, done), 0)


def _remove_flag(options: list[bytes], name: bytes) -> bool:
    """Removes an option that has no value from the others, which have one; whether it was there."""
    for at, option in enumerate(options):
        if option.upper() == name and at % 2 == 0:
            del options[at]
            return True
    return False


def _content_type(text: bytes) -> str:
    if len(text) > CONTENT_TYPE_BYTES_MAX or not (text.isascii() and text.decode("latin-1").isprintable()):
        raise CommandError(f"ERR a content type has at most {CONTENT_TYPE_BYTES_MAX} printable ASCII characters")
    return text.decode("ascii")


def _answer_outcome(gather: Gather, context: Context | None = None) -> None:
    record = gather.after[0] or gather.records[0]  # of an update, or of a write
    outcome = {**_outcome(gather.call, record), **_fallback(gather)}
    if was_overtaken(context, record):
        outcome["overtaken"] = 1
    gather.call.answer(outcome)


def was_overtaken(context: Context | None, record: bytes) -> bool:
    """Whether the put's coordinator had seen more than the context. (The record has one more write in any case: the put
    itself.)"""
    return context is not None and versions.unseen_dots(context, record) > 1


def _outcome(call: Call, record: bytes) -> dict[bytes | str, Value]:
    """The state after a write.

    It has a context only if there are no siblings. The context would cover siblings that the client has not seen, and its next
    put would silently replace them.
    """
    count = len(call.node.bucket.visible_siblings(record, call.node.now.wall_ms))
    newest = versions.newest(record)
    return {
        "version": version_name(newest) if newest is not None else None,
        "siblings": count,
        "context": versions.context_of(record).token(call.node.bucket.context_key(call.arguments[1]))
        if count <= 1
        else None,
    }


def rw_del(call: Call) -> None:
    """Without a context it deletes what a read at this level returns, including siblings that a plain GET hides."""
    key = call.arguments[1]
    check_key(call, key)
    if len(call.arguments) == 2:
        call.begin_update([key])
        read(call, _delete_seen)
        return
    if len(call.arguments) != 4 or call.arguments[2].upper() != b"CONTEXT":
        raise CommandError(SYNTAX)
    _delete(call, Context.parse(call.arguments[3], call.node.bucket.context_key(key)))


def _delete_seen(gather: Gather) -> None:
    call, record = gather.call, gather.records[0]
    if call.node.bucket.visible_siblings(record, call.node.now.wall_ms):
        _delete(call, versions.context_of(record))
    else:  # V5: an earlier write may wait on a fallback node
        update(call, call.arguments[1], "delete", (), _answer_outcome)


def _delete(call: Call, context: Context) -> None:
    _write(call, Write(value=b"", tombstone=True, context=context), _answer_outcome)
