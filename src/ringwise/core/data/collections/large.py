"""All that a command may ask about how a collection is kept. Its members come from `versions`, `Elements` and `Stream`."""

from __future__ import annotations

from collections.abc import Iterator

from ringwise.core.data.collections.comparison import differing_keys
from ringwise.core.data.collections.indexed_collection import as_indexed


def is_large_collection(record: bytes) -> bool:
    return as_indexed(record) is not None


def is_only_large_collection(record: bytes) -> bool:
    """Whether the key has no value and no other type beside it."""
    return (state := as_indexed(record)) is not None and state.is_pure


def changed_members(earlier: bytes, later: bytes, content_type: str) -> Iterator[bytes] | None:
    """Their names; None unless both are large collections of this type, and one has led to the other."""
    before, after = as_indexed(earlier), as_indexed(later)
    if not (before and after and before.content_type == after.content_type == content_type):
        return None
    names = (key[after.rows.hash_bytes :] for key in differing_keys(before.rows, after.rows))
    return names if after.progress.includes(before.progress) else None
