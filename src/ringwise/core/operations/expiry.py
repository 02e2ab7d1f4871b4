"""EXPIRE and PERSIST (V7)."""

from __future__ import annotations

from math import inf

from ringwise.core.data import versions
from ringwise.core.data.counter import EXPIRY, has_expired
from ringwise.core.data.dots import DotSource
from ringwise.core.data.indexed_collection import covering
from ringwise.core.data.versions import Write
from ringwise.core.operations.change import GT, LT, NX, XX, Arguments, Change, as_int
from ringwise.core.operations.strings import DELETE_KEY, check_plain

PLAIN = 16  # a condition of GETEX: the value must be plain


class Expire(Change, frozen=True):
    """A new expiry register, which replaces the others. 0: the key never expires."""

    expiry_ms: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        context = covering(versions.registers(record))
        return dots.write(record, Write(b"", content_type=EXPIRY, expiry_ms=self.expiry_ms, context=context), stamp)


class WithExpiry(Change, frozen=True):
    """A change that may create a key in a bucket with a time to live. The expiry is a register with a stamp above the change."""

    change: Change
    expiry_ms: int

    def apply(self, dots: DotSource, record: bytes, stamp: int, wall_ms: int) -> bytes:
        changed = self.change.apply(dots, record, stamp, wall_ms)
        value = versions.visible_version(changed, wall_ms)
        if changed == record or value is None or value.expiry_ms:  # a copied key has an expiry already
            return changed
        return Expire(self.expiry_ms).apply(dots, changed, stamp + 1, wall_ms)


def expire(record: bytes, arguments: Arguments, wall_ms: int) -> Write | Change | None:
    """EXPIRE and PERSIST: (absolute expiry in wall ms, or 0 for never; conditions). An expiry in the past deletes the key."""
    expiry_ms, conditions = map(as_int, arguments)
    value = versions.visible_version(record, wall_ms)
    if conditions & PLAIN:
        check_plain(value)
    if value is None:
        return None
    old, new = value.expiry_ms or inf, expiry_ms or inf  # for GT and LT, a key without expiry lives for ever
    if (
        (conditions & NX and value.expiry_ms)
        or (conditions & XX and not value.expiry_ms)
        or (conditions & GT and new <= old)
        or (conditions & LT and new >= old)
        or (not expiry_ms and not value.expiry_ms)
    ):
        return None
    return DELETE_KEY if has_expired(expiry_ms, wall_ms) else Expire(expiry_ms)
