"""How the expiries of fields merge, and that a large hash shows what a look at all its versions would (V7, V9)."""

from contextlib import suppress
from random import Random

import pytest
from sim.small_trees import small_trees
from sim.witness import removed_members
from tests.core.changes import BUCKET, Stopped
from tests.core.data.replicas import LIMIT, meet, merge_keeps_its_laws, replicas
from tests.core.forms import ALWAYS, NEVER, opening

from ringwise.core.data import record as records
from ringwise.core.data.collections.indexed_collection import IndexedCollection, index_state
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.field_times import revives_field
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.validation import check_record
from ringwise.core.data.types.or_map import FIELD_EXPIRY, HASH, expiry_value, pack_field
from ringwise.core.errors import RecordDamaged, WrongType
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import counters, expiry, hashes, sets, strings
from ringwise.core.operations.field_expiry import KEEP, drop_expired, fields_expire, fields_set
from ringwise.core.operations.working_copy import WorkingCopy

CHANGES = {
    "set": lambda working_copy, name, number: hashes.hash_set(working_copy, LIMIT, name, b"%d" % number),
    "add": lambda working_copy, name, number: hashes.hash_increment(working_copy, LIMIT, name, b"%d" % number),
    "expire": lambda working_copy, name, ms: fields_expire(working_copy, LIMIT, ms, 0, [name]),
    "persist": lambda working_copy, name, _: fields_expire(working_copy, LIMIT, 0, 0, [name]),
    "setex": lambda working_copy, name, ms: fields_set(working_copy, LIMIT, ms, [name, b"7"]),
    "keep": lambda working_copy, name, _: fields_set(working_copy, LIMIT, KEEP, [name, b"8"]),
    "remove": lambda working_copy, name, _: hashes.hash_remove(working_copy, name),
}
RARE = [
    lambda working_copy, *_: drop_expired(working_copy, working_copy.wall_ms),
    lambda working_copy, *_: strings.delete(working_copy),
    lambda working_copy, _, ms: expiry.expire(working_copy, ms),
    lambda working_copy, *_: counters.increment(working_copy, b"1"),
    lambda working_copy, name, _: sets.set_add(working_copy, LIMIT, name),
]


def change(node, wall_ms, operation, *arguments):
    working_copy = WorkingCopy(node.state, wall_ms, wall_ms, node.dots, Stopped(0, stamp_at(wall_ms)), BUCKET)
    operation(working_copy, *arguments)
    node.state = working_copy.record


def shown(record, wall_ms):
    fields = reading.fields_in(HASH, record, wall_ms)
    found = {name: (int(value), fields.of(name).expiry_ms) for name, value in fields.values().items()}
    assert (fields.count, fields.exists(), sorted(fields)) == (len(found), bool(found), sorted(found))
    return found


@pytest.mark.parametrize("indexed_bytes", [NEVER, ALWAYS])
@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ("A set 1, meet, A expire 50, B set 2", (2, 0)),
        ("A set 1, meet, B set 2, A expire 500", (2, 500)),
        ("A setex 50, meet, B persist", (7, 0)),
        ("A set 1, meet, A expire 50, B expire 500", (1, 500)),
        ("A set 1, meet, A expire 500, B expire 50", None),
        ("A set 1, meet, A remove, B expire 500", None),
        ("A set 1, meet, A remove, B expire 500, meet, A add 1", (1, 0)),
        ("A add 1, meet, A expire 500, B add 2", (3, 500)),
        ("A add 1, meet, A expire 50, B add 2", None),
        ("A setex 50, meet, wait, A add 1, B add 2", (3, 0)),
        ("A add 9, A expire 50, meet, B add 9, wait, A add 1", (1, 0)),
        ("A add 9, A expire 50, meet, wait, A add 1, B add 2, A expire 500", (3, 500)),
        ("A add 9, A expire 50, wait, B add 2", (2, 0)),
        ("A setex 50, wait, B add 2, meet, A add 1, B expire 500", (3, 500)),
    ],
)
def test_two_sides_of_a_partition(history, expected, indexed_bytes):
    nodes, wall_ms = dict(zip("AB", replicas(2), strict=True)), 1
    with opening(indexed_bytes):
        for first, *words in map(str.split, f"{history}, meet".split(",")):
            wall_ms += 50 if first == "wait" else 1
            if first == "meet":
                meet(*nodes.values())
            elif words:
                change(nodes[first], wall_ms, CHANGES[words[0]], b"f", int([*words, 0][1]))
        assert [shown(each.state, 100).get(b"f") for each in nodes.values()] == [expected] * 2


def entries_of(state):
    return state.totals.first_expiry_ms, state.totals.last_expiry_ms, state.derived and [*state.derived.keys_from(0)]


@pytest.mark.parametrize("seeds", [range(12), pytest.param(range(12, 200), marks=pytest.mark.long)])
def test_the_index_and_the_lifetime_agree_with_all_versions(seeds):
    for rng in map(Random, seeds):
        nodes, names = replicas(), [b"%d" % number for number in range(rng.choice([2, 9]))]
        with small_trees(ALWAYS):
            for wall_ms in range(100, 180):
                node, operation = rng.choice(nodes), rng.choice([*CHANGES.values(), CHANGES["setex"]] * 4 + RARE)
                with suppress(WrongType):
                    change(node, wall_ms - rng.randrange(3), operation, rng.choice(names), wall_ms + rng.randrange(20))
                if rng.random() < 0.4:
                    node.merge(rng.choice(nodes).state)
                if node.state:
                    check(node.state, [wall_ms, wall_ms + 7, wall_ms + 30])
            merge_keeps_its_laws(*(each.state for each in nodes))


def check(state, times_ms):
    whole, life, views = records.encoded(state), lifetime(state), [shown(state, ms) for ms in times_ms]
    if isinstance(state, IndexedCollection):
        assert entries_of(state) == entries_of(index_state(state.state()))
    with opening(NEVER):
        assert views == [shown(whole, ms) for ms in times_ms]
        assert lifetime(whole).ends_ms == life.ends_ms
        for ms in times_ms:
            assert reading.visible_version(whole, ms) is None or ms < life.ends_ms
            assert ms >= life.due_ms or not (reading.is_dead(whole, ms) or removed_members(whole, ms))
        assert not life.ends_ms or reading.visible_version(whole, life.ends_ms - 1) is not None
        check_record(whole)


@pytest.mark.parametrize("value", [b"", pack_field(b"f"), pack_field(b"f", bytes(9)), expiry_value(b"f", 2**46)])
def test_a_restore_refuses_an_expiry_that_no_node_writes(value):
    (node,) = replicas(1)
    with pytest.raises(RecordDamaged):
        check_record(node.dots.replace(b"", [(FIELD_EXPIRY, value)], None, 1))


def test_a_long_step_notices_that_it_has_kept_a_field_beyond_its_end():
    (node,) = replicas(1)
    change(node, 1, CHANGES["setex"], b"f", 50)
    before = node.state
    change(node, 2, CHANGES["set"], b"g", 1)
    assert not revives_field(before, node.state, 2, 50)
    change(node, 2, CHANGES["persist"], b"f", 0)
    assert [revives_field(before, node.state, 2, now_ms) for now_ms in (49, 50)] == [False, True]
