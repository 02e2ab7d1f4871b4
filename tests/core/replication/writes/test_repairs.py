"""A record that was read goes back to the owners (R3). Only a node that stores it counts, and only changes travel (V3)."""

from dataclasses import replace

import pytest
from tests.core.changes import AddMembers
from tests.core.nodes import Cluster, Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, SLOT
from tests.core.replacing import LIVE
from tests.core.transcript import Scene, kind_of

from ringwise.core.data.collections import collection_merge, collection_sync, deltas
from ringwise.core.data.collections.collection_excerpts import excerpt
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.errors import RecordDamaged, WritesStopped
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.replication.reads.read_repair import Repair

ROW = LIVE.row_key(KEY)
DOTS = DotSource(b"writer", b"inc1")
VALUE = DOTS.put(b"", b"value", 5)
OLD = AddMembers([b"%0200d" % number for number in range(200)], 1 << 20).apply(DOTS, b"", 5, 0)
NEW = AddMembers([b"new"], 1 << 20).apply(DOTS, OLD, 6, 0)


class Repairs(Scene):
    """`frames` has the records of each write that b has got."""

    def __init__(self, count=3, config=FORGETFUL):
        self.frames = []
        super().__init__(count, config)
        self.command("settle")  # A node that still lists its hints sends only stubs.

    def _receive(self, sender, receiver, way_back, message):
        if kind_of(message) == "Write" and receiver == self.ids["b"]:
            self.frames.append(decode_chunk(message.chunk).records)
        super()._receive(sender, receiver, way_back, message)

    def give(self, names, record):
        for name in names:
            self.node(name).store.put(SLOT, ROW, None, record)

    def repair(self, name, record, need, names=None):
        """Returns "stored", or the error."""
        heard = Heard()
        self.node(name).writes.repairs.send(Repair(SLOT, ROW, record, need, heard, 0, names))
        self.run()
        self.until(lambda: heard.outcomes)
        how, error = heard.outcomes[0]
        return how if how == "stored" else error

    def holders(self, record):
        return "".join(name for name in self.ids if self.node(name).store.records.get(ROW) == record)

    def forms(self):
        records = [record for frame in self.frames for record in frame]
        return [
            "stub" if collection_sync.is_stub(each) else "delta" if deltas.is_delta(each) else "whole"
            for each in records
        ]


def moving():
    """The slot moves from c to d, which share a vote (T4). e has no part in that."""
    scene = Repairs(5)
    scene.copy(*map(scene.node, "abd"))
    return scene


@pytest.mark.parametrize(
    ("own", "need", "names", "forms"),
    [
        (NEW, 2, None, ["stub"]),
        (NEW, 2, [b"new"], ["delta"]),
        (OLD, 1, None, ["delta"]),
        (NEW, 1, None, []),
    ],
    ids=["all_members", "one_member", "news_for_the_reader", "no_news"],
)
def test_an_owner_never_sends_a_whole_large_collection(own, need, names, forms):
    scene = Repairs()
    scene.give("bc", OLD)
    scene.give("a", own)
    assert scene.repair("a", NEW, need, names) == "stored"
    assert scene.forms() == forms
    assert scene.holders(NEW) == ("abc" if forms else "a")


def test_an_owner_sends_a_small_record_that_it_has_already():
    scene = Repairs()
    scene.give("a", VALUE)
    assert scene.repair("a", VALUE, 1) == "stored" and scene.holders(VALUE) == "abc"


def test_small_records_travel_in_frames_of_the_usual_size():
    """B3."""
    scene = Repairs(config=replace(FORGETFUL, frame_bytes_max=len(VALUE)))
    for key in (b"{k}1", b"{k}2"):
        scene.node("a").writes.repairs.send(Repair(SLOT, LIVE.row_key(key), VALUE, 2, Heard(), 0))
    scene.run()
    assert scene.frames == [[VALUE], [VALUE]]


@pytest.mark.parametrize("record", [NEW, excerpt(NEW, [b"new"])], ids=["collection", "excerpt"])
def test_a_node_without_a_copy_sends_what_it_has_read_and_keeps_nothing(record):
    scene = Repairs(4)
    scene.give("abc", OLD)
    assert scene.repair("d", record, 2) == "stored"
    assert scene.holders(NEW) == "abc" and len(scene.frames) == 1 and ROW not in scene.node("d").store.records


def test_of_the_nodes_that_own_no_copy_only_the_new_owner_stores_the_record():
    scene = moving()
    assert scene.repair("e", VALUE, 2) == "stored" and scene.holders(VALUE) == "abcd"


def test_the_new_owner_completes_the_vote_of_its_partner():
    scene = moving()
    scene.command("cut", "a")
    assert scene.repair("d", VALUE, 2) == "stored" and scene.holders(VALUE) == "bcd"


def test_the_new_owner_has_no_vote_for_an_excerpt_because_it_does_not_store_it():
    scene = moving()
    scene.give("abcd", OLD)
    scene.command("cut", "a")
    assert scene.repair("d", excerpt(NEW, [b"new"]), 2) != "stored" and scene.holders(NEW) == "bc"


def test_the_copy_of_the_new_owner_is_not_enough_for_one_vote():
    scene = moving()
    scene.give("d", NEW)
    scene.command("cut", "d")
    assert scene.repair("d", NEW, 1) != "stored"


@pytest.mark.parametrize("name", ["d", "e"])
def test_a_node_that_is_no_owner_needs_no_disk(name):
    scene = moving()
    scene.command("disk", name, "failed")
    assert scene.repair(name, VALUE, 2) == "stored" and name not in scene.holders(VALUE)


def test_nothing_is_stored_before_the_cluster_has_formed():
    """T3."""
    node, heard = Cluster(formed=False).nodes[0], Heard()
    node.writes.repairs.send(Repair(SLOT, ROW, VALUE, 2, heard, 0))
    assert isinstance(heard.outcomes[0][1], WritesStopped) and not node.store.records


def test_an_unreadable_page_fails_the_repair(monkeypatch):
    def unreadable(*_):
        raise PageUnreadable("a page cannot be read", b"", False)

    scene = Repairs()
    scene.give("abc", OLD)
    monkeypatch.setattr(collection_merge, "merge", unreadable)
    assert isinstance(scene.repair("a", NEW, 2), RecordDamaged) and scene.holders(OLD) == "abc"
