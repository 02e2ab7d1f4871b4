"""Lists that merge (V9): the laws of the merge, and what a partition may do."""

from __future__ import annotations

import random
from itertools import count, pairwise

import pytest
from tests.core.data.replicas import LIMIT, NOW_MS, meet, merge_keeps_its_laws, replicas, run
from tests.core.forms import NEVER, opening
from tests.core.forms import both_forms as both_forms

from ringwise.core.data.collections import deltas, tree
from ringwise.core.data.collections.collection_sync import as_sent
from ringwise.core.data.collections.rows import sort_key_of
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.validation import check_record
from ringwise.core.data.record import decode, encode, encoded, unpack
from ringwise.core.data.types.or_list import elements
from ringwise.core.data.types.or_map import LIST
from ringwise.core.operations import lists


@pytest.fixture(autouse=True)
def short_pages(monkeypatch):
    monkeypatch.setattr(tree, "LEAF_BYTES_MAX", 600)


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
        assert run(replica, lists.list_remove, left, 0, *lists.WHOLE, *removed) == (1, None)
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


def random_operation(rng, size):
    left, element, some = rng.random() < 0.5, rng.choice([b"a", b"b", b"\0a", b""]), rng.randint(1, 7)
    return rng.choice(
        [
            *[(lists.list_push, LIMIT, left, True, *[element] * some)] * 5,
            *[(lists.list_pop, left, some)] * 2,
            (lists.list_trim, 1, -2),
            (lists.list_remove, left, some, *lists.WHOLE, element),
            (lists.list_insert, LIMIT, left, b"b", element),
            (lists.list_set, LIMIT, rng.choice([0, -1, size // 2]), element) if size else (lists.list_pop, left, 1),
        ]
    )


@pytest.mark.parametrize("late", [0, 0.02, 0.1])
def test_deltas_in_any_order_give_what_the_merge_of_whole_states_gives(late, monkeypatch):
    monkeypatch.setattr(deltas, "REVISIONS_SHARE", 0.01)
    rng, nodes = random.Random(late), replicas()
    unread = {node.name: [] for node in nodes}
    for _ in range(80):
        node = rng.choice(nodes)
        while (inbox := unread[node.name]) and rng.random() >= late:
            sent = inbox.pop(0 if rng.random() >= late else -1)
            expected = versions.merge_states(unpack(node.state), unpack(sent))
            node.merge(sent)
            assert unpack(node.state).siblings == expected.siblings
            assert decode(encoded(node.state))  # which checks the checksum
        before = node.state
        for _ in range(rng.choice([1, 1, 3])):  # as in a script
            run(node, *random_operation(rng, len(shown(node))))
        with opening(NEVER):
            by_sort_key = reading.fields_in(LIST, encode(unpack(node.state)), NOW_MS).values()
        assert shown(node) == [by_sort_key[each] for each in sorted(by_sort_key)]
        for other in nodes if node.state is not before else ():
            if other is not node:
                unread[other.name].append(as_sent(before[:8], node.state)[1] if other.state else encoded(node.state))


def test_of_two_lsets_at_the_same_time_the_later_one_is_shown_and_a_pop_removes_both():
    a, b = replicas(2)
    run(a, lists.list_push, LIMIT, False, True, *(b"%d" % at for at in range(9)))
    meet(a, b)
    b.stamp += 1000
    for node, element in ((a, b"early"), (b, b"late")):
        run(node, lists.list_set, LIMIT, 1, element)
    meet(a, b)
    run(a, lists.list_push, LIMIT, True, True, b"new")
    assert [run(a, lists.list_pop, True, 1) for _ in range(3)] == [[b"new"], [b"0"], [b"late"]]
    meet(a, b)
    assert shown(a) == shown(b) == [b"%d" % at for at in range(2, 9)]
    assert decode(encoded(b.state))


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
def test_a_run_of_insertions_keeps_its_sort_keys_short(before):
    [node] = replicas(1)
    run(node, lists.list_push, LIMIT, False, True, b"left", b"right")
    for _ in range(200):
        run(node, lists.list_insert, LIMIT, before, b"right" if before else b"left", b"")
    sort_keys = list(map(sort_key_of, elements(node.state, NOW_MS).entries(0, 999)))
    assert len(sort_keys) == 202 and all(a < b for a, b in pairwise(sort_keys))
    assert max(map(len, sort_keys)) <= 20
