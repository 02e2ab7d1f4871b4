"""The planner's promises (T1): distinct owners, racks and hosts apart, balance, and no more movement than needed."""

import random
from collections import Counter
from collections.abc import Sequence
from itertools import combinations, islice

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.core.cluster.tables import check_balance, check_owners, loads, moved

from ringwise.core.cluster import placement
from ringwise.core.cluster.document import Member
from ringwise.core.cluster.placement import Owners, copies_per_rack_and_host, fair_shares, plan
from ringwise.core.cluster.ring import SLOTS, Ring


def member(number: int, weight: float = 1.0, rack: str = "", host: str = "", dc: str = "") -> Member:
    return Member(f"n{number}", number.to_bytes(6, "big"), host or f"h{number}", 9379, 7379, 8379, weight, rack, dc)


def cluster(count: int, racks: int = 0, *, weighted: bool = False) -> list[Member]:
    weights = (1.0, 1.0, 2.0, 0.5) if weighted else (1.0,)
    return [
        member(number, weights[number % len(weights)], f"r{number % racks}" if racks else "")
        for number in range(1, count + 1)
    ]


TOPOLOGIES = [
    (count, racks, weighted)
    for count in (3, 5, 10, 100)
    for racks, weighted in ((0, False), (2, False), (3, False), (5, False), (0, True), (3, True), (5, True))
    if racks <= count
]


@pytest.mark.parametrize(("count", "racks", "weighted"), TOPOLOGIES)
def test_balance_and_movement_in_every_topology(count: int, racks: int, weighted: bool) -> None:
    members = cluster(count + 1, racks, weighted=weighted)
    before, joiner, leaver = members[:-1], members[-1], members[-2]
    table = plan(before, 3, None)
    check_owners(before, table, 3)
    check_balance(before, table, 3)

    joined = plan(members, 3, table)
    check_owners(members, joined, 3)
    check_balance(members, joined, 3)
    share = fair_shares(members, 3)[-1]
    assert moved(table, joined) <= 1.1 * share + 1
    assert loads(joined)[joiner.id] >= moved(table, joined) / 1.1 - 1

    left = plan(before[:-1], 3, table)
    check_owners(before[:-1], left, 3)
    check_balance(before[:-1], left, 3)
    assert moved(table, left) <= 1.1 * loads(table)[leaver.id] + 1


@pytest.mark.parametrize("racks", [0, 3])
def test_a_large_cluster_has_few_sets_of_owners_and_a_newcomer_adds_few(racks):
    members = cluster(31, racks)
    table = plan(members[:-1], 3, None)
    sets = Counter(map(frozenset, table))
    usual = [nodes for nodes, slots in sets.items() if slots > 100]
    assert len(sets) <= 80 and sum(map(sets.get, usual)) >= 0.99 * SLOTS
    assert all(6 <= len({node for nodes in usual if each.id in nodes for node in nodes}) <= 13 for each in members[:-1])
    assert len(set(map(frozenset, plan(members, 3, table)))) <= len(sets) + 60


def test_a_thousand_nodes() -> None:
    members = cluster(1000, 5, weighted=True)
    table = plan(members, 3, None)
    check_owners(members, table, 3)
    check_balance(members, table, 3)
    left = plan(members[:-1], 3, table)
    check_owners(members[:-1], left, 3)
    assert moved(table, left) <= 1.1 * loads(table)[members[-1].id]


@pytest.mark.parametrize("count", [1, 2, 3])
def test_fewer_members_than_copies_hold_everything(count: int) -> None:
    members = cluster(count)
    table = plan(members, 3, None)
    check_owners(members, table, 3)
    assert loads(table) == {each.id: SLOTS for each in members}


def test_lists_grow_with_the_cluster_and_keep_their_order() -> None:
    two, three = plan(cluster(2), 3, None), plan(cluster(3), 3, plan(cluster(2), 3, None))
    unmoved = sum(new[:2] == old for old, new in zip(two, three, strict=True))
    assert unmoved >= SLOTS // 3, "the third node is last in a third of the slots, and nothing else is reordered there"
    check_balance(cluster(3), three, 3)


def test_nothing_moves_where_nothing_changed() -> None:
    for members in (cluster(3), cluster(10, 3, weighted=True), cluster(100)):
        table = plan(members, 3, None)
        assert plan(members, 3, table) == table


def test_the_same_question_has_one_answer_and_ids_do_not_matter() -> None:
    members = cluster(10, 3)
    table = plan(members, 3, None)
    assert plan(members, 3, None) == table
    # A node back under its old name with an empty directory (a new id) stands where it stood.
    back = Member(members[4].name, b"new-id", "elsewhere", 1, 2, 3, rack=members[4].rack)
    again = plan([back if each is members[4] else each for each in members], 3, None)
    assert again == [tuple(back.id if node == members[4].id else node for node in nodes) for nodes in table]


def test_the_walk_clockwise_decides_until_nodes_are_full() -> None:
    members = cluster(10)
    table = plan(members, 3, None)
    ring = Ring([(each.name, each.weight) for each in members])
    alike = sum(
        len(set(nodes) & {members[node].id for node in islice(ring.walk(slot), 3)}) for slot, nodes in enumerate(table)
    )
    assert alike > 0.8 * 3 * SLOTS


def test_copies_stay_off_one_host_even_in_one_rack() -> None:
    # Two processes on each of three machines, as on a laptop or a small site.
    members = [member(number, host=f"host{number % 3}") for number in range(6)]
    assert copies_per_rack_and_host(members, 3) == (3, 1)
    check_owners(members, plan(members, 3, None), 3)


def test_racks_of_two_data_centres_are_different_racks() -> None:
    members = [member(number, rack="a", dc=("north", "south", "east")[number % 3]) for number in range(6)]
    assert copies_per_rack_and_host(members, 3) == (1, 1)


labels = st.tuples(st.sampled_from([0.5, 1.0, 1.0, 3.0]), st.sampled_from("abcd"), st.sampled_from("xyz"))


def labelled(drawn: list[tuple[float, str, str]]) -> list[Member]:
    return [member(number, weight, rack, host) for number, (weight, rack, host) in enumerate(drawn)]


@given(st.lists(labels, min_size=1, max_size=7), st.integers(1, 4))
def test_apart_against_all_combinations(drawn: list[tuple[float, str, str]], replicas: int) -> None:
    members = labelled(drawn)
    copies = min(replicas, len(members))

    def crowding(owners: Sequence[Member]) -> tuple[int, int]:
        racks = Counter(each.rack for each in owners)
        hosts = Counter((each.rack, each.host) for each in owners)
        return max(racks.values()), max(hosts.values())

    assert copies_per_rack_and_host(members, copies) == min(
        crowding(owners) for owners in combinations(members, copies)
    )


@given(st.lists(labels, min_size=1, max_size=9), st.integers(1, 4))
def test_no_share_could_be_fairer(drawn: list[tuple[float, str, str]], replicas: int) -> None:
    """Max-min fairness: who gets less for its weight than somebody else is held back by a bound of its own."""
    members = labelled(drawn)
    copies = min(replicas, len(members))
    shares = fair_shares(members, copies)
    rack_most, host_most = copies_per_rack_and_host(members, copies)
    assert sum(shares) == pytest.approx(copies * SLOTS)
    top = max(share / each.weight for each, share in zip(members, shares, strict=True))
    for each, share in zip(members, shares, strict=True):
        in_rack = sum(s for m, s in zip(members, shares, strict=True) if m.rack == each.rack)
        in_host = sum(s for m, s in zip(members, shares, strict=True) if (m.rack, m.host) == (each.rack, each.host))
        bounds = [(share, SLOTS), (in_rack, rack_most * SLOTS), (in_host, host_most * SLOTS)]
        assert all(value <= bound + 0.001 for value, bound in bounds)
        held_back = any(value >= bound - 0.001 for value, bound in bounds)
        assert held_back or share / each.weight == pytest.approx(top)


@settings(max_examples=15, deadline=None)
@given(st.lists(labels, min_size=2, max_size=9), st.integers(1, 4), st.integers(0, 8))
def test_any_cluster_any_change(drawn: list[tuple[float, str, str]], replicas: int, gone: int) -> None:
    members = labelled(drawn)
    before = [each for index, each in enumerate(members) if index != gone % len(members)]
    table: Owners | None = None
    for now in (before, members, before):
        table = plan(now, replicas, table)
        check_owners(now, table, replicas)
        check_balance(now, table, replicas)


LOOKS_MAX = 80 * SLOTS  # at a slot, in one plan. So many take about two seconds of processor time


def plan_with_bounded_work(members: Sequence[Member], replicas: int, previous: Owners | None) -> Owners:
    """Fails as soon as the planner has looked at slots too often."""
    looks = 0

    class Counting(placement._Balancer):
        def run(self):
            givers = self.givers

            def counted(node, slot):
                nonlocal looks
                looks += 1
                assert looks <= LOOKS_MAX
                return givers(node, slot)

            self.givers = counted
            super().run()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(placement, "_Balancer", Counting)
        placement._first_plan.cache_clear()
        table = plan(members, replicas, previous)
    check_owners(members, table, replicas)
    check_balance(members, table, replicas)
    return table


def test_a_plan_is_quick_if_thousands_of_slots_move_over_other_nodes() -> None:
    members = labelled(list(zip((3, 3, 1, 3, 1, 0.5, 3), "dabbbab", "yzzyxyx", strict=True)))
    plan_with_bounded_work(members, 4, None)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(40))
def test_plans_of_small_uneven_clusters_are_quick(seed: int) -> None:
    rng = random.Random(seed)
    count, replicas = rng.randint(5, 9), rng.randint(2, 5)
    members = labelled([(rng.choice((0.5, 1, 1, 3)), rng.choice("abcd"), rng.choice("xyz")) for _ in range(count)])
    table: Owners | None = None
    for now in (members, members[1:], members):
        table = plan_with_bounded_work(now, replicas, table)
