"""V4, V9: large collections after races with DEL, SET, EXPIRE and other types show what their bytes show, and stay in pages."""

from random import Random

import pytest
from sim.small_trees import small_trees
from tests.core.changes import Change
from tests.core.data.replicas import LIMIT, NOW_MS, replicas
from tests.core.forms import NEVER, opening

from ringwise.core.data import record as records
from ringwise.core.data.collections import collection_changes, collection_sync, indexed_collection, reconciliation
from ringwise.core.data.collections.collection_excerpts import excerpt, shows_type
from ringwise.core.data.collections.deltas import encode_delta
from ringwise.core.data.collections.differences import difference
from ringwise.core.data.collections.head import decode_head, encode_head
from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large
from ringwise.core.data.merging import long_join, reading, versions
from ringwise.core.data.merging.agreed import with_agreed_expiry, with_linearizable_flag
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.outline import outline
from ringwise.core.data.types.or_list import elements
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.errors import Failure
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import counters, expiry, hashes, lists, sets, sorted_sets, strings
from ringwise.core.operations.late import with_late

TYPES = [
    [lambda name: Change(sets.set_add, LIMIT, name), lambda name: Change(sets.set_remove, name)],
    [
        lambda name: Change(hashes.hash_set, LIMIT, name, b"1"),
        lambda name: Change(hashes.hash_increment, LIMIT, name, b"2"),
        lambda name: Change(hashes.hash_remove, name),
    ],
    [
        lambda name: Change(sorted_sets.score_increment, LIMIT, 0, name, score_bytes(2)),
        lambda name: Change(sorted_sets.score_set, LIMIT, 0, name, score_bytes(1)),
        lambda _: Change(sorted_sets.score_pop, 1, True),
    ],
    [lambda name: Change(lists.list_push, LIMIT, True, True, name), lambda _: Change(lists.list_pop, False, 1)],
]


@pytest.fixture(autouse=True)
def tiny(monkeypatch):
    monkeypatch.setattr(long_join, "CHUNK_MEMBERS", 2)
    monkeypatch.setattr(collection_sync, "SENT_WHOLE_MAX", 0)
    for module in (indexed_collection, collection_changes):
        monkeypatch.setattr(module, "OTHERS_MAX", 3)
    with small_trees(100):
        yield


def plain(record):
    return records.encode(records.unpack(record))


def shown(record, wall_ms):
    version = reading.visible_version(record, wall_ms)
    members, listed = reading.members(record, wall_ms), elements(record, wall_ms)
    return [
        version and (version.content_type, version.expiry_ms, version.value),
        None if members is None else sorted(members),
        None if listed is None else list(listed),
        [
            each if each is None else dict(each)
            for each in (reading.fields(record, wall_ms), reading.scores(record, wall_ms))
        ],
        reading.is_dead(record, wall_ms),
        lifetime(record).ends_ms,
        plain(with_agreed_expiry(record, wall_ms)),
    ]


def after(change, dots, record, stamp, wall_ms):
    try:
        return change.apply(dots, record, stamp, wall_ms)
    except Failure:
        return record


def joined_in_parts(mirror, local):
    result = mirror
    for part in long_join.chunks_of_join(mirror, local):
        result = part(result)
    return result


def put_with(working_copy, context):
    working_copy.write(versions.Write(b"put", context=context))


def copies_of(state, like):
    """As a disk and a transfer give it back."""
    ranges = reconciliation.Reconciliation(like)
    while not ranges.is_done:
        ranges.take(reconciliation.answer(state, reconciliation.ranges_in(ranges.question())))
    return decode_head(encode_head(state, state.trees, None), None), ranges.mirror()


def type_in(record, wall_ms):
    return getattr(reading.visible_version(record, wall_ms), "content_type", None)


def check_what_peers_get(state, other, wall_ms):
    assert not any(map(records.is_row, state.others))
    assert type_in(outline(state, wall_ms), wall_ms) == type_in(state, wall_ms)
    if shows_type(state):
        assert type_in(excerpt(state, [b"1"]), wall_ms) in (type_in(state, wall_ms), None)
    if isinstance(other, IndexedCollection):
        joined = records.unpack(versions.merge(other, state))
        assert records.unpack(versions.merge(other, encode_delta(difference(state, other)))) == joined
        kept = {*other.versions()} & {*joined.siblings}
        assert kept <= {*records.unpack(versions.merge(other, excerpt(state, [b"1"]))).siblings}


@pytest.mark.parametrize("types", [1, 3])
@pytest.mark.parametrize("seed", range(20))
def test_pages_are_what_bytes_are_after_any_race(seed, types):
    rng, nodes, wall_ms = Random(seed), replicas(), NOW_MS
    earlier = [b""]
    for _ in range(60):
        node, other, wall_ms = rng.choice(nodes), rng.choice(nodes), wall_ms + 1
        own = TYPES[(seed + rng.randrange(types)) % len(TYPES)]
        rare = [
            Change(strings.delete),
            Change(strings.set_, b"7", rng.choice([0, wall_ms + 2])),
            Change(counters.increment, b"1"),
            Change(counters.increment_once, 1, b"%d" % wall_ms, 1),
            Change(put_with, versions.context_of(rng.choice(earlier))),
            rng.choice(TYPES)[0](b"other"),
            *[Change(expiry.expire, wall_ms + rng.randrange(1, 5))] * 3,
        ]
        many = [rng.choice([own[0], *own])(b"%d" % rng.randrange(30)) for _ in range(rng.choice([1, 12]))]
        for change in many if rng.random() < 0.6 else [rng.choice(rare)]:
            stamp, twin = (
                stamp_at(wall_ms + rng.randrange(3)),
                DotSource(node.dots.prefix[:6], b"here", node.dots.next_epoch),
            )
            with opening(NEVER):
                expected = after(change, twin, plain(node.state), stamp, wall_ms)
            node.state = after(change, node.dots, node.state, stamp, wall_ms)
            assert records.unpack(node.state) == records.unpack(expected)
        earlier.append(node.state)
        if (
            rng.random() < 0.5
            and node.state
            and (theirs := rng.choice([other.state, other.state, rng.choice(earlier)]))
        ):
            with opening(NEVER):
                late = with_late(plain(node.state), plain(theirs))
            assert records.unpack(with_late(node.state, theirs)) == records.unpack(late)
            joined = versions.merge_states(records.unpack(node.state), records.unpack(theirs))
            for mirror, local in (node.state, theirs), (theirs, node.state):
                assert records.decode(records.encoded(joined_in_parts(mirror, local))) == joined
            node.merge(theirs)
            assert records.decode(records.encoded(node.state)) == joined
        if rng.random() < 0.2:
            node.state = indexed_if_large(records.encoded(node.state))  # without its revisions
        if isinstance(node.state, IndexedCollection) and node.state.rows:
            check_what_peers_get(node.state, other.state, wall_ms)
            if rng.random() < 0.3:
                copies = copies_of(node.state, other.state)
                assert all(each == node.state and each.state() == node.state.state() for each in copies)
                node.state = rng.choice(copies)
        with opening(NEVER):
            expected = shown(plain(node.state), wall_ms)
        assert shown(node.state, wall_ms) == expected


@pytest.mark.parametrize("nodes", [b"ab", b"ba"])
def test_of_an_agreed_and_a_late_value_with_one_stamp_the_greater_actor_stays(nodes):
    agreed, late = (DotSource(b"%6c" % node, bytes(4)).put(b"", b"%c" % node, stamp_at(NOW_MS), 0) for node in nodes)
    assert [each.value for each in versions.values(with_late(with_linearizable_flag(agreed), late))] == [b"b"]
