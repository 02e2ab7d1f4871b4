"""Where the page of a scan ends, how long its rounds may take, and what it makes of unusual records (R9)."""

import pytest
from tests.core.consensus.registers import ballot_at, turn_into_registers
from tests.core.keyspace.scanning import END, Scanning
from tests.core.nodes import Cluster, change_slots
from tests.core.replacing import FAST, LIVE, write
from tests.core.world import THREE, World

from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL, LOCAL_QUORUM, LOCAL_STRONG, ONE, QUORUM, STRONG
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.errors import Busy, Failure, ReadNotAnswered
from ringwise.core.keyspace import scan
from ringwise.core.keyspace.name_round import Listings
from ringwise.core.peers.messages import ScanReply
from ringwise.core.peers.refusals import STALE


def fail_first_reads(scene):
    """The ordinary read of each key fails, as when no majority agrees on a linearizable one."""
    get = scene.a.reads.get

    def failing_get(key, level, sink, index, bucket, **options):
        if options:
            get(key, level, sink, index, bucket, **options)
        else:
            sink.failed(index, Busy("busy"))

    scene.a.reads.get = failing_get


def slow_down(scene):
    for store in scene.stores:
        store.slow_walks = True


def end_walks(scene, names):
    for node in map(scene.node, names):
        scene.begin(node)
        node.store.walked()
        node.end_turn()
    scene.run()


def test_a_scan_waits_while_its_node_is_unsure_of_its_membership():
    scene = Scanning("k")
    scene.a.membership.forming.set_dialing(True)
    told = scene.scan()
    assert not told and not scene.asked
    scene.a.membership.forming.set_dialing(False)
    scene.run()
    assert told == [["k"]]


def test_a_key_at_the_end_of_the_shortest_answer_belongs_to_the_next_page():
    scene = Scanning("k")
    store, position = scene.node("b").store, scene.a.bucket.cursor_of(b"k")
    store.names = lambda prefix, start, _end, *rest, names=store.names: names(prefix, start, position, *rest)
    assert scene.scan(ALL) == [[]]


def test_one_key_may_be_left_for_the_last_batch_of_reads(monkeypatch):
    monkeypatch.setattr(scan, "FIRST_READS", 2)
    assert Scanning("x", "y", "z").scan() == [["x", "y", "z"]]


def test_after_keys_without_records_all_others_are_read_at_once(monkeypatch):
    monkeypatch.setattr(scan, "FIRST_READS", 1)
    scene, indexes = Scanning("w", "x", "y", "z"), []
    scene.a.reads.get = lambda _key, _level, sink, index, _bucket: indexes.append(index) or sink.found(index, b"")
    assert scene.scan() == [[]] and indexes == [0, 0, 1, 2]


def test_at_level_strong_the_verdicts_of_the_owners_are_not_enough():
    scene = Scanning("k")
    scene.command("trace", "Read")
    assert scene.scan(STRONG, names_only=True) == [["k"]] and scene.output


def test_both_of_two_sets_of_owners_are_asked():
    class Halves(Cluster):
        first_buckets = (BucketRules(n=1),)

    cluster, pages = Halves(2, FAST), []
    write(cluster, cluster.nodes[0], 10)
    assert len(cluster.nodes[0].topology.sets) == 2
    for node in cluster.nodes:
        node.scan(0, 100, ONE, pages.append)
        cluster.run()
    assert [len(page.found) for page in pages] == [10, 10]


@pytest.mark.parametrize(("level", "goes_on"), [(LOCAL_QUORUM, True), (LOCAL_STRONG, False)])
def test_only_a_sloppy_scan_goes_on_to_a_further_data_centre(level, goes_on):
    world, pages = World(3, FAST, THREE), []
    world.create("remote", Settings(n={"eu": 1, "us": 1}))
    (node,) = world.nodes_in("asia")
    world.until(lambda: node.buckets.find("remote"))
    bucket = node.buckets.find("remote")
    (nearest,) = node.topology.in_scope(node.topology.owner_set[bucket.slots.start], level.read_scope).serving
    world.cut(node, world.by_id[nearest])
    node.scan(0, 100, level, pages.append, bucket)
    world.run()
    assert isinstance(pages[0], scan.Page if goes_on else ReadNotAnswered)


def test_a_scan_that_times_out_reports_the_owners_that_lack_most_answers():
    scene = Scanning(count=4, request_timeout_ms=50)
    scene.command("hold", "bc>a")
    told = scene.scan(ALL)
    scene.until(lambda: told)
    assert (told[0].needed, told[0].acknowledged) == (3, 1)


def test_a_round_that_begins_just_before_the_deadline_gets_the_usual_time_of_an_answer():
    scene = Scanning("k", request_timeout_ms=100)
    slow_down(scene)
    told = scene.scan()
    scene.command("tick", 90)
    scene.command("b>", "FLUSHDB")
    scene.command("tick", 20)
    end_walks(scene, "abc")
    assert told == [[]]


def test_all_owners_get_a_new_deadline_when_the_round_without_the_straggler_has_failed(monkeypatch):
    scene = Scanning("k", request_timeout_ms=200)
    monkeypatch.setattr(Listings, "straggler", lambda *_: scene.a.id)
    slow_down(scene)
    told = scene.scan()
    scene.command("tick", 50)
    end_walks(scene, "ab")
    end_walks(scene, "b")
    scene.command("tick", 250)  # Without c, the second round fails after 130 ms.
    end_walks(scene, "ab")
    assert told == [["k"]]


@pytest.mark.parametrize(
    ("reach", "skips", "straggler"), [(41, True, b"short"), (40, True, None), (20, True, None), (41, False, None)]
)
def test_a_straggler_is_far_behind_the_others_in_slots_that_they_have_skipped(reach, skips, straggler):
    start, listings = 1000, Listings(Scanning().a.bucket, END)
    listings.add(b"short", ScanReply(0, start + 10, [b"k"], 0, [b"-checksum"]))
    listings.add(b"long", ScanReply(0, start + reach, [], 0, [], {slot_of(b"k") if skips else 0: 1}))
    assert listings.straggler(start) == straggler


def test_the_copies_of_a_pending_key_are_enough_at_a_level_that_waits_for_no_transaction():
    scene = Scanning("k")
    fail_first_reads(scene)
    scene.make_pending("a", b"k")
    assert scene.scan(ONE) == [["k"]]


def test_a_page_has_the_state_of_a_register_whose_copies_were_read():
    scene, pages = Scanning("k"), []
    state = scene.a.store.records[LIVE.row_key(b"k")]
    turn_into_registers(scene.nodes, b"k", ballot_at(scene.a))
    fail_first_reads(scene)
    scene.a.scan(0, 100, QUORUM, pages.append)
    scene.run()
    assert pages[0].found == [(b"k", state)]


def test_a_scan_fails_if_a_page_of_a_collection_cannot_be_read(monkeypatch):
    def unreadable(*_):
        raise PageUnreadable("a page cannot be read", b"", False)

    monkeypatch.setattr(scan, "outline", unreadable)
    (outcome,) = Scanning("k").scan()
    assert isinstance(outcome, Failure)


def test_an_owner_gives_verdicts_only_when_it_is_asked_for_them():
    scene = Scanning("k")
    assert [len(scene.reply_of("b", judge=judge).verdicts) for judge in (False, True)] == [0, 1]


def test_an_owner_names_no_more_pending_keys_than_it_is_asked_for():
    scene = Scanning()
    keys = sorted([b"x", b"y", b"z"], key=scene.a.bucket.cursor_of)
    for key in keys:
        scene.make_pending("b", key)
    assert scene.reply_of("b", LIVE.prefix, 0, END, 1).keys == keys[:1]
    assert scene.reply_of("b", LIVE.prefix, 0, END, 3).end == END


def test_an_owner_refuses_one_position_of_a_moved_slot_but_no_slot_whose_move_the_coordinator_knows():
    scene = Scanning()
    topology = scene.node("b").topology
    known = topology.epoch
    change_slots(topology, 6)
    topology.epoch += 1
    change_slots(topology, 7)
    start, moved = 6 << POSITION_BITS, 7 << POSITION_BITS
    codes = [scene.reply_of("b", LIVE.prefix, start, end, 5, epoch=known).refused for end in (moved, moved + 1)]
    assert codes == [0, STALE]
