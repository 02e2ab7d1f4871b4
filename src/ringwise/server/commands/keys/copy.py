"""COPY, RENAME and MOVE: a read of one key, then a write of another (core/operations/copy.py).

In one group, that is one step (R12), and so is any RENAME with a majority (R17). Otherwise, writes to the source between the
two steps are not in the copy. RENAME then deletes what it has read, and nothing else; only after increments does it take
everything, and write the target again. Removals follow to the target. The RENAMEs of one source exclude each other, so only one
of them finds it. A large collection is staged first (V11).
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Annotated

from ringwise.core.config import WHOLE_BYTES
from ringwise.core.data.collections.collection_sync import RECORD_BYTES_MAX
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.record import size_of
from ringwise.core.data.types.or_map import LIST
from ringwise.core.errors import CopyTooLarge
from ringwise.core.operations.copy import (
    WITH_SORT_KEYS,
    copied_entries,
    copied_values,
    has_later_increments,
    move_out,
    place,
    read_context,
)
from ringwise.core.operations.large_copy import content_of
from ringwise.server.commands.admin.buckets import numbered_bucket
from ringwise.server.errors import CommandError
from ringwise.server.execute.function import always
from ringwise.server.execute.large_copies import place_large
from ringwise.server.execute.parser import Key, Options
from ringwise.server.execute.plan import PlanView, after_writes
from ringwise.server.execute.renaming import Renaming
from ringwise.server.execute.shapes import plan
from ringwise.server.execute.view import DONE, View
from ringwise.server.node_interface import Node
from ringwise.wire.replies import Value

_SAME = "ERR source and destination objects are the same"
_NO_MOVE = "ERR MOVE is not allowed, because no transaction spans two buckets; use COPY key key DB n, and then DEL"


class _CopyOptions(Options):
    db: Annotated[Node | None, numbered_bucket] = None
    replace: bool = False


def _is_elsewhere(view: View, bucket: Node | None) -> bool:
    return bucket is not None and bucket.bucket is not view.bucket


@plan(
    reads=True,
    copies=True,
    target_conditional_if=lambda _source, _target, options: not options.replace,
    apart_if=lambda view, _source, _target, options: _is_elsewhere(view, options.db),
)
def copy(view: View, source: Key, target: Key, options: _CopyOptions) -> Value:
    if source == target and not _is_elsewhere(view, options.db):
        raise CommandError(_SAME)
    view.fetch([source])
    if (size := _place_large(view, source, target, options.db, options.replace)) is not None:
        return int(size > 0)
    return int(_place(view, view.read(source), target, options.db, options.replace))


@plan(reads=True, copies=True, moves=True)
def rename(view: View, source: Key, target: Key, *, replaces: bool = True) -> Value:
    """Runs RENAME, or RENAMENX unless `replaces`. Outside a step, both keys exist briefly, as the target is written first."""
    view.exclude(source, lasts=True)
    view.fetch([source])
    is_moved = source != target and _move(view, source, target, None, replaces)
    if not is_moved and view.visible(source) is None:
        raise CommandError("ERR no such key")
    return DONE if replaces else int(is_moved)


rename_new = replace(rename.variant(replaces=False), target_conditional_if=always)


@plan(reads=True, apart_if=always)
def move(view: View, key: Key, bucket: Annotated[Node, numbered_bucket]) -> Value:
    """Moves a key to another bucket, and returns 1, or 0 if the key is absent or that bucket has it. Both buckets have the
    key in between, so MOVE is refused unless availability was chosen (R23).
    """
    if not _is_elsewhere(view, bucket):
        raise CommandError(_SAME)
    if isinstance(view, PlanView) and not view.bucket.prefers_availability(view.call.level):
        raise CommandError(_NO_MOVE)
    view.exclude(key, lasts=True)
    view.fetch([key])
    return int(_move(view, key, key, bucket, False))


def _move(view: View, source: bytes, target: bytes, bucket: Node | None, replaces: bool) -> bool:
    """Copies the source, which the caller has fetched, to the target, and then deletes the source. Returns False if the
    source is absent, or if the target exists and `replaces` is False.
    """
    record = view.read(source)
    to = bucket or view.node
    if (shown := view.visible(source)) is None:
        return False
    size = _place_large(view, source, target, bucket, replaces, moves=True)
    may_follow = not (view.is_atomic or reading.is_plain(shown))
    if not (_place(view, record, target, bucket, replaces) if size is None else size):
        return False
    if not isinstance(view, PlanView):
        view.delete([source])
        return True
    view.insist()
    renaming = Renaming(view, shown.content_type, source, target, to, (view.visible(source) or shown).expiry_ms)
    if size:
        with after_writes(1, "of 2 keys were written"):
            renaming.end_large(record)
        return True
    last, _ = view.send(source, move_out, context := read_context(record))
    if has_later_increments(last, context) and _place(view, last, target, bucket, True):
        return True
    if may_follow and not versions.has_seen_all(record, last):
        with after_writes(1, "of 2 keys were written"):
            renaming.end(record, last)
    return True


def _place_large(
    view: View, source: bytes, target: bytes, bucket: Node | None, replaces: bool, *, moves: bool = False
) -> int | None:
    """Copies a large collection to the target (V11), and returns how many versions the target got, or 0 if it was not
    written. Returns None if the caller has to copy the source in one step, and raises CopyTooLarge if the source is too large
    for that.
    """
    if (shown := view.visible(source)) is None or reading.is_plain(shown):
        return None
    record = view.read(source)
    at_once = max(view.node.config.collection_limit(in_pages=False), WHOLE_BYTES)
    content = partial(content_of, shown.content_type, record, view.wall_ms)
    size = place_large(
        view,
        target,
        [source],
        size_of(record),
        content,
        to=bucket,
        replaces=replaces,
        expiry_ms=shown.expiry_ms,
        moves=moves,
    )
    # Increments may add half of the limit, and the copy has only their sums.
    if size is None and size_of(record) > min(at_once * 3 // 2, RECORD_BYTES_MAX):
        raise CopyTooLarge(at_once)
    return size


def _place(view: View, record: bytes, target: bytes, bucket: Node | None, replaces: bool) -> bool:
    """Writes the live value of a record to the target in one step, and returns whether it was written."""
    if (version := reading.visible_version(record, view.wall_ms)) is None:
        return False
    flags = version.flags
    copied = partial(copied_values, record, version)
    if version.content_type == LIST.entry:  # S13: a merge knows the elements by their sort keys.
        flags = WITH_SORT_KEYS
        copied = partial(copied_entries, record)
    values = view.at_length(copied, view.wall_ms)
    limit = view.node.config.collection_limit((bucket or view).bucket.has_pages)
    head = replaces, limit, version.expiry_ms, flags, version.content_type.encode()
    before, after = view.send(target, place, *head, *values, to=bucket, agreed=not replaces)
    return replaces or before != after
