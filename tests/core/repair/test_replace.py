"""A lost member's place is taken by an empty node (T4): it counts for nothing until it has the data."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outages import isolate, rejoin, settle
from tests.core.outcomes import error
from tests.core.replacing import FAST, LIVE, lose, write

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import slot_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL, ONE, QUORUM, STRONG, Level
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.keys import BucketIncarnation, first_incarnation
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.record import Record, Sibling
from ringwise.core.errors import Failure, QuorumNotReached, Replaced, UnknownOutcome
from ringwise.core.keyspace.scan import Page
from ringwise.core.node import Node
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.messages import decode
from ringwise.core.repair.pauses import Pauses
from ringwise.core.timers import SOON
from ringwise.core.topology_requests import LostMember
from ringwise.server.connection.cluster_map import ClusterMap
from ringwise.wire.frame import FrameReader


def empty_third(cluster: Cluster) -> tuple[Node, Node]:
    """n3 has died, and an empty node has its place, which has no data yet. Returns the dead node and the new one."""
    dead = cluster.die(2)
    assert isinstance(lose(cluster, cluster.nodes[0], "n3"), LostMember)
    new = cluster.start_empty(2, dead.member)
    filling, new.maintenance.bootstrap.timer.call = new.maintenance.bootstrap.timer.call, lambda: SOON
    cluster.ask_to_join(new, cluster.nodes[0])
    new.maintenance.bootstrap.timer.call = filling
    cluster.run()
    assert all(node.topology.bootstrapping == {new.id} for node in cluster.nodes)
    return dead, new


def pause_filling(node: Node) -> None:
    node.maintenance.bootstrap.timer.call = lambda: SOON


def fill(cluster: Cluster, new: Node, ticks: int = 2000) -> None:
    for _ in range(ticks):
        cluster.pass_time(10)
        for store in cluster.stores:
            store.sync()
        if not any(node.topology.bootstrapping for node in cluster.nodes):
            return
    raise AssertionError(new.maintenance.bootstrap.donors)


def same_everywhere(cluster: Cluster, count: int) -> bool:
    return all(
        len({store.records.get(LIVE.row_key(b"key-%d" % i), b"") for store in cluster.stores}) == 1
        for i in range(count)
    )


def test_an_empty_node_takes_the_place_and_gets_everything() -> None:
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 3000)
    _, new = empty_third(cluster)
    assert not cluster.stores[2].records
    fill(cluster, new)
    assert same_everywhere(cluster, 3000)
    heard = Heard()
    for i in range(3000):
        new.get(b"key-%d" % i, ONE, heard, i)
    assert all(outcome == "found" and record for outcome, record in heard.outcomes.values())
    write(cluster, new, 10, b"w")  # it coordinates, under dots of its own


def test_it_gets_the_rows_of_every_bucket_and_none_of_one_that_was_flushed() -> None:
    cluster = Cluster(config=FAST)
    first = cluster.nodes[0]
    labels = ("0", "1", "9")
    for label in labels:
        at, heard = first.select(label), Heard()
        assert at is not None
        for i in range(300):
            at.put(b"key-%d" % i, label.encode(), QUORUM, heard, i)
        cluster.run()
    _, new = empty_third(cluster)
    for _ in range(20):
        cluster.pass_time(10)
    flushed: list[Failure | None] = []
    nine = first.select("9")
    assert nine is not None
    nine.flush(flushed.append)
    fill(cluster, new)
    assert flushed == [None]
    for label in labels:
        at, heard = new.select(label), Heard()
        assert at is not None
        for i in range(300):
            at.get(b"key-%d" % i, ONE, heard, i)
        there = [bool(record) for _, record in heard.outcomes.values()]
        assert there == [label != "9"] * 300
    assert {row_key[:6] for row_key in cluster.stores[2].records} <= {*new.buckets.live, BucketIncarnation(9, 1).prefix}


def test_impossible_replacements_are_refused() -> None:
    cluster = Cluster()
    first = cluster.nodes[0]
    for name, reason in (("n9", "no member"), ("n1", "was asked"), ("n3", "is up")):
        answer = lose(cluster, first, name)
        assert isinstance(answer, Failure) and reason in str(answer)
    cluster.die(2)
    once, again = lose(cluster, first, "n3"), lose(cluster, first, "n3")
    assert once == again and isinstance(once, LostMember)


def test_an_empty_node_is_refused_until_its_place_is_free() -> None:
    cluster = Cluster()
    dead = cluster.die(2)
    new = cluster.start_empty(2, dead.member)
    cluster.ask_to_join(new, cluster.nodes[0])
    refused = new.paxos.refused
    assert refused is not None and refused.again and "ringwise status" in refused.reason
    assert isinstance(lose(cluster, cluster.nodes[0], "n3"), LostMember)
    cluster.ask_to_join(new, cluster.nodes[0])
    assert new.id in new.topology.members and dead.id not in new.topology.members


def test_a_node_in_bootstrap_completes_no_quorum() -> None:
    """T4: a write needs a majority of the owners that have their data."""
    cluster = Cluster(config=FAST)
    _, new = empty_third(cluster)
    pause_filling(new)
    first, second, _ = cluster.nodes
    heard = Heard()
    cluster.links[first.id, second.id].up = False  # what is sent there now is lost on the way
    cluster.back[first.id, second.id].up = False
    first.peers.links[second.id].connected = lambda: True  # type: ignore[method-assign]
    first.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    assert cluster.stores[2].records[LIVE.row_key(b"k")]  # it has it, and has said so
    assert 0 not in heard.outcomes
    cluster.pass_time(1100)
    assert isinstance(error(heard, 0), UnknownOutcome)


def test_without_another_owner_there_is_no_majority() -> None:
    cluster = Cluster(config=FAST)
    _, new = empty_third(cluster)
    pause_filling(new)
    first, second, _ = cluster.nodes
    cluster.cut(first, second)
    cluster.cut(new, second)
    heard = Heard()
    first.put(b"k", b"v", QUORUM, heard, 0)
    first.get(b"k", QUORUM, heard, 1)
    first.get(b"k", STRONG, heard, 2)
    cluster.run()
    assert all(isinstance(error(heard, i), QuorumNotReached) for i in range(3))
    first.put(b"k", b"v", ONE, heard, 3)
    cluster.run()
    assert heard.outcomes[3][0] == "stored"


def test_all_needs_all_copies() -> None:
    cluster = Cluster(config=FAST)
    _, new = empty_third(cluster)
    pause_filling(new)
    heard = Heard()
    cluster.nodes[0].put(b"k", b"v", ALL, heard, 0)
    cluster.nodes[0].get(b"k", ALL, heard, 1)
    cluster.run()
    assert isinstance(error(heard, 0), QuorumNotReached) and isinstance(error(heard, 1), QuorumNotReached)


def test_a_node_in_bootstrap_coordinates_no_writes() -> None:
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 5)
    _, new = empty_third(cluster)
    pause_filling(new)
    heard = Heard()
    new.put(b"key-0", b"w", QUORUM, heard, 0)
    new.update(b"key-1", "delete", (), QUORUM, heard, 1)
    cluster.run()
    new.get(b"key-0", ONE, heard, 2)
    new.get(b"key-2", QUORUM, heard, 3)
    cluster.run()
    assert [heard.outcomes[i][0] for i in range(4)] == ["stored", "updated", "found", "found"]
    assert heard.outcomes[2][1] and heard.outcomes[3][1]
    for key in (b"key-0", b"key-1"):  # it holds no clock for its keys (V2)
        actors = versions.seen_dots(cluster.stores[0].records[LIVE.row_key(key)]).vector
        assert actors and not any(actor.startswith(new.id) for actor in actors)
    pages: list[Page | Failure] = []
    new.scan(0, 100, QUORUM, pages.append)
    cluster.run()
    assert isinstance(pages[0], Page) and len(pages[0].found) == 4
    assert all(new.id not in owners for _, _, owners in ClusterMap(cluster.nodes[0]).ranges())


@pytest.mark.parametrize("level", [STRONG, QUORUM])
def test_a_write_under_an_old_epoch_is_sent_again_under_the_new_one(level: Level) -> None:
    """T5: an owner with a newer topology refuses the write. Its coordinator gets this topology, and sends the same dot again."""
    cluster = Cluster(5, config=FAST)
    first, second, *_ = cluster.nodes
    dead = cluster.die(2)
    for other in cluster.nodes[1:]:
        cluster.cut(first, other)
    lose(cluster, second, dead.name)
    new = cluster.start_empty(2, dead.member)
    pause_filling(new)
    cluster.cut(new, first)
    cluster.ask_to_join(new, second)
    for other in cluster.nodes[1:]:
        cluster.connect(first, other)
        cluster.connect(other, first)
    assert first.topology.epoch < new.topology.epoch
    keys = [b"key-%d" % i for i in range(200)]
    keys = [key for key in keys if {first.id, dead.id} <= set(first.topology.owners[slot_of(key)])]
    heard = Heard()
    for i, key in enumerate(keys):
        first.put(key, b"v", level, heard, i)
    cluster.run()
    assert first.topology.epoch == new.topology.epoch and keys
    assert {outcome for outcome, _ in heard.outcomes.values()} == {"stored"} and len(heard.outcomes) == len(keys)
    for key in keys:
        owners = set(first.topology.owners[slot_of(key)]) - {new.id}
        records = {
            cluster.stores[cluster.nodes.index(cluster.by_id[each])].records[LIVE.row_key(key)] for each in owners
        }
        assert len(records) == 1  # one dot
    assert not first.hints.waiting_for().keys() - {new.id}


@pytest.mark.parametrize("asked", [0, 1])
def test_a_replaced_node_is_refused_when_it_comes_back(asked: int) -> None:
    """No node applies its writes, and it hears that it is no longer a member."""
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 50)
    dead, new = empty_third(cluster)
    fill(cluster, new)
    heard = Heard()
    store = dead.store
    cluster.nodes.append(dead)
    cluster.stores.append(store)  # type: ignore[arg-type]
    cluster.by_id[dead.id] = dead
    for other in cluster.nodes[:2]:
        cluster.connect(dead, other)
    dead.begin(cluster.wall_ms, cluster.now_ms)
    dead.put(b"key-1", b"from the dead", QUORUM, heard, 0)
    dead.get(b"key-2", QUORUM, heard, 1)
    assert dead.membership.handshake.check_hello(cluster.nodes[asked].membership.handshake.hello()) is None
    cluster.run()
    for _ in range(300):
        cluster.pass_time(10)
        if dead.replaced is not None:
            break
    assert dead.replaced is not None and dead.replaced.name == "n3" and dead.replaced.epoch <= dead.topology.epoch
    cluster.pass_time(1100)
    assert isinstance(error(heard, 0), UnknownOutcome)
    assert isinstance(error(heard, 1), Replaced | QuorumNotReached)
    dead.put(b"key-1", b"x", QUORUM, heard, 2)
    dead.get(b"key-1", QUORUM, heard, 3)
    dead.update(b"key-1", "delete", (), QUORUM, heard, 4)
    assert all(isinstance(error(heard, i), Replaced) for i in (2, 3, 4))
    for held in cluster.stores[:3]:
        assert b"from the dead" not in held.records[LIVE.row_key(b"key-1")]


def test_a_write_of_an_earlier_epoch_that_waited_for_the_disk_is_refused() -> None:
    """T5: otherwise, an owner would acknowledge a write to the old node that the new one has not seen in its list."""
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 1)
    first, second, _ = cluster.nodes
    row_key = LIVE.row_key(b"key-0")
    cluster.stores[1].cold.add(row_key)
    old = messages.Write(77, second.topology.epoch, second.clock.last, b"")
    chunk = encode_chunk([slot_of(b"key-0")], [row_key], [b""], [cluster.stores[0].records[row_key]])
    link = cluster.back[first.id, second.id]
    second.receive(link, messages.Write(77, old.epoch, old.stamp, chunk))
    cluster.step(second)
    empty_third(cluster)
    link.wire = []
    cluster.stores[1].loaded()
    second.end_turn()
    said = [m for m in FrameReader(decode).feed(b"".join(link.wire)) if isinstance(m, messages.WriteReply)]
    assert [m.refused for m in said if m.id == 77] == [[(0, refusals.STALE)]]


def test_hints_for_a_lost_node_go_to_the_new_one() -> None:
    """The copy of a fallback node has counted towards W, so it is not dropped together with the lost member."""
    cluster = Cluster(5, config=FAST)
    heard = Heard()
    dead_at = 2
    dead_id = cluster.nodes[dead_at].id
    keys = [b"key-%d" % i for i in range(300)]
    dead = cluster.die(dead_at)
    for i, key in enumerate(keys):
        cluster.nodes[i % 4].put(key, b"v", QUORUM, heard, i)
    cluster.run()
    assert sum(node.hints.waiting_for().get(dead_id, 0) for node in cluster.nodes)
    lose(cluster, cluster.nodes[0], dead.name)
    new = cluster.start_empty(dead_at, dead.member)
    pause_filling(new)
    cluster.ask_to_join(new, cluster.nodes[0])
    assert sum(node.hints.waiting_for().get(new.id, 0) for node in cluster.nodes)
    for _ in range(400):
        cluster.pass_time(10)
    assert not any(node.hints.waiting for node in cluster.nodes)
    mine = [key for key in keys if new.id in new.topology.owners[slot_of(key)]]
    assert mine and all(cluster.stores[dead_at].records.get(LIVE.row_key(key)) for key in mine)


def test_bootstrap_waits_for_a_needed_donor_and_names_it() -> None:
    """One of the two donors may be the only one with a write that the lost node has acknowledged."""
    cluster = Cluster(config=FAST)
    first, second, third = cluster.nodes
    cluster.cut(second, first)  # a write that only n2 and n3 have
    heard = Heard()
    second.put(b"key-0", b"v", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored" and not cluster.stores[0].records.get(LIVE.row_key(b"key-0"))
    cluster.connect(first, second)
    cluster.connect(second, first)
    second.hints._owners.clear()  # it lives on in nobody's memory but the records
    second.hints.waiting = 0
    _, new = empty_third(cluster)
    cluster.cut(new, second)
    for _ in range(300):
        cluster.pass_time(10)
    assert (
        new.maintenance.bootstrap.active
        and new.maintenance.bootstrap.waits_for == [second.id]
        and 0 < new.maintenance.bootstrap.share < 1
    )
    cluster.connect(new, second)
    cluster.connect(second, new)
    fill(cluster, new)
    assert cluster.stores[2].records[LIVE.row_key(b"key-0")] == cluster.stores[1].records[LIVE.row_key(b"key-0")]
    assert third.id not in first.topology.members


def test_with_five_owners_three_donors_are_enough() -> None:
    config = NodeConfig(repair_interval_ms=0, replicas=5)
    cluster = Cluster(5, config=config)
    document = cluster.nodes[0].topology.document
    assert document is not None and document.replicas == 3  # lists of three of five: two others of each must be there
    write(cluster, cluster.nodes[0], 100)
    dead = cluster.die(2)
    lose(cluster, cluster.nodes[0], dead.name)
    new = cluster.start_empty(2, dead.member)
    cluster.ask_to_join(new, cluster.nodes[0])
    fill(cluster, new)
    for i in range(100):
        key = b"key-%d" % i
        owners = new.topology.owners[slot_of(key)]
        assert len({cluster.by_id[owner].store.records[LIVE.row_key(key)] for owner in owners}) == 1  # type: ignore[attr-defined]


def test_a_flush_during_bootstrap() -> None:
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 2000)
    _, new = empty_third(cluster)
    for _ in range(5):
        cluster.pass_time(10)
    assert new.maintenance.bootstrap.active
    done: list[Failure | None] = []
    cluster.nodes[0].flush(done.append)
    for _ in range(20):
        cluster.pass_time(10)
    assert done == [None]
    fill(cluster, new)
    heard = Heard()
    new.get(b"key-1", QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0] == ("found", b"")


def test_bootstrap_continues_after_a_restart() -> None:
    cluster = Cluster(config=replace(FAST, bootstrap_keys_per_s=10_000))
    write(cluster, cluster.nodes[0], 2000)
    _, new = empty_third(cluster)
    while not new.maintenance.bootstrap.received:
        cluster.pass_time(10)
    assert new.maintenance.bootstrap.active and 0 < new.maintenance.bootstrap.received < 2000
    store, document = cluster.stores[2], new.topology.document
    assert document is not None
    cluster.die(2)
    topology = Topology()
    topology.install(document)
    again = cluster._node(new.member, topology, store)
    cluster.nodes.append(again)
    cluster.stores.append(store)
    cluster.by_id[again.id] = again
    for other in cluster.nodes[:2]:
        cluster.connect(again, other)
        cluster.connect(other, again)
    fill(cluster, again)
    assert same_everywhere(cluster, 2000) and again.maintenance.bootstrap.received < 2000


def copy_ms(cluster, new, count, each_tick=lambda: None):
    began_ms = cluster.now_ms
    while new.maintenance.bootstrap.received < count:
        assert cluster.now_ms < began_ms + 5_000
        each_tick()
        cluster.pass_time(10)
    return cluster.now_ms - began_ms


@pytest.mark.parametrize("clients_at", [None, 0, 2], ids=["idle", "donor", "newcomer"])
def test_records_come_in_bulk_and_the_copying_pauses_only_for_clients(clients_at):
    cluster = Cluster(config=replace(FAST, frame_bytes_max=4_000))
    write(cluster, cluster.nodes[0], 2000)
    _, new = empty_third(cluster)
    reads, receivers = [], cluster.nodes[0]._receivers
    read = receivers[messages.Read]
    receivers[messages.Read] = lambda link, message: (reads.extend(message.row_keys), read(link, message))

    def serve_a_client():
        if clients_at is not None:
            cluster.nodes[clients_at].shared.requests += 100

    took_ms = copy_ms(cluster, new, 2000, serve_a_client)
    assert took_ms <= 30 if clients_at is None else took_ms >= 60
    assert not reads


def test_a_look_at_the_status_between_two_pages_is_no_load():
    cluster = Cluster(config=replace(FAST, bootstrap_keys_per_s=100))
    write(cluster, cluster.nodes[0], 60)
    _, new = empty_third(cluster)
    hastes = []
    new.store.on_batch = lambda _, in_haste: hastes.append(in_haste)

    def look():
        new.shared.requests += cluster.now_ms % 30 == 0

    copy_ms(cluster, new, 60, look)
    assert new.shared.requests > 10 and all(hastes[2:]) and hastes[2:]


def test_large_and_damaged_records_and_newer_writes_are_not_lost_in_bulk():
    cluster, heard = Cluster(config=FAST), Heard()
    write(cluster, cluster.nodes[0], 600)
    for number in range(0, 600, 50):
        cluster.nodes[0].put(b"key-%d" % number, bytes(20_000), QUORUM, heard, number)
    cluster.run()
    _, new = empty_third(cluster)
    write(cluster, cluster.nodes[0], 20, b"newer")
    rows = [LIVE.row_key(b"key-%d" % number) for number in range(21, 600, 50)]
    cluster.stores[0].damaged.update(rows)
    while new.maintenance.bootstrap.unreadable < len(rows):
        assert cluster.now_ms < 60_000
        cluster.stores[0].loaded()
        cluster.pass_time(100)
    fill(cluster, new)
    assert same_everywhere(cluster, 600)


def listed_by(node):
    """The number of keys in each page that the node sends from now on."""
    counts, send = [], node.maintenance.row_sender._send
    node.maintenance.row_sender._send = lambda *batch: (counts.append(len(batch[-1].keys)), send(*batch))
    return counts


@pytest.mark.parametrize("has_cache", [False, True])
def test_a_second_donor_lists_only_the_slots_that_differ_and_its_records_merge(has_cache):
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 600)
    _, new = empty_third(cluster)
    row_key, states = LIVE.row_key(b"key-1"), []
    for number, (node, store) in enumerate(zip(cluster.nodes[:2], cluster.stores, strict=False)):
        old = store.records[row_key]
        states.append(DotSource(b"other%d" % number, b"inc1").put(old, b"sibling", versions.max_stamp(old) + 1))
        store.put(slot_of(b"key-1"), row_key, old[:8], states[-1])
        if has_cache:
            node.maintenance.repair.responder._live = {
                LIVE.prefix,
                BucketIncarnation(20, first_incarnation("memory")).prefix,
            }
    pages = [listed_by(node) for node in cluster.nodes[:2]]
    fill(cluster, new)
    assert cluster.stores[2].records[row_key] == versions.merge(*states)
    fewer, more = sorted(map(sum, pages))
    assert more == 600 and (fewer == 600 if has_cache else fewer < 5)


def test_a_node_counts_only_when_the_copied_records_are_flushed():
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 100)
    _, new = empty_third(cluster)
    cluster.stores[2].flush_taken = lambda: False
    assert not ends(cluster, 50) and same_everywhere(cluster, 100)
    del cluster.stores[2].flush_taken
    fill(cluster, new)


def test_the_copying_waits_for_a_flush_before_clients_have_to():
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 100)
    _, new = empty_third(cluster)
    cluster.stores[2].pressure = 1.0
    assert not ends(cluster, 20) and not new.maintenance.bootstrap.received
    cluster.stores[2].pressure = 0.9
    fill(cluster, new)


def test_all_donors_give_a_round_of_slots_before_a_flush():
    cluster = Cluster(config=replace(FAST, memtable_bytes=30_000))
    write(cluster, cluster.nodes[0], 400)
    for store, is_even in zip(cluster.stores, (True, False), strict=False):
        for row_key, record in list(store.records.items()):
            if slot_of_row(row_key) % 2 == is_even:
                store.put(slot_of_row(row_key), row_key, record[:8], b"")
    _, new = empty_third(cluster)
    store, flushes = cluster.stores[2], [[]]

    def noting(batch, _in_haste):
        flushes[-1] += [key[:2] for key in batch.keys]
        store.ingested_share = min(0.99, len(flushes[-1]) / 100)

    def flush_taken():
        store.ingested_share = 0.0
        flushes.append([])
        return True

    store.on_batch, store.flush_taken = noting, flush_taken
    fill(cluster, new)
    flushes = list(filter(None, flushes))
    assert new.maintenance.bootstrap.received == 400 and len(flushes) > 2
    assert all(max(first) < min(second) for first, second in pairwise(flushes))


def test_the_limit_of_keys_a_second_holds_in_bulk():
    cluster = Cluster(config=replace(FAST, bootstrap_keys_per_s=1000))
    write(cluster, cluster.nodes[0], 1000)
    _, new = empty_third(cluster)
    assert 800 <= copy_ms(cluster, new, 1000) <= 1200


def test_the_limit_of_bytes_a_second_holds_in_bulk():
    cluster = Cluster(config=replace(FAST, bootstrap_bytes_per_s=50_000, frame_bytes_max=1_000))
    write(cluster, cluster.nodes[0], 500)
    _, new = empty_third(cluster)
    took_ms = copy_ms(cluster, new, 500)
    assert (
        0.8
        <= took_ms / 1000 * 50_000 / sum(each.sent_bytes for each in new.maintenance.bootstrap.donors.values())
        <= 1.2
    )


def test_a_slow_machine_does_not_make_the_pauses_long():
    pauses = Pauses()
    assert pauses.after(2.0) < pauses.after(4.0) < pauses.after(300.0) <= 50


def test_one_node_is_replaced_at_a_time() -> None:
    cluster = Cluster(config=FAST)
    _, new = empty_third(cluster)
    pause_filling(new)
    cluster.die(1)
    answer = lose(cluster, cluster.nodes[0], "n2")
    assert isinstance(answer, Failure) and "n3 is being filled" in str(answer)


def ends(cluster: Cluster, ticks: int) -> bool:
    """Whether the bootstrap ends within so many ticks."""
    for _ in range(ticks):
        cluster.pass_time(10)
        for store in cluster.stores:
            store.sync()
        if not any(node.topology.bootstrapping for node in cluster.nodes):
            return True
    return False


def test_a_donor_that_cannot_list_its_keys_is_skipped_and_reported() -> None:
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 50)
    _, new = empty_third(cluster)
    cluster.stores[0].fail_walks = True
    assert ends(cluster, 12_000)
    assert new.maintenance.bootstrap.unreadable
    assert len(cluster.stores[2].records) >= 50, "all of them, from the other owner"


def test_bootstrap_waits_for_a_key_that_is_being_loaded() -> None:
    cluster, heard = Cluster(config=FAST), Heard()
    cluster.nodes[0].put(b"k", b"v1", QUORUM, heard, 0)
    cluster.run()
    _, new = empty_third(cluster)
    a, b = cluster.nodes[:2]
    a.put(b"k", b"v2", QUORUM, heard, 1)
    cluster.run()
    store, row = cluster.stores[2], LIVE.row_key(b"k")
    old = store.records[row]
    cluster.cut(a, new)
    cluster.cut(b, new)
    a.hints._timer.call = b.hints._timer.call = lambda: SOON
    a.put(b"k", b"v3", QUORUM, heard, 2)
    cluster.run()
    for node in (a, b):
        cluster.connect(node, new)
        cluster.connect(new, node)
    store.cold.add(row)  # and nothing is loaded
    for other in cluster.stores[:2]:
        other.tree.ready[slot_of(b"k")] = 0
    assert not ends(cluster, 3_000)
    assert store.records[row] == old


def test_a_lost_member_that_came_back_keeps_its_place_while_it_is_up() -> None:
    cluster, heard = Cluster(config=FAST), Heard()
    a, _, c = cluster.nodes
    isolate(cluster, c)
    assert isinstance(lose(cluster, a, "n3"), LostMember)
    rejoin(cluster, c)
    settle(cluster)
    c.put(b"k", b"v", ALL, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"
    new = cluster.start_empty(3, c.member)
    cluster.ask_to_join(new, a)
    cluster.run()
    assert c.replaced is None
    isolate(cluster, c)
    cluster.ask_to_join(new, a)
    cluster.run()
    assert c.id in a.topology.former


def test_a_page_that_meets_a_full_disk_is_fetched_again() -> None:
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 200)
    empty_third(cluster)
    for node in cluster.nodes:
        node.maintenance.repair._timer.call = lambda: SOON
    store, met = cluster.stores[2], set()

    def fail_once_for_each_slot(batch, _in_haste):
        store.failed = batch.keys[0][:2] not in met
        met.add(batch.keys[0][:2])

    store.on_batch = fail_once_for_each_slot
    while not ends(cluster, 20):
        store.failed = False
    assert met and same_everywhere(cluster, 200)


def test_a_collection_with_missing_changes_is_copied_through_the_log() -> None:
    """The log gets only the changes of such a record. Without their base, a replay would take its members for removed."""
    cluster, row_key, writer, other = Cluster(config=FAST), LIVE.row_key(b"k"), b"a" * 16, b"b" * 16
    state = Record([(writer, 1), (other, 1)], [], [Sibling(writer, 1, 1000, 0, 0, "\0s", False, b"member")])
    record = indexed_collection.encode(state, [(other, 1)]).encoded()
    for store in cluster.stores:
        store.put(slot_of(b"k"), row_key, b"", record)
    _, new = empty_third(cluster)
    fill(cluster, new)
    assert any(row_key in chunk for chunk in cluster.stores[2].log)
    assert new.maintenance.bootstrap.received == 1 and cluster.stores[2].records[row_key][:8] == record[:8]
