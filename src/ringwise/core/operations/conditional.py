"""Changes with a condition on the present value: SET with NX, XX or IFEQ, DELEX, HSETNX, and what lock libraries do.

They make sense only where all operations on a key take effect one after another (R7), so the commands run them at the level
`linearizable`. If the condition is not met, nothing is written, and the states before and after are equal.
"""

from __future__ import annotations

from ringwise.core.data import versions
from ringwise.core.data.versions import Write
from ringwise.core.operations.change import NX, XX, Arguments, Change, as_bytes, as_int
from ringwise.core.operations.counters import increment
from ringwise.core.operations.expiry import Expire
from ringwise.core.operations.maps import hash_set
from ringwise.core.operations.strings import check_plain, delete_present, set_

EQUAL, DIFFERENT, SAME_VERSION = 16, 32, 64  # conditions beside NX and XX
ADDS = 1  # `expire_if` adds to the time that is left
EXPIRING = 2  # `expire_if` changes only a key that expires


def _meets(record: bytes, condition: int, expected: bytes, wall_ms: int) -> bool:
    value = versions.visible_version(record, wall_ms)
    if condition & SAME_VERSION:
        check_plain(value)
        return expected.decode("latin-1") == (versions.version_name(value) if value is not None else "")
    if condition & (EQUAL | DIFFERENT):
        check_plain(value)
        is_equal = value is not None and value.value == expected
        return is_equal if condition & EQUAL else not is_equal
    return value is None if condition & NX else not condition & XX or value is not None


def set_if(record: bytes, arguments: Arguments, wall_ms: int) -> Write | None:
    """SET with a condition: (condition, expected value, and the arguments of `set_`)."""
    condition, expected, *rest = arguments
    write = set_(record, rest, wall_ms)  # first, since it refuses GET of another type
    return write if _meets(record, as_int(condition), as_bytes(expected), wall_ms) else None


def delete_if(record: bytes, arguments: Arguments, wall_ms: int) -> Write | None:
    """DELEX: (condition, expected value)."""
    condition, expected = arguments
    return delete_present(record, wall_ms) if _meets(record, as_int(condition), as_bytes(expected), wall_ms) else None


def expire_if(record: bytes, arguments: Arguments, wall_ms: int) -> Change | None:
    """Extends a lock: (expected value, time to live in ms, ADDS and EXPIRING)."""
    expected, ttl_ms, options = arguments
    value = versions.visible_version(record, wall_ms)
    check_plain(value)
    if value is None or value.value != expected or (as_int(options) & EXPIRING and not value.expiry_ms):
        return None
    start_ms = value.expiry_ms if as_int(options) & ADDS else wall_ms
    return Expire(start_ms + as_int(ttl_ms))


def extended_from_now(arguments: Arguments, lag_ms: int) -> Arguments:
    """The arguments for an `expire_if` that runs at a time which is `lag_ms` ago, so that the lock lasts from now on."""
    expected, ttl_ms, options = arguments
    return arguments if as_int(options) & ADDS else (expected, as_int(ttl_ms) + lag_ms, options)


def hash_set_new(record: bytes, arguments: Arguments, wall_ms: int) -> Change | None:
    """HSETNX: (most bytes, field, value)."""
    present = versions.fields(record, wall_ms)
    if present is not None and arguments[1] in present:
        return None
    return hash_set(record, arguments, wall_ms)


def increment_present(record: bytes, arguments: Arguments, wall_ms: int) -> Change | None:
    """INCRBY of a key that exists, with the arguments of `increment`."""
    return None if versions.visible_version(record, wall_ms) is None else increment(record, arguments, wall_ms)
