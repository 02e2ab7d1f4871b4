"""The prepares and accepts that a turn has for one owner share frames (R12, B3)."""

import pytest
from tests.core.consensus.wiretap import Wiretap

from ringwise.core.peers.messages import AcceptStep, AcceptSteps, LockGroups, PrepareStep, StepQuestions, Write


def on_groups(count, value="1"):
    return [f"MSET {{{number}}}a {value} {{{number}}}b {value}" for number in range(count)]


def on_keys(count, value="1"):
    return [f"APPEND key{number} {value}" for number in range(count)]


def test_a_frame_has_at_most_100_prepares():
    scene = Wiretap()
    assert scene.at_once("a", on_groups(102)) == ["a< OK"] * 102
    assert [len(each.questions) for each in scene.sent("a>b", StepQuestions)] == [100, 2]
    assert not scene.sent("a>b", PrepareStep) and len(scene.sent("a>b", AcceptStep)) == 102


def test_a_large_prepare_travels_alone():
    scene = Wiretap()
    assert scene.at_once("a", [*on_groups(2), f"MSET {{k}}{'a' * 3000} 1 {{k}}b 1"]) == ["a< OK"] * 3
    assert [len(each.questions) for each in scene.sent("a>b", StepQuestions)] == [2]
    assert len(scene.sent("a>b", PrepareStep)) == 1


def test_no_step_waits_if_a_shared_frame_is_lost():
    scene = Wiretap()
    scene.play("stall a>b StepQuestions")
    assert not scene.at_once("a", on_groups(3))
    assert scene.play("cut a>b") == ["a< OK"] * 3


@pytest.mark.parametrize("count", [1, 3])
def test_an_owner_that_has_voted_does_not_become_late(count):
    scene = Wiretap(request_timeout_ms=100)
    assert scene.at_once("a", on_groups(count)) == ["a< OK"] * count
    assert scene.play("tick 150", "a> RW.AT all SET k v") == ["a< OK"]


def test_an_ordinary_step_does_not_wait_for_the_sync_of_a_linearizable_one():
    scene = Wiretap()
    scene.play("stick b")
    assert scene.at_once("a", ["RW.AT linearizable MSET {k}a 1 {k}b 1", *on_groups(2)]) == ["a< OK"] * 2
    assert scene.play("disk b ok") == ["a< OK"]


def test_a_frame_has_at_most_250_changes_of_single_keys():
    scene = Wiretap()
    assert scene.at_once("a", on_keys(253)) == ["a< 1"] * 253
    assert [len(each.names) for each in scene.sent("a>b", AcceptSteps)] == [250, 3]


@pytest.mark.parametrize(("limit", "frames"), [(1000, [2, 2, 1]), (300, [1] * 5)])
def test_changes_of_single_keys_fill_a_frame_up_to_its_limit(limit, frames):
    scene = Wiretap(frame_bytes_max=limit)
    assert scene.at_once("a", on_keys(5, "v" * 400)) == ["a< 400"] * 5
    assert [len(each.names) for each in scene.sent("a>b", AcceptSteps)] == frames


def test_receipts_count_for_the_size_of_a_frame():
    scene, value = Wiretap(4, frame_bytes_max=1000), "v" * 400
    keys = scene.keys_like_k(4)
    scene.play(*(f"a> SET {key} {value}" for key in keys))
    assert scene.at_once("d", [f"GETSET {key} {value}" for key in keys]) == [f"d< {value}"] * 4
    assert {each.with_receipts for _, each in scene.messages if type(each) is AcceptSteps} == {(0,)}


def test_each_receipt_in_a_frame_stays_with_its_step():
    scene = Wiretap(4)
    keys = scene.keys_like_k(3)
    scene.play(*(f"a> RPUSH {key} first{number} second" for number, key in enumerate(keys)), "stall b>a WriteReply")
    scene.play("cut d>bc")
    assert not scene.at_once("d", [f"RW.AT strong LPOP {key}" for key in keys])
    assert sorted(scene.play("heal", "crash a", "tick 100")) == ["d< first0", "d< first1", "d< first2"]
    assert scene.play(*(f"b> LRANGE {key} 0 -1" for key in keys)) == ["b< [second]"] * 3


def test_the_intents_of_a_transaction_are_divided_by_size():
    scene, value = Wiretap(frame_bytes_max=1000), "v" * 600
    lines = "; ".join(f"APPEND key{number} {value}" for number in range(5))
    assert scene.play(f"a> MULTI; {lines}; EXEC") == [f"a< {[600] * 5}"]
    assert [sum(bool(group.intent) for group in each.groups) for each in scene.sent("a>b", LockGroups)] == [2, 2, 1]


@pytest.mark.parametrize(("size", "is_patient"), [(10, False), (1_000_000, True)])
def test_a_large_accept_gets_more_time_before_the_third_owner_is_asked(size, is_patient):
    scene = Wiretap()
    assert not scene.play("stall a>b AcceptStep", f"a> MSET {{k}}a {'v' * size} {{k}}b 1", "tick 20")
    assert scene.play("tick 40") == ["a< OK"] * (not is_patient)
    assert scene.play("tick 80") == ["a< OK"] * is_patient


@pytest.mark.parametrize("keys", [2, 3])
def test_the_write_of_a_step_stays_in_one_frame(keys):
    scene = Wiretap(frame_bytes_max=300)
    lines = ["MSET " + " ".join(f"{{{tag}}}{number} {'v' * 400}" for number in range(keys)) for tag in "xy"]
    assert scene.at_once("a", lines) == ["a< OK"] * 2
    assert len(scene.sent("a>c", Write)) == 2
