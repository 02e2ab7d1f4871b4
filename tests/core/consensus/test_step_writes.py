"""What the leaseholder of an agreed step (R12) does with its records, between the run and the write."""

import pytest
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.consensus.fast_path import FastPath
from ringwise.core.data.collections import collection_sync, deltas, reconciliation
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.refusals import OVERLOADED
from ringwise.core.replication.replica import Replica

JOBS = " ".join(f"{number:0100}" for number in range(300))


@pytest.fixture
def scene():
    return Scene(3, FAST)


def test_its_records_stay_in_memory_while_the_owners_vote(scene):
    store, pinned = scene.node("a").store, set()
    store.pin, store.unpin = pinned.add, pinned.discard
    scene.command("drop", "a>b", "PrepareStep")
    assert not scene.command("a>", "MSET {k}a 1 {k}b 1")
    assert pinned >= {LIVE.row_key(b"{k}a"), LIVE.row_key(b"{k}b")}
    assert scene.command("tick", 200) == ["a< OK"] and not pinned


def test_only_the_change_is_proposed_if_the_revisions_do_not_reach_back(scene, monkeypatch):
    scene.command("a>", f"RPUSH k {JOBS}")
    and_then = Revisions.and_then
    monkeypatch.setattr(reconciliation, "FROM_BYTES", 1000)
    monkeypatch.setattr(Revisions, "and_then", lambda _, *given: and_then(Revisions(), *given))
    monkeypatch.setattr(FastPath, "promised_record", lambda *_: None)
    scene.command("drop", "a>*", "AcceptStep")
    scene.send("a", "LPOP k")
    scene.command("a>", "LSET k 5 y")
    (votes,) = scene.node("a").steps.acceptor.pending.values()
    (change,) = decode_chunk(votes.changes).records
    assert deltas.is_delta(change) and len(change) < 1000


def test_a_chosen_change_that_meets_an_unreadable_page_is_finished_later(scene, monkeypatch):
    scene.command("a>", f"RPUSH k first {JOBS}")
    faults, ready_to_send = [PageUnreadable("a page cannot be read", b"", False)], collection_sync.ready_to_send

    def fail_once(*given):
        if faults:
            raise faults.pop()
        return ready_to_send(*given)

    monkeypatch.setattr(collection_sync, "ready_to_send", fail_once)
    assert scene.command("a>", "LPOP k") + scene.command("tick", 200) == ["a< first"]
    assert not faults and scene.command("c>", "LLEN k") == ["c< 300"]


def test_a_set_that_a_linearizable_step_has_not_seen_is_kept_as_a_late_write(scene):
    """It has come to the leaseholder alone, by repair, while the owners voted."""
    scene.command("cut", "c")
    scene.command("c>", "RW.AT one SET {k}a late")
    scene.send("a", "RW.AT linearizable MSET {k}a 1 {k}b 1")
    leaseholder, row_key = scene.node("a"), LIVE.row_key(b"{k}a")
    while not leaseholder.steps.acceptor.pending:
        scene.hop()
    leaseholder.store.records[row_key] = scene.node("c").store.records[row_key]
    scene.run()
    assert scene.output == ["a< OK"] and len(leaseholder.shared.late_writes.keys) == 1


@pytest.mark.found_a_bug  # seed 1453005
@pytest.mark.parametrize("is_vote_lost", [False, True])
def test_a_step_that_was_seen_before_a_flush_does_not_run_again_after_it(scene, is_vote_lost):
    scene.send("a", "MULTI; INCR {k}a; INCR {k}b; EXEC")
    while not scene.node("b").steps.acceptor.pending:
        scene.hop()
    scene.command(*(("drop", "b>a", "StepVote") if is_vote_lost else ("hold", "b>a")))
    assert scene.command("b>", "RW.AT one GET {k}a") == ["b< 1"]
    told = (
        scene.command("c>", "FLUSHDB") + scene.command("deliver") + scene.command("heal") + scene.command("tick", 300)
    )
    assert sorted(told) == ["a< -UNKNOWN", "c< OK"]
    assert scene.command("b>", "MGET {k}a {k}b") == ["b< [nil, nil]"]


def test_a_step_waits_if_owners_cannot_store_the_one_before_it_yet(scene, monkeypatch):
    for line in ("drop", "c>*", "Write"), ("drop", "*>c", "StepVote"), ("c>", "APPEND k x"), ("crash", "c"):
        scene.command(*line)
    refusals = [OVERLOADED] * 3
    monkeypatch.setattr(Replica, "_refusal", lambda *_: refusals.pop() if refusals else 0)
    assert scene.command("a>", "APPEND k y") + scene.command("tick", 200) == ["a< 2"] and not refusals
