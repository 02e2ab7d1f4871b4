"""V12: a remainder shows what its expired record would show, beside all that other nodes write meanwhile."""

import random
from contextlib import suppress

import pytest
from sim.small_trees import small_trees
from tests.core.changes import BUCKET, Stopped
from tests.core.data.random_changes import KINDS, LIMIT, draw

from ringwise.core.data import record as records
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.remainder import DeadState
from ringwise.core.errors import Failure
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import counters, expiry, field_expiry, hashes, strings
from ringwise.core.operations.working_copy import WorkingCopy

DEAD_MS, END_MS = 50_000, 100_000


def source(number):
    return DotSource(b"node-%d" % number, b"inc1")


def after(state, dots, wall_ms, operation, *arguments):
    working_copy = WorkingCopy(state, wall_ms, wall_ms, dots, Stopped(0, stamp_at(wall_ms)), BUCKET)
    with suppress(Failure):
        operation(working_copy, *arguments)
    return working_copy.record


def change(rng, kind, wall_ms):
    """Draws any change but an EXPIRE."""
    if rng.random() < 0.1:
        return (strings.delete,)
    if kind == "string" or rng.random() < 0.1:
        return strings.set_, b"%d" % wall_ms, rng.choice((0, wall_ms + 500))
    if kind == "fields":
        name, end_ms = rng.choice((b"a", b"b", b"c")), wall_ms + rng.choice((250, 900))
        if rng.random() < 0.15:
            return rng.choice(((hashes.hash_set, LIMIT, name, b"lasting"), (hashes.hash_remove, name)))
        return field_expiry.fields_set, LIMIT, end_ms, [name, b"%d" % wall_ms]
    if kind == "counter":
        return counters.increment, wall_ms
    drawn = draw(rng, kind, wall_ms)
    return change(rng, kind, wall_ms) if drawn[0] is expiry.expire else drawn


def shown(state):
    visible = reading.visible_version(state, END_MS)
    return visible and visible.content_type, [(each.value, each.expiry_ms) for each in reading.siblings(state, END_MS)]


@pytest.mark.parametrize("indexed_bytes", [20, 4096])
@pytest.mark.parametrize("kind", ["string", "counter", "fields", *KINDS])
def test_a_remainder_shows_the_same_beside_concurrent_writes(kind, indexed_bytes):
    compared = 0
    with small_trees(indexed_bytes):
        for seed in range(60):
            rng, (first, second, absent) = random.Random(seed), map(source, range(3))
            whole = hidden = b""
            for wall_ms in range(1_000, 2_200, 100):  # Both sides create the key.
                if rng.random() < 0.4:
                    hidden = after(hidden, absent, wall_ms, *change(rng, kind, wall_ms))
                else:
                    expires = rng.random() < (0.05 if kind == "fields" else 0.3)
                    step = (expiry.expire, wall_ms + 450) if expires else change(rng, kind, wall_ms)
                    whole = after(whole, rng.choice((first, second)), wall_ms, *step)
            if not (reading.is_dead(whole, DEAD_MS) and (dead := DeadState.of(whole, DEAD_MS)).has_remainder(DEAD_MS)):
                continue
            remainder = dead.remainder(first)
            records.decode(remainder)
            assert versions.merge(whole, remainder) == remainder == versions.merge(remainder, whole), seed
            assert not lifetime(remainder).ends_ms and reading.is_dead(remainder, DEAD_MS), seed
            assert not DeadState.of(remainder, DEAD_MS).has_remainder(DEAD_MS)
            assert versions.max_stamp(remainder) >= versions.max_stamp(whole)
            racing = after(whole, second, DEAD_MS, *change(rng, kind, DEAD_MS))
            later = after(hidden, absent, DEAD_MS + 1, *change(rng, kind, DEAD_MS))
            for other in hidden, racing, later:
                assert shown(versions.merge(remainder, other)) == shown(versions.merge(whole, other)), seed
            compared += 1
    assert compared > 10


@pytest.mark.parametrize("creation", [(strings.set_, bytes(300_000)), (hashes.hash_set, LIMIT, b"f", bytes(12_000))])
def test_a_remainder_is_small(creation):
    dots = source(1)
    whole = after(after(b"", dots, 1_000, *creation), dots, 1_100, expiry.expire, 2_000)
    assert len(DeadState.of(whole, DEAD_MS).remainder(dots)) < 120


@pytest.mark.parametrize("expiry_ms", [0, 2 * END_MS])
@pytest.mark.parametrize("creation", [(strings.set_, b"5"), (counters.increment, b"5")])
@pytest.mark.parametrize("rival", [(strings.set_, b"100"), (counters.increment, b"100")])
def test_an_extension_keeps_its_own_value_if_both_sides_have_created_the_key(creation, rival, expiry_ms):
    survivor, absent = source(1), source(2)
    hidden = after(after(b"", absent, 1_000, *creation), absent, 1_100, expiry.expire, 9_000)
    whole = after(after(b"", survivor, 1_200, *rival), survivor, 1_300, expiry.expire, 2_000)
    remainder = DeadState.of(whole, DEAD_MS).remainder(survivor)
    assert reading.value_of(versions.merge(remainder, hidden), 3_000) is None
    merged = versions.merge(remainder, after(hidden, absent, 1_400, expiry.expire, expiry_ms))
    assert shown(merged) == ("", [(b"5", expiry_ms)]) and lifetime(merged).ends_ms > END_MS
    assert shown(after(merged, survivor, DEAD_MS, counters.increment, b"1")) == ("", [(b"6", expiry_ms)])


@pytest.mark.parametrize("size", [500, 12_000])
def test_a_hash_that_ends_with_its_last_field_keeps_only_names_and_expiries(size):
    survivor, absent = source(1), source(2)
    older = after(b"", absent, 900, hashes.hash_set, LIMIT, b"f", b"older")
    whole = after(b"", survivor, 1_000, field_expiry.fields_set, LIMIT, 2_000, [b"f", bytes(size)])
    remainder = DeadState.of(whole, DEAD_MS).remainder(survivor)
    assert len(remainder) < 140 and lifetime(remainder).due_ms < DEAD_MS
    assert reading.is_dead(versions.merge(remainder, older), DEAD_MS)
