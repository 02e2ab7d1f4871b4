"""How the changes of a run become an accept, and then ordinary records at W owners (R12)."""

import pytest
from tests.core.consensus.leaseholder import Leaseholder
from tests.core.consensus.registers import ballot_at, turn_into_registers
from tests.core.nodes import DictStore, Heard

from ringwise.core.consensus import write_set
from ringwise.core.consensus.read_set import ReadSet
from ringwise.core.consensus.write_set import WriteSet
from ringwise.core.consistency import ONE, QUORUM, STRONG
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging import agreed, versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Failure
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import encode_chunk

JOBS = " ".join(f"{number:0100}" for number in range(300))
KEYS = [b"{k}%d" % number for number in range(5)]


@pytest.fixture
def scene():
    return Leaseholder()


def after_set(scene, record=b"", value=b"new"):
    return scene.shared.dots.write(record, Write(value), scene.leaseholder.clock.issue())


def start(scene, work, *arguments):
    """Starts work on a fiber. Returns a list that gets "done" or the name of its failure."""
    ended = []

    def run():
        try:
            work(*arguments)
            ended.append("done")
        except Failure as failure:
            ended.append(type(failure).__name__)

    scene.shared.fibers.start(run)
    return ended


def finish(scene, work, *arguments):
    ended = start(scene, work, *arguments)
    scene.run()
    return ended


def gathered(scene, afters=(), pending=(), is_agreed=True, differs=False):
    """Returns the write set of a run. `afters` and `pending` have records by key; with None, the key is only read."""
    queue, made = scene.queue(STRONG), []

    def run():
        reads = ReadSet(scene.keys, scene.shared, queue, True, None)
        if pending:
            rows = [(scene.slot, scene.bucket.row_key(key), b"", record) for key, record in pending.items()]
            reads.take_pending(encode_chunk(*zip(*rows, strict=True)))
        reads.run_steps()
        for key, after in dict(afters).items():
            working_copy = reads.open(key, after is not None)
            working_copy.record = after or working_copy.record
            reads.used_keys[key].differs = differs
        made.append(WriteSet(reads, scene.keys, scene.shared, queue))
        made[0].gather([*reads.used_keys.values()], is_agreed)

    assert finish(scene, run) == ["done"]
    return made[0]


def popped(scene, hidden=b""):
    """Gives all owners a large list as k. Returns it without its first element, as no owner has it.

    `hidden` is the record of a concurrent write, which the owners have merged with the list.
    """
    scene.play(f"a> RPUSH k {JOBS}", "tick 30")
    before = {name: scene.record(name=name) for name in "abc"}
    for name in "abc" if hidden else "":
        before[name] = versions.merge(before[name], hidden)
        scene.node(name).store.put(scene.slot, scene.key().row_key, None, before[name])
    assert scene.play("a> LPOP k", "tick 30") == [f"a< {JOBS[:100]}"]
    after = scene.record()
    for name, record in before.items():
        scene.node(name).store.put(scene.slot, scene.key().row_key, None, record)
    return after


def stored_keys(scene):
    return sum(bool(scene.record(key)) for key in KEYS)


# -- the accept


def test_only_own_changes_that_need_agreement_are_proposed(scene):
    after = after_set(scene)
    fenced = gathered(scene, {b"k": after}, is_agreed=False)
    assert not fenced.chunk and fenced.undecided() is None
    earlier = gathered(scene, pending={b"k": after})
    assert earlier.chunk and earlier.undecided() is None


def test_owners_may_store_the_change_of_a_large_list_at_once(scene):
    writes = gathered(scene, {b"k": popped(scene)})
    assert writes.is_alike and len(writes.chunk) < 1000


def test_owners_may_not_store_a_change_at_once_if_it_is_only_a_stub(scene, monkeypatch):
    after = popped(scene)
    monkeypatch.setattr(collection_sync, "RECORD_BYTES_MAX", 1000)
    writes = gathered(scene, {b"{k}copy": after})
    assert not writes.is_alike and len(writes.chunk) < 1000


def test_a_change_can_be_traced_while_it_is_proposed_and_once_it_is_chosen(scene):
    writes = gathered(scene, {b"k": after_set(scene)})
    assert not writes.undecided().is_traceable
    scene.shared.proposals.update(writes.proposed)
    assert writes.undecided().is_traceable
    assert finish(scene, writes.store_chosen, b"") == ["done"]
    assert not scene.shared.proposals and writes.undecided().is_traceable


# -- the write


def test_a_busy_memtable_takes_a_chosen_change_and_refuses_any_other(scene, monkeypatch):
    monkeypatch.setattr(DictStore, "is_full", False)
    scene.do_disk("a", "overloaded")
    fenced = gathered(scene, {b"k": after_set(scene)}, is_agreed=False)
    assert finish(scene, fenced.store, b"") not in ([], ["done"])
    assert not (fenced.may_take_effect or fenced.is_writing or scene.record())
    assert finish(scene, gathered(scene, {b"k": after_set(scene)}).store_chosen, b"") == ["done"]


def test_a_chosen_change_of_an_earlier_leaseholder_may_take_effect_although_its_write_is_refused(scene):
    writes = gathered(scene, pending={b"k": after_set(scene)})
    scene.do_disk("a", "failed")
    assert finish(scene, writes.store_chosen, b"") == ["WritesStopped"]
    assert writes.may_take_effect


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_write_or_a_confirmation_that_reaches_too_few_owners_fails(scene, is_changed):
    scene.play("a> SET k old", "drop a>bc Write")
    after = after_set(scene, scene.record()) if is_changed else None
    writes = gathered(scene, {b"k": after}, is_agreed=False, differs=True)
    ended = start(scene, writes.store, b"")
    scene.play("tick 0", "cut a", "tick 1100")
    assert ended == ["UnknownOutcome"]
    assert writes.is_writing and writes.may_take_effect == is_changed


def test_a_write_that_had_to_wait_for_the_cluster_is_made_afterwards(scene, monkeypatch):
    writes, waiting = gathered(scene, {key: after_set(scene) for key in KEYS}), []
    with monkeypatch.context() as patches:
        patches.setattr(
            scene.keys.writes, "batch_for", lambda _slot, _key, _level, _blind, again, *_: waiting.append(again)
        )
        ended = finish(scene, writes.store_chosen, b"")
    assert not ended
    waiting.pop()()
    scene.run()
    assert ended == ["done"] and stored_keys(scene) == len(KEYS)


def test_the_fence_gets_the_checksum_only_of_a_change_of_the_leased_key(scene):
    scene.play("a> SET k old")
    for after in None, after_set(scene, scene.record()):
        writes = gathered(scene, {b"k": after, b"{k}a": after_set(scene, scene.record(b"{k}a"))}, is_agreed=False)
        assert finish(scene, writes.store, b"") == ["done"]
        assert writes.written == (after or b"")[CHECKSUM]


def test_a_record_that_too_few_owners_have_is_confirmed_unless_the_write_has_all_of_it(scene, monkeypatch):
    scene.play("a> MSET {k}read 1 {k}changed 1")
    changed = after_set(scene, scene.record(b"{k}changed"))
    afters = {b"k": popped(scene), b"{k}read": None, b"{k}absent": None, b"{k}changed": changed}
    confirmed, confirm = [], scene.keys.writes.repairs.confirm
    monkeypatch.setattr(
        scene.keys.writes.repairs, "confirm", lambda key, *rest: (confirmed.append(key), confirm(key, *rest))
    )
    assert finish(scene, gathered(scene, afters, differs=True).store_chosen, b"") == ["done"]
    assert confirmed == [b"k", b"{k}read"]


@pytest.mark.parametrize(
    ("is_pending", "marks", "is_synced"),
    [(True, (False, True), True), (True, (False, False), False), (False, (True, True), False)],
)
def test_a_pending_change_of_a_linearizable_key_is_synced_at_any_level(scene, is_pending, marks, is_synced):
    records = [agreed.with_linearizable_flag(after_set(scene)) if mark else after_set(scene) for mark in marks]
    changes = dict(zip(KEYS, records, strict=False))
    writes = gathered(scene, pending=changes) if is_pending else gathered(scene, changes)
    assert finish(scene, writes.store_chosen, b"") == ["done"]
    assert bool(scene.sent("a>b", messages.SyncedWrite)) == is_synced


def test_a_pending_change_of_a_key_that_has_become_linearizable_is_kept_as_a_late_write(scene):
    scene.play("a> SET k old")
    change = after_set(scene, scene.record())
    turn_into_registers(scene.owners, b"k", ballot_at(scene.leaseholder))
    assert finish(scene, gathered(scene, pending={b"k": change}).store_chosen, b"") == ["done"]
    assert len(scene.leaseholder.shared.late_writes.keys) == 1


def test_a_finished_change_does_not_bring_back_a_string_that_lost_an_earlier_race(scene):
    stamp = stamp_at(scene.wall_ms - scene.config.update_lag_ms - 100)
    string = scene.shared.dots.write(b"", Write(b"lost"), stamp)
    after = popped(scene, hidden=string)
    _, delta = collection_sync.as_sent(scene.record()[CHECKSUM], after)
    writes = gathered(scene, pending={b"k": delta})
    assert finish(scene, writes.store_chosen, b"") == ["done"]
    assert scene.play("c> LLEN k") == ["c< 299"]


# -- many keys


@pytest.fixture
def two_at_once(monkeypatch):
    monkeypatch.setattr(write_set, "PACED_AT_ONCE", 2)


@pytest.mark.usefixtures("two_at_once")
@pytest.mark.parametrize(("is_chosen", "at_first"), [(True, 2), (False, 5)])
def test_only_chosen_changes_are_written_in_parts(scene, is_chosen, at_first):
    writes = gathered(scene, {key: after_set(scene) for key in KEYS}, is_agreed=is_chosen)
    ended = start(scene, writes.store_chosen if is_chosen else writes.store, b"")
    assert stored_keys(scene) == at_first
    scene.play("tick 30")
    assert ended == ["done"] and stored_keys(scene) == len(KEYS)


@pytest.mark.usefixtures("two_at_once")
def test_other_work_has_a_turn_between_parts_that_write_nothing(scene, monkeypatch):
    pauses = []
    writes = gathered(scene, dict.fromkeys(KEYS))
    monkeypatch.setattr(scene.shared.long_steps, "pause", pauses.append)
    assert finish(scene, writes.store_chosen, b"") == ["done"] and len(pauses) == 2


@pytest.mark.usefixtures("two_at_once")
def test_a_flush_ends_a_write_that_waits_for_the_disk(scene):
    writes = gathered(scene, {key: after_set(scene) for key in KEYS})
    scene.play(f"unload a {KEYS[2].decode()}")
    row_key = scene.bucket.row_key(KEYS[2])
    ended = start(scene, writes.store_chosen, b"")
    scene.play("tick 30", "c> FLUSHDB", "load a", "tick 30")
    assert ended == ["Flushed"] and row_key not in scene.leaseholder.store.records


# -- chosen.py


def store(scene, changes, stored_at=b"", are_own=False):
    return scene.keys.chosen.store(changes, stored_at, scene.now_ms, None, True, are_own)


@pytest.mark.parametrize("are_own", [False, True])
def test_a_stored_change_is_no_longer_proposed(scene, are_own):
    key, after = scene.key(), after_set(scene)
    scene.shared.proposals[key.row_key] = b"", after
    assert store(scene, [(key, b"", after)], are_own=are_own)
    scene.run()
    assert key.heard == [("stored", 0)] and not scene.shared.proposals


def test_no_change_is_stored_if_one_key_has_become_a_register_meanwhile(scene):
    scene.play("a> SET k old")
    first, local = scene.key(b"{k}a"), scene.record()
    changes = [(first, b"", after_set(scene)), (scene.key(), local, after_set(scene, local))]
    turn_into_registers(scene.owners, b"k", ballot_at(scene.leaseholder))
    assert store(scene, changes) is False
    assert first.heard == [("Busy", 0)] and not scene.record(b"{k}a")


def test_no_change_is_stored_if_one_key_has_an_unreadable_page(scene, monkeypatch):
    after, fault = popped(scene), PageUnreadable("a page cannot be read", b"", False)

    def fail_on_collections(_base, record, _before):
        if type(record) is not bytes:
            raise fault
        return record

    monkeypatch.setattr(collection_sync, "ready_to_send", fail_on_collections)
    first = scene.key(b"{k}a")
    assert store(scene, [(first, b"", after_set(scene)), (scene.key(), scene.record(), after)]) is False
    assert first.heard == [(type(fault.failure).__name__, 0)] and not scene.record(b"{k}a")


def test_a_read_that_began_before_the_write_of_any_key_does_not_see_it(scene):
    scene.leaseholder.get(KEYS[1], QUORUM, heard := Heard(), 0)
    assert store(scene, [(scene.key(key), b"", after_set(scene)) for key in KEYS[:2]])
    scene.run()
    assert heard.outcomes == {0: ("found", b"")}


@pytest.mark.parametrize("level", [ONE, QUORUM])
def test_an_owner_that_has_the_change_counts_as_an_acknowledgement(scene, level):
    scene.play("drop a>bc Write")
    key = scene.key(level=level)
    assert store(scene, [(key, b"", after_set(scene))], scene.ids["b"])
    scene.run()
    assert key.heard == [("stored", 0)]


def test_a_change_shares_the_frame_of_other_writes(scene):
    plain, key = scene.key(b"{k}a"), scene.key()
    batch = scene.keys.writes.batch_for(scene.slot, plain.row_key, QUORUM, False, None, plain, 0, scene.bucket)
    scene.keys.writes.batches.add(batch, scene.slot, plain.row_key, b"", after_set(scene), plain, 0)
    assert store(scene, [(key, b"", after_set(scene))])
    scene.run()
    assert len(scene.sent("a>b", messages.Write)) == 1


@pytest.mark.parametrize("is_stored_at_b", [False, True])
def test_a_node_that_is_no_owner_keeps_no_copy_and_goes_on_avoiding_its_dots(is_stored_at_b):
    scene = Leaseholder("d", 4)
    key, after = scene.key(), after_set(scene)
    scene.shared.proposals[key.row_key] = b"", after
    assert store(scene, [(key, b"", after)], scene.ids["b"] * is_stored_at_b)
    scene.run()
    assert key.heard == [("stored", 0)] and scene.record(name="a") == after
    assert not scene.record() and key.row_key in scene.shared.proposals
