"""The version algebra on any states (V1 to V3, V6), the hot path against the general one, contexts and their tokens.

What histories of puts, merges, crashes and restarts come to is in test_versions_history.py.
"""

import random
from base64 import urlsafe_b64encode
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs
from tests.core.data.plain_dots import INCARNATION, NEVER, NODE, compact, dots_of, expand, plain
from xxhash import xxh32_digest

from ringwise.core.data.causal_context import TOKEN_BYTES_MAX, Context, DotSet
from ringwise.core.data.merging import increments, reading, versions
from ringwise.core.data.merging.contexts import (
    context_of_version,
    context_with_record,
    context_with_version,
    context_with_versions,
    is_overtaken,
    unseen_dots,
)
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import (
    COUNTER_MAX,
    FORM_AT,
    LONG_BYTES,
    PLAIN,
    STAND_IN,
    Record,
    Sibling,
    alarms,
    decode,
    encode,
)
from ringwise.core.data.types.counter import session_actor
from ringwise.core.errors import BadContext, RecordDamaged

NOW_MS = 1_000_000

# Actors of zeros and ones: prefixes then also turn up across the borders of entries, where they mean nothing.
tails = st.binary(min_size=6, max_size=6).map(lambda raw: bytes(byte & 1 for byte in raw))
own_actors = tails.map(lambda tail: NODE + INCARNATION + tail)
any_actors = own_actors | st.binary(min_size=16, max_size=16).map(lambda raw: bytes(byte & 1 for byte in raw))
counters = st.integers(1, 3) | st.sampled_from([255, 256, COUNTER_MAX - 1, COUNTER_MAX])


@st.composite
def plain_records(draw: st.DrawFn) -> bytes:
    context = draw(st.dictionaries(any_actors, counters, min_size=1, max_size=6))
    actor = draw(st.sampled_from(sorted(context)))
    return plain(context, actor, draw(st.sampled_from([5, 6, 7, 1 << 60])))


# --- the hot path gives the bytes of the general one


@given(plain_records() | st.just(b""), st.binary(max_size=9), st.integers(0, 9), st.integers(1, 3))
def test_put_gives_what_a_general_write_gives(old: bytes, value: bytes, stamp: int, next_epoch: int) -> None:
    hot = DotSource(NODE, INCARNATION, next_epoch)
    general = DotSource(NODE, INCARNATION, next_epoch)
    new = hot.put(old, value, stamp)
    assert new == general.write(old, Write(value), stamp)
    assert hot.next_epoch == general.next_epoch
    assert reading.value_of(new, NOW_MS) == value
    assert versions.max_stamp(new) >= max(stamp, versions.max_stamp(old) + 1 if old else 0)
    assert new == encode(decode(new))
    assert versions.merge(old, new) == versions.merge(new, old) == new


@pytest.mark.parametrize("sizes", [(3, LONG_BYTES, LONG_BYTES + 1, 3), (LONG_BYTES, LONG_BYTES - 1, LONG_BYTES)])
@pytest.mark.parametrize("expiries", list(product((0, NOW_MS + 5), repeat=2)))
def test_put_gives_the_same_for_long_values(sizes, expiries) -> None:
    hot, general, old = DotSource(NODE, INCARNATION), DotSource(NODE, INCARNATION), b""
    for stamp, size in enumerate(sizes, 1):
        value, expiry_ms = (STAND_IN * size)[:size], expiries[stamp % 2]
        new = hot.put(old, value, stamp, expiry_ms)
        assert new == general.write(old, Write(value, expiry_ms=expiry_ms), stamp) == encode(decode(new))
        assert versions.max_stamp(new) == decode(new).siblings[0].stamp
        assert lifetime(new) == lifetime(DotSource(NODE, INCARNATION).put(b"", b"v", stamp, expiry_ms))
        old = new


@pytest.mark.parametrize("retired", [False, True])
def test_put_gives_what_a_general_write_gives_for_every_small_record(retired: bool) -> None:
    """Two actors of this node, and one on each side of them, each of them unknown, alive, or at the end of its counter."""
    epochs = [NODE + INCARNATION + number.to_bytes(6, "big") for number in (1, 2)]
    actors = [bytes(16), *epochs, b"\2" * 16]
    for numbers in product((0, 2, COUNTER_MAX), repeat=len(actors)):
        context = {actor: number for actor, number in zip(actors, numbers, strict=True) if number}
        for live, stamp in product(context, (4, 5, 6)):
            hot, general = (DotSource(NODE, INCARNATION, next_epoch=3) for _ in range(2))
            if retired:
                for source in (hot, general):
                    source.retire(plain({epochs[1]: 1}, epochs[1]))
            new = hot.put(plain(context, live), b"new", stamp)
            assert new == general.write(plain(context, live), Write(b"new"), stamp)
            (made,) = decode(new).siblings
            assert made.stamp == max(stamp, 6), "above what it covers"
            assert made.counter == context.get(made.actor, 0) + 1 and made.actor.startswith(NODE + INCARNATION)
            assert dict(decode(new).vector) == context | {made.actor: made.counter}
            assert not retired or made.actor != epochs[1]


@pytest.mark.parametrize("seed", range(30))
def test_put_with_an_expiry_gives_what_a_general_write_gives(seed):
    """After any history of values, siblings, deletions and expiries, of this node and of others."""
    chance = random.Random(seed)
    hot, general, other = DotSource(NODE, INCARNATION), DotSource(NODE, INCARNATION), DotSource(b"\2" * 6, b"else")
    record = b""
    for _ in range(30):
        stamp, expiry_ms = chance.randrange(99), chance.choice([NOW_MS - 1, NOW_MS, NOW_MS + 1])
        if chance.random() < 0.4:
            write = Write(b"x", chance.choice(["", "a/b"]), 0, chance.choice([0, expiry_ms]), chance.random() < 0.3)
            record = other.write(record, structs.replace(write, context=chance.choice([None, Context()])), stamp)
        else:
            if chance.random() < 0.1:
                hot.retire(record)
                general.retire(record)
            expected = general.write_each(record, [("", b"new")], None, stamp, 0, expiry_ms)
            record = hot.put(record, b"new", stamp, expiry_ms)
            assert record == expected == encode(decode(record))
        shown = reading.visible_version(record, NOW_MS)
        assert reading.value_of(record, NOW_MS) == (shown and shown.value)


@pytest.mark.parametrize("others", [{}, {b"another node, id": 1}])
def test_v2_a_fallback_node_that_gets_an_old_state_back_issues_no_dot_twice(others: dict[bytes, int]) -> None:
    """It wrote twice, handed over, and dropped its copy; then an owner that has the first write alone brings it that one."""
    source = DotSource(NODE, INCARNATION)
    first = source.put(b"", b"first", 5)
    second = source.put(first, b"second", 6)
    source.retire(second)
    (one,), (two,) = decode(first).siblings, decode(second).siblings
    (three,) = decode(source.put(plain({one.actor: 1, **others}, one.actor), b"third", 7)).siblings
    assert (two.actor, two.counter) != (three.actor, three.counter)


def test_put_counts_on_in_the_greatest_epoch_of_its_incarnation() -> None:
    source = DotSource(NODE, INCARNATION, next_epoch=9)
    first, second = (source.prefix + epoch.to_bytes(6, "big") for epoch in (3, 4))
    for live in (first, second):
        after = decode(source.put(plain({first: 7, second: 2}, live), b"new", 8))
        assert dict(after.vector) == {first: 7, second: 3}
    assert source.next_epoch == 9


@pytest.mark.parametrize("own_is_live", [True, False])
def test_a_counter_at_its_end_takes_a_new_epoch(own_is_live: bool) -> None:
    source = DotSource(NODE, INCARNATION, next_epoch=9)
    own, other = source.prefix + bytes(6), b"other node, else"
    old = plain({own: COUNTER_MAX, other: 1}, own if own_is_live else other)
    after = source.put(old, b"new", 8)
    new_epoch = source.prefix + (9).to_bytes(6, "big")
    assert dict(decode(after).vector) == {own: COUNTER_MAX, other: 1, new_epoch: 1}
    assert dict(decode(source.put(after, b"newer", 9)).vector)[new_epoch] == 2


def test_the_versions_of_one_write_are_in_order_also_where_an_actor_is_used_up() -> None:
    dots = DotSource(b"nodeid", b"inca", next_epoch=9)
    first, last = (dots.prefix + epoch.to_bytes(6, "big") for epoch in (1, 2))
    held = encode(Record([(first, 200), (last, COUNTER_MAX - 1)], [], [Sibling(first, 200, 1, 0, 0, "", False, b"")]))
    after = dots.write_each(held, [("", b"a"), ("", b"b"), ("", b"c")], Context(), 5)
    assert decode(after).vector == [(first, 202), (last, COUNTER_MAX)]
    seen = versions.seen_dots(held)
    assert dots._next_dots(seen, DotSet(), 3) == [(first, 201), (first, 202), (last, COUNTER_MAX)]


@pytest.mark.parametrize("others", [b"\0" * 16, b"\2" * 16])
@pytest.mark.parametrize("count", [1, 2, 3])
def test_versions_that_come_to_others_are_put_in_order(count: int, others: bytes) -> None:
    """Out of order, every other replica would refuse the record as damaged."""
    held = encode(Record([(others, 2)], [], [Sibling(others, n, n, 0, 0, "", False, b"") for n in (1, 2)]))
    after = DotSource(NODE, INCARNATION).write_each(held, [("", b"%d" % n) for n in range(count)], Context(), 5)
    assert len(decode(after).siblings) == 2 + count
    one = Sibling(b"\1" * 16, 1, 9, 0, 0, "", False, b"")
    assert one in decode(increments.with_session_version(held, one, Context())).siblings


def test_a_retired_actor_says_nothing_of_later_ones() -> None:
    source = DotSource(NODE, INCARNATION, next_epoch=99)
    first, *later = (source.prefix + epoch.to_bytes(6, "big") for epoch in (1, 7, 8, 15, 16, 64))
    source.retire(plain({first: 1}, first))
    for actor in later:
        (made,) = decode(source.put(plain({actor: 1}, actor), b"new", 8)).siblings
        assert (made.actor, made.counter) == (actor, 2)


def test_the_256th_actor_makes_a_record_general_and_nothing_is_lost() -> None:
    context = {number.to_bytes(16, "big"): 1 for number in range(255)}
    old = plain(context, min(context))
    source = DotSource(NODE, INCARNATION)
    after = source.put(old, b"new", 8)
    assert old[FORM_AT] == PLAIN != after[FORM_AT]
    assert len(decode(after).vector) == 256
    assert reading.value_of(after, NOW_MS) == b"new"
    assert reading.value_of(source.put(after, b"newer", 9), NOW_MS) == b"newer"
    assert versions.covers(after, old)


# --- merge on any states, against sets of dots


@st.composite
def states(draw: st.DrawFn, contents: int = 1) -> bytes:
    """Any record over two actors; a dot has the same content everywhere unless `contents` allows more."""
    dots = st.tuples(st.sampled_from([b"A" * 16, b"B" * 16]), st.integers(1, 4))
    seen = draw(st.sets(dots))
    alive = sorted(draw(st.sets(st.sampled_from(sorted(seen)), max_size=3))) if seen else []
    context, cloud = compact(seen)
    found = []
    for actor, counter in alive:
        content = draw(st.integers(1, contents))
        special = NOW_MS if counter == 3 else NEVER
        found.append(Sibling(actor, counter, counter, special, 0, "", counter == 4, b"%d" % content))
    return encode(Record(context, cloud, found, draw(st.sampled_from([0, 0, 1])), draw(st.sampled_from([0, 0, 1]))))


def slow_merge(a: bytes, b: bytes) -> bytes:
    one, other = decode(a), decode(b)
    if not a or not b:
        return a or b
    dots = {(sibling.actor, sibling.counter) for sibling in one.siblings}
    other_dots = {(sibling.actor, sibling.counter) for sibling in other.siblings}
    seen, other_seen = expand(one), expand(other)
    alive = (dots & other_dots) | (dots - other_seen) | (other_dots - seen)
    found = {s for s in one.siblings + other.siblings if (s.actor, s.counter) in alive}
    context, cloud = compact(seen | other_seen)
    listed = sorted(found, key=lambda s: (s.actor, s.counter, s.value))
    return encode(Record(context, cloud, listed, one.world | other.world, one.partial & other.partial))


@given(states(), states())
def test_merge_is_what_sets_of_dots_say(a: bytes, b: bytes) -> None:
    before = alarms["dot_collision"]
    assert versions.merge(a, b) == slow_merge(a, b)
    assert versions.covers(a, b) == (slow_merge(a, b) == a)
    assert alarms["dot_collision"] == before


@given(states(), states())
def test_contexts_are_what_sets_of_dots_say(record: bytes, other: bytes) -> None:
    """What a context claims to have seen too much, the next put deletes."""
    seen, context = dots_of(versions.context_of(record)), versions.context_of(other)
    found = decode(record).siblings
    for one in found:
        own = (one.actor, one.counter)
        without = context_of_version(record, one)
        beside = {(each.actor, each.counter) for each in found} - {own}
        assert (without.vector, without.cloud) == compact(seen - beside)
        before = {(one.actor, n) for n in range(1, one.counter + 1)} - beside
        further = context_with_version(context, one, record)
        assert (further.vector, further.cloud) == compact(dots_of(context) | before)
        assert further.stamp == max(context.stamp, one.stamp)
        assert versions.version_at(record, *own) == one
    few = DotSet(context)
    few.add(sorted(seen))
    assert few.lists() == compact(dots_of(context) | seen)
    assert all(few.has(*dot) for dot in seen) and not few.has(b"A" * 16, 5)
    both = context_with_record(context, record)
    assert (both.vector, both.cloud) == compact(dots_of(context) | seen)
    assert both.stamp == max(context.stamp, versions.max_stamp(record))
    more = context_with_versions(context, found)
    assert (more.vector, more.cloud) == compact(dots_of(context) | {(one.actor, one.counter) for one in found})
    assert more.stamp == max([context.stamp, *(one.stamp for one in found)])


def test_what_lives_beside_a_version_is_all_that_its_context_leaves_out() -> None:
    """Of one actor, which had issued up to four versions: whichever of them were seen, and live."""
    for fates in product(("unseen", "replaced", "alive"), repeat=4):
        seen = {(b"A" * 16, i + 1) for i, fate in enumerate(fates) if fate != "unseen"}
        alive = [Sibling(*dot, dot[1], 0, 0, "", False, b"") for dot in sorted(seen) if fates[dot[1] - 1] == "alive"]
        record = encode(Record(*compact(seen), alive))
        for one in alive:
            beside = {(each.actor, each.counter) for each in alive if each is not one}
            without = context_of_version(record, one)
            assert (without.vector, without.cloud) == compact(seen - beside)


def test_small_contexts_match_sets_of_dots() -> None:
    """A context that claims too many dots deletes versions with the next put; one that claims too few revives them."""
    dots = [(b"A" * 16, 1), (b"A" * 16, 2), (b"A" * 16, 3), (b"B" * 16, 1), (b"B" * 16, 2)]
    sets = [{dot for dot, there in zip(dots, chosen, strict=True) if there} for chosen in product((0, 1), repeat=5)]
    session = Sibling(b"C" * 16, 1, 9, 0, 0, "", False, b"")
    for seen, told in product(sets, sets):
        alive = [Sibling(*dot, dot[1], 0, 0, "", False, b"") for dot in sorted(seen)]
        record, context = encode(Record(*compact(seen), alive)), Context(*compact(told), 2)
        assert unseen_dots(context, record) == len(seen - told)
        assert is_overtaken(context, record) == bool(seen - told if record else told)
        added = decode(increments.with_session_version(record, session, context))
        assert expand(added) == seen | told | {(session.actor, 1)}
        assert added.siblings == [*(one for one in alive if (one.actor, one.counter) not in told), session]
        few = DotSet(context)
        few.add(sorted(seen))
        several, union = DotSet(context), DotSet(context)
        several.add(sorted(seen))
        union.update(DotSet(Context(*compact(seen))))
        single = DotSet(context)
        for dot in sorted(seen, reverse=True):
            single.add([dot])
        assert few.lists() == several.lists() == union.lists() == single.lists() == compact(seen | told)
        assert {dot for dot in dots if few.has(*dot)} == seen | told
        for one in alive:
            past = {(one.actor, n + 1) for n in range(one.counter)} - (seen - {(one.actor, one.counter)})
            further = context_with_version(context, one, record)
            assert (further.vector, further.cloud) == compact(told | past)


@given(states(contents=2), states(contents=2), states(contents=2))
def test_merge_is_commutative_associative_and_idempotent(a: bytes, b: bytes, c: bytes) -> None:
    """Byte for byte, and even if a dot should carry two contents (basho/riak_kv#814)."""
    merge = versions.merge
    assert merge(a, b) == merge(b, a)
    assert merge(merge(a, b), c) == merge(a, merge(b, c))
    assert merge(a, a) == a
    assert merge(a, b"") == a == merge(b"", a)
    assert merge(merge(a, b), b) == merge(a, b)
    assert versions.covers(merge(a, b), a)


@given(plain_records(), plain_records())
def test_merging_plain_records_is_merging_states(a: bytes, b: bytes) -> None:
    merged = versions.merge(a, b)
    assert merged == versions.merge(b, a)
    assert merged == encode(versions.merge_states(decode(a), decode(b)))


def test_two_contents_of_one_dot_are_both_kept_and_raise_an_alarm() -> None:
    before = alarms["dot_collision"]
    a, b = plain({b"A" * 16: 1}, b"A" * 16, value=b"one"), plain({b"A" * 16: 1}, b"A" * 16, value=b"two")
    merged = versions.merge(a, b)
    assert merged == versions.merge(b, a)
    assert [one.value for one in decode(merged).siblings] == [b"one", b"two"]
    assert alarms["dot_collision"] == before + 2
    assert reading.value_of(merged, NOW_MS) == b"two", "a tie is settled the same way everywhere"


def test_v9_two_contents_of_a_session_dot_are_both_kept_without_an_alarm() -> None:
    """Two coordinators may write the same increment, each with the base that it knows."""
    before, actor = alarms["dot_collision"], session_actor(b"s")
    merged = versions.merge(plain({actor: 1}, actor, value=b"one"), plain({actor: 1}, actor, value=b"two"))
    assert len(decode(merged).siblings) == 2 and alarms["dot_collision"] == before


def test_a_delta_does_not_close_a_gap_and_a_complete_state_does() -> None:
    """V3: a missed add must not look like a remove."""
    actor = b"A" * 16
    added = [Sibling(actor, n, n, NEVER, 0, "", False, b"%d" % n) for n in (1, 2, 3)]
    held = encode(Record([(actor, 1)], [], added[:1]))
    delta = encode(Record([], [(actor, 3)], added[2:], partial=1))
    ahead = versions.merge(held, delta)
    assert decode(ahead).cloud == [(actor, 3)]
    missed = encode(Record([], [(actor, 2)], added[1:2], partial=1))
    whole = versions.merge(ahead, missed)
    assert decode(whole) == Record([(actor, 3)], [], added)


def test_damage_is_noticed_where_states_meet() -> None:
    good = plain({b"A" * 16: 1}, b"A" * 16)
    bad = plain({b"B" * 16: 1}, b"B" * 16)[:-1] + b"?"
    with pytest.raises(RecordDamaged):
        versions.merge(good, bad)


# --- puts with a context


def test_a_put_replaces_exactly_what_its_context_has_seen() -> None:
    """V1: `{A:1}` against `{A:2}` overwrites, `{A:1}` against `{B:1}` is two siblings."""
    a, b = DotSource(b"node-a", INCARNATION), DotSource(b"node-b", INCARNATION)
    first = a.put(b"", b"one", 1)
    seen_first = versions.context_of(first)
    overwritten = a.write(first, Write(b"two", context=seen_first), 2)
    assert [one.value for one in reading.siblings(overwritten, NOW_MS)] == [b"two"]
    concurrent = b.write(overwritten, Write(b"other", context=seen_first), 3)
    assert [one.value for one in reading.siblings(concurrent, NOW_MS)] == [b"other", b"two"]
    settled = a.write(concurrent, Write(b"settled", context=versions.context_of(concurrent)), 4)
    assert [one.value for one in reading.siblings(settled, NOW_MS)] == [b"settled"]
    assert settled[FORM_AT] == PLAIN


def test_a_put_that_has_seen_nothing_replaces_nothing() -> None:
    source = DotSource(NODE, INCARNATION)
    record = source.write(source.put(b"", b"one", 1), Write(b"two", context=Context()), 2)
    assert [one.value for one in reading.siblings(record, NOW_MS)] == [b"two", b"one"]


def test_a_version_is_stamped_above_all_its_context_covers() -> None:
    source = DotSource(NODE, INCARNATION)
    seen = Context([(b"B" * 16, 2)], [], stamp=500)
    record = source.write(source.put(b"", b"one", 7), Write(b"two", context=seen), 3)
    newest = versions.newest(record)
    assert newest is not None
    assert (newest.value, newest.stamp) == (b"two", 501)
    assert versions.max_stamp(source.put(record, b"three", 3)) == 502


def test_a_context_that_knows_more_of_us_than_we_do_costs_a_new_epoch() -> None:
    """V2: such a clock is not intact, so counting on could issue a dot again."""
    source = DotSource(NODE, INCARNATION)
    old = source.put(b"", b"one", 1)
    own = source.prefix + (1).to_bytes(6, "big")
    for told in ({own: 2}, {source.prefix + b"forged": 1}):
        before = source.next_epoch
        record = source.write(old, Write(b"two", context=Context(sorted(told.items()))), 2)
        assert decode(record).siblings[-1].actor == source.prefix + before.to_bytes(6, "big")
        assert {**told, own: max(1, told.get(own, 0))}.items() <= dict(decode(record).vector).items()


def test_a_client_context_with_gaps_is_kept_with_its_gaps() -> None:
    source, actor = DotSource(NODE, INCARNATION), b"A" * 16
    held = encode(Record([(actor, 1)], [(actor, 3)], [Sibling(actor, 3, 3, NEVER, 0, "", False, b"3")]))
    record = source.write(held, Write(b"new", context=Context([], [(actor, 5)], 5)), 9)
    assert decode(record).cloud == [(actor, 3), (actor, 5)]
    record = source.write(record, Write(b"newer", context=Context([(actor, 2)], [(actor, 4)], 5)), 10)
    assert decode(record).cloud == []
    assert dict(decode(record).vector)[actor] == 5


def test_the_world_flag_outlives_every_put() -> None:
    source = DotSource(NODE, INCARNATION)
    flagged = encode(Record([], [], [], world=1))
    record = versions.merge(source.put(b"", b"one", 1), flagged)
    assert decode(source.put(record, b"two", 2)).world == 1
    assert decode(source.put(flagged, b"two", 2)).world == 1


# --- reading


def sibling(stamp: int, *, actor: bytes = b"A", expiry_ms: int = NEVER, dead: bool = False) -> Sibling:
    return Sibling(actor * 16, 1, stamp, expiry_ms, 0, "", dead, b"" if dead else actor)


def held(*found: Sibling) -> bytes:
    return encode(Record([(one.actor, one.counter) for one in found], [], list(found)))


@pytest.mark.parametrize(
    ("record", "value"),
    [
        pytest.param(b"", None, id="none"),
        pytest.param(encode(Record([(b"A" * 16, 1)], [], [])), None, id="all-replaced"),
        pytest.param(held(sibling(1)), b"A", id="plain"),
        pytest.param(held(sibling(1), sibling(2, actor=b"B")), b"B", id="newest"),
        pytest.param(held(sibling(2), sibling(1, actor=b"B")), b"A", id="newest-first"),
        pytest.param(held(sibling(1), sibling(1, actor=b"B")), b"B", id="tie-by-actor"),
        pytest.param(held(sibling(1), sibling(2, actor=b"B", dead=True)), None, id="newest-deleted"),
        pytest.param(held(sibling(2), sibling(1, actor=b"B", dead=True)), b"A", id="older-deleted"),
        pytest.param(held(sibling(1), sibling(2, actor=b"B", expiry_ms=NOW_MS)), None, id="newest-expired"),
        pytest.param(held(sibling(1), sibling(2, actor=b"B", expiry_ms=NOW_MS + 1)), b"B", id="not-yet-expired"),
    ],
)
def test_get_answers_with_the_newest_or_nothing(record: bytes, value: bytes | None) -> None:
    """V6: an older sibling never shows up because the newer one was deleted or expired."""
    assert reading.value_of(record, NOW_MS) == value
    live = reading.visible_version(record, NOW_MS)
    assert (live.value if live else None) == value


def test_siblings_equal_in_what_the_client_sees_are_shown_once() -> None:
    """R1: a write forwarded twice may leave two versions of one content."""
    twins = [Sibling(actor * 16, 1, stamp, NEVER, 0, "", False, b"same") for actor, stamp in ((b"A", 3), (b"B", 4))]
    other = Sibling(b"C" * 16, 1, 1, NEVER, 7, "", False, b"same")
    gone = [sibling(8, actor=b"D", dead=True), sibling(9, actor=b"E", expiry_ms=NOW_MS)]
    assert reading.siblings(held(*twins, other, *gone), NOW_MS) == [twins[1], other]


# --- contexts in a client's hand

contexts = states().map(versions.context_of)


@given(contexts, st.binary(max_size=5))
def test_a_token_comes_back(context: Context, key: bytes) -> None:
    token = context.token(key)
    assert Context.parse(token, key) == context
    assert token.replace(b"-", b"").replace(b"_", b"").isalnum()


def test_the_context_of_no_record_is_empty_and_valid() -> None:
    empty = versions.context_of(b"")
    assert empty == Context() == Context.parse(empty.token(b"k"), b"k")


@given(contexts, st.data())
def test_an_altered_token_is_refused(context: Context, data: st.DataObject) -> None:
    token = bytearray(context.token(b"k"))
    at = data.draw(st.integers(0, len(token) - 1))
    cut = bytes(token[:at])
    token[at] = data.draw(st.integers(0, 255).filter(lambda byte: byte != token[at]))
    for altered in (bytes(token), cut):
        with pytest.raises(BadContext):
            Context.parse(altered, b"k")


@given(st.binary(max_size=80))
def test_garbage_is_no_token(garbage: bytes) -> None:
    with pytest.raises(BadContext):
        Context.parse(garbage)


def test_a_token_with_half_a_dot_is_refused_though_its_checksum_is_right() -> None:
    """Anybody can work out the checksum."""
    body = bytes(10) + b"half a dot"
    token = urlsafe_b64encode(b"\1" + xxh32_digest(b"k" + body) + body).rstrip(b"=")
    with pytest.raises(BadContext):
        Context.parse(token, b"k")


def test_a_token_of_another_key_is_refused() -> None:
    """Its dots could later be issued for this key, and would then count as seen."""
    token = versions.context_of(DotSource(NODE, INCARNATION).put(b"", b"v", 1)).token(b"one")
    with pytest.raises(BadContext, match="belongs to another key"):
        Context.parse(token, b"two")


def test_a_token_past_the_limit_is_refused() -> None:
    with pytest.raises(BadContext, match=f"the limit is {TOKEN_BYTES_MAX}"):
        Context.parse(b"A" * (TOKEN_BYTES_MAX + 1))
