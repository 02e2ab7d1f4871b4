"""V8: a collection whose counters come and go keeps its size, however fast they do."""

import pytest
from sim.small_ring import small_ring
from tests.sim.day import Day

from ringwise.core.tombstones import pace

CHURN = """
local names = {}
for at = 1, ARGV[2] do
  names[at] = ARGV[1] .. ':' .. at
  redis.call('hincrby', KEYS[1], names[at], 1)
end
return redis.call('hdel', KEYS[1], unpack(names))
"""


def sizes(rate, seconds, interval_ms):
    """The most removed fields that an owner has, after each second with `rate` further ones."""
    with small_ring():
        day = Day(collection=True, collect_interval_ms=interval_ms)
        bucket, start_ms, found = day.machines[0].node.bucket, day.scheduler.now_ms, []
        for number in range(100):
            day.call(day.machines[0], "HINCRBY", "h", number, 1)
        for step in range(1, 4 * seconds + 1):
            assert day.call(day.machines[step % 3], "EVAL", CHURN, 1, "h", step, rate // 4) == rate // 4
            assert day.call(day.machines[step % 3], "HLEN", "h") == 100
            day.scheduler.run(start_ms + 250 * step)
            states = [node.store.find(bucket.slot_of(b"h"), bucket.row_key(b"h")) for node in day.cluster.nodes]
            found.append(max(state.removed.size for state in states if state))
        assert day.call(day.machines[0], "RW.AT", "all", "HVALS", "h") == [b"1"] * 100
        return found[3::4]


def test_one_look_at_a_hash_collects_all_its_removed_fields():
    assert min(sizes(300, 16, 10_000)[12:]) < 300 * 7


def test_the_removals_pay_for_their_collection(monkeypatch):
    monkeypatch.setattr(pace, "PAGE_NAMES_MIN", 1)  # so nothing else does
    assert max(sizes(80, 16, 1_000)) < 80 * 9


def test_a_read_fetches_nothing_while_the_owners_drop_removed_fields(monkeypatch):
    monkeypatch.setattr("ringwise.core.data.collections.collection_sync.SENT_WHOLE_MAX", 1_000)
    monkeypatch.setattr(
        "ringwise.core.transfer.catch_up.MissingChanges.note_slow", lambda *_: pytest.fail("it fetches")
    )
    with small_ring():
        day = Day(collection=True)
        first = day.machines[0]
        assert day.call(first, "HSET", "h", "stays", 1) == 1
        assert day.call(first, "EVAL", CHURN, 1, "h", "old", 300) == 300
        for step in range(100):
            for words in ("HINCRBY", "h", step, 1), ("HDEL", "h", step):
                assert day.call(first, *words) == 1
            assert day.call(day.machines[step % 3], "HLEN", "h") == 1
            day.wait(50)
        assert any(node.maintenance.tombstones.collected for node in day.cluster.nodes)
