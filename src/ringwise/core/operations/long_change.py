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
) -> int:
    """Returns the sum of the results. `first` takes the place of `change` for the first part. A Failure undoes all parts."""
    before, total = draft.record, 0
    try:
        for at in range(0, len(items), AT_ONCE):
            pause()
            total += (first if first and not at else change)(items[at : at + AT_ONCE]) or 0
    except Failure:
        draft.record = before
        raise
    return total
