"""No change of a collection brings back a member that has expired or was deleted, whatever has merged into it."""

from random import Random

import pytest
from tests.core.changes import BUCKET, Stopped
from tests.core.forms import ALWAYS, NEVER, opening

from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.types import or_list
from ringwise.core.data.types.or_map import HASH, SORTED, score_bytes
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import expiry, hashes, lists, sets, sorted_sets, strings
from ringwise.core.operations.working_copy import WorkingCopy

LIMIT = 10**6
SEEDS = 15
# By type: how to add a member, how to remove one, and the members of a record.
TYPES = {
    "set": (
        lambda working_copy, new: sets.set_add(working_copy, 0, new),
        sets.set_remove,
        lambda *at: reading.members_in(*at).by_name,
    ),
    "hash": (
        lambda working_copy, new: hashes.hash_set(working_copy, 0, new, b"1"),
        hashes.hash_remove,
        lambda *at: reading.fields_in(HASH, *at),
    ),
    "counts": (
        lambda working_copy, new: hashes.hash_increment(working_copy, 0, new, b"1"),
        hashes.hash_remove,
        lambda *at: reading.fields_in(HASH, *at),
    ),
    "sorted": (
        lambda working_copy, new: sorted_sets.score_set(working_copy, 0, 0, new, score_bytes(1)),
        sorted_sets.score_remove,
        lambda *at: reading.fields_in(SORTED, *at),
    ),
    "list": (
        lambda working_copy, new: lists.list_push(working_copy, LIMIT, False, True, new),
        lambda working_copy, _: lists.list_pop(working_copy, True, 1),
        or_list.elements,
    ),
}


def run_history(seed, add, remove, members):
    """Three nodes with different clocks, which now and then hear of each other."""
    rng, nodes, states = Random(seed), [DotSource(bytes([i]) * 6, b"inc1") for i in range(3)], [b""] * 3
    for now_ms in range(1000, 1040):
        at, new = rng.randrange(3), b"%d" % now_ms
        if rng.random() < 0.6:
            states[at] = versions.merge(states[at], rng.choice(states))
        wall_ms = now_ms - 2 * at
        working_copy = WorkingCopy(states[at], wall_ms, wall_ms, nodes[at], Stopped(0, stamp_at(now_ms)), BUCKET)
        before = {*members(working_copy.record, wall_ms)}
        changes = {
            (add, new): 6,
            (remove, min(before, default=new)): 5,
            (expiry.expire, rng.choice((0, wall_ms + 2, wall_ms + 3))): 6,
            (strings.delete,): 1,
        }
        working_copy.apply(*rng.choices([*changes], [*changes.values()])[0])
        states[at] = working_copy.record
        assert {*members(working_copy.record, wall_ms)} <= {*before, new}, f"seed {seed} at {now_ms}"


@pytest.mark.parametrize("form", [NEVER, ALWAYS])
@pytest.mark.parametrize("kind", TYPES)
def test_a_change_brings_no_member_back(kind, form):
    with opening(form):
        for seed in range(SEEDS):
            run_history(seed, *TYPES[kind])
