"""All that a command may ask about how a collection is kept. Its members come from `reading`, `Elements` and `Stream`."""

from __future__ import annotations

from collections.abc import Iterator

from ringwise.core.data.causal_context import Context, Progress
from ringwise.core.data.collections.bodies import rows_of
from ringwise.core.data.collections.comparison import differing_keys
from ringwise.core.data.collections.deltas import combine_encoded
from ringwise.core.data.collections.head import is_inline
from ringwise.core.data.collections.indexed_collection import as_indexed, new_body, type_of
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.collections.rows import Rows
from ringwise.core.data.merging.linearizable import LINEARIZABLE_DOT, has_linearizable_flag
from ringwise.core.data.record import encoded, unpack


def is_large_collection(record: bytes) -> bool:
    return as_indexed(record) is not None


def is_only_large_collection(record: bytes) -> bool:
    """Returns whether the record is a large collection, and the key has no plain value and no other type beside it."""
    return (state := as_indexed(record)) is not None and state.is_pure


def changed_members(earlier: bytes, later: bytes, content_type: str) -> Iterator[bytes]:
    """Returns the names of the members of one type whose versions differ between two records. Shared pages are not read."""
    before = _rows_of(earlier, content_type)
    after = _rows_of(later, content_type)
    return (key[after.hash_bytes :] for key in differing_keys(before, after))


def _rows_of(record: bytes, content_type: str) -> Rows:
    if (state := as_indexed(record)) is not None:
        return rows_of(state, content_type)
    versions = [each for each in unpack(record).siblings if type_of(each) == content_type]
    return new_body(content_type, versions, Snapshot()).rows


def changes_unseen_by(context: Context, record: bytes) -> bytes | None:
    """Returns what a copy that has seen `context` must merge to catch up with `record`.

    A small record is returned whole. For a large collection, the result is a delta, b"" if the copy lacks nothing, or None if
    the collection no longer remembers all the changes.
    """
    flag = [LINEARIZABLE_DOT] * has_linearizable_flag(record)  # no context has it (V10)
    state = as_indexed(record)
    seen = Progress.of(Context([*flag, *context.vector], context.cloud))
    if state is None or is_inline(state):
        return encoded(record)
    if seen.includes(state.progress):
        return b""
    missed = state.revisions.missed_by(seen)
    return None if missed is None else combine_encoded([each.delta for each in missed])
