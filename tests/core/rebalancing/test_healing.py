"""When healing gives a machine up or lets an empty node in, and why it does not (T10)."""

import random

import pytest
from msgspec import structs
from sim.nodes import member_of
from sim.small_ring import small_ring
from tests.core.cluster.hosts import formed_of

from ringwise.core.cluster import bucket_rules
from ringwise.core.cluster.document import GIVEN_UP, LEFT, REMOVED, REPLACED, Former
from ringwise.core.cluster.document_changes import ChangeRefused, join
from ringwise.core.cluster.slot_moves import set_weight
from ringwise.core.peers.messages import Absence
from ringwise.core.rebalancing.healing import DELAY_S_MAX, can_refill, claimed_by, may_return, next_step, set_delay

DELAY_MS = 60_000


@pytest.fixture(autouse=True)
def few_slots():
    with small_ring():
        yield


def cluster_at(places):
    """A place is `host`, `rack/host` or `dc/rack/host`."""
    members = []
    for number, place in enumerate(places.split()):
        dc, rack, host = ["", "", *place.split("/")][-3:]
        members.append(structs.replace(member_of(number, dc), rack=rack, host=host))
    return set_delay(formed_of(members), DELAY_MS // 1000)


def step_for(document, names, odd="", **fields):
    """All others agree that these members are down, but the report of `odd` has the given fields."""
    absent = [each.id for each in document.members if each.name in names.split()]
    usual = Absence(document.epoch, absent, DELAY_MS, {}, 1_000, 1_000)
    others = [each for each in document.members if each.id not in absent]
    reports = {each.id: structs.replace(usual, **fields) if each.name == odd else usual for each in others}
    return next_step(document, absent, reports)


def id_of(document, name):
    return next(each.id for each in document.members if each.name == name)


@pytest.mark.parametrize(
    ("places", "down"),
    [
        ("a b c d", "n1"),
        ("a a b b c c d d", "n7 n8"),
        ("a a b b c c", "n6"),
        ("x/a y/b z/c z/d", "n4"),
        ("w/a x/b y/c z/d", "n4"),
        ("a a a a", "n2"),
        ("e//a e//b e//c e//d w//e w//f w//g", "n4"),
    ],
)
def test_a_machine_is_given_up_if_the_others_can_take_its_copies(places, down):
    step = step_for(cluster_at(places), down)
    assert (step.command, step.wait_ms) == ("remove", 0)
    assert [(each.name, each.how) for each in step.following.former] == [(name, GIVEN_UP) for name in down.split()]


@pytest.mark.parametrize(
    ("places", "down", "reason"),
    [
        ("a b c d e f", "n5 n6", "on 2 machines"),
        ("x/a x/b y/c y/d z/e z/f", "n5 n6", "on 2 machines"),
        ("a b c", "n3", "only 2 machines would be left"),
        ("a a b b c c", "n5 n6", "only 2 machines would be left"),
        ("x/a x/b y/c y/d z/e", "n5", "rack z has no other machine"),
        ("a a a a a", "n4 n5", "a quorum by itself"),
        ("a a b b", "n3 n4", "a quorum by itself"),
        ("e//a e//b e//c e//d w//e", "n5", "a quorum by itself"),
        ("e//a e//b e//c e//d w//e w//f w//g", "n7", "only 2 machines would be left"),
    ],
)
def test_nobody_is_given_up(places, down, reason):
    with pytest.raises(ChangeRefused, match=reason):
        step_for(cluster_at(places), down)


@pytest.mark.parametrize(("copies", "reason"), [(1, "a quorum by itself"), (4, "4 copies, and only 3 machines")])
def test_buckets_with_other_numbers_of_copies_count(copies, reason):
    document = bucket_rules.create(cluster_at("a b c d"), "other", bucket_rules.Settings(n=copies))
    with pytest.raises(ChangeRefused, match=reason):
        step_for(document, "n4")


def test_a_fallback_node_may_have_the_only_copy_of_a_bucket_in_another_data_centre():
    document = cluster_at("e//a e//b e//c w//d w//e w//f w//g")
    document = bucket_rules.create(document, "single", bucket_rules.Settings(n={"e": 1}))
    with pytest.raises(ChangeRefused, match="a quorum by itself"):
        step_for(document, "n7")
    assert step_for(bucket_rules.drop(document, "single"), "n7").command == "remove"


def test_a_member_that_was_leaving_does_not_return():
    document = set_weight(cluster_at("a b c d"), "n4", 0.0)
    assert [each.how for each in step_for(document, "n4").following.former] == [REMOVED]


@pytest.mark.parametrize(
    ("places", "down", "may"),
    [
        ("a b c", "n3", True),
        ("a b c d e", "n4 n5", False),
        ("a a b b", "n3 n4", False),
        ("e//a e//b e//c e//d w//e", "n5", False),
    ],
)
def test_outdated_data_are_set_aside_only_if_healing_would_refill_their_member(places, down, may):
    document = cluster_at(places)
    absent = [id_of(document, name) for name in down.split()]
    assert can_refill(document, absent) == may and not can_refill(set_delay(document, 0), absent)


@pytest.mark.parametrize("fields", [{"epoch": 1}, {"absent": []}])
def test_all_others_have_to_agree(fields):
    with pytest.raises(ChangeRefused, match="not yet confirmed by n2"):
        step_for(cluster_at("a b c d"), "n4", "n2", **fields)


def test_the_delay_is_that_of_the_member_that_has_waited_least():
    assert step_for(cluster_at("a b c d"), "n4", "n2", absent_ms=10_000).wait_ms == DELAY_MS - 10_000


def test_only_the_members_that_get_copies_need_room():
    document = cluster_at("x/a x/b y/c y/d z/e z/f")
    assert step_for(document, "n6", "n1", room_bytes=0).command == "remove"
    with pytest.raises(ChangeRefused, match="the disk of n5 lacks the room"):
        step_for(document, "n6", "n5", room_bytes=700)


@pytest.mark.parametrize(("is_at_home", "wait_ms"), [(True, 0), (False, DELAY_MS)])
def test_an_empty_node_at_another_address_waits_for_the_delay(is_at_home, wait_ms):
    document = cluster_at("a b c")
    step = step_for(document, "n3", "n2", absent_ms=0, claims={id_of(document, "n3"): is_at_home})
    assert (step.command, step.wait_ms, step.following.lost) == ("replace", wait_ms, [id_of(document, "n3")])


def test_one_machine_heals_after_another_but_a_refill_may_begin_again():
    document = cluster_at("a b c d e")
    old = document.members[4]
    document = step_for(document, "n5", "n1", claims={old.id: True}).following
    document = join(document, new := structs.replace(old, id=b"second"))
    with pytest.raises(ChangeRefused, match="the copies of n5 are still being made"):
        step_for(document, "n4")
    assert step_for(document, "n5", "n1", claims={new.id: True}).following.lost == [new.id]
    document = step_for(document, "n5").following
    assert not document.bootstrapping
    with pytest.raises(ChangeRefused, match=r"the copies of n5 are still being made"):
        step_for(document, "n4")


@pytest.mark.parametrize("seed", range(30))
def test_those_that_are_given_up_are_no_majority_of_any_slot(seed):
    rng = random.Random(seed)
    document = cluster_at(" ".join(rng.choices("abcd"[: rng.randint(2, 4)], k=rng.randint(4, 7))))
    host = document.members[0].host
    down = [each for each in document.members if each.host == host and (each.name == "n1" or rng.random() < 0.7)]
    ids = {each.id for each in down}
    has_majority = any(2 * len(ids.intersection(owners)) > len(owners) for owners in document.lists())
    try:
        step_for(document, " ".join(each.name for each in down))
    except ChangeRefused:
        assert len(down) > 1 or len({each.host for each in document.members}) < 4
    else:
        assert not has_majority


def test_an_empty_node_claims_a_place_by_its_name_or_else_by_its_address():
    document = cluster_at("a b c")
    old = document.members[2]
    empty = structs.replace(old, id=b"second", name="")
    assert claimed_by(document, empty) == claimed_by(document, structs.replace(empty, name="n3", host="d")) == old
    for other in (old, *(structs.replace(empty, **each) for each in ({"host": "d"}, {"name": "n4"}, {"dc": "west"}))):
        assert claimed_by(document, other) is None


def test_only_a_member_that_healing_has_given_up_or_whose_disk_is_put_back_returns():
    document = cluster_at("a b c")
    home, elsewhere = document.members[2].address, ("d", 1)

    def returning(document, address):
        kinds = (GIVEN_UP, LEFT, REMOVED, REPLACED)
        return {how for how in kinds if may_return(document, Former(b"former", "n3", 1, how), address)}

    assert returning(document, home) == {GIVEN_UP, REPLACED} and returning(document, elsewhere) == {GIVEN_UP}
    assert not returning(set_delay(document, 0), home)


def test_the_delay_is_refused_beyond_its_limit():
    document = set_delay(cluster_at("a b c"), 0)
    with pytest.raises(ChangeRefused, match="at most 30 days"):
        set_delay(document, DELAY_S_MAX + 1)
