"""The figures that a count of keys gives, and those that it must not give (S9)."""

from tests.core.keyspace.counting import Counting
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.consistency import ALL
from ringwise.core.keyspace import key_counts
from ringwise.core.keyspace.key_counts import BucketKeys
from ringwise.core.peers.messages import KeyCounts


def update(scene):
    scene.command("tick", int(key_counts.FRESH_MS) + 10)
    counter = scene.node("a").keyspace.key_counts
    counter.update(lambda: None)
    scene.run()
    return counter


def test_the_figures_of_one_key_without_a_time_to_live():
    scene = Scene(3, FAST)
    assert scene.node("a").keyspace.key_counts.record_bytes == 0
    scene.command("a>", "RW.AT all SET k v")
    row_key = LIVE.row_key(b"k")
    size = len(row_key) + len(scene.node("a").store.records[row_key])
    counter = update(scene)
    assert counter.buckets == {0: BucketKeys(1, 0, 0, size)} and counter.record_bytes == size


def test_a_dropped_bucket_loses_its_figures():
    scene = Scene(3, FAST)
    scene.command("a>", "RW.BUCKET CREATE carts; SELECT carts; RW.AT all SET k v")
    assert len(update(scene).buckets) == 1
    assert scene.command("a>", "RW.BUCKET DROP carts") == ["a< OK"]
    assert update(scene).buckets == {}


def test_info_gets_no_early_figures_from_a_node_that_owns_only_some_slots():
    scene = Scene(4, FAST)
    scene.command("a>", "RW.AT all SET k v")
    scene.command("hold", "*>a")
    counter = update(scene)
    assert counter.buckets == {}
    scene.command("deliver")
    assert counter.buckets[0].keys == 1


def test_a_question_with_the_id_of_an_own_count_is_not_taken_for_its_answer():
    scene = Counting()
    scene.command("hold", "b>a")
    told = scene.count(ALL)
    _, question = scene.questions[0]
    scene.a.receive(scene.back[scene.ids["b"], scene.a.id], KeyCounts(None, question.id, question.epoch))
    scene.command("deliver")
    assert told == [2]


def test_a_node_gives_no_exact_count_while_a_transaction_stays_pending_on_it(monkeypatch):
    monkeypatch.setattr(key_counts, "AGREE_MS", 20)
    scene = Counting()
    scene.add_pending("a", LIVE.row_key(b"k"))
    told = scene.count(ALL)
    scene.until(lambda: told)
    assert told == [None]
