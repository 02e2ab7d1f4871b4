"""Finds what removals have left in living collections, for the rounds of the collector (V8).

    the collector finds a collection in its index ─▶ a worker lists some of its removed members ─▶ again, until it has listed all

Each list is of the state that was found, which never changes (S10). The round checks whether a member is still the same.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import removals
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.local.shared_state import SharedState
from ringwise.core.tombstones.local_tombstones import DeadRecord

WAITING_MAX = 64  # collections, whose states stay in memory. Then the collector looks for no more


class _Run(NamedTuple):
    """A range of the removed members of one collection, by their indexes in `state.removed`."""

    state: IndexedCollection
    ranks: range


class RemovedMembers:
    """The queue of collections whose removed members are to be listed. They take turns, so a large one holds up no other."""

    def __init__(self, shared: SharedState) -> None:
        self._live = shared.buckets.live
        self._now = shared.now
        self._config = shared.config
        self._loader = shared.loader
        self.waiting: dict[bytes, _Run] = {}  # by row key

    @property
    def is_full(self) -> bool:
        return len(self.waiting) >= WAITING_MAX

    def add(self, row_key: bytes, state: IndexedCollection) -> None:
        self.waiting.setdefault(row_key, _Run(state, range(state.removed.size)))

    def find(self, limit: int, then: Callable[[list[tuple[int, DeadRecord]], int], None]) -> None:
        """Has a worker examine the next `limit` removed members. `then` gets those that were removed more than
        `collect_after_ms` ago, each with its slot, and the number of members examined.
        """
        runs: dict[bytes, _Run] = {}
        left = limit
        while self.waiting and left:
            state, ranks = self.waiting.pop(row_key := next(iter(self.waiting)))
            if row_key[:BUCKET_BYTES] in self._live:
                runs[row_key] = _Run(state, ranks[:left])
                if ranks[left:]:
                    self.waiting[row_key] = _Run(state, ranks[left:])
                left -= len(ranks[:left])
        found: list[tuple[int, DeadRecord]] = []

        def done(fault: PageUnreadable | None) -> None:
            for row_key in runs if fault else ():  # the store has it repaired (S4), and they are due again later
                self.waiting.pop(row_key, None)
            then(found, limit - left)

        before = stamp_at(self._now.wall_ms - self._config.collect_after_ms)
        self._loader.read_pages(partial(_list_due, runs, before, found), done, is_long=True)


def _list_due(runs: dict[bytes, _Run], before: int, found: list[tuple[int, DeadRecord]]) -> None:
    for row_key, (state, ranks) in runs.items():
        slot = slot_of_row(row_key)
        for name, stamp in state.removal_stamps(ranks.start, ranks.stop):
            if stamp < before:
                found.append((slot, (row_key, removals.digest_of_member(state, name), name)))
