"""A shared map behaves as a dict, and earlier states stay as they were."""

import random

import pytest

from ringwise.core.data import shared_map
from ringwise.core.data.shared_map import SharedMap


def assert_same(shared, model):
    assert len(shared) == len(model) and sorted(shared.items()) == sorted(model.items())
    assert list(zip(shared, shared.values(), strict=True)) == list(shared.items())
    assert all(name in shared and shared[name] == shared.get(name) == value for name, value in model.items())
    assert b"absent" not in shared and shared.get(b"absent", 7) == 7


@pytest.mark.parametrize("first", [0, 3, 300])
def test_every_state_is_that_of_a_dict(monkeypatch, first):
    monkeypatch.setattr(shared_map, "LEAF_MAX", 3)
    chance, model = random.Random(first), {b"%d" % number: number for number in range(first)}
    shared, kept = SharedMap(model), []
    for step in range(2_000):
        if step % 200 == 0:
            kept.append((shared, dict(model)))
        name = b"%d" % chance.randrange(400)
        if name in model and chance.random() < 0.4:
            shared = shared.delete(name)
            del model[name]
        else:
            shared, model[name] = shared.set(name, step), step
    for state in [*kept, (shared, model)]:
        assert_same(*state)
    for name in model:
        shared = shared.delete(name)
    assert not shared and shared._root == {}


def test_a_missing_name_is_an_error():
    shared = SharedMap({b"a": None})
    assert shared[b"a"] is None
    for call in (shared.__getitem__, shared.delete):
        with pytest.raises(KeyError):
            call(b"b")


def test_names_with_one_hash_share_a_leaf(monkeypatch):
    monkeypatch.setattr(shared_map, "hash", lambda _: -5, raising=False)
    model = {b"%d" % number: number for number in range(100)}
    assert_same(SharedMap(model).set(b"x", 1).delete(b"x"), model)
