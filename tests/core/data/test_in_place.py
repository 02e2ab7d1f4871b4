"""Collections change in place (V3): that gives the bytes of the join, and whoever holds a state goes on seeing it."""

import sys
import threading
from random import Random

import pytest
from tests.core.changes import BUCKET, Stopped
from tests.core.forms import ALWAYS, NEVER, opening

from ringwise.core.data import collection_sync, deltas, in_place_map, list_rows, or_list, sorted_index, versions
from ringwise.core.data import record as records
from ringwise.core.data.dots import DotSource
from ringwise.core.data.in_place_map import InPlaceMap
from ringwise.core.data.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.or_map import score_bytes
from ringwise.core.data.sorted_index import SortedIndex
from ringwise.core.data.sorted_ranges import ranked
from ringwise.core.errors import CollectionTooLarge, Failure
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import expiry, lists, maps, sets
from ringwise.core.operations.draft import Draft

LIMIT = 1 << 30
KINDS = "set", "hash", "zset", "list"


def draw(rng, kind, wall_ms):
    name, other, number = b"m%d" % rng.randrange(12), b"m%d" % rng.randrange(12), rng.randrange(9)
    score, left = score_bytes(number / 3), rng.random() < 0.5
    if rng.random() < 0.05:
        return expiry.expire, wall_ms + rng.choice((20, 10_000))
    by_kind = {
        "set": [(sets.set_add, LIMIT, name), (sets.set_add, LIMIT, name, other), (sets.set_remove, name)],
        "hash": [
            (maps.hash_set, LIMIT, name, b"%d" % number),
            (maps.hash_set, LIMIT, name, b"1", other, b"2"),
            (maps.hash_increment, LIMIT, name, b"%d" % number),
            (maps.hash_remove, name),
        ],
        "zset": [
            (maps.score_set, LIMIT, 0, name, score),
            (maps.score_set, LIMIT, 0, name, score, other, score),
            (maps.score_increment, LIMIT, 0, name, score),
            (maps.score_increment, LIMIT, 0, other, score),
            (maps.score_remove, name),
            (maps.score_pop, 1, left),
        ],
        "list": [
            (lists.list_push, LIMIT, left, True, name),
            (lists.list_push, LIMIT, left, True, name),
            (lists.list_push, LIMIT, left, True, name, other),
            (lists.list_pop, left, 1),
            (lists.list_pop, left, 2),
            (lists.list_set, LIMIT, number, name),
            (lists.list_insert, LIMIT, left, name, other),
        ],
    }
    return rng.choice(by_kind[kind])


def changed(rng, kind, state, dots, wall_ms):
    draft = Draft(state, wall_ms, wall_ms, dots, Stopped(0, stamp_at(wall_ms)), BUCKET)
    operation, *arguments = draw(rng, kind, wall_ms)
    try:
        result = operation(draft, *arguments)
    except Failure as failure:
        result = type(failure)
    return draft.record, result


def as_bytes(state):
    """Made of the versions alone, but with the checksum that the changes have kept."""
    if not isinstance(state, IndexedCollection):
        return records.encode(records.unpack(state))
    return records.encode(state.state(), state[:8])


def shown(kind, state, wall_ms):
    if kind == "zset":
        scores = versions.scores(state, wall_ms)
        return len(scores), dict(scores), list(ranked(scores))
    found = {"set": versions.members, "hash": versions.fields, "list": or_list.elements}[kind](state, wall_ms)
    return len(found), dict(found) if kind == "hash" else sorted(found) if kind == "set" else list(found)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(8))
def test_changes_in_place_give_the_bytes_of_the_join(kind, seed, monkeypatch):
    """Three writers. Their deltas are repeated, lost and reordered, and some steps are undone. Odd seeds are mostly calm."""
    monkeypatch.setattr(list_rows, "END_MAX", 2)
    monkeypatch.setattr(list_rows, "CHUNK_MAX", 6)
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
            draft = Draft(state, wall_ms, wall_ms, rng.choice(sources), Stopped(0, stamp_at(wall_ms)), BUCKET)
            for operation, *arguments in (draw(rng, kind, wall_ms) for _ in range(rng.randrange(8))):
                told.append(operation(draft, *arguments))
                if operation in (maps.hash_increment, maps.score_increment) and rng.random() < 0.3:
                    values = (versions.fields if kind == "hash" else versions.scores)(draft.record, wall_ms)
                    assert told[-1] == values[arguments[-2]]
            told.append(shown(kind, state := draft.record, wall_ms))
        return told

    for seed in range(10):
        with opening(ALWAYS):
            together = history(seed)
        with opening(NEVER):
            assert together == history(seed)


def test_writes_of_one_hold_are_one_delta_and_keep_the_limit():
    draft = Draft(b"", 1000, 1000, DotSource(bytes(6), b"inc1"), Stopped(0, stamp_at(1000)), BUCKET)
    maps.hash_set(draft, LIMIT, *(b"%d" % each for each in range(400)))
    for number in range(20):
        maps.hash_set(draft, LIMIT, b"new %d" % (number % 10), b"v")
    assert (
        len(draft.record.revisions) == 1 and len(deltas.decode_delta(draft.record.revisions.last.delta).siblings) == 10
    )
    limit = records.size_of(draft.record) + 1000
    for _ in range(50):
        maps.hash_set(draft, limit, b"same", b"v" * 600)
    with pytest.raises(CollectionTooLarge):
        maps.hash_set(draft, limit, b"other", b"v" * 600)
    assert len(draft.record.rows[b"same"]) == 1 and b"other" not in draft.record.rows


@pytest.mark.parametrize("seed", range(6))
def test_each_state_of_a_map_is_its_own_dict(seed, monkeypatch):
    monkeypatch.setattr(in_place_map, "CHANGES_MIN", (2, 64)[seed % 2])
    monkeypatch.setattr(sorted_index, "LIST_MAX", (8, 100)[seed % 3 == 0])
    monkeypatch.setattr(sorted_index, "CHANGES_MIN", (0, 64)[seed < 2])
    monkeypatch.setattr(sorted_index, "RUN", 12)
    rng, states = Random(seed), [(SortedIndex({}), {})]
    for _ in range(500):
        index, model = states[-1] if rng.random() < 0.8 else rng.choice(states)
        changes = {b"%d" % rng.randrange(20): rng.choice((None, 0.0, 1.0, 2.0)) for _ in range(rng.randrange(4))}
        states.append(
            (
                index.set(*next(iter(changes.items()))) if len(changes) == 1 else index.changed(changes),
                {name: each for name, each in (model | changes).items() if each is not None},
            )
        )
        index, model = rng.choice(states[-rng.choice((3, 500)) :])
        assert [index.get(b"%d" % each) for each in range(20)] == [model.get(b"%d" % each) for each in range(20)]
        assert (len(index), index.snapshot()) == (len(model), model)
        if model and rng.random() < 0.3:
            assert index.any_name() in model
            assert list(index.members()) == sorted((score, name) for name, score in model.items())


@pytest.mark.parametrize(("size", "is_kept"), [(50, False), (sorted_index.RUN + 1, True)])
def test_only_a_long_order_follows_changes_that_nobody_reads(size, is_kept):
    model = {b"%d" % each: 0.0 for each in range(size)}
    index = SortedIndex(dict(model))
    for _ in range(2):
        for number in range(size + 100):
            name, score = b"%d" % (number % size), float(number % 7)
            index, model[name] = index.set(name, score), score
        assert (index._note.table.order is not None) == is_kept
        assert list(index.members()) == sorted((score, name) for name, score in model.items())


def test_a_state_that_is_held_keeps_a_bounded_number_of_changes():
    held = newest = InPlaceMap({b"%d" % each: 0 for each in range(100)})
    for number in range(5_000):
        newest = newest.changed({b"%d" % (number % 100): number})
    notes, note = 0, held._note
    while note := note.following:
        notes += 1
    assert notes <= 100 + in_place_map.CHANGES_MIN and set(held.values()) == {0}


def test_a_long_chain_of_changes_is_freed_without_a_deep_stack():
    held = newest = InPlaceMap(dict.fromkeys(range(100_000), 0))
    for number in range(100_000):
        newest = newest.set(number, 1)
    assert held.get(99_999) == 0
    del held
    assert newest.get(99_999) == 1


def test_a_thread_sees_one_state_while_changes_go_on():
    names = [b"%d" % each for each in range(50)]
    newest, wrong, reads = [(InPlaceMap(dict.fromkeys(names, 0)), 0)], [], []

    def read():
        while len(reads) < 300:
            state, number = newest[0]
            reads.append(seen := {*map(state.get, names), *state.values()})
            wrong.extend(seen - {number})

    reader, interval = threading.Thread(target=read), sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        reader.start()
        while reader.is_alive():
            state, number = newest[0]
            state.changed(dict.fromkeys(names[::2]))  # which is undone
            newest[0] = state.changed(dict.fromkeys(names, number + 1)), number + 1
    finally:
        sys.setswitchinterval(interval)
    assert len(reads) == 300 and not wrong


def test_a_change_leaves_alone_what_other_threads_have_decoded_of_the_same_bytes():
    with opening(ALWAYS):
        dots, rng, state = DotSource(bytes(6), b"inc1"), Random(1), b""
        for _ in range(20):
            state = changed(rng, "zset", state, dots, 1000)[0]
        stored = records.encoded(state)
        draft = Draft(stored, 1001, 1001, dots, Stopped(0, stamp_at(1001)), BUCKET)
        maps.score_set(draft, LIMIT, 0, b"new", score_bytes(1.0))
        assert deltas.is_delta(collection_sync.as_sent(stored[:8], draft.record)[1])
        assert b"new" not in as_indexed(stored).rows._note.table.entries
