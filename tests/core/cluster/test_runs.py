"""Slots move in runs, so the map of a cluster client stays about as short as that of a new cluster (T1)."""

import random
from itertools import groupby

import pytest
from msgspec import structs
from tests.core.cluster.documents import formed, member
from tests.core.cluster.tables import check_balance, check_owners, loads, moved

from ringwise.core.cluster.document_changes import make_table
from ringwise.core.cluster.placement import by_datacenter, owners_among, plan
from ringwise.core.cluster.regrouping import count_sets, regroup, regrouped
from ringwise.core.cluster.ring import SLOTS


def ranges(table):
    return sum(1 for _ in groupby(table))


def cluster(count, racks=1, processes=1, datacenters=1):
    return [
        structs.replace(member(number + 1, f"r{host % racks}"), host=f"h{host}", dc=f"d{host % datacenters}")
        for number in range(count)
        for host in [number // processes]
    ]


def check(members, table, copies=3):
    for local in by_datacenter(members).values():
        owners = owners_among(table, local)
        check_owners(local, owners, copies)
        check_balance(local, owners, copies)


@pytest.mark.parametrize("sizes", [(3, 4, 5, 6), (3, 6), (1, 2, 3, 4, 5, 6, 5), (6, 5, 4), (30, 31, 30)])
def test_a_resized_cluster_has_at_most_twice_the_ranges_of_a_new_one_and_no_copy_moves_without_need(sizes):
    table = plan(cluster(sizes[0]), 3, None)
    for members in map(cluster, sizes[1:]):
        before, table = table, plan(members, 3, table)
        assert moved(before, table) <= 1.01 * (loads(table) - loads(before)).total()
    check(members, table)
    assert ranges(table) <= 2 * ranges(plan(members, 3, None))


LAYOUTS = [{}, {"racks": 2}, {"racks": 3}, {"racks": 5}, {"processes": 2}, {"datacenters": 2}]


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(6, 30))])
def test_any_change_adds_few_ranges(seed):
    rng = random.Random(seed)
    count, copies = rng.randint(8, 11), rng.choice((2, 3, 3, 4))
    *members, newcomer = cluster(count, **LAYOUTS[seed % len(LAYOUTS)])
    table = plan(members, copies, None)
    for change in rng.sample(("join", "leave", "weight", "rack"), 4):
        chosen = members.pop(rng.randrange(len(members)))
        members += {
            "join": [chosen, newcomer],
            "leave": [],
            "weight": [structs.replace(chosen, weight=rng.choice((0.5, 2.0, 3.0)))],
            "rack": [structs.replace(chosen, rack="r1")],
        }[change]
        before, table = table, plan(members, copies, table)
        for local in by_datacenter(members).values():
            known = [*local, chosen] if chosen.dc == local[0].dc else local
            assert ranges(owners_among(table, local)) <= ranges(owners_among(before, known)) + 300, change
    check(members, table, copies)


def fragmented(table):
    """Returns the lists shuffled among nearby slots, as in a cluster that has moved single slots."""
    rng = random.Random(0)
    return [owners for start in range(0, SLOTS, 128) for owners in rng.sample(table[start : start + 128], 128)]


@pytest.mark.parametrize("layout", LAYOUTS, ids=str)
def test_a_regrouping_merges_short_runs_also_where_it_saves_no_sets(layout):
    members = cluster(8, **layout)
    new = plan(members, 3, None)
    after = regrouped(members, 3, fragmented(new))
    check(members, after)
    for local in by_datacenter(members).values():
        assert ranges(owners_among(after, local)) <= 2 * ranges(owners_among(new, local))
    assert count_sets(members, after) <= count_sets(members, new)
    assert regrouped(members, 3, after) == after


def test_a_regrouping_that_only_reorders_owners_ends_at_once():
    new = formed(3)
    after = regroup(structs.replace(new, table=make_table(new.members, fragmented(new.owners()), [1] * SLOTS)))
    assert not after.settled and not after.moves_left()
    assert ranges(after.owners()) <= ranges(new.owners())
    check(after.members, after.owners())
