"""The B+tree against a dict and a sorted list."""

import gc
from bisect import bisect_left
from math import inf
from random import Random

import pytest
from tests.core.forms import tiny_pages

from ringwise.core.data.collections import tree as trees
from ringwise.core.data.collections.pages import (
    Leaf,
    Snapshot,
    count_of,
    decode_page,
    encode_page,
    hash_of,
    hash_of_entries,
    leaf_of,
)
from ringwise.core.data.collections.score_index import ScoreIndex, scored_entry
from ringwise.core.data.collections.tree import Tree

__all__ = ["tiny_pages"]


def height_of(page, low=b"", high=b"\xff"):
    """Checks the invariants."""
    assert page.keys == sorted(set(page.keys)) and all(low <= key < high for key in page.keys)
    if isinstance(page, Leaf):
        assert page.memory_bytes == leaf_of(page.keys, page.values).memory_bytes
        assert page.memory_bytes <= trees.LEAF_BYTES_MAX or len(page.keys) == 1
        return 0
    assert page.counts == list(map(count_of, page.children)) and all(page.counts)
    assert len(page.keys) + 1 == len(page.children) <= trees.CHILDREN_MAX
    assert set(map(height_of, page.children, [low, *page.keys], [*page.keys, high])) == {page.height - 1}
    return page.height


@pytest.mark.parametrize("seed", range(6))
def test_each_state_is_its_own_sorted_dict(seed):
    rng, states = Random(seed), [(Tree.of_sorted([], [], Snapshot()), {})]
    for step in range(300):
        tree, model = rng.choice(states[-2:])
        keys = [b"%d" % rng.randrange(150) for _ in range(rng.choice((1, 1, 3, 60)))]
        removals = (0.2, 0.98)[step // 75 % 2]
        changes = {key: None if rng.random() < removals else rng.randbytes(rng.choice((1, 9, 9, 900))) for key in keys}
        if len(changes) == 1:
            tree, old = tree.swap(keys[0], changes[keys[0]])
            assert old == model.get(keys[0])
        else:
            tree = tree.with_entries(changes, replaced := {})
            assert replaced == {key: model[key] for key in changes if key in model}
        states.append((tree, {key: value for key, value in (model | changes).items() if value is not None}))
    assert max(height_of(tree.root) for tree, _ in states) >= 3
    for tree, model in states:
        key, entries = b"%d" % rng.randrange(150), sorted(model.items())
        assert (len(tree), tree.find(key)) == (len(model), model.get(key))
        assert tree.count_before(key) == bisect_left(sorted(model), key)
        assert hash_of(tree.root) == hash_of_entries(model, model.values())
        start, end = rng.randrange(len(model) + 2), rng.randrange(len(model) + 2)
        for direction in (1, -1):
            found = [entry for run in tree.runs(start, end, direction < 0) for entry in zip(*run, strict=True)]
            assert found == entries[start:end][::direction]
        in_leaves = [entry for leaf in tree.leaves(start, end) for entry in zip(leaf.keys, leaf.values, strict=True)]
        assert in_leaves == entries[start:end]


@pytest.mark.parametrize("seed", range(3))
def test_a_tree_is_copied_by_whole_leaves(seed):
    rng, keys = Random(seed), [b"%03d" % number for number in range(300)]
    source, copy = Tree.of_sorted(keys, keys[::-1], Snapshot()), Tree.of_sorted([], [], Snapshot())
    while len(copy) < len(source):
        before, end = copy, len(copy) + rng.choice((1, 7, 60))
        copy = copy.extended([leaf_of(leaf.keys, leaf.values) for leaf in source.leaves(len(copy), end)])
        assert height_of(copy.root) >= height_of(before.root) and list(copy.keys_from(0)) == keys[:end]
    assert hash_of(copy.root) == hash_of(source.root) and list(map(copy.find, keys)) == keys[::-1]


@pytest.mark.parametrize("at_once", [1, 50])
def test_only_the_root_has_many_leaves(monkeypatch, at_once):
    monkeypatch.setattr(trees, "CHILDREN_MAX", 16)
    monkeypatch.setattr(trees, "LEAVES_MAX", 4)
    tree, value = Tree.of_sorted([], [], Snapshot()), bytes(trees.LEAF_BYTES_MAX)
    keys = [b"%d" % number for number in Random(1).sample(range(100), 100)]
    assert height_of(tree.with_entries(dict.fromkeys(keys[:16], value)).root) == 1
    for at in range(0, len(keys), at_once):
        entries = dict.fromkeys(keys[at : at + at_once], value)
        tree = tree.swap(keys[at], value)[0] if at_once == 1 else tree.with_entries(entries)
    assert height_of(tree.root) == 3 and list(tree.keys_from(0)) == sorted(keys)
    assert max(len(lower.children) for upper in tree.root.children for lower in upper.children) == 4


def test_scores_sort_as_numbers_and_keep_the_sign_of_zero():
    rng, scores = Random(1), (-inf, -1e300, -1.5, -5e-324, -0.0, 0.0, 5e-324, 2.0, inf)
    members = sorted((rng.choice(scores), b"%d" % number) for number in range(60))
    index = ScoreIndex.of_sorted([], [], Snapshot()).with_entries(dict(scored_entry(*each) for each in members))
    assert repr(list(index)) == repr(members)
    assert [index.rank_of(*each) for each in members] == list(range(60))
    for ranks in (0, -1, slice(3, 40), slice(None, -8, -1), slice(None, -99, -1), slice(9, 2)):
        assert index[ranks] == members[ranks]


def test_pythons_collector_does_not_visit_the_entries_of_built_changed_or_decoded_leaves():
    keys = [b"%03d" % number for number in range(200)]
    built = Tree.of_sorted(keys, [b"value"] * len(keys), Snapshot())
    changed = built.with_entries(dict.fromkeys(keys[::2], b"other"))
    swapped, _ = changed.swap(b"100+", b"new")
    decoded = Tree.with_root(decode_page(encode_page(swapped.root)), Snapshot())
    for tree in (built, changed, swapped, decoded):
        leaves = list(tree.leaves(0, len(tree)))
        assert len(leaves) > 1
        assert not any(gc.is_tracked(each) for leaf in leaves for each in (leaf, leaf.keys, leaf.values))
