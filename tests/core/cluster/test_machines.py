"""Which members share a machine, and how the voters are spread over machines."""

import random
from collections import Counter

import pytest
from msgspec import structs
from tests.core.cluster.documents import formed, member

from ringwise.core.cluster.document_changes import raise_format
from ringwise.core.cluster.formats import FORMAT_BEFORE
from ringwise.core.cluster.machines import machine_names, machine_of
from ringwise.core.cluster.voters import choose_voters


def members_at(*places):
    """A place is `host`, `rack/host` or `dc/rack/host`."""
    labels = [dict(zip(("host", "rack", "dc"), reversed(place.split("/")), strict=False)) for place in places]
    return [structs.replace(member(number), **each) for number, each in enumerate(labels, 1)]


def votes(members, voters):
    return sorted(Counter(machine_of(each) for each in members if each.id in voters).values())


@pytest.mark.parametrize(
    ("places", "names"),
    [
        ("h h h", "h h h"),
        ("h i h", "h i h"),
        ("a/h a/i b/j", "h i j"),
        ("a/h b/h a/h", "a b a"),
        ("east/a/h west/a/h", "east/a/h west/a/h"),
        ("i/h b/h i", "/i/h b //i"),
    ],
)
def test_a_machine_is_a_host_unless_its_labels_divide_it(places, names):
    members = members_at(*places.split())
    assert [machine_names(members)[machine_of(each)] for each in members] == names.split()


@pytest.mark.parametrize(
    ("hosts", "expected"),
    [("aaaaaaaa", [7]), ("aaaabbbbcccc", [2, 2, 3]), ("aaaaabc", [1, 1, 1]), ("aabbccddee", [1] * 5)],
)
def test_voters_are_spread_over_machines(hosts, expected):
    members = members_at(*hosts)
    assert votes(members, choose_voters(members, [each.id for each in members[:7]])) == expected


@pytest.mark.parametrize("seed", range(30))
def test_none_of_three_machines_has_a_majority_in_any_order_of_joining(seed):
    rng = random.Random(seed)
    machines = [f"{rng.randrange(1 + seed % 3)}/{host}" for host in "abcde"[: rng.randint(3, 5)]]
    members, voters = members_at(*rng.choices(machines, [8, 4, 2, 1, 1][: len(machines)], k=16), *machines), []
    for count in range(1, len(members) + 1):
        present = members[:count]
        voters = choose_voters(present, voters)
        assert len(voters) % 2 and choose_voters(present, voters) == voters
        assert len(set(map(machine_of, present))) < 3 or 2 * votes(present, voters)[-1] < len(voters)


def test_an_upgrade_spreads_the_voters():
    members = members_at(*"aaabc")
    document = structs.replace(formed(5), members=members, format=FORMAT_BEFORE)
    assert votes(members, document.voters) == [1, 1, 3]
    assert votes(members, raise_format(document).voters) == [1, 1, 1]
