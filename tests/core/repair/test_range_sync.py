"""An owner that has missed many writes copies them in bulk, and at the first look. It finds a few by hashes (R5)."""

from dataclasses import replace

import pytest
from tests.core.nodes import Cluster
from tests.core.replacing import LIVE

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.repair import comparison, hash_responder
from ringwise.core.repair.merkle_tree import LEAF_SHIFT, leaf_of
from ringwise.core.repair.page_copy import JOINS_MAX
from ringwise.core.timers import SOON

CONFIG = NodeConfig(repair_interval_ms=0)
SPREAD = [key for key in (b"k%d" % number for number in range(5_000)) if slot_of(key) < 1024]
TAGGED = [b"{tag}%d" % number for number in range(300)]


class Outage:
    """The third node has missed writes, and nobody has hints for it."""

    def __init__(self, config=CONFIG):
        self.cluster = Cluster(config=config)
        self.repair, self.store = self.cluster.nodes[2].maintenance.repair, self.cluster.stores[2]
        self.dots = [DotSource(b"other%d" % number, b"inc1") for number in range(3)]

    def write(self, keys, at=(0, 1), age_ms=60_000, **fields):
        stores, write = [self.cluster.stores[number] for number in at], Write(**{"value": b"v"} | fields)
        for row_key in map(LIVE.row_key, keys):
            old = stores[0].records.get(row_key, b"")
            record = self.dots[at[0]].write(old, write, stamp_at(self.cluster.wall_ms - age_ms))
            for store in stores:
                store.put(slot_of_row(row_key), row_key, old[:8], record)

    def until(self, is_done, ms, tick_ms=10):
        """Returns whether it is done in time."""
        for _ in range(ms // tick_ms):
            self.cluster.pass_time(tick_ms)
            self.store.loaded()
            if is_done():
                return True
        return False

    def is_equal(self):
        return all(store.records == self.store.records for store in self.cluster.stores)


@pytest.mark.parametrize("keys", [SPREAD, TAGGED], ids=["spread", "one slot"])
@pytest.mark.parametrize("missed", ["new", "overwritten", "cold", "a part", "deleted", "expired"])
def test_old_differences_are_copied_in_bulk_and_logged(keys, missed):
    outage = Outage()
    if missed != "new":
        outage.write(keys, (0, 1, 2), age_ms=90_000)
    keys = keys[::4] if missed == "a part" else keys
    fields = {"deleted": {"value": b"", "tombstone": True}, "expired": {"expiry_ms": outage.cluster.wall_ms - 1}}
    outage.write(keys, **fields.get(missed, {}))
    if missed == "cold":
        outage.store.cold.update(outage.store.records)
    for node in outage.cluster.nodes:
        node._receivers[messages.Read] = lambda *_: pytest.fail("a record was fetched by its key")
    outage.repair.begin()
    assert outage.until(lambda: not outage.repair.running, CONFIG.repair_confirm_ms // 4) and outage.is_equal()
    assert outage.repair.tally.received == outage.repair.tally.differing == len(keys)
    assert {row_key for chunk in outage.store.log for row_key in decode_chunk(chunk).row_keys} == set(
        map(LIVE.row_key, keys)
    )


def test_young_differences_get_their_second_look():
    outage = Outage()
    outage.write(SPREAD, age_ms=0)
    outage.repair.begin()
    assert not outage.until(lambda: outage.store.records, CONFIG.repair_confirm_ms // 2)
    assert outage.until(outage.is_equal, 10_000)


def test_a_copy_keeps_what_only_this_node_has_and_the_peers_get_it():
    outage = Outage()
    outage.write(TAGGED, value=b"theirs")
    outage.write([*TAGGED[:3], b"{tag}own"], (2,), value=b"own")
    outage.repair.begin()
    assert outage.until(outage.is_equal, 10_000)
    siblings = reading.siblings(outage.store.records[LIVE.row_key(TAGGED[0])], outage.cluster.wall_ms)
    assert {each.value for each in siblings} == {b"own", b"theirs"} and len(outage.store.records) == len(TAGGED) + 1


def test_a_damaged_record_is_not_copied():
    outage, row_key = Outage(), LIVE.row_key(TAGGED[0])
    outage.write(TAGGED)
    for store in outage.cluster.stores[:2]:
        store.records[row_key] += b"rot"
    outage.repair.begin()
    assert outage.until(lambda: not outage.repair.running, 10_000)
    assert outage.cluster.stores[0].records.keys() - outage.store.records.keys() == {row_key}
    assert list(outage.repair.report.left_out.values()) == [{slot_of(TAGGED[0])}] * 2


@pytest.mark.parametrize("has_old_values", [False, True])
def test_the_others_send_much_only_to_a_node_that_does_not_copy_it_by_itself(has_old_values):
    outage = Outage(replace(CONFIG, repair_interval_ms=1_000, repair_confirm_ms=100))
    outage.write(TAGGED if has_old_values else [], (0, 1, 2), age_ms=90_000)
    outage.write(TAGGED)
    outage.repair._timer.call = lambda: SOON
    assert not outage.until(lambda: outage.store.log, 5_000, 50)
    assert outage.until(outage.is_equal, 10_000, 50)


def test_a_node_is_not_quiescent_while_a_page_is_under_way():
    """The page may have an old value of a key whose tombstone is about to be collected (V8)."""
    outage = Outage()
    outage.write(TAGGED)
    donors = outage.cluster.stores[:2]
    for store in donors:
        store.slow_walks = True
    jobs = outage.cluster.nodes[2].shared.jobs
    outage.repair.begin()
    assert outage.until(lambda: any(store.walking for store in donors), 500) and not jobs.is_quiescent
    assert outage.until(lambda: jobs.is_quiescent, 6_000, 100)
    for store in donors:
        store.walked()
    outage.cluster.run()
    assert not outage.store.records, "a late page is ignored"


def test_a_copy_keeps_the_limit_of_keys_a_second():
    outage = Outage(replace(CONFIG, repair_keys_per_s=300, bootstrap_keys_per_s=300))
    outage.write(TAGGED)
    outage.repair.begin()
    assert not outage.until(outage.is_equal, 800) and outage.until(outage.is_equal, 400)


def test_a_turn_joins_only_a_part_of_a_page():
    outage = Outage()
    outage.write(TAGGED, (0, 1, 2), age_ms=90_000)
    outage.write(TAGGED)
    outage.repair.begin()
    assert outage.until(outage.is_equal, 500)
    assert max(len(decode_chunk(chunk).row_keys) for chunk in outage.store.log) == JOINS_MAX


SLOT = slot_of(b"tag")
START = SLOT << POSITION_BITS
LEAF = [key for key in (b"{tag}%d" % number for number in range(6_400)) if not leaf_of(0, key)]


class LargeLeaf(Outage):
    """All have the keys of the first leaf of a slot, and it counts as large. It records the third node's questions."""

    def __init__(self, patch):
        super().__init__(replace(CONFIG, repair_confirm_ms=100))
        patch.setattr(comparison, "LARGE_SLOT_KEYS", 10)
        patch.setattr(comparison, "PARTS_MIN", 64)
        patch.setattr(hash_responder, "PARTS_MAX", 8)
        self.write(LEAF, (0, 1, 2), age_ms=90_000)
        self.keys = sorted(LEAF, key=lambda key: self.store.position_of(LIVE.row_key(key)))
        self.listed, self.hashed = [], []
        for node in self.cluster.nodes[:2]:
            for kind in (messages.GetHashes, messages.GetDigests):
                node._receivers[kind] = self._recording(node._receivers[kind])

    def _recording(self, receive):
        def record(link, question):
            if isinstance(question, messages.GetDigests):
                positions = map(self.store.position_of, map(LIVE.row_key, LEAF))
                self.listed += [each for each in positions if question.start <= each < question.end]
            elif question.level == messages.PARTS:
                self.hashed.append(question.numbers)
            receive(link, question)

        return record

    def run_round(self):
        self.repair.begin(SLOT)
        assert self.until(lambda: not self.repair.running, 5_000)


@pytest.mark.parametrize("limit", [2500, 5], ids=["whole answers", "short answers"])
def test_of_a_large_leaf_only_the_parts_that_differ_are_listed(monkeypatch, limit):
    monkeypatch.setattr(hash_responder, "HASHED_KEYS_MAX", limit)
    outage = LargeLeaf(monkeypatch)
    outage.write([outage.keys[0], outage.keys[-1]])
    outage.write([outage.keys[50]], (2,))
    outage.run_round()
    assert outage.is_equal() and not outage.repair.report.left_out and len(outage.listed) < len(LEAF) / 3


def test_the_rest_of_a_leaf_is_not_read_once_its_difference_is_found(monkeypatch):
    outage = LargeLeaf(monkeypatch)
    outage.write(outage.keys[:2])
    outage.run_round()
    assert outage.is_equal() and len(outage.hashed) == 1


def test_a_large_leaf_is_not_read_for_a_write_that_was_under_way(monkeypatch):
    outage = LargeLeaf(monkeypatch)
    outage.write(LEAF[:1])
    row_key, records_in = LIVE.row_key(LEAF[0]), outage.store.records_in

    def arrive(slot):
        outage.store.put(slot, row_key, None, outage.cluster.stores[0].records[row_key])
        return records_in(slot)

    outage.store.records_in = arrive
    outage.run_round()
    assert outage.is_equal() and not outage.hashed and not outage.listed


@pytest.mark.parametrize("at", [(0, 1), (2,)], ids=["the peers", "this node"])
def test_parts_without_hashes_are_listed(monkeypatch, at):
    outage = LargeLeaf(monkeypatch)
    outage.write(outage.keys[-1:])
    for number in at:
        outage.cluster.stores[number].part_hashes = lambda *given: given[-1]([]) or True
    outage.run_round()
    assert outage.is_equal() and not outage.repair.report.left_out


@pytest.mark.parametrize("trouble", ["unreadable", "busy"])
def test_a_large_leaf_that_the_peers_cannot_read_is_reported(monkeypatch, trouble):
    outage = LargeLeaf(monkeypatch)
    outage.write(LEAF[:1])
    for store in outage.cluster.stores[:2]:
        store.fail_walks = True
        if trouble == "busy":
            store.part_hashes = lambda *_: False
    outage.run_round()
    assert list(outage.repair.report.left_out.values()) == [{SLOT}] * 2


@pytest.mark.parametrize(
    "numbers",
    [
        [],
        [START, START + 8, -1],
        [START, START + 8, 1 << 60],
        [START, START, 3],
        [START, START + 9, 3],
        [START, START + (1 << LEAF_SHIFT), 0],
        [START - 8, START + 8, 3],
        [-8, 0, 3],
        [1 << 62, (1 << 62) + 8, 3],
    ],
)
def test_a_question_that_names_no_parts_of_a_slot_gets_no_hashes(numbers):
    cluster = Cluster()
    asker, node, _ = cluster.nodes
    link = cluster.back[asker.id, node.id]
    node.receive(link, messages.GetHashes(7, node.topology.epoch, messages.PARTS, numbers))
    cluster.step(node)
    assert messages.decode(link.wire[-1][8:]) == messages.HashesReply(7, [], 0)
