"""The i-th processes of machines own the same slots, and the planner keeps its other promises (T1)."""

import random
from collections import Counter

import pytest
from msgspec import structs
from tests.core.cluster.documents import member

from ringwise.core.cluster.placement import fair_shares, plan
from ringwise.core.cluster.regrouping import count_sets, is_worth_regrouping, regrouped

SLOTS = 1024


def machines(*processes):
    hosts = [f"h{host}" for host, count in enumerate(processes) for _ in range(count)]
    return [structs.replace(member(number), host=host) for number, host in enumerate(hosts, 1)]


def check(members, table, copies=3):
    host_of = {each.id: each.host for each in members}
    assert all(len({host_of[node] for node in nodes}) == copies for nodes in table)
    held, first = Counter(node for nodes in table for node in nodes), Counter(nodes[0] for nodes in table)
    for each, share in zip(members, fair_shares(members, copies, SLOTS), strict=True):
        assert abs(held[each.id] - share) < 1 and first[each.id] <= 1.05 * share / copies + 1


@pytest.mark.parametrize(
    ("processes", "sets"), [((4, 4, 4), 4), ((3, 3, 3), 3), ((4, 2, 1), 4), ((16, 16, 16), 16), ((2, 2, 2, 2), 8)]
)
def test_a_new_cluster_has_a_set_of_owners_for_each_process_of_a_set_of_machines(processes, sets):
    members = machines(*processes)
    table = plan(members, 3, None, SLOTS)
    check(members, table)
    assert count_sets(members, table) == sets
    assert not is_worth_regrouping(members, 3, table)
    assert plan(members, 3, table, SLOTS) == table == regrouped(members, 3, table, SLOTS)


@pytest.mark.parametrize("processes", [2, 4])
def test_machines_that_get_more_processes_are_aligned_by_a_regrouping(processes):
    members, table = machines(*[processes] * 3), None
    for grown in range(0, len(members) + 1, processes):
        table = plan(members[:grown] + members[grown::processes], 3, table, SLOTS)
    assert is_worth_regrouping(members, 3, table)
    table = regrouped(members, 3, table, SLOTS)
    check(members, table)
    assert count_sets(members, table) == processes


@pytest.mark.parametrize("seed", range(6))
def test_uneven_machines_keep_their_shares_and_an_advised_regrouping_gains(seed):
    rng = random.Random(seed)
    copies, members = rng.choice((2, 3)), machines(*(rng.randint(1, 4) for _ in range(rng.randint(4, 7))))
    members = [structs.replace(each, weight=rng.choice((0.5, 1, 1, 1.3))) for each in members]
    rng.shuffle(members)
    check(members, plan(members, copies, None, SLOTS), copies)
    before = plan(members, copies, plan(members[:copies], copies, None, SLOTS), SLOTS)
    after = regrouped(members, copies, before, SLOTS)
    check(members, after, copies)
    assert after != before or not is_worth_regrouping(members, copies, before)
    assert not is_worth_regrouping(members, copies, after)
