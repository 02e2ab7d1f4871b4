"""V4: a comparison of ranges gives the bytes of the join, also if the reader changes meanwhile."""

from random import Random

import pytest
from tests.core.data.random_changes import KINDS, as_bytes, changed
from tests.core.forms import ALWAYS, opening, tiny_pages

from ringwise.core.data import record as records
from ringwise.core.data.collections import reconciliation
from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large
from ringwise.core.data.collections.reconciliation import Reconciliation, answer, ranges_in
from ringwise.core.data.merging import long_join, versions
from ringwise.core.data.merging.dots import DotSource

__all__ = ["tiny_pages"]


def joined(one, other):
    return records.encode(versions.merge_states(records.unpack(one), records.unpack(other)))


@pytest.mark.parametrize("kind", KINDS)
def test_ranges_give_the_join(kind, monkeypatch):
    for name, value in {"FEW": 1, "PARTS": 2, "RANGES_MAX": 3, "DROPPED_MAX": 3, "ANSWER_BYTES": 300}.items():
        monkeypatch.setattr(reconciliation, name, value)
    monkeypatch.setattr(long_join, "CHUNK_MEMBERS", 2)
    rng, times, compared = Random(1), iter(range(1000, 10**6)), 0
    here, there = DotSource(b"node01", b"inc1"), DotSource(b"node02", b"inc1")

    def after_changes(state, dots, count):
        for _ in range(count):
            state = changed(rng, kind, state, dots, next(times))[0]
        return state

    with opening(ALWAYS):
        for _ in range(80):
            common = after_changes(b"", here, 20)
            local = after_changes(common, here, rng.randrange(4))
            later = after_changes(local, here, rng.randrange(4))
            theirs = after_changes(indexed_if_large(as_bytes(rng.choice((common, later)))), there, rng.randrange(15))
            if not all(isinstance(each, IndexedCollection) for each in (local, later, theirs)):
                continue
            ranges, compared = Reconciliation(rng.choice((local, b""))), compared + 1
            for _ in range(rng.randrange(3)):  # about a state that the owner then forgets
                ranges.take(answer(later, ranges_in(ranges.question())))
            while not (ranges.is_done and ranges.head == theirs):
                ranges.take(answer(theirs, ranges_in(ranges.question())))
            state = ranges.mirror()
            assert as_bytes(state) == as_bytes(theirs)
            for mine in (local, later):
                for part in long_join.chunks_of_join(state, rng.choice((mine, indexed_if_large(as_bytes(mine))))):
                    state = part(state)
                assert as_bytes(state) == joined(mine, theirs) == as_bytes(versions.merge(mine, theirs))
    assert compared > 40
