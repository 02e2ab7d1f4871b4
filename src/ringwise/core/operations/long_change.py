"""An operation on very many members changes its draft part by part, and pauses in between (B6). It is still one step."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from ringwise.core.errors import Failure
from ringwise.core.operations.draft import Draft
from ringwise.core.slices import pause

T = TypeVar("T")

AT_ONCE = 2_000  # members or elements: a few milliseconds. It is even, so that pairs stay together


def in_parts(
    draft: Draft,
    items: Sequence[T],
    change: Callable[[Sequence[T]], int | None],
    first: Callable[[Sequence[T]], int | None] | None = None,
    at_once: int = 0,
) -> int:
    """Returns the sum of the results. `first` takes the place of `change` for the first part. A Failure undoes all parts."""
    before, total, size = draft.record, 0, at_once or AT_ONCE
    try:
        for at in range(0, len(items), size):
            pause()
            total += (first if first and not at else change)(items[at : at + size]) or 0
    except Failure:
        draft.record = before
        raise
    return total
