"""The tally, and the answers that it is given, against slow, obvious models: sets of owners and of ordinals."""

import random
from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringwise.core.cluster.quorum import LOST, PENDING, WON, Replicas
from ringwise.core.consistency import MAJORITY
from ringwise.core.peers.tally import Tally, new_ordinals


@given(
    count=st.integers(1, 6),
    need=st.integers(1, 4),
    answers=st.lists(st.tuples(st.booleans(), st.sets(st.integers(0, 5))), max_size=5),
    closed=st.sets(st.integers(0, 5), max_size=2),
)
def test_a_ordinal_is_reached_once_when_enough_owners_answered(
    count: int, need: int, answers: list[tuple[bool, set[int]]], closed: set[int]
) -> None:
    tally = Tally([Replicas(tuple(range(5)), tuple(range(5)))] * count, need)
    owners: list[set[int]] = [set() for _ in range(count)]
    reported: set[int] = set()
    shut: set[int] = set()
    for owner, (whole, some) in enumerate(answers):
        ordinals = list(range(count)) if whole else sorted(i for i in some if i < count)
        reached = tally.add(owner, ordinals)
        for i in ordinals:
            owners[i].add(owner)
        expected = {i for i in range(count) if len(owners[i]) >= need} - reported - shut
        assert set(reached) == expected
        reported |= expected
        if owner == 1:
            for i in sorted(i for i in closed if i < count):
                assert tally.close(i) == (i not in reported and i not in shut)
                if i not in reported:
                    shut.add(i)
        assert tally.open == count - len(reported) - len(shut)
        assert list(tally.unreached()) == [i for i in range(count) if i not in reported and i not in shut]
        assert list(tally.unreached()) == [i for i in range(count) if tally.is_open(i)]
        assert all(tally.acknowledged(i) == len(owners[i]) for i in tally.unreached())


@given(
    count=st.integers(1, 4),
    answers=st.lists(st.tuples(st.sampled_from([b"a", b"b"]), st.lists(st.integers(0, 5), max_size=6)), max_size=6),
)
def test_one_owner_counts_once_for_each_ordinal(count: int, answers: list[tuple[bytes, list[int]]]) -> None:
    """Its answers may come twice, in parts, in one message or in several, and name ordinals that nobody asked for."""
    missing = {b"a": set(range(count)), b"b": set(range(count))}
    left = {owner: set(range(count)) for owner in missing}
    for owner, ordinals in answers:
        fresh = new_ordinals(missing[owner], ordinals)
        expected = left[owner] if not ordinals else left[owner].intersection(ordinals)
        assert sorted(fresh) == sorted(expected)
        left[owner] = left[owner] - expected
        assert missing == left


@pytest.mark.parametrize("seed", range(50))
def test_ordinals_with_different_owners_are_each_counted_by_their_own(seed):
    rng = random.Random(seed)
    sets = [Replicas(owners := tuple(sorted(rng.sample(range(6), 3))), owners) for _ in range(rng.randint(1, 8))]
    need = rng.randint(1, 3)
    tally, answered, reported = Tally(sets, need), [set() for _ in sets], []
    for node in rng.choices(range(6), k=20):  # some answer twice, or in parts
        ordinals = [i for i, each in enumerate(sets) if node in each.owners and rng.random() < 0.8]
        reported += tally.add(node, ordinals)
        for i in ordinals:
            answered[i].add(node)
        assert sorted(reported) == [i for i, nodes in enumerate(answered) if len(nodes) >= need]


def subsets(nodes):
    return [set(each) for size in range(len(nodes) + 1) for each in combinations(nodes, size)]


@pytest.mark.parametrize("seed", range(100))
def test_a_quorum_is_one_of_the_earlier_and_of_the_next_owners_in_each_data_centre(seed):
    """The model knows no shared votes: it counts the owners before a move and those after it."""
    rng = random.Random(seed)
    centres = [tuple(b"%d%d" % (dc, i) for i in range(rng.randint(1, 4))) for dc in range(rng.randint(1, 2))]
    owners = sum(centres, ())
    partner, empty = rng.sample([*owners, None, None], 2)
    extra = b"new" if partner or (len(centres) == 1 and rng.random() < 0.5) else None

    def replicas_of(nodes, **more):
        pair = (extra, partner) if partner in (*nodes, None) else ()
        return Replicas(nodes, tuple(node for node in nodes if node != empty), *pair, **more)

    replicas = replicas_of(owners, parts=tuple(map(replicas_of, centres)) if centres[1:] else ())
    count = MAJORITY if centres[1:] else rng.randint(MAJORITY, len(owners))

    def wins(nodes):
        lists = [*centres, *([extra if node == partner else node for node in centre] for centre in centres)]
        return all(len(nodes.intersection(each) - {empty}) >= (count or len(each) // 2 + 1) for each in lists)

    for _ in range(20):
        answers = rng.choices([*replicas.writers, b"stranger"], k=rng.randrange(16))  # some come twice
        agreed, waiting = set(answers), [node for node in replicas.writers if rng.random() < 0.5]
        futures = [wins(agreed | more) for more in subsets(waiting)]
        expected = WON if all(futures) else PENDING if any(futures) else LOST
        for need in (count, replicas.needed(count)):
            assert replicas.outcome(agreed, waiting, need) is expected
        tally = Tally([replicas] * 2, replicas.needed(count))
        reported = [ordinal for node in answers for ordinal in tally.add(node, rng.choice(([0], [0, 1])))]
        assert reported.count(0) == (expected is WON)
