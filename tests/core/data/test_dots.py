"""The dots that a node issues, and the versions that its writes replace, checked against plain sets of dots (V1, V2)."""

from __future__ import annotations

from itertools import product

from hypothesis import given
from hypothesis import strategies as st
from tests.core.data.plain_dots import INCARNATION, NODE, compact, dots_of, expand, plain
from tests.core.forms import ALWAYS, NEVER, opening

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context
from ringwise.core.data.collections import collection_changes, collection_sync, deltas
from ringwise.core.data.collections import indexed_collection as rows
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import COUNTER_MAX, Record, Sibling
from ringwise.core.data.types.counter import EXPIRY
from ringwise.core.data.types.or_set import MEMBER

OWN = [NODE + INCARNATION + epoch.to_bytes(6, "big") for epoch in range(40)]
OTHERS = b"\0" * 16, b"\2" * 16
FORMS = st.sampled_from([NEVER, ALWAYS])


@st.composite
def collections(draw: st.DrawFn) -> Record:
    """A set that this node and others wrote; some of its versions were replaced."""
    dots = st.tuples(st.sampled_from([OTHERS[0], OWN[1], OWN[2], OTHERS[1]]), st.integers(1, 4))
    seen = draw(st.sets(dots, min_size=1))
    alive = sorted(draw(st.sets(st.sampled_from(sorted(seen)), min_size=1)))
    siblings = [Sibling(*dot, draw(st.integers(0, 9)), 0, 0, MEMBER, False, b"%d" % i) for i, dot in enumerate(alive)]
    return Record(*compact(seen), siblings)


@st.composite
def contexts(draw: st.DrawFn, state: Record) -> Context:
    """A context from a client, or one that covers exactly some of the versions."""
    if draw(st.booleans()):
        return collection_changes.covering(draw(st.lists(st.sampled_from(state.siblings), unique=True)))
    dots = st.tuples(st.sampled_from([OTHERS[0], OWN[1], OWN[3], OTHERS[1]]), st.integers(1, 4))
    return Context(*compact(draw(st.sets(dots))), draw(st.integers(0, 20)))


def check(state: Record, after: Record, covered: Context) -> list[Sibling]:
    """Returns the new versions, in order. Everything else must be as before, except for what the context covers."""
    before, seen = {(each.actor, each.counter) for each in state.siblings}, dots_of(covered)
    came = [each for each in after.siblings if (each.actor, each.counter) not in before]
    dots = {(each.actor, each.counter) for each in came}
    assert not dots & (expand(state) | seen), "a dot was issued twice"
    assert all(actor.startswith(NODE + INCARNATION) for actor, _ in dots)
    kept = [each for each in state.siblings if (each.actor, each.counter) not in seen]
    assert after.siblings == sorted([*kept, *came], key=records.order)
    assert expand(after) == expand(state) | seen | dots
    return came


@st.composite
def writes(draw: st.DrawFn) -> tuple[Record, Context]:
    state = draw(collections())
    return state, draw(contexts(state))


FORMS_AND_STAMPS = list(product((NEVER, ALWAYS), (0, 9, 30)))


@given(writes(), st.integers(0, 3))
def test_a_write_of_several_versions_replaces_only_what_its_context_covers(
    write: tuple[Record, Context], count: int
) -> None:
    state, covered = write
    made = [(MEMBER, b"new%d" % i) for i in range(count)]
    for form, stamp in FORMS_AND_STAMPS:
        with opening(form):
            after = DotSource(NODE, INCARNATION).write_each(records.encode(state), made, covered, stamp)
            came = check(state, records.unpack(after), covered)
        above = max(stamp, 1 + max(covered.stamp, *(each.stamp for each in state.siblings), 0))
        expected = [(above, 0, 0, MEMBER, False, value) for _, value in made]
        assert [records.order(each)[2:] for each in came] == expected


@given(writes(), st.booleans(), st.booleans())
def test_a_put_replaces_only_what_its_context_covers(
    write: tuple[Record, Context], deletes: bool, derived: bool
) -> None:
    """V6: a put derived from its context is stamped above the context only, not above concurrent versions."""
    state, told = write
    derived = derived and not isinstance(told, collection_changes.Covered)
    covered = told.stamp if derived else max(told.stamp, *(each.stamp for each in state.siblings), 0)
    for form, stamp in FORMS_AND_STAMPS:
        with opening(form):
            put = Write(b"new", "text", 3, 7, deletes, told, derived)
            after = DotSource(NODE, INCARNATION).write(records.encode(state), put, stamp)
            (came,) = check(state, records.unpack(after), told)
        assert records.order(came)[2:] == (max(stamp, covered + 1), 7, 3, "text", deletes, b"new")


@given(st.sets(st.integers(0, 39), max_size=20), FORMS)
def test_v2_an_actor_of_a_dropped_record_issues_no_more_dots(gone: set[int], form: int) -> None:
    """This holds for plain values and for collections; all other actors continue to count."""
    source = DotSource(NODE, INCARNATION, next_epoch=40)
    for epoch in gone:
        member = Sibling(OWN[epoch], 1, 5, 0, 0, MEMBER, False, b"m")
        with opening(form):
            held = rows.indexed_if_large(records.encode(Record([(OWN[epoch], 1)], [], [member])))
            source.retire(held if epoch % 2 else plain({OWN[epoch]: 1}, OWN[epoch]))
    for epoch, actor in enumerate(OWN):
        both = {actor: 1, OTHERS[0]: 1}
        for old in (plain({actor: 1}, actor), plain(both, actor), plain(both, OTHERS[0])):
            (made,) = records.decode(source.put(old, b"new", 8)).siblings
            assert (made.actor == actor) == (epoch not in gone)
    far = source.prefix + (1 << 40 | min(gone, default=0)).to_bytes(6, "big")
    assert source.last_actor(plain({far: 1}, far)) == far


def test_v2_a_new_key_epoch_is_unused_in_record_and_context() -> None:
    """Both may name epochs that the node has used before, and no longer knows of."""
    used_up = records.encode(Record([(OWN[1], COUNTER_MAX)], [], [Sibling(OWN[1], 9, 1, 0, 0, "", False, b"")]))
    told = Context([(OWN[2], 7)], [], 1)
    after = records.decode(DotSource(NODE, INCARNATION).write(used_up, Write(b"new", context=told), 2))
    assert dict(after.vector) == {OWN[1]: COUNTER_MAX, OWN[2]: 7, OWN[3]: 1}


def test_v3_a_write_to_a_collection_is_sent_as_a_delta() -> None:
    member = Sibling(OWN[1], 1, 5, 0, 0, MEMBER, False, b"m")
    with opening(ALWAYS):
        held, source = (
            rows.indexed_if_large(records.encode(Record([(OWN[1], 1)], [], [member]))),
            DotSource(NODE, INCARNATION),
        )
        expiry = Write(b"", EXPIRY, expiry_ms=9, context=collection_changes.covering([]))
        for after in (
            source.write(held, expiry, 6),
            source.write_each(held, [(MEMBER, b"n")], collection_changes.covering([]), 6),
        ):
            assert deltas.is_delta(collection_sync.as_sent(held[:8], after)[1])


def test_v2_an_actor_counts_on_while_its_clock_is_intact() -> None:
    """That is: the context names no dot of it that the record lacks. An actor at the end of its counter issues none."""
    source = DotSource(NODE, INCARNATION, next_epoch=9)
    held = plain({OWN[1]: 3, OWN[2]: COUNTER_MAX}, OWN[1])
    for retired in (False, True):
        if retired:
            source.retire(plain({OWN[3]: 1}, OWN[3]))
        assert source.last_actor(held) == OWN[1] and source.last_actor(plain({OWN[2]: COUNTER_MAX}, OWN[2])) == b""
        for told, actor in ((2, OWN[1]), (3, OWN[1]), (4, OWN[source.next_epoch])):
            after = records.decode(source.write(held, Write(b"new", context=Context([(OWN[1], told)])), 9))
            assert after.siblings[-1].actor == actor


def test_what_is_left_of_a_large_collection_is_in_order() -> None:
    """What is not covered comes in any order, and a small record is bytes, whose checksum depends on it."""
    other = OTHERS[0]
    members = [Sibling(other, number, 5, 0, 0, MEMBER, False, b"%d" % number) for number in range(1, 201)]
    held = rows.index_state(Record([(other, 200)], [], members))
    assert held is not None
    after = DotSource(NODE, INCARNATION).write_each(held, [(MEMBER, b"new")], Context([(other, 180)], [], 5), 9)
    siblings = records.decode(after).siblings
    assert type(after) is bytes and len(siblings) == 21
    assert siblings == sorted(siblings, key=records.order)
