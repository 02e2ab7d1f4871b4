"""Changes with a condition on the present value: SET with NX, XX or IFEQ, DELEX and HSETNX.

Each returns whether its condition was met. If not, it writes nothing. The rule `conditions` of a bucket says whether they make
their key linearizable (R7).
"""

from __future__ import annotations

from ringwise.core.data.merging import reading, versions
from ringwise.core.operations.hashes import hash_set
from ringwise.core.operations.strings import delete, set_
from ringwise.core.operations.working_copy import NX, XX, WorkingCopy

EQUAL, DIFFERENT, SAME_VERSION = 16, 32, 64  # conditions beside NX and XX


def _meets(working_copy: WorkingCopy, condition: int, expected: bytes) -> bool:
    if condition & (NX | XX):
        return (working_copy.visible() is None) == bool(condition & NX)
    value = working_copy.string()
    if condition & SAME_VERSION:
        return expected.decode("latin-1") == (versions.version_name(value) if value else "")
    return (value is not None and value.value == expected) == bool(condition & EQUAL)


def set_if(
    working_copy: WorkingCopy,
    condition: int,
    expected: bytes,
    value: bytes,
    expiry_ms: int = 0,
    keeps_expiry: bool = False,
    returns_old: bool = False,
) -> tuple[bool, bytes | None]:
    """Sets the key if `condition`, such as NX or equality with `expected`, is met. With `returns_old`, it returns the old value,
    too.
    """
    old = working_copy.string() if returns_old else None
    if is_met := _meets(working_copy, condition, expected):
        set_(working_copy, value, expiry_ms, keeps_expiry)
    return is_met, old.value if old else None


def delete_if(working_copy: WorkingCopy, condition: int, expected: bytes) -> bool:
    return _meets(working_copy, condition, expected) and working_copy.visible() is not None and delete(working_copy)


def hash_set_new(working_copy: WorkingCopy, bytes_max: int, field: bytes, value: bytes) -> bool:
    is_new = field not in (reading.fields(working_copy.record, working_copy.wall_ms) or ())
    return is_new and bool(hash_set(working_copy, bytes_max, field, value))
