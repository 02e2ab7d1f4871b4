"""EXPIRE and PERSIST (V7)."""

from __future__ import annotations

from math import inf

from ringwise.core.data.strings.large_string import to_keep_value, with_head
from ringwise.core.data.types.counter import has_expired
from ringwise.core.operations.strings import DELETE_KEY
from ringwise.core.operations.working_copy import GT, LT, NX, XX, WorkingCopy

PLAIN = 16  # a condition of GETEX: the value must be plain


def expire(working_copy: WorkingCopy, expiry_ms: int, conditions: int = 0) -> tuple[bool, bytes | None]:
    """Sets the key's expiry if `conditions`, such as NX or GT, are met. 0 removes the expiry, and a past time deletes the
    key.

    Returns whether the key was changed, and the value that GETEX replies. GETEX passes the condition PLAIN: the key must hold
    a string.
    """
    record = working_copy.whole()
    if (large := to_keep_value(record)) is None:
        return _expire(working_copy, expiry_ms, conditions)
    head, pages = large
    working_copy.record = head  # so that the value is neither copied nor sent
    try:
        is_set, value = _expire(working_copy, expiry_ms, conditions)
    finally:
        working_copy.record = record if working_copy.record == head else with_head(record, working_copy.record, pages)
    return is_set, pages[:] if value is not None and conditions & PLAIN else value


def _expire(working_copy: WorkingCopy, expiry_ms: int, conditions: int) -> tuple[bool, bytes | None]:
    if not conditions and expiry_ms > working_copy.now_ms:  # It needs neither the value nor its old expiry.
        if exists := working_copy.exists():
            working_copy.expire(expiry_ms)
        return exists, None
    value = working_copy.string() if conditions & PLAIN else working_copy.visible()
    if value is None:
        return False, None
    old, new = value.expiry_ms or inf, expiry_ms or inf  # for GT and LT, a key without expiry lives for ever
    stays_unchanged = (
        (conditions & NX and value.expiry_ms)
        or (conditions & XX and not value.expiry_ms)
        or (conditions & GT and new <= old)
        or (conditions & LT and new >= old)
        or (not expiry_ms and not value.expiry_ms)
    )
    if stays_unchanged:
        return False, value.value
    if has_expired(expiry_ms, working_copy.now_ms):
        working_copy.write(DELETE_KEY)
    else:
        working_copy.expire(expiry_ms)
    return True, value.value
