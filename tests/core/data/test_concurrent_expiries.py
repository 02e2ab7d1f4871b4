"""V7: of two concurrent expiries of a collection, the newer one counts."""

import pytest
from sim.small_trees import small_trees
from tests.core.changes import BUCKET, Stopped
from tests.core.data.random_changes import LIMIT

from ringwise.core.data.merging import expiries, reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.lifetime import NEVER, lifetime
from ringwise.core.data.merging.remainder import DeadState
from ringwise.core.data.types import or_list
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import expiry, hashes, lists, sets, sorted_sets
from ringwise.core.operations.working_copy import WorkingCopy

KINDS = {
    "set": (lambda working_copy, name: sets.set_add(working_copy, LIMIT, name), reading.members),
    "hash": (lambda working_copy, name: hashes.hash_set(working_copy, LIMIT, name, b"v"), reading.fields),
    "board": (
        lambda working_copy, name: sorted_sets.score_increment(working_copy, LIMIT, 0, name, score_bytes(1)),
        reading.scores,
    ),
    "list": (lambda working_copy, name: lists.list_push(working_copy, LIMIT, False, True, name), or_list.elements),
}


class Key:
    def __init__(self, kind):
        (self._add, self._read), self.nodes = KINDS[kind], [DotSource(b"node-%d" % each, b"inc1") for each in range(2)]

    def after(self, state, node, changes):
        """`changes` has a new member or an expiry for each time."""
        for wall_ms, change in changes.items():
            working_copy = WorkingCopy(state, wall_ms, wall_ms, self.nodes[node], Stopped(0, stamp_at(wall_ms)), BUCKET)
            (self._add if isinstance(change, bytes) else expiry.expire)(working_copy, change)
            state = working_copy.record
        return state

    def shown(self, state, wall_ms=500):
        members = sorted(self._read(state, wall_ms))
        assert bool(members) == (lifetime(state).ends_ms > wall_ms) != reading.is_dead(state, wall_ms)
        return b"".join(members)


@pytest.fixture(params=[(kind, size) for kind in KINDS for size in (20, 4096)], ids=str)
def key(request):
    with small_trees(request.param[1]):
        yield Key(request.param[0])


@pytest.mark.parametrize("persisted_ms", [40, 60])
def test_a_later_persist_keeps_the_members_before_and_after_the_expiry_has_passed(key, persisted_ms):
    common = key.after(b"", 0, {10: b"a", 20: 100})
    merged = versions.merge(key.after(common, 0, {30: 50}), key.after(common, 1, {persisted_ms: 0}))
    assert key.shown(merged) == b"a" and lifetime(merged).due_ms == NEVER
    assert key.shown(key.after(merged, 0, {200: b"b"})) == b"ab"
    again = key.after(merged, 0, {200: 600})
    assert (key.shown(again), key.shown(again, 600), len(expiries.expiry_versions(again))) == (b"a", b"", 1)


def test_a_later_expire_wins_over_a_persist(key):
    common = key.after(b"", 0, {10: b"a", 20: 100})
    assert not key.shown(versions.merge(key.after(common, 0, {40: 50}), key.after(common, 1, {30: 0})))


def test_an_expiry_of_a_new_collection_revives_no_member_of_the_old_one(key):
    old, new = key.after(b"", 0, {10: b"a", 20: 50}), key.after(b"", 1, {60: b"b"})
    assert key.shown(versions.merge(old, key.after(new, 1, {70: 900, 80: 0}))) == b"b"
    assert key.shown(key.after(versions.merge(old, new), 0, {70: 900, 80: 0})) == b"b"


def test_an_extension_outlives_the_remainder_of_a_concurrent_collection(key):
    remainder = DeadState.of(key.after(b"", 0, {10: b"a", 20: 50}), 100).remainder(key.nodes[0])
    assert key.shown(versions.merge(remainder, key.after(b"", 1, {30: b"b", 35: 70, 60: 0}))) == b"b"
