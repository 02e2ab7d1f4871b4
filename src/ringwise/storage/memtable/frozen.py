"""What a store hands over to a flush (flush.py, pages/flush.py)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from ringwise.core.data.collections.tree import Tree
from ringwise.storage.bulk.ingested import IngestedRows
from ringwise.storage.engine import Pairs


class Staging(NamedTuple):
    """A request to store the pages of a collection that is still being built, and that no head names yet."""

    key: bytes  # the storage key of its head
    trees: Sequence[Tree]
    then: Callable[[list[Tree] | BaseException], None]


class FrozenMemtable(NamedTuple):
    """Everything that one flush writes. It takes no further writes."""

    tables: list[dict[bytes, bytes]]  # by slot
    log_offset: int
    frozen_ms: float
    summaries: Callable[[], Iterator[Pairs]]
    ingested: IngestedRows
    stagings: list[Staging]
    paged: Mapping[bytes, int]  # the slot of each row whose record has pages, or replaces one that had some
    damaged: Mapping[bytes, int]  # the slot of each row whose record was lost, even if a new one has replaced it
    uncached: Collection[int]  # The flush adds no keys of these slots to the cache.
