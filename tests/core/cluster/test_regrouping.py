"""A cluster that has grown gets few sets of owners, and keeps all other promises of the planner (T1, T4)."""

import random
from collections import Counter

import pytest
from msgspec import structs
from tests.core.cluster.documents import formed, joined, member
from tests.core.cluster.tables import check_balance, check_owners, moved

from ringwise.core.cluster import regrouping, slot_moves
from ringwise.core.cluster.bucket_rules import Settings, create
from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import ChangeRefused, make_table, plan_owners
from ringwise.core.cluster.placement import by_datacenter, fair_shares, owners_among, plan
from ringwise.core.cluster.regrouping import count_sets, is_worth_regrouping, regroup, regrouped, regrouped_owners
from ringwise.core.cluster.ring import SLOTS


def members_of(count, racks=0, hosts=0, weights=(1.0,), dc="", first=1):
    return [
        structs.replace(
            member(number, f"r{number % racks}" if racks else ""),
            host=f"h{number % hosts if hosts else number}",
            weight=weights[number % len(weights)],
            dc=dc,
        )
        for number in range(first, first + count)
    ]


def grown(members, sizes, copies=3, slots=SLOTS):
    table = None
    for size in sizes:
        table = plan(members[:size], copies, table, slots)
    return table


def document_with(members, owners):
    return structs.replace(formed(3), members=members, table=make_table(members, owners, [1] * len(owners)))


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 12))])
def test_any_grown_cluster_gets_few_sets_and_stays_even_and_apart(seed):
    rng = random.Random(seed)
    count, copies = rng.randint(24, 48), (3, 3, 3, 2, 4)[seed % 5]
    racks, hosts = ((0, 0), (copies, 0), (0, 1), (0, copies))[seed % 4]
    *members, newcomer = members_of(count + 1, racks, hosts, rng.choice([(1.0,), (1.0, 2.0, 1.0, 0.5, 1.3, 1.0, 3.0)]))
    before = grown(members, (copies, 15, *sorted(rng.sample(range(16, count), 3)), count), copies)
    after = regrouped(members, copies, before)

    check_owners(members, after, copies)
    check_balance(members, after, copies)
    usual = count * 12 / (copies * (copies - 1))
    assert count_sets(members, after) <= (usual + count) / (0.75 if after == before else 1)
    assert moved(before, after) <= (0.55 if hosts == copies else 0.45) * copies * SLOTS  # Aligned sets are fewer.
    if is_worth_regrouping(members, copies, before):
        assert count_sets(members, after) <= count_sets(members, before) / 2
    assert not is_worth_regrouping(members, copies, after)
    assert regrouped(members, copies, after) == after
    larger = [*members, newcomer]
    assert moved(after, plan(larger, copies, after)) <= 1.1 * fair_shares(larger, copies)[-1] + 1


def test_a_cluster_that_has_few_sets_keeps_most_of_them():
    members = members_of(34)
    before = grown(members, range(30, 35))
    after = regrouped(members, 3, before)
    assert count_sets(members, after) < count_sets(members, before) / 2
    assert moved(before, after) < 0.2 * 3 * SLOTS


def test_a_cluster_that_forms_with_uneven_weights_has_few_sets():
    members = members_of(30, weights=(1.0, 1.0, 2.0, 0.5))
    assert count_sets(members, plan(members, 3, None)) <= 90


def test_each_data_centre_regroups_by_itself():
    members = [*members_of(16, dc="eu"), *members_of(4, dc="us", first=17), *members_of(2, dc="ap", first=21)]
    copies = {"eu": 3, "us": 2}
    before = plan(members, copies, plan(members[1:], copies, None))
    after = regrouped(members, copies, before)
    eu, us, ap = by_datacenter(members).values()
    assert is_worth_regrouping(members, copies, before)
    assert count_sets(eu, after) <= 48 and count_sets(members, after) == count_sets(eu, after) + 6
    check_balance(eu, owners_among(after, eu), 3)
    assert owners_among(after, us) == owners_among(before, us)
    assert set(owners_among(after, ap)) == {()}


def test_copies_stay_in_different_racks_on_the_way():
    members = members_of(15, racks=3)
    rack_of = {each.id: each.rack for each in members}
    document = regroup(document_with(members, plan(members, 3, None)))
    assert any(len(route.lists) > 2 for route in document.routes)
    assert all(len({rack_of[node] for node in nodes}) == 3 for nodes in document.lists())


def test_the_moves_are_those_of_any_change_and_also_reach_buckets_with_slots_of_their_own():
    before = create(formed(9), "four", Settings(n=4))
    goal = regrouped_owners(before)
    assert len(set(map(frozenset, goal[SLOTS:]))) <= 18 < len(set(map(frozenset, before.owners()[SLOTS:])))
    document = Document.decode(regroup(before).encode())
    assert (document.epoch, document.format) == (before.epoch + 1, before.format)
    assert document.moves_left() == moved(before.owners(), goal)
    while document.settled:
        for each in document.members:
            for step in (slot_moves.start_copying, slot_moves.end_copying, slot_moves.end_moves):
                document = step(document, each.id) or document
    assert document.owners() == goal


def test_after_an_abort_the_next_plan_makes_the_shares_even():
    document = regroup(formed(9))
    for step in (slot_moves.start_copying, slot_moves.end_copying, slot_moves.end_moves):
        document = step(document, b"node-1")
    assert max(Counter(node for nodes in document.owners() for node in nodes).values()) > 3 * SLOTS / 9 + 100
    document = slot_moves.abort(document)
    assert slot_moves.is_to_plan(document)
    check_balance(document.members, plan_owners(document, document.members, document.owners()), 3)


def test_what_has_no_gain_or_cannot_be_done_is_refused(monkeypatch):
    in_five_racks = members_of(10, racks=5)
    for document, reason in (
        (formed(4), "few sets of owners already"),
        (structs.replace(formed(9), formed=False), "holds no data yet"),
        (joined(formed(4), member(5)), "under way"),
        (slot_moves.declare_lost(formed(9), "n2"), "under way"),
        (document_with(in_five_racks, plan(in_five_racks, 3, None)), "need 3 racks"),
    ):
        with pytest.raises(ChangeRefused, match=reason):
            regroup(document)
    monkeypatch.setattr(regrouping, "NUMBERS_MAX", SLOTS + 100)
    with pytest.raises(ChangeRefused, match="a topology holds 16,484"):
        regroup(formed(9))
