"""When a count of keys asks the owners, how long it waits for them, and how an owner spreads its work over turns (S9)."""

import pytest
from tests.core.keyspace.counting import Counting
from tests.core.replacing import LIVE

from ringwise.core.consistency import ALL, ONE, QUORUM
from ringwise.core.keyspace import key_counts


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(key_counts, "SILENT_MS", 50)
    monkeypatch.setattr(key_counts, "AGREE_MS", 150)


def test_a_majority_is_enough_and_one_owner_after_a_wait():
    scene = Counting()
    scene.command("drop", "c>a", "KeyCounts")
    assert scene.count(ONE) == scene.count(QUORUM) == [2]
    scene.command("drop", "b>a", "KeyCounts")
    assert 50 <= scene.duration_ms(told := scene.count(ONE)) <= 70 and told == [2]
    scene.questions.clear()
    assert 150 <= scene.duration_ms(told := scene.count(QUORUM)) <= 170 and told == [None]
    assert len(scene.questions) == 2, "an owner that owes its answer is not asked again"


def test_a_count_fails_at_once_if_too_few_owners_are_up():
    scene = Counting()
    scene.command("cut", "c")
    assert scene.count(ALL) == [None]


def test_owners_that_differ_are_asked_after_pauses_that_double_and_wait_for_transactions_only_once():
    scene = Counting()
    scene.lose_key("c")
    assert scene.duration_ms(told := scene.count(ALL)) <= 170 and told == [None]
    first, *later = (each.waits for name, each in scene.questions if name == "b")
    assert first and not any(later) and 2 <= len(later) <= 3


def test_the_owners_of_a_cache_need_not_agree():
    scene = Counting()
    assert scene.command("a>", "RW.BUCKET SET 1 ENGINE memory; SELECT 1; RW.AT all SET k v") == ["a< OK"]
    scene.lose_key("c", cache := scene.a.buckets.get(1))
    assert scene.count(ALL, cache) == [1]


def test_only_an_exact_count_waits_for_pending_transactions_and_only_for_those_of_its_bucket():
    scene = Counting()
    scene.add_pending("c", b"another bucket")
    assert scene.count(ALL) == [2]
    for name in "ac":
        scene.add_pending(name, LIVE.row_key(b"k"))
    assert scene.count(ONE) == [2]
    ending, staying = scene.count(QUORUM), scene.count(ALL)
    scene.command("tick", 30)
    assert ending == []
    scene.a.shared.pending_rows.groups.clear()
    assert scene.duration_ms(ending) == 10 and ending == [2]
    assert scene.duration_ms(staying) >= 100 and staying == [None]


def test_an_owner_that_does_not_know_its_transactions_yet_gives_no_exact_count():
    scene = Counting()
    scene.node("c").shared.pending_rows.begin_loading()
    assert scene.count(ALL) == [None]


@pytest.mark.parametrize("work", ["settle", "fold"])
def test_a_count_waits_for_its_own_node_beyond_the_deadline(work):
    scene = Counting()
    scene.command("drop", "bc>a", "KeyCounts")
    setattr(scene.a.store, work, lambda _limit: False)
    told = scene.count(ONE)
    assert 0 <= scene.duration_ms(told) - 10 * key_counts.SETTLE_STEPS_MAX <= 20 and told == [2]


def test_an_owner_refuses_further_counts_while_too_many_are_under_way(monkeypatch):
    monkeypatch.setattr(key_counts, "JOBS_MAX", 2)
    scene = Counting()
    for _ in range(2):
        scene.node("c").store.settle = lambda _limit: False
        counts = [scene.count(ALL) for _ in range(3)]
        assert counts == [[], [], [None]]
        del scene.node("c").store.settle
        scene.command("tick", 10)
        assert counts == [[2], [2], [None]]


def test_an_owner_pauses_between_large_buckets_and_many_transactions(monkeypatch):
    monkeypatch.setattr(key_counts, "SUMMED_AT_ONCE", 2)
    monkeypatch.setattr(key_counts, "PACED_AT_ONCE", 2)
    scene, updated = Counting(), []
    for number in (1, 2):
        scene.command("a>", f"SELECT {number}; RW.AT all SET k v")
    scene.a.keyspace.key_counts.update(lambda: updated.append(True))
    scene.run()
    assert scene.duration_ms(updated) == 10
    for number in range(5):
        scene.add_pending("c", b"another bucket %d" % number)
    assert scene.duration_ms(scene.count(ALL)) == 20


def test_info_gets_the_figures_of_its_own_node_early_and_uses_fresh_ones_again():
    scene, updated = Counting(), []
    counter = scene.a.keyspace.key_counts
    scene.command("hold", "*>a")
    for number in range(2):
        counter.update(lambda number=number: updated.append(number))
    assert counter.buckets[0].keys == 2 and not updated
    scene.command("deliver")
    counter.update(lambda: updated.append(2))
    scene.run()
    assert updated == [0, 1, 2] and len(scene.questions) == 2


def test_a_bucket_keeps_its_figures_while_no_owner_can_count_and_loses_them_with_its_keys():
    scene = Counting()

    def keys_after_update():
        scene.command("tick", 260)
        scene.a.keyspace.key_counts.update(lambda: None)
        scene.run()
        return {number: each.keys for number, each in scene.a.keyspace.key_counts.buckets.items()}

    assert keys_after_update() == {0: 2}
    ready = bytes(scene.a.store.tree.ready)
    for store in scene.stores:
        store.tree.ready[:] = bytes(len(ready))
    assert keys_after_update() == {0: 2} and scene.count(ONE) == [None]
    for store in scene.stores:
        store.tree.ready[:] = ready
    scene.command("a>", "RW.AT all DEL k other")
    assert keys_after_update() == {}
