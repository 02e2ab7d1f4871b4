"""Which writes are refused when disks are full (S12). The tests give the nodes their measurements."""

import random
from urllib.parse import quote

import pytest
from tests.server.http_client import Http
from tests.server.terminals import SharedCluster

from ringwise.core.keyspace.full_disks import AMPLE, FULL, LOW, REPEAT_MS, Space, lack_room

SPACES = {AMPLE: Space(9_000, 1_000, 1_000), LOW: Space(1_100, 1_000, 1_000), FULL: Space(900, 1_000, 1_000)}


def measure(site, spaces, volume=b""):
    """Unless a volume is given, each node has its own."""
    for node, space in zip(site.nodes, spaces, strict=True):
        site.begin(node)
        node.keyspace.disks.measured(volume or node.id, space)
        site.step(node)
    site.wait(50)


def set_levels(site, *levels):
    measure(site, [SPACES[level] for level in levels])


def refusing(site, bucket="0"):
    return [node.select(bucket).bucket.is_full for node in site.nodes]


def conditions(node):
    return {each.name for each in node.conditions.all()}


@pytest.fixture
def site():
    site = SharedCluster()
    site.admin("SET {t}a 1; SET {t}b 1; SET n 1; RPUSH queue x")
    return site


def test_growth_is_refused_on_every_way_in_and_all_else_goes_on(site):
    set_levels(site, FULL, FULL, AMPLE)
    grows = quote("return redis.call('incr', KEYS[1])")
    lines = "SET k v", "INCR n", "MSET a 1 b 2", "RW.XLOAD k v", f"EVAL {grows} 1 n", f"EVAL {grows} 2 n other"
    for node in site.nodes:
        client = site.open(node)
        for line in (*lines, "EVAL %23!lua%0Areturn%201 1 n"):
            assert client(line).startswith("-OOM command not allowed when the disks of bucket 0 are full"), line
        assert client("MULTI; DEL {t}a; SET {t}c 1; EXEC").startswith("-EXECABORT")
        assert Http(node)("PUT", "/api/v1/kv/k", b"v").status == 507
        assert "growth_refused" in conditions(node) and "bucket_full" not in conditions(node)
    assert site.admin.all("GET n; EXISTS k; EXPIRE n 9000; LPOP queue; DEL {t}a") == ["1", 0, 1, "x", 1]
    assert site.admin("MULTI; DEL {t}b; DEL n; EXEC") == [1, 1]
    set_levels(site, AMPLE, AMPLE, AMPLE)
    assert site.admin("SET k v") == "OK" and not any(map(conditions, site.nodes))


@pytest.mark.parametrize(("is_paced", "cause"), [(True, "the disk is full"), (False, "the memtable queue is full")])
def test_a_write_that_has_to_wait_is_told_the_cause(site, is_paced, cause):
    for node in site.nodes:
        node.store.overloaded, node.store.is_paced = True, is_paced
    for line in "EXPIRE n 9000", "DEL n":
        assert site.admin(line).startswith(f"-TRYAGAIN {cause}"), line


def test_one_full_node_refuses_nobody_until_another_is_nearly_full(site):
    set_levels(site, FULL, AMPLE, AMPLE)
    assert [site.open(node)("RW.AT all INCR n") for node in site.nodes] == [2, 3, 4]
    assert list(map(conditions, site.nodes)) == [{"disk_full"}, set(), set()]
    set_levels(site, FULL, LOW, AMPLE)
    assert all(refusing(site))
    set_levels(site, LOW, LOW, LOW)
    assert not any(refusing(site))


def test_a_bucket_is_judged_by_its_own_owners_from_its_creation_on(site):
    set_levels(site, FULL, AMPLE, AMPLE)
    site.change("RW.BUCKET CREATE single N 1")
    assert all(refusing(site, "single")) and not any(refusing(site))


def test_a_quota_and_the_disks_refuse_independently(site):
    site.change("RW.BUCKET CREATE shop QUOTA_MB 1")
    shop = site.open(line="SELECT shop")
    set_levels(site, FULL, FULL, FULL)
    site.wait(6_000)
    assert "the disks" in shop("SET k v")
    set_levels(site, AMPLE, AMPLE, AMPLE)
    assert shop(f"SET k {'v' * 2**20}") == "OK"
    site.until(lambda: all(refusing(site, "shop")))
    set_levels(site, FULL, FULL, FULL)
    set_levels(site, AMPLE, AMPLE, AMPLE)
    assert "its quota" in shop("SET k v") and not any(refusing(site))


@pytest.mark.parametrize(("volume", "is_refused"), [(b"", False), (b"shared", True)])
def test_members_on_one_file_system_add_up_their_reserves(site, volume, is_refused):
    for _ in range(3):
        measure(site, [Space(2_500, 1_000, 1_000)] * 3, volume)
        site.wait(REPEAT_MS)
    assert refusing(site) == [is_refused] * 3


@pytest.mark.parametrize("seed", range(3))
def test_all_members_come_to_the_same_verdict_although_reports_are_lost(seed):
    rng, site = random.Random(seed), SharedCluster(4, seed)
    for _ in range(3):
        levels, pair = rng.choices((AMPLE, AMPLE, LOW, FULL), k=4), rng.sample(site.nodes, 2)
        site.cut(*pair)
        site.cut(*pair[::-1])
        set_levels(site, *levels)
        site.connect(*pair)
        site.connect(*pair[::-1])
        for _ in range(3):
            site.wait(REPEAT_MS)
            set_levels(site, *levels)
        assert refusing(site) == [FULL in levels and levels.count(AMPLE) < 3] * 4


@pytest.mark.parametrize("seed", range(5))
def test_owners_that_take_growth_have_a_majority_with_room_and_a_fuller_disk_ends_no_refusal(seed):
    rng = random.Random(seed)
    for _ in range(200):
        owners = [bytes([number]) for number in range(rng.randint(1, 7))]
        levels = {owner: rng.choice((AMPLE, LOW, FULL)) for owner in owners if rng.random() < 0.8}
        if lack_room(owners, levels):
            assert lack_room(owners, levels | {rng.choice(owners): FULL})
        else:
            assert sum(levels.get(owner) != FULL for owner in owners) > len(owners) // 2


@pytest.mark.parametrize("seed", range(5))
def test_a_disk_that_hovers_at_its_reserve_stays_full(seed):
    rng, level = random.Random(seed), SPACES[FULL].level(AMPLE)
    for _ in range(100):
        level = Space(rng.randint(950, 1_050), 1_000, 1_000).level(level)
        assert level == FULL
    assert SPACES[LOW].level(level) == LOW


def test_a_disk_is_not_full_while_a_member_on_it_has_flushed_data_to_erase(site):
    def measure_shared(can_free):
        for node in site.nodes:
            site.begin(node)
            node.keyspace.disks.measured(b"shared", SPACES[FULL], can_free and node is site.nodes[0])
            site.step(node)
            site.wait(50)

    measure_shared(can_free=True)
    assert refusing(site) == [False] * 3
    measure_shared(can_free=False)
    assert refusing(site) == [True] * 3
