"""Sloppy quorums (R2): a fallback node takes the place of an owner, and never loses a copy that has counted."""

from __future__ import annotations

import msgspec
import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outages import isolate, rejoin, rows_of_hints, settle
from tests.core.outcomes import error, value
from tests.core.roles import parts

from ringwise.core.cluster.ring import Ring, slot_of, successors
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL, ONE, QUORUM, STRONG, Level
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.record import decode
from ringwise.core.errors import Failure, QuorumNotReached
from ringwise.core.node import Node
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.replication.reads.explain import Explanation

ROW = BucketIncarnation(0, 1).row_key(b"k")


def held(cluster: Cluster, node: Node) -> bytes:
    return cluster.stores[cluster.nodes.index(node)].records.get(ROW, b"")


def test_the_next_node_on_the_ring_is_the_fallback_node() -> None:
    nodes = [(f"n{number}", 1.0) for number in range(1, 8)]
    ring = Ring(nodes)
    for slot in range(0, 16384, 97):
        assert successors(slot, nodes) == [nodes[number][0] for number in ring.walk(slot)]


def test_a_fallback_node_keeps_the_write_and_hands_it_over() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, _) = parts(cluster)
    isolate(cluster, b)
    isolate(cluster, c)
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored", "a and a stand-in are two"
    assert held(cluster, d) == held(cluster, a) and d.hints.waiting_for() in ({b.id: 1}, {c.id: 1})
    assert a.replication.fallbacks.writes == 1
    rejoin(cluster, b)
    rejoin(cluster, c)
    settle(cluster)
    assert {held(cluster, node) for node in (a, b, c)} == {held(cluster, a)}
    assert not held(cluster, d), "what it kept is where it belongs"


def test_a_fallback_node_is_read_if_owners_are_missing() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, e) = parts(cluster)
    isolate(cluster, b)
    isolate(cluster, c)
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    for i, node in enumerate((a, d, e)):
        node.get(b"k", QUORUM, heard, 10 + i)
    cluster.run()
    assert [value(heard, 10 + i) for i in range(3)] == [b"v"] * 3
    assert a.replication.fallbacks.reads == 1
    assert heard.sloppy == {0, 10, 11, 12}


def test_a_fallback_node_without_a_copy_does_not_count() -> None:
    """Unless an owner answers, too (tests/server/execute/test_lone_owner.py). Here the last one goes while it is asked."""
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, e) = parts(cluster)
    a.put(b"k", b"v", ALL, heard, 0)
    cluster.run()
    isolate(cluster, b)
    isolate(cluster, c)
    d.get(b"k", QUORUM, heard, 1)
    cluster.step(d)
    isolate(cluster, a)
    e.get(b"k", QUORUM, heard, 2)
    d.get(b"k", ONE, heard, 3)
    cluster.run()
    assert all(isinstance(error(heard, number), QuorumNotReached) for number in (1, 2, 3))


@pytest.mark.parametrize(
    "level", [STRONG, ALL, Level.parse(b"w=2"), Level.parse(b"r=2,w=2")], ids=lambda level: level.name
)
def test_levels_that_promise_more_count_owners_only(level: Level) -> None:
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, _) = parts(cluster)
    isolate(cluster, b)
    isolate(cluster, c)
    a.put(b"k", b"v", level, heard, 0)
    a.get(b"k", level, heard, 1)
    cluster.run()
    assert isinstance(error(heard, 0), QuorumNotReached) and isinstance(error(heard, 1), QuorumNotReached)
    assert not held(cluster, d) and not held(cluster, a)


def test_explicit_one_is_not_the_level_one() -> None:
    assert Level.parse(b"r=1,w=1").code != ONE.code and not Level.parse(b"r=1,w=1").sloppy


def test_a_fallback_node_coordinates_if_no_owner_is_reachable() -> None:
    cluster, heard = Cluster(5), Heard()
    owners, (d, e) = parts(cluster)
    for owner in owners:
        isolate(cluster, owner)
    d.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"
    assert held(cluster, d) == held(cluster, e) != b""
    assert {*d.hints.waiting_for(), *e.hints.waiting_for()} == {owner.id for owner in owners}
    e.get(b"k", QUORUM, heard, 1)
    cluster.run()
    assert value(heard, 1) == b"v"
    for owner in owners:
        rejoin(cluster, owner)
    settle(cluster)
    assert len({held(cluster, owner) for owner in owners}) == 1 and held(cluster, owners[0])
    assert not held(cluster, d) and not held(cluster, e)


def test_without_room_for_hints_there_is_no_fallback_node() -> None:
    cluster, heard = Cluster(5, NodeConfig(hints_max=0)), Heard()
    (a, b, c), _ = parts(cluster)
    isolate(cluster, b)
    isolate(cluster, c)
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert error(heard, 0), "the coordinator does not know yet"
    a.put(b"k", b"w", QUORUM, heard, 1)
    assert isinstance(error(heard, 1), QuorumNotReached), "and now refuses at once, with nothing applied"


def test_a_copy_that_has_counted_is_kept_past_the_limit() -> None:
    """There was room for one key, and the batch has more. A hint above the limit is better than a copy without a hint."""
    cluster, heard = Cluster(5, NodeConfig(hints_max=1)), Heard()
    owners, (d, _) = parts(cluster)
    for owner in owners:
        isolate(cluster, owner)
    for i, key in enumerate((b"k", b"{k}2", b"{k}3")):
        d.put(key, b"v", ONE, heard, i)
    cluster.run()
    assert [heard.outcomes[i][0] for i in range(3)] == ["stored"] * 3
    for owner in owners:
        rejoin(cluster, owner)
    settle(cluster)
    stores = [cluster.stores[cluster.nodes.index(owner)].records for owner in owners]
    for key in (b"k", b"{k}2", b"{k}3"):
        assert any(records.get(BucketIncarnation(0, 1).row_key(key)) for records in stores)


def test_a_fallback_node_whose_link_breaks_is_replaced_by_the_next() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, e) = parts(cluster)
    isolate(cluster, c)
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.step(a)
    isolate(cluster, d)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"
    assert held(cluster, e) and e.hints.waiting_for() == {c.id: 1}
    assert held(cluster, b)


def test_a_fallback_node_keeps_hints_for_a_shadowed_write_too() -> None:
    """V5: the other fallback node knows a greater stamp, so the SET is written again. Its new dot needs hints, too."""
    cluster, heard = Cluster(5), Heard()
    owners, (d, e) = parts(cluster)
    for owner in owners:
        isolate(cluster, owner)
    cluster.cut(d, e)
    e.put(b"k", b"theirs", ONE, heard, 0)
    cluster.run()
    e_stamp = e.clock.last
    d.clock.last = e_stamp - 1_000
    cluster.connect(d, e)
    cluster.connect(e, d)
    d.begin(cluster.wall_ms - 10_000, cluster.now_ms)
    d.clock.last = e_stamp - 1_000
    d.put(b"k", b"mine", QUORUM, heard, 1)
    cluster.run()
    assert heard.outcomes[1][0] == "stored"
    for owner in owners:
        rejoin(cluster, owner)
    settle(cluster)
    owners[0].get(b"k", STRONG, heard, 2)
    cluster.run()
    assert value(heard, 2) == b"mine"
    assert not held(cluster, d) and not held(cluster, e)


def test_explain_shows_the_fallback_node() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, _) = parts(cluster)
    isolate(cluster, c)
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    told: list[Explanation | Failure] = []
    b.explain(b"k", told.append)
    cluster.run()
    assert isinstance(told[0], Explanation)
    assert [(copy.owner, copy.hinted) for copy in told[0].fallbacks] == [(d.id, (c.id,))]
    assert [copy.owner for copy in told[0].copies] == [a.id, b.id, c.id]


def test_a_hint_for_a_former_owner_goes_to_the_present_owners() -> None:
    """Its copy may have counted, so it must not be lost together with the former owner."""
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, _) = parts(cluster)
    isolate(cluster, c)
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert d.hints.waiting_for() == {c.id: 1}
    document = a.topology.document
    assert document is not None
    fresh = b"\xff" * 6
    members = [msgspec.structs.replace(each, id=fresh) if each.id == c.id else each for each in document.members]
    changed = msgspec.structs.replace(document, epoch=document.epoch + 1, members=members)
    for node in cluster.nodes:
        if node is not c:
            node.topology.install(changed)
    for _ in range(20):
        cluster.pass_time(10)
    assert d.hints.waiting_for() == {fresh: 1} and held(cluster, d), (
        "for a and b it is handed over, for the new one it waits"
    )
    assert {*a.hints.waiting_for(), *b.hints.waiting_for()} <= {fresh}


def test_a_node_that_is_no_member_has_no_fallback_node() -> None:
    cluster = Cluster(4)
    (a, *_), (d,) = parts(cluster)
    chunk = encode_chunk([slot_of(b"k")], [ROW], [b""], [b"r" * 30])
    d.receive(cluster.back[a.id, d.id], messages.Write(9, d.topology.epoch, 0, chunk, b"\xff" * 6))
    assert d.replication.replica.replies.after_log[0][1].refused == [(0, refusals.STALE)] and not held(cluster, d)


def test_a_copy_that_an_open_batch_has_written_again_is_not_dropped() -> None:
    """The handover of the old state is acknowledged in the same turn in which the fallback node gets a new write."""
    cluster, heard = Cluster(7), Heard()
    owners, (d, *rest) = parts(cluster)
    for owner in owners:
        isolate(cluster, owner)
    while not d.hints.ready:
        cluster.pass_time(10)
    d.put(b"k", b"old", ONE, heard, 0)
    cluster.run()
    a = cluster.by_id[min(d.hints.waiting_for())]
    for other in rest:
        cluster.cut(d, other)
    cluster.connect(d, a)
    cluster.connect(a, d)
    d.begin(cluster.wall_ms, cluster.now_ms + 10)
    d.run_timers()
    d.end_turn()
    cluster.carry(cluster.links[d.id, a.id])
    a.end_turn()
    d.begin(cluster.wall_ms, cluster.now_ms + NodeConfig().request_timeout_ms + 100)
    d.run_timers()
    assert not d.is_up(a.id), "late"
    d.put(b"k", b"new", ONE, heard, 1)
    cluster.carry(cluster.back[d.id, a.id])
    d.end_turn()
    assert heard.outcomes[1][0] == "stored" and b"new" in held(cluster, d)
    assert d.hints.waiting_for()
    assert len(rows_of_hints(cluster, cluster.nodes.index(d))) == d.hints.waiting, "a restart knows of each of them"


def test_v2_a_fallback_node_that_gets_an_old_state_back_issues_no_dot_twice() -> None:
    """It has coordinated two writes, and dropped its copy. Then an owner sends it a state with only the first one."""
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, _) = parts(cluster)
    for owner in (a, b, c):
        isolate(cluster, owner)
    d.put(b"k", b"first", ONE, heard, 0)
    cluster.run()
    first = held(cluster, d)
    d.put(b"k", b"second", ONE, heard, 1)
    cluster.run()
    second = held(cluster, d)
    for owner in (a, b, c):
        rejoin(cluster, owner)
    settle(cluster)
    assert not held(cluster, d)
    chunk = encode_chunk([slot_of(b"k")], [ROW], [b""], [first])
    d.receive(cluster.back[a.id, d.id], messages.Write(999, d.topology.epoch, d.clock.last, chunk, b.id))
    cluster.step(d)
    for owner in (a, b, c):
        isolate(cluster, owner)
    d.put(b"k", b"third", ONE, heard, 2)
    cluster.run()
    (known,), (made,) = decode(second).siblings, decode(held(cluster, d)).siblings
    assert made.value == b"third" and (made.actor, made.counter) != (known.actor, known.counter)


def test_a_copy_that_waits_for_two_owners_stays_when_one_has_it() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, _) = parts(cluster)
    while not d.hints.ready:
        cluster.pass_time(10)
    for owner in (b, c):  # one after the other, so that the same node stands in for both
        isolate(cluster, owner)
        a.put(b"k", owner.id, QUORUM, heard, len(heard.outcomes))
        cluster.run()
        rejoin(cluster, owner)
        cluster.cut(d, owner)
    assert set(d.hints.waiting_for()) == {b.id, c.id}
    isolate(cluster, a)  # nobody else can bring it
    cluster.cut(b, c)
    for owner in (b, c):
        cluster.connect(d, owner)
        cluster.connect(owner, d)
        while owner.id in d.hints.waiting_for():
            cluster.pass_time(10)
        cluster.pass_time(10)
        assert held(cluster, owner) == held(cluster, a)
        assert bool(held(cluster, d)) == (owner is b), "it goes with its last hint"


def test_a_copy_stays_until_all_hints_of_an_earlier_run_are_known() -> None:
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, _) = parts(cluster)
    isolate(cluster, b)
    isolate(cluster, c)
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    (first,) = d.hints.waiting_for()
    d.hints.keep(b.id if first == c.id else c.id, [ROW], True)  # as when b and c are away at different times
    cluster.step(d)
    store = cluster.stores[cluster.nodes.index(d)]
    store.slow_walks = True
    again = cluster.restart(d, 9999)
    for node in (a, b, c):
        cluster.connect(again, node)
        cluster.connect(node, again)
    while not again.hints.handed_over:
        cluster.pass_time(10)
        if not again.hints.waiting:
            store.walked()
    assert not again.hints.ready and held(cluster, again), "another hint for it may still be found"
    store.slow_walks = False
    store.walked()
    rejoin(cluster, b)
    rejoin(cluster, c)
    settle(cluster)
    assert held(cluster, b) == held(cluster, c) == held(cluster, a) and not held(cluster, again)


def test_an_owner_that_is_silent_for_long_causes_one_hint() -> None:
    cluster, heard = Cluster(9), Heard()
    (a, _, c), others = parts(cluster)
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.step(a)
    cluster.links[a.id, c.id].wire.clear()
    cluster.run()
    cluster.pass_time(2 * NodeConfig().request_timeout_ms + 1)
    assert not any(held(cluster, other) for other in others)
    assert a.hints.kept == 1


def test_an_owner_that_refuses_gets_a_fallback_node() -> None:
    """Its disk is full, or its log has failed, so it has no copy."""
    cluster, heard = Cluster(5), Heard()
    (a, b, c), (d, e) = parts(cluster)
    for node in (b, c):
        cluster.stores[cluster.nodes.index(node)].failed = True
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored" and 0 in heard.sloppy
    assert held(cluster, d) and held(cluster, e)


def test_a_fallback_node_without_room_is_still_read() -> None:
    cluster, heard = Cluster(5, NodeConfig(hints_max=1)), Heard()
    owners, (d, e) = parts(cluster)
    for owner in owners:
        isolate(cluster, owner)
    d.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored" and held(cluster, d) and held(cluster, e)
    d.get(b"k", QUORUM, heard, 1)
    cluster.run()
    assert value(heard, 1) == b"v"
