"""Lists that merge (V9): the laws of the merge, and what a partition may do."""

from __future__ import annotations

import random
from itertools import count, pairwise

import pytest
from tests.core.data.replicas import NOW_MS, meet, merge_keeps_its_laws, replicas
from tests.core.forms import both_forms as both_forms

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import BucketRules
from ringwise.core.data.or_list import elements
from ringwise.core.data.record import encoded
from ringwise.core.data.validation import check_record
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.operations import lists
from ringwise.core.operations.draft import Draft

LIMIT = 1 << 30
BUCKET = Bucket(BucketRules())


def run(replica, operation, *arguments):
    clock = HybridClock(0, replica.next_stamp())
    draft = Draft(replica.state, NOW_MS, NOW_MS, replica.dots, clock, BUCKET)
    result = operation(draft, *arguments)
    replica.state, replica.stamp = draft.record, clock.last
    return result


def shown(replica):
    return list(elements(replica.state, NOW_MS))


def change(rng, replica, name):
    """Changes a replica as a list of Python would change. Returns what it has removed."""
    model, left, removed = shown(replica), rng.random() < 0.5, []
    kind = rng.choice(["push", "push", "insert", "pop", "remove"]) if model else "push"
    if kind == "push":
        model.insert(0 if left else len(model), name)
        assert run(replica, lists.list_push, LIMIT, left, True, name) == len(model)
    elif kind == "insert":
        pivot = rng.choice(model)
        model.insert(model.index(pivot) + (not left), name)
        assert run(replica, lists.list_insert, LIMIT, left, pivot, name) == len(model)
    elif kind == "pop":
        removed = [model.pop(0 if left else -1)]
        assert run(replica, lists.list_pop, left, 1) == removed
    else:
        removed = [model.pop(rng.randrange(len(model)))]
        assert run(replica, lists.list_remove, 0, *removed) == 1
    assert shown(replica) == model
    return removed


@pytest.mark.parametrize("seed", range(8))
def test_no_element_is_lost_or_comes_back_and_no_two_change_their_order(seed):
    rng, nodes, names = random.Random(seed), replicas(), count()
    added, removed, before = set(), set(), set()
    for _ in range(60):
        node = rng.choice(nodes)
        if rng.random() < 0.25:
            node.merge(rng.choice(nodes).state)
        else:
            removed.update(change(rng, node, b"%d" % next(names)))
        now = shown(node)
        added.update(now)
        before.update((a, b) for at, a in enumerate(now) for b in now[at + 1 :])
    assert not any((b, a) in before for a, b in before)
    merge_keeps_its_laws(*(node.state for node in nodes))
    meet(*nodes)
    meet(*nodes)
    assert len({encoded(node.state) for node in nodes}) == 1
    assert sorted(shown(nodes[0])) == sorted(added - removed)
    assert check_record(encoded(nodes[0].state))


def test_both_sides_of_a_partition_may_pop_one_element_and_their_pushes_are_in_the_order_of_time():
    a, b = replicas(2)
    run(a, lists.list_push, LIMIT, False, True, b"first")
    meet(a, b)
    assert run(a, lists.list_pop, True, 1) == run(b, lists.list_pop, True, 1) == [b"first"]
    for at, node in enumerate([a, a, b, a, b]):
        node.stamp = 1000 * (at + 1)
        run(node, lists.list_push, LIMIT, False, True, b"%d" % at)
    meet(a, b)
    assert shown(a) == shown(b) == [b"0", b"1", b"2", b"3", b"4"]


@pytest.mark.parametrize("before", [True, False])
def test_a_run_of_insertions_keeps_its_positions_short(before):
    [node] = replicas(1)
    run(node, lists.list_push, LIMIT, False, True, b"left", b"right")
    for _ in range(200):
        run(node, lists.list_insert, LIMIT, before, b"right" if before else b"left", b"")
    positions = [position for position, _ in elements(node.state, NOW_MS).in_order]
    assert len(positions) == 202 and all(a < b for a, b in pairwise(positions))
    assert max(map(len, positions)) <= 20
