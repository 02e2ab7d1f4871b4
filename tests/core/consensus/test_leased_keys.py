"""What a leaseholder may conclude from its grants, and which stamps and dots its writes get (R11, R12, S7)."""

import pytest
from tests.core.consensus.leaseholder import Leaseholder
from tests.core.consensus.registers import ballot_at
from tests.core.nodes import change_slots

from ringwise.core.consensus.leased_key import SECOND_READ
from ringwise.core.consensus.recovery import FORGET_SHARE
from ringwise.core.consensus.write_barrier import ROOM
from ringwise.core.consistency import LOCAL_QUORUM, QUORUM, STRONG, SYNCED, Level
from ringwise.core.data.merging import agreed, reading, versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import CHECKSUM
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.leases.acquirer import Prepare
from ringwise.core.peers.messages import Read


@pytest.fixture
def scene():
    return Leaseholder()


def written(scene, stamp):
    return scene.shared.dots.write(b"", Write(b"old"), stamp)


def ahead(scene):
    """Returns a stamp of a clock that is a little ahead."""
    return stamp_at(scene.wall_ms + 100)


# -- promises and read-only checks


def is_promised(scene, lease, age_ms=0, record=b""):
    prepare = Prepare(b"k", lease.row_key, b"", False, ballot=ballot_at(scene.leaseholder), checksum=record[CHECKSUM])
    prepare.asked_ms = scene.now_ms - age_ms
    return scene.keys.is_promised(lease, prepare, record)


def test_a_grant_is_no_promise_while_an_earlier_write_is_in_doubt(scene):
    lease = scene.lease()
    assert is_promised(scene, lease)
    lease.is_doubted = True
    assert not is_promised(scene, lease)


def test_a_grant_is_no_promise_if_the_own_vote_cannot_be_logged(scene):
    lease = scene.lease()
    scene.do_disk("a", "failed")
    assert not is_promised(scene, lease)


def test_a_promise_for_ordinary_steps_does_not_cover_a_linearizable_key(scene):
    record = written(scene, 1)
    assert is_promised(scene, scene.lease(), record=record)
    assert not is_promised(scene, scene.lease(), record=agreed.with_linearizable_flag(record))


def test_a_promise_ends_when_a_step_since_then_could_be_forgotten(scene):
    limit_ms = scene.config.request_timeout_ms * FORGET_SHARE
    assert is_promised(scene, scene.lease(), limit_ms - 1)
    assert not is_promised(scene, scene.lease(), limit_ms)


def test_a_promise_outlasts_a_new_topology_unless_its_slot_has_changed(scene):
    lease = scene.lease()
    scene.use_bucket("ENGINE memory")
    assert is_promised(scene, lease)
    change_slots(scene.leaseholder.topology, lease.slot)
    assert not is_promised(scene, lease)


def test_a_read_only_check_is_not_enough_if_a_write_needs_more_owners_than_a_read(scene):
    for name, is_enough in (b"r=2,w=2", True), (b"r=2,w=quorum", True), (b"r=2,w=3", False):
        assert scene.keys.may_check(scene.queue(Level.parse(name))) == is_enough, name
    assert scene.keys.is_on_too_few(scene.key(level=Level.parse(b"r=local_quorum,w=quorum")))


def test_a_read_only_check_is_not_enough_beside_a_prepare_or_an_open_step(scene):
    queue = scene.queue()
    queue.lease.prepare = Prepare(b"k", queue.row_key, b"", False)
    assert not scene.keys.may_check(queue)
    scene.play("drop b>* AcceptStep", "b> APPEND k x")
    assert not scene.keys.may_check(scene.queue())


def test_a_read_only_check_is_not_enough_while_the_slot_moves():
    scene = Leaseholder(count=4)
    scene.play("a> SET k v", "disk d slow", "move abd")
    topology = scene.leaseholder.topology
    scene.until(lambda: topology.sets[topology.owner_set[scene.slot]].moves)
    assert not scene.keys.may_check(scene.queue())


def test_only_steps_that_went_without_a_lease_have_to_begin_again_when_the_majority_is_back(scene):
    granted = scene.lease()
    scene.play("cut a")
    sloppy, exact = scene.lease(QUORUM), scene.lease(STRONG)
    assert not scene.keys.has_regained_majority(sloppy)
    scene.play("heal")
    assert [*map(scene.keys.has_regained_majority, (granted, sloppy, exact))] == [False, True, False]


# -- stamps and dots


def stamp_of(scene, lease, record=b""):
    return scene.keys.working_copy_of(scene.key(), record, False, lease).stamp


def test_the_stamps_of_a_paused_leaseholder_stay_below_those_of_the_next_one(scene):
    lease, lag = scene.lease(), stamp_at(scene.config.update_lag_ms)
    assert stamp_of(scene, lease) == scene.leaseholder.clock.last - lag
    scene.leaseholder.clock.last = lease.renewed_stamp + 10 * lag
    assert stamp_of(scene, lease) == lease.renewed_stamp - lag // 2


def test_steps_get_the_stamp_of_their_write_barrier(scene):
    lease = scene.lease()
    lease.note_barrier(scene.leaseholder.clock.last - stamp_at(1))
    assert stamp_of(scene, lease) == lease.barrier_stamp


def test_steps_are_later_than_a_doubted_write_that_has_read_the_same_record(scene):
    lease, clock = scene.lease(), scene.leaseholder.clock
    lease.is_doubted = True
    assert stamp_of(scene, lease, written(scene, 1)) == clock.last - stamp_at(scene.config.update_lag_ms) // 2
    recent = clock.last - stamp_at(1)
    assert stamp_of(scene, lease, written(scene, recent)) == recent + ROOM


def test_steps_that_race_with_no_plain_set_or_have_no_exact_lease_use_the_clock(scene):
    assert scene.working_copy().stamp
    assert not scene.working_copy(level=SYNCED).stamp
    assert not scene.working_copy(level=Level.parse(b"r=2,w=1")).stamp
    scene.use_bucket("GROUPED yes")
    assert scene.bucket.grouped and not scene.working_copy().stamp


def test_the_clock_follows_what_other_owners_have_added(scene):
    scene.keys.working_copy_of(scene.key(), written(scene, ahead(scene)), True, scene.lease())
    assert scene.leaseholder.clock.issue() > ahead(scene)


def test_a_step_does_not_issue_the_dot_of_a_change_that_is_still_proposed(scene):
    record = written(scene, 1)
    proposed = scene.shared.dots.write(record, Write(b"proposed"), 2)
    scene.shared.proposals[scene.key().row_key] = record, proposed
    working_copy = scene.working_copy(record)
    working_copy.write(Write(b"other"))
    assert versions.newest(working_copy.record).dot != versions.newest(proposed).dot


def test_a_set_does_not_issue_the_dot_of_the_tombstone_above_a_remnant(scene):
    record = written(scene, 1)
    tombstone = versions.newest(scene.keys.without_remnant(record))
    assert tombstone.tombstone and tombstone.stamp > 1
    assert versions.newest(scene.shared.dots.write(record, Write(b"set"), 5)).dot != tombstone.dot


# -- linearizable steps


def linearizable_working_copy(scene):
    """Prepares a working copy of k, some seconds after its last write. Returns it, and how many expiries it has reported."""
    scene.wall_ms += 5000
    scene.now_ms += 5000
    scene.begin(scene.leaseholder)
    working_copy = scene.working_copy(scene.record(), SYNCED)
    scene.keys.make_linearizable(working_copy, scene.key().row_key)
    return working_copy, len(scene.shared.vanished)


@pytest.mark.parametrize(
    ("line", "has_events", "is_changed", "reported"),
    [
        ("SET k v NX PX 50", True, True, 1),
        ("SET k v NX PX 50", False, True, 0),
        ("SET k v PX 50", True, False, 0),
        ("RW.AT linearizable HSET k f 1 g 2; HPEXPIRE k 50 FIELDS 1 f", True, True, 0),
    ],
)
def test_a_linearizable_step_ends_what_has_expired_in_a_linearizable_key(scene, line, has_events, is_changed, reported):
    scene.play(f"a> {line}")
    scene.shared.has_key_events = has_events
    working_copy, count = linearizable_working_copy(scene)
    assert working_copy.is_linearizable
    assert (working_copy.record != scene.record(), count) == (is_changed, reported)


# -- evicted keys


@pytest.mark.parametrize("is_transaction", [False, True])
def test_a_key_begins_anew_above_the_tombstone_of_what_was_evicted(scene, is_transaction):
    scene.use_bucket("ENGINE memory")
    scene.play("a> SELECT 1; SET k v")
    evicted = scene.leaseholder.store.records[scene.key().row_key] = written(scene, ahead(scene))
    scene.leaseholder.eviction.evict(scene.slot, scene.key().row_key, evicted)
    working_copy = scene.working_copy(all_answered=None if is_transaction else False)
    if is_transaction:
        scene.keys.hide_evicted(working_copy, scene.slot, scene.key().row_key)
    tombstone = scene.keys.with_tombstone(working_copy)
    assert reading.value_of(versions.merge(evicted, tombstone), scene.wall_ms) is None
    working_copy.write(Write(b"new"))
    assert versions.max_stamp(working_copy.record) > versions.max_stamp(tombstone)
    assert scene.keys.with_tombstone(working_copy) == working_copy.record


def test_a_key_with_a_record_needs_no_tombstone_although_an_owner_was_silent(scene):
    assert scene.working_copy(written(scene, 1), all_answered=False).evicted_stamp is None


def test_the_second_read_leaves_out_an_owner_that_is_down(scene):
    scene.play("cut c")
    scene.keys.ask_owners(key := scene.key(), again=True)
    scene.run()
    assert key.heard == [("found", SECOND_READ)] and key.all_answered is False


def test_the_second_read_and_the_question_for_hints_stay_in_the_data_centre():
    scene = Leaseholder(count=4, datacenters=("east", "west"))
    scene.use_bucket("ENGINE memory")
    scene.messages.clear()
    scene.keys.ask_owners(key := scene.key(level=LOCAL_QUORUM), again=True)
    scene.run()
    assert key.heard == [("found", SECOND_READ)] and key.all_answered is False
    distant = scene.leaseholder.topology.distant
    assert distant and not any(scene.sent(f"a>{scene.names[each]}", Read) for each in distant)


def test_the_read_of_a_leaseholder_passes_the_plain_sets_that_it_delays(scene):
    key = scene.key()
    scene.keys.delay_sets(key.slot, key.row_key)
    scene.run()
    scene.play("a> SET k v")
    scene.keys.ask_owners(key)
    scene.run()
    assert key.heard == [("found", 0)]


@pytest.mark.parametrize(
    ("name", "is_missed", "is_evicted"), [("a", True, True), ("a", True, False), ("a", False, True), ("c", True, True)]
)
def test_a_copy_is_a_remnant_if_a_write_was_both_missed_and_evicted(name, is_missed, is_evicted):
    scene = Leaseholder(name)
    scene.use_bucket("ENGINE memory")
    scene.play("a> SELECT 1; SET k old", *["cut c"] * is_missed, "a> SELECT 1; SET k new", "cut b")
    key, a = scene.key(), scene.node("a")
    scene.play("disk a slow")  # The answer about hints must not wait for a sync.
    if is_evicted:
        a.eviction.evict(key.slot, key.row_key, scene.record(name="a"))
    scene.play("heal a>c", "heal c>a", "drop a>c Write")
    scene.leaseholder.eviction.compared.update(scene.ids.values())
    scene.keys.ask_owners(key)
    scene.run()
    assert key.is_remnant == (is_missed and is_evicted)
