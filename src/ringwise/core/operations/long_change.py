"""An operation on very many members changes its working copy part by part, and pauses in between (B6). It is still one step."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ringwise.core.errors import Cause, Failure, OverLimit
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import parts, pause

AT_ONCE = 2_000  # members or elements: a few milliseconds. It is even, so that pairs stay together
WHOLE_BYTES_MAX = 62 * 1024 * 1024  # of a collection from which one step may remove any number of members
REMOVED_MAX = 100_000  # from a larger list or stream. The delta names each one
SCATTERED_SHARE = 10  # a range of a sorted set may have this part of that, since each member changes another page
TOO_MANY = "a transaction or script cannot remove so many members from such a large collection"


def check_removal(size_bytes: int, count: int, *, is_scattered: bool = False) -> None:
    """Raises OverLimit if removing `count` members at once from a collection of `size_bytes` would take too much memory. The
    limit is lower if they are scattered over its pages.
    """
    if size_bytes > WHOLE_BYTES_MAX and count > (limit := REMOVED_MAX // (SCATTERED_SHARE if is_scattered else 1)):
        raise OverLimit(
            f"{TOO_MANY}, the limit is {limit}; trim it by a command of its own, outside a MULTI or a script",
            Cause.TOO_LARGE,
        )


def too_much(size_bytes: int, limit_bytes: int) -> str:
    return f"a transaction may change {limit_bytes} bytes, and this one would change {size_bytes}"


def is_too_large(failure: Failure) -> bool:
    """Returns whether this node or another has refused a step because it would change too much data."""
    return failure.cause == Cause.TOO_LARGE


def in_parts[T](
    working_copy: WorkingCopy,
    items: Sequence[T],
    change: Callable[[Sequence[T]], int | None],
    first: Callable[[Sequence[T]], int | None] | None = None,
    at_once: int = 0,
) -> int:
    """Calls `change` on one slice of `items` after another, and returns the sum of the results.

    `first`, if given, replaces `change` for the first slice. Other work may run between slices. A Failure undoes all changes.
    """
    before = working_copy.record
    total = 0
    pause()
    try:
        for at, part in enumerate(parts(items, at_once or AT_ONCE)):
            total += (first if first and not at else change)(list(part)) or 0
    except Failure:
        working_copy.record = before
        raise
    return total
