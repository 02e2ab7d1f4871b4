"""Hinted handoff (R4): an owner that missed a write gets it when it is back."""

from __future__ import annotations

from itertools import pairwise

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outages import LIVE, ROW, TICK_MS, isolate, rejoin, settle
from tests.core.outcomes import error

from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import QUORUM
from ringwise.core.data.keys import POSITION_BITS, BucketIncarnation
from ringwise.core.errors import Failure, QuorumNotReached
from ringwise.core.handoff.hints import FRAME_BYTES
from ringwise.core.local.interface import NamesCallback
from ringwise.core.node import Node
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.replication.reads.explain import Explanation


def test_a_failed_or_acknowledged_frame_is_no_longer_under_way() -> None:
    """There is room for one frame at a time, so the next one has to wait for the outcome of the first."""
    cluster, heard = Cluster(config=NodeConfig(hint_bytes_in_flight_max=1)), Heard()
    first, second, third = cluster.nodes
    isolate(cluster, third)
    first.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    cluster.cut(first, second)
    for _ in range(2):
        cluster.connect(first, third)
        cluster.connect(third, first)
        while not cluster.links[first.id, third.id].wire:
            cluster.now_ms += TICK_MS
            first.begin(cluster.wall_ms, cluster.now_ms)
            first.run_timers()
            first.end_turn()
        cluster.cut(first, third)  # the frame is on the wire
    cluster.connect(first, third)
    cluster.connect(third, first)
    settle(cluster)
    first.hints.keep(third.id, [ROW])
    settle(cluster)
    assert cluster.stores[2].records[ROW] == cluster.stores[0].records[ROW] and first.hints.handed_over == 2


def test_t5_a_frame_of_a_handover_is_of_one_incarnation() -> None:
    """The receiver looks only at the first key to find out whether the bucket was flushed."""
    cluster, heard = Cluster(), Heard()
    first, _, third = cluster.nodes
    isolate(cluster, third)
    first.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    store = cluster.stores[0]
    rows = [BucketIncarnation(number, 1).row_key(b"k") for number in (0, 1, 0, 1)]
    store.records[rows[1]] = store.records[ROW]
    first.hints.keep(third.id, rows)
    rejoin(cluster, third)
    first.begin(cluster.wall_ms, cluster.now_ms + TICK_MS)
    first.run_timers()
    first.end_turn()
    sent = [messages.decode(memoryview(frame)[8:]) for frame in cluster.links[first.id, third.id].wire]
    chunks = [decode_chunk(frame.chunk) for frame in sent if isinstance(frame, messages.Write)]
    assert sorted(chunk.row_keys for chunk in chunks) == [[rows[0]], [rows[1]]]


def test_past_the_limit_hints_are_dropped_and_counted() -> None:
    """None of them has counted towards W, so no acknowledged copy is lost."""
    cluster, heard = Cluster(config=NodeConfig(hints_max=10)), Heard()
    first, _, third = cluster.nodes
    isolate(cluster, third)
    for i in range(15):
        first.put(b"k%d" % i, b"v", QUORUM, heard, i)
    cluster.run()
    assert all(outcome == "stored" for outcome, _ in heard.outcomes.values())
    assert first.hints.waiting == 10 and first.hints.dropped == 5


def test_what_is_not_acknowledged_is_sent_again_after_a_pause_of_its_own() -> None:
    """Otherwise, many senders that were refused together would always come back together."""
    pause_ms = NodeConfig().hint_pause_ms
    cluster, heard = Cluster(), Heard()
    first, _, third = cluster.nodes
    cluster.stores[2].overloaded = True
    first.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    sent_ms = []
    for _ in range(600):
        before = first.hints.sent_again
        cluster.pass_time(TICK_MS)
        if first.hints.sent_again > before:
            sent_ms.append(cluster.now_ms)
    assert first.hints.waiting_for() == {third.id: 1}
    pauses = {later - earlier for earlier, later in pairwise(sent_ms)}
    assert len(pauses) > 1 and pause_ms / 2 <= min(pauses) and max(pauses) <= pause_ms * 1.5 + TICK_MS


def test_a_hint_of_the_coordinator_does_not_count() -> None:
    """R4: the coordinator's own copy has counted already."""
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    first.put(b"k", b"v", QUORUM, heard, 0)
    cluster.step(first)
    isolate(cluster, second)
    isolate(cluster, third)
    cluster.run()
    assert error(heard, 0)
    first.put(b"k", b"w", QUORUM, heard, 1)
    assert isinstance(error(heard, 1), QuorumNotReached)


@pytest.mark.parametrize("size", [100, 40_000])
def test_a_handover_is_bounded_in_bytes_under_way(size: int) -> None:
    config = NodeConfig(hint_bytes_in_flight_max=2 * FRAME_BYTES, hint_bytes_per_s=1 << 40)
    cluster, heard = Cluster(config=config), Heard()
    first, _, third = cluster.nodes
    isolate(cluster, third)
    for i in range(40):
        first.put(b"k%d" % i, bytes(size), QUORUM, heard, i)
    cluster.run()
    rejoin(cluster, third)
    first.begin(cluster.wall_ms, cluster.now_ms + TICK_MS)
    first.run_timers()
    first.end_turn()
    assert sum(map(len, cluster.links[first.id, third.id].wire)) <= 2 * FRAME_BYTES + size + 10_000
    settle(cluster)
    assert sum(row_key.startswith(LIVE.prefix) for row_key in cluster.stores[2].records) == 40


def test_an_owner_that_acknowledges_nothing_is_sent_no_more_than_may_be_under_way() -> None:
    """An owner that has just started is busy, whatever the rate allows."""
    config = NodeConfig(hint_bytes_in_flight_max=2 * FRAME_BYTES, hint_bytes_per_s=1 << 40)
    cluster, heard = Cluster(config=config), Heard()
    first, _, third = cluster.nodes
    isolate(cluster, third)
    for i in range(40):
        first.put(b"k%d" % i, bytes(10_000), QUORUM, heard, i)
    cluster.run()
    rejoin(cluster, third)
    for tick in range(1, 20):
        first.begin(cluster.wall_ms, cluster.now_ms + tick * TICK_MS)
        first.run_timers()
        first.end_turn()
    sent = sum(map(len, cluster.links[first.id, third.id].wire))
    assert 2 * FRAME_BYTES <= sent <= 3 * FRAME_BYTES + 20_000


def test_a_handover_is_bounded_in_bytes_a_second() -> None:
    rate = 1_000_000
    cluster, heard = Cluster(config=NodeConfig(hint_bytes_per_s=2 * rate)), Heard()  # of two senders
    first, _, third = cluster.nodes
    isolate(cluster, third)
    for i in range(100):
        first.put(b"k%d" % i, bytes(10_000), QUORUM, heard, i)
    cluster.run()
    rejoin(cluster, third)
    arrived: list[int] = []
    for _ in range(40):
        cluster.pass_time(TICK_MS)
        arrived.append(sum(len(v) for k, v in cluster.stores[2].records.items() if k.startswith(LIVE.prefix)))
    assert arrived[-1] <= rate * 40 * TICK_MS / 1000 + 2 * FRAME_BYTES
    assert arrived[-1] >= rate * 40 * TICK_MS / 1000 / 2


def test_a_handover_of_what_is_on_disk_loads_it_first() -> None:
    cluster, heard = Cluster(), Heard()
    first, _, third = cluster.nodes
    isolate(cluster, third)
    first.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    cluster.stores[0].cold.add(LIVE.row_key(b"k"))
    rejoin(cluster, third)
    cluster.pass_time(TICK_MS)
    assert not any(key.startswith(LIVE.prefix) for key in cluster.stores[2].records)
    cluster.stores[0].loaded()
    settle(cluster)
    assert LIVE.row_key(b"k") in cluster.stores[2].records


def test_explain_names_the_owners_of_hints() -> None:
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    isolate(cluster, third)
    first.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    told: list[Explanation | Failure] = []
    second.explain(b"k", told.append)
    cluster.run()
    assert isinstance(told[0], Explanation)
    assert {copy.owner: copy.hinted for copy in told[0].copies if copy.hinted} == {first.id: (third.id,)}
    assert messages.ReadReply(1, [], [], []).hinted == []


def stand_in_for(cluster: Cluster, heard: Heard) -> tuple[list[Node], Node, Node]:
    """The owners of `k`, of which the third is away, its fallback node, and one more node."""
    owners = [cluster.by_id[owner] for owner in cluster.nodes[0].topology.owners[slot_of(b"k")]]
    isolate(cluster, owners[2])
    owners[0].put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    d, e = (node for node in cluster.nodes if node not in owners)
    return (owners, d, e) if cluster.stores[cluster.nodes.index(d)].records.get(ROW) else (owners, e, d)


def restart(cluster: Cluster, node: Node, run: int) -> Node:
    again = cluster.restart(node, run)
    for other in cluster.nodes:
        if other is not again:
            cluster.connect(again, other)
            cluster.connect(other, again)
    return again


def test_a_copy_is_dropped_although_the_node_stops_before_it_knows_all_hints() -> None:
    """The row of the hint stays until the copy is dropped. Without it, a restart would keep the copy for ever."""
    cluster, heard = Cluster(5), Heard()
    owners, d, _ = stand_in_for(cluster, heard)
    store = cluster.stores[cluster.nodes.index(d)]
    rejoin(cluster, owners[2])
    store.slow_walks = True
    d = restart(cluster, d, 9999)
    for _ in range(400):
        cluster.pass_time(10)
        if d.hints.handed_over:
            break
        store.walked()
    assert d.hints.handed_over and not d.hints.ready
    store.slow_walks = False
    store.walking.clear()
    d = restart(cluster, d, 9998)
    settle(cluster)
    for _ in range(500):
        cluster.pass_time(10)
    assert d.hints.ready and not any(node.hints.waiting for node in cluster.nodes)
    assert not store.records.get(ROW), "no hint is left, and no copy"


def test_hints_behind_a_damaged_place_are_handed_over() -> None:
    cluster, heard = Cluster(5), Heard()
    owners, d, _ = stand_in_for(cluster, heard)
    store = cluster.stores[cluster.nodes.index(d)]
    names = store.names

    def damaged(bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        """Three slots of the hints' bucket cannot be walked."""
        if start < 3 << POSITION_BITS:
            then(None, start)
            return True
        return names(bucket, start, end, limit, then)

    store.names = damaged  # type: ignore[method-assign]
    rejoin(cluster, owners[2])
    d = restart(cluster, d, 9999)
    for _ in range(2000):
        cluster.pass_time(10)
    assert d.hints.handed_over
    assert d.hints.loader.unreadable == 3
    assert not d.hints.ready, "so no copy is dropped: a hint for it may be in there"


def test_a_renewed_hint_needs_no_room() -> None:
    cluster, heard = Cluster(5, NodeConfig(hints_max=1)), Heard()
    owners = [cluster.by_id[owner] for owner in cluster.nodes[0].topology.owners[slot_of(b"k")]]
    _, e = (node for node in cluster.nodes if node not in owners)
    for node in (*owners[1:], e):
        isolate(cluster, node)
    for number in range(2):
        owners[0].put(b"k", b"v%d" % number, QUORUM, heard, number)
        cluster.run()
        assert heard.outcomes[number][0] == "stored"
