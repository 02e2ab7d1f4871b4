"""Keys with different owners share a batch: each peer gets one frame, and each operation counts its own owners (B2)."""

from __future__ import annotations

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import value

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL, QUORUM
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import decode_chunk

row_key = BucketIncarnation(0, 1).row_key


class Scene:
    """Six nodes, and forty keys of which the first node has a copy, or none."""

    def __init__(self, owned=True):
        self.cluster = Cluster(6)
        self.cluster.run()
        self.a, self.b = self.cluster.nodes[:2]
        names = (b"key:%d" % number for number in range(400))
        self.keys = [key for key in names if (self.a.id in self.owners(key)) == owned][:40]
        self.on_b = {index for index, key in enumerate(self.keys) if self.b.id in self.owners(key)}
        assert len({frozenset(self.owners(key)) for key in self.keys}) > 5 and 0 < len(self.on_b) < 40

    def owners(self, key):
        return set(self.a.topology.owners[slot_of(key)])

    def holders(self, key):
        pairs = zip(self.cluster.nodes, self.cluster.stores, strict=True)
        return {node.id for node, store in pairs if store.records.get(row_key(key))}

    def put(self, level=QUORUM, prefix=b"of "):
        heard = Heard()
        for index, key in enumerate(self.keys):
            self.a.put(key, prefix + key, level, heard, index)
        self.cluster.step(self.a)
        return heard

    def get(self, level=QUORUM):
        heard = Heard()
        for index, key in enumerate(self.keys):
            self.a.get(key, level, heard, index)
        self.cluster.step(self.a)
        return heard

    def values(self, heard):
        return [value(heard, index) for index in range(len(self.keys))]

    def sent(self, kind):
        """The messages of this kind that are on their way from the first node, by peer."""
        wires = {node.id: self.cluster.links[self.a.id, node.id].wire for node in self.cluster.nodes[1:]}
        decoded = {peer: [messages.decode(memoryview(frame)[8:]) for frame in wire] for peer, wire in wires.items()}
        return {peer: [each for each in all_ if isinstance(each, kind)] for peer, all_ in decoded.items()}


def test_each_peer_gets_one_frame_with_the_writes_of_its_keys():
    scene = Scene()
    heard = scene.put()
    for peer, (write,) in scene.sent(messages.Write).items():
        expected = [row_key(key) for key in scene.keys if peer in scene.owners(key)]
        assert decode_chunk(write.chunk).row_keys == expected
    scene.cluster.run()
    assert [kind for kind, _ in heard.outcomes.values()] == ["stored"] * 40
    assert all(scene.holders(key) == scene.owners(key) for key in scene.keys)


def test_a_silent_owner_delays_only_its_own_keys():
    scene = Scene()
    heard = scene.put(ALL)
    link = scene.cluster.links[scene.a.id, scene.b.id]
    held, link.wire = link.wire, []
    scene.cluster.run()
    assert heard.outcomes.keys() == set(range(40)) - scene.on_b
    link.wire += held
    scene.cluster.run()
    assert [kind for kind, _ in heard.outcomes.values()] == ["stored"] * 40


def test_a_lost_owner_fails_only_its_own_keys():
    scene = Scene()
    heard = scene.put(ALL)
    scene.cluster.cut(scene.a, scene.b)
    scene.cluster.run()
    assert {index for index, (kind, _) in heard.outcomes.items() if kind == "failed"} == scene.on_b
    assert len(heard.outcomes) == 40


def test_r2_each_key_of_a_lost_owner_goes_to_the_fallback_node_that_its_readers_ask():
    scene = Scene()
    scene.put()
    scene.cluster.cut(scene.a, scene.b)
    scene.cluster.run()
    topology = scene.a.topology
    for index, key in enumerate(scene.keys):
        fallback = scene.a.replication.fallbacks.order(topology.sets[topology.owner_set[slot_of(key)]])[0]
        expected = scene.owners(key) ^ ({scene.b.id, fallback} if index in scene.on_b else set())
        assert scene.holders(key) == expected


@pytest.mark.parametrize("owned", [True, False])
def test_a_read_asks_no_more_owners_than_it_needs_in_one_frame_each(owned):
    scene = Scene(owned)
    scene.put()
    scene.cluster.run()
    heard = scene.get()
    sent = scene.sent(messages.Read)
    assert max(map(len, sent.values())) == 1
    assert sum(len(read.row_keys) for reads in sent.values() for read in reads) == 40 * (2 - owned)
    scene.cluster.run()
    assert scene.values(heard) == [b"of " + key for key in scene.keys]


@pytest.mark.parametrize("owned", [True, False])
def test_the_reads_of_a_lost_owner_go_to_other_owners_of_their_keys(owned):
    scene = Scene(owned)
    scene.put()
    scene.cluster.run()
    heard = scene.get()
    asked = next(peer for peer, reads in scene.sent(messages.Read).items() if reads)
    scene.cluster.cut(scene.a, scene.cluster.by_id[asked])
    scene.cluster.run()
    assert scene.values(heard) == [b"of " + key for key in scene.keys]


def test_newer_records_and_late_answers_belong_to_the_right_keys():
    scene = Scene()
    scene.put()
    scene.cluster.run()
    old = dict(scene.cluster.stores[0].records)
    scene.put(prefix=b"new ")
    scene.cluster.run()
    scene.cluster.stores[0].records.update({row_key(key): old[row_key(key)] for key in scene.keys[::2]})
    for store in scene.cluster.stores[1:]:
        store.cold.update(map(row_key, scene.keys[::3]))
    heard = scene.get()
    scene.cluster.run()
    assert heard.outcomes.keys() == {index for index in range(40) if index % 3}
    for store in scene.cluster.stores[1:]:
        store.loaded()
    scene.cluster.run()
    assert scene.values(heard) == [b"new " + key for key in scene.keys]
