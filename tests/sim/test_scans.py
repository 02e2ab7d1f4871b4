"""R9: scans where owners leave out dead slots, or the keys that do not match."""

import pytest
from sim.small_ring import small_ring
from tests.sim.day import KEYS, Day

from ringwise.core.keyspace.name_round import Listings


@pytest.fixture(autouse=True)
def _small():
    with small_ring():
        yield


def pages(day, *options):
    found, cursor = [], 0
    while not found or cursor:
        text, keys = day.call(day.machines[0], "SCAN", cursor, *options)
        found, cursor = [*found, keys], int(text)
    return found


@pytest.mark.parametrize("skipping", [0, 1, 2])
def test_two_dead_copies_that_merge_into_a_live_key_are_found(skipping, monkeypatch):
    monkeypatch.setattr("ringwise.server.execute.walk.PAGE_NAMES", 10)
    day = Day(hints=False, repairs=False, collection=True, collect_interval_ms=100)
    a, b, c = day.machines
    day.lose(c)
    assert day.call(a, "SADD", "set", "old") == day.call(a, "PEXPIRE", "set", 1_000) == 1
    day.cut_off(b)
    assert day.call(a, "RW.AT", "one", "SADD", "set", "new") == 1
    assert day.call(b, "RW.AT", "one", "SREM", "set", "old") == 1  # The expiry goes with the last member.
    for machine in day.machines[:skipping]:
        assert all(day.call(machine, "RW.AT", "one", "DEL", key) == 1 for key in KEYS)
    day.wait(3_000)
    assert [day.call(machine, "RW.AT", "one", "EXISTS", "set") for machine in (a, b)] == [0, 0]
    day.cluster.network.heal()
    day.until(lambda: a.node.is_up(b.node.id) and b.node.is_up(a.node.id))
    assert b"set" in day.call(a, "KEYS", "*")
    assert day.call(a, "SMEMBERS", "set") == [b"new"]


@pytest.mark.parametrize("memtable_bytes", [10_000, 1_000_000])
def test_owners_name_only_the_keys_that_match_and_a_page_looks_further(memtable_bytes, monkeypatch):
    monkeypatch.setattr("ringwise.storage.walks.walk.LARGE", 5)
    day, named, add = Day(memtable_bytes=memtable_bytes), set(), Listings.add
    first, menus = day.machines[0], [b"menu:1", b"menu:2", b"menu:{t}"]
    for key in [*map(bytes.decode, menus), "menu:gone", *(f"{{t}}{number}" for number in range(30))]:
        assert day.call(first, "SET", key, 1) == b"OK"
        day.wait(10)
    day.call(first, "DEL", "menu:gone")
    monkeypatch.setattr(Listings, "add", lambda *given: named.update(given[2].keys) or add(*given))
    for level in ("quorum", "all"):
        assert sorted(day.call(first, "RW.AT", level, "KEYS", "menu:*")) == menus
    for options in ((), ("TYPE", "string")):
        assert list(map(sorted, pages(day, "MATCH", "menu:*", *options))) == [menus]
    assert named == {*menus, b"menu:gone"}
    assert day.call(first, "KEYS", "") == []
    dense = pages(day, "MATCH", "k*", "COUNT", 4)
    assert len(dense[0]) <= 4 and sorted(key.decode() for page in dense for key in page) == sorted(KEYS)
