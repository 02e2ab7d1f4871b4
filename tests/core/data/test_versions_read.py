"""Questions that readers, V5 and tombstone collection (V8) ask of a record: same answers for bytes and for rows."""

from __future__ import annotations

from itertools import permutations

import pytest
from sim.witness import removed_members
from tests.core.changes import (
    AddElements,
    AddMembers,
    AddToField,
    AddToScore,
    Change,
    Expire,
    RemoveFields,
    RemoveMembers,
    SetFields,
    SetScores,
)
from tests.core.data.map_changes import MEGABYTE, change
from tests.core.data.replicas import NOW_MS, replicas
from tests.core.forms import ALWAYS, NEVER, opening

from ringwise.core.data import record as records
from ringwise.core.data.collections import collection_sync, deltas
from ringwise.core.data.collections import indexed_collection as rows
from ringwise.core.data.collections.collection_supplement import supplement
from ringwise.core.data.merging import reading, removals, shadowing, versions
from ringwise.core.data.record import Record, Sibling
from ringwise.core.data.types.counter import EXPIRY, session_actor
from ringwise.core.data.types.or_map import HASH, KINDS, SORTED
from ringwise.core.data.types.or_set import MEMBER, MEMBER_TOMBSTONE
from ringwise.core.errors import NotHyperLogLog, WrongType

A, B = b"A" * 16, b"B" * 16
FORMS = pytest.mark.parametrize("form", [NEVER, ALWAYS], ids=["bytes", "rows"])

# For each type: adds a member or field, and removes it. Removing a total leaves a tombstone for that member.
TYPES: dict[str, tuple[Change, Change]] = {
    MEMBER: (AddMembers((b"m",), MEGABYTE), RemoveMembers((b"m",))),
    HASH.entry: (AddToField(b"m", 1, MEGABYTE), RemoveFields(HASH.entry, (b"m",))),
    SORTED.entry: (AddToScore(b"m", 1.0, 0, MEGABYTE), RemoveFields(SORTED.entry, (b"m",))),
}


def shown(state: bytes, wall_ms: int) -> list[object]:
    found = reading.members(state, wall_ms), reading.fields(state, wall_ms), reading.scores(state, wall_ms)
    return [None if each is None else set(each) for each in found]


@FORMS
@pytest.mark.parametrize("expires", [False, True])
@pytest.mark.parametrize(("before", "after"), list(permutations(TYPES, 2)))
def test_a_key_emptied_of_one_type_accepts_another(before: str, after: str, expires: bool, form: int) -> None:
    (node,), wall_ms = replicas(1), NOW_MS
    with opening(form):
        change(node, TYPES[before][0])
        assert [reading.allows_type(each, node.state, wall_ms) for each in TYPES] == [each == before for each in TYPES]
        if expires:
            node.expire(wall_ms + 10)
            wall_ms += 10
        else:
            change(node, TYPES[before][1])
        assert shown(node.state, wall_ms) == [set(), set(), set()]
        assert (
            reading.visible_version(node.state, wall_ms) is None
            and reading.hyperloglog_value(node.state, wall_ms) is None
        )
        assert all(reading.allows_type(each, node.state, wall_ms) for each in TYPES)
        change(node, TYPES[after][0], wall_ms)
        assert shown(node.state, wall_ms) == [{b"m"} if each == after else None for each in TYPES]
        live = reading.visible_version(node.state, wall_ms)
        assert live is not None
        assert records.order(live)[2:] == (versions.max_stamp(node.state), 0, 0, after, False, b"")


@FORMS
@pytest.mark.parametrize("newest", ["value", "estimate", "set"])
def test_the_newest_of_concurrent_types_is_shown(newest: str, form: int) -> None:
    a, b = replicas(2)
    with opening(form):
        change(a, AddMembers((b"m",), MEGABYTE))
        b.stamp = 0 if newest == "set" else 9
        if newest == "estimate":
            change(b, AddElements(b"HYLL"))
        else:
            b.set(b"value")
        a.stamp = 5
        if newest == "set":
            change(a, AddMembers((b"n",), MEGABYTE))
        a.merge(b.state)
        assert reading.allows_type(MEMBER, a.state, NOW_MS) == (newest == "set")
        if newest == "estimate":
            assert reading.hyperloglog_value(a.state, NOW_MS) is not None
        else:
            with pytest.raises(WrongType if newest == "set" else NotHyperLogLog):
                reading.hyperloglog_value(a.state, NOW_MS)


@FORMS
def test_a_passed_expiry_does_not_apply_to_later_members(form: int) -> None:
    a, b = replicas(2)
    with opening(form):
        change(a, AddMembers((b"old",), MEGABYTE))
        b.merge(a.state)
        a.expire(NOW_MS + 10)
        b.stamp = (NOW_MS + 20) << 16
        change(b, AddMembers((b"new",), MEGABYTE), NOW_MS + 20)  # has not heard of the expiry
        a.merge(b.state)
        live = reading.visible_version(a.state, NOW_MS + 20)
        assert live is not None and live.expiry_ms == 0


@FORMS
def test_partial_records_are_recognized(form: int) -> None:
    """R2: a fallback node that holds only the latest writes has no copy of the key."""
    member = Sibling(A, 1, 5, 0, 0, MEMBER, False, b"m")
    with opening(form):
        for partial in (0, 1):
            for sibling in (member, Sibling(A, 1, 5, 0, 3, "", False, b"value")):
                assert versions.is_partial(records.encode(Record([(A, 1)], [], [sibling], partial=partial))) == bool(
                    partial
                )
    assert not versions.is_partial(b"")
    assert not versions.is_partial(records.encode(Record([(A, 1)], [], [Sibling(A, 1, 5, 0, 0, "", False, b"value")])))


def test_parts_of_a_delta_exclude_rows() -> None:
    register = Sibling(A, 2, 6, 9, 0, "\0e", False, b"")
    value = Sibling(A, 3, 7, 0, 0, "", False, b"value")
    wire = deltas.encode_delta(records.Delta([], [], [Sibling(A, 1, 9, 0, 0, MEMBER, False, b"m"), register, value]))
    assert list(versions.living_versions(wire)) == [register, value]
    assert versions.newest(wire) == value
    assert versions.max_stamp(wire) == 9


def test_a_supplement_completes_any_earlier_state() -> None:
    """V4: it brings what the reader lacked when it asked; by now the reader may hold more, of whatever type."""
    a, b = replicas(2)
    with opening(ALWAYS):
        change(a, AddMembers((b"m", b"n"), MEGABYTE))
        b.set(b"value")
        ahead = a.state
        assert isinstance(ahead, rows.IndexedCollection)
        for asked in (b"", b.state, ahead):
            reader = collection_sync.progress_in(collection_sync.question(asked))
            for held in (asked, versions.merge(asked, b.state)):
                expected = records.encoded(versions.merge(held, ahead))
                assert records.encoded(versions.merge(held, supplement(ahead, reader))) == expected


def test_merge_keeps_missing_changes() -> None:
    """V3: a state never claims a change that it has only heard of. The order of the merge makes no difference."""
    member = Sibling(A, 2, 5, 0, 0, MEMBER, False, b"m")
    lacking = rows.index_state(Record([(A, 2)], [], [member]), missing=[(A, 1)])
    assert lacking is not None
    for value in (Sibling(B, 1, 6, 0, 0, "", False, b"value"), Sibling(B, 1, 6, 0, 3, "", False, b"value")):
        beside = records.encode(Record([(B, 1)], [], [value]))
        for merged in (versions.merge(lacking, beside), versions.merge(beside, lacking)):
            assert isinstance(merged, rows.IndexedCollection) and merged.progress.missing == {(A, 1)}


# --- shadowed writes (V5)


def test_v5_a_newer_concurrent_value_shadows_a_set() -> None:
    a, b = replicas(2)
    a.set(b"first")
    first = a.state
    assert shadowing.shadowing_stamp(first, first) == 0
    b.stamp = 9
    b.set(b"ahead")
    assert shadowing.shadowing_stamp(versions.merge(first, b.state), first) == 10
    assert shadowing.shadowing_stamp(versions.merge(first, b.state), b.state) == 0
    a.set(b"second")
    a.expire(NOW_MS)
    assert shadowing.shadowing_stamp(a.state, first) == 0, "what has replaced it came later"


@FORMS
def test_v5_a_newer_collection_or_expiry_shadows_a_set(form: int) -> None:
    for beside in (AddMembers((b"m",), MEGABYTE), Expire(NOW_MS + 10)):
        a, b = replicas(2)
        with opening(form):
            if isinstance(beside, Expire):
                a.set(b"old")
            a.stamp = 8
            change(a, beside)
            b.set(b"new")
            b.stamp = 5
            b.set(b"newer")
            assert shadowing.shadowing_stamp(versions.merge(a.state, b.state), b.state) == 9
            b.stamp = 9
            b.set(b"newest")
            assert shadowing.shadowing_stamp(versions.merge(a.state, b.state), b.state) == 0


def test_v5_an_increment_does_not_shadow_its_base() -> None:
    (node,) = replicas(1)
    node.set(b"1")
    first = node.state
    node.incr()
    assert shadowing.shadowing_stamp(node.state, first) == 0


# --- tombstone collection (V8)

WALL_MS = NOW_MS
BEFORE, THEN = (WALL_MS << 16) - 1, WALL_MS << 16


def version(
    actor: bytes, stamp: int = BEFORE, expiry_ms: int = 0, content_type: str = "", deleted: bool = False
) -> Sibling:
    return Sibling(actor, 1, stamp, expiry_ms, 0, content_type, deleted, b"" if deleted else actor)


@pytest.mark.parametrize(
    ("found", "is_dead"),
    [
        pytest.param([version(A)], False, id="a value"),
        pytest.param([version(A, deleted=True)], True, id="deleted"),
        pytest.param([version(A, THEN, deleted=True)], False, id="deleted just then"),
        pytest.param([version(A, expiry_ms=WALL_MS)], True, id="expired"),
        pytest.param([version(A, THEN, expiry_ms=WALL_MS)], False, id="written just then"),
        pytest.param([version(A, expiry_ms=WALL_MS + 1)], False, id="not yet expired"),
        pytest.param([version(A, deleted=True), version(B)], False, id="a value beside what was deleted"),
        pytest.param([version(A), version(B, deleted=True)], False, id="a value that a deletion hides"),
        pytest.param([version(A, deleted=True), version(B, deleted=True)], True, id="deleted twice"),
        pytest.param([version(A, deleted=True), version(B, THEN, deleted=True)], False, id="deleted again just then"),
        pytest.param([version(A, content_type=MEMBER_TOMBSTONE)], True, id="a mark alone"),
        pytest.param([version(A, content_type=MEMBER)], False, id="a member"),
        pytest.param([version(A, content_type=MEMBER), version(B, deleted=True)], False, id="a member beside that"),
        pytest.param([version(A, content_type=MEMBER), version(B, BEFORE, WALL_MS, EXPIRY)], True, id="an expired set"),
        pytest.param(
            [version(A, content_type=MEMBER), version(B, THEN, WALL_MS, EXPIRY)], False, id="expires just then"
        ),
    ],
)
def test_v8_a_record_is_dead_when_no_later_read_can_show_anything(found: list[Sibling], is_dead: bool) -> None:
    context = [(each.actor, 1) for each in found]
    for form in (NEVER, ALWAYS):
        with opening(form):
            assert reading.is_dead(records.encode(Record(context, [], found)), WALL_MS) == is_dead
    assert not reading.is_dead(records.encode(Record(context, [], found, world=1)), WALL_MS)
    remembers = sorted([*context, (session_actor(b"s"), 1)])
    assert not reading.is_dead(records.encode(Record(remembers, [], found)), WALL_MS), "it would count once more"


def test_v8_an_absent_record_is_not_dead() -> None:
    assert not reading.is_dead(b"", WALL_MS)


@FORMS
@pytest.mark.parametrize("entry", [HASH.entry, SORTED.entry])
def test_v8_remains_of_a_removed_member_are_found_and_dropped(entry: str, form: int) -> None:
    a, b = replicas(2)
    other = b"n" + b"".join(kind.removal.encode() for kind in KINDS.values())  # looks like remains of both types
    add, remove = TYPES[entry]
    with opening(form):
        change(
            a, SetFields(((other, b"1"),), MEGABYTE) if entry == HASH.entry else SetScores(((other, 1.0),), 0, MEGABYTE)
        )
        change(a, add)
        assert removed_members(a.state, WALL_MS) == []
        a.stamp = THEN - 1
        change(a, remove)
        assert removed_members(a.state, WALL_MS) == [], "not before that time"
        assert removed_members(a.state, WALL_MS + 1) == [b"m"]
        assert [removals.is_removed(a.state, b"m", WALL_MS + late) for late in (0, 1)] == [False, True]
        assert not removals.is_removed(a.state, other, WALL_MS + 1)
        b.merge(a.state)
        digest = removals.digest_of_member(a.state, b"m")
        assert digest and digest == removals.digest_of_member(b.state, b"m")
        assert not removals.digest_of_member(a.state, b"absent")
        change(b, add, WALL_MS + 1)
        assert digest != removals.digest_of_member(b.state, b"m")
        left = removals.without_members(a.state, [b"m"])
        assert type(left) is type(a.state)
        assert removed_members(left, WALL_MS + 1) == [] and not removals.digest_of_member(left, b"m")
        assert shown(left, WALL_MS) == shown(a.state, WALL_MS)
        assert versions.merge(left, a.state) == left, "nobody brings it back"


def test_v8_other_records_have_no_removed_members() -> None:
    (node,) = replicas(1)
    node.set(b"\0hg")
    for state in (b"", node.state):
        assert removed_members(state, WALL_MS) == [] and not removals.is_removed(state, b"m", WALL_MS)
        assert removals.digest_of_member(state, b"m") == b""
        assert removals.without_members(state, [b"m"]) == state


def test_latest_shows_the_newest_version_or_nothing() -> None:
    old, new = version(A, 5), version(B, 6)
    context = [(A, 1), (B, 1)]
    assert reading.latest(records.encode(Record(context, [], [old, new])), WALL_MS) == [new]
    assert reading.latest(records.encode(Record(context, [], [old, version(B, 6, deleted=True)])), WALL_MS) == []
