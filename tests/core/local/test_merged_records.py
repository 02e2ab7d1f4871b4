"""A record meets another one at its node: what is kept, what is logged, and what the sender hears (V1, V5, V10)."""

from functools import partial, reduce

import pytest
from tests.core.changes import AddMembers
from tests.core.consensus.registers import ballot_at
from tests.core.rebalancing.moves import FORGETFUL, KEY, SLOT
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.cluster import bucket_rules
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.collections import collection_merge, reconciliation
from ringwise.core.data.collections.collection_excerpts import excerpt
from ringwise.core.data.collections.collection_sync import as_sent, stub
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.head import encode_head
from ringwise.core.data.collections.indexed_collection import copy_of
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, may_wait
from ringwise.core.data.keys import HINTS, key_of
from ringwise.core.data.merging import agreed, reading, register, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.register import Register
from ringwise.core.data.record import CHECKSUM, UNKNOWN, encoded
from ringwise.core.local.incoming import successor
from ringwise.core.local.late_writes import LATE
from ringwise.core.peers.chunks import OFFERED, decode_chunk, encode_chunk
from ringwise.core.peers.messages import Write, WriteReply
from ringwise.core.repair.intake import Intake

ROW = LIVE.row_key(KEY)
ACKNOWLEDGED = [WriteReply(7, [], [], [])]


def put(record, writer, stamp):
    """Returns the record after a SET by a writer with a name of one letter. The value is that name."""
    return DotSource(writer * 6, b"inc1").put(record, writer, stamp)


def add(record, writer, *members):
    return AddMembers(members, 1 << 20).apply(DotSource(writer * 6, b"inc1"), record, 5, 0)


OLD = add(b"", b"o", *[b"%0200d" % number for number in range(200)])
NEW, MINE = add(OLD, b"n", b"new"), add(OLD, b"m", b"mine")
DELTA = as_sent(OLD[CHECKSUM], NEW)[1]


class Meeting(Scene):
    """Records come from a to another node, which is c unless a test names one."""

    def __init__(self, count=3, is_cache=False):
        super().__init__(count, FORGETFUL)
        self.row = ROW
        if is_cache:
            create = partial(bucket_rules.create, name="cache", settings=bucket_rules.Settings(engine="memory"))
            self.node("a").topology_requests.change_buckets(create, lambda _: None)
            self.until(lambda: all(node.select("cache") for node in self.nodes))
            self.row = self.node("c").select("cache").bucket.row_key(KEY)
        self.store = self.node("c").store

    def give(self, record, name="c"):
        self.node(name).store.put(SLOT, self.row, None, record)

    @property
    def stored(self):
        return self.store.records.get(self.row, b"")

    def members(self, record=None):
        """Returns those that OLD lacks, after a check that the others are there."""
        members = set(reading.members(record or self.stored, self.wall_ms))
        assert members >= set(OLD.rows)
        return members - set(OLD.rows)

    def logged(self, name="c"):
        """Returns the rows of each chunk in the log."""
        chunks = map(decode_chunk, self.node(name).store.log)
        return [[*zip(chunk.row_keys, chunk.records, strict=True)] for chunk in chunks]

    def write_frame(self, record, base=UNKNOWN, name="c"):
        """Returns the replies of that turn."""
        node, chunk = self.node(name), encode_chunk([SLOT], [self.row], [base], [record])
        node.receive(self.back[self.ids["a"], node.id], Write(7, node.topology.epoch, self.wall_ms << 16, chunk))
        return self.replies(name)

    def replies(self, name="c"):
        self.step(self.node(name))
        return [each for each in self.back[self.ids["a"], self.ids[name]].take() if type(each) is WriteReply]

    def catch_up(self, name="c", **options):
        """Returns the merged state, or None."""
        states = []
        self.node(name).transfer.catch_up.bring(self.ids["a"], SLOT, ROW, states.append, **options)
        self.until(lambda: states)
        self.run()
        return states[0]

    def take_in(self, record, is_new_owner=False):
        """Returns the state after a range sync has brought the record, and the number of keys that it has gained."""
        node, results = self.node("c"), []

        def work(job):
            intake = Intake(
                node.shared, job, node.transfer.catch_up, self.ids["a"], lambda *_: None, is_new_owner=is_new_owner
            )
            results.append((intake.merge({ROW: record})[0].state, intake.gained))

        node.shared.jobs.start(work)
        self.until(lambda: results)
        return results[0]

    def late_writes(self):
        return [state for row, state in self.store.records.items() if is_late_write(row)]


def is_late_write(row):
    return row.startswith(HINTS.prefix) and key_of(row).startswith(LATE)


# -- the frame of a write


@pytest.mark.parametrize("is_cache", [False, True])
def test_an_empty_record_removes_a_key_only_from_a_cache(is_cache):
    scene, siblings = Meeting(is_cache=is_cache), versions.merge(put(b"", b"x", 5), put(b"", b"y", 6))
    scene.give(siblings)
    (reply,) = scene.write_frame(b"")
    assert scene.stored == (b"" if is_cache else siblings) and not reply.refused
    assert not (is_cache and reply.higher)


@pytest.mark.parametrize("local", [b"", put(b"", b"x", 5)], ids=["absent", "older"])
def test_a_cache_stores_a_whole_record_at_once(local):
    scene = Meeting(is_cache=True)
    record = put(b"", b"y", scene.node("a").clock.issue() + (10 << 16))
    scene.give(local)
    assert scene.write_frame(record) == ACKNOWLEDGED and scene.stored == record


@pytest.mark.parametrize("part", [DELTA, excerpt(NEW, [b"new"])], ids=["delta", "excerpt"])
def test_a_cache_fetches_an_evicted_collection_before_it_stores_a_part(part):
    """S7: the part would look like the whole collection."""
    scene = Meeting(is_cache=True)
    scene.give(OLD, "a")
    scene.write_frame(part, OLD[CHECKSUM] + b"\1")
    assert not scene.stored
    scene.until(lambda: scene.stored)
    assert scene.members() == {b"new"}


def test_a_cache_issues_no_dot_again_that_a_later_set_has_dropped():
    """V2: an older copy comes back, from which the node would count on."""
    scene = Meeting(is_cache=True)
    node = scene.node("c")
    older = node.shared.dots.put(b"", b"older", 5)
    dropped = node.shared.dots.put(older, b"dropped", 6)
    scene.give(dropped)
    scene.write_frame(put(b"", b"x", 7))
    scene.write_frame(older)
    assert versions.newest(node.shared.dots.put(scene.stored, b"next", 8)).dot != versions.newest(dropped).dot


@pytest.mark.parametrize("fate", ["hidden", "replaced", "read_by_a_step"])
def test_the_sender_hears_whether_an_update_has_found_its_hidden_set(fate):
    """V5: such a SET must not be written again with a greater stamp."""
    scene, record, hiding = Meeting(), put(b"", b"x", 5), put(b"", b"y", 9)
    update = put(record, b"u", 6)
    scene.give(versions.merge(hiding, update) if fate == "replaced" else hiding)
    if fate == "read_by_a_step":
        scene.node("c").writes.batches.proposed[ROW] = record, update
    (reply,) = scene.write_frame(record)
    assert reply.higher == [(0, 9)]
    assert (reply.contested, reply.leaseholders) == (([], []) if fate == "hidden" else ([0], [b""]))


@pytest.mark.parametrize("record", [DELTA, add(b"", b"n", b"new")], ids=["delta", "state"])
@pytest.mark.parametrize("meanwhile", [OLD, MINE], ids=["unchanged", "changed"])
def test_a_worker_reads_the_pages_that_a_write_needs(record, meanwhile, monkeypatch):
    """B4. The result of the worker is void if the record has changed meanwhile."""
    scene, merge = Meeting(), collection_merge.merge

    def merge_from_disk(*given):
        if not may_wait.get():
            raise PageCold(lambda: None)
        return merge(*given)

    monkeypatch.setattr(collection_merge, "merge", merge_from_disk)
    monkeypatch.setattr(reconciliation, "FROM_BYTES", OLD.encoded_size)
    scene.store.end_turn = lambda: False  # The worker stands still.
    scene.give(OLD)
    assert not scene.write_frame(record, OFFERED)
    scene.give(meanwhile)
    del scene.store.end_turn
    assert scene.replies() + scene.replies() == [WriteReply(7, [0], [], [])]
    assert scene.members() == {b"new"} | scene.members(meanwhile)


@pytest.mark.parametrize(("name", "asks"), [("c", True), ("d", False)], ids=["owner", "fallback_node"])
def test_only_an_owner_asks_for_a_collection_of_which_it_has_many_changes_alone(name, asks, monkeypatch):
    monkeypatch.setattr("ringwise.core.replication.owner.large_values.BACKLOG_BYTES_MAX", len(DELTA) - 1)
    scene = Meeting(4)
    scene.give(NEW, "a")
    assert scene.write_frame(DELTA, OLD[CHECKSUM] + b"\1", name) == ACKNOWLEDGED
    scene.command("tick", 100)
    assert scene.node(name).store.records[ROW] == (NEW if asks else DELTA)


# -- catching up


@pytest.mark.parametrize("way", ["frame", "supplement", "mirror"])
def test_the_log_has_the_changes_that_were_caught_up(way, monkeypatch):
    scene, theirs = Meeting(), copy_of(NEW)
    if way != "frame":
        theirs.revisions = Revisions()
    if way == "mirror":
        monkeypatch.setattr(reconciliation, "FROM_BYTES", OLD.encoded_size)
    scene.give(OLD)
    scene.give(theirs, "a")
    scene.store.writes_pages = False  # Otherwise, the log gets a head, which only a replay can merge.
    assert scene.catch_up() == NEW
    records = [record for chunk in scene.logged() for _, record in chunk]
    assert reduce(versions.merge, records, OLD) == NEW
    assert way == "mirror" or sum(map(len, records)) < OLD.encoded_size / 10


def test_a_large_string_that_has_caught_up_is_logged_as_a_patch_or_as_the_merged_state():
    """A patch needs the very state that it was made from. So a replay must not make another state by a merge."""
    scene = Meeting()
    scene.command("a>", "SETRANGE k 5000 x")
    scene.command("drop", "a>c", "Write")
    scene.command("a>", "SETRANGE k 0 y")
    assert scene.catch_up(is_string=True) == scene.node("a").store.records[ROW]
    assert len(scene.store.log[-1]) < 1000
    scene.give(put(b"", b"x", 5), "a")
    state = scene.catch_up(is_string=True)
    assert len(reading.siblings(state, scene.wall_ms)) == 2 and scene.logged()[-1] == [(ROW, encoded(state))]


def test_a_fallback_node_that_has_handed_a_collection_over_does_not_store_it_again():
    scene = Meeting(4)
    scene.give(NEW, "a")
    assert scene.catch_up("d") is None and ROW not in scene.node("d").store.records


def test_catching_up_fails_if_a_write_that_came_meanwhile_has_an_unreadable_page(monkeypatch):
    scene, merge, states = Meeting(), collection_merge.merge, []

    def merge_from_disk(local, *given):
        if local is MINE:
            raise PageUnreadable("a page cannot be read", b"", False)
        return merge(local, *given)

    monkeypatch.setattr(collection_merge, "merge", merge_from_disk)
    scene.give(OLD)
    scene.give(NEW, "a")
    scene.node("c").transfer.catch_up.bring(scene.ids["a"], SLOT, ROW, states.append)
    scene.give(MINE)
    scene.run()
    assert states == [None] and scene.stored is MINE and not scene.store.log


# -- a range sync


def test_a_collection_that_comes_with_its_pages_keeps_a_write_that_came_meanwhile():
    scene = Meeting()
    scene.give(NEW, "a")
    scene.give(MINE)
    state, gained = scene.take_in(encode_head(NEW, NEW.trees, None))
    assert state == scene.stored and gained == 1 and scene.members() == {b"new", b"mine"}


def test_a_stub_whose_collection_cannot_be_fetched_is_no_gain():
    scene = Meeting()
    scene.command("cut", "a")
    assert scene.take_in(stub(NEW)) == (None, 0)


@pytest.mark.parametrize("is_new_owner", [False, True])
def test_only_a_new_owner_takes_a_state_that_was_accepted_below_its_promise(is_new_owner):
    """R7: a proposer relies on the promise of an owner. T4: the new owner takes the place of one that has accepted."""
    scene = Meeting()
    earlier, later = ballot_at(scene.node("a")), ballot_at(scene.node("a"))
    scene.give(Register(later, NO_BALLOT, b"").encode())
    state, _ = scene.take_in(Register(earlier, earlier, put(b"", b"x", 5)).encode(), is_new_owner)
    assert register.decode(state).accepted == (earlier if is_new_owner else NO_BALLOT)


# -- late writes


def store(scene, local, record, merge=versions.merge):
    scene.give(local)
    return scene.node("c").shared.incoming.store(SLOT, ROW, local, record, merge)


def test_a_state_that_the_linearizable_record_has_seen_is_no_late_write():
    scene, seen = Meeting(), put(b"", b"x", 5)
    marked = agreed.with_linearizable_flag(put(seen, b"y", 6))
    assert store(scene, seen, marked) == marked and not scene.late_writes()


def test_an_evicted_state_is_no_late_write():
    scene = Meeting()
    scene.node("c").shared.late_writes.keep(ROW, b"")
    assert not scene.late_writes()


def test_the_ordinary_state_within_a_refused_register_is_kept():
    scene, local, hidden = Meeting(), put(b"", b"x", 5), put(b"", b"y", 6)
    ballot = ballot_at(scene.node("a"), fast=True)
    assert store(scene, local, Register(ballot, ballot, put(hidden, b"z", 7), hidden).encode()) == local
    assert scene.late_writes() == [hidden]


def test_the_ordinary_state_within_a_register_is_kept_whatever_takes_its_place():
    scene, hidden = Meeting(), put(b"", b"x", 5)
    store(scene, Register(ballot_at(scene.node("a")), NO_BALLOT, hidden).encode(), put(b"", b"y", 6), successor)
    assert scene.late_writes() == [hidden]


def test_a_large_collection_that_a_register_replaces_is_kept():
    scene = Meeting()
    ballot = ballot_at(scene.node("a"))
    store(scene, OLD, Register(ballot, ballot, put(b"", b"x", 5)).encode())
    assert scene.late_writes() == [encoded(OLD)]


def test_a_log_with_a_torn_end_has_the_late_write_or_the_hint_that_it_replaces():
    scene = Scene(4, FAST)
    scene.command("settle")
    scene.command("a>", "RW.AT linearizable SET k agreed")
    scene.command("cut", "d")
    assert scene.command("d>", "RW.AT one SET k late") + scene.command("tick", 10) == ["d< OK"]
    scene.command("heal")
    scene.command("hold", "abc>d")  # All owners refuse the hint in one turn of d.
    scene.command("trace", "Write")
    scene.until(lambda: {"d>a Write", "d>b Write", "d>c Write"} <= set(scene.output))
    scene.command("deliver")
    rows = {}
    for chunk in map(decode_chunk, scene.node("d").store.log):
        rows |= zip(chunk.row_keys, chunk.records, strict=True)
        if any(map(is_late_write, rows)):
            break
        assert any(state for row, state in rows.items() if row.startswith(HINTS.prefix))
    assert any(map(is_late_write, rows)) and not scene.node("d").store.records[ROW]
