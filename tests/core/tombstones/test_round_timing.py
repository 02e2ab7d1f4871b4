"""When the collector begins a round, and what a round does if a link, the clock or the load changes (V8)."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
from tests.core.changes import Change
from tests.core.nodes import Heard
from tests.core.taps import Tapped, dropped
from tests.core.tombstones.deletions import CONFIG, LIVE, ROW, first_of, gone, held, set_and_delete

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL
from ringwise.core.data.merging import expiries, reading, versions
from ringwise.core.data.merging.lifetime import NEVER
from ringwise.core.operations.field_expiry import fields_set
from ringwise.core.peers.disk_marks import DiskMarks
from ringwise.core.peers.messages import CheckReply, CheckTombstones, DropTombstones, Quiesce
from ringwise.core.tombstones.collector import PAUSE_MS, ROUND_WAIT_MS
from ringwise.core.tombstones.pace import PAGE_NAMES, PAGE_NAMES_MIN
from ringwise.core.tombstones.search import Candidates

AFTER_MS = 60_000  # so a search that has found nothing sleeps for longer than a round waits


class Found(Tapped):
    """`first` finds so many due tombstones in its next step, and no others after these."""

    def __init__(self, keys=1, owners=3):
        super().__init__(owners, replace(CONFIG, collect_after_ms=AFTER_MS, request_timeout_ms=100))
        self.until(lambda: all(node.hints.is_quiescent for node in self.nodes))
        self.first = first_of(self)
        self.collector, self.last = (
            self.first.maintenance.tombstones,
            [node for node in self.nodes if node is not self.first][-1:],
        )
        self.tombstone = self.first.shared.dots.write(b"", versions.Write(b"", tombstone=True), 100)
        self.unfound = [ROW, *(LIVE.row_key(b"{k}%d" % number) for number in range(keys - 1))]
        for store in self.stores:
            store.due = lambda _question, then: then([], 0, NEVER)
            for row_key in self.unfound:
                store.put(slot_of(b"k"), row_key, b"", self.tombstone)
        self.first.store.due = self._due
        self.until(lambda: len(self.unfound) < keys, AFTER_MS / 100)

    def _due(self, question, then):
        page, self.unfound = self.unfound[: question.limit], self.unfound[question.limit :]
        then([(each, self.tombstone[:8]) for each in page], len(page), question.until_ms if self.unfound else NEVER)


@pytest.mark.parametrize(("room", "wait_ms"), [(1, 0), (2, ROUND_WAIT_MS)])
def test_a_round_begins_at_once_if_it_is_full_and_else_after_its_wait(monkeypatch, room, wait_ms):
    monkeypatch.setattr("ringwise.core.tombstones.search.ROUND_KEYS_MIN", room)
    cluster = Found()
    found_ms = cluster.now_ms
    cluster.until(lambda: cluster.collector.running, 100)
    assert cluster.now_ms - found_ms == wait_ms
    cluster.until(lambda: cluster.collector.rounds, 50)
    cluster.wait(2 * ROUND_WAIT_MS, 500)
    assert gone(cluster) and cluster.collector.rounds == 1 and not cluster.collector.running
    cluster.wait(50, 10)
    assert cluster.first.timers.due_ms > cluster.now_ms


def test_records_for_which_no_round_could_begin_have_to_be_found_again():
    cluster = Found()
    cluster.first.store.overloaded = True
    cluster.wait(ROUND_WAIT_MS + 100, 100)
    cluster.first.store.overloaded = False
    cluster.wait(2 * PAUSE_MS, 500)
    assert not cluster.of_type(CheckTombstones) and cluster.collector.waiting == 1


def test_writes_make_room_in_the_next_round_only_while_the_present_one_waits(monkeypatch):
    cluster = Found(keys=3 * PAGE_NAMES)
    cluster.taps[CheckReply] = dropped
    cluster.until(lambda: cluster.collector.running, 100)
    monkeypatch.setattr(Candidates, "make_room", make_room := Mock())
    monkeypatch.setattr("ringwise.core.tombstones.pace.PAGE_NAMES_MIN", PAGE_NAMES)
    frames, has_made_room = [], []
    for _ in range(8):
        cluster.first.store.written += 1
        cluster.first.timers.wake_all()
        make_room.reset_mock()
        cluster.pass_time(30)
        frames.append(len(cluster.of_type(CheckTombstones, cluster.last[0])))
        has_made_room.append(make_room.called)
    assert frames == [1, 2, 2, 3, 3, 3, 3, 3]
    assert has_made_room == [False, False, False, True, True, True, True, True]


def test_the_writes_of_a_long_sleep_do_not_make_the_next_page_large():
    cluster, limits = Found(), []
    cluster.first.store.due = lambda question, then: (limits.append(question.limit), then([], 0, NEVER))
    cluster.until(lambda: cluster.collector.rounds, 100)
    cluster.wait(100)
    cluster.first.store.written += 100
    limits.clear()
    cluster.until(lambda: limits, AFTER_MS / 10)
    assert limits == [PAGE_NAMES_MIN]


def test_the_writes_since_a_step_that_left_records_due_make_the_next_page_large(monkeypatch):
    """The search of a full round has to wait for room, which is no sleep by choice."""
    monkeypatch.setattr("ringwise.core.tombstones.search.ROUND_KEYS_MIN", 1)
    cluster, limits = Found(keys=3 * PAGE_NAMES), []
    cluster.taps[CheckReply] = dropped
    cluster.until(lambda: cluster.of_type(CheckTombstones))
    cluster.wait(100, 10)
    cluster.first.store.due = lambda question, _then: limits.append(question.limit)
    cluster.first.store.written += 500
    cluster.first.timers.wake_all()
    cluster.pass_time(10)
    assert limits == [PAGE_NAMES_MIN + 1_000]


def test_the_first_owner_refuses_old_frames_before_the_drop_though_its_clock_was_set_back():
    """V7: its floor must not be above its clock either, or it would refuse all new writes."""
    cluster = Found()
    cluster.until(lambda: cluster.of_type(Quiesce), 50)
    cluster.wall_ms -= 10 * CONFIG.max_clock_offset_ms
    cluster.until(lambda: cluster.of_type(DropTombstones), 50)
    clock = cluster.first.clock
    assert 0 < clock.floor <= clock.last < cluster.of_type(Quiesce)[0].message.stamp
    cluster.last[0].put(b"k", b"new", ALL, heard := Heard(), 0)
    cluster.until(lambda: heard.outcomes)
    assert heard.outcomes[0][0] == "stored"


def test_a_round_fails_if_the_link_to_an_owner_breaks_before_its_frame():
    cluster = Found()
    cluster.until(lambda: cluster.collector.running, 100)
    cluster.cut(cluster.first, cluster.last[0])
    cluster.until(lambda: cluster.collector.failed, 100)
    assert all(held(cluster)) and cluster.collector.waits_for == [cluster.last[0].id]


def test_a_round_waits_for_quiescence_as_much_longer_as_the_slowest_disk_needs_for_its_marks(monkeypatch):
    monkeypatch.setattr(DiskMarks, "publish_ms", 700)
    cluster = Found()
    cluster.taps[Quiesce] = dropped
    cluster.until(lambda: cluster.of_type(Quiesce), 100)
    sent_ms = cluster.now_ms
    for _ in range(17):
        cluster.first.timers.wake_all()
        cluster.pass_time(100)
    assert cluster.collector.running
    cluster.until(lambda: cluster.collector.failed, 100)
    assert cluster.now_ms - sent_ms == 1_800


def test_the_round_after_a_failed_one_waits_though_it_is_full(monkeypatch):
    monkeypatch.setattr("ringwise.core.tombstones.search.ROUND_KEYS_MIN", 1)
    monkeypatch.setattr("random.Random.uniform", lambda _rng, _least, most: most)
    cluster = Found(keys=2 * PAGE_NAMES)
    cluster.taps[CheckReply] = dropped
    cluster.until(lambda: cluster.collector.failed, 100)
    failed_ms = cluster.now_ms
    cluster.until(lambda: cluster.collector.running, 100)
    assert cluster.now_ms - failed_ms == 1.5 * PAUSE_MS


def test_all_checks_are_sent_while_an_owner_waits_for_its_disk_and_the_last_one_ends_the_sending():
    cluster = Found(keys=3 * PAGE_NAMES)
    cluster.taps[CheckReply] = dropped
    cluster.until(lambda: len(cluster.of_type(CheckTombstones, cluster.last[0])) == 3, 50)
    sent_ms = cluster.now_ms
    cluster.until(lambda: cluster.collector.failed, 50)
    assert cluster.now_ms - sent_ms == 1_050


@pytest.mark.parametrize("owners", [1, 3])
def test_a_node_counts_its_share_of_the_tombstones_as_waiting_before_they_are_due(owners):
    cluster = Tapped(owners, CONFIG)
    for number in range(6):
        set_and_delete(cluster, b"%d" % number)
        cluster.nodes[0].put(b"living %d" % number, b"v", ALL, Heard(), 0)
    cluster.run()
    assert cluster.nodes[0].maintenance.tombstones.waiting == 6 // owners


def test_an_absent_member_is_not_named_while_no_record_waits():
    cluster = Tapped(3, CONFIG)
    cluster.cut(*cluster.nodes[:2])
    assert not cluster.nodes[0].maintenance.tombstones.waits_for


@pytest.mark.parametrize("state", ["unformed", "former", "member"])
def test_only_a_member_of_a_formed_cluster_searches(state):
    cluster, questions = Tapped(3, CONFIG, formed=state != "unformed"), []
    node = cluster.nodes[0]
    node.store.due = lambda question, _then: questions.append(question)
    if state == "former":
        node.topology.former = {node.id: None}
    node.timers.wake_all()
    node.run_timers()
    assert bool(questions) == (state == "member")


def test_the_expired_fields_of_many_hashes_are_removed_in_consecutive_steps_but_not_while_suspended():
    cluster = Tapped(1, replace(CONFIG, collect_interval_ms=10_000))
    cluster.until(lambda: cluster.nodes[0].hints.is_quiescent)
    node, keys = cluster.nodes[0], [b"%d" % number for number in range(20)]
    for key in keys:
        record = b""
        for field, expiry_ms in (b"stays", 0), (b"ends", cluster.wall_ms + 1):
            change = Change(fields_set, 1 << 20, expiry_ms, [field, b"v"])
            record = change.apply(node.shared.dots, record, node.clock.issue(), cluster.wall_ms)
        node.store.put(slot_of(key), LIVE.row_key(key), b"", record)

    def left():
        return sum(expiries.expiring_hash(held(cluster, key)[0]) is not None for key in keys)

    assert left() == len(keys)
    cluster.until(lambda: left() < len(keys))
    before, node.maintenance.tombstones.suspended = left(), True
    cluster.wait(210, 10)
    assert left() == before > 8 and node.timers.due_ms > cluster.now_ms
    node.maintenance.tombstones.suspended = False
    cluster.until(lambda: left() < before, 10, ticks=12)
    cluster.until(lambda: not left(), 1, ticks=3)
    assert all(reading.fields(held(cluster, key)[0], cluster.wall_ms) == {b"stays": b"v"} for key in keys)
