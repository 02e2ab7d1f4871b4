"""COPY, RENAME and MOVE: a read of one key, then a write of another (core/operations/copy.py).

In one group, that is one step (R12). Otherwise, writes to the source between the two steps are not in the copy. RENAME then
deletes what it has read, and nothing else; only after increments does it take everything, and write the target again. The RENAMEs
of one source take turns, so only one of them finds it.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated

from ringwise.core.data import versions
from ringwise.core.data.record import Sibling
from ringwise.core.operations.copy import copied_values, move_out, place, read_context
from ringwise.server.commands.buckets import numbered_bucket
from ringwise.server.errors import CommandError
from ringwise.server.exclusive import in_turn
from ringwise.server.function import Function, conditional
from ringwise.server.node_interface import Node
from ringwise.server.parser import Key, Options
from ringwise.server.run import command
from ringwise.server.view import DONE, View
from ringwise.wire.replies import Value


class _CopyOptions(Options):
    db: Annotated[Node | None, numbered_bucket] = None
    replace: bool = False


@conditional(lambda _source, _target, options: not options.replace)
@command
def copy(view: View, source: Key, target: Key, options: _CopyOptions) -> Value:
    view.target = options.db
    if source == target and (view.target is None or view.target.bucket is view.bucket):
        raise CommandError("ERR source and destination objects are the same")
    record, version = _source(view, source)
    return int(version is not None and _write(view, target, options.replace, record, version))


@partial(Function, start=in_turn)
def rename(view: View, source: Key, target: Key, *, replaces: bool = True) -> Value:
    """In between, both keys exist."""
    record, version = _source(view, source)
    if version is None:
        raise CommandError("ERR no such key")
    if is_moved := source != target and _write(view, target, replaces, record, version):
        _leave(view, source, target, record)
    return DONE if replaces else int(is_moved)


@conditional()
@partial(Function, start=in_turn, has_two_buckets=True)
def move(view: View, key: Key, target: Annotated[Node, numbered_bucket]) -> Value:
    """In between, both buckets have the key."""
    view.target = target
    if view.target.bucket is view.bucket:
        raise CommandError("ERR source and destination objects are the same")
    record, version = _source(view, key)
    if is_moved := version is not None and _write(view, key, False, record, version):
        _leave(view, key, key, record)
    return int(is_moved)


def _leave(view: View, source: Key, target: Key, record: bytes) -> None:
    """Removes the source, whose record is in the target."""
    other_bucket, view.target = view.target, None
    record = view.apply(source, move_out, read_context(record))
    if (version := versions.visible_version(record, view.wall_ms)) is not None:
        view.target = other_bucket
        _write(view, target, True, record, version)


def _source(view: View, key: Key) -> tuple[bytes, Sibling | None]:
    record = view.read(key)
    return record, versions.visible_version(record, view.wall_ms)


def _write(view: View, key: Key, replaces: bool, record: bytes, version: Sibling) -> bool:
    limit, values = view.node.config.collection_bytes_max, copied_values(record, version, view.wall_ms)
    apply = view.apply if replaces else view.apply_if
    return apply(key, place, replaces, limit, version.expiry_ms, version.flags, version.content_type.encode(), *values)
