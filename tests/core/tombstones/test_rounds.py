"""The frames of a round of tombstone collection, and how a round ends if a member does not play its part (V8)."""

from dataclasses import replace
from itertools import pairwise

import pytest
from tests.core.nodes import Heard
from tests.core.taps import Tapped, dropped
from tests.core.tombstones.deletions import CONFIG, LIVE, ROW, first_of, gone, held, set_and_delete

from ringwise.core.cluster.paxos_messages import Learn
from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL
from ringwise.core.peers.messages import CheckReply, CheckTombstones, DropReply, DropTombstones, Quiesce, QuiesceReply
from ringwise.core.peers.refusals import BEHIND

TIMEOUT_MS = 100
ROUND_WAIT_MS = 1_000
KINDS = [CheckTombstones, Quiesce, DropTombstones]


class Rounds(Tapped):
    """`first` is the first owner of so many deleted keys."""

    def __init__(self, keys=1, **options):
        super().__init__(3, replace(CONFIG, request_timeout_ms=TIMEOUT_MS, **options))
        self.until(lambda: all(node.hints.is_quiescent for node in self.nodes))
        set_and_delete(self)
        self.first = first_of(self)
        self.second, self.third = (node for node in self.nodes if node is not self.first)
        self.collector = self.first.maintenance.tombstones
        for store in self.stores:
            for number in range(keys - 1):
                store.put(slot_of(b"k"), LIVE.row_key(b"{k}%d" % number), b"", store.records[ROW])

    def until(self, done, tick_ms=20, ticks=500):
        super().until(done, tick_ms, ticks)

    def silence(self, kind):
        self.taps[kind] = lambda to, message: None if to is self.third else message

    def until_sent(self, kind, count=1):
        self.until(lambda: len(self.of_type(kind, self.third)) >= count)
        return self.of_type(kind, self.third)[-1]


def test_a_round_checks_waits_checks_again_and_drops():
    cluster = Rounds()
    began_ms = cluster.now_ms
    cluster.until(lambda: cluster.collector.rounds)
    frames = [each for each in cluster.sent if type(each.message) in KINDS and each.to is cluster.third]
    check, quiesce, again, drop = (each.message for each in frames)
    assert (check.floor, again.floor, drop.stamp) == (0, quiesce.stamp, quiesce.stamp)
    assert check.members == drop.members == [] and check.row_keys == again.row_keys == drop.row_keys == [ROW]
    assert 0 <= frames[0].at_ms - began_ms - CONFIG.collect_after_ms - ROUND_WAIT_MS < 200
    collector = cluster.collector
    assert gone(cluster) and (collector.rounds, collector.failed, collector.collected) == (1, 0, 1)
    assert not (collector.running or collector.waiting or collector.waits_for)


@pytest.mark.parametrize("kind", KINDS)
def test_a_round_gives_a_silent_member_up_and_names_it_until_a_later_round_succeeds(kind):
    cluster = Rounds()
    collector = cluster.collector
    cluster.silence(kind)
    sent_ms = cluster.until_sent(kind).at_ms
    patience_ms = 10 * TIMEOUT_MS + (cluster.first.membership.disk_marks.publish_ms if kind is Quiesce else 0)
    cluster.until(lambda: not collector.running)
    failed_ms = cluster.now_ms
    assert 0 < failed_ms - sent_ms - patience_ms <= 40
    assert (collector.rounds, collector.failed, collector.collected) == (0, 1, 0)
    assert collector.waits_for == [cluster.third.id] and collector.waiting == 1
    assert cluster.first.store.records[ROW] and cluster.first.peers.is_up(cluster.third.id)
    cluster.taps.clear()
    cluster.until(lambda: collector.running, 50)
    assert 1_000 <= cluster.now_ms - failed_ms <= 3_100
    cluster.until(lambda: gone(cluster) and not collector.running)
    assert (collector.rounds, collector.failed, collector.collected, collector.waits_for) == (1, 1, 1, [])


@pytest.mark.parametrize("kind", [CheckTombstones, DropTombstones])
def test_a_refusal_ends_the_round_at_once_and_syncs_the_topology(kind):
    cluster = Rounds()
    cluster.taps[kind] = dropped
    number = cluster.until_sent(kind).message.id
    refusal = CheckReply(number, [], BEHIND) if kind is CheckTombstones else DropReply(number, BEHIND)
    for _ in range(2):
        cluster.first.receive(cluster.links[cluster.first.id, cluster.third.id], refusal)
    cluster.run()
    assert cluster.collector.failed == 1 and cluster.collector.waits_for == [cluster.third.id]
    assert len(cluster.of_type(Learn, cluster.third)) == 1 and all(held(cluster))


@pytest.mark.parametrize("cause", ["epoch", "disk"])
def test_a_round_ends_if_the_owners_may_have_changed_or_the_disk_has_failed(cause):
    cluster = Rounds()
    cluster.silence(Quiesce)
    cluster.until_sent(Quiesce)
    if cause == "epoch":
        cluster.first.select("1").flush(lambda _: None)
    else:
        cluster.first.store.failed = True
    cluster.wait(200, 20)
    assert cluster.collector.failed == 1 and all(held(cluster))


def test_an_answer_to_an_earlier_round_counts_for_nothing():
    cluster = Rounds()
    cluster.silence(Quiesce)
    earlier = cluster.until_sent(Quiesce).message
    cluster.until(lambda: len(cluster.of_type(Quiesce, cluster.third)) == 2, 100)
    cluster.first.receive(cluster.links[cluster.first.id, cluster.third.id], QuiesceReply(earlier.id))
    cluster.wait(300)
    assert len(cluster.of_type(CheckTombstones, cluster.third)) == 2


def test_a_round_waits_for_the_quiescence_of_its_own_node():
    cluster = Rounds()
    cluster.first.shared.jobs.start(lambda job: job.sleep(60_000))
    cluster.until(lambda: cluster.collector.failed, 100)
    assert len(cluster.of_type(CheckTombstones, cluster.third)) == 1 and not cluster.collector.waits_for


@pytest.mark.parametrize("check", [1, 2])
def test_a_round_ends_when_an_owner_has_objected_to_all_records(check):
    cluster = Rounds()
    cluster.taps[CheckReply] = lambda _to, reply: (
        CheckReply(reply.id, [], 0) if len(cluster.of_type(CheckTombstones, cluster.third)) == check else reply
    )
    cluster.until(lambda: cluster.collector.rounds)
    assert all(held(cluster)) and not cluster.collector.collected
    assert len(cluster.of_type(Quiesce, cluster.third)) == check - 1 and not cluster.of_type(DropTombstones)


def test_a_record_to_which_an_owner_objects_is_in_no_later_frame():
    cluster = Rounds(keys=3)
    cluster.taps[CheckReply] = lambda _to, reply: CheckReply(reply.id, [0, 2][: len(reply.ordinals)], 0)
    first = cluster.until_sent(CheckTombstones).message.row_keys
    cluster.until_sent(Quiesce)
    cluster.taps.clear()
    assert cluster.until_sent(DropTombstones).message.row_keys == [first[0], first[2]]


@pytest.mark.parametrize("obstacle", ["overloaded", "failed", "backup", "suspended"])
def test_no_round_begins_while_the_node_may_not_drop_records(obstacle):
    cluster = Rounds()

    def set_obstacle(is_there):
        if obstacle == "backup":
            cluster.first.keep_records(is_there)
        else:
            setattr(cluster.collector if obstacle == "suspended" else cluster.first.store, obstacle, is_there)

    cluster.wait(300)
    set_obstacle(True)
    cluster.wait(1_200, 100)
    assert not cluster.of_type(CheckTombstones) and not cluster.collector.failed and cluster.collector.waiting == 1
    set_obstacle(False)
    began_ms = cluster.now_ms
    cluster.until(lambda: cluster.collector.running, 100)
    assert cluster.now_ms - began_ms <= 100 if obstacle == "suspended" else 1_500 <= cluster.now_ms - began_ms <= 2_100


def test_a_frame_waits_for_room_on_the_link():
    cluster = Rounds()
    link = cluster.links[cluster.first.id, cluster.third.id]
    cluster.until(lambda: cluster.collector.running)
    link.full = True
    cluster.wait(300)
    assert cluster.of_type(CheckTombstones, cluster.second) and not cluster.of_type(CheckTombstones, cluster.third)
    cluster.until(lambda: cluster.collector.failed, 100)
    assert cluster.collector.waits_for == [cluster.third.id]


def test_the_frames_of_a_phase_are_small_and_spread_and_only_two_drops_are_in_flight():
    cluster = Rounds(keys=1_000, collect_interval_ms=10_000)
    cluster.silence(DropTombstones)
    cluster.until(lambda: cluster.collector.running, 50)
    cluster.until(lambda: cluster.of_type(Quiesce), 5)
    checks = cluster.of_type(CheckTombstones, cluster.third)
    assert len(checks) > 2 and {len(each.message.row_keys) for each in checks[:-1]} == {256}
    assert all(45 <= later.at_ms - earlier.at_ms <= 55 for earlier, later in pairwise(checks))
    cluster.until(lambda: len(cluster.of_type(DropTombstones, cluster.second)) == len(checks))
    assert len(cluster.of_type(DropTombstones, cluster.third)) == 2 and cluster.collector.waiting > 512


def test_frames_are_smaller_while_clients_are_served():
    cluster = Rounds(keys=100)
    while not cluster.of_type(Quiesce):
        cluster.second.get(b"other", ALL, Heard(), 0)
        cluster.wait(50)
    assert len(cluster.of_type(CheckTombstones)[0].message.row_keys) == 32


def test_a_member_is_no_longer_named_when_its_records_have_gone():
    cluster = Rounds()
    cluster.silence(CheckTombstones)
    cluster.until(lambda: cluster.collector.failed, 100)
    cluster.first.put(b"k", b"again", ALL, Heard(), 0)
    cluster.wait(2_500, 100)
    assert cluster.collector.waits_for == [cluster.third.id]
    cluster.until(lambda: not cluster.collector.waits_for, 100, ticks=100)


@pytest.mark.parametrize("state", ["away", "bootstrapping"])
def test_no_round_begins_while_a_member_is_away_or_still_copies_its_data(state):
    cluster = Rounds()
    assert not cluster.collector.waits_for
    cluster.wait(300)
    if state == "away":
        cluster.cut(cluster.first, cluster.third)
    else:
        cluster.first.topology.bootstrapping = {cluster.third.id}
    cluster.wait(1_500, 100)
    assert not cluster.of_type(CheckTombstones) and cluster.collector.waits_for == [cluster.third.id]


def test_nothing_is_collected_if_the_collection_is_off():
    cluster = Rounds(collect_after_ms=0)
    cluster.wait(2_000, 100)
    assert not cluster.of_type(CheckTombstones) and all(held(cluster))
