"""A node that catches up begins with what it has already, and its transfers share their memory (V4)."""

import pytest
from msgspec import structs
from sim.small_trees import small_trees
from tests.core.changes import AddMembers
from tests.core.taps import Tapped, dropped

from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.data.collections import collection_sync, reconciliation
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.record import CHECKSUM, LONG_BYTES
from ringwise.core.data.strings import large_string
from ringwise.core.peers.messages import Fetch
from ringwise.core.transfer.transfer_queue import TransferQueue

SLOT, ROW = slot_of(b"k"), BucketIncarnation(0, 1).row_key(b"k")
CONFIG = NodeConfig(repair_interval_ms=0, collect_after_ms=0)


@pytest.fixture(autouse=True)
def small_collections(monkeypatch):
    with small_trees(200), monkeypatch.context() as patch:
        patch.setattr(collection_sync, "SENT_WHOLE_MAX", 300)
        patch.setattr("ringwise.core.data.collections.tree.CHILDREN_MAX", 8)
        patch.setattr(reconciliation, "ANSWER_BYTES", 20_000)
        yield


def added(record, prefix, count):
    names = [b"%b-%030d" % (prefix, at) for at in range(count)]
    return AddMembers(names, 1 << 20).apply(DotSource(b"a" * 6, prefix.ljust(4)[:4]), record, 100, 0)


class Behind(Tapped):
    """`node` has the `old` set. Its two peers have the `new` one, and have forgotten the deltas."""

    def __init__(self):
        super().__init__(3, CONFIG)
        self.node, *self.peers = self.nodes
        self.results = []
        self.old = added(b"", b"old", 20)
        self.new = added(self.old, b"new", 30)
        self.new.revisions = Revisions()
        for node in self.nodes:
            node.store.put(SLOT, ROW, None, self.old if node is self.node else self.new)

    def questions_to(self, peer):
        return len({each.message.asked for each in self.of_type(Fetch, peer)})

    def has_results(self, count):
        self.until(lambda: len(self.results) == count)
        return all(each[CHECKSUM] == self.new[CHECKSUM] for each in self.results)


@pytest.mark.parametrize("is_stored", [False, True])
def test_the_mirror_of_a_second_peer_begins_with_that_of_the_first(is_stored):
    cluster = Behind()
    for peer in cluster.peers:
        if is_stored:
            cluster.node.transfer.catch_up.bring(peer.id, SLOT, ROW, cluster.results.append)
        else:
            cluster.node.transfer.catch_up.fetch(peer.id, SLOT, ROW, cluster.old, cluster.results.append)
    assert cluster.has_results(2)
    assert cluster.questions_to(cluster.peers[0]) > cluster.questions_to(cluster.peers[1]) == 1


def test_a_mirror_begins_with_a_staged_copy_that_the_record_has_not_seen():
    cluster = Behind()
    cluster.node.transfer.catch_up.staged.next_body = lambda _row_key, _record: cluster.new
    cluster.node.transfer.catch_up.bring(cluster.peers[0].id, SLOT, ROW, cluster.results.append)
    assert cluster.has_results(1) and cluster.questions_to(cluster.peers[0]) == 1


def test_a_patch_of_a_large_string_comes_in_one_frame_and_is_merged_without_a_worker():
    cluster, works = Behind(), []
    node, peer = cluster.node, cluster.peers[0]
    plain = peer.shared.dots.put(b"", bytes(LONG_BYTES), 100)
    head, pages = large_string.to_keep_value(plain)
    old = large_string.create(head, pages)
    later_head, _ = large_string.to_keep_value(peer.shared.dots.put(plain, bytes(LONG_BYTES), 200))
    cluster.new = large_string.with_head(old, later_head, pages)
    node.store.put(SLOT, ROW, None, old)
    peer.store.put(SLOT, ROW, None, cluster.new)
    compute = node.store.compute
    node.store.compute = lambda *given: (works.append(given), compute(*given))
    node.transfer.catch_up.bring(peer.id, SLOT, ROW, cluster.results.append)
    assert cluster.has_results(1) and not cluster.of_type(Fetch) and not works


def test_changes_of_which_only_the_dots_are_known_count_towards_the_backlog(monkeypatch):
    monkeypatch.setattr("ringwise.core.transfer.catch_up.BACKLOG_DOTS_MAX", 0)
    cluster = Behind()
    catch_up, gapped = cluster.node.transfer.catch_up, added(b"", b"old", 20)
    gapped.progress = structs.replace(gapped.progress, missing=frozenset(gapped.progress.vector.items()))
    cluster.taps[Fetch] = dropped
    catch_up.bring(cluster.peers[0].id, SLOT, ROW, cluster.results.append)
    cluster.until(lambda: catch_up.is_copying(ROW), 50)
    assert catch_up.is_backlogged(ROW, gapped) and not catch_up.is_backlogged(ROW, cluster.old)


def test_running_transfers_divide_the_memory():
    node, shares = Tapped(1, CONFIG).nodes[0], []
    queue = TransferQueue(node.shared)

    def transfer(job):
        with queue.permit(job, ROW + bytes(len(shares)), is_stored=True):
            shares.append(queue.bytes_for_each())
            job.sleep(10)

    for _ in range(2):
        node.shared.jobs.start(transfer)
    assert shares == [CONFIG.memtable_bytes, CONFIG.memtable_bytes // 2]
