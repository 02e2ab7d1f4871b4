"""Collections change by deltas (V3): that gives the bytes of the join, and whoever holds a state goes on seeing it."""

from random import Random

import pytest
from tests.core.changes import BUCKET, Stopped
from tests.core.data.random_changes import KINDS, LIMIT, as_bytes, changed, draw, shown
from tests.core.forms import ALWAYS, NEVER, opening, tiny_pages

from ringwise.core.data import record as records
from ringwise.core.data.collections import collection_sync, deltas
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.errors import CollectionTooLarge
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import hashes, sorted_sets
from ringwise.core.operations.working_copy import WorkingCopy

__all__ = ["tiny_pages"]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(8))
def test_changes_of_pages_give_the_bytes_of_the_join(kind, seed):
    """Three writers. Their deltas are repeated, lost and reordered, and some steps are undone. Odd seeds are mostly calm."""
    rng, trouble = Random(seed), 0.01 if seed % 2 else 0.3
    sources = [DotSource(bytes([number]) * 6, b"inc1") for number in range(4)]
    states, joins, under_way, held = [b""] * 3, [b""] * 3, [[], [], []], []

    def receive(at, wire):
        with opening(ALWAYS):
            states[at] = versions.merge(states[at], wire)
        joins[at] = records.encode(versions.merge_states(records.unpack(joins[at]), records.unpack(wire)))
        assert as_bytes(states[at]) == joins[at]

    with opening(NEVER):
        first = b""
        for _ in range(20):
            first = changed(rng, kind, first, sources[3], 900)[0]
    for at in range(3):
        receive(at, first)
    for wall_ms in range(1000, 1150):
        at, step = rng.randrange(3), rng.random()
        before, twin = states[at], DotSource(sources[at].prefix[:6], b"inc1", sources[at].next_epoch)
        with opening(ALWAYS):
            after, result = changed(Random(step), kind, before, sources[at], wall_ms)
        with opening(NEVER):
            expected = changed(Random(step), kind, joins[at], twin, wall_ms)
        assert (as_bytes(after), result) == expected
        held.append((after, expected[0], wall_ms))
        if after != before and rng.random() > 0.1:
            states[at], joins[at] = after, expected[0]
            for other in {0, 1, 2} - {at}:
                copies = rng.choice((0, 2)) if rng.random() < trouble else 1
                under_way[other] += [collection_sync.as_sent(before[:8], after)[1]] * copies
        for other, queue in enumerate(under_way):
            while queue and rng.random() > trouble:
                receive(other, queue.pop(rng.randrange(len(queue)) if rng.random() < trouble else 0))
            if rng.random() < 0.03:
                receive(other, records.encoded(states[at]))
        held += [(states[number], joins[number], wall_ms) for number in range(3)]
    assert sum(isinstance(state, IndexedCollection) and bool(state.revisions) for state, _, _ in held) > 100
    for state, join, wall_ms in rng.sample(held, 150):
        with opening(NEVER):
            assert (as_bytes(state), shown(kind, state, wall_ms)) == (join, shown(kind, join, wall_ms))


@pytest.mark.parametrize("kind", KINDS[:3])
def test_writes_that_become_one_change_have_the_results_of_single_ones(kind):
    def history(seed):
        rng, state, told = Random(seed), b"", []
        sources = [DotSource(bytes([number]) * 6, b"inc1") for number in range(2)]
        for wall_ms in range(1000, 1030):
            working_copy = WorkingCopy(
                state, wall_ms, wall_ms, rng.choice(sources), Stopped(0, stamp_at(wall_ms)), BUCKET
            )
            for operation, *arguments in (draw(rng, kind, wall_ms) for _ in range(rng.randrange(8))):
                told.append(operation(working_copy, *arguments))
                if operation in (hashes.hash_increment, sorted_sets.score_increment) and rng.random() < 0.3:
                    values = (reading.fields if kind == "hash" else reading.scores)(working_copy.record, wall_ms)
                    assert told[-1] == values[arguments[-2]]
            told.append(shown(kind, state := working_copy.record, wall_ms))
        return told

    for seed in range(10):
        with opening(ALWAYS):
            together = history(seed)
        with opening(NEVER):
            assert together == history(seed)


def test_writes_of_one_hold_are_one_delta_and_keep_the_limit():
    working_copy = WorkingCopy(b"", 1000, 1000, DotSource(bytes(6), b"inc1"), Stopped(0, stamp_at(1000)), BUCKET)
    hashes.hash_set(working_copy, LIMIT, *(b"%d" % each for each in range(400)))
    for number in range(20):
        hashes.hash_set(working_copy, LIMIT, b"new %d" % (number % 10), b"v")
    assert (
        len(working_copy.record.revisions) == 1
        and len(deltas.decode_delta(working_copy.record.revisions.last.delta).siblings) == 10
    )
    limit = records.size_of(working_copy.record) + 1000
    for _ in range(50):
        hashes.hash_set(working_copy, limit, b"same", b"v" * 600)
    with pytest.raises(CollectionTooLarge):
        hashes.hash_set(working_copy, limit, b"other", b"v" * 600)
    assert len(working_copy.record.rows[b"same"]) == 1 and b"other" not in working_copy.record.rows


@pytest.mark.parametrize(("size", "is_kept"), [(50, False), (900, True)])
def test_only_a_long_order_follows_changes_that_nobody_reads(size, is_kept):
    working_copy = WorkingCopy(b"", 1000, 1000, DotSource(bytes(6), b"inc1"), Stopped(0, stamp_at(1000)), BUCKET)
    sorted_sets.score_set(
        working_copy, LIMIT, 0, *(part for each in range(size) for part in (b"%d" % each, score_bytes(each)))
    )
    assert working_copy.record.in_order()[0] == (0.0, b"0")
    for score in range(100):
        sorted_sets.score_set(working_copy, LIMIT, 0, b"7", score_bytes(-score))
    assert (working_copy.record.derived is not None) == is_kept
    assert working_copy.record.in_order()[0] == (-99.0, b"7")


def test_a_change_leaves_alone_what_other_threads_have_decoded_of_the_same_bytes():
    with opening(ALWAYS):
        dots, rng, state = DotSource(bytes(6), b"inc1"), Random(1), b""
        for _ in range(20):
            state = changed(rng, "zset", state, dots, 1000)[0]
        stored = records.encoded(state)
        working_copy = WorkingCopy(stored, 1001, 1001, dots, Stopped(0, stamp_at(1001)), BUCKET)
        sorted_sets.score_set(working_copy, LIMIT, 0, b"new", score_bytes(1.0))
        assert deltas.is_delta(collection_sync.as_sent(stored[:8], working_copy.record)[1])
        assert b"new" not in as_indexed(stored).rows
