"""Whom a scan asks for names, how many keys it reads at once, and what it does when an owner or a read fails (R9)."""

import pytest
from tests.core.keyspace.scanning import END, Scanning
from tests.core.nodes import change_slots
from tests.core.replacing import FAST, LIVE

from ringwise.core.cluster.ring import SLOTS
from ringwise.core.consistency import ALL, LINEARIZABLE, ONE, QUORUM
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.errors import Busy, NoSuchBucket, ReadNotAnswered
from ringwise.core.keyspace import scan
from ringwise.core.peers import refusals


def test_pages_take_turns_at_the_other_owners():
    scene = Scanning("k")
    assert [scene.scan() for _ in range(4)] == [[["k"]]] * 4
    assert sorted(scene.asked) == ["b", "b", "c", "c"]


def test_one_more_owner_than_it_needs_is_asked_when_the_answers_are_slow():
    scene = Scanning("k")
    for store in scene.stores:
        store.slow_walks = True
    told, counts = scene.scan(ONE), []
    for _ in range(3):
        scene.a.timers.wake_all()
        scene.command("tick", 10)
        counts.append(len(scene.asked))
        scene.command("tick", FAST.hedge_ms - 10)
    assert counts == [0, 1, 1] and not told


def test_in_a_large_cluster_a_page_covers_only_some_slots(monkeypatch):
    monkeypatch.setattr(scan, "MEMBERS_ASKED_MAX", 2)
    scene, pages = Scanning(), []
    for slot in (0, 1000, SLOTS - 1):
        scene.a.scan(slot << POSITION_BITS, 10, ONE, pages.append)
    assert [page.cursor >> POSITION_BITS for page in pages] == [scan.SLOTS_ASKED, 1000 + scan.SLOTS_ASKED, 0]


def test_the_owners_of_every_slot_are_needed_and_this_node_answers_for_its_own():
    scene = Scanning(*(f"k{number}" for number in range(12)), count=5)
    walks = scene.a.store.walks
    assert len(scene.scan(ONE)[0]) == 12 and scene.a.store.walks == walks + 1
    scene.command("cut", "a")
    assert isinstance(scene.scan(ONE)[0], ReadNotAnswered)


def test_a_scan_behind_the_last_slot_is_answered_once():
    scene = Scanning("k")
    assert scene.scan(cursor=END) == [[]] and not scene.asked


def test_a_scan_begins_again_when_its_bucket_is_flushed():
    scene = Scanning("k")
    scene.command("drop", "bc>a", "ScanReply")
    told = scene.scan()
    scene.command("b>", "FLUSHDB")
    assert len(scene.asked) == 2
    scene.command("heal")
    scene.until(lambda: told)
    assert told == [[]]


def test_a_scan_of_another_bucket_shows_its_keys_and_fails_once_that_is_dropped():
    scene = Scanning("k")
    assert scene.command("a>", "RW.BUCKET CREATE carts; SELECT carts; SET cart v") == ["a< OK"]
    bucket = scene.a.buckets.find("carts")
    assert scene.scan(bucket=bucket) == [["cart"]]
    assert scene.command("a>", "RW.BUCKET DROP carts") == ["a< OK"]
    assert isinstance(scene.scan(bucket=bucket)[0], NoSuchBucket)


@pytest.mark.parametrize("names_only", [False, True])
def test_an_owner_names_the_keys_that_match_and_all_that_are_pending_and_the_page_only_those_that_match(names_only):
    scene = Scanning("cart", "city", "menu", "mail")
    for key in (b"city", b"menu"):
        scene.make_pending("b", key)
    reply = scene.reply_of("b", judge=names_only, pattern=b"c*")
    assert reply.keys[0] == b"cart" and sorted(reply.keys[1:]) == [b"city", b"menu"] and reply.pending == 2
    scene.command("cut", "a>c")
    assert scene.scan(names_only=names_only, pattern=b"ca*") == [["cart"]]


@pytest.mark.parametrize("judge", [False, True])
@pytest.mark.parametrize("is_pending", [False, True])
def test_an_owner_that_cannot_list_its_keys_says_so(judge, is_pending):
    scene = Scanning("k")
    if is_pending:
        scene.make_pending("b", b"k")
    scene.command("disk", "b", "unlistable")
    assert scene.reply_of("b", judge=judge, pattern=b"k*").refused == refusals.DAMAGED


def test_an_owner_refuses_only_the_slots_that_have_moved_since_the_question_and_a_flushed_bucket():
    scene = Scanning()
    topology = scene.node("b").topology
    old = topology.epoch
    topology.epoch += 1
    change_slots(topology, 7)
    codes = [
        scene.reply_of("b", LIVE.prefix, first << POSITION_BITS, end << POSITION_BITS, 5, epoch=epoch).refused
        for first, end, epoch in ((5, 7, old), (5, 8, old), (7, 9, old), (8, 9, old), (5, 9, old + 1))
    ]
    assert codes == [0, refusals.STALE, refusals.STALE, 0, 0]
    assert scene.reply_of("b", bytes(6), 0, END, 5).refused == refusals.STALE


def test_an_owner_walks_the_dead_slots_that_the_coordinator_wants_named():
    scene, walked = Scanning(), []
    store, judge = scene.node("b").store, scene.node("b").store.judge
    store.with_keys = lambda *_: (bytearray(4), END, {1: 11, 2: 22})
    store.judge = lambda *given: walked.append(given[6]) or judge(*given)
    assert scene.reply_of("b", judge=True, unskipped=[2, 3]).skipped == {1: 11}
    assert walked == [bytes([0, 0, 1, 0])]


def test_a_page_has_no_more_names_than_fit_into_a_frame():
    scene = Scanning(*(f"k{number}" for number in range(6)))
    scene.command("crash", "b")
    scene.command("start", "b", "frame_bytes_max=1")
    assert len(scene.reply_of("b").keys) == 1


def test_the_size_of_the_first_records_decides_how_many_more_are_read(monkeypatch):
    scene, reads = Scanning(*(f"k{number}" for number in range(9))), []
    size = len(scene.a.store.records[LIVE.row_key(b"k0")])
    monkeypatch.setattr(scan, "FIRST_READS", 2)
    monkeypatch.setattr(scan, "PAGE_BYTES", 5 * size + size // 2)
    scene.command("cut", "a>c")
    scene.a.reads.get = lambda *given, get=scene.a.reads.get: reads.append(given[3]) or get(*given)
    assert len(scene.scan()[0]) == 6
    assert reads == [0, 1, 0, 1, 2, 0], "the index of each read in its batch"


def test_at_a_linearizable_level_the_verdicts_of_the_owners_are_not_enough():
    scene = Scanning("k")
    scene.command("trace", "Read")
    assert scene.scan(LINEARIZABLE, names_only=True) == [["k"]] and scene.output


@pytest.mark.parametrize(
    ("error", "is_pending", "can_read_copies", "is_shown"),
    [
        (Busy("busy"), False, True, True),
        (Busy("busy"), True, True, False),
        (Busy("busy"), False, False, False),
        (ReadNotAnswered(needed=2, acknowledged=1), False, True, False),
    ],
)
def test_a_key_whose_read_fails_is_judged_by_its_copies_unless_these_may_mislead(
    error, is_pending, can_read_copies, is_shown
):
    scene = Scanning("k")
    get = scene.a.reads.get

    def failing_get(key, level, sink, index, bucket, **options):
        if options and can_read_copies:
            get(key, level, sink, index, bucket, **options)
        else:
            sink.failed(index, error)

    scene.a.reads.get = failing_get
    if is_pending:
        scene.make_pending("a", b"k")
    assert scene.scan() == [["k"] if is_shown else error]


def test_a_key_that_only_a_fallback_node_denies_fails_the_page():
    scene = Scanning("k")

    def sloppy_get(_key, _level, sink, index, _bucket):
        sink.fallback_counted(index)
        sink.found(index, b"")

    scene.a.reads.get = sloppy_get
    assert isinstance(scene.scan()[0], ReadNotAnswered)


def test_answers_that_wait_while_the_node_stands_still_beyond_the_deadline_still_count():
    scene = Scanning("k")
    scene.command("hold", "bc>a")
    told = scene.scan(ALL, names_only=True)
    scene.now_ms += 2 * FAST.request_timeout_ms
    scene.begin(scene.a)
    scene.command("deliver")
    assert told == [["k"]]


def test_the_cursors_of_a_bucket_with_its_own_slots_count_from_its_first_slot():
    scene, pages = Scanning("k"), []
    assert scene.command("a>", "RW.BUCKET CREATE carts N 2; SELECT carts; SET x 1; SET y 1") == ["a< OK"]
    bucket = scene.a.buckets.find("carts")
    first, second = sorted([b"x", b"y"], key=bucket.cursor_of)
    scene.a.scan(0, 1, QUORUM, pages.append, bucket)
    scene.run()
    assert bucket.slots.start and bucket.cursor_of(first) < pages[0].cursor <= bucket.cursor_of(second)
    assert scene.scan(cursor=pages[0].cursor, bucket=bucket) == [[second.decode()]]
