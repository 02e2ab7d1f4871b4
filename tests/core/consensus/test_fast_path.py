"""Which steps take the fast path of the agreement, and what it leaves at the owners (R12, R19)."""

from unittest.mock import patch

import pytest
from tests.core.consensus.ballots import GROUP, Ballots
from tests.core.nodes import Heard
from tests.core.replacing import LIVE

from ringwise.core.consensus import fast_path
from ringwise.core.consistency import STRONG
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.record import CHECKSUM
from ringwise.core.fibers import wait
from ringwise.core.operations.receipt import StepWithReceipt, decode_receipt
from ringwise.core.operations.table import Step
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.messages import AcceptSteps, AcquireLease, PrepareStep, Settled


class Append(Step, kw_only=True):
    """Appends a byte, and replies with the new value. Its first run waits for each request in `waits`."""

    waits: list = []  # noqa: RUF012
    decides = True

    def run(self, working_copy):
        value = (reading.value_of(working_copy.record, working_copy.wall_ms) or b"") + b"x"
        while self.waits:
            wait(self.waits.pop())
        working_copy.write(versions.Write(value))
        return value


class Replies(Heard):
    def replied(self, index, reply):
        self._tell(index, reply)


def with_receipt(name, is_repeated=False):
    return StepWithReceipt.of(b"k", Append("append"), b"{k}" + name, LIVE.prefix, is_repeated)


def start(scene, *steps):
    """Lets the steps arrive at a in one turn, and returns their replies by position, now or later."""
    node, replies = scene.node("a"), Replies()
    scene.begin(node)
    for index, step in enumerate(steps):
        node.steps.updates.run(b"k", step, STRONG, replies, index)
    scene.run()
    return replies.outcomes


def values_in(receipts):
    return [decode_receipt(receipts[index]).reply for index in sorted(receipts)]


# -- routes


@pytest.mark.parametrize(
    ("before", "line", "is_fast"),
    [
        ("a> SET k v", "a> GETDEL k", True),
        ("a> SET k v", "a> MULTI; GETDEL k; APPEND k w; EXEC", True),
        (f"a> SET k {'v' * 5000}; APPEND k v", "a> GETSET k v", False),
        (f"a> SET k {'v' * 40_000}", "d> RW.AT strong GETDEL k", False),
    ],
    ids=["a command", "a transaction", "a string in pages", "a large receipt"],
)
def test_only_small_steps_share_the_frames_of_the_fast_path(before, line, is_fast):
    scene = Ballots(4)
    scene.play(before, "cut d>bc")
    scene.messages.clear()
    (reply,) = scene.play(line)
    assert "v" in reply and bool(scene.sent("a>b", AcceptSteps)) is is_fast


def test_a_key_that_a_cache_may_have_evicted_does_not_take_the_fast_path():
    scene = Ballots()
    scene.play("a> RW.BUCKET SET 1 ENGINE memory", "tick 3000")
    assert scene.play("a> SELECT 1; APPEND k x") == ["a< 1"] and not scene.sent("a>b", AcceptSteps)
    assert scene.play("a> SELECT 1; APPEND k x") == ["a< 2"] and scene.sent("a>b", AcceptSteps)


def test_a_step_that_changes_nothing_settles_its_ballot_with_the_granter_alone():
    scene = Ballots()
    assert scene.play("a> GETDEL k") == ["a< nil"]
    assert scene.sent("a>b", Settled) and not scene.sent("a>c", Settled)
    assert not any(each.withdrawn for each in scene.sent("a>b", AcquireLease))


@pytest.mark.parametrize("lines", [("a> SET k b",), ("cut a", "b> APPEND k b", "tick 30", "heal")], ids=["SET", "step"])
def test_a_step_that_has_waited_sees_what_was_written_meanwhile(lines):
    scene, resume = Ballots(request_timeout_ms=100), []
    replies = start(scene, Append("append", waits=[resume.append]))
    assert scene.play(*lines) in (["a< OK"], ["b< 1"])
    scene.call(resume.pop())
    assert scene.play("tick 30", "c> GET k") == ["c< bx"] and replies == {0: b"bx"}


def test_the_expiry_of_a_lock_is_agreed_by_the_step_that_finds_it():
    scene = Ballots()
    assert scene.play("a> SET k v NX PX 100", "tick 100") == ["a< OK"]
    scene.wall_ms += 1000
    assert scene.play("tick 10", "a> GETDEL k") == ["a< nil"]
    assert len(scene.sent("a>b", AcceptSteps)) == 2


# -- receipts


def test_two_steps_that_share_a_lease_each_leave_their_own_receipt():
    scene = Ballots()
    assert values_in(start(scene, with_receipt(b"1"), with_receipt(b"2"))) == [b"x", b"xx"]
    assert values_in(start(scene, with_receipt(b"1", True), with_receipt(b"2", True))) == [b"x", b"xx"]
    assert scene.play("b> GET k") == ["b< xx"]


def test_a_late_first_try_finds_a_receipt_that_only_its_own_node_has():
    scene, row_key = Ballots(), LIVE.row_key(b"{k}1")
    assert values_in(start(scene, with_receipt(b"1", is_repeated=True))) == [b"x"]
    del scene.node("b").store.records[row_key]
    assert values_in(start(scene, with_receipt(b"1"))) == [b"x"]
    assert scene.play("b> GET k") == ["b< x"]


@pytest.mark.parametrize("has_receipt", [False, True])
def test_a_step_does_not_get_the_receipt_of_one_that_was_refused_before_the_grant(has_receipt):
    scene = Ballots()
    scene.play("hold b>a")
    replies = start(scene, with_receipt(b"1"), with_receipt(b"2") if has_receipt else Append("append"))
    queue = scene.node("a").steps.updates.leaseholder.by_name[GROUP]
    queue.drop(queue.waiting[:1])
    assert scene.play("deliver", "b> GET k") == ["b< x"] and [*replies] == [1]
    records = scene.node("b").store.records
    assert LIVE.row_key(b"{k}1") not in records and (LIVE.row_key(b"{k}2") in records) is has_receipt


def test_the_dot_of_a_receipt_with_an_unknown_outcome_is_not_issued_again():
    scene = Ballots()
    scene.play("stall a>b AcceptStep")
    replies = start(scene, with_receipt(b"1"))
    receipt = decode_chunk(scene.acceptor.votes_on(GROUP).changes).records[1]
    scene.play("cut a", "tick 1500")
    assert replies[0][0] == "failed"
    again = scene.node("a").shared.dots.write(receipt, versions.Write(b"another"), 1)
    assert versions.newest(again).actor != versions.newest(receipt).actor


# -- the accept and its end


@pytest.mark.parametrize("log_fails", [False, True])
def test_a_change_that_is_accepted_after_the_append_of_its_turn_waits_for_the_next_one(log_fails):
    scene = Ballots(request_timeout_ms=100)
    node, link = scene.node("a"), scene.links[scene.ids["a"], scene.ids["b"]]
    first, second = scene.keys_like_k(2)
    scene.play("stall b>a Granted", f"a> APPEND {first} x", f"a> APPEND {second} x")
    grants = scene.stalled.pop(link.other)

    def get_second_grant():
        node.receive(link, grants[1])
        node.store.fail_next_append = log_fails

    scene.acceptor.after_log(get_second_grant)
    node.receive(link, grants[0])
    replies = scene.play("deliver", "tick 1200")
    assert replies == ["a< -UNKNOWN" if log_fails else "a< 1"] * 2
    proposed = {name for each in scene.sent("a>b", AcceptSteps) for name in each.names}
    assert (node.bucket.row_key(second.encode()) in proposed) is not log_fails


def test_in_sync_mode_batch_a_change_is_proposed_only_when_the_disk_has_its_vote():
    scene = Ballots(request_timeout_ms=1000)
    store = scene.node("a").store
    first, second = scene.keys_like_k(2)
    scene.play("disk a slow", f"a> APPEND {first} x")
    after_first = store.log_offset
    scene.play(f"a> APPEND {second} x")
    assert not scene.sent("a>b", AcceptSteps)
    store.synced = after_first
    assert scene.play("tick 1") == ["a< 1"]
    assert [each.names for each in scene.sent("a>b", AcceptSteps)] == [[scene.node("a").bucket.row_key(first.encode())]]
    assert scene.play("disk a ok", "tick 1") == ["a< 1"]
    assert not scene.sent("a>b", PrepareStep)


def test_in_sync_mode_batch_a_grant_brings_its_promise_when_the_disk_has_it():
    scene = Ballots(request_timeout_ms=1000)
    assert not scene.play("disk b slow", "a> APPEND k x", "tick 1")
    assert not scene.sent("a>b", AcceptSteps)
    assert scene.play("disk b ok", "tick 1") == ["a< 1"]
    assert scene.sent("a>b", AcceptSteps) and not scene.sent("a>b", PrepareStep)


def test_a_ballot_under_which_a_change_was_proposed_is_not_withdrawn():
    scene = Ballots(request_timeout_ms=100)
    scene.play("drop a>bc AcceptStep", "a> APPEND k x", "tick 120")
    (ballot,) = scene.sent("a>b", AcceptSteps)[0].ballots
    releases = [each for each in scene.sent("a>b", AcquireLease) if each.released]
    assert releases and not any(ballot in each.withdrawn.values() for each in releases)


def test_the_client_learns_the_outcome_of_a_chosen_change_whose_write_was_not_acknowledged():
    scene = Ballots(request_timeout_ms=100)
    assert not scene.play("drop a>b AcceptStep Write", "drop a>c Write", "a> APPEND k x", "tick 50")
    assert scene.play("heal", "tick 200") == ["a< 1"]


def test_a_step_whose_key_leaves_memory_during_its_accept_is_answered_before_the_next_step():
    scene = Ballots()
    assert not scene.play("stall a>b AcceptStep", "a> APPEND k x", "a> APPEND k y", "unload a", "deliver")
    assert scene.play("load a") == ["a< 1", "a< 2"] and not scene.keys.inquiries


@pytest.mark.parametrize(
    ("key", "fault", "is_told"),
    [("k", "heal", False), ("k", "drop a>b AcceptStep", True), ("{k}a", "drop a>b AcceptStep", False)],
)
def test_the_release_has_the_checksum_of_the_leased_key_unless_the_granter_has_stored_it(key, fault, is_told):
    scene = Ballots()
    assert scene.play(fault, f"a> APPEND {key} x", "tick 50") == ["a< 1"]
    checksum = scene.node("a").store.records[LIVE.row_key(key.encode())][CHECKSUM]
    assert scene.sent("a>b", AcquireLease)[-1].released == {GROUP: checksum if is_told else b""}


def test_each_frame_of_a_turn_has_its_limit_of_steps():
    scene = Ballots()
    with patch.object(fast_path, "FRAME_STEPS_MAX", 2):
        assert scene.at_once("a", [f"APPEND key{number} x" for number in range(5)]) == ["a< 1"] * 5
    assert [len(each.names) for each in scene.sent("a>b", AcceptSteps)] == [2, 2, 1]


def test_changes_may_fill_a_frame_exactly():
    lines = [f"APPEND key{number} {'v' * 400}" for number in range(2)]
    roomy = Ballots()
    roomy.at_once("a", lines)
    (frame,) = roomy.sent("a>b", AcceptSteps)
    scene = Ballots(frame_bytes_max=sum(map(len, decode_chunk(frame.chunk).records)))
    scene.at_once("a", lines)
    assert [len(each.names) for each in scene.sent("a>b", AcceptSteps)] == [2]
