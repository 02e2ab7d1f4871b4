"""Changes with a condition on the present value: SET with NX, XX or IFEQ, DELEX and HSETNX.

Each returns whether its condition was met. If not, it writes nothing. The rule `conditions` of a bucket says whether they make
their key linearizable (R7).
"""

from __future__ import annotations

from ringwise.core.data.merging import versions
from ringwise.core.operations.draft import NX, XX, Draft
from ringwise.core.operations.hashes import hash_set
from ringwise.core.operations.strings import delete, set_

EQUAL, DIFFERENT, SAME_VERSION = 16, 32, 64  # conditions beside NX and XX


def _meets(draft: Draft, condition: int, expected: bytes) -> bool:
    if condition & (NX | XX):
        return (draft.visible() is None) == bool(condition & NX)
    value = draft.string()
    if condition & SAME_VERSION:
        return expected.decode("latin-1") == (versions.version_name(value) if value else "")
    return (value is not None and value.value == expected) == bool(condition & EQUAL)


def set_if(
    draft: Draft,
    condition: int,
    expected: bytes,
    value: bytes,
    expiry_ms: int = 0,
    keeps_expiry: bool = False,
    returns_old: bool = False,
) -> tuple[bool, bytes | None]:
    """Also returns the old value, if that is asked for."""
    old = draft.string() if returns_old else None
    if is_met := _meets(draft, condition, expected):
        set_(draft, value, expiry_ms, keeps_expiry)
    return is_met, old.value if old else None


def delete_if(draft: Draft, condition: int, expected: bytes) -> bool:
    return _meets(draft, condition, expected) and draft.visible() is not None and delete(draft)


def hash_set_new(draft: Draft, bytes_max: int, field: bytes, value: bytes) -> bool:
    is_new = field not in (versions.fields(draft.record, draft.wall_ms) or ())
    return is_new and bool(hash_set(draft, bytes_max, field, value))
