"""RW.GET, RW.PUT, RW.DEL, RW.CAS: the siblings and contexts of a key, which plain GET and SET hide (V1, V6).

A client reads with RW.GET, merges the siblings, and writes the result with the context of the read. The write then replaces
exactly what the client has seen; writes that other clients have made since stay.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated

from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import contexts, versions
from ringwise.core.data.merging.versions import Write, version_name
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import INTEGER_MAX
from ringwise.core.operations.conditional import SAME_VERSION, set_if
from ringwise.core.operations.strings import DELETE, delete
from ringwise.core.slices import beside_the_loop
from ringwise.server.commands.keys.clock_text import clock_of
from ringwise.server.commands.keys.expiry import Lifetime
from ringwise.server.commands.keys.whole_values import check_shown, is_long_to_show, outlined_versions, shown_versions
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import (
    CONTENT_TYPE_BYTES_MAX,
    EX,
    FLAGS_MAX,
    PX,
    PXAT,
    expiry_of,
)
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import ONCE, Data, Key, OneOf, Options, followed
from ringwise.server.execute.shapes import plan, read, step
from ringwise.server.execute.view import View
from ringwise.wire.replies import ReplyMap, Value


@read
def rw_get(view: View, key: Key) -> Value:
    record = view.read(key)
    bucket = view.bucket
    show = partial(shown_versions, bucket, record, view.wall_ms)
    is_long = is_long_to_show(record) and check_shown(bucket, record, view.wall_ms)
    siblings = [_sibling(each, view.now_ms) for each in (beside_the_loop(show) if is_long else show())]
    context = versions.context_of(record)
    reply: ReplyMap = {
        "siblings": siblings,
        "context": context.token(bucket.context_key(key)),
        "clock": clock_of(view.node.topology, context),
        **_fallback(view),
    }
    if len(siblings) > 1 and bucket.merge:
        reply["merge"] = f"failed: {bucket.merge_failure}"
    return reply


def _fallback(view: View) -> ReplyMap:
    """Returns the reply field that warns the client that a read at this level may miss a write (R2)."""
    return {"stand_in": 1} if view.sloppy else {}


def _sibling(sibling: Sibling, wall_ms: int) -> Value:
    return {
        "value": sibling.value,
        "version": version_name(sibling),
        "stamp": sibling.stamp,
        "ttl_ms": sibling.expiry_ms - wall_ms if sibling.expiry_ms else -1,
        "type": sibling.content_type,
        "flags": sibling.flags,
    }


def content_type_of(_view: View, text: bytes) -> str:
    if len(text) > CONTENT_TYPE_BYTES_MAX or not (text.isascii() and text.decode("latin-1").isprintable()):
        raise CommandError(f"ERR a content type has at most {CONTENT_TYPE_BYTES_MAX} printable ASCII characters")
    return text.decode("ascii")


class _PutOptions(Options):
    context: bytes | None = None
    ifcurrent: Annotated[bool, ONCE] = False
    type: Annotated[str, content_type_of] = ""
    flags: int = 0
    lifetime: Annotated[Lifetime, OneOf(EX=followed(EX), PX=followed(PX), PXAT=followed(PXAT)), ONCE] = ()


def _to_put(view: View, key: Key, value: Data, options: _PutOptions) -> tuple[bytes, Write]:
    context = None if options.context is None else Context.parse(options.context, view.bucket.context_key(key))
    if not 0 <= options.flags <= FLAGS_MAX:
        raise CommandError(f"ERR flags are a number from 0 to {FLAGS_MAX}")
    expiry_ms = expiry_of(view, *options.lifetime) if options.lifetime else 0
    if options.ifcurrent and context is None:
        raise CommandError("ERR IFCURRENT needs the CONTEXT of a read: RW.GET gives it")
    return key, Write(value, options.type, options.flags, expiry_ms, context=context, if_current=options.ifcurrent)


def _is_if_current(_key: bytes, write: Write | None) -> bool:
    return write is not None and write.if_current


def _makes_siblings(_view: View, _key: bytes, write: Write | None) -> bool:
    return write is not None and write.context is not None and not write.if_current


@plan(
    prepare=_to_put,
    blind_if=lambda _key, write: not write.if_current,
    decides_if=_is_if_current,
    apart_if=_makes_siblings,
)
def rw_put(view: View, key: bytes, write: Write) -> Value:
    return _outcome(view, key, view.write(key, write), write)


class _CasOptions(Options):
    lifetime: Annotated[Lifetime, OneOf(EX=followed(EX), PX=followed(PX)), ONCE] = ()


def _swapped(
    view: View, key: Key, version: bytes, value: Data, options: _CasOptions
) -> tuple[bytes, bytes, bytes, int]:
    return key, version, value, expiry_of(view, *options.lifetime) - view.now_ms if options.lifetime else 0


@step(prepare=_swapped, conditional_if=always)
def rw_cas(view: View, key: bytes, version: bytes, value: bytes, ttl_ms: int) -> Value:
    """Sets a key only if it has this version, or is absent for an empty one. Returns the new version's name, or None."""
    is_met, _ = view.apply(key, set_if, SAME_VERSION, version, value, ttl_ms and min(view.now_ms + ttl_ms, INTEGER_MAX))
    written = versions.newest(view.read(key)) if is_met else None
    return version_name(written) if written is not None else None


def was_overtaken(context: Context | None, record: bytes) -> bool:
    """Returns whether someone else wrote between a read with this context and the put that has left this record."""
    return context is not None and contexts.unseen_dots(context, record) > 1


def knows_all(write: Write, siblings: list[Sibling]) -> bool:
    """Returns whether a writer knows all `siblings` that the key has after its write. That is so if there are none, or if the
    only sibling is the written value.
    """
    return not siblings or (len(siblings) == 1 and not write.tombstone and siblings[0].value == write.value)


def _outcome(view: View, key: Key, record: bytes, write: Write) -> Value:
    """Returns the reply to RW.PUT or RW.DEL, given the record that the write has left."""
    siblings = outlined_versions(view.bucket, record, view.wall_ms)
    context = versions.context_of(record).token(view.bucket.context_key(key)) if knows_all(write, siblings) else None
    newest = versions.newest(record)
    return {
        "version": version_name(newest) if newest is not None else None,
        "siblings": len(siblings),
        "context": context,
        **_fallback(view),
        **({"overtaken": 1} if not write.tombstone and was_overtaken(write.context, record) else {}),
    }


class _DeleteOptions(Options):
    context: Annotated[bytes | None, ONCE] = None


def _to_delete(view: View, key: Key, options: _DeleteOptions) -> tuple[bytes, Write | None]:
    if options.context is None:
        return key, None
    return key, Write(b"", tombstone=True, context=Context.parse(options.context, view.bucket.context_key(key)))


@plan(prepare=_to_delete, blind_if=always, decides_if=_is_if_current, apart_if=_makes_siblings)
def rw_del(view: View, key: bytes, write: Write | None) -> Value:
    """Deletes the versions that a context has seen, or without one all, including the siblings that a plain GET hides."""
    if write is None:
        return _outcome(view, key, view.send(key, delete)[1], DELETE)
    return _outcome(view, key, view.write(key, write), write)
