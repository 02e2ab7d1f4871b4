"""R5, T4: a node that lacks a collection of moderate size gets its pages as they are, and logs them."""

import pytest
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from tests.sim.day import Day

from ringwise.core.data.collections import collection_sync, reconciliation
from ringwise.core.data.keys import is_page
from ringwise.core.repair import range_sync

NUMBERS = " ".join(map(str, range(40)))
WRITES = [f"{command} {NUMBERS}" for command in ("HSET h", "SADD s", "ZADD z", "RPUSH l")]
WRITES += ["HEXPIREAT h 4102444800 FIELDS 1 2", "HINCRBY h 4 1", "HDEL h 4", "SREM s 1", "XADD x 1-1 a b"]
LATER = "HSET h 0 new", "SADD s new", "ZINCRBY z 50 1", "LPOP l", "XADD x 2-1 c d"
READS = (
    "HGETALL h",
    "HEXPIRETIME h FIELDS 1 2",
    "SMEMBERS s",
    "ZRANGE z 0 -1 WITHSCORES",
    "LRANGE l 0 -1",
    "XRANGE x - +",
)


@pytest.fixture
def heads(monkeypatch):
    """Has the collections that were sent with all their pages."""
    sent, send = [], collection_sync._with_all_pages
    with small_ring(), small_trees(20), monkeypatch.context() as patch:
        patch.setattr(reconciliation, "FROM_BYTES", 100_000)
        patch.setattr(range_sync, "MUCH", 1)
        patch.setattr(collection_sync, "_with_all_pages", lambda state: (send(state), sent.append(state[:8]))[0])
        yield sent


def run(day, machine, level, lines):
    replies = []
    for line in lines:
        day.until(lambda: all(node.store.pressure < 1 for node in day.cluster.nodes))
        replies.append(day.call(machine, "RW.AT", level, *line.split()))
    assert not any(isinstance(reply, Exception) for reply in replies), replies
    return replies


@pytest.mark.parametrize("memtable_bytes", [4_000, 1_000_000], ids=["stored pages", "only the log"])
def test_a_returning_owner_keeps_them_and_their_later_changes_through_a_crash(heads, memtable_bytes):
    day = Day(memtable_bytes=memtable_bytes, cache_bytes=2_000, hints=False, repairs=False)
    first, _, third = day.machines
    day.lose(third)
    run(day, first, "quorum", WRITES)
    day.wait(3_000)
    third.start()
    day.until(lambda: all(all(map(node.is_up, node.topology.members)) for node in day.cluster.nodes))
    tally = third.node.maintenance.repair.tally
    while tally.rounds == tally.unanswered < 5:  # The copies overload a tiny memtable, which ends a round early.
        day.until(lambda: third.node.store.pressure < 1)
        third.input(third.node.maintenance.repair.begin)
        day.until(lambda rounds=tally.rounds: tally.rounds > rounds)
    assert tally.received == 5 and len(set(heads)) == 5
    run(day, first, "all", LATER)
    expected = run(day, first, "one", READS)
    assert any(map(is_page, third.medium.records)) == (memtable_bytes < 1_000_000)
    day.lose(*day.machines)
    third.start()
    assert run(day, third, "one", READS) == expected


def test_a_new_owner_gets_more_collections_than_a_donor_prepares_at_once(heads, monkeypatch):
    """Without pages, as in a `memory` bucket, each of them takes a supplement."""
    monkeypatch.setattr("ringwise.core.repair.record_fetch.may_have_pages", lambda _row_key: False)
    monkeypatch.setattr("ringwise.core.data.row_batch.may_have_pages", lambda _row_key: False)
    monkeypatch.setattr(collection_sync, "SENT_WHOLE_MAX", 100)
    monkeypatch.setattr("ringwise.core.repair.donor.TRIES_MAX", 0)
    day = Day(spares=1)
    first, *_, new = day.machines
    run(day, first, "all", [f"SADD {{{number % 3}}}{number} 1 2 3 4 5 6" for number in range(60)])
    day.grow(first, new)
    assert new.node.maintenance.bootstrap.received > 40 and not new.node.maintenance.bootstrap.unreadable and not heads
