"""The steps of a copy that is too large for one frame (V11). The owners of the target have staged its members before."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from ringwise.core.consistency import Level
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.collections.building import Content, NewVersion, placed
from ringwise.core.data.collections.head import gets_head, is_inline
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.rows import Rows
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import MARK_DOT
from ringwise.core.data.types import stream_rows
from ringwise.core.data.types.combinations import Combination, any_set_in
from ringwise.core.data.types.or_list import EDITED, elements
from ringwise.core.data.types.or_map import (
    HASH,
    LIST,
    SORTED,
    STREAM,
    entry_of,
    score_bytes,
)
from ringwise.core.data.types.or_set import MARK, MEMBER, deleted_below, mark_value
from ringwise.core.data.types.or_stream import Stream, stream_in
from ringwise.core.errors import Busy, Interrupted
from ringwise.core.fibers import Work
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.streams import copied_group
from ringwise.core.operations.strings import delete
from ringwise.core.slices import pause

NOT_STAGED = "the owners of the target have changed during the copy, nothing was done; try again"


class Unstaged(Interrupted):
    """Ends a step that has to make a copy of its own keys. It runs again when `stage` has called back."""

    def __init__(self, stage: Callable[[Level, Work], None], is_first: bool) -> None:
        self.stage = stage
        self.is_first = is_first  # else the keys have changed during a copy, so they must stay reserved during this one


# -- what is copied


def content_of_result(role: str, result: Combination) -> Content:
    def new(_actor: bytes, _stamp: int) -> Iterator[NewVersion | None]:
        for name, score in result.candidates:
            yield None if score is None else (role, name if role == MEMBER else entry_of(name, score_bytes(score)))

    return Content(role, new, result.is_by_hash)


def content_of(role: str, record: bytes, wall_ms: int) -> Content:
    """Of a record that shows a collection with this content type."""
    if role == HASH.entry:
        fields = versions.fields_in(HASH, record, wall_ms)
        return Content(role, lambda _actor, _stamp: fields.copied(), isinstance(fields.by_name, Rows))
    if role == LIST.entry and (all_ := elements(record, wall_ms)) is not None:
        return Content(role, lambda _actor, _stamp: ((role, each.value) for each in all_.each_entry()), flags=EDITED)
    if role == STREAM.entry and (stream := stream_in(record, wall_ms)) is not None:
        return Content(role, partial(_of_stream, stream))
    operand = any_set_in(record, wall_ms)
    assert operand is not None, "it has none of the other types"
    content = content_of_result(role, Combination(operand.by_hash(), operand.size))
    index = versions.fields_in(SORTED, record, wall_ms).in_order if role == SORTED.entry else None
    return content._replace(derived=index) if isinstance(index, Tree) else content


def _of_stream(stream: Stream, actor: bytes, _stamp: int) -> Iterator[NewVersion]:
    """The cursors of its groups have seen all rows of the copy."""
    for row in stream.rows(stream_rows.CONSUMERS, stream_rows.ENTRIES):
        if (value := row.value).startswith(stream_rows.GROUPS):
            group = stream_rows.group_in(copied_group(stream, stream.group_of(row)))
            cursor = stream_rows.Cursor(group.last, stream_rows.NO_EPOCH, [(actor, stream.size)], [])
            value = stream_rows.Group(group.name, group.read, [cursor]).value()
        yield STREAM.entry, value
    yield STREAM.entry, stream.head()._replace(epoch=stream_rows.NO_EPOCH).value()


# -- at the target


def is_absent(draft: Draft) -> bool:
    return not draft.exists()


def has_placed(draft: Draft, actor: bytes) -> bool:
    """Whether the key has ever got the body with this actor."""
    return versions.seen_dots(draft.record).has_actor(actor)


def place_staged(draft: Draft, actor: bytes, replaces: bool, expiry_ms: int) -> bool:
    """As `copy.place`, for the body with this actor."""
    if not replaces and draft.exists():
        return False
    place_body(draft, actor, expiry_ms or (0 if draft.exists() else draft.default_expiry_ms))
    return True


def place_body(draft: Draft, actor: bytes, expiry_ms: int) -> None:
    pause()  # so no later step shares its write, which the other owners could not make from the body
    body, old = draft.bucket.staged.get(draft.bucket.row_key(actor)), draft.record
    if body is None or has_placed(draft, actor):
        raise Busy(NOT_STAGED)
    if not body.rows.size:
        delete(draft)
        return
    stamp = body.totals.stamp
    draft.clock.follow(stamp, draft.now_ms)
    # The mark is that of `maps.replace_all`. But a DEL that came during the copy must not delete its members.
    earlier = [each for each in versions.living_versions(old) if deleted_below([each]) <= stamp]
    mark = mark_value(earlier, versions.max_stamp(old) if body.kind else 0)
    draft.record = draft.dots.replace(old, [(MARK, mark)], None, max(stamp, draft.stamp or draft.clock.issue()))
    if expiry_ms:
        draft.expire(expiry_ms)
    rest, seen = as_indexed(draft.record), versions.seen_dots(draft.record)
    seen.update(versions.seen_dots(body))
    seen.add([MARK_DOT] * draft.marks)  # afterwards, the other owners could not make the state from the body
    missing = rest.progress.missing if rest else ()
    state = placed(body, versions.living_versions(draft.record), Progress.of(seen, missing))
    is_small = is_inline(state) or not gets_head(state)
    draft.record = indexed_collection.encode(state.state(), missing) if is_small else state
