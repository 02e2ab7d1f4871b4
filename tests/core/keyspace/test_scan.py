"""Scans (R9): every key that R + W > N owners have acknowledged is on a page, and each page begins where the last one ended."""

from __future__ import annotations

from functools import partial

import pytest
from tests.core.nodes import Cluster, Heard, change_slots

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL, ONE, QUORUM, Level
from ringwise.core.data.keys import POSITION_BITS, BucketIncarnation, position_of
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import Failure, ImpossibleLevel, NotReady, Overloaded, QuorumNotReached
from ringwise.core.keyspace.scan import FIRST_READS, Page
from ringwise.core.node import Node
from ringwise.core.peers import messages, refusals
from ringwise.wire.frame import FrameReader

END = SLOTS << POSITION_BITS  # behind every key of the default bucket
KEYS = [b"key:%d" % n for n in range(60)] + [b"{one}%d" % n for n in range(20)]


class PageRequest:
    """A page, or the reason why there is none."""

    def __init__(self, node: Node, cursor: int = 0, count: int = 10, level: Level = QUORUM) -> None:
        self.outcomes: list[Page | Failure] = []
        node.scan(cursor, count, level, self.outcomes.append)

    @property
    def page(self) -> Page:
        (page,) = self.outcomes
        assert isinstance(page, Page), page
        return page

    @property
    def failure(self) -> Failure:
        (failure,) = self.outcomes
        assert isinstance(failure, Failure), failure
        return failure


def fill(cluster: Cluster, keys: list[bytes] = KEYS) -> None:
    heard = Heard()
    for index, key in enumerate(keys):
        cluster.nodes[index % len(cluster.nodes)].put(key, b"v", QUORUM, heard, index)
    cluster.run()
    assert {kind for kind, _ in heard.outcomes.values()} <= {"stored"}


def by_position(keys: list[bytes]) -> list[bytes]:
    return sorted(keys, key=lambda key: (position_of(slot_of(key), key), key))


def scan_all(cluster: Cluster, node: Node, count: int = 10, level: Level = QUORUM) -> list[bytes]:
    keys: list[bytes] = []
    cursor = 0
    while True:
        request = PageRequest(node, cursor, count, level)
        cluster.run()
        page = request.page
        assert page.cursor == 0 or page.cursor > cursor
        for key, record in page.found:
            assert reading.value_of(record, cluster.wall_ms) is not None
            assert cursor <= position_of(slot_of(key), key) < (page.cursor or END)
        keys += [key for key, _ in page.found]
        cursor = page.cursor
        if not cursor:
            return keys


@pytest.mark.parametrize("count", [1, 7, 79, 80, 81, 10**9])
@pytest.mark.parametrize("size", [1, 3, 5])
def test_every_key_is_on_one_page_in_order(size: int, count: int) -> None:
    cluster = Cluster(size)
    fill(cluster)
    for node in cluster.nodes:
        assert scan_all(cluster, node, count) == by_position(KEYS)


@pytest.mark.parametrize("size", [3, 5])
def test_only_keys_on_which_the_owners_differ_are_read_for_their_names(size):
    cluster, heard = Cluster(size), Heard()
    fill(cluster)
    node, (deleted, expired, missed, revived) = cluster.nodes[0], KEYS[:4]
    stale = {key: max(store.records.get(node.bucket.row_key(key), b"") for store in cluster.stores) for key in KEYS}
    node.update(deleted, "delete", (), QUORUM, heard, 0)
    node.update(revived, "delete", (), QUORUM, heard, 1)
    node.write(expired, versions.Write(b"v", expiry_ms=cluster.wall_ms - 1), QUORUM, heard, 2)
    cluster.run()
    for key, record in ((missed, b""), (revived, stale[revived])):  # at one owner
        cluster.by_id[node.topology.owners[slot_of(key)][0]].store.records[node.bucket.row_key(key)] = record
    read, get, pages = [], node.reads.get, []
    node.reads.get = lambda key, *arguments, **named: read.append(key) or get(key, *arguments, **named)
    node.scan(0, 1_000, Level.parse(b"r=3"), pages.append, names_only=True)
    cluster.run()
    assert sorted(read) == sorted([missed, revived])
    assert [key for key, _ in pages[0].found] == by_position([missed, *KEYS[4:]])


def test_an_empty_store_is_one_page() -> None:
    cluster = Cluster()
    assert scan_all(cluster, cluster.nodes[0]) == []
    request = PageRequest(cluster.nodes[0])
    cluster.run()
    assert request.page == Page(0, [])
    assert PageRequest(cluster.nodes[0], END).page == Page(0, []), "behind every key"
    assert PageRequest(cluster.nodes[0], 2**64 - 1).page == Page(0, [])


def test_pages_of_deleted_keys_are_empty_and_go_on() -> None:
    cluster, heard = Cluster(), Heard()
    fill(cluster)
    alive = KEYS[::20]
    for index, key in enumerate(KEYS):
        if key not in alive:
            cluster.nodes[0].update(key, "delete", (), QUORUM, heard, index)
    cluster.nodes[0].write(b"gone", Write(b"v", expiry_ms=cluster.wall_ms + 5), QUORUM, heard, 1000)
    cluster.run()
    cluster.pass_time(10)
    assert scan_all(cluster, cluster.nodes[1], 3) == by_position(alive)


def test_a_key_that_one_majority_has_is_found_by_every_other() -> None:
    cluster = Cluster()
    a, _, c = cluster.nodes
    cluster.cut(a, c)
    heard = Heard()
    for index, key in enumerate(KEYS):
        a.put(key, b"v", QUORUM, heard, index)
    cluster.run()
    cluster.connect(a, c)
    cluster.connect(c, a)
    assert not cluster.stores[2].records and scan_all(cluster, c, 7, ONE) == []
    assert scan_all(cluster, c, 7) == by_position(KEYS)


def test_a_page_ends_with_the_shortest_answer() -> None:
    """The coordinator has few keys, so its own answer reaches far. The page must not skip keys that another owner has."""
    cluster = Cluster()
    a = cluster.nodes[0]
    fill(cluster)
    for row_key in list(cluster.stores[0].records)[::2]:
        del cluster.stores[0].records[row_key]
    assert scan_all(cluster, a, 5) == by_position(KEYS)


def test_keys_with_one_position_are_on_one_page(monkeypatch: pytest.MonkeyPatch) -> None:
    def position(slot: int, key: bytes) -> int:
        return slot << POSITION_BITS | key[-1]

    monkeypatch.setattr("tests.core.nodes.position_of", position)
    monkeypatch.setattr("ringwise.core.keyspace.name_round.position_of", position)
    monkeypatch.setattr("ringwise.core.keyspace.scan.FIRST_READS", 2)
    monkeypatch.setattr("ringwise.core.keyspace.scan.PAGE_BYTES", 1)
    cluster = Cluster()
    keys = [b"{s}%d-%d" % (n, m) for m in range(4) for n in range(5)]
    fill(cluster, keys)
    for count in (1, 2, 3, 7):
        found: list[bytes] = []
        cursor = 0
        while True:
            request = PageRequest(cluster.nodes[0], cursor, count)
            cluster.run()
            while not request.outcomes:
                cluster.pass_time(10)
            found += [key for key, _ in request.page.found]
            cursor = request.page.cursor
            if not cursor:
                break
        assert sorted(found) == sorted(keys)


@pytest.mark.parametrize("level", [ONE, QUORUM])
def test_many_keys_with_one_position_are_read_in_several_turns(level: Level, monkeypatch: pytest.MonkeyPatch) -> None:
    """Anyone can make keys with equal hashes, because XXH3 uses no secret."""
    monkeypatch.setattr("ringwise.core.keyspace.scan.SAME_POSITION_READS", 50)
    cluster = Cluster()
    keys = [bytes.fromhex("b8fe6c3923a44bbe") + b"%08d{s}the same ends" % number for number in range(400)]
    assert len({position_of(0, key) for key in keys}) == 1
    fill(cluster, keys)
    request = PageRequest(cluster.nodes[0], 0, 10, level)
    ticks = 0
    while not request.outcomes:
        cluster.run()
        cluster.pass_time(10)
        ticks += 1
    assert sorted(key for key, _ in request.page.found) == sorted(keys)
    assert ticks >= (400 - FIRST_READS) // 50


def test_a_page_of_large_records_is_short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.core.keyspace.scan.PAGE_BYTES", 200)
    cluster = Cluster()
    keys = [b"key:%d" % n for n in range(3 * FIRST_READS)]
    fill(cluster, keys)
    request = PageRequest(cluster.nodes[0], 0, 1000)
    cluster.run()
    assert len(request.page.found) == FIRST_READS and request.page.cursor
    assert scan_all(cluster, cluster.nodes[0], 1000) == by_position(keys)


def test_one_owner_is_enough_at_one_and_two_are_asked_at_quorum() -> None:
    cluster = Cluster()
    fill(cluster)
    for store in cluster.stores:
        store.walks = 0
    request = PageRequest(cluster.nodes[0], 0, 10, ONE)
    assert len(request.page.found) == 10, "answered at once, from memory"
    assert [store.walks for store in cluster.stores] == [1, 0, 0]
    PageRequest(cluster.nodes[0])
    cluster.run()
    assert sorted(store.walks for store in cluster.stores) == [0, 1, 2]
    request = PageRequest(cluster.nodes[0], 0, 10, ALL)
    cluster.run()
    assert len(request.page.found) == 10


def test_another_owner_is_asked_when_a_link_breaks() -> None:
    cluster = Cluster()
    fill(cluster)
    a, b, c = cluster.nodes
    for store in cluster.stores:
        store.slow_walks = True
    request = PageRequest(a)
    cluster.run()
    slow = next(node for node in (b, c) if cluster.stores[cluster.nodes.index(node)].walking)
    cluster.cut(a, slow)
    for store in cluster.stores:
        store.slow_walks = False
        store.walked()
    cluster.run()
    assert len(request.page.found) == 10


def test_another_owner_is_asked_when_one_is_slow_and_late_answers_are_ignored() -> None:
    cluster = Cluster()
    fill(cluster)
    for store in cluster.stores[1:]:
        store.slow_walks = True
    request = PageRequest(cluster.nodes[0])
    cluster.run()
    assert [bool(store.walking) for store in cluster.stores[1:]].count(True) == 1
    cluster.pass_time(NodeConfig().hedge_ms)
    assert all(store.walking for store in cluster.stores[1:])
    cluster.stores[1].walked()
    cluster.run()
    assert len(request.page.found) == 10
    cluster.stores[2].walked()
    cluster.run()
    assert len(request.outcomes) == 1 and not cluster.nodes[0].fibers.waiting


def test_a_scan_that_reaches_no_quorum_says_so() -> None:
    cluster = Cluster()
    fill(cluster)
    a, b, c = cluster.nodes
    cluster.cut(a, b)
    assert PageRequest(a, level=ALL).failure.args
    cluster.cut(a, c)
    failure = PageRequest(a).failure
    assert isinstance(failure, QuorumNotReached) and (failure.needed, failure.acknowledged) == (2, 1)
    assert len(PageRequest(a, level=ONE).page.found) == 10
    assert isinstance(PageRequest(a, level=Level.parse(b"r=4")).failure, ImpossibleLevel)


def test_a_scan_ends_at_its_deadline() -> None:
    cluster = Cluster()
    fill(cluster)
    for store in cluster.stores[1:]:
        store.slow_walks = True
    request = PageRequest(cluster.nodes[0])
    cluster.run()
    cluster.pass_time(NodeConfig().request_timeout_ms)
    failure = request.failure
    assert isinstance(failure, QuorumNotReached) and (failure.needed, failure.acknowledged) == (2, 1)
    cluster.stores[1].walked()
    cluster.run()
    assert len(request.outcomes) == 1


def test_another_owner_answers_for_one_that_cannot_read_its_disk() -> None:
    cluster = Cluster()
    fill(cluster)
    for fails in ((0,), (1,), (2,)):
        for index, store in enumerate(cluster.stores):
            store.fail_walks = index in fails
        assert scan_all(cluster, cluster.nodes[0], 50) == by_position(KEYS)
    for store in cluster.stores[1:]:
        store.fail_walks = True
    request = PageRequest(cluster.nodes[0])
    cluster.run()
    assert isinstance(request.failure, QuorumNotReached)


def test_a_full_queue_of_walks_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster()
    fill(cluster)
    monkeypatch.setattr(cluster.stores[1], "names", lambda *_: False)
    assert scan_all(cluster, cluster.nodes[0]) == by_position(KEYS), "the third owner answers"
    failure = PageRequest(cluster.nodes[1]).failure
    assert isinstance(failure, Overloaded)


def test_cold_keys_are_loaded_and_damaged_ones_fetched() -> None:
    cluster = Cluster()
    fill(cluster)
    store = cluster.stores[0]
    row_keys = sorted(store.records)
    store.cold |= set(row_keys[::2])
    store.damaged |= set(row_keys[1:9:2])
    request = PageRequest(cluster.nodes[0], 0, 1000)
    cluster.run()
    while store.waiting:
        store.loaded()
        cluster.run()
    assert [key for key, _ in request.page.found] == by_position(KEYS)


def test_without_a_topology_a_scan_is_refused() -> None:
    cluster = Cluster()
    node = cluster.nodes[0]
    node.topology.epoch = 0
    assert isinstance(PageRequest(node).failure, NotReady)


def test_t5_an_owner_with_an_older_topology_gets_the_new_one_and_is_asked_again() -> None:
    cluster = Cluster()
    fill(cluster)
    behind = cluster.nodes[1].topology
    behind.epoch -= 1
    cluster.cut(cluster.nodes[0], cluster.nodes[2])
    request = PageRequest(cluster.nodes[0])
    cluster.step(cluster.nodes[0])
    cluster.deliver()
    cluster.step(cluster.nodes[1])
    behind.epoch += 1  # as the Learn that follows the refusal brings it
    cluster.run()
    assert len(request.page.found) == 10


def test_t5_an_owner_with_a_newer_topology_refuses_slots_with_other_owners() -> None:
    cluster = Cluster()
    fill(cluster)
    first, second, _ = cluster.nodes
    topology = second.topology
    topology.epoch += 1
    change_slots(topology, SLOTS // 2)
    link = cluster.back[first.id, second.id]
    for end, refused in ((END, refusals.STALE), (SLOTS // 2 << POSITION_BITS, 0)):
        second.receive(link, messages.Scan(1, topology.epoch - 1, BucketIncarnation(0, 1).prefix, 0, end, 5))
        (answer,) = FrameReader(messages.decode).feed(link.outbox.pop())
        assert isinstance(answer, messages.ScanReply) and answer.refused == refused


def test_t5_names_from_an_older_topology_are_asked_for_again() -> None:
    cluster = Cluster()
    fill(cluster)
    for store in cluster.stores:
        store.slow_walks = True
    request = PageRequest(cluster.nodes[0])
    cluster.run()
    for node in cluster.nodes:
        node.topology.epoch += 1
        change_slots(node.topology, 7)
    for store in cluster.stores:
        store.slow_walks = False
        store.walks = 0
        store.walked()
    cluster.run()
    assert len(request.page.found) == 10
    assert sum(store.walks for store in cluster.stores) == 2, "the answers to the first question were not enough"


def test_in_a_large_cluster_a_page_asks_the_owners_of_some_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.core.keyspace.scan.MEMBERS_ASKED_MAX", 4)
    cluster = Cluster(6)
    fill(cluster)
    node = cluster.nodes[0]
    request = PageRequest(node)
    cluster.run()
    assert request.page.cursor <= 512 << POSITION_BITS
    assert scan_all(cluster, node, 7) == by_position(KEYS)


def test_an_unexpected_answer_changes_nothing() -> None:
    cluster = Cluster()
    node = cluster.nodes[0]
    link = cluster.links[node.id, cluster.nodes[1].id]
    node.receive(link, messages.ScanReply(99, END, [b"k"], 0))
    assert not node.fibers.waiting


def with_a_straggler(size=3):
    """Returns a cluster in which only the last key is alive. All nodes but the first one skip the slots of the others."""
    cluster, heard = Cluster(size), Heard()
    *deleted, alive = keys = by_position([b"key:%d" % n for n in range(60)])
    fill(cluster, keys)
    for index, key in enumerate(deleted):
        cluster.nodes[0].update(key, "delete", (), QUORUM, heard, index)
    cluster.run()

    def with_keys(_bucket, _start, end, _limit):
        wanted = bytearray(SLOTS)
        wanted[slot_of(alive)] = 1
        return wanted, end, dict.fromkeys(map(slot_of, deleted), 1)

    def judge(judge_all, bucket, start, end, limit, verdict, then, wanted, matches):
        return judge_all(
            bucket, max(start, wanted.index(1) << POSITION_BITS), end, limit, verdict, then, wanted, matches
        )

    for store in cluster.stores[1:]:
        store.with_keys, store.judge = with_keys, partial(judge, store.judge)
    return cluster, alive


@pytest.mark.parametrize("size", [3, 5])
def test_an_owner_that_cannot_skip_dead_slots_does_not_shorten_the_page(size):
    (cluster, alive), pages = with_a_straggler(size), []
    cluster.nodes[0].scan(0, 3, QUORUM, pages.append, names_only=True)
    cluster.run()
    assert pages == [Page(0, [(alive, b"")])]


@pytest.mark.parametrize("fault", ["down", "slow_walks", "fail_walks"])
def test_that_owner_still_counts_if_there_is_no_quorum_without_it(fault):
    (cluster, _), pages = with_a_straggler(), []
    if fault == "down":
        cluster.cut(cluster.nodes[0], cluster.nodes[2])
    else:
        setattr(cluster.stores[2], fault, True)
    cluster.nodes[0].scan(0, 3, QUORUM, pages.append, names_only=True)
    for _ in range(6):
        cluster.run()
        cluster.pass_time(NodeConfig().hedge_ms)
    (page,) = pages
    assert page.cursor and not page.found and not cluster.nodes[0].fibers.waiting


def test_a_quorum_without_that_owner_may_be_as_slow_as_the_first_one():
    (cluster, alive), pages = with_a_straggler(), []
    for store in cluster.stores:
        store.slow_walks = True
    cluster.nodes[0].scan(0, 3, QUORUM, pages.append, names_only=True)
    for _ in range(2):
        cluster.run()
        for _ in range(6):
            cluster.pass_time(NodeConfig().request_timeout_ms // 10)
        for store in cluster.stores:
            store.walked()
    cluster.run()
    assert pages == [Page(0, [(alive, b"")])]
