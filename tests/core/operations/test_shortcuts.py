"""The functions for the usual case give the bytes and the results of the general ones."""

from random import Random

import pytest
from tests.core.changes import BUCKET, Stopped
from tests.core.forms import ALWAYS, NEVER, opening

from ringwise.core.data import record as records
from ringwise.core.data.collections.collection_changes import covering
from ringwise.core.data.collections.ended_members import Bulk
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.record import unpack
from ringwise.core.data.types import or_map
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.errors import Failure
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import counters, expiry, hashes, sets, sorted_sets, strings
from ringwise.core.operations.working_copy import WorkingCopy


class GeneralDots(DotSource):
    def replace(self, old, new, replaced, *rest):
        if bulk := next((each for each in replaced or () if type(each) is Bulk), None):
            rows = [each for each in unpack(old).siblings if each.content_type.startswith(bulk.role)]
            replaced = [*filter(bulk.sieve.takes, rows), *(each for each in replaced if each is not bulk)]
        return self.write_each(old, new, None if replaced is None else covering(replaced), *rest)

    def replace_one(self, old, role, value, *rest):
        return self.replace(old, [(role, value)], *rest)


def draw(rng, kind, wall_ms):
    one, other = rng.choices([b"", b"a", b"ab", b"b", b"c"], k=2)
    score = score_bytes(rng.randrange(3))
    by_kind = [
        [
            (counters.increment, rng.choice([b"2", b"2", b"-2"])),
            (counters.increment_once, 1, one, 1),
            (strings.set_, b"5"),
        ],
        [(sets.set_add, 0, one), (sets.set_add, 0, one, other), (sets.set_remove, one)],
        [
            (hashes.hash_set, 0, one, b"1", other, b"2"),
            (hashes.hash_increment, 0, one, b"3"),
            (hashes.hash_remove, one),
        ],
        [
            (sorted_sets.score_set, 0, rng.choice([0, 1, 2, 20]), one, score),
            (sorted_sets.score_increment, 0, 0, one, score),
            (sorted_sets.score_remove, one),
        ],
    ]
    rare = [(strings.delete,), (expiry.expire, wall_ms + 3), (expiry.expire, wall_ms + 50), *rng.choice(by_kind)]
    return rng.choice(rare if rng.random() < 0.3 else by_kind[kind])


def history(seed, source):
    """Of three nodes that change one key, and now and then hear of each other."""
    rng, told = Random(seed), []
    nodes, states = [source(bytes([i]) * 6, b"inc1") for i in range(3)], [b""] * 3
    for wall_ms in range(1000, 1040):
        at, other = rng.randrange(3), rng.randrange(3)
        if rng.random() < 0.6:
            states[at] = versions.merge(states[at], states[other])
        if rng.random() < 0.05:
            nodes[at].retire(states[at])
        clock = Stopped(0, stamp_at(wall_ms - 2 * at))
        working_copy = WorkingCopy(states[at], wall_ms, wall_ms, nodes[at], clock, BUCKET)
        try:
            result = working_copy.apply(*draw(rng, seed % 4, wall_ms))
        except Failure as failure:
            result = type(failure)
        states[at] = working_copy.record
        assert working_copy.exists() is (working_copy.visible() is not None)
        assert records.unpack(working_copy.record) == records.decode(
            bytes(bytearray(records.encoded(working_copy.record)))
        )
        scores = reading.scores(working_copy.record, wall_ms + 5)
        told.append((result, records.encoded(working_copy.record), scores and dict(scores)))
    return told


@pytest.mark.parametrize("form", [NEVER, ALWAYS])
def test_shortcuts_give_the_same_records_and_results(form, monkeypatch):
    with opening(form):
        fast = [history(seed, DotSource) for seed in range(60)]
        monkeypatch.setattr(reading, "versions_for", lambda *_: None)
        monkeypatch.setattr(or_map, "plain_scores", lambda *_: None)
        monkeypatch.setattr(counters, "_begun_at_zero", lambda *_: None)
        for seed, told in enumerate(fast):
            assert told == history(seed, GeneralDots), seed


@pytest.mark.parametrize("parts", [(3,), (1, 2), (0.5, 2), (2, 1)])
def test_a_large_sorted_set_is_in_order_before_its_first_range_is_read(parts):
    working_copy = WorkingCopy(b"", 1000, 1000, DotSource(bytes(6), b"inc1"), Stopped(0, stamp_at(1000)), BUCKET)
    for number, part in enumerate(parts):
        members = [(b"%d:%d" % (number, i), score_bytes(i)) for i in range(int(part * 500) - 1)]
        sorted_sets.score_set(working_copy, 0, 0, *(each for pair in members for each in pair))
    assert working_copy.record.derived is not None
